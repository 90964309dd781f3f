//! HAProxy on db5 runs the configuration of `patronictl dsn --haproxy` for a cluster on db1 to db3.

use super::page::token_in;
use super::testbed::Testbed;

const CA: &str = "/etc/haproxy/patroni-ca.crt";
const ADDRESS: &str = "-XAtc 'SELECT host(inet_server_addr())'";

/// The connection string, which is the last line of standard error.
fn string(testbed: &mut Testbed, options: &str) -> String {
    let command = format!("patronictl dsn --haproxy -U app {options} 2>&1 >/mnt/haproxy.cfg | tail -n 1");
    testbed.ok("db2", &command).trim().to_owned()
}

/// Starts HAProxy in the background. With `-dW`, a warning about the configuration is an error.
fn start(testbed: &mut Testbed, name: &str) {
    let start = format!("setsid haproxy -db -f {name}.cfg >{name}.log 2>&1 & echo $! >{name}.pid");
    testbed.ok("db5", &format!("cp /mnt/haproxy.cfg {name}.cfg; haproxy -dW -c -f {name}.cfg\n{start}"));
}

fn wait_for_server(testbed: &Testbed, string: &str, address: &str) {
    testbed.until("db5", &format!("psql '{string}' {ADDRESS} | grep -x {address}"));
}

#[apply(system_test)]
#[needs(Hosts)]
#[real_time]
fn haproxy_follows_the_primary_and_verifies_the_servers() {
    let mut testbed = Testbed::new();
    ["db1", "db2", "db3", "db5"].into_iter().for_each(|host| testbed.install(host));
    let token = token_in(&testbed.ok("db1", "patroni init --name prod --ttl 20 --alt-name db.example")).unwrap();
    let sql = "CREATE ROLE app LOGIN PASSWORD 'secret'; CREATE TABLE t (x int); GRANT ALL ON t TO app";
    testbed.ok("db1", &format!("cd /; runuser -u postgres -- psql -c \"{sql}\""));
    testbed.ok("db1", "cp /var/lib/postgresql/patroni/ca.crt /mnt; patronictl dsn --haproxy >/mnt/haproxy.cfg");
    testbed.ok("db5", &format!("install -Dm 644 /mnt/ca.crt {CA}; export PGPASSWORD=secret"));
    start(&mut testbed, "first");

    // The configuration stays valid when members are added, but lacks them.
    for host in ["db2", "db3"] {
        testbed.ok(host, &format!("patroni join db1 {token}"));
    }
    testbed.leader("db2", "", 2);
    let (replica, named) = (string(&mut testbed, "--role replica"), string(&mut testbed, "--server-name db.example"));
    let primary = string(&mut testbed, "");
    wait_for_server(&testbed, &replica, "10.0.0.1");
    testbed.ok("db5", "kill $(cat first.pid)");
    testbed.until("db5", "! pg_isready -h 127.0.0.1 -p 5000");
    start(&mut testbed, "second");
    testbed.until("db5", "test $(grep -c 'is DOWN.*code: 503' second.log) = 3");
    wait_for_server(&testbed, &replica, "'10.0.0.[23]'");
    let cancelled = format!("timeout -s INT 2 psql '{replica}' -Xc 'SELECT pg_sleep(60)' 2>&1 | cat");
    assert!(testbed.run("db5", "root", &cancelled).1.contains("canceling statement"));
    assert!(named.contains("sslmode=verify-full"), "{named}");
    for string in [&primary, &named] {
        testbed.ok("db5", &format!("psql '{string}' -Xc 'INSERT INTO t VALUES (1)'"));
    }

    testbed.until("db1", "patronictl switchover --candidate db3 --force | grep Successfully");
    wait_for_server(&testbed, &primary, "10.0.0.3");
    testbed.until("db5", &format!("psql '{named}' -Xc 'INSERT INTO t VALUES (2)'"));
    testbed.until("db5", "grep 'primary/db1 is DOWN' second.log");
    assert_eq!(testbed.ok("db5", &format!("psql '{primary}' -XAtc 'SELECT sum(x) FROM t'")).trim(), "4");

    other_certificates_are_rejected(&mut testbed, &primary);

    // A HAProxy that starts with the same file accepts the new certificates.
    testbed.ok("db5", "cp second.cfg /mnt/haproxy.cfg; kill $(cat second.pid)");
    testbed.leader("db2", "", 2);
    testbed.ok("db2", "patronictl rotate certificates --force");
    start(&mut testbed, "third");
    testbed.until("db5", "test $(grep -c 'is DOWN.*code: 503' third.log) = 3");

    // Only HAProxy can end this session, because a lost host sends nothing.
    testbed.leader("db2", "", 2);
    let session = format!("psql '{primary}' -Xc 'INSERT INTO t VALUES (8)' -c 'SELECT pg_sleep(900)'; echo ENDED");
    testbed.ok("db5", &format!("setsid bash -c \"{session}\" >session.log 2>&1 &"));
    testbed.until("db5", &format!("psql '{primary}' -XAtc 'SELECT sum(x) FROM t' | grep -x 12"));
    testbed.ok("db5", "! grep ENDED session.log");
    testbed.power_off("db3");
    testbed.until("db5", "grep ENDED session.log");
    testbed.until("db5", &format!("psql '{primary}' -Xc 'INSERT INTO t VALUES (16)'"));
}

fn other_certificates_are_rejected(testbed: &mut Testbed, primary: &str) {
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=other -keyout other.key -out /mnt/other.crt";
    testbed.ok("db5", &format!("openssl {request}"));
    let distrustful = primary.replace(CA, "/mnt/other.crt");
    testbed.refused("db5", &format!("psql '{distrustful}' {ADDRESS}"), "certificate verify failed");

    let trustful = string(testbed, "--listen-port 6000");
    testbed.ok("db5", "sed -i 's/verifyhost 10.0.0./verifyhost other/' /mnt/haproxy.cfg");
    start(testbed, "name");
    string(testbed, "--listen-port 7000 --ca-file /mnt/other.crt");
    start(testbed, "authority");
    for (name, port, reason) in
        [("name", ":6000", "certificate different"), ("authority", ":7000", "handshake failure")]
    {
        testbed.until("db5", &format!("cat {name}.log; test $(grep -c 'is DOWN.*SSL {reason}' {name}.log) = 6"));
        let string = trustful.replace(":6000", port);
        testbed.refused("db5", &format!("psql '{string}' {ADDRESS}"), "server closed the connection");
        testbed.ok("db5", &format!("kill $(cat {name}.pid)"));
    }
}
