use super::*;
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
    check_origin(&server, &recovery, &Adoption { system_id: Some("7".into()), ..Adoption::default() }, 15, &leader)?;
    check_settings(&server, &recovery, dynamic)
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
    assert!(cascading.unwrap_err().contains("create the slot s there"));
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
    let dynamic = json!({"slots": {"kept": {"type": "physical"}}, "postgresql": {"parameters": {"synchronized_standby_slots": "a, b"}}});
    let check = |old, present: &[&str]| check_slots(old, "db2", present, 2, &dynamic).err().unwrap_or_default();
    assert_eq!([check("db2", &["db2", "x"]), check("", &[]), check("old", &["old"])], ["", "", ""]);
    assert!(check("", &["db2"]).contains("another consumer"));
    assert!(check("old", &["old", "x"]).contains("no free slot"));
    assert!(check("b", &["b"]).contains("`synchronized_standby_slots`"));
    assert!(check("kept", &["kept"]).contains("`slots`"));
}

#[test]
fn the_plan_names_restarts_and_overridden_settings_but_no_passwords() {
    let mut server = server(&[("server_version_num", "130009")]);
    for (name, file) in [
        ("work_mem", "a.conf"),
        ("only_here", "a.conf"),
        ("temp_buffers", adopt::AUTO_CONF),
        ("max_connections", adopt::AUTO_CONF),
        ("primary_conninfo", adopt::AUTO_CONF),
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
    assert_eq!(changed_rules("pg_hba", &own, &dynamic), ["remove from pg_hba.conf: host all all all ldap"]);
}
