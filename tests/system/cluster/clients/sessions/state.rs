//! Each kind of state moves, or closes its session.

use super::client::{Client, SYNC, execute, parse, query};
use super::fixture::Fixture;
use patroni::clients::sessions::protocol::frames::message;
use patroni::reports::sessions::Reason;
use std::sync::atomic::{AtomicBool, Ordering};

/// The user, the commands before the move, a command after it, and its result.
const MOVING: &[(&str, &[&str], &str, &str)] = &[
    ("app", &["SET work_mem = '7MB'", "SET search_path = ''"], "SHOW work_mem; SHOW search_path", "7MB \\\"\\\""),
    ("app", &["SET statement_timeout = 900"], "SHOW statement_timeout", "900ms"),
    ("app", &["SET default_transaction_isolation = serializable"], "SHOW transaction_isolation", "serializable"),
    ("app", &["SET default_transaction_read_only = on", "LISTEN a"], "DELETE FROM log", "25006"),
    ("app", &["SET a.b = 'é'", "SET client_encoding = latin1"], "SHOW a.b", "\\xe9"),
    ("app", &["SET plpgsql.check_asserts = off", "DO 'BEGIN END'"], "SHOW plpgsql.check_asserts", "off"),
    ("app", &["SET ROLE reader"], "SELECT current_user, session_user", "reader app"),
    ("boss", &["SET dynamic_library_path = '/x'", "SET ROLE app"], "RESET ROLE; SHOW dynamic_library_path", "/x"),
    ("boss", &["SET SESSION AUTHORIZATION app", "SET ROLE reader"], "SELECT current_user, session_user", "reader app"),
    ("app", &["SET app.tenant = a"], "TABLE orders", "a"),
    ("app", &["BEGIN; SET LOCAL app.tenant = a; COMMIT"], "TABLE orders", ""),
    ("app", &[], "TABLE orders", "a b"),
    ("app", &["SELECT run(reverse('b = tnanet.ppa TES'))"], "TABLE orders", "b"),
    ("app", &["SELECT sign_in('me')"], "SHOW app.who", "me"),
    ("app", &["parse|s|SELECT set_config($2, $1, false)", "execute|s|1|by.bind"], "SHOW by.bind", "1"),
    ("app", &["parse|s|SELECT $1::int + 1"], "execute|s|1", "2"),
    ("app", &["parse||SELECT $1::int + 2"], "execute||1", "3"),
    ("app", &["PREPARE p(int) AS SELECT $1 + 3;"], "EXECUTE p(1)", "4"),
    ("app", &["LISTEN \"A b\""], "SELECT pg_listening_channels()", "A b"),
    ("app", &["CREATE TEMP TABLE t ()", "DROP TABLE t"], "SELECT 1", "1"),
    ("app", &["SELECT nextval('log_id_seq')"], "SELECT lastval()", "55000"),
    ("app", &["SELECT 'Tea set for $20', upper('set_config(k')"], "SELECT 1", "1"),
    ("app", &["SET pg_trgm.similarity_threshold = 0.50", "SELECT 'a' % 'b'"], "SELECT show_limit()", "0.5"),
    (
        "app",
        &["BEGIN; SET LOCAL search_path = tenant", "PREPARE p AS TABLE own", "COMMIT"],
        "SET search_path = tenant; EXECUTE p",
        "5",
    ),
];

/// What a check foresees.
const STAYING: &[(&str, Reason)] = &[
    ("CREATE TEMP TABLE t ()", Reason::TemporaryObjects),
    ("CREATE FUNCTION pg_temp.f() RETURNS int LANGUAGE sql AS 'SELECT 1'", Reason::TemporaryObjects),
    ("SELECT pg_advisory_lock(1)", Reason::AdvisoryLocks),
    ("DECLARE c CURSOR WITH HOLD FOR SELECT 1", Reason::HeldCursors),
    ("PREPARE p AS SELECT 1; INSERT INTO log (note) VALUES ('once')", Reason::PreparedStatement),
    ("parse|s|TABLE retyped", Reason::PreparedStatement),
    ("SELECT set_config('ctx.' || 'key', '1', false)", Reason::ComputedSettings),
    ("SELECT pass_on('SET ctx.' || 'key = 1')", Reason::ComputedSettings),
    ("SELECT setseed(0.5)", Reason::HiddenState),
];

/// What only a new session shows: the user, the command, and the error.
const FAILING: &[(&str, &str, &str)] = &[
    ("app", "SELECT privileged()", "cannot be restored"),
    ("app", "parse|s|TABLE retyped_later", "cannot be prepared again"),
    ("other", "ALTER ROLE other PASSWORD 'secret'", "refused the login"),
    // The states of the two sessions are compared without this setting, so only the defaults show the change.
    ("altered", "ALTER ROLE altered SET statement_timeout = '1h'", "cannot be restored"),
];

fn after(fixture: &Fixture, user: &str, commands: &[&str]) -> Client {
    let mut client = Client::new(fixture.port, user, "postgres");
    commands.iter().for_each(|command| drop(client.must(command)));
    client
}

