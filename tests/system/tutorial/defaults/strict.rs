//! Strict synchronous mode as the default of three members.

use crate::tutorial::page::token_in;
use crate::tutorial::testbed::Testbed;

const PSQL: &str = "cd /; runuser -u postgres -- psql -Atc";
const PLACEHOLDER: &str = patroni::config::settings::STRICT_PLACEHOLDER_NAME;

fn await_list(testbed: &Testbed, host: &str, names: &str) {
    testbed.until(host, &format!("test \"$({PSQL} 'SHOW synchronous_standby_names')\" = '{names}'"));
}

#[apply(system_test)]
#[needs(Hosts)]
fn with_three_members_no_server_acknowledges_a_commit_alone() {
    let testbed = &mut Testbed::new();
    ["db1", "db2", "db3"].into_iter().for_each(|host| testbed.install(host));
    // With an external DCS, the primary outlasts both standbys.
    testbed.start_etcd();
    let init = testbed.ok("db1", "patroni init --name prod --ttl 20 --dcs-url etcd3://10.0.0.11");
    let token = token_in(&init).unwrap();
    testbed.sql("db1", "CREATE TABLE t (n int)");
    testbed.until("db1", "(patronictl doctor || true) | grep '^WARNING *commits.*without a standby'");
    // The prompt discards what was typed before it appeared.
    let typed = format!("until grep -qs 'Token: ' /tmp/screen; do sleep 0.2; done; echo {token}");
    let screen = testbed.ok("db2", &format!("{{ {typed}; }} | script -qfec 'patroni join db1' /tmp/screen"));
    assert!(!screen.contains(&token), "{screen}");
    await_list(testbed, "db2", "");
    testbed.ok("db3", &format!("echo {token} | patroni join db1"));
    ["db2", "db3"].into_iter().for_each(|host| await_list(testbed, host, PLACEHOLDER));

    // A member that is tagged in its file does not count.
    let reload = "patronictl reload prod db3 --force";
    testbed.ok("db3", &format!("echo 'tags: {{nosync: true}}' >>/etc/patroni/patroni.yml; {reload}"));
    await_list(testbed, "db2", "");
    testbed.ok("db3", &format!("sed -i '/^tags:/d' /etc/patroni/patroni.yml; {reload}"));
    await_list(testbed, "db2", PLACEHOLDER);

    // Standbys whose data is taken away still count.
    testbed.ok("db1", "patronictl pause --wait");
    for host in ["db2", "db3"] {
        testbed.ok(host, "kill -INT $(head -1 /var/lib/postgresql/prod/data/postmaster.pid)");
        testbed.until(host, "cd /var/lib/postgresql/prod; test ! -e data/postmaster.pid && mv data data.old");
    }
    testbed.ok("db3", "patronictl resume --wait");
    testbed.until("db3", "curl -kfs https://db3:8008/quorum");
    testbed.ok("db1", "test $(grep -c 'Strict synchronous mode is off' /var/log/patroni.log) = 1");
    await_list(testbed, "db2", PLACEHOLDER);

    ["db3", "db2"].into_iter().for_each(|host| drop(testbed.ok(host, "systemctl stop patroni")));
    testbed.ok("db1", &format!("({PSQL} 'INSERT INTO t VALUES (1)' && touch /tmp/committed) </dev/null &>/dev/null &"));
    let remedy = "patronictl edit-config -s synchronous_mode_strict=false";
    testbed.until("db1", &format!("grep 'Commits wait.*{remedy}' /var/log/patroni.log"));
    testbed.until("db1", &format!("(patronictl doctor || true) | grep -A1 '^CRITICAL *commits' | grep '{remedy}'"));
    testbed.ok("db1", &format!("test ! -e /tmp/committed; {remedy} --force"));
    testbed.until("db1", "test -e /tmp/committed");
}
