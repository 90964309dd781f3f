//! The registration of a data directory with Debian's `postgresql-common`. A purge of the package of a version
//! drops all clusters that are registered under that version, with their data, whichever version that has by then.

use super::configuration::conf_file;
use crate::config::settings::CustomMethod;
use crate::sys::durable;
use rustix::fs::{CWD, RenameFlags};
use std::io;
use std::path::{Path, PathBuf};

/// Exists only for a process whose working directory is a data directory.
const ONLY_FOR_SERVER: &str = "/proc/self/cwd/pg_twophase";
/// The start of the name of a released configuration directory.
const RELEASED: &str = "patroni-";

fn root() -> PathBuf {
    std::env::var_os("PG_CLUSTER_CONF_ROOT").map_or_else(|| "/etc/postgresql".into(), PathBuf::from)
}

pub(super) struct Registration {
    pub major: u32,
    /// `ROOT/VERSION/NAME`.
    directory: PathBuf,
    is_config_dir: bool,
}

pub(super) fn registration(data_dir: &Path, config_dir: &Path) -> Option<Registration> {
    find(&root(), data_dir, config_dir)
}

fn find(root: &Path, data_dir: &Path, config_dir: &Path) -> Option<Registration> {
    let list = |directory: &Path| std::fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    let is_same = |a: &Path, b: &Path| a.canonicalize().ok().is_some_and(|a| Some(a) == b.canonicalize().ok());
    list(root).flat_map(|version| list(&version)).find_map(|directory| {
        let major = directory.parent()?.file_name()?.to_str()?.parse().ok()?;
        let text = std::fs::read(directory.join("postgresql.conf")).ok()?;
        let lines = conf_file::parse(&String::from_utf8_lossy(&text));
        let named = lines.iter().rfind(|(name, _)| name.eq_ignore_ascii_case("data_directory"));
        let is_config_dir = is_same(&directory, config_dir);
        let has_our_data = is_config_dir || named.is_some_and(|(_, path)| is_same(Path::new(path), data_dir));
        has_our_data.then_some(Registration { major, directory, is_config_dir })
    })
}

impl Registration {
    /// The danger, and the commands that end it.
    pub fn warning(&self) -> String {
        let (major, directory) = (self.major, self.directory.display());
        let remedy = match self.is_config_dir {
            true => format!(
                "stop the agent, run `sudo mv -T {directory} /etc/postgresql-patroni`, set postgresql.config_dir to \
                 that, and start the agent"
            ),
            false => format!("run `sudo mv {directory}/postgresql.conf {directory}/postgresql.conf.unused`"),
        };
        format!(
            "the data directory is registered as a Debian cluster of version {major}, so purging postgresql-{major} \
             or pg_dropcluster DELETES THE DATABASE; before you remove the package, {remedy}"
        )
    }
}

/// A warning before a major upgrade, if standbys depend on the method that `pg_createconfig_patroni` configures.
pub(super) fn clone_warning(methods: &[CustomMethod]) -> Option<String> {
    if methods.iter().any(|method| method.name == "basebackup") {
        return None;
    }
    let method = methods.iter().find(|method| {
        let command = method.options.get("command").and_then(|command| command.as_str()).unwrap_or_default();
        method.name == "pg_clonecluster" || command.contains("pg_clonecluster")
    })?;
    Some(format!(
        "Debian's script for the replica creation method {} takes the version from the scope, so it cannot copy a \
         standby after the upgrade; replace the method with basebackup in postgresql.create_replica_methods",
        method.name
    ))
}

/// The path by which other processes reach a configuration file of a server that was released while it ran.
#[must_use]
pub fn outside_server(file: &Path) -> PathBuf {
    let released = || {
        let target = file.parent()?.read_link().ok()?;
        let from_root = target.strip_prefix(ONLY_FOR_SERVER).ok()?.iter().skip_while(|part| *part == "..");
        Some(Path::new("/").join(from_root.collect::<PathBuf>()).join(file.file_name()?))
    };
    released().unwrap_or_else(|| file.to_owned())
}

