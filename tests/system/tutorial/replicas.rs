//! Three members and a delayed reporting one.

use super::page::token_in;
use super::testbed::Testbed;
use crate::common::installed;
use serde_json::Value;

const PAGE: &str = "docs/operating/replicas.md";
const SCRAPE: &str = include_str!("../../../deploy/prometheus/scrape-init.yml");
const SETUP: &str = "CREATE ROLE app LOGIN PASSWORD 'secret'; GRANT ALL ON SCHEMA public TO app; SET ROLE app; \
    CREATE TABLE orders AS SELECT generate_series(1, 100) AS n";
const COUNT: &str = "SELECT count(*) FROM orders";

fn json(testbed: &mut Testbed, host: &str, arguments: &str) -> Value {
    serde_json::from_str(&testbed.ok(host, &format!("patronictl {arguments} -f json 2>/dev/null"))).unwrap()
}

fn wait(testbed: &mut Testbed, host: &str) {
    assert_eq!(
        testbed.ok(host, "patronictl wait --timeout 100"),
        "The members are in service, and a failover is possible.\n"
    );
}

/// Commits a row, which needs a synchronous standby.
fn write(testbed: &Testbed, host: &str) {
    testbed.until(
        host,
        "timeout 20 patronictl query --strict -c 'INSERT INTO orders VALUES (0) RETURNING 4711' | grep -x 4711",
    );
}

fn expect_voters(testbed: &Testbed, count: usize) {
    testbed.until(
        "db2",
        &format!("patronictl raft -f tsv | tee /dev/stderr | grep -cP '\\t(voter|leader)\\t' | grep -x {count}"),
    );
}

/// Powers the leader off, and starts it again when another member commits.
fn fail_over(testbed: &mut Testbed) {
    let members = json(testbed, "db1", "list");
    let leader =
        members.as_array().unwrap().iter().find(|it| it["Role"] == "Leader").unwrap()["Member"].as_str().unwrap();
    let other = if leader == "db1" { "db2" } else { "db1" };
    testbed.power_off(leader);
    testbed.refused(other, "patronictl wait --timeout 0", "prod is not ready");
    write(testbed, other);
    wait(testbed, leader);
}

fn restart(testbed: &mut Testbed, connections: u32) {
    testbed.ok("db1", &format!("patronictl edit-config --force -q -p max_connections={connections}"));
    testbed.ok("db1", "patronictl restart prod --rolling --force --strict");
    wait(testbed, "db1");
    assert_eq!(testbed.sql("db1", "SHOW max_connections"), connections.to_string());
}

fn install(testbed: &mut Testbed) {
    for host in ["db1", "db2", "db3", "db4"] {
        testbed.install(host);
        testbed.ok(host, &format!("pg_dropcluster --stop {} main", testbed.major));
    }
}

/// Three members with the table `orders`, and a token for the fourth.
fn three_members(testbed: &mut Testbed, options: &str) {
    let token = token_in(&testbed.ok("db1", &format!("patroni init --name prod --ttl 20 {options}"))).unwrap();
    testbed.ok("db1", "echo 'webhook: {url: \"http://10.0.0.5:9/\", headers: {X-Key: a}}' >>/etc/patroni/patroni.yml; systemctl reload patroni");
    for host in ["db2", "db3"] {
        testbed.ok(host, &format!("patroni join 10.0.0.1 {token} {options}"));
    }
    testbed.sql("db1", SETUP);
    testbed.token = token;
}

