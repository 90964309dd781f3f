//! `patroni leave`.

use super::host::{Host, Options, load_config, raft_settings};
use crate::clock::Clock;
use crate::config::membership::directory;
use crate::dcs::raft::{Found, Nodes};
use crate::membership::{Stage, State};
use crate::postgres::process::postmaster::PidFile;
use crate::setup::host::service::Service;
use crate::setup::host::wait::{Observer, TIME_LIMIT};
use crate::setup::host::{block_on, default_server, files, mounts, originals, say, vip};
use crate::sys::{self, durable};
use anyhow::{Context as _, Result, anyhow, bail};
use std::path::Path;

const DONE: &str = "This host belongs to no cluster, and can run `patroni join`.";

pub(super) fn run(options: &Options) -> Result<()> {
    let suffix = suffix();
    let is_missing = |path: &Path| path.try_exists().is_ok_and(|exists| !exists);
    if directory(&options.config).is_some_and(|dir| is_missing(&dir)) {
        // An earlier run was interrupted before its last step.
        if !options.confirm(&[renaming(&options.config, &suffix)])? {
            return Ok(());
        }
        set_aside(&options.config, &suffix)?;
    } else if !is_missing(&options.config) {
        return Host::open(options, |host| reset(host, &suffix));
    }
    say(DONE);
    Ok(())
}

fn reset(host: &Host<'_>, suffix: &str) -> Result<()> {
    check(host)?;
    let (machine, config, data_dir) = (&host.machine, &host.options.config, host.data_dir().filter(|dir| dir.exists()));
    if data_dir.is_some_and(|dir| {
        !dir.join("standby.signal").exists() && machine.as_user(|| Ok(has_server(dir))).unwrap_or(false)
    }) {
        say("WARNING: PostgreSQL is running as a primary on this host, and can have commits that no other host has.");
    }
    originals::report(machine, &host.config);
    let mut steps = vec!["stop the agent and PostgreSQL, and disable the service".to_owned()];
    steps.extend(data_dir.into_iter().chain([machine.dir.as_path(), config.as_path()]).map(|it| renaming(it, suffix)));
    if !host.options.confirm(&steps)? {
        return Ok(());
    }
    let (_lock, state) = host.stop()?;
    if let Some(dir) = data_dir.filter(|dir| machine.as_user(|| Ok(has_server(dir))).unwrap_or(true)) {
        bail!("PostgreSQL runs in {}; stop it with pg_ctl, and run this command again", dir.display());
    }
    files::save_state(machine, &State { stage: Stage::Removed, ..state })?;
    host.service.control("disable")?;
    vip::stop(&host.service)?;
    default_server::restore(machine)?;
    // A mount point cannot be renamed.
    if let Some(Err(error)) = data_dir.map(|dir| machine.as_user(|| set_aside(dir, suffix))) {
        say(format!("WARNING: {error:#}. The data stays there, so give `patroni join` another --data-dir"));
    }
    remove_traces(host, suffix)?;
    // As root, who may own its parent. `save_state` has shown that the directory is the user's.
    set_aside(&machine.dir, suffix).map_err(|error| anyhow!("{error:#}; move it away, and run this command again"))?;
    set_aside(config, suffix)?;
    say(format!("Delete *.{suffix} when you no longer need the old data.\n{DONE}"));
    Ok(())
}

/// The agent's files outside its directories.
pub(super) fn remove_traces(host: &Host<'_>, suffix: &str) -> Result<()> {
    let (machine, config) = (&host.machine, &host.options.config);
    // The incidents and audit entries of the old cluster would spread to the next one.
    for kind in ["history", "incidents", "audit"] {
        let beside = |dir: &Path| Some(dir.with_file_name(format!(".{}.patroni.{kind}", dir.file_name()?.display())));
        if let Some(file) = host.data_dir().and_then(beside).filter(|file| file.exists()) {
            machine.as_user(|| set_aside(&file, suffix))?;
        }
    }
    mounts::forget(&host.service)?;
    if let Service::Installed(link) = &host.service
        && link.read_link().is_ok_and(|target| target == *config)
    {
        durable::remove_file(link).with_context(|| format!("{}", link.display()))?;
    }
    Ok(())
}

pub(super) fn suffix() -> String {
    Clock::system().wall().strftime("left-%Y%m%d-%H%M%S").to_string()
}

fn has_server(data_dir: &Path) -> bool {
    PidFile::read(data_dir).is_some_and(|file| sys::cwd_is(file.pid, data_dir))
}

/// A host that still counts as a member would take its vote with it.
fn check(host: &Host<'_>) -> Result<()> {
    let State { name, scope, stage, membership, .. } = &host.state;
    let (config, entry) = (&host.options.config, host.state.entry()?);
    if *stage == Stage::Removed {
        return Ok(());
    }
    let Some(nodes) = nodes(config)? else { return Ok(()) };
    let is_member = match entry.raft_address() {
        Some(own) => {
            let others = nodes.iter().filter(|node| node.address != own).filter_map(|node| node.status.as_ref().ok());
            others.flat_map(|status| &status.members).any(|member| member.address == own)
        }
        None => {
            let cluster = block_on(async { Ok(Observer::new(config)?.dcs.load_now(TIME_LIMIT).await.ok()) })?;
            let current = cluster.as_ref().and_then(|cluster| cluster.enrolled()).filter(|it| it.members.len() > 1);
            current.and_then(|it| it.members.get(name)).is_some_and(|it| it.certificate.key == entry.certificate.key)
        }
    };
    if is_member {
        bail!("{name} is a member of {scope}; run `patronictl member remove {name}` on another one first");
    }
    say(match membership.members.len() {
        1 => format!(
            "WARNING: this is the only host of {scope}, so the cluster ends. To keep its server, use --keep-running."
        ),
        _ => format!("WARNING: no member confirms that {name} was removed. If it was not, {scope} loses a member."),
    });
    Ok(())
}

/// The nodes of the embedded store; empty with an external DCS. `None` if one reports that this host's key is revoked.
fn nodes(config: &Path) -> Result<Option<Vec<Found>>> {
    let Some(raft) = raft_settings(&load_config(config)?) else { return Ok(Some(Vec::new())) };
    block_on(async {
        let nodes = Nodes::new(&raft, &Clock::system())?;
        let found = nodes.list(TIME_LIMIT).await;
        Ok((!nodes.is_removed()).then_some(found))
    })
}

/// Whether a node of the embedded store reports that this host's key is revoked.
pub fn is_revoked(config: &Path) -> Result<bool> {
    Ok(nodes(config)?.is_none())
}

pub(super) fn renaming(path: &Path, suffix: &str) -> String {
    format!("rename {} to {}", path.display(), path.with_added_extension(suffix).display())
}

pub(super) fn set_aside(path: &Path, suffix: &str) -> Result<()> {
    let renamed = durable::rename(path, &path.with_added_extension(suffix));
    renamed.with_context(|| format!("cannot rename {}", path.display()))
}
