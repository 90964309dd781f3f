//! A Citus coordinator and workers. Each group is a separate cluster.

mod installation;

use super::harness::{Cluster, NodeOptions, pg_bin};
use crate::common::installed::python_bin;
use installation::Installation;
pub use installation::{is_available, uses_extension};
use serde_json::json;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Two members of the coordinator (0 and 1), two of a worker (2 and 3).
struct Groups {
    cluster: Cluster,
    is_real: bool,
}

impl Groups {
    fn start(test: &str, members: &[usize]) -> Self {
        Self::start_with(test, members, &[], None)
    }

    /// The members in `python` run `program`.
    fn start_with(test: &str, members: &[usize], python: &[usize], program: Option<PathBuf>) -> Self {
        let mut cluster = Cluster::new(test);
        let installation = Installation::find(&cluster.dir);
        crate::common::process::give_to_postgres(&cluster.dir);
        for (number, group) in members.iter().enumerate() {
            let config = json!({
                "citus": {"group": group, "database": "postgres"},
                "postgresql": {"bin_dir": installation.bin, "parameters": {"max_connections": 40}},
            });
            let mut options = NodeOptions::new(number).with(config);
            options.program = program.clone().filter(|_| python.contains(&number));
            cluster.add(options);
            let groups = Self { cluster, is_real: installation.is_real };
            groups.cluster.wait("a leader of each group", 60, || groups.leader(*group).is_some());
            cluster = groups.cluster;
        }
        Self { cluster, is_real: installation.is_real }
    }

    fn leader(&self, group: usize) -> Option<usize> {
        let name = self.cluster.key(&format!("{group}/leader"))?;
        self.cluster.nodes.iter().position(|node| node.name == name && node.is_writable())
    }

    /// `pg_dist_node` on the coordinator's leader, as sorted "group role member" rows.
    fn table(&self) -> Vec<String> {
        let sql = "SELECT groupid, noderole, nodeport FROM pg_catalog.pg_dist_node";
        let rows = self.leader(0).and_then(|leader| self.cluster.nodes[leader].sql(sql).ok()).unwrap_or_default();
        let name = |port: &str| self.cluster.nodes.iter().position(|node| node.pg_port.to_string() == port);
        let row = |row: &str| {
            let (rest, port) = row.rsplit_once('|')?;
            Some(format!("{} {}", rest.replace('|', " "), name(port)?))
        };
        let mut rows: Vec<String> = rows.lines().filter_map(row).collect();
        rows.sort();
        rows
    }

    fn wait_table(&self, seconds: u64, wanted: &[&str]) {
        let mut last = Vec::new();
        self.cluster.wait(&format!("the table of nodes {wanted:?}"), seconds, || {
            let table = self.table();
            if table != last {
                eprintln!("{table:?}");
                last.clone_from(&table);
            }
            table == wanted
        });
    }

    /// Whether this number of transactions is blocking clients.
    fn holds_up(&self, number: &str) -> bool {
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE state = 'idle in transaction' AND application_name = 'Patroni citus'";
        self.cluster.nodes[0].sql(sql).as_deref() == Ok(number)
    }

    fn switch_over(&self, group: usize, to: usize) {
        self.cluster.switch_over_by(to, || {
            let Some(from) = self.leader(group) else { return (503, "no leader".to_owned()) };
            let names = [from, to].map(|member| self.cluster.nodes[member].name.clone());
            let body = json!({"leader": names[0], "candidate": names[1]});
            let reply = self.cluster.nodes[from].send("POST", "/switchover", &body);
            (reply.code, reply.body)
        });
    }

    /// Creates a table on the worker that is accessed through the coordinator.
    fn make_table(&self) {
        let run = |group, sql| self.cluster.nodes[self.leader(group).unwrap()].sql(sql).unwrap();
        if self.is_real {
            run(0, "CREATE TABLE d (n int)");
            run(0, "SELECT create_distributed_table('d', 'n')");
        } else {
            run(0, "CREATE EXTENSION dblink");
            run(1, "CREATE TABLE d (n int)");
        }
    }