fn with_computed_name(fixture: &Fixture, database: &str) -> Client {
    fixture.sql(&format!("CREATE DATABASE {database}"));
    Client::new(fixture.direct_port(), "boss", database).must(
        "CREATE FUNCTION put(k text) RETURNS text LANGUAGE sql AS $$SELECT set_config('ctx.' || k, '1', false)$$",
    );
    let mut client = Client::new(fixture.port, "app", database);
    client.must("SELECT put('key')");
    client
}

/// Nothing names its setting after the function is gone.
fn with_former_function(fixture: &Fixture, database: &str, exists_at_login: bool) -> Client {
    const CREATE: &str = "CREATE FUNCTION put() RETURNS void LANGUAGE sql AS 'SET ctx.key = 1'";
    fixture.sql(&format!("CREATE DATABASE {database}"));
    let run = |sql| Client::new(fixture.direct_port(), "boss", database).must(sql);
    let log_in = || Client::new(fixture.port, "app", database);
    let early = (!exists_at_login).then(log_in);
    run(CREATE);
    let mut client = early.unwrap_or_else(log_in);
    client.must("SELECT put()");
    run(if exists_at_login { "SET track_counts = off; DROP FUNCTION put" } else { "DROP FUNCTION put" });
    let deleted = "SELECT pg_stat_get_tuples_deleted('pg_proc'::regclass)";
    fixture.cluster.wait("the statistics", 30, || exists_at_login || run(deleted) != "0");
    client
}

fn after_grant(fixture: &Fixture) -> Client {
    fixture.sql("CREATE DATABASE granted");
    let run = |sql| Client::new(fixture.direct_port(), "boss", "granted").must(sql);
    run("CREATE FUNCTION put() RETURNS void LANGUAGE sql AS 'SET ctx.key = 1'");
    let mut client = Client::new(fixture.port, "app", "granted");
    client.must("SELECT put()");
    run("GRANT EXECUTE ON FUNCTION put TO app");
    client
}

/// The server's log shows how often the bodies are read.
pub fn sessions_share_the_reading_of_functions(fixture: &Fixture) {
    fixture.sql("CREATE DATABASE logged");
    fixture.sql("ALTER ROLE app IN DATABASE logged SET log_statement = 'all'");
    let run = |sql| Client::new(fixture.direct_port(), "boss", "logged").must(sql);
    let count = |text| fixture.cluster.nodes[fixture.leader()].log().matches(text).count();
    run("CREATE FUNCTION put() RETURNS void LANGUAGE sql AS 'SET ctx.key = 1'");
    let clients = [(); 3].map(|()| Client::new(fixture.port, "app", "logged"));
    let reasons = || -> Vec<_> {
        let own = fixture.check().into_iter().filter(|it| it.database == "logged");
        own.map(|it| it.obstacle.map(|it| it.reason)).collect()
    };
    run("GRANT EXECUTE ON FUNCTION put TO app");
    assert_eq!(reasons(), [None; 3]);
    run("CREATE OR REPLACE FUNCTION put() RETURNS void LANGUAGE sql AS 'SET ctx.new = 1'");
    assert_eq!(reasons(), [Some(Reason::ChangedFunctions); 3]);
    fixture.cluster.wait("the log", 30, || count("hashtextextended") >= 3);
    assert_eq!([count("hashtextextended"), count("regexp_split_to_table")], [3, 0]);
    drop(clients);
}

pub fn state_moves_or_closes(fixture: &Fixture) {
    let mut direct = Client::new(fixture.direct_port(), "boss", "postgres");
    let mut moving: Vec<_> = MOVING.iter().map(|(user, commands, ..)| after(fixture, user, commands)).collect();
    let mut staying: Vec<_> = STAYING.iter().map(|(sql, reason)| (after(fixture, "app", &[sql]), *reason)).collect();
    let failing: Vec<_> = FAILING.iter().map(|(user, sql, error)| (after(fixture, user, &[sql]), error)).collect();
    staying.push((with_computed_name(fixture, "unlisted"), Reason::ComputedSettings));
    staying.push((with_former_function(fixture, "earlier", true), Reason::ChangedFunctions));
    staying.push((with_former_function(fixture, "later", false), Reason::ChangedFunctions));
    let mut listed = with_computed_name(fixture, "listed");
    let mut granted = after_grant(fixture);
    fixture.sql("ALTER TABLE retyped ALTER n TYPE real");

    let forecast = fixture.check();
    for (client, reason) in &mut staying {
        let found = forecast.iter().find(|it| it.client == client.address()).unwrap();
        assert_eq!(found.obstacle.as_ref().map(|it| it.reason), Some(*reason), "{found:?}");
        assert_eq!(client.must("SHOW statement_timeout"), "0");
    }
    // One of the failures has its cause only after the forecast.
    assert_eq!(
        forecast.iter().filter(|it| it.obstacle.is_some()).count(),
        staying.len() + failing.len() - 1,
        "{forecast:#?}"
    );
    fixture.assert_forecast(&["15 of 42 sessions would be closed", "2: temporary objects", "in function public.put"]);

    fixture.move_after(moving.len() + failing.len() + 2, || {
        drop(direct.must("ALTER TABLE retyped_later ALTER n TYPE real"))
    });
    for (client, (_, before, command, expected)) in moving.iter_mut().zip(MOVING) {
        assert_eq!(client.run(command), *expected, "{before:?}: {}", client.error);
    }
    assert_eq!(listed.must("SHOW ctx.key"), "1");
    assert_eq!(granted.must("SHOW ctx.key"), "1");
    staying.iter_mut().for_each(|(client, _)| client.assert_closed());
    for (mut client, error) in failing {
        client.assert_closed();
        assert!(client.error.contains(error), "{}", client.error);
    }
    assert_eq!(fixture.sql("SELECT count(*) FROM log WHERE note = 'once'"), "1");
    fixture.wait_metric("proxy_sessions_closed_total", "temporary_objects", 2);
    fixture.wait_metric("proxy_sessions_moved_total", "", 27);
}

