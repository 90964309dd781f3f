//! The virtual IP address of an existing cluster.

use crate::tutorial::lab::Lab;
use crate::tutorial::page::token_in;
use std::time::Instant;

const HOSTS: [&str; 3] = ["db1", "db2", "db3"];

fn holders(lab: &Lab, address: &str) -> Vec<&'static str> {
    HOSTS.into_iter().filter(|host| lab.run(host, "root", &format!("ip -o address | grep ' {address}/'")).0).collect()
}

/// Waits until a client can connect with a verified certificate.
fn connects(lab: &Lab, address: &str) {
    let target = format!("host={address} port=5000 sslmode=verify-full sslrootcert=ca.crt connect_timeout=2");
    lab.until("db5", &format!("psql '{target} user=app password=secret dbname=postgres' -c 'SELECT txid_current()'"));
}

/// The only host with the address.
fn serving(lab: &Lab, address: &str) -> &'static str {
    connects(lab, address);
    let holders = holders(lab, address);
    assert_eq!(holders.len(), 1, "{holders:?}");
    holders[0]
}

fn moves_after(lab: &mut Lab, address: &str, fault: &str, repair: &str) {
    let (old, started) = (serving(lab, address), Instant::now());
    lab.ok(old, fault);
    lab.until(old, &format!("! ip -o address | grep ' {address}/'"));
    let new = serving(lab, address);
    println!("{address} moved {:.1} s after: {fault}", started.elapsed().as_secs_f64());
    lab.ok(old, &format!("{repair}; sleep 3"));
    assert_eq!(holders(lab, address), [new]);
}

fn stays_on_one_working_proxy(options: &str, dcs_port: u16, prefix: &str) {
    let (lab, address) = (&mut Lab::new(), &format!("{prefix}100"));
    lab.start_etcd();
    for host in ["db1", "db2", "db3", "db5"] {
        lab.install(host);
        lab.ok(host, &format!("ip address add fd00::{}/64 dev eth0 nodad", &host[2..]));
    }
    let token = token_in(&lab.ok("db1", &format!("patroni init --name prod --ttl 8 {options}"))).unwrap();
    lab.ok("db2", &format!("patroni join db1 {token}"));
    lab.sql("db1", "CREATE ROLE app LOGIN PASSWORD 'secret'");
    lab.copy("db1", "/var/lib/postgresql/patroni/ca.crt", "db5", "ca.crt");
    lab.refused("db1", &format!("patroni set-vip {prefix}5 --force"), "is in use by the host");
    lab.refused("db1", "patroni set-vip fd00::1 --force", "is in use on this host");
    lab.refused("db1", "patroni set-vip 10.0.9.1 --force", "is not in the subnet");
    lab.ok("db2", &format!("patroni set-vip {address} --force"));
    lab.refused("db2", "sudo -u postgres patroni vip /etc/patroni/patroni.yml", "CAP_NET_ADMIN");
    assert_eq!(serving(lab, address), "db2");
    lab.ok("db1", &format!("patroni set-vip {address} --force"));
    lab.ok("db3", &format!("patroni join db2 {token}"));
    lab.is_healthy("db3");
    lab.ok("db3", &format!("grep 'db2 has {address}' /tmp/doctor"));
    lab.ok(
        "db2",
        "! grep -E '^Cap(Amb|Eff|Prm):.*[1-9a-f]' /proc/$(head -1 ~postgres/prod/data/postmaster.pid)/status",
    );

    let block = format!(
        "nft 'add table ip t; add chain t c {{ type filter hook output priority 0; }}; add rule t c tcp dport {dcs_port} drop'"
    );
    HOSTS.into_iter().for_each(|host| drop(lab.ok(host, &block)));
    let stays = format!("for n in $(seq 75); do ip -o address | grep ' {address}/' >/dev/null; sleep 0.2; done");
    lab.ok("db2", &stays);
    HOSTS.into_iter().for_each(|host| drop(lab.ok(host, "nft delete table ip t")));
    lab.ok("db2", &stays);
    assert_eq!(serving(lab, address), "db2");

    moves_after(lab, address, "systemctl stop patroni", "systemctl start patroni");
    moves_after(lab, address, "kill -STOP $(cat /run/patroni-vip.pid)", "kill -CONT $(cat /run/patroni-vip.pid)");
    moves_after(lab, address, "patroni set-vip --off --force", &format!("patroni set-vip {address} --force"));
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
    let lab = &mut Lab::new();
    ["db1", "db5"].into_iter().for_each(|host| lab.install(host));
    lab.refused("db1", "patroni init --name prod --vip 10.0.0.5", "is in use by the host");
    assert!(
        lab.ok("db1", "patroni init --name prod --ttl 20 --vip 10.0.0.100").contains("postgresql://10.0.0.100:5000/")
    );
    lab.sql("db1", "CREATE ROLE app LOGIN PASSWORD 'secret'");
    lab.copy("db1", "/var/lib/postgresql/patroni/ca.crt", "db5", "ca.crt");
    connects(lab, "10.0.0.100");
    lab.ok("db5", "curl -s --cacert ca.crt https://db1:8008/metrics | grep '^patroni_vip_held.* 1$'");

    // What doctor says about exposed passwords.
    lab.sql("db1", "GRANT SELECT ON pg_authid TO patroni_rewind");
    lab.ok("db1", "patronictl edit-config --force -p app.jwt_secret=sesame");
    for text in ["REVOKE SELECT ON pg_catalog.pg_authid FROM patroni_rewind", "app.jwt_secret at GET /config"] {
        lab.until("db1", &format!("(patronictl doctor || true) | grep '{text}'"));
    }
    lab.ok("db1", "patroni leave --force; ! ip -o address | grep 10.0.0.100");
}
