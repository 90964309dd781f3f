//! Random commands give the same results directly and through the port with moves in between.

use super::client::Client;
use super::fixture::Fixture;

/// `#` stands for a number.
const COMMANDS: &[&str] = &[
    "SET work_mem = '#MB'",
    "SET LOCAL work_mem = '1#MB'",
    "SET statement_timeout = '#min'",
    "SET TIME ZONE #",
    "SET DateStyle = German",
    "SET search_path = s#, public",
    "SET application_name = 'n''#'",
    "SET SESSION CHARACTERISTICS AS TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    "SET client_encoding = latin#",
    "SET ROLE reader",
    "SET LOCAL ROLE reader",
    "RESET ROLE",
    "SET SESSION AUTHORIZATION app",
    "RESET SESSION AUTHORIZATION",
    "SET my.v# = 'é#'",
    "SET LOCAL my.v# = 0",
    "RESET my.v#",
    "SET app.tenant = a",
    "SELECT sign_in('#')",
    "DO $$BEGIN PERFORM set_config('my.v#', 'do', false); END$$",
    "parse|s#|SELECT set_config($1, 'bound', false)",
    "parse|s#|SELECT $1::text, tenant FROM orders",
    "parse||SELECT set_config($1, 'unnamed #', false)",
    "parse||nonsense",
    "execute|s#|my.v#",
    "execute||my.v#",
    "PREPARE p# AS SELECT #",
    "DEALLOCATE s#",
    "LISTEN c#",
    "UNLISTEN c#",
    "BEGIN",
    "COMMIT",
    "ROLLBACK",
    "SAVEPOINT a",
    "ROLLBACK TO a",
    "SELECT 1 / 0",
];
const RARE: &[&str] = &[
    "RESET ALL",
    "DISCARD ALL",
    "EXECUTE p#",
    "CREATE TEMP TABLE t ()",
    "SELECT pg_advisory_lock_shared(#)",
    "DECLARE c# CURSOR WITH HOLD FOR SELECT #",
    "SELECT set_config('my.v' || #, 'computed', false)",
];
/// It does not reveal the names of the custom settings to the proxy.
const SUMMARY: &str = "SELECT current_user, session_user, to_regclass('t'), array(TABLE orders),
    array(SELECT current_setting(n, true) FROM unnest('{my.v1,my.v2,my.v3,app.who}'::text[]) n),
    array(SELECT (name, setting) FROM pg_settings WHERE source = 'session' AND name !~ '^transaction' ORDER BY name),
    array(SELECT (name, statement, parameter_types) FROM pg_prepared_statements ORDER BY name),
    array(SELECT pg_listening_channels() ORDER BY 1), array(SELECT name FROM pg_cursors ORDER BY 1),
    array(SELECT objid FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid() ORDER BY 1)";

/// The commands between two moves.
fn round(random: &mut fastrand::Rng) -> Vec<String> {
    let mut commands = vec!["execute||my.v3".to_owned(), SUMMARY.to_owned()];
    for _ in 0..15 {
        let list = if random.usize(..50) == 0 { RARE } else { COMMANDS };
        commands.push(random.choice(list).unwrap().replace('#', &random.u8(1..4).to_string()));
    }
    commands.push("COMMIT".to_owned());
    commands.extend(random.bool().then(|| "parse||SELECT $1::text, current_user".to_owned()));
    commands
}

pub fn results_are_equal(fixture: &Fixture, sessions: usize, moves: usize) {
    let seed = std::env::var("PROPTEST_RNG_SEED").map_or(1, |seed| seed.parse().unwrap());
    let (mut random, mut open) = (fastrand::Rng::with_seed(seed), Vec::new());
    for user in ["app", "boss"].into_iter().cycle().take(sessions) {
        let mut direct = Client::new(fixture.direct_port(), user, "postgres");
        let mut record = |command: String| (direct.run(&command), direct.parameters.clone(), command);
        let script: Vec<Vec<_>> =
            (0..=moves).map(|_| round(&mut random).into_iter().map(&mut record).collect()).collect();
        open.push((Client::new(fixture.port, user, "postgres"), script));
    }
    for index in 0..=moves {
        open.retain_mut(|(client, script)| {
            let commands = || script[..=index].iter().flatten().map(|step| &step.2).collect::<Vec<_>>();
            for (expected, parameters, command) in &script[index] {
                let result = client.run(command);
                if result == "57P01 end" {
                    println!("closed: {}", client.error);
                    return false;
                }
                assert_eq!((&result, &client.parameters), (expected, parameters), "seed {seed}: {:#?}", commands());
            }
            true
        });
        if index < moves {
            fixture.move_sessions();
        }
    }
    assert!(open.len() * 4 > sessions, "seed {seed}: only {} of {sessions} sessions are left", open.len());
}
