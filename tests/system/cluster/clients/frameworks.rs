//! SQLAlchemy and Django accept their strings from `patronictl dsn`.

use super::client;
use crate::cluster::harness::Cluster;
use crate::common::process;

// scripts/install-deps installs the modules only as root, which `Hosts` implies.
#[apply(system_test)]
#[needs(Full, Hosts)]
fn frameworks_find_the_server_with_unusual_names() {
    let (cluster, user, database) = (Cluster::with_members("frameworks", 2), "a@b:c", "é /?&%41");
    cluster.nodes[0].sql(&format!("CREATE USER \"{user}\" PASSWORD 'super'")).unwrap();
    cluster.nodes[0].sql(&format!("CREATE DATABASE \"{database}\"")).unwrap();
    // The first host is then a standby.
    cluster.switch_over(0, 1);
    cluster.wait_streaming(1, 60);
    for driver in ["sqlalchemy", "django"] {
        let (_, output) = cluster.ctl(&["dsn", "--direct", "--driver", driver, "-U", user, "-d", database]);
        let string = output.lines().find(|line| line.contains("connect_timeout")).expect(&output);
        let mut command = client("/usr/bin/python3", cluster.nodes[0].pg_port, "postgres");
        command.args(["-c", include_str!("frameworks.py"), driver, string]);
        command.env("PYTHONPATH", "/var/cache/patroni-test/drivers").env("PYTHONUTF8", "1");
        assert_eq!(process::run(command).1.trim(), format!("{user}|{database}|f"), "{string}");
    }
}
