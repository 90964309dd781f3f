//! `patroni connect --install`.

use super::machine::is_root;
use super::service::{is_enabled_and_active, run, unit_text};
use super::{block_on, say};
use crate::clients::connect::{ConnectArguments, DEFAULT_PORT, FoundCluster};
use crate::sys::{durable, temporary, unit};
use anyhow::{Context as _, Error, Result, anyhow, bail, ensure};
use clap::ValueEnum;
use openssl::x509::X509;
use std::fs;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

const UNIT: &str = include_str!("../../../deploy/systemd/patroni-connect.service");
const EXAMPLE: &str = " db1,db2,db3 --ca-file /etc/patroni-connect/ca.crt\n";
/// A system's whole bundle of CAs has a quarter of this.
const LARGEST_CA_FILE: u64 = 1 << 20;

/// Installs and starts the service. A second run with other options replaces it, if they lead to the same cluster.
pub fn install(given: &ConnectArguments) -> Result<()> {
    // The file may be a pipe, so everything else reads a copy.
    let authorities = given.ca_file.as_deref().map(certificates).transpose()?;
    let (scratch, mut checked) = (temporary::private_directory()?, given.clone());
    checked.ca_file = authorities.as_ref().map(|_| scratch.path().join("ca.crt"));
    checked.ca_file.iter().zip(&authorities).try_for_each(|(file, content)| fs::write(file, content))?;
    for file in [&given.cert_file, &given.key_file].into_iter().flatten().filter(|file| file.exists()) {
        ensure!(file.is_file(), "the service reads {} at each start, so it must be a regular file", file.display());
    }
    checked.check().map_err(|error| anyhow!("{error:#}"))?;
    if !is_root() || !Path::new("/run/systemd/system").is_dir() {
        bail!("--install needs root and systemd; use sudo, or omit it to run in the foreground");
    }
    let service = Service::of(given);
    let mut installed = given.clone();
    installed.ca_file = authorities.as_ref().map(|_| service.file("ca.crt"));
    let unit = unit_of(&installed, &std::env::current_exe()?)?;
    let files: Vec<(PathBuf, Vec<u8>)> =
        installed.ca_file.clone().zip(authorities).into_iter().chain([(service.unit(), unit.into_bytes())]).collect();

    let found = block_on(async { checked.find_cluster().await.map_err(Error::msg) });
    let is_unchanged = files.iter().all(|(file, content)| fs::read(file).is_ok_and(|present| present == *content));
    let is_new = given.replace || !(service.unit().exists() || is_enabled_and_active(&service.name));
    match &found {
        _ if is_new => {}
        Ok(cluster) => service.check_cluster(cluster)?,
        Err(_) if is_unchanged => {}
        Err(problem) => bail!(
            "the cluster cannot be reached with these options: {problem:#}. {}.service was left as it is. Correct the \
             options, or add --replace to install them anyway",
            service.name
        ),
    }
    service.write(&files, found.as_ref().ok(), is_new)?;
    match found {
        Ok(cluster) => installed.instructions(&cluster).iter().for_each(say),
        Err(problem) => say(format!(
            "WARNING: the cluster cannot be reached: {problem:#}. The service keeps trying, and then prints the \
             connection strings to `journalctl -u {}`.",
            service.name
        )),
    }
    Ok(())
}

/// The certificates of a PEM file, without the private keys that a bundle may have.
fn certificates(file: &Path) -> Result<Vec<u8>> {
    let (mut text, name) = (Vec::new(), file.display());
    let read = fs::File::open(file).and_then(|open| open.take(LARGEST_CA_FILE + 1).read_to_end(&mut text));
    let size = read.with_context(|| format!("cannot read {name}"))?;
    ensure!(size as u64 <= LARGEST_CA_FILE, "{name} is larger than 1 MB; --ca-file needs the cluster's CA certificate");
    let all = X509::stack_from_pem(&text).with_context(|| format!("{name} has a damaged certificate"))?;
    ensure!(!all.is_empty(), "{name} has no certificate in PEM format; --ca-file needs the cluster's CA certificate");
    Ok(all.iter().map(|it| it.to_pem()).collect::<Result<Vec<_>, _>>()?.concat())
}

