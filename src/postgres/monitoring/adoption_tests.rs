use super::*;
use crate::postgres::files::write;

#[test]
fn what_an_adopted_server_would_lose_is_found() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().canonicalize().unwrap();
    let [data, etc, wal] = ["data", "patroni-15-main", "wal"].map(|name| root.join(name));
    [&data, &etc, &wal].into_iter().for_each(|it| std::fs::create_dir(it).unwrap());
    std::os::unix::fs::symlink(&wal, data.join("pg_wal")).unwrap();
    std::fs::create_dir(wal.join("lost+found")).unwrap();
    let authority = || std::fs::read_to_string(&crate::test_certificate::self_signed().cert).unwrap();
    let (clients, members) = (authority(), authority());
    for (file, text) in [
        (etc.join("environment"), "# x = 1\nPATH = '/bin'\nARCHIVE_DIR = '/mnt'\n".to_owned()),
        (etc.join("postgresql.base.conf"), "ssl_ca_file = '../clients.crt'".to_owned()),
        (root.join("clients.crt"), clients.clone()),
        (data.join("root.crt"), members),
    ] {
        write(&file, text.as_bytes(), 0o644).unwrap();
    }
    let mut settings = crate::postgres::test_settings::settings(&data);
    settings.postgresql.config_dir.clone_from(&etc);
    settings.postgresql.pg_hba = Some(vec!["hostssl all app all cert".to_owned()]);
    settings.postgresql.parameters.insert("ssl_ca_file".to_owned(), "root.crt".to_owned());
    assert_eq!(look(&settings), AdoptionCheckup::default(), "init did not create this member");
    settings.membership.dir = Some(root.clone());
    let shown = |path: PathBuf| path.display().to_string();
    let wanted = AdoptionCheckup {
        lost_variables: vec!["ARCHIVE_DIR".to_owned()],
        replaced_tls_files: vec![shown(data.join("root.crt"))],
        unkept_wal_directory: Some(shown(wal)),
        former_client_ca: Some(shown(data.join("../clients.crt"))),
    };
    assert_eq!(look(&settings), wanted);

    write(&etc.join("environment"), b"", 0o644).unwrap();
    write(&root.join("ca.crt"), format!("a comment\n{clients}").as_bytes(), 0o644).unwrap();
    settings.postgresql.parameters.insert("ssl_ca_file".to_owned(), shown(root.join("ca.crt")));
    settings.postgresql.basebackup.push(("waldir".to_owned(), Some("/wal".to_owned())));
    assert_eq!(look(&settings), AdoptionCheckup::default());
}