/// As libpq does it, with a Sync before the data.
fn copy(client: &mut Client, table: &str, row: &str) -> String {
    client.send(&[&parse("", &format!("COPY {table} FROM STDIN")), &execute("", &[]), SYNC].concat());
    while client.receive().unwrap().0 != b'G' {}
    client.send(&[&message(b'd', &[row.as_bytes()]), &message(b'c', &[]), SYNC].concat());
    client.responses()
}

/// Repeats a step from before a move until after it. Returns how often.
fn repeat(mut client: Client, is_over: &AtomicBool, step: impl Fn(&mut Client)) -> usize {
    let deadline = std::time::Instant::now() + std::time::Duration::from_secs(120);
    let last = (1..).find(|_| {
        let is_last = is_over.load(Ordering::Relaxed) || std::time::Instant::now() > deadline;
        step(&mut client);
        is_last
    });
    last.unwrap()
}

pub fn traffic_continues(fixture: &Fixture) {
    let mut direct = Client::new(fixture.direct_port(), "boss", "postgres");
    let [mut copied, mut failed, mut failed_early, mut cancelled, mut waiting, notifier, inserter] =
        [(); 7].map(|()| after(fixture, "app", &[]));
    assert_eq!(copy(&mut copied, "log", "0\tcopied\n"), "");
    assert_eq!(copy(&mut failed, "log", "x\tx\n"), "22P02");
    assert_eq!([copy(&mut failed_early, "notes", "x\n"), failed_early.responses()], ["42809", ""]);
    // Its statements make it the last to be restored.
    let mut listener = after(fixture, "app", &["LISTEN news"]);
    (0..100).for_each(|number| drop(listener.must(&format!("parse|s{number}|TABLE pg_stats"))));
    let mut pipeline = after(fixture, "app", &["parse|s|INSERT INTO log (note) SELECT 'piped' FROM pg_sleep(0.02)"]);
    let (request, is_over) = ([&execute("s", &[]), SYNC].concat(), AtomicBool::new(false));
    pipeline.send(&request);
    let [notified, piped, _] = std::thread::scope(|scope| {
        let pipe = |client: &mut Client| {
            client.send(&request);
            assert_eq!(client.responses(), "");
        };
        let insert = |client: &mut Client| {
            let id = client.must("INSERT INTO log (note) SELECT '' FROM pg_sleep(0.02) RETURNING id");
            assert_eq!(client.must("SELECT lastval()"), id);
        };
        let (is_over, mut inserter) = (&is_over, inserter);
        insert(&mut inserter);
        let workers = [
            scope.spawn(move || repeat(notifier, is_over, |it| drop(it.must("NOTIFY news; SELECT pg_sleep(0.005)")))),
            scope.spawn(move || repeat(pipeline, is_over, pipe)),
            scope.spawn(move || repeat(inserter, is_over, insert)),
        ];
        fixture.move_after(9, || {
            direct.must("NOTIFY news");
            waiting.send(&query("INSERT INTO log (note) VALUES ('waiting')"));
            cancelled.send(&query("INSERT INTO log (note) VALUES ('cancelled')"));
            cancelled.cancel();
            assert_eq!(cancelled.responses(), "57014");
        });
        is_over.store(true, Ordering::Relaxed);
        workers.map(|worker| worker.join().unwrap())
    });
    assert_eq!(waiting.responses(), "");
    for mut client in [copied, failed, failed_early, cancelled] {
        assert_eq!(client.must("SELECT note FROM log WHERE note IN ('waiting', 'cancelled')"), "waiting");
    }
    fixture.wait_sql("SELECT count(*) FROM log WHERE note = 'piped'", &(piped + 1).to_string());
    listener.must("SELECT");
    assert_eq!(listener.notifications.len(), notified + 1);
    cancel_a_running_query(fixture, &mut waiting);
}

pub fn cancel_a_running_query(fixture: &Fixture, client: &mut Client) {
    client.send(&query("SELECT pg_sleep(600)"));
    fixture.wait_sql("SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND query LIKE '%600%'", "1");
    client.cancel();
    assert_eq!(client.responses(), "57014");
}