/// The service for one port.
struct Service {
    name: String,
}

impl Service {
    fn of(arguments: &ConnectArguments) -> Self {
        match arguments.listen.port() {
            DEFAULT_PORT => Self { name: "patroni-connect".to_owned() },
            port => Self { name: format!("patroni-connect-{port}") },
        }
    }

    fn unit(&self) -> PathBuf {
        format!("/etc/systemd/system/{}.service", self.name).into()
    }

    /// The service has a user of its own, which cannot read a home directory. The application reads the CA here too.
    fn file(&self, name: &str) -> PathBuf {
        Path::new("/etc").join(&self.name).join(name)
    }

    /// The files that tell its cluster: the record of the installation, and the state for each list of members.
    fn records(&self) -> Vec<PathBuf> {
        let states = fs::read_dir(Path::new("/var/lib").join(&self.name)).into_iter().flatten().flatten();
        let states = states.map(|entry| entry.path()).filter(|file| file.extension().is_some_and(|it| it == "json"));
        states.chain([self.file("cluster.json")]).filter(|file| file.exists()).collect()
    }

    /// The service's own state is usually the newest, and knows of upgrades and new members.
    fn check_cluster(&self, cluster: &FoundCluster) -> Result<()> {
        let newest = self.records().into_iter().max_by_key(|file| file.metadata().and_then(|it| it.modified()).ok());
        let Some(file) = newest else { return Ok(()) };
        let unreadable = || format!("cannot read {}; add --replace to ignore it", file.display());
        let Some(present) = cluster.differs_from(&file).with_context(unreadable)? else { return Ok(()) };
        bail!(
            "{}.service follows the cluster {present}, but these members lead to another one, {}. Nothing was changed. \
             For a second cluster, choose another port with --listen. To send the applications of this port to the \
             other cluster, add --replace",
            self.name,
            cluster.title()
        )
    }

    /// A new service does not inherit what an earlier one of its name has learnt.
    fn write(&self, files: &[(PathBuf, Vec<u8>)], cluster: Option<&FoundCluster>, is_new: bool) -> Result<()> {
        let name = self.name.as_str();
        if is_new && is_enabled_and_active(name) {
            run("systemctl", &["stop", name])?;
        }
        for file in self.records().into_iter().filter(|_| is_new) {
            fs::remove_file(&file).with_context(|| format!("cannot delete {}", file.display()))?;
        }
        let mut must_restart = is_new;
        for (file, content) in files {
            // The service reads a changed CA file by itself.
            must_restart |= update(file, content)? && *file == self.unit();
        }
        if let Some(cluster) = cluster.filter(|_| self.records().is_empty()) {
            update(&self.file("cluster.json"), &cluster.record()?)?;
        }
        if must_restart || !is_enabled_and_active(name) {
            run("systemctl", &["daemon-reload"])?;
            run("systemctl", &["enable", name])?;
            run("systemctl", &["restart", name]).map_err(|error| anyhow!("{error:#}; see `journalctl -u {name}`"))?;
            say(format!("Started {name}.service"));
        }
        Ok(())
    }
}

/// Returns whether the file had another content.
fn update(file: &Path, content: &[u8]) -> Result<bool> {
    if fs::read(file).is_ok_and(|present| present == content) {
        return Ok(false);
    }
    let write = || {
        if let Some(directory) = file.parent().filter(|directory| !directory.exists()) {
            fs::create_dir_all(directory)?;
            fs::set_permissions(directory, fs::Permissions::from_mode(0o755))?;
        }
        durable::replace(file, content, 0o644)
    };
    write().with_context(|| format!("cannot write {}", file.display()))?;
    say(format!("Wrote {}", file.display()));
    Ok(true)
}

