use super::*;
use crate::cluster::operation::UpgradeWork;

pub(in crate::postgres::upgrade) fn put(path: &Path, text: &str) {
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, text).unwrap();
}

fn layout_of(data: &Path, id: &str) -> Layout {
    Layout::new(data, &UpgradeTask { id: id.to_owned(), from: 17, to: 18, work: UpgradeWork::CleanUp })
}

/// A data directory of version 17 below `root`, with a tablespace and its WAL elsewhere.
pub(in crate::postgres::upgrade) fn old_cluster(root: &Path) -> Layout {
    let data = root.join("data");
    for (path, text) in
        [("PG_VERSION", "17\n"), ("global/pg_control", "old"), ("base/5/16384", "rows"), ("pg_hba.conf", "hba")]
    {
        put(&data.join(path), text);
    }
    put(&root.join("wal/0000000200000000000000AA"), "old");
    put(&root.join("space/PG_17_1/5/16390"), "more rows");
    fs::create_dir(data.join("pg_tblspc")).unwrap();
    symlink(root.join("wal"), data.join("pg_wal")).unwrap();
    symlink(root.join("space"), data.join("pg_tblspc/16385")).unwrap();
    let layout = layout_of(&data, "1");
    layout.begin().unwrap();
    layout
}

/// Does to the parked directory what pg_upgrade does.
pub(in crate::postgres::upgrade) fn link_new_cluster(layout: &Layout) {
    let (old, new) = (layout.old(), layout.next());
    for (path, text) in
        [("PG_VERSION", "18\n"), ("global/pg_control", "new"), ("base/5/1259", "catalog"), ("pg_hba.conf", "")]
    {
        put(&new.join(path), text);
    }
    put(&layout.next_wal().join("0000000100000000000000AC"), "new");
    fs::create_dir_all(new.join("pg_tblspc")).unwrap();
    symlink(layout.next_wal(), new.join("pg_wal")).unwrap();
    symlink(fs::read_link(old.join("pg_tblspc/16385")).unwrap(), new.join("pg_tblspc/16385")).unwrap();
    fs::create_dir_all(new.join("pg_tblspc/16385/PG_18_2/5")).unwrap();
    fs::hard_link(old.join("base/5/16384"), new.join("base/5/16384")).unwrap();
    fs::hard_link(old.join("pg_tblspc/16385/PG_17_1/5/16390"), new.join("pg_tblspc/16385/PG_18_2/5/16390")).unwrap();
    fs::rename(old.join("global/pg_control"), old.join("global/pg_control.old")).unwrap();
}

/// All files below `root` as `path=content`, without following symlinks.
pub(in crate::postgres::upgrade) fn contents(root: &Path) -> Vec<String> {
    let (mut found, mut open) = (Vec::new(), vec![root.to_owned()]);
    while let Some(path) = open.pop() {
        match fs::read_dir(&path) {
            _ if path.is_symlink() => {}
            Ok(entries) => open.extend(entries.map(|entry| entry.unwrap().path())),
            Err(_) => found.push(format!(
                "{}={}",
                path.strip_prefix(root).unwrap().display(),
                fs::read_to_string(&path).unwrap().trim()
            )),
        }
    }
    found.sort();
    found
}

const OLD: [&str; 6] = [
    "data/PG_VERSION=17",
    "data/base/5/16384=rows",
    "data/global/pg_control=old",
    "data/pg_hba.conf=hba",
    "space/PG_17_1/5/16390=more rows",
    "wal/0000000200000000000000AA=old",
];