    fn write(&self, coordinator: usize, n: usize) -> Result<String, String> {
        let insert = format!("INSERT INTO d VALUES ({n})");
        let by_group = format!("SELECT citus_run_on_group(1, '{insert}', 'super')");
        self.cluster.nodes[coordinator].sql(if self.is_real { &insert } else { &by_group })
    }

    /// Writes through the coordinator while `act` runs. Returns the number of rows and the longest wait.
    fn write_during(&self, act: impl FnOnce()) -> (usize, Duration) {
        let (coordinator, is_over) = (self.leader(0).unwrap(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let (mut rows, mut longest) = (0, Duration::ZERO);
                while !is_over.load(Ordering::Relaxed) {
                    let begun = Instant::now();
                    let done = self.write(coordinator, rows);
                    assert!(done.is_ok(), "{done:?} after {:?}\n{}", begun.elapsed(), self.cluster.logs());
                    (rows, longest) = (rows + 1, longest.max(begun.elapsed()));
                }
                (rows, longest)
            });
            act();
            is_over.store(true, Ordering::Relaxed);
            writer.join().unwrap()
        })
    }
}

#[apply(system_test)]
#[needs(Citus)]
fn the_groups_are_hardened_and_listed_one_by_one() {
    let cluster = Groups::start("citus-harden", &[0, 1]).cluster;
    let says = |arguments: &[&str], text: &str| {
        cluster.wait(text, 60, || {
            let (code, output) = cluster.ctl(arguments);
            eprintln!("{output}");
            code == 0 && output.contains(text)
        });
    };
    let is_hardened = |group: u32| cluster.key(&format!("{group}/config")).unwrap().contains("strict_failover");
    says(&["harden", "--group", "1", "--skip", "short-lease", "--force"], "What holds for batman, Citus group 1");
    assert!(!is_hardened(0) && is_hardened(1));
    says(&["harden", "--skip", "short-lease", "--force"], "What holds for batman, Citus group 1");
    assert!(is_hardened(0));
    says(&["list", "--all-clusters", "-f", "tsv"], "\nbatman\t1\tpostgres-1\t1\t1\t");
}

#[apply(system_test)]
#[needs(Citus, NotKubernetes)]
fn clients_do_not_notice_the_switchover_of_a_worker() {
    let groups = Groups::start("citus", &[0, 1, 0, 1]);
    groups.wait_table(40, &["0 primary 0", "0 secondary 2", "1 primary 1", "1 secondary 3"]);
    groups.make_table();
    let (rows, longest) = groups.write_during(|| {
        groups.switch_over(1, 3);
        groups.wait_table(20, &["0 primary 0", "0 secondary 2", "1 primary 3", "1 secondary 1"]);
        let restart = groups.cluster.nodes[3].send("POST", "/restart", &json!({}));
        assert_eq!(restart.code, 200, "{}", restart.body);
    });
    eprintln!("{rows} rows, the longest wait took {longest:?}");
    // The coordinator's next leader keeps maintaining the table.
    groups.switch_over(0, 2);
    groups.wait_table(30, &["0 primary 2", "0 secondary 0", "1 primary 3", "1 secondary 1"]);
    let found = if groups.is_real { 2 } else { 3 };
    let count = groups.cluster.nodes[found].sql("SELECT count(*) FROM d");
    assert_eq!(count, Ok(rows.to_string()), "{}", groups.cluster.logs());
    let logins = groups.cluster.nodes[2].sql("SELECT authinfo FROM pg_catalog.pg_dist_authinfo");
    assert_eq!(logins, Ok("password=super".to_owned()));
    let mode = groups.cluster.key("0/config").unwrap();
    assert!(mode.contains("\"synchronous_mode\":\"quorum\""), "{mode}");
}

