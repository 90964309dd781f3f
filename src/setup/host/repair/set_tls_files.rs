//! `patroni set-tls-files`.

use super::host::Host;
use crate::membership::{OwnFiles, State};
use crate::net::tls::certificates_in;
use crate::setup::host::args::HostArguments;
use crate::setup::host::machine::Machine;
use crate::setup::host::{files, say, tls};
use anyhow::{Context as _, Result, bail};

pub(super) fn run(host: &Host<'_>, given: &OwnFiles) -> Result<()> {
    host.require_member()?;
    let (state, name) = (&host.state, &host.state.name);
    let old = state
        .own_files
        .as_ref()
        .context("this cluster issues its certificates, and keeps them in its own directory")?;
    let [cert_file, key_file, ca_file] = [&given.cert, &given.key, &given.ca].map(|file| Some(file.clone()));
    let (member, config) = (Some(name.clone()), host.options.config.clone());
    let args = HostArguments { member, config, cert_file, key_file, ca_file, ..Default::default() };
    let machine = Machine::new(&args)?;
    host.data_dir().map_or(Ok(()), |data_dir| machine.as_user(|| tls::check_place(&machine, data_dir)))?;
    let key = machine.own_files(&state.entry()?.address)?.map(|(_, it, _)| it.key).unwrap_or_default();
    if let Some((other, _)) =
        state.membership.members.iter().find(|(it, entry)| *it != name && entry.certificate.key == key)
    {
        bail!("{} is the key of {other}; give this host's own certificate and key", given.key.display());
    }
    // The old file is gone after a new copy.
    if machine.as_user(|| Ok(certificates_in(&old.ca).is_some_and(|it| Some(it) != certificates_in(&given.ca))))? {
        bail!("{} has other CAs than {}; give a copy of that file", given.ca.display(), old.ca.display());
    }
    if state.membership.witness_advice(None).is_some() {
        say("WARNING: the cluster has two voters, so it accepts no writes while this agent is stopped.");
    }
    let steps = [
        "stop the agent and, except in maintenance mode, PostgreSQL; if this is the primary, another member takes over"
            .to_owned(),
        format!("use {}, {} and {}", given.cert.display(), given.key.display(), given.ca.display()),
        "start the agent".to_owned(),
    ];
    if !host.options.confirm(&steps)? {
        return Ok(());
    }
    let (lock, before) = host.stop()?;
    files::save_state(&machine, &State { own_files: Some(given.clone()), ..before })?;
    drop(lock);
    host.service.start()?;
    host.until_ready()?;
    say(format!("{name} uses the new files. Delete any key that remains in its data directory."));
    Ok(())
}
