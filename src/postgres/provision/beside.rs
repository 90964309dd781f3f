//! A new copy that is made beside the old data, which stays usable until the copy is complete.
//!
//! Each directory of the server can be a disk or a mount point of its own, so each holds its part of the copy.

use super::{backup_targets, create_replica};
use crate::cluster::Upstream;
use crate::postgres::data_dir::directory::{self, LOST_AND_FOUND};
use crate::postgres::data_dir::unfinished::{self, Writer};
use crate::postgres::files::is_below;
use crate::postgres::instance::Instance;
use crate::postgres::process::activity::size_of;
use crate::postgres::process::progress::ProgressBoard;
use crate::postgres::{Cancel, PgError};
use crate::sys::durable;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};
use tracing::{info, warn};

/// PostgreSQL and backup tools skip this name.
const WORK: &str = "pgsql_tmp.copy";
/// The standard input of pg_basebackup, by which a later agent finds that process.
const INPUT: &str = "input";
const NEW: &str = "new";
/// The copy leaves this much free, or a twentieth of a smaller disk. The embedded store may be on the same one.
const MAX_RESERVE: u64 = 1 << 30;
const SPACE_CHECK: Duration = Duration::from_millis(100);

/// The directories of the old data.
#[derive(Clone)]
struct Places {
    data: PathBuf,
    wal: Option<PathBuf>,
    /// The location of each tablespace, as its link spells it and as it resolves.
    tablespaces: Vec<(PathBuf, PathBuf)>,
}

fn staged(place: &Path) -> PathBuf {
    place.join(WORK).join(NEW)
}

impl Places {
    fn of(data_dir: &Path) -> Self {
        let spelled = |(link, target): (PathBuf, PathBuf)| Some((fs::read_link(link).ok()?, target));
        Self {
            data: data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned()),
            wal: directory::wal_links(data_dir).pop().map(|(_, target)| target),
            tablespaces: directory::tablespace_links(data_dir).into_iter().filter_map(spelled).collect(),
        }
    }

    fn all(&self) -> impl Iterator<Item = &PathBuf> {
        self.tablespaces.iter().map(|(_, place)| place).chain(&self.wal).chain([&self.data])
    }

    /// Emptying the outer directory would remove the inner one's part of the copy.
    fn are_nested(&self) -> bool {
        self.all().any(|outer| self.all().any(|inner| inner != outer && is_below(outer, inner)))
    }

    /// The bytes that each disk needs, if the source is as large as the old data.
    fn needs(&self) -> BTreeMap<Option<u64>, u64> {
        let mut needs = BTreeMap::new();
        for place in self.tablespaces.iter().map(|(_, place)| place.clone()).chain([self.data.join("base")]) {
            *needs.entry(directory::file_system(&place)).or_default() += size_of(&place, 2);
        }
        needs
    }

    fn have_room(&self, needs: &BTreeMap<Option<u64>, u64>) -> bool {
        self.all().all(|place| {
            let Ok(disk) = rustix::fs::statvfs(place) else { return true };
            let [total, free] = [disk.f_blocks, disk.f_bavail].map(|blocks| blocks.saturating_mul(disk.f_frsize));
            let needed = needs.get(&directory::file_system(place)).copied().unwrap_or_default();
            free >= needed.saturating_add((total / 20).min(MAX_RESERVE))
        })
    }

    /// Sends the WAL and the tablespaces to their present disks. pg_basebackup uses the first mapping of a directory, and
    /// the last `--waldir`.
    fn arguments(&self, options: &backup_targets::Options, configured: Vec<String>) -> Vec<String> {
        let escaped = |path: &Path| path.to_string_lossy().replace('=', "\\=");
        let mappings = backup_targets::mappings(options);
        let mapping = |(spelled, place): &(PathBuf, PathBuf)| {
            let source = mappings.iter().find(|(_, new)| Path::new(new) == spelled).map(|(old, _)| Path::new(old));
            format!("--tablespace-mapping={}={}", escaped(source.unwrap_or(spelled)), escaped(&staged(place)))
        };
        let wanted = backup_targets::wal_folder(options).map(|folder| folder.canonicalize().unwrap_or(folder));
        let wal = self.wal.as_ref().filter(|place| wanted.is_none_or(|wanted| wanted == **place));
        let wal = wal.map(|place| format!("--waldir={}", staged(place).display()));
        self.tablespaces.iter().map(mapping).chain(configured).chain(wal).collect()
    }

    fn discard(&self) -> io::Result<()> {
        self.all().map(|place| place.join(WORK)).filter(|work| work.exists()).try_for_each(fs::remove_dir_all)
    }

    fn install(&self) -> io::Result<()> {
        directory::spoil(&self.data)?;
        let new = staged(&self.data);
        for (link, target) in directory::wal_links(&new).into_iter().chain(directory::tablespace_links(&new)) {
            let of_tablespace = self.tablespaces.iter().find(|(_, place)| staged(place) == target);
            let of_wal = self.wal.as_ref().filter(|place| staged(place) == target);
            if let Some(place) = of_tablespace.map(|(spelled, _)| spelled).or(of_wal) {
                fs::remove_file(&link)?;
                std::os::unix::fs::symlink(place, link)?;
            }
        }
        for place in self.all() {
            directory::empty_except(place, &[LOST_AND_FOUND, WORK])?;
            // The source may have dropped a tablespace.
            for entry in fs::read_dir(staged(place)).into_iter().flatten() {
                let entry = entry?;
                fs::rename(entry.path(), place.join(entry.file_name()))?;
            }
            durable::sync_directory(place)?;
        }
        self.discard()
    }
}

