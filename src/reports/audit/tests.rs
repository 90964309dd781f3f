use super::*;
use serde_json::{Value, json};

fn entry(kind: Kind, second: i64, who: &str) -> Entry {
    let at = Wall::from_second(second).unwrap();
    Entry { kind, at, who: who.to_owned(), action: "reload".to_owned(), ..Entry::default() }
}

fn count(record: &Record, kind: Kind) -> (usize, u64) {
    let of_kind = || record.entries().filter(move |entry| entry.kind == kind);
    (of_kind().count(), of_kind().map(|entry| entry.count).sum())
}

/// Returns how many entries were sent.
fn send(from: &Record, to: &mut Record) -> usize {
    let new = from.after(to.known());
    to.merge(new.clone());
    new.len()
}

#[test]
fn a_login_pushes_out_only_its_own_changes() {
    let mut record = Record::new("a".to_owned());
    for second in 0..1100 {
        let login = if second < 40 { "admin" } else { "ci" };
        record.add(Entry { login: Some(login.to_owned()), ..entry(Kind::Change, second, login) }, None).unwrap();
    }
    let seconds = Vec::from_iter(record.entries().map(|entry| entry.at.as_second()));
    assert_eq!(seconds, Vec::from_iter((0..40).chain(140..1100)));
}

#[test]
fn floods_are_counted_and_push_no_change_out() {
    let mut record = Record::new("a".to_owned());
    for second in 0..1005 {
        record.add(entry(Kind::Change, second, "ci"), None).unwrap();
    }
    let mut flood = |kind, second, callers| {
        (0..500).filter_map(|number| record.add(entry(kind, second, &format!("{}", number % callers)), None)).count()
    };
    assert_eq!([flood(Kind::FailedLogin, 2000, 1), flood(Kind::FailedLogin, 2000, 500)], [1, 10]);
    assert_eq!(flood(Kind::Refusal, 2000, 500), 61);
    assert_eq!([count(&record, Kind::FailedLogin), count(&record, Kind::Refusal)], [(11, 1000), (61, 500)]);
    for minute in 40..500 {
        record.add(entry(Kind::Refusal, minute * 60, "x"), None).unwrap();
    }
    assert_eq!([count(&record, Kind::Change).0, count(&record, Kind::Refusal).0], [1000, 300]);
    assert_eq!(record.entries().next().unwrap().at.as_second(), 5);
}

#[test]
fn members_exchange_only_what_is_new() {
    let [mut a, mut b, mut c] = ["a", "b", "c"].map(|origin| Record::new(origin.to_owned()));
    a.add(entry(Kind::Change, 1, "ci"), None);
    a.add(entry(Kind::FailedLogin, 2, "10.0.0.1"), None);
    // A report that was sent to two members.
    for record in [&mut a, &mut b] {
        record.add(Entry { id: "report".to_owned(), ..entry(Kind::Change, 3, "root") }, None);
    }
    assert_eq!([send(&a, &mut b), send(&b, &mut a), send(&a, &mut b), send(&b, &mut a)], [3, 1, 0, 0]);
    assert_eq!(a.add(entry(Kind::FailedLogin, 9, "10.0.0.1"), None), None);
    assert_eq!((send(&a, &mut b), a.publish_counts().len(), send(&a, &mut b)), (0, 1, 1));
    assert_eq!((send(&b, &mut c), send(&b, &mut c)), (3, 0));
    assert_eq!([count(&c, Kind::Change), count(&c, Kind::FailedLogin)], [(2, 2), (1, 2)]);
}

#[test]
fn text_stays_one_short_line() {
    let detail = format!("a\n\u{1b}[2J\u{202e}b password=sesame {}", "ü".repeat(5000));
    let cleaned = Entry { detail, ..Entry::default() }.cleaned();
    assert!(cleaned.detail.starts_with("a  [2J b password=******** ü") && cleaned.detail.len() <= MAX_DETAIL_BYTES);
    assert_eq!(cleaned.clone().cleaned(), cleaned);
}

fn change(before: &Value, after: &Value) -> ConfigChange {
    ConfigChange::between(before.as_object().unwrap(), after.as_object().unwrap())
}

#[test]
fn a_change_names_each_key_and_no_secret() {
    let before = json!({"ttl": 30, "postgresql": {"pg_hba": ["a", "b ldapbindpasswd=one"],
        "parameters": {"work_mem": "4MB", "archive_command": "one"}}});
    let after = json!({"pause": true, "postgresql": {"pg_hba": ["c", "b ldapbindpasswd=two"],
        "parameters": {"work_mem": "16MB", "archive_command": "two"}}, "slots": {"s": {}}});
    let wanted = "pause: (unset) -> true; archive_command: ******** -> ********; work_mem: 4MB -> 16MB; \
                  postgresql.pg_hba: removed 'a', added 'c'; slots.s: (unset) -> {}; ttl: 30 -> (unset)";
    assert_eq!(change(&before, &after).detail, wanted);
    assert_eq!(change(&before, &after).transition.to, change(&after, &before).transition.from);

    let padded: Value =
        (0..30).map(|number| (format!("a{number}"), json!("x".repeat(500)))).chain([("z".into(), json!(1))]).collect();
    let detail = change(&json!({}), &padded).detail;
    assert!(detail.starts_with("31 changed: a0, ") && detail.ends_with(", z"), "{detail}");
}
