//! The session port of a cluster from `patroni init`.

use super::lab::Lab;
use super::page::token_in;

#[apply(system_test)]
#[needs(Full, Hosts)]
#[real_time]
fn a_session_outlasts_new_secrets_and_a_switchover() {
    let lab = &mut Lab::new();
    ["db1", "db2", "db5"].into_iter().for_each(|host| lab.install(host));
    let token = token_in(&lab.ok("db1", "patroni init --name prod --ttl 20 --session-port 5002")).unwrap();
    lab.ok("db2", &format!("patroni join db1 {token}"));
    lab.until("db1", "patronictl dsn --sessions | grep 10.0.0.1:5002,10.0.0.2:5002/");
    lab.ok("db2", "patroni set-session-port --off --force");
    lab.until("db1", "patronictl dsn --sessions | grep 10.0.0.1:5002/");
    lab.refused("db2", "patroni set-session-port 5000 --force", "choose another port");
    lab.ok("db2", "patroni set-session-port 5003 --force");
    lab.until("db1", "patronictl dsn --sessions | grep 10.0.0.2:5003/");

    lab.sql("db1", "CREATE ROLE app LOGIN PASSWORD 'secret'");
    lab.copy("db1", "/var/lib/postgresql/patroni/ca.crt", "db5", "ca.crt");
    let uri = lab.ok("db1", "patronictl dsn --sessions");
    let psql = format!("PGPASSWORD=secret psql -XAt '{}&sslrootcert=ca.crt&channel_binding=require'", uri.trim());
    lab.refused("db5", &format!("{psql} -U patroni_rewind -c ''"), "pg_hba.conf rejects");
    lab.ok(
        "db5",
        r"echo 'SET work_mem = 777; SELECT inet_server_addr(), current_setting($$work_mem$$) \watch 0.2' >w.sql",
    );
    lab.ok("db5", &format!("{psql} -U app -f w.sql >w.log 2>&1 &"));
    lab.until("db1", "patronictl sessions | grep 10.0.0.5:");
    lab.ok("db1", "patronictl rotate passwords --force && patronictl rotate certificates --authority --force");
    lab.until("db1", "patronictl switchover --candidate db2 --force | grep Successfully");
    lab.until("db5", "cat w.log; grep -F '10.0.0.2|777kB' w.log");
    lab.copy("db1", "/var/lib/postgresql/patroni/ca.crt", "db5", "ca.crt");
    lab.ok("db5", &format!("{psql} -U app -c ''"));

    // The rules do not admit the superuser, and the server of the first proxy is stopped.
    lab.ok("db2", "patronictl edit-config --force -s 'postgresql.pg_hba=[hostssl all +app all scram-sha-256]'");
    lab.until("db2", "grep -F +app ~postgres/prod/data/pg_hba.conf && patronictl pause --wait");
    lab.ok("db1", "kill -INT $(head -1 ~postgres/prod/data/postmaster.pid)");
    lab.sql("db2", "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'Patroni proxy'");
    lab.ok("db5", "PGPASSWORD=secret psql 'host=db1 port=5002 user=app dbname=postgres' -c ''");
}
