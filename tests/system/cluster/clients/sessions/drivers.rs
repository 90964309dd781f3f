//! Real drivers see no error in planned operations.

use super::fixture::{Fixture, member};
use crate::cluster::clients::{Background, client};
use crate::cluster::operations::succeeds;
use crate::cluster::operations::versions::Versions;
use crate::common::process::free_ports;

const JARS: &str = "/usr/share/java/postgresql.jar:/usr/share/java/HikariCP.jar:/usr/share/java/slf4j-api.jar";
/// Each sets `app.driver` once per session, inserts it again and again, and exits at the first error.
const WRITERS: [(&str, &[&str]); 5] = [
    ("psql", &["-Xqv", "ON_ERROR_STOP=1", "-f", "psql.sql"]),
    ("pgbench", &["-n", "-Mprepared", "-T3600", "-Dready=0", "-f", "pgbench.sql"]),
    ("/usr/bin/python3", &["pools.py", "psycopg"]),
    ("/usr/bin/python3", &["pools.py", "asyncpg"]),
    ("/usr/bin/java", &["-cp", JARS, "Pool.java"]),
];
const INSERT: &str = "INSERT INTO log (note) VALUES (current_setting('app.driver'))";

fn start_writers(fixture: &Fixture, ports: &[u16]) -> Vec<Background> {
    let first_time = "\\if :ready = 0\nSET app.driver = pgbench;\n\\set ready 1\n\\endif";
    for (name, text) in [
        ("psql.sql", format!("SET app.driver = psql;\n{INSERT} \\watch 0.05\n").as_str()),
        ("pgbench.sql", &format!("{first_time}\nBEGIN;\n{INSERT};\n\\sleep 50 ms\nEND;\n")),
        ("pools.py", include_str!("pools.py")),
        ("Pool.java", include_str!("Pool.java")),
    ] {
        std::fs::write(fixture.cluster.dir.join(name), text).unwrap();
    }
    let start = |((program, arguments), port): ((&str, &[&str]), &u16)| {
        let mut command = client(program, *port, "postgres");
        command.args(arguments).current_dir(&fixture.cluster.dir).env("HOME", &fixture.cluster.dir);
        command.envs([("PGUSER", "app"), ("PGPASSWORD", "secret"), ("PGSSLMODE", "require")]);
        Background::start(&fixture.cluster, command)
    };
    WRITERS.into_iter().zip(ports.iter().cycle()).map(start).collect()
}

#[apply(system_test)]
#[needs(Full, TwoMajors)]
fn no_error_in_switchovers_a_rolling_restart_and_an_upgrade() {
    let ((mut cluster, mut versions), ports) = (Versions::install("session-drivers"), free_ports(3));
    versions.fill(&mut cluster, 3, |cluster, number| member(cluster, ports[number]));
    let fixture = Fixture::on(cluster, ports[0]);
    let (cluster, mut writers) = (&fixture.cluster, start_writers(&fixture, &ports));
    let mut all_write = || {
        let last = fixture.sql("SELECT coalesce(max(id), 0) FROM log");
        let busy =
            format!("SELECT count(*) FROM (SELECT FROM log WHERE id > {last} GROUP BY note HAVING count(*) > 30) t");
        cluster.wait("rows of all drivers", 90, || {
            for writer in &mut writers {
                assert_eq!(
                    writer.program.ended(),
                    None,
                    "{}\n{}",
                    std::fs::read_to_string(&writer.log).unwrap(),
                    cluster.logs()
                );
            }
            fixture.sql(&busy) == WRITERS.len().to_string()
        });
        // A pool could hide a closed session.
        assert!(cluster.nodes.iter().all(|node| !node.log().contains("closed the session")), "{}", cluster.logs());
    };
    all_write();
    for from in 0..3 {
        cluster.wait_streaming(2, 90);
        cluster.switch_over(from, (from + 1) % 3);
        all_write();
    }
    succeeds(cluster, &["restart", "batman", "--rolling", "--force"]);
    all_write();
    let mut session = fixture.session();
    succeeds(cluster, &["upgrade", "--to", &versions.to, "--force"]);
    all_write();
    assert!(session.must("SHOW server_version").starts_with(&versions.to));
    assert!(session.parameters["server_version"].starts_with(&versions.to));
    println!("{} transactions\n{}", fixture.sql("SELECT count(*) FROM log"), cluster.ctl(&["sessions"]).1);
    succeeds(cluster, &["upgrade", "--rollback", "--force"]);
    session.assert_closed();
}