/// A running server that Debian's tools have started.
///
/// They know a cluster as long as `ROOT/VERSION/NAME/postgresql.conf` exists, but the server reloads that path until it
/// is restarted. So the directory is replaced with a symlink that resolves for the server and dangles for the tools.
pub struct Cluster {
    major: u32,
    name: String,
    data_dir: PathBuf,
    /// The configuration directory before and after the release.
    pub registered: PathBuf,
    pub released: PathBuf,
}

impl Cluster {
    /// `None` unless the server's configuration directory is one of Debian's.
    #[must_use]
    pub fn of(config_dir: &Path, data_dir: &Path) -> Option<Self> {
        Self::below(&root(), config_dir, data_dir)
    }

    fn below(root: &Path, config_dir: &Path, data_dir: &Path) -> Option<Self> {
        let (major, name) = config_dir.strip_prefix(root).ok()?.to_str()?.split_once('/')?;
        if name.contains('/') {
            return None;
        }
        let (registered, released) = (config_dir.to_owned(), root.join(format!("{RELEASED}{major}-{name}")));
        Some(Self {
            major: major.parse().ok()?,
            name: name.to_owned(),
            data_dir: data_dir.to_owned(),
            registered,
            released,
        })
    }

    #[must_use]
    pub fn unit(&self) -> String {
        format!("postgresql@{}-{}.service", self.major, self.name)
    }

    #[must_use]
    pub fn is_released(&self) -> bool {
        is_link_for_server(&self.registered)
    }

    /// Where the configuration files are now.
    #[must_use]
    pub fn config_dir(&self) -> &Path {
        if self.is_released() { &self.released } else { &self.registered }
    }

    /// The danger while it is not released, and the remedy.
    #[must_use]
    pub fn warning(&self) -> String {
        Registration { major: self.major, directory: self.registered.clone(), is_config_dir: true }.warning()
    }

    /// Moves the directory and leaves the symlink, in one atomic step.
    pub fn release(&self) -> io::Result<()> {
        let up_to_root = "/..".repeat(self.data_dir.join("pg_twophase").canonicalize()?.components().count());
        let target = format!("{ONLY_FOR_SERVER}{up_to_root}{}", self.released.display());
        remove_link(&self.released)?;
        std::os::unix::fs::symlink(target, &self.released)?;
        self.exchange()
    }

    /// Undoes [`Self::release`].
    pub fn register_again(&self) -> io::Result<()> {
        self.exchange()
    }

    fn exchange(&self) -> io::Result<()> {
        let exchanged = rustix::fs::renameat_with(CWD, &self.registered, CWD, &self.released, RenameFlags::EXCHANGE);
        remove_link(&self.released)?;
        exchanged?;
        durable::sync_parent(&self.released)?;
        durable::sync_parent(&self.registered)
    }
}

fn is_link_for_server(path: &Path) -> bool {
    path.read_link().is_ok_and(|target| target.starts_with(ONLY_FOR_SERVER))
}

fn remove_link(path: &Path) -> io::Result<()> {
    if is_link_for_server(path) { durable::remove_file(path) } else { Ok(()) }
}

/// The names of the variables that `pg_ctlcluster` gives the server with this configuration directory.
#[must_use]
pub fn variables(config_dir: &Path) -> Vec<String> {
    let content = std::fs::read(config_dir.join("environment")).unwrap_or_default();
    conf_file::parse(&String::from_utf8_lossy(&content)).into_iter().map(|(name, _)| name).collect()
}

/// The file with further options for `pg_ctl`, if it has any.
#[must_use]
pub fn options_file(config_dir: &Path) -> Option<PathBuf> {
    let file = config_dir.join("pg_ctl.conf");
    conf_file::parse(&std::fs::read_to_string(&file).ok()?).iter().any(|(_, value)| !value.is_empty()).then_some(file)
}