#[test]
fn the_old_files_come_back_from_every_point() {
    let half_parked = |layout: &Layout| {
        layout.make_directory(&layout.old()).unwrap();
        move_entries(&layout.data, &layout.old(), |name| [VERSION, "base"].contains(&name)).unwrap();
    };
    let half_installed = |layout: &Layout| move_entries(&layout.next(), &layout.data, |name| name == "global").unwrap();
    let steps: [&dyn Fn(&Layout); 5] =
        [&half_parked, &|layout| layout.park().unwrap(), &link_new_cluster, &half_installed, &|layout| {
            layout.install().unwrap()
        }];
    for done in 1..=steps.len() {
        let root = tempfile::tempdir().unwrap();
        let layout = old_cluster(root.path());
        steps[..done].iter().for_each(|step| step(&layout));
        assert_eq!(layout.data.join(VERSION).exists(), done == steps.len(), "no server starts on a mixture");
        assert!(layout.has_moved_files());
        layout.unpark().unwrap();
        assert!(!layout.has_moved_files());
        layout.clean_up().unwrap();
        assert_eq!(contents(root.path()), OLD, "after {done} steps");
    }
}

#[test]
fn the_files_of_an_earlier_upgrade_are_never_put_back() {
    let root = tempfile::tempdir().unwrap();
    let layout = old_cluster(root.path());
    layout.park().unwrap();
    link_new_cluster(&layout);
    for _ in 0..2 {
        layout.park().and_then(|()| layout.install()).unwrap();
    }
    // pg_rewind copies nothing below such a name.
    assert!(root.path().join("space/pgsql_tmp.PG_17_1").exists() && !root.path().join("space/PG_17_1").exists());
    let later = layout_of(&layout.data, "2");
    assert!(!later.has_moved_files() && later.park().is_err());
    later.clean_up().unwrap();
    let new =
        ["data/PG_VERSION=18", "data/base/5/1259=catalog", "data/base/5/16384=rows", "data/global/pg_control=new"];
    let rest = ["data/pg_hba.conf=hba", "space/PG_18_2/5/16390=more rows", "wal/0000000100000000000000AC=new"];
    assert_eq!(contents(root.path()), [&new[..], &rest[..]].concat());
}

#[test]
fn the_operator_s_own_files_are_never_removed() {
    let own = ["data/pg_backup/a.sql", "data/pg_logs/audit.log", "space/PG_17_backup/b.sql", "wal/notes.txt"];
    for was_moved_by_earlier_agent in [false, true] {
        let root = tempfile::tempdir().unwrap();
        let layout = old_cluster(root.path());
        own.iter().for_each(|path| put(&root.path().join(path), "kept"));
        layout.park().unwrap();
        if was_moved_by_earlier_agent {
            move_entries(&layout.data, &layout.old(), is_of_any_version).unwrap();
            move_entries(&layout.wal(), &layout.old_wal(), |name| name != OUTER).unwrap();
            put(&layout.data.join("pg_logs/new.log"), "new");
        }
        link_new_cluster(&layout);
        layout.install().and_then(|()| layout.clean_up()).unwrap();
        let kept: Vec<String> = contents(root.path()).into_iter().filter(|it| it.ends_with("=kept")).collect();
        let paths: Vec<String> = kept.iter().map(|it| it.replace(".before-upgrade", "").replace("=kept", "")).collect();
        assert_eq!(paths, own);
    }
}

#[test]
fn a_revert_removes_the_new_tablespace_directory_even_if_its_link_is_lost() {
    let root = tempfile::tempdir().unwrap();
    let layout = old_cluster(root.path());
    layout.park().and_then(|()| layout.write(RESULT, "")).unwrap();
    link_new_cluster(&layout);
    remove(&layout.next().join("pg_tblspc")).unwrap();
    layout.unpark().and_then(|()| layout.clean_up()).unwrap();
    assert_eq!(contents(root.path()), OLD);
}

#[test]
fn another_cluster_in_a_tablespace_is_reported_and_kept() {
    let root = tempfile::tempdir().unwrap();
    let layout = old_cluster(root.path());
    put(&root.path().join("space/PG_18_2/1/1"), "foreign");
    layout.park().and_then(|()| layout.unpark()).and_then(|()| layout.clean_up()).unwrap();
    assert_eq!(layout.tablespaces_of_new_version().unwrap(), [layout.data.join("pg_tblspc/16385/PG_18_2")]);
}