async fn on_disk<T: Send + 'static>(
    instance: &Instance,
    work: impl FnOnce(Places) -> io::Result<T> + Send + 'static,
) -> Result<T, PgError> {
    let data_dir = instance.data_dir();
    let done = tokio::task::spawn_blocking(move || work(Places::of(&data_dir))).await.map_err(io::Error::other);
    done.flatten().map_err(|error| PgError::File(format!("the new copy in {}: {error}", instance.data_dir().display())))
}

/// Removes a copy that has failed or was interrupted.
pub(crate) async fn discard(instance: &Instance) -> Result<(), PgError> {
    let work = instance.data_dir().join(WORK);
    if !work.exists() {
        return Ok(());
    }
    unfinished::end_users_of(&work.join(INPUT)).await?;
    on_disk(instance, |places| places.discard()).await
}

/// Copies `source` beside the old data. `false`: there is no room for both. Unless it succeeds, nothing has changed.
pub(crate) async fn create(
    instance: &Instance,
    progress: &ProgressBoard,
    source: &Upstream,
    cancel: &Cancel,
) -> Result<bool, PgError> {
    let fitting = |places: Places| Ok(Some(places).filter(|it| !it.are_nested() && it.have_room(&it.needs())));
    let Some(places) = on_disk(instance, fitting).await? else { return Ok(false) };
    info!("Copying {} beside the old data, which is kept until the copy is complete", source.name);
    let copy = async {
        backup_targets::clear_targets(instance, source).await;
        let input = unfinished::create_file(&places.data.join(WORK).join(INPUT), "");
        let input = input.map_err(|error| PgError::File(format!("{}: {error}", places.data.join(WORK).display())))?;
        let configured = create_replica::configured_arguments(instance).await;
        let arguments = places.arguments(&instance.settings().postgresql.basebackup, configured);
        let source = create_replica::describe(instance, source).await?;
        let program =
            create_replica::basebackup_program(instance, progress, &source, &staged(&places.data), &arguments);
        match program.input(Some(input)).run(cancel).await? {
            end if end.success() => directory::flush(instance).await.map(|()| true),
            end => Err(PgError::Program(format!("pg_basebackup exited with code={}; the old data is kept", end.code))),
        }
    };
    // The source can have grown since this standby fell behind.
    let fills_up = async {
        while on_disk(instance, |places| Ok(places.have_room(&BTreeMap::new()))).await.unwrap_or(true) {
            tokio::time::sleep(SPACE_CHECK).await;
        }
    };
    let result = tokio::select! {
        result = copy => result,
        () = fills_up => Ok(false),
    };
    if result != Ok(true)
        && let Err(error) = discard(instance).await
    {
        warn!("Could not remove {error}");
    }
    result
}

