//! Unquoted strings that YAML parses as another type.

use super::testing::{MINIMAL, load, settings_with};
use serde_json::json;

fn warned(yaml: &str) -> Vec<String> {
    let (_, warnings) = load(yaml).unwrap();
    let misread = warnings.iter().filter_map(|line| line.split_once(" is not quoted"));
    misread.map(|(key, _)| key.to_owned()).collect()
}

#[test]
fn string_settings_keep_their_written_form() {
    for written in ["01234567", "1.10", "12:34:56", "1_000", "0x1F", "+5", "1e3", "2026-01-02", "12345"] {
        let text = MINIMAL.replace("rep-pass}", &format!("{written}}}"))
            + &format!(
                "  superuser_x: 1\n  krbsrvname: {written}\n  basebackup: [{{label: {written}}}]\n  parameters: {{my.text: {written}}}\n  \
                 recovery_conf: {{recovery_target_name: {written}}}\n  create_replica_methods: [own]\n  own: {{command: x, label: {written}}}\n"
            );
        let (config, _) = load(&text).unwrap();
        let pg = &config.settings().postgresql;
        assert_eq!(pg.replication.password.as_ref().unwrap().reveal(), written);
        assert_eq!(pg.krbsrvname.as_deref(), Some(written));
        assert_eq!(pg.basebackup, [("label".to_owned(), Some(written.to_owned()))]);
        assert_eq!(pg.recovery_conf["recovery_target_name"], written);
        assert_eq!(crate::config::python::text(&pg.create_replica_methods[0].options["label"]), written);
        // PostgreSQL does not accept YAML's digit separator.
        assert_eq!(pg.parameters["my.text"], written.replace("1_000", "1000"));
        assert_eq!(warned(&text), Vec::<String>::new());
    }
}

/// All members, including Python Patroni, must see the same value.
#[test]
fn shared_keys_stay_numbers_with_a_warning() {
    let text = MINIMAL.replace("name: a", "name: 007").replace(
        "restapi: {",
        "tags: {release: 1.10, zone: 01, weight: 5, ok: yes}\nlog: {static_fields: {build: 0123}}\nbootstrap: {dcs: {ttl: 030, \
         slots: {a: {database: 010}}, postgresql: {parameters: {log_file_mode: 0600, recovery_target_time: 12:34:56}}}}\n\
         restapi: {authentication: {username: u, password: 01234567}, ",
    );
    let (config, _) = load(&text).unwrap();
    let settings = config.settings();
    assert_eq!((settings.name.as_str(), settings.tags["release"].clone()), ("7", json!(1.1)));
    assert_eq!(settings.restapi.authentication.as_ref().unwrap().password.reveal(), "342391");
    assert_eq!(settings.bootstrap.as_ref().unwrap().dcs["ttl"], 24);
    let mut named = warned(&text);
    named.sort();
    let wanted = [
        "bootstrap.dcs.postgresql.parameters.recovery_target_time",
        "bootstrap.dcs.slots.a.database",
        "bootstrap.dcs.ttl",
        "log.static_fields.build",
        "name",
        "restapi.authentication.password",
        "tags.release",
        "tags.zone",
    ];
    assert_eq!(named, wanted);
}

#[test]
fn a_reload_takes_up_quotes() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("p.yml");
    std::fs::write(&file, MINIMAL.replace("rep-pass", "0123")).unwrap();
    let (mut config, _) = crate::config::Config::load(Some(&file), vec![], crate::dcs::STORES).unwrap();
    let password = |config: &crate::config::Config| {
        config.settings().postgresql.replication.password.as_ref().map(|password| password.reveal().to_owned())
    };
    assert_eq!(password(&config).as_deref(), Some("0123"));
    std::fs::write(&file, MINIMAL.replace("rep-pass", "83")).unwrap();
    assert!(config.reload().unwrap(), "YAML reads 0123 as 83");
    assert_eq!(password(&config).as_deref(), Some("83"));
}

#[test]
fn numbers_are_numbers_however_they_are_written() {
    let settings = settings_with(json!({}));
    let text = MINIMAL.to_owned() + "  pg_ctl_timeout: 1:30\nlog: {mode: 0640, file_size: 1_000_000}\n";
    let (config, _) = load(&text).unwrap();
    let changed = config.settings();
    assert_eq!(changed.postgresql.pg_ctl_timeout.as_secs(), 90);
    assert_eq!((changed.log.mode, changed.log.file_size), (Some(0o640), 1_000_000));
    assert_ne!(changed.log, settings.log);
}
