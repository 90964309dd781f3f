//! The checks and the service for a virtual IP address.

use super::machine::Machine;
use super::service::{Service, UNIT_FILES, is_enabled_and_active, quoted, run, unit_text};
use super::{block_on, files, say};
use crate::membership::{self, OwnFiles, pki};
use crate::sys::vip::{self, Network};
use anyhow::{Context as _, Error, Result, anyhow};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

const NAME: &str = "patroni-vip";
const START_SECONDS: u32 = 20;
const UNIT: &str = include_str!("../../../deploy/systemd/patroni-vip.service");
pub const STEP: &str = "start `patroni vip`, which keeps the address on a member with a working proxy";

/// Checks that this host could have the address. Returns the MAC address of a host that has it now.
pub fn check(address: IpAddr, own_files: Option<&OwnFiles>) -> Result<Option<String>> {
    vip::check_rights().map_err(|reason| anyhow!("{reason:#}; run this as root, and grant them to a container"))?;
    if let Some(own) = own_files {
        let verify = || pki::verify(&membership::read(&own.cert)?, &membership::read(&own.ca)?, &address.to_string());
        verify().with_context(|| format!("{} must also be valid for {address}", own.cert.display()))?;
    }
    let probe = async { Network::open()?.link(address, None).await?.other_user().await };
    block_on(async { probe.await.map_err(Error::msg) })
}

pub fn in_use(address: IpAddr, mac: &str) -> Error {
    anyhow!("{address} is in use by the host {mac}; choose a free address, or stop the program that manages it")
}

/// The address in this host's configuration file.
pub fn configured(machine: &Machine<'_>) -> Option<IpAddr> {
    let tree = crate::config::yaml::load(&membership::read(&machine.args.config).ok()?, "").ok()?;
    tree.pointer("/vip/address")?.as_str()?.parse().ok()
}

fn unit_files() -> [PathBuf; 3] {
    UNIT_FILES.map(|file| Path::new(file).with_file_name(NAME).with_extension("service"))
}

/// Starts `patroni vip` in the same way as the agent, if the configuration has an address.
/// Returns whether it changed anything.
pub fn start(machine: &Machine<'_>, agent: &Service) -> Result<bool> {
    let Some(address) = configured(machine) else { return Ok(false) };
    let program = std::env::current_exe()?;
    if matches!(agent, Service::Manual(_)) {
        let (user, rights) = (&machine.user, "+net_admin,+net_raw");
        say(format!(
            "Start the process for the virtual IP address, unless it is running:\n  setpriv --reuid {user} --regid \
             {user} --init-groups --inh-caps {rights} --ambient-caps {rights} {} vip {}",
            quoted(&program),
            quoted(&machine.args.config)
        ));
        return Ok(false);
    }
    let changed = !is_enabled_and_active(NAME);
    if !unit_files().iter().any(|file| file.exists()) {
        files::create(&unit_files()[0], unit_text(UNIT, &program)?.as_bytes(), 0o644, None)?;
        run("systemctl", &["daemon-reload"])?;
    }
    run("systemctl", &["enable", "--now", NAME])?;
    for _ in 0..START_SECONDS * 10 {
        if vip::is_claimed(address) {
            say(format!("Started {NAME}.service"));
            return Ok(changed);
        }
        std::thread::sleep(std::time::Duration::from_millis(100));
    }
    Err(anyhow!("{NAME}.service did not start; see `journalctl -u {NAME}`, and run this command again"))
}

/// Stops and disables the service, if there is one.
pub fn stop(agent: &Service) -> Result<()> {
    if matches!(agent, Service::Manual(_)) || !unit_files().iter().any(|file| file.exists()) {
        return Ok(());
    }
    ["stop", "disable"].into_iter().try_for_each(|verb| run("systemctl", &[verb, NAME]))
}