#[apply(system_test)]
#[needs(Hosts)]
fn the_page_works_and_roles_change() {
    let testbed = &mut Testbed::new();
    install(testbed);
    three_members(testbed, "");
    assert_eq!(testbed.ok("db2", "patronictl dsn --prometheus"), SCRAPE);
    super::follow(testbed, PAGE, &[]);
    assert_eq!([testbed.sql("db1", COUNT), testbed.sql("db4", "SHOW max_standby_streaming_delay")], ["100", "-1"]);
    testbed.refused("db4", "patroni test-webhook", "The test has failed");
    expect_voters(testbed, 3);
    assert!(!testbed.ok("db1", "patronictl dsn --direct --role replica").contains("10.0.0.4"));

    // Its own file cannot lift the role.
    let lift = "sed -i 's/^membership:/&\\n  role: standby\\n  delay: 0/; $a tags: {nofailover: false}' /etc/patroni/patroni.yml";
    testbed.ok("db4", &format!("cp /etc/patroni/patroni.yml /root/original; {lift}; systemctl restart patroni"));
    testbed.until(
        "db1",
        "(patronictl doctor || true) | grep 'OK.*db4.*waits for its delay' && patronictl list -f tsv | grep 'db4.*nofailover: true'",
    );
    testbed.ok("db4", "cat /root/original >/etc/patroni/patroni.yml");
    assert_eq!(testbed.sql("db4", "SHOW recovery_min_apply_delay"), "1h");

    // The leader steps back, and a reporting member is the third voter.
    testbed.ok("db2", "patronictl member set db1 --role reporting --force");
    assert_eq!(testbed.ok("db2", "patronictl member set db1 --role reporting"), "Not changed\n");
    wait(testbed, "db2");
    expect_voters(testbed, 3);
    testbed.refused("db1", "patronictl member set db2 --role reporting --force", "no member could take over");
    for member in ["db1", "db4"] {
        testbed.ok("db2", &format!("patronictl member set {member} --role standby --force"));
    }
    expect_voters(testbed, 4);
    wait(testbed, "db2");
    testbed.until(
        "db2",
        "patronictl switchover --force --candidate db4 -f json 2>/dev/null | grep '\"result\": \"done\"'",
    );
    wait(testbed, "db2");

    testbed.ok("db2", "patronictl member set db3 --role reporting --delay 1h");
    write(testbed, "db2");
    testbed.until("db3", "(patronictl doctor || true) | grep 'OK.*db3.*waits for its delay'");
    ["db1", "db2", "db4"].into_iter().for_each(|host| testbed.power_off(host));
    testbed.ok("db3", "patroni recover --force");
    assert_eq!([testbed.sql("db3", COUNT), testbed.sql("db3", "SELECT pg_is_in_recovery()")], ["101", "f"]);
    assert_eq!(json(testbed, "db3", "member list")[0].get("Role"), None);
}

#[apply(system_test)]
#[needs(Hosts, TwoMajors)]
fn a_delayed_member_goes_through_every_operation_and_is_not_missed_while_it_is_off() {
    let (testbed, (old, new)) = (&mut Testbed::new(), installed::upgrade_versions().unwrap());
    install(testbed);
    let [from, to] = [&old, &new].map(|bin| {
        let major = installed::major_of(bin);
        testbed.ok("db1", &format!("mkdir /mnt/{major}; ln -s {} /mnt/{major}/bin", bin.display()));
        major
    });
    let options = format!("--bin-dir /mnt/{from}/bin");
    three_members(testbed, &options);
    testbed.ok("db4", &format!("patroni join 10.0.0.1 {} --role reporting --delay 1h {options}", testbed.token));
    write(testbed, "db1");
    fail_over(testbed);
    restart(testbed, 150);
    testbed.ok("db1", "patronictl rotate certificates --force");
    testbed.is_healthy("db1");
    assert_eq!([testbed.sql("db4", COUNT), testbed.sql("db4", "SHOW max_connections")], ["100", "150"]);

    testbed.power_off("db4");
    restart(testbed, 160);
    testbed.ok("db1", "patronictl member list | grep 'db4.*not running.*reporting.*1 h'");
    let targets = testbed.ok("db1", "curl -s --cacert ~postgres/patroni/ca.crt https://10.0.0.1:8008/targets");
    assert_eq!(serde_json::from_str::<Value>(&targets).unwrap()[3]["targets"][0], "10.0.0.4:8008");
    fail_over(testbed);

    testbed.power_on("db4");
    testbed.until("db1", "(patronictl doctor || true) | grep 'OK.*db4.*waits for its delay'");
    testbed.refused(
        "db1",
        &format!("patronictl upgrade --to {to} --keep db4 --check"),
        "cannot stay on the old version",
    );
    let upgrade = json(testbed, "db1", &format!("upgrade --to {to} --force"));
    assert!(upgrade["result"] == "upgraded" && upgrade["kept"].as_str().is_some_and(|kept| kept != "db4"), "{upgrade}");
    for command in [format!("--to {to}"), "--finish --force".to_owned(), "--finish".to_owned(), format!("--to {to}")] {
        testbed.ok("db1", &format!("patronictl upgrade {command}"));
    }
    wait(testbed, "db1");
    let versions = json(testbed, "db1", "version prod");
    assert!(versions["members"][3]["postgresql"].as_str().unwrap().starts_with(&to.to_string()), "{versions}");
    assert_eq!(testbed.sql("db4", COUNT), testbed.sql("db1", COUNT));
    assert_eq!(testbed.sql("db4", "SHOW recovery_min_apply_delay"), "1h");
}
