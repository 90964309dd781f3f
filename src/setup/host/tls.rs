//! Checks the operator's certificate files against the server that is to use them.

use super::machine::Machine;
use super::service::quoted;
use crate::config::hba;
use crate::diagnosis::doctor::CLIENT_CA_REMEDY;
use crate::net::tls::certificates_in;
use crate::postgres::data_dir::volumes::is_replaced;
use anyhow::{Result, anyhow, bail};
use std::path::Path;

/// Refuses the member's own files in the data directory.
pub fn check_place(machine: &Machine<'_>, data_dir: &Path) -> Result<()> {
    let args = machine.args;
    if is_replaced(data_dir, &machine.dir) || is_replaced(data_dir, &args.config) {
        bail!("--dir and --config must be outside the data directory, which a new copy replaces");
    }
    let given = [
        ("cert", &args.cert_file, "server.crt"),
        ("key", &args.key_file, "server.key"),
        ("ca", &args.ca_file, "ca.crt"),
    ];
    let (mut commands, mut options) = (String::new(), String::new());
    for (option, file, name) in given {
        let Some(file) = file.as_ref().filter(|file| is_replaced(data_dir, file)) else { continue };
        let copy = quoted(&args.config.with_file_name("tls").join(name));
        commands += &format!("\n  install -D -o {} -m 600 {} {copy}", machine.user, quoted(file));
        options += &format!(" --{option}-file {copy}");
    }
    if commands.is_empty() {
        return Ok(());
    }
    Err(anyhow!(
        "pg_rewind would replace the TLS files in the data directory with the leader's, and a new copy would delete \
         them. Copy them elsewhere:{commands}\nThen run this command with{options}. Afterwards delete the key in the data \
         directory, which other members can receive"
    ))
}

/// PostgreSQL has one CA file for all clients, and the members need theirs in it. `former` is the server's present one.
pub fn check_client_ca(ca_file: Option<&Path>, former: Option<&Path>, rules: &str) -> Result<()> {
    let Some(ca_file) = ca_file.filter(|_| hba::checks_certificates(rules)) else { return Ok(()) };
    if former.and_then(certificates_in) == certificates_in(ca_file) {
        return Ok(());
    }
    Err(anyhow!(
        "pg_hba.conf checks client certificates, and {} would replace the other CAs of its ssl_ca_file. {CLIENT_CA_REMEDY}",
        ca_file.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::pki;

    #[test]
    fn the_clients_keep_their_authorities_and_get_no_others() {
        let dir = tempfile::tempdir().unwrap();
        let [a, b] = ["a", "b"]
            .map(|name| pki::new_authority(name, None, crate::types::Wall::UNIX_EPOCH).unwrap().0.certificate);
        for (name, text) in [("a", a.clone()), ("copy", format!("text\n{a}")), ("both", a + &b), ("b", b)] {
            std::fs::write(dir.path().join(name), text).unwrap();
        }
        let check = |new: &str, method: &str| {
            check_client_ca(
                Some(&dir.path().join(new)),
                Some(&dir.path().join("a")),
                &format!("hostssl all all all {method}"),
            )
        };
        assert!(check("copy", "cert").is_ok() && check("b", "md5").is_ok());
        assert!(check("b", "cert").is_err() && check("both", "md5 clientcert=verify-full").is_err());
        assert!(check_client_ca(Some(&dir.path().join("a")), None, "hostssl all all all cert").is_err());
    }
}