/// Python and Rust members notify each other of their changes.
fn mixed(test: &str, python: &[usize]) {
    let bin = python_bin();
    let groups = Groups::start_with(test, &[0, 1, 1], python, Some(bin.join("patroni")));
    groups.wait_table(40, &["0 primary 0", "1 primary 1", "1 secondary 2"]);
    groups.make_table();
    groups.write_during(|| {
        for (from, to) in [(1, 2), (2, 1)] {
            groups.switch_over(1, to);
            let (primary, secondary) = (format!("1 primary {to}"), format!("1 secondary {from}"));
            groups.wait_table(30, &["0 primary 0", &primary, &secondary]);
        }
    });
}

#[apply(system_test)]
#[needs(Full, Python, Citus, NotKubernetes, NotRaft)]
fn a_python_coordinator_is_notified() {
    mixed("citus-python-0", &[0]);
}

#[apply(system_test)]
#[needs(Full, Python, Citus, NotKubernetes, NotRaft)]
fn events_of_a_python_worker_are_received() {
    mixed("citus-python-1", &[1]);
}

#[apply(system_test)]
#[needs(Full, Citus, NotKubernetes)]
fn clients_are_let_go_when_the_agent_of_the_coordinator_hangs() {
    let mut groups = Groups::start("citus-hang", &[0, 1]);
    groups.wait_table(40, &["0 primary 0", "1 primary 1"]);
    // In maintenance mode nothing stops the server of a frozen agent.
    let pause = groups.cluster.nodes[0].send("PATCH", "/config", &json!({"pause": true}));
    assert_eq!(pause.code, 200, "{}", pause.body);
    let is_paused = |groups: &Groups| groups.cluster.nodes[0].get("/patroni").body.contains("\"pause\": true");
    groups.cluster.wait("the pause", 20, || is_paused(&groups));
    assert_eq!(groups.cluster.nodes[1].stop(), 0);
    groups.cluster.wait("clients to be held up", 10, || groups.holds_up("1"));
    groups.cluster.nodes[0].agent.signal("STOP");
    groups.cluster.wait("the end of the transaction", 40, || groups.holds_up("0"));
    groups.cluster.nodes[0].agent.signal("CONT");
    groups.wait_table(20, &["0 primary 0", "1 primary 1"]);
}

#[apply(system_test)]
#[needs(Citus, NotKubernetes)]
fn a_disabled_node_does_not_keep_a_worker_from_being_added() {
    let mut groups = Groups::start("citus-disabled", &[0, 1]);
    groups.wait_table(40, &["0 primary 0", "1 primary 1"]);
    groups.cluster.nodes[1].stop();
    let replace = "UPDATE pg_dist_node SET groupid = 9, nodename = 'localhost', isactive = false, metadatasynced = false \
        WHERE groupid = 1";
    groups.cluster.wait("the row", 60, || groups.holds_up("0") && groups.cluster.nodes[0].sql(replace).is_ok());
    groups.cluster.nodes[1].start();
    let count = || groups.cluster.nodes[0].sql("SELECT count(*) FROM pg_dist_node WHERE groupid = 1");
    groups.cluster.wait("the worker", 60, || count().as_deref() == Ok("1"));
}