/// Replaces the old data by the complete copy. The directory stays marked as unfinished.
pub(crate) async fn install(instance: &Instance) -> Result<(), PgError> {
    directory::refuse_while_running(instance)?;
    unfinished::mark(instance, Writer::BaseBackup)?;
    instance.copying_to.set(directory::file_system(&instance.data_dir()));
    on_disk(instance, |places| places.install()).await?;
    instance.postmaster.set(None);
    info!("replica has been created using basebackup");
    create_replica::after_creation(instance).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::unix::fs::symlink;

    /// A data directory whose WAL and tablespace are elsewhere. Each has one file with this name.
    fn fill(data: &Path, wal: &Path, space: &Path, name: &str) {
        fs::create_dir_all(data.join("pg_tblspc")).unwrap();
        for place in [&data.join("global"), wal, space] {
            fs::create_dir_all(place).unwrap();
            fs::write(place.join(name), "data").unwrap();
        }
        symlink(wal, data.join("pg_wal")).unwrap();
        symlink(space, data.join("pg_tblspc/7")).unwrap();
    }

    fn files(data: &Path) -> Vec<String> {
        let names = |place: &str| fs::read_dir(data.join(place)).unwrap().map(|it| it.unwrap().file_name());
        ["global", "pg_wal", "pg_tblspc/7"].into_iter().flat_map(names).map(|it| it.into_string().unwrap()).collect()
    }

    #[test]
    fn the_old_data_goes_only_when_the_copy_is_installed() {
        let dir = tempfile::tempdir().unwrap();
        let [data, wal, space] = ["data", "wal", "space"].map(|name| dir.path().canonicalize().unwrap().join(name));
        fill(&data, &wal, &space, "old");
        for (step, expected) in [(Places::discard as fn(&Places) -> io::Result<()>, "old"), (Places::install, "new")] {
            fill(&staged(&data), &staged(&wal), &staged(&space), "new");
            step(&Places::of(&data)).unwrap();
            assert_eq!(files(&data), [expected; 3]);
            assert_eq!(fs::read_link(data.join("pg_tblspc/7")).unwrap(), space);
            assert!(!data.join(WORK).exists());
        }
    }

    #[test]
    fn the_copy_uses_the_disks_of_the_old_data() {
        let tablespaces = ["/local", "/a=b"].map(|place| (PathBuf::from(place), PathBuf::from(place))).to_vec();
        let places = Places { data: "/data".into(), wal: Some("/wal".into()), tablespaces };
        let options = |wal: &str| {
            [("tablespace-mapping", "/remote=/local"), ("waldir", wal)].map(|(name, it)| (name.into(), Some(it.into())))
        };
        let expected = [
            "--tablespace-mapping=/remote=/local/pgsql_tmp.copy/new",
            "--tablespace-mapping=/a\\=b=/a\\=b/pgsql_tmp.copy/new",
            "configured",
            "--waldir=/wal/pgsql_tmp.copy/new",
        ];
        assert_eq!(places.arguments(&options("/wal"), vec!["configured".to_owned()]), expected);
        assert_eq!(places.arguments(&options("/other"), vec!["configured".to_owned()]), expected[..3]);
        assert!(!places.are_nested() && Places { wal: Some("/data/wal".into()), ..places }.are_nested());
    }

    #[test]
    fn there_is_no_room_for_more_than_the_disk_has() {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir_all(dir.path().join("base/1")).unwrap();
        let places = Places::of(dir.path());
        assert!(places.have_room(&places.needs()));
        let sparse = fs::File::create(dir.path().join("base/1/2")).unwrap();
        sparse.set_len(8 << 40).unwrap();
        assert!(!places.have_room(&places.needs()));
    }
}
