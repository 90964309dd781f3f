use super::super::layout::tests::{contents, link_new_cluster, old_cluster, put};
use super::*;

/// A parked standby below `root`, with the catalog archive of a primary that has these additional data files.
fn standby(root: &Path, files: &[&str]) -> Layout {
    let (primary, standby) = (old_cluster(&root.join("primary")), old_cluster(&root.join("standby")));
    put(&standby.data.join("base/5/16384"), "own rows");
    [&primary, &standby].iter().for_each(|layout| layout.park().unwrap());
    link_new_cluster(&primary);
    put(&primary.next().join("pg_replslot/logical/state"), "slot");
    for file in files {
        put(&primary.old().join(file), "primary only");
        fs::hard_link(primary.old().join(file), primary.next().join(file)).unwrap();
    }
    let (size, _) = pack(&primary, "0000000100000000000000AC").unwrap();
    let catalog_archive = fs::read(primary.work().join(CATALOG_ARCHIVE)).unwrap();
    assert!(catalog_archive.len() as u64 == size && !String::from_utf8_lossy(&catalog_archive).contains("rows"));
    fs::write(standby.work().join(CATALOG_ARCHIVE), catalog_archive).unwrap();
    standby
}

#[test]
fn a_standby_links_its_own_files_and_keeps_its_own_tablespace() {
    let root = tempfile::tempdir().unwrap();
    let layout = standby(root.path(), &["base/5/16384_fsm", "base/5/16384_vm", "base/5/16400", "base/5/16400.1"]);
    put(&layout.old().join("base/5/16400_init"), "unlogged");
    put(&layout.next().join("base/5/1259"), "left by an interrupted attempt");
    unpack(&layout).and_then(|()| layout.install()).and_then(|()| layout.clean_up()).unwrap();
    let data =
        ["data/PG_VERSION=18", "data/base/5/1259=catalog", "data/base/5/16384=own rows", "data/global/pg_control=new"];
    let rest = ["data/pg_hba.conf=hba", "space/PG_18_2/5/16390=more rows", "wal/0000000100000000000000AC=new"];
    assert_eq!(contents(&root.path().join("standby")), [&data[..], &rest[..]].concat());
}

#[test]
fn a_missing_data_file_is_an_error() {
    for file in ["base/5/16500", "base/5/16384.1"] {
        let root = tempfile::tempdir().unwrap();
        assert!(unpack(&standby(root.path(), &[file])).unwrap_err().to_string().contains(file));
    }
}

#[test]
fn no_entry_leaves_the_data_directory_or_names_a_configuration_file() {
    let root = tempfile::tempdir().unwrap();
    let layout = standby(root.path(), &[]);
    let outside = root.path().join("outside");
    for (kind, path, link) in [
        (EntryType::Regular, outside.to_str().unwrap(), ""),
        (EntryType::Regular, "base/../../../../../../outside", ""),
        (EntryType::Regular, "postgresql.auto.conf", ""),
        (EntryType::Regular, "pg_tblspc/16385/PG_17_1/5/16390", ""),
        (EntryType::Regular, "pg_wal/../outside", ""),
        (EntryType::Symlink, "base", "/tmp"),
        (EntryType::Link, "base", "../../../pg_hba.conf"),
        (EntryType::Link, "base", "/etc/passwd"),
    ] {
        let mut header = Header::new_old();
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.as_old_mut().linkname[..link.len()].copy_from_slice(link.as_bytes());
        header.set_entry_type(kind);
        header.set_size(0);
        header.set_cksum();
        let mut catalog_archive = Builder::new(File::create(layout.work().join(CATALOG_ARCHIVE)).unwrap());
        catalog_archive.append(&header, io::empty()).and_then(|()| catalog_archive.finish()).unwrap();
        assert!(unpack(&layout).is_err() && contents(&layout.next()).is_empty() && !outside.exists(), "{path} {link}");
    }
}
