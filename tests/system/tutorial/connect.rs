//! `patroni connect` on db5, for a cluster from `patroni init`.

use super::page::token_in;
use super::testbed::Testbed;

const ADDRESS: &str = "-XAtc 'SELECT host(inet_server_addr())'";

/// Creates a cluster on db1 and installs the service, which is given only that host. Returns the join token, and the
/// strings for the primary and the standbys.
pub(super) fn install(testbed: &mut Testbed, options: &str) -> (String, [String; 2]) {
    ["db1", "db2", "db3", "db5"].into_iter().for_each(|host| testbed.install(host));
    let printed = testbed.ok("db1", &format!("patroni init --name prod {options}"));
    testbed.sql("db1", "CREATE ROLE app LOGIN PASSWORD 'secret'; CREATE TABLE t (x text); GRANT ALL ON t TO app");
    testbed.copy("db1", "/var/lib/postgresql/patroni/ca.crt", "db5", "/root/ca.crt");
    let command = printed.lines().find_map(|line| line.trim().strip_prefix("sudo patroni connect")).unwrap();
    let output =
        testbed.ok("db5", &format!("export PGPASSWORD=secret; cd; patroni connect{command} -U app --http 5002"));
    let string = |label| output.lines().find_map(|line| line.split_once(label)).unwrap().1.to_owned();
    (token_in(&printed).unwrap(), ["for the primary: ", "for the standbys: "].map(string))
}

/// Starts a session whose end appears in `NAME.log`, and waits until it runs its long query.
fn start_session(testbed: &mut Testbed, name: &str, string: &str) {
    let session = format!("psql '{string}' {ADDRESS} -c '\\echo STARTED' -c 'SELECT pg_sleep(900)'; echo ENDED");
    testbed.ok("db5", &format!("setsid bash -c \"{session}\" >{name}.log 2>&1 &"));
    testbed.until("db5", &format!("grep STARTED {name}.log"));
}

fn reaches(testbed: &mut Testbed, string: &str) -> String {
    testbed.ok("db5", &format!("psql '{string}' {ADDRESS}")).trim().to_owned()
}

