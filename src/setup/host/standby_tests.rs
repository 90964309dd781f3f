use super::*;
use crate::postgres::configuration::conf_file::AUTO_CONF;
use anyhow::Result;
use serde_json::json;

fn server(settings: &[(&str, &str)]) -> Server {
    let all = RECOVERY_LIMITS.iter().chain(&[("server_version_num", "150004")]).chain(settings);
    Server { shown: all.map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect(), ..Server::default() }
}

fn check(settings: &[(&str, &str)], change: fn(&mut Recovery), dynamic: &Value) -> Result<(), String> {
    let (server, leader) = (server(settings), ("127.0.0.1".to_owned(), 5432));
    let mut recovery = Recovery {
        system_id: "7".into(),
        sender: Some(leader.clone()),
        may_connect: Some(true),
        ..Recovery::default()
    };
    change(&mut recovery);
    check_origin(&server, &recovery, &Adoption { system_id: Some("7".into()), ..Adoption::default() }, 15, &leader)
        .and_then(|()| check_settings(&server, &recovery, dynamic))
        .map_err(|error| format!("{error:#}"))
}

#[test]
fn only_a_standby_that_follows_the_leader_is_accepted() {
    assert_eq!(check(&[], |_| (), &json!({})), Ok(()));
    let refused = |change, reason| assert!(check(&[], change, &json!({})).unwrap_err().contains(reason), "{reason}");
    refused(|it| it.system_id = "8".into(), "another cluster");
    refused(|it| it.sender = None, "not streaming");
    refused(|it| it.sender = Some(("127.0.0.2".into(), 5432)), "streams from 127.0.0.2:5432");
    refused(|it| it.sender = Some(("127.0.0.1".into(), 5433)), "streams from 127.0.0.1:5433");
    let cascading = check(&[("primary_slot_name", "s")], |it| it.sender = Some(("127.0.0.2".into(), 5432)), &json!({}));
    let cascading = cascading.unwrap_err();
    assert!(cascading.contains("create the slot s there") && cascading.contains("drop the slot s on 127.0.0.2:5432"));
    refused(|it| it.is_paused = true, "paused");
    refused(|it| it.is_fixed = true, "command line");
    refused(|it| it.may_connect = None, "caught up");
    refused(|it| it.may_connect = Some(false), "GRANT CONNECT");
    refused(|it| it.slots = vec!["next".into()], "its slot next");
    assert!(check(&[("server_version_num", "160001")], |_| (), &json!({})).unwrap_err().contains("PostgreSQL 15"));
    assert!(check(&[], |_| (), &json!({"postgresql": {"use_slots": false}})).unwrap_err().contains("use_slots"));
}

#[test]
fn no_protection_is_lost() {
    let dynamic =
        json!({"ignore_slots": [{"name": "next"}], "postgresql": {"recovery_conf": {"restore_command": "cp"}}});
    for name in RECOVERY_LIMITS.map(|(name, _)| name).into_iter().chain(["restore_command"]) {
        assert!(check(&[(name, "5")], |_| (), &dynamic).unwrap_err().contains(name), "{name}");
    }
    assert_eq!(check(&[("restore_command", "cp")], |it| it.slots = vec!["next".into()], &dynamic), Ok(()));
}

#[test]
fn the_new_slot_must_be_free_and_the_old_one_unneeded() {
    let dynamic = json!({"slots": {"kept": {"type": "physical"}}});
    let check = |old, present: &[&str]| {
        check_slots(old, "db2", present, 2, &dynamic).err().map(|error| error.to_string()).unwrap_or_default()
    };
    assert_eq!([check("db2", &["db2", "x"]), check("", &[]), check("old", &["old"])], ["", "", ""]);
    assert!(check("", &["db2"]).contains("another consumer"));
    assert!(check("old", &["old", "x"]).contains("no free slot"));
    assert!(check("kept", &["kept"]).contains("`slots`"));
}

#[test]
fn the_old_slot_must_not_be_awaited_now_or_after_a_failover() {
    let (mut standby, list) = (server(&[("primary_slot_name", "b")]), "a, b".to_owned());
    let with = |value: &str| json!({"postgresql": {"parameters": {AWAITED: value}}});
    let check = |standby: &Server, of_primary, dynamic| {
        check_awaited(standby, "db2", of_primary, &dynamic).err().map(|error| error.to_string()).unwrap_or_default()
    };
    assert!(check(&standby, Some(&list), json!({})).contains("on the primary"));
    assert!(check(&standby, None, with(&list)).contains("on the primary"));
    check_awaited(&standby, "b", Some(&list), &json!({})).unwrap();
    standby.written.push((AWAITED.into(), list.clone(), "a.conf".into()));
    assert!(check(&standby, None, json!({})).contains("on this standby"));
    assert_eq!(check(&standby, None, with("a")), "");
}

#[test]
fn the_plan_says_what_fails_after_a_failover_to_the_standby() {
    let mut standby = server(&[("archive_mode", "off"), ("wal_level", "replica"), ("wal_log_hints", "off")]);
    assert!(warnings(&standby, &json!({})).is_empty());
    standby.shown.insert("data_checksums".into(), "off".into());
    standby.written.push((READ_ONLY.into(), "true".into(), "a.conf".into()));
    let found =
        warnings(&standby, &json!({"postgresql": {"parameters": {"archive_mode": true, "wal_level": "logical"}}}));
    let wanted = ["no WAL is archived", "logical replication fails", "cannot be rewound", "writes fail"];
    assert!(found.len() == 4 && found.iter().zip(wanted).all(|(text, part)| text.contains(part)), "{found:?}");
}

#[test]
fn the_plan_names_restarts_and_overridden_settings_but_no_passwords() {
    let mut server = server(&[("server_version_num", "130009")]);
    for (name, file) in [
        ("work_mem", "a.conf"),
        ("only_here", "a.conf"),
        ("temp_buffers", AUTO_CONF),
        ("max_connections", AUTO_CONF),
        ("primary_conninfo", AUTO_CONF),
    ] {
        server.written.push((name.into(), "200".into(), file.into()));
    }
    let parameters = json!({"work_mem": 100, "temp_buffers": 100, "max_connections": 100, "restore_command": "cp"});
    let dynamic = json!({"postgresql": {"parameters": parameters, "pg_hba": ["local all all peer"]}});
    let steps = effects(&server, &dynamic);
    assert!(steps[0].starts_with("RESTART"));
    assert_eq!(steps[1..], ["override work_mem: 200 becomes 100", "override max_connections: 200 becomes 100"]);
    let own =
        json!({"postgresql": {"pg_hba": ["local  all all  peer", "host all all all ldap ldapbindpasswd=\"a b\""]}});
    let [own, cluster] = [&own, &dynamic].map(|tree| rules(tree, "pg_hba").into_iter());
    assert_eq!(originals::changed_rules("f", own, cluster), ["remove from f: host all all all ldap (with options)"]);
}
