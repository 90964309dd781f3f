//! Writes the files of a new member.

use super::machine::Machine;
use super::say;
use super::template::Template;
use crate::membership::State;
use crate::sys::durable;
use anyhow::{Context as _, Error, Result, anyhow};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _, fchown};
use std::path::Path;

/// Creates a directory with mode 0700 for the agent's user, or gives an empty one to that user.
pub fn make_dir(machine: &Machine<'_>, dir: &Path) -> Result<()> {
    let create = |mode| DirBuilder::new().recursive(true).mode(mode).create(dir);
    let close = || fs::set_permissions(dir, fs::Permissions::from_mode(0o700));
    let as_user = || machine.as_user(|| create(0o700).and_then(|()| close()).map_err(Error::from));
    // Root acts only where the user has no rights, and follows no link that the user could have made.
    let as_root = || -> io::Result<()> {
        create(0o755)?;
        let opened = File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_DIRECTORY).open(dir)?;
        machine.account.map_or(Ok(()), |account| fchown(opened, Some(account.uid), Some(account.gid)))
    };
    let made = as_user().or_else(|_| as_root().map_err(Error::from).and_then(|()| as_user()));
    made.with_context(|| format!("cannot create {} for the user {}", dir.display(), machine.user))
}

/// Creates `membership.dir` and locks it against a second `init` or `join`, until the result is dropped.
pub fn lock(machine: &Machine<'_>) -> Result<File> {
    make_dir(machine, &machine.dir)?;
    let dir = File::open(&machine.dir).with_context(|| format!("{}", machine.dir.display()))?;
    dir.try_lock().ok().context("another `patroni init` or `patroni join` is running on this host; wait for it")?;
    // That one may have finished since this one looked.
    machine.completed()?.map_or(Ok(dir), |_| Err(anyhow!("this host has just been set up; run the command again")))
}

pub fn save_state(machine: &Machine<'_>, state: &State) -> Result<()> {
    machine.as_user(|| state.save(&machine.dir).map(drop).map_err(Error::from))
}

/// Creates a file completely or not at all. Fails if it exists.
pub fn create(file: &Path, content: &[u8], mode: u32, owner: Option<crate::sys::Account>) -> Result<()> {
    let folder = file.parent().unwrap_or(Path::new("/"));
    let write = || -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o755).create(folder)?;
        durable::create(file, content, mode, owner)
    };
    write().with_context(|| format!("cannot write {}", file.display()))
}

/// The last step: with this file, the host is a member.
pub fn save_config(machine: &Machine<'_>, template: &Template) -> Result<()> {
    create(&machine.args.config, template.render().as_bytes(), 0o600, machine.account)?;
    say(format!(
        "Wrote {}, and the certificate and secrets in {}",
        machine.args.config.display(),
        machine.dir.display()
    ));
    Ok(())
}

/// The output of `--dry-run`.
pub fn preview(machine: &Machine<'_>, template: &Template, others: &[String]) {
    say(format!("Would write {} (mode 0600):\n\n{}", machine.args.config.display(), template.masked()));
    say(format!("Would write the certificate and secrets to {} (mode 0600)", machine.dir.display()));
    others.iter().for_each(|other| say(format!("Would {other}")));
    say("Nothing was changed.");
}
