use super::*;
use crate::cluster::arbitrary;
use crate::cluster::{GuardState, PendingRestartValue, PgState, ScheduledRestartData};
use crate::types::Lsn;
use serde_json::json;

const PYTHON: &str = concat!(
    r#"{"conn_url":"postgres://127.0.0.1:5432/postgres","api_url":"http://127.0.0.1:8008/patroni","#,
    r#""state":"running","role":"replica","version":"4.1.5","proxy_url":"postgres://127.0.0.1:6432/postgres","#,
    r#""tags":{"clonefrom":true,"nosync":"1"},"pending_restart":true,"#,
    r#""pending_restart_reason":{"max_connections":{"old_value":"100","new_value":"200"}},"#,
    r#""xlog_location":67108864,"replay_lsn":67108864,"receive_lsn":67108864,"replication_state":"streaming","#,
    r#""timeline":3,"scheduled_restart":{"schedule":"2026-11-20T10:00:00+00:00","#,
    r#""postmaster_start_time":"2026-11-19 10:00:00.123456+00:00","role":"replica"},"pause":true}"#
);

fn full() -> MemberData {
    MemberData {
        conn_url: Some("postgres://127.0.0.1:5432/postgres".into()),
        api_url: Some("http://127.0.0.1:8008/patroni".into()),
        state: Some(PgState::Running),
        role: Some(Role::Replica),
        version: Some("4.1.5".into()),
        proxy_url: Some("postgres://127.0.0.1:6432/postgres".into()),
        checkpoint_after_promote: None,
        tags: MemberTags(json!({"clonefrom": true, "nosync": "1"}).as_object().cloned().unwrap()),
        pending_restart: Some(true),
        pending_restart_reason: Some(
            [("max_connections".to_owned(), PendingRestartValue { old_value: "100".into(), new_value: "200".into() })]
                .into(),
        ),
        xlog_location: Some(Lsn(67_108_864)),
        replay_lsn: Some(Lsn(67_108_864)),
        receive_lsn: Some(Lsn(67_108_864)),
        replication_state: Some("streaming".into()),
        timeline: Some(Timeline(3)),
        scheduled_restart: Some(ScheduledRestartData {
            schedule: "2026-11-20T10:00:00+00:00".into(),
            postmaster_start_time: Some("2026-11-19 10:00:00.123456+00:00".into()),
            rest: json!({"role": "replica"}).as_object().cloned().unwrap(),
        }),
        pause: Some(true),
        guard: None,
        short_leases: None,
        ballot: None,
        archive: None,
        logical_slots: Default::default(),
        replication_fault: None,
        copy_obstacle: None,
        site: None,
        raft_address: None,
        reserves_timelines: None,
        records_unfenced: None,
        delayed: None,
        awaits_delay: None,
        delay_ended: None,
    }
}

#[test]
fn the_guard_is_a_field_behind_the_others() {
    let data = MemberData { pause: Some(true), guard: Some(GuardState::Armed), ..MemberData::default() };
    assert_eq!(data.to_json(), r#"{"pause":true,"guard":"armed"}"#);
    assert_eq!(MemberData::parse(data.to_json().as_bytes()), data);
    assert_eq!(MemberData::parse(br#"{"guard":"asleep"}"#).guard, None);
}

#[test]
fn reserves_timelines_is_written_and_read() {
    let data = MemberData { reserves_timelines: Some(true), ..MemberData::default() };
    assert_eq!(data.to_json(), r#"{"reserves_timelines":true}"#);
    assert_eq!(MemberData::parse(data.to_json().as_bytes()), data);
}

#[test]
fn a_member_key_is_written_and_read_as_python_writes_it() {
    assert_eq!(full().to_json(), PYTHON);
    assert_eq!(MemberData::parse(PYTHON.as_bytes()), full());
    assert_eq!(MemberData::default().to_json(), "{}");
}

#[test]
fn the_old_form_is_a_url_with_the_api_address_as_application_name() {
    let data = MemberData::parse(b"postgres://u:p@host:5433/postgres?application_name=http://127.0.0.1:8011/patroni");
    assert_eq!(data.conn_url.as_deref(), Some("postgres://u:p@host:5433/postgres"));
    assert_eq!(data.api_url.as_deref(), Some("http://127.0.0.1:8011/patroni"));
    let bare = MemberData::parse(b"postgres://host/db");
    assert_eq!((bare.conn_url.as_deref(), bare.api_url), (Some("postgres://host/db"), None));
}

#[test]
fn odd_fields_count_as_absent_and_the_rest_is_kept() {
    let data = MemberData::parse(
        br#"{"conn_url":5,"state":"dancing","role":"master","tags":[],"xlog_location":"77","timeline":-1,"new":{}}"#,
    );
    assert_eq!(data, MemberData { role: Some(Role::Primary), xlog_location: Some(Lsn(77)), ..MemberData::default() });
    for garbage in ["", "{", "[]", "null", "5", "\"x\""] {
        assert_eq!(MemberData::parse(garbage.as_bytes()), MemberData::default(), "{garbage}");
    }
    let nowhere = MemberData::parse(b"postgres://h/?application_name=");
    assert_eq!((nowhere.conn_url.as_deref(), nowhere.api_url), (Some("postgres://h/"), None));
    let remote = MemberData::parse(br#"{"conn_kwargs":{"host":"::1","port":5433}}"#);
    assert_eq!(remote.conn_url.as_deref(), Some("postgresql://[::1]:5433"));
}

const KEYS: &[&str] = &[
    "conn_url",
    "conn_kwargs",
    "api_url",
    "state",
    "role",
    "version",
    "proxy_url",
    "checkpoint_after_promote",
    "tags",
    "pending_restart",
    "pending_restart_reason",
    "xlog_location",
    "replay_lsn",
    "receive_lsn",
    "replication_state",
    "timeline",
    "scheduled_restart",
    "pause",
    "guard",
    "short_leases",
    "replication_fault",
    "site",
    "raft_address",
    "reserves_timelines",
    "records_unfenced",
    "ballot",
    "archive",
];

proptest::proptest! {
    #[test]
    fn any_key_reads_the_same_once_it_is_rewritten(key in arbitrary::object(KEYS, arbitrary::value())) {
        let mut data = MemberData::parse(key.to_string().as_bytes());
        // Empty objects are not written.
        data.pending_restart_reason.take_if(|reasons| reasons.is_empty());
        data.archive.take_if(|offer| serde_json::json!(offer) == serde_json::json!({}));
        proptest::prop_assert_eq!(MemberData::parse(data.to_json().as_bytes()), data);
    }

    #[test]
    fn urls_of_any_kind_do_not_break_the_reader(rest in ".*") {
        let data = MemberData::parse(format!("postgres{rest}").as_bytes());
        proptest::prop_assert_eq!(MemberData::parse(data.to_json().as_bytes()), data);
    }

    #[test]
    fn what_is_written_reads_the_same(url in "[ -~]{1,20}", lsn: u64, state in 0..15usize) {
        let data = MemberData {
            api_url: Some(url),
            state: Some(PgState::ALL[state]),
            xlog_location: Some(Lsn(lsn)),
            ..full()
        };
        proptest::prop_assert_eq!(MemberData::parse(data.to_json().as_bytes()), data);
    }
}
