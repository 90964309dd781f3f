//! The session port of a cluster from `patroni init`.

use super::page::token_in;
use super::testbed::Testbed;

#[apply(system_test)]
#[needs(Full, Hosts)]
#[real_time]
fn a_session_outlasts_new_secrets_and_a_switchover() {
    let testbed = &mut Testbed::new();
    ["db1", "db2", "db5"].into_iter().for_each(|host| testbed.install(host));
    let token = token_in(&testbed.ok("db1", "patroni init --name prod --ttl 20 --session-port 5002")).unwrap();
    testbed.ok("db2", &format!("patroni join db1 {token}"));
    testbed.until("db1", "patronictl dsn --sessions | grep 10.0.0.1:5002,10.0.0.2:5002/");
    testbed.ok("db2", "patroni set-session-port --off --force");
    testbed.until("db1", "patronictl dsn --sessions | grep 10.0.0.1:5002/");
    testbed.refused("db2", "patroni set-session-port 5000 --force", "choose another port");
    testbed.ok("db2", "patroni set-session-port 5003 --force");
    testbed.until("db1", "patronictl dsn --sessions | grep 10.0.0.2:5003/");

    testbed.sql("db1", "CREATE ROLE app LOGIN PASSWORD 'secret'");
    testbed.copy("db1", "/var/lib/postgresql/patroni/ca.crt", "db5", "ca.crt");
    let uri = testbed.ok("db1", "patronictl dsn --sessions");
    let psql = format!("PGPASSWORD=secret psql -XAt '{}&sslrootcert=ca.crt&channel_binding=require'", uri.trim());
    testbed.refused("db5", &format!("{psql} -U patroni_rewind -c ''"), "pg_hba.conf rejects");
    testbed.ok(
        "db5",
        r"echo 'SET work_mem = 777; SELECT inet_server_addr(), current_setting($$work_mem$$) \watch 0.2' >w.sql",
    );
    testbed.ok("db5", &format!("{psql} -U app -f w.sql >w.log 2>&1 &"));
    testbed.until("db1", "patronictl sessions | grep 10.0.0.5:");
    testbed.ok("db1", "patronictl rotate passwords --force && patronictl rotate certificates --authority --force");
    testbed.until("db1", "patronictl switchover --candidate db2 --force | grep Successfully");
    testbed.until("db5", "cat w.log; grep -F '10.0.0.2|777kB' w.log");
    testbed.copy("db1", "/var/lib/postgresql/patroni/ca.crt", "db5", "ca.crt");
    testbed.ok("db5", &format!("{psql} -U app -c ''"));

    // The rules do not admit the superuser, and the server of the first proxy is stopped.
    testbed.ok("db2", "patronictl edit-config --force -s 'postgresql.pg_hba=[hostssl all +app all scram-sha-256]'");
    testbed.until("db2", "grep -F +app ~postgres/prod/data/pg_hba.conf && patronictl pause --wait");
    testbed.ok("db1", "kill -INT $(head -1 ~postgres/prod/data/postmaster.pid)");
    testbed
        .sql("db2", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'Patroni proxy'");
    testbed.ok("db5", "PGPASSWORD=secret psql 'host=db1 port=5002 user=app dbname=postgres' -c ''");
}