#[apply(system_test)]
#[needs(Hosts)]
#[real_time]
fn connect_follows_the_cluster_to_other_hosts() {
    let testbed = &mut Testbed::new();
    let (token, [primary, standbys]) = install(testbed, "--ttl 20");
    assert!(primary.contains("sslmode=verify-ca"), "{primary}");
    assert_eq!([reaches(testbed, &primary), reaches(testbed, &standbys)], ["10.0.0.1"; 2]);
    let seen = testbed.ok("db5", &format!("psql '{primary}' -XAtc 'SELECT host(inet_client_addr())'"));
    assert_eq!(seen.trim(), "10.0.0.5");
    for host in ["db2", "db3"] {
        testbed.ok(host, &format!("patroni join db1 {token}"));
    }
    testbed.leader("db2", "", 2);
    testbed.until("db5", r#"curl -sf 127.0.0.1:5002/health | grep '"standbys":."db2","db3"'"#);
    let cancelled = format!("timeout -s INT 2 psql '{standbys}' -Xc 'SELECT pg_sleep(60)' 2>&1 | cat");
    assert!(testbed.run("db5", "root", &cancelled).1.contains("canceling statement"));

    // Neither a reload nor an agent that is missing ends a session, or keeps a new one out.
    start_session(testbed, "old", &primary);
    testbed.ok("db5", "cp /usr/local/bin/patroni /usr/local/bin/new; mv /usr/local/bin/{new,patroni}");
    testbed.ok("db5", "systemctl reload patroni-connect");
    testbed.until("db5", "grep 'is replaced' /var/log/patroni-connect.log");
    testbed.ok("db1", "patronictl pause --wait; systemctl stop patroni");
    testbed.until("db5", "curl -s 127.0.0.1:5002/metrics | grep -x 'patroni_proxy_responding_members 2'");
    assert_eq!(reaches(testbed, &primary), "10.0.0.1");
    testbed.ok("db1", "systemctl start patroni");
    testbed.until("db5", "curl -s 127.0.0.1:5002/metrics | grep -x 'patroni_proxy_responding_members 3'");
    testbed.until("db1", "patronictl resume --wait");
    testbed.ok("db5", "! grep ENDED old.log");

    // A lost host sends nothing, so only the replaced process can end its session. A new connection waits.
    testbed.leader("db2", "", 2);
    testbed.power_off("db1");
    assert_ne!(reaches(testbed, &primary), "10.0.0.1");
    testbed.until("db5", "grep ENDED old.log && test $(pgrep -fc '^[^ ]*patroni connect --worker') = 1");

    // The only host of the command line is gone for good.
    testbed.until("db2", "patronictl member remove db1 --force");
    testbed.until("db5", "! grep 10.0.0.1:8008 /var/lib/patroni-connect/*.json");
    testbed.ok("db5", "systemctl restart patroni-connect");
    let targets = testbed.until("db5", "curl -sf 127.0.0.1:5002/targets");
    assert_eq!(["1", "2", "3"].map(|host| targets.contains(&format!("10.0.0.{host}:8008"))), [false, true, true]);
    testbed.until("db5", &format!("psql '{primary}' -Xc \"INSERT INTO t VALUES ('')\""));
}

#[apply(system_test)]
#[needs(Hosts)]
fn install_leaves_the_service_of_another_cluster_alone() {
    let testbed = &mut Testbed::new();
    let (_, [primary, _]) = install(testbed, "--ttl 20");
    testbed.ok("db2", "patroni init --name prod --ttl 20");
    testbed.copy("db2", "/var/lib/postgresql/patroni/ca.crt", "db5", "/root/staging.crt");
    let command = |host| format!("cat ~/staging.crt | patroni connect {host} --ca-file /dev/stdin --install");
    for (host, reason) in [("10.0.0.2", "lead to another one"), ("10.0.0.1", "cannot be reached")] {
        let (has_succeeded, output) = testbed.run("db5", "root", &command(host));
        assert!(!has_succeeded && output.contains(reason) && output.contains("--replace"), "{output}");
        assert_eq!(reaches(testbed, &primary), "10.0.0.1");
    }
    testbed.sql("db2", "CREATE ROLE app LOGIN PASSWORD 'secret'");
    testbed.ok("db5", &format!("{} --replace", command("10.0.0.2")));
    assert_eq!(testbed.until("db5", &format!("psql '{primary}' {ADDRESS}")).trim(), "10.0.0.2");
}

#[apply(system_test)]
#[needs(Full, Hosts)]
#[real_time]
fn a_query_ends_when_its_server_acknowledges_nothing() {
    let testbed = &mut Testbed::new();
    let (_, [primary, _]) = install(testbed, "");
    let wait = r"\! echo STARTED; until [ -e cut ]; do sleep 0.1; done";
    let session = format!("psql '{primary}' -Xc '{wait}' -c 'SELECT 1'; echo ENDED");
    testbed.ok("db5", &format!("setsid bash -c \"{session}\" >query.log 2>&1 &"));
    testbed.until("db5", "grep STARTED query.log");
    testbed.ok("db1", "ip route add blackhole 10.0.0.5");
    testbed.ok("db5", "touch cut; sleep 45; ! grep ENDED query.log");
    testbed.until("db5", "grep ENDED query.log");
}

#[apply(system_test)]
#[needs(Full, Hosts)]
#[real_time]
fn connect_ends_the_sessions_of_a_lost_standby_only() {
    let testbed = &mut Testbed::new();
    let (token, [_, standbys]) = install(testbed, "");
    for host in ["db2", "db3"] {
        testbed.ok(host, &format!("patroni join db1 {token}"));
    }
    testbed.until("db5", r#"curl -sf 127.0.0.1:5002/health | grep '"standbys":."db2","db3"'"#);
    start_session(testbed, "reader", &standbys);
    let host = reaches(testbed, &standbys).replace("10.0.0.", "db");
    testbed.ok(&host, "pkill -STOP -F /run/patroni.pid");
    testbed.until("db5", &format!("grep 'agent of {host} does not respond' /var/log/patroni-connect.log"));
    testbed.ok("db5", "sleep 12; ! grep ENDED reader.log");
    testbed.power_off(&host);
    testbed.until("db5", "grep ENDED reader.log");
}

#[apply(system_test)]
#[needs(Full, Hosts, Systemd)]
fn the_unit_of_connect_runs_without_root() {
    let testbed = &mut Testbed::with_systemd();
    let (_, [primary, _]) = install(testbed, "--ttl 20");
    start_session(testbed, "old", &primary);
    testbed.ok("db5", "systemctl reload patroni-connect");
    testbed.until("db5", "journalctl -u patroni-connect | grep 'is replaced'");
    assert_eq!(reaches(testbed, &primary), "10.0.0.1");
    testbed.ok("db5", "! grep ENDED old.log; ! pgrep -u root -x patroni; grep db1 /var/lib/patroni-connect/*.json");
    testbed.ok("db5", "systemctl stop patroni-connect; ! pgrep -x patroni");
}
