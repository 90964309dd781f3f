//! `patronictl query` on a real PostgreSQL.

use super::fixture::{Fixture, Scenario, free_port, member, scenario};
use super::process::{as_postgres, give_to_postgres, kill_everything_below, pg_bin};
use serde_json::json;
use std::io::{BufRead as _, BufReader};

/// A server with a database `postgres`, for users `postgres` and `secret` (with a password).
pub struct Server {
    dir: tempfile::TempDir,
    pub port: u16,
}

impl Drop for Server {
    fn drop(&mut self) {
        kill_everything_below(self.dir.path());
    }
}

impl Server {
    pub fn start() -> Self {
        let dir = tempfile::Builder::new().prefix("patroni-test-query").tempdir().unwrap();
        give_to_postgres(dir.path());
        let server = Self { dir, port: free_port() };
        let data = server.dir.path().join("data").display().to_string();
        let initdb = pg_bin().join("initdb");
        server.run(
            &initdb.display().to_string(),
            &["-D", &data, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-sync"],
        );
        let hba = "host all secret all scram-sha-256\nhost all all all trust\nlocal all all trust\n";
        std::fs::write(format!("{data}/pg_hba.conf"), hba).unwrap();
        let options = format!("-p {} -k {} -c fsync=off -c timezone=UTC", server.port, server.dir.path().display());
        let pg_ctl = pg_bin().join("pg_ctl").display().to_string();
        let log = server.dir.path().join("log").display().to_string();
        server.run(&pg_ctl, &["-D", &data, "-o", &options, "-l", &log, "-w", "start"]);
        let sql = "CREATE ROLE secret LOGIN PASSWORD 'pass'; CREATE DATABASE other";
        let port = server.port.to_string();
        for sql in sql.split("; ") {
            server.run("psql", &["-h", "127.0.0.1", "-p", &port, "-U", "postgres", "-c", sql]);
        }
        server
    }

    fn run(&self, program: &str, arguments: &[&str]) {
        let mut command = as_postgres(program);
        command.args(arguments).current_dir(self.dir.path());
        // The server keeps the outputs open.
        command.stdout(std::process::Stdio::null()).stderr(std::process::Stdio::null());
        assert!(command.status().unwrap().success(), "{program} {arguments:?}");
    }
}

/// A scenario in which the server is member `a`.
fn on_server(arguments: &str) -> Scenario {
    let a = member("a", json!({"role": "primary", "conn_url": "postgres://127.0.0.1:PGPORT/postgres"}));
    scenario(arguments).with("members/a", &a).env("PGUSER", "postgres").env("PGDATABASE", "postgres")
}

const TYPES: &str = r#"select 1 as i, true as b, null as n, 1.50 as num, 1e20::float8 as f, 1e15::float8 as g,
 0.1::float4 as f4, 'x'::text as t, '\x0102ff41'::bytea as by, '2026-01-02 03:04:05.12'::timestamp as ts,
 '2026-01-02 03:04:05+00'::timestamptz as tz, '2026-01-02'::date as d, '03:04:05.1'::time as ti, '03:04:05+02'::timetz as ttz,
 '1 year 2 mons 3 days 04:05:06.7'::interval as iv, '-1 days'::interval as iv2, '-04:05:06'::interval as iv3,
 '{"a": 1.50, "b": [true, null, "x"]}'::json as j, '"x"'::jsonb as js, 'a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11'::uuid as u,
 '10.0.0.1'::inet as ine, '10.0.0.1/24'::inet as ine2, '10.0.0.0/8'::cidr as ci, '{1,2,NULL}'::int[] as ia,
 '{a,"b c",NULL}'::text[] as ta, '{{1,2},{3,4}}'::int[] as iaa, '{1.5}'::numeric[] as na, '{t}'::bool[] as ba,
 '{2026-01-02}'::date[] as da, '{2026-01-02 03:04:05}'::timestamp[] as tsa, row(1,'a',null) as r, '[1,10)'::int4range as rg,
 '0/16B3748'::pg_lsn as lsn, 'pg_class'::regclass as rc, 5::oid as o, 'a'::name as nm, 'b'::"char" as ch, '5'::xid as xi,
 'NaN'::numeric as nn, 'Infinity'::float8 as inf, 'NaN'::float8 as fnan, '101'::bit(3) as bi, '(1,2)'::point as po,
 '{1 day}'::interval[] as iva, '{a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11}'::uuid[] as ua, '{10.0.0.1}'::inet[] as ina,
 9223372036854775807 as big, ''::text as empty, array[]::int[] as ea, '08:00:2b:01:02:03'::macaddr as mac,
 '{1e20,1}'::float8[] as fa, '[1,]'::int4range as rg2, 'empty'::int4range as rg3, '{03:04:05}'::time[] as tia"#;

pub fn scenarios() -> Vec<Scenario> {
    let mut scenarios = vec![
        on_server(&format!("query batman -c {}", shlex::try_quote(TYPES).unwrap())),
        on_server(&format!("query batman --format pretty -c {}", shlex::try_quote(TYPES).unwrap())),
    ];
    let json_values = "select 1 as b, null as a, 'ä 漢' as \"T\", true as t, 1.5::float8 as f, '{\"x\": [1]}'::json as j, array[1,2] as l";
    let texts = "select E'a\\nb' as x, 'c' as y union all select E'd\\te', '漢字'";
    for format in ["tsv", "pretty", "json", "yaml", "yml"] {
        for sql in [json_values, texts, "select 1 where false", "select x from nosuch", "select 1 as a, 2 as a"] {
            scenarios.push(on_server(&format!("query batman --format {format} -c {}", shlex::try_quote(sql).unwrap())));
        }
    }
    for sql in [
        "",
        ";",
        "-- nothing",
        "select",
        "select 1; select 1/0",
        "create temp table x()",
        "begin",
        "set x.y = '1'",
        "show timezone",
        "copy (select 1) to stdout",
        "copy pg_class from stdin",
        "do $$ begin raise notice 'x'; end $$",
        "values (1), (2)",
        "select 'infinity'::timestamp",
        "explain (costs off) select 1",
        "selec 1",
        "select application_name, current_user, current_database() from pg_stat_activity where pid = pg_backend_pid()",
    ] {
        scenarios.push(on_server(&format!("query batman -c {}", shlex::try_quote(sql).unwrap())));
    }
    scenarios.push(on_server("query batman -c ' insert into pg_temp.x select 1'"));
    let who = "'select current_user, current_database()'";
    scenarios.extend([
        on_server("query batman"),
        on_server("query batman -c 'select 1' -f DIR/q.sql"),
        on_server("query batman -f DIR/q.sql"),
        on_server("query batman --file - --format json").input("select 5 as five"),
        on_server("query batman -c 'select 1 a, 2 b' --delimiter ' | '"),
        on_server("query batman -c 'select 1 a, 2 b' --delimiter -"),
        on_server("query -c 'select 1'").env("PATRONI_SCOPE", "batman"),
        on_server(&format!("query batman -c {who} -d other")),
        on_server(&format!("query batman -c {who} --dbname nosuch")),
        on_server(&format!("query batman -c {who} -U secret")),
        on_server(&format!("query batman -c {who} -U secret")).env("PGPASSWORD", "pass"),
        on_server(&format!("query batman -c {who} -U secret")).env("PGPASSWORD", "wrong"),
        on_server(&format!("query batman -c {who} --username secret --password")).input("pass\n"),
        on_server(&format!("query batman -c {who} -U secret --password")).input("\nwrong\n"),
        on_server(&format!("query batman -c {who} --password")),
        on_server("query batman -c 'select 1' -m a"),
        on_server("query batman -c 'select 1' -m x"),
        on_server("query batman -c 'select 1' -m a -r any"),
        on_server("query batman -c 'select 1' -m b")
            .with("members/b", &member("b", json!({"conn_url": "postgres://127.0.0.1:1/x"}))),
        on_server("query batman --format pretty -c 'select 1' -m b")
            .with("members/b", &member("b", json!({"conn_url": "postgres://127.0.0.1:1/x"}))),
        on_server("query batman -c 'select 1'").without("leader"),
        on_server("query nosuch -c 'select 1'"),
        on_server("query nosuch -c 'select 1' -r any"),
    ]);
    // The role in the DCS may be stale, so the server is checked too.
    let liar = member("b", json!({"conn_url": "postgres://127.0.0.1:PGPORT/postgres"}));
    for role in ["leader", "primary", "standby-leader", "replica", "standby", "any"] {
        scenarios.push(on_server(&format!("query batman -r {role} -c 'select 1'")).with("members/b", &liar));
    }
    scenarios
}

/// The result of the last statement is shown, as Patroni does with psycopg2. The Python Patroni that is compared above
/// uses psycopg 3, which returns the first.
pub fn several(fixture: &Fixture, program: &str) {
    for (sql, output) in [
        ("select 1; select 2", "?column?\n2\n"),
        ("set x.y = 1; create temp table x(y int); insert into x values (1), (2); select * from x", "y\n1\n2\n"),
    ] {
        let done = fixture.perform(program, &on_server(&format!("query batman -c '{sql}'")));
        assert_eq!((&done["output"], &done["code"]), (&json!(output), &json!(0)), "{sql}");
    }
}

/// Repeats a query until Ctrl-C.
pub fn watching(fixture: &Fixture, program: &str) {
    let scenario = on_server("query batman -w 0.2 -c 'select 5 as five'");
    fixture.fill(&scenario);
    let mut child = fixture.command(program, &scenario).spawn().unwrap();
    let mut lines = BufReader::new(child.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert_eq!(Vec::from_iter(lines.by_ref().take(6)), ["five", "5"].repeat(3));
    // Each repetition looks for the leader again.
    assert!(
        std::process::Command::new("sh").args(["-c", &fixture.rival("leader", "gone")]).status().unwrap().success()
    );
    assert!(lines.by_ref().take(600).any(|line| line.contains("No connection is available")));
    let pid = rustix::process::Pid::from_child(&child);
    rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!((output.status.code(), String::from_utf8_lossy(&output.stderr).trim()), (Some(1), "Aborted!"));
}