/// The files of an upgrade that waits for `--finish`, as the first agents with this operation left them. The paths are
/// spelled out, because they are a stored format. Those agents moved the operator's entries too.
fn waiting_for_finish(root: &Path, files: &[&str]) -> Layout {
    let path = |name: &str| root.join(name.replace("WORK", "pgsql_tmp.upgrade/pgsql_tmp"));
    let common = [
        "data/pg_hba.conf=hba",
        "data/WORK/id=1",
        "data/WORK/token=secret",
        "data/WORK/hba=trust",
        "data/WORK/parked=",
        "data/WORK/old/PG_VERSION=17",
        "data/WORK/old/base/5/16384=rows",
        "data/WORK/old/pg_replslot/subscriber/state=slot",
        "data/WORK/old/pg_logs/audit.log=kept",
        "wal/WORK/old/0000000200000000000000AA=old",
        "wal/WORK/old/notes.txt=kept",
    ];
    for (name, text) in common.iter().chain(files).map(|file| file.split_once('=').unwrap()) {
        put(&path(name), text);
    }
    for name in ["data/WORK/old/pg_tblspc", "data/WORK/old/pg_stat_tmp", "data/pg_stat_tmp"] {
        fs::create_dir(path(name)).unwrap();
    }
    for (link, target) in [
        ("data/pg_wal", "wal"),
        ("data/WORK/old/pg_wal", "data/pg_wal/WORK/old"),
        ("data/WORK/old/pg_tblspc/16385", "space"),
    ] {
        symlink(path(target), path(link)).unwrap();
    }
    layout_of(&path("data"), "1")
}

#[track_caller]
fn assert_only_the_operator_s_files_and(root: &Path, files: &[&str]) {
    let mut expected = [files, &["data/pg_logs/audit.log=kept", "wal/notes.txt=kept"]].concat();
    expected.sort_unstable();
    assert_eq!(contents(root), expected);
    assert!(!root.join("data").join(OUTER).exists() && !root.join("wal").join(OUTER).exists());
}

#[test]
fn the_upgrade_of_an_earlier_agent_can_be_finished() {
    let new = [
        "data/PG_VERSION=18",
        "data/base/5/16384=rows",
        "data/global/pg_control=new",
        "data/pg_hba.conf=hba",
        "space/PG_18_2/5/16390=more rows",
        "wal/0000000100000000000000AC=new",
    ];
    let leader = [
        "data/WORK/old/global/pg_control.old=old",
        "data/WORK/old/postgresql.auto.conf=",
        "data/WORK/new/postgresql.conf=",
        "data/WORK/superuser=postgres",
        "data/WORK/result={}",
        "data/WORK/parcel=tar",
    ];
    let standby = ["data/WORK/old/global/pg_control=old", "data/WORK/unpacked="];
    for own in [&leader[..], &standby] {
        let root = tempfile::tempdir().unwrap();
        let files = [&new[..], own, &["space/pgsql_tmp.PG_17_1/5/16390=more rows"]].concat();
        waiting_for_finish(root.path(), &files).clean_up().unwrap();
        assert_only_the_operator_s_files_and(root.path(), &new);
    }
}

#[test]
fn the_standby_that_an_earlier_agent_kept_can_be_put_back() {
    let root = tempfile::tempdir().unwrap();
    let files = ["data/WORK/old/global/pg_control=old", "space/PG_17_1/5/16390=more rows"];
    let layout = waiting_for_finish(root.path(), &files);
    assert!(layout.has_moved_files());
    layout.remove_old_slots().and_then(|()| layout.unpark()).and_then(|()| layout.clean_up()).unwrap();
    assert_only_the_operator_s_files_and(root.path(), &OLD);
}