#[apply(system_test)]
#[needs(Citus, NotKubernetes)]
fn a_database_that_is_added_to_the_list_is_created_and_follows_a_switchover() {
    let mut groups = Groups::start("citus-list", &[0, 1, 1]);
    groups.wait_table(40, &["0 primary 0", "1 primary 1", "1 secondary 2"]);
    for node in groups.cluster.nodes.iter_mut().rev() {
        let file = std::fs::read_to_string(&node.config_file).unwrap();
        let mut config: serde_json::Value = serde_json::from_str(&file).unwrap();
        config["citus"] = json!({"group": config["citus"]["group"], "databases": ["postgres", "Shop 2"]});
        std::fs::write(&node.config_file, config.to_string()).unwrap();
        node.stop();
    }
    groups.cluster.nodes.iter_mut().for_each(|node| node.start());
    groups.cluster.wait("the leaders", 90, || groups.leader(0).and(groups.leader(1)).is_some());
    let from = groups.leader(1).unwrap();
    let in_new_database = |member: usize, sql: &str| {
        let port = groups.cluster.nodes[member].pg_port;
        let login = format!("host=127.0.0.1 port={port} user=postgres password=super dbname='Shop 2'");
        let output = std::process::Command::new(pg_bin().join("psql")).args(["-XAtc", sql, &login]).output().unwrap();
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().to_owned())
    };
    let primary_port = || {
        let sql = "SELECT nodeport FROM pg_dist_node WHERE groupid = 1 AND noderole = 'primary'";
        in_new_database(0, sql)
    };
    let port = |member: usize| Some(groups.cluster.nodes[member].pg_port.to_string());
    groups.cluster.wait("the worker in the new database", 60, || primary_port() == port(from));
    groups.switch_over(1, 3 - from);
    groups.cluster.wait("its successor", 60, || primary_port() == port(3 - from));
    let logins = in_new_database(3 - from, "SELECT authinfo FROM pg_catalog.pg_dist_authinfo");
    assert_eq!(logins.as_deref(), Some("password=super"));
    groups.wait_table(30, &["0 primary 0", &format!("1 primary {}", 3 - from), &format!("1 secondary {from}")]);
}

#[apply(system_test)]
#[needs(Citus, NotKubernetes)]
fn events_come_by_either_path() {
    let groups = Groups::start("citus-paths", &[0]);
    groups.wait_table(20, &["0 primary 0"]);
    for (path, group) in [("/citus", 7), ("/mpp", 8)] {
        let event = json!({"type": "after_promote", "group": group, "leader": "x", "timeout": 5, "cooldown": 5});
        assert_eq!(groups.cluster.nodes[0].send("POST", path, &event).code, 200);
        let line = format!("\"group\":{group}");
        let is_received =
            || groups.cluster.nodes[0].log().lines().any(|l| l.contains("Discarding event") && l.contains(&line));
        groups.cluster.wait("the event to be received", 10, is_received);
    }
}

#[apply(system_test)]
#[needs(Full, Citus, NotKubernetes)]
fn clients_are_let_go_when_no_primary_comes_back() {
    let mut groups = Groups::start("citus-deadline", &[0, 1]);
    groups.wait_table(40, &["0 primary 0", "1 primary 1"]);
    let begun = Instant::now();
    assert_eq!(groups.cluster.nodes[1].stop(), 0);
    groups.cluster.wait("clients to be held up", 10, || groups.holds_up("1"));
    groups.cluster.wait("the end of the transaction", 30, || groups.holds_up("0"));
    let log = groups.cluster.nodes[0].log();
    assert!(log.contains("Rolling back transaction: group 1"), "{log}");
    assert!(begun.elapsed() >= Duration::from_secs(15), "{:?}", begun.elapsed());
    // The previous rows are restored.
    groups.wait_table(10, &["0 primary 0", "1 primary 1"]);
}

#[apply(system_test)]
#[needs(Full, Citus, NotKubernetes)]
fn the_page_shows_all_groups() {
    let mut browser = super::ui::browser::Browser::start();
    let groups = Groups::start("citus-ui", &[0, 1]);
    browser.open(&super::ui::page(&groups.cluster.nodes[0]));
    browser.see(".group[data-key='0']", "Coordinator");
    browser.see(".group[data-key='1'] .member.leader", "postgres-1");
    browser.see("#events", "postgres-1 is bootstrapping a new cluster");
    browser.see("#session", "Read-only");
    browser.check_layout("citus", "dark");
}
