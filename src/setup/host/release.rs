//! Releases an adopted server from Debian's tools and from its systemd unit, while it keeps running.

use super::machine::{Machine, is_root};
use super::{block_on, files, say, service};
use crate::postgres::configuration::conf_file;
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::options::SessionOptions;
use crate::postgres::connection::session::Session;
use crate::postgres::debian::Cluster;
use anyhow::{Result, anyhow, bail};
use std::path::{Path, PathBuf};

/// The server stays in the unit's control group until its restart. With this, stopping the unit does nothing.
const DROP_IN: &str = "# Written by `patroni init --adopt`: only the agent stops this server.\n\
    [Service]\nExecStop=\nExecReload=\nKillMode=none\n";
/// These views read the files when they are queried.
const FILES_AS_READ: &str = "SELECT pg_catalog.concat_ws(' ', \
    (SELECT count(name) FROM pg_catalog.pg_file_settings), (SELECT count(*) FROM pg_catalog.pg_hba_file_rules))";
/// As in PostgreSQL.
const DEEPEST_INCLUDE: usize = 10;

/// Whether a value contains this directory or a path in it.
pub fn mentions(value: &str, directory: &Path) -> bool {
    let continues_name = |rest: &str| rest.starts_with(|next: char| next.is_alphanumeric() || "-_.".contains(next));
    value.split(&*directory.to_string_lossy()).skip(1).any(|rest| !continues_name(rest))
}

/// An include that would lead elsewhere once `directory` has moved.
pub fn fixed_include(file: &Path, directory: &Path, depth: usize) -> Option<String> {
    let (content, parent) = (std::fs::read(file).ok()?, file.parent()?);
    for (name, value) in conf_file::parse(&String::from_utf8_lossy(&content)) {
        let is_include = ["include", "include_dir", "include_if_exists"].contains(&name.to_lowercase().as_str());
        if !is_include || depth == DEEPEST_INCLUDE {
            continue;
        }
        if mentions(&value, directory) || value.contains("..") && parent.starts_with(directory) {
            return Some(format!("{name} '{value}' in {}", file.display()));
        }
        let target = parent.join(value);
        let listed = std::fs::read_dir(&target).into_iter().flatten().flatten().map(|entry| entry.path());
        let mut included = listed.filter(|path| path.extension().is_some_and(|it| it == "conf")).chain([target]);
        if let Some(found) = included.find_map(|file| fixed_include(&file, directory, depth + 1)) {
            return Some(found);
        }
    }
    None
}

/// It sorts after `override.conf`, and is gone after the next boot. `None` without systemd.
fn drop_in(cluster: &Cluster) -> Option<PathBuf> {
    let units = Path::new("/run/systemd/system");
    units.is_dir().then(|| units.join(format!("{}.d/patroni.conf", cluster.unit())))
}

pub fn steps(cluster: &Cluster) -> Vec<String> {
    let unit = drop_in(cluster).filter(|_| is_root()).map(|file| format!("write {}", file.display()));
    unit.into_iter()
        .chain([format!("move {} to {}", cluster.registered.display(), cluster.released.display())])
        .collect()
}

/// Can be repeated. If the directory cannot be moved, the server stays registered and the operator gets instructions.
pub fn run(machine: &Machine<'_>, cluster: &Cluster, conn: &Conninfo) -> Result<()> {
    release_unit(cluster)?;
    let (from, to) = (cluster.registered.display(), cluster.released.display());
    match machine.as_user(|| block_on(move_files(cluster, conn))) {
        Ok(()) => say(format!(
            "Moved {from} to {to}: Debian's tools, including its backup timers, no longer know this server"
        )),
        Err(error) if cluster.is_released() => bail!("moving {from} to {to}: {error:#}"),
        Err(error) => say(format!("WARNING: {from} cannot be moved to {to}: {error:#}. So {}", cluster.warning())),
    }
    Ok(())
}

fn release_unit(cluster: &Cluster) -> Result<()> {
    let Some(file) = drop_in(cluster) else { return Ok(()) };
    if !is_root() {
        let unit = cluster.unit();
        say(format!("WARNING: without sudo, {unit} can stop this server until you run `patronictl restart`"));
        return Ok(());
    }
    if !file.exists() {
        files::create(&file, DROP_IN.as_bytes(), 0o644, None)?;
    }
    service::run("systemctl", &["daemon-reload"])
}

/// The move is undone unless the server still reads its configuration.
async fn move_files(cluster: &Cluster, conn: &Conninfo) -> Result<()> {
    if cluster.is_released() {
        return Ok(());
    }
    let session = Session::open(conn, &SessionOptions::unlimited()).await?;
    let as_read = async || {
        let rows = session.query_within(FILES_AS_READ, service::TIMEOUT).await?;
        anyhow::Ok(rows.first().and_then(|row| row.text(0)).map(str::to_owned))
    };
    let before = as_read().await?;
    cluster.release()?;
    if as_read().await.is_ok_and(|after| after == before) {
        return Ok(());
    }
    cluster.register_again()?;
    Err(anyhow!("the running server could not read its files there"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn includes_that_the_move_would_break_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let (main, file) = (dir.path(), dir.path().join("postgresql.conf"));
        std::fs::create_dir(main.join("conf.d")).unwrap();
        std::fs::write(&file, "include_dir = 'conf.d'\n").unwrap();
        for (path, breaks) in [("a.conf", false), ("DIR2/b.conf", false), ("DIR/b.conf", true), ("../../b.conf", true)]
        {
            let line = format!("include '{}'\n", path.replace("DIR", main.to_str().unwrap()));
            std::fs::write(main.join("conf.d/a.conf"), line).unwrap();
            assert_eq!(fixed_include(&file, main, 0).is_some(), breaks, "{path}");
        }
    }
}
