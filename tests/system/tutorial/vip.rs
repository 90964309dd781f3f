//! The virtual IP address of an existing cluster.

use crate::tutorial::page::token_in;
use crate::tutorial::testbed::Testbed;
use std::time::Instant;

const HOSTS: [&str; 3] = ["db1", "db2", "db3"];

fn holders(testbed: &Testbed, address: &str) -> Vec<&'static str> {
    HOSTS
        .into_iter()
        .filter(|host| testbed.run(host, "root", &format!("ip -o address | grep ' {address}/'")).0)
        .collect()
}

/// Waits until a client can connect with a verified certificate.
fn connects(testbed: &Testbed, address: &str) {
    let target = format!("host={address} port=5000 sslmode=verify-full sslrootcert=ca.crt connect_timeout=2");
    testbed
        .until("db5", &format!("psql '{target} user=app password=secret dbname=postgres' -c 'SELECT txid_current()'"));
}

/// The only host with the address.
fn serving(testbed: &Testbed, address: &str) -> &'static str {
    connects(testbed, address);
    let holders = holders(testbed, address);
    assert_eq!(holders.len(), 1, "{holders:?}");
    holders[0]
}

fn moves_after(testbed: &mut Testbed, address: &str, fault: &str, repair: &str) {
    let (old, started) = (serving(testbed, address), Instant::now());
    testbed.ok(old, fault);
    testbed.until(old, &format!("! ip -o address | grep ' {address}/'"));
    let new = serving(testbed, address);
    println!("{address} moved {:.1} s after: {fault}", started.elapsed().as_secs_f64());
    testbed.ok(old, &format!("{repair}; sleep 3"));
    assert_eq!(holders(testbed, address), [new]);
}

fn stays_on_one_working_proxy(options: &str, dcs_port: u16, prefix: &str) {
    let (testbed, address) = (&mut Testbed::new(), &format!("{prefix}100"));
    testbed.start_etcd();
    for host in ["db1", "db2", "db3", "db5"] {
        testbed.install(host);
        testbed.ok(host, &format!("ip address add fd00::{}/64 dev eth0 nodad", &host[2..]));
    }
    let token = token_in(&testbed.ok("db1", &format!("patroni init --name prod --ttl 8 {options}"))).unwrap();
    testbed.ok("db2", &format!("patroni join db1 {token}"));
    testbed.sql("db1", "CREATE ROLE app LOGIN PASSWORD 'secret'");
    testbed.copy("db1", "/var/lib/postgresql/patroni/ca.crt", "db5", "ca.crt");
    testbed.refused("db1", &format!("patroni set-vip {prefix}5 --force"), "is in use by the host");
    testbed.refused("db1", "patroni set-vip fd00::1 --force", "is in use on this host");
    testbed.refused("db1", "patroni set-vip 10.0.9.1 --force", "is not in the subnet");
    testbed.ok("db2", &format!("patroni set-vip {address} --force"));
    testbed.refused("db2", "sudo -u postgres patroni vip /etc/patroni/patroni.yml", "CAP_NET_ADMIN");
    assert_eq!(serving(testbed, address), "db2");
    testbed.ok("db1", &format!("patroni set-vip {address} --force"));
    testbed.ok("db3", &format!("patroni join db2 {token}"));
    testbed.is_healthy("db3");
    testbed.ok("db3", &format!("grep 'db2 has {address}' /tmp/doctor"));
    testbed.ok(
        "db2",
        "! grep -E '^Cap(Amb|Eff|Prm):.*[1-9a-f]' /proc/$(head -1 ~postgres/prod/data/postmaster.pid)/status",
    );

    let block = format!(
        "nft 'add table ip t; add chain t c {{ type filter hook output priority 0; }}; add rule t c tcp dport {dcs_port} drop'"
    );
    HOSTS.into_iter().for_each(|host| drop(testbed.ok(host, &block)));
    let stays = format!("for n in $(seq 75); do ip -o address | grep ' {address}/' >/dev/null; sleep 0.2; done");
    testbed.ok("db2", &stays);
    HOSTS.into_iter().for_each(|host| drop(testbed.ok(host, "nft delete table ip t")));
    testbed.ok("db2", &stays);
    assert_eq!(serving(testbed, address), "db2");

    moves_after(testbed, address, "systemctl stop patroni", "systemctl start patroni");
    moves_after(testbed, address, "kill -STOP $(cat /run/patroni-vip.pid)", "kill -CONT $(cat /run/patroni-vip.pid)");
    moves_after(testbed, address, "patroni set-vip --off --force", &format!("patroni set-vip {address} --force"));
}

#[apply(system_test)]
#[needs(Full, Hosts)]
#[real_time]
fn an_ipv4_address_with_etcd() {
    stays_on_one_working_proxy("--dcs-url etcd3://10.0.0.11", 2379, "10.0.0.");
}

#[apply(system_test)]
#[needs(Full, Full, Hosts)]
#[real_time]
fn an_ipv6_address_with_the_embedded_store() {
    stays_on_one_working_proxy("", 2222, "fd00::");
}

#[apply(system_test)]
#[needs(Hosts)]
fn the_uri_of_a_new_cluster_has_its_address() {
    let testbed = &mut Testbed::new();
    ["db1", "db5"].into_iter().for_each(|host| testbed.install(host));
    testbed.refused("db1", "patroni init --name prod --vip 10.0.0.5", "is in use by the host");
    assert!(
        testbed
            .ok("db1", "patroni init --name prod --ttl 20 --vip 10.0.0.100")
            .contains("postgresql://10.0.0.100:5000/")
    );
    testbed.sql("db1", "CREATE ROLE app LOGIN PASSWORD 'secret'");
    testbed.copy("db1", "/var/lib/postgresql/patroni/ca.crt", "db5", "ca.crt");
    connects(testbed, "10.0.0.100");
    testbed.ok("db5", "curl -s --cacert ca.crt https://db1:8008/metrics | grep '^patroni_vip_held.* 1$'");

    // What doctor reports about exposed passwords.
    testbed.sql("db1", "GRANT SELECT ON pg_authid TO patroni_rewind");
    testbed.ok("db1", "patronictl edit-config --force -p app.jwt_secret=sesame");
    let revoke = "REVOKE SELECT ON pg_catalog.pg_authid FROM patroni_rewind";
    testbed.until("db1", &format!("(patronictl doctor || true) | grep '{revoke}'"));
    testbed.ok("db5", "curl -s --cacert ca.crt https://db1:8008/config | grep jwt_secret | grep -v sesame");
    testbed.ok("db1", "patroni leave --force; ! ip -o address | grep 10.0.0.100");
}