/// The text of the unit.
fn unit_of(it: &ConnectArguments, program: &Path) -> Result<String> {
    let networks: Vec<String> = it.allowlist.iter().map(ToString::to_string).collect();
    let options = [
        ("ca-file", it.ca_file.as_ref().map(|file| file.display().to_string())),
        ("scope", it.scope.clone()),
        ("listen", Some(it.listen.to_string())),
        ("allowlist", Some(networks.join(",")).filter(|list| !list.is_empty())),
        ("http", it.http.map(|address| address.to_string())),
        ("max-lag", it.max_lag.map(|bytes| bytes.to_string())),
        ("wait-timeout", Some(it.wait_timeout.to_string())),
        ("max-connections", Some(it.max_connections.to_string())),
        ("server-name", it.server_name.clone()),
        ("driver", it.driver.to_possible_value().map(|driver| driver.get_name().to_owned())),
        ("dbname", it.dbname.clone()),
        ("username", it.username.clone()),
    ];
    let options = options.into_iter().filter_map(|(name, value)| Some(format!("--{name}={}", value?)));
    let flags =
        [("--spread", it.spread), ("--verify-ca", it.verify_ca)].map(|(flag, is_set)| is_set.then(|| flag.to_owned()));
    let words = std::iter::once(it.members.join(",")).chain(options).chain(flags.into_iter().flatten());
    let word = |text: String| unit::argument(&text).with_context(|| format!("{text:?} cannot be written in a unit"));
    let (mut line, mut credentials) = (words.map(word).collect::<Result<Vec<_>, _>>()?.join(" "), String::new());
    // systemd reads these files as root, and gives the service a copy.
    for (name, file) in [("cert", &it.cert_file), ("key", &it.key_file)] {
        let Some(file) = file else { continue };
        let path = file.to_str().filter(|path| path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)));
        let path = path.with_context(|| format!("--{name}-file needs a path of letters, digits, '.', '_' and '-'"))?;
        line += &format!(" --{name}-file=${{CREDENTIALS_DIRECTORY}}/{name}");
        credentials += &format!("LoadCredential={name}:{path}\n");
    }
    Ok(unit_text(UNIT, program)?.replace(EXAMPLE, &format!(" {line}\n{credentials}")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[test]
    fn the_unit_has_the_options_as_text() {
        let words = ["connect", "db1,db2", "--install", "--max-lag=1kB", "--cert-file=/c.pem", "-d", "a $b %n\""];
        let unit = unit_of(&ConnectArguments::parse_from(words), Path::new("/bin/patroni")).unwrap();
        let expected = "\nExecStart=/bin/patroni connect db1:8008,db2:8008 --listen=127.0.0.1:5000 --max-lag=1024 \
            --wait-timeout=30 --max-connections=10000 --driver=libpq \"--dbname=a $$b %%n\\\"\" \
            --cert-file=${CREDENTIALS_DIRECTORY}/cert\nLoadCredential=cert:/c.pem\n";
        assert!(unit.starts_with("[Unit]") && unit.contains(expected), "{unit}");
        let broken = ConnectArguments::parse_from(["connect", "db1", "-U", "a\nUser=root"]);
        assert!(unit_of(&broken, Path::new("/bin/patroni")).is_err());
    }

    #[test]
    fn only_the_certificates_of_a_ca_file_are_installed() {
        let key = openssl::pkey::PKey::generate_ed25519().unwrap();
        let mut builder = X509::builder().unwrap();
        let day = openssl::asn1::Asn1Time::days_from_now(1).unwrap();
        builder.set_not_before(&day).and(builder.set_not_after(&day)).and(builder.set_pubkey(&key)).unwrap();
        builder.sign(&key, openssl::hash::MessageDigest::null()).unwrap();
        let (certificate, key) = (builder.build().to_pem().unwrap(), key.private_key_to_pem_pkcs8().unwrap());
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |parts: &[&[u8]]| {
            fs::write(&file, parts.concat()).unwrap();
            certificates(file.path()).map_err(|error| error.to_string())
        };
        assert_eq!(read(&[&key, &certificate, b"a note\n", &certificate, &key]), Ok(certificate.repeat(2)));
        assert!(read(&[&key]).unwrap_err().contains("has no certificate"));
        assert!(certificates(Path::new("/dev/zero")).unwrap_err().to_string().contains("larger than 1 MB"));
    }
}