/// Removes the symlink of a released cluster, once the server that needed it has stopped.
pub(super) fn complete_release(config_dir: &Path) {
    let name = config_dir.file_name().unwrap_or_default().to_string_lossy();
    let Some((major, name)) = name.strip_prefix(RELEASED).and_then(|rest| rest.split_once('-')) else { return };
    let link = config_dir.with_file_name(major).join(name);
    if let Err(error) = remove_link(&link) {
        tracing::warn!("Could not remove the unused symlink {}: {error}", link.display());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn debians_clone_method_needs_an_alternative() {
        let method = |name: &str, command: &str| CustomMethod {
            name: name.to_owned(),
            options: [("command".to_owned(), command.into())].into_iter().collect(),
        };
        assert!(clone_warning(&[method("pg_clonecluster", "x")]).is_some());
        assert!(clone_warning(&[method("x", "/usr/share/patroni/pg_clonecluster_patroni")]).is_some());
        assert_eq!(clone_warning(&[method("pg_clonecluster", "x"), method("basebackup", "")]), None);
        assert_eq!(clone_warning(&[method("x", "x")]), None);
    }

    #[test]
    fn the_files_of_a_released_server_are_found() {
        let root = tempfile::tempdir().unwrap();
        let (config, data) = (root.path().join("15/main"), root.path().join("data"));
        [&config, &data.join("pg_twophase")].into_iter().for_each(|it| std::fs::create_dir_all(it).unwrap());
        let (cluster, file) = (Cluster::below(root.path(), &config, &data).unwrap(), config.join("pg_hba.conf"));
        assert_eq!(outside_server(&file), file);
        cluster.release().unwrap();
        assert_eq!(outside_server(&file), cluster.released.join("pg_hba.conf"));
    }

    #[test]
    fn a_cluster_is_found_by_its_configuration_or_its_data_directory() {
        let dir = tempfile::tempdir().unwrap();
        let [root, data, other] = ["etc", "data", "other"].map(|name| dir.path().join(name));
        let main = root.join("15/main");
        [&main, &data, &other].iter().for_each(|path| std::fs::create_dir_all(path).unwrap());
        std::fs::write(main.join("postgresql.conf"), format!("data_directory = '{}/'\n", data.display())).unwrap();
        let warning = |data_dir, config_dir| find(&root, data_dir, config_dir).map(|found| found.warning());
        assert!(warning(&other, &main).unwrap().contains(&format!("sudo mv -T {} ", main.display())));
        assert!(warning(&data, &data).unwrap().contains("purging postgresql-15"));
        assert_eq!(warning(&other, &other), None);
    }

    #[test]
    fn only_the_server_finds_the_files_of_a_released_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let (root, data) = (dir.path().join("etc"), dir.path().join("data"));
        let (main, file) = (root.join("15/my-db"), root.join("15/my-db/postgresql.conf"));
        [&main, &data.join("pg_twophase")].iter().for_each(|path| std::fs::create_dir_all(path).unwrap());
        std::fs::write(&file, "text").unwrap();
        assert!(Cluster::below(&root, &data, &data).is_none());
        let cluster = Cluster::below(&root, &main, &data).unwrap();
        std::fs::create_dir(&cluster.released).unwrap();
        assert!(cluster.release().is_err() && file.exists(), "the new name is taken");
        std::fs::remove_dir(&cluster.released).unwrap();
        cluster.release().and_then(|()| cluster.register_again()).unwrap();
        assert!(file.exists() && !cluster.released.is_symlink());
        cluster.release().unwrap();
        assert!(file.symlink_metadata().is_err() && find(&root, &data, cluster.config_dir()).is_none());
        assert_eq!(std::process::Command::new("cat").arg(&file).current_dir(&data).output().unwrap().stdout, b"text");
        complete_release(&cluster.released);
        assert!(!main.is_symlink() && cluster.released.join("postgresql.conf").exists());
    }
}
