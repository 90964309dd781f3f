//! The loss of the primary's whole site: two members in `east`, two in `west` and a voter in a third, on the embedded
//! store with short leases. A round trip between two sites takes 10 ms.

use super::client::{PORT, Way};
use super::cluster::{API_PORT, Mode, SCOPE, call, name};
use super::net::{Cut, Network, STORE_PORT, address};
use super::record::{Moment, Record};
use super::workload::{self, Load, Pace, Ways};
use super::{checker, links};
use crate::cluster::harness::http;
use crate::common::process::{self, Program, as_postgres, give_to_postgres, pg_bin};
use crate::common::signal::kill_all;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const SITES: [(&str, [usize; 2]); 2] = [("east", [0, 1]), ("west", [2, 3])];
const VOTER: usize = 4;
/// Between a site and the hub.
const DELAY: Duration = Duration::from_micros(2500);

#[derive(Clone, Copy, Debug)]
enum Loss {
    Killed,
    /// The site's members still reach each other, and the clients reach them.
    CutOff,
}

struct Sites {
    network: Network,
    dir: PathBuf,
    agents: Vec<Option<Program>>,
}

impl Sites {
    fn start() -> Self {
        let network = Network::new(VOTER + 1);
        let all = SITES.iter().map(|(site, nodes)| (*site, &nodes[..])).chain([("north", &[VOTER][..])]);
        all.for_each(|(site, nodes)| links::make_site(site, nodes, DELAY).unwrap());
        let dir = crate::common::scratch::directory("sites");
        crate::common::scratch::link_programs(&dir);
        let mut sites = Self { network, dir, agents: (0..=VOTER).map(|_| None).collect() };
        for node in 0..=VOTER {
            std::fs::create_dir(sites.home(node)).unwrap();
            std::fs::write(sites.home(node).join("patroni.yml"), sites.config(node).to_string()).unwrap();
            give_to_postgres(&sites.home(node));
            sites.start_agent(node);
        }
        sites
    }

    fn home(&self, node: usize) -> PathBuf {
        self.dir.join(name(node))
    }

    fn config(&self, node: usize) -> Value {
        let (home, at) = (self.home(node), |node: usize, port: u16| format!("{}:{port}", address(node)));
        let partners: Vec<String> = (0..=VOTER).filter(|n| *n != node).map(|n| at(n, STORE_PORT)).collect();
        let raft =
            json!({"self_addr": at(node, STORE_PORT), "partner_addrs": partners, "password": "raft", "data_dir": home});
        let Some((site, _)) = SITES.get(node / 2) else { return json!({"raft": raft}) };
        let ttl: u64 = std::env::var("PATRONI_FAULTS_TTL").map_or(6, |text| text.parse().unwrap());
        json!({
            "scope": SCOPE, "name": name(node), "site": site, "raft": raft,
            "restapi": {"listen": at(node, API_PORT), "connect_address": at(node, API_PORT)},
            "bootstrap": {
                "dcs": {
                    "short_leases": true, "ttl": ttl, "loop_wait": 1, "retry_timeout": (ttl - 1) / 2,
                    "synchronous_mode": "quorum", "synchronous_cross_site": "prefer_remote",
                    "postgresql": {"use_pg_rewind": true, "remove_data_directory_on_rewind_failure": true},
                },
                "initdb": ["data-checksums"],
            },
            "postgresql": {
                "listen": at(node, PORT), "connect_address": at(node, PORT),
                "data_dir": home.join("data"), "bin_dir": pg_bin(), "pgpass": home.join("pgpass"),
                "authentication": {
                    "superuser": {"username": "postgres", "password": "super"},
                    "replication": {"username": "replicator", "password": "rep"},
                },
                "parameters": {"unix_socket_directories": home, "shared_buffers": "16MB", "fsync": "off"},
                "pg_hba": ["local all all trust", "host replication replicator all md5", "host all all all md5"],
            },
        })
    }

    fn start_agent(&mut self, node: usize) {
        let program = self.dir.join(if node == VOTER { "patroni_raft_controller" } else { "patroni" });
        let (mut command, log) = (as_postgres(program.to_str().unwrap()), self.home(node).join("log"));
        command.arg("patroni.yml").current_dir(self.home(node));
        self.agents[node] = Some(self.network.within(node, || Program::start(command, &log)));
    }

    fn kill(&mut self, nodes: &[usize]) {
        let pids = |network: &Network| nodes.iter().flat_map(|node| network.pids(*node)).collect::<Vec<_>>();
        // Without the stop, a guard could release the leader key before it is killed.
        kill_all("STOP", &pids(&self.network));
        for _ in 0..3 {
            kill_all("KILL", &pids(&self.network));
        }
        nodes.iter().for_each(|node| self.agents[*node] = None);
    }

    fn ways(&self, node: usize) -> Ways {
        Ways { network: Way::Address(address(node)), socket: Way::Socket(self.home(node)) }
    }

    fn ctl(&self, arguments: &[&str]) -> String {
        let mut command = as_postgres(self.dir.join("patronictl").to_str().unwrap());
        command.args(["-c", "patroni.yml"]).args(arguments).current_dir(self.home(0));
        process::run(command).1
    }

    fn wait<T>(&self, what: &str, mut find: impl FnMut() -> Option<T>) -> T {
        let end = process::deadline(120);
        loop {
            if let Some(found) = find() {
                return found;
            }
            assert!(Instant::now() < end, "waited too long for {what}\n{}", self.logs());
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Waits until all standbys stream and commits wait for the other site in this mode. Returns the primary.
    fn wait_protected(&self, mode: Mode) -> usize {
        self.wait("commits to wait for the other site", || {
            let leader = (0..VOTER).find(|node| call(*node, API_PORT, "GET", "/patroni", None)["role"] == "primary")?;
            let view = call(leader, API_PORT, "GET", "/cluster", None);
            let members = view["members"].as_array()?;
            let follows = |it: &&Value| it["state"] == "streaming" && it["timeline"] == members[leader]["timeline"];
            let (role, count) = if mode == Mode::Quorum { ("quorum_standby", 2) } else { ("sync_standby", 1) };
            let chosen: Vec<&Value> = members.iter().filter(|member| member["role"] == role).collect();
            let is_remote = chosen.len() == count && chosen.iter().all(|it| it["site"] != SITES[leader / 2].0);
            let at = (address(leader), API_PORT).into();
            let metrics = http::request_at(at, "GET", "/metrics", None, Duration::from_secs(5))?.body;
            let is_set = |line: &str| line.starts_with("patroni_commits_cross_sites{") && line.ends_with(" 1");
            (members.len() == 4
                && members.iter().filter(follows).count() == 3
                && is_remote
                && metrics.lines().any(is_set))
            .then_some(leader)
        })
    }

    fn lose_site(&mut self, record: &Record, mode: Mode, loss: Loss) {
        let change = json!({"synchronous_mode": mode.setting()});
        self.wait("the mode", || call(0, API_PORT, "PATCH", "/config", Some(&change)).is_object().then_some(()));
        let began = record.now();
        self.wait("writes", || (record.done_since(began).len() > 100).then_some(()));
        let (site, nodes) = self.wait("a forecast without loss", || {
            let (site, nodes) = SITES[self.wait_protected(mode) / 2];
            let report: Value = serde_json::from_str(&self.ctl(&["explain", "-f", "json"])).ok()?;
            let text = report["sites"].as_array()?.iter().find(|it| it["site"] == site)?["text"].to_string();
            let parts = ["would keep its majority: 3 of 5", "would take over", "No acknowledged commit would be lost"];
            parts.iter().all(|part| text.contains(part)).then_some((site, nodes))
        });

        let lost_at = record.now();
        match loss {
            Loss::Killed => self.kill(&nodes),
            Loss::CutOff => nodes.into_iter().for_each(|node| self.network.cut(node, Cut::Beyond(nodes))),
        }
        self.wait("writes in the other site", || {
            let elsewhere = record.done_since(lost_at).into_iter().filter(|it| !nodes.contains(&it.accepted.by.node));
            (elsewhere.count() > 100).then_some(())
        });
        let outage = checker::outage(&record.done_since(began), lost_at, record.now());
        eprintln!("{mode:?}, {site} {loss:?}: no writes for {outage:.1?}");
        for node in nodes {
            match loss {
                Loss::Killed => self.start_agent(node),
                Loss::CutOff => self.network.heal(node),
            }
        }

        let leader = self.wait_protected(mode);
        let done = record.done_since(Moment::ZERO);
        let found = self.wait("the rows", || workload::found(&self.ways(leader).socket));
        assert_eq!(checker::lost(&done, &found), [], "{}", self.logs());
        assert_eq!(checker::overlaps(&record.accepted_since(Moment::ZERO)), [], "{}", self.logs());
    }

    fn logs(&self) -> String {
        let tail = |node| format!("--- {} ---\n{}\n", name(node), process::tail(&self.home(node).join("log"), 80));
        (0..=VOTER).map(tail).collect()
    }
}

impl Drop for Sites {
    fn drop(&mut self) {
        self.kill(&[0, 1, 2, 3, VOTER]);
        process::check_invariants((0..VOTER).map(|node| self.home(node).join("log")));
        if std::env::var_os("PATRONI_TEST_KEEP").is_none() {
            std::fs::remove_dir_all(&self.dir).ok();
        }
    }
}

#[apply(system_test)]
#[needs(Network, Tap)]
#[real_time]
fn the_loss_of_the_primarys_site_loses_no_commit() {
    let mut sites = Sites::start();
    let leader = sites.wait_protected(Mode::Quorum);
    workload::prepare(&sites.ways(leader).socket);
    let record = Record::new();
    let _load = Load::start((0..VOTER).map(|node| sites.ways(node)).collect(), 4, Pace::FAST, &record);
    let cases = [
        (Mode::Quorum, Loss::CutOff),
        (Mode::Synchronous, Loss::Killed),
        (Mode::Synchronous, Loss::CutOff),
        (Mode::Quorum, Loss::Killed),
    ];
    let count = if crate::runner::is_full() { cases.len() } else { 2 };
    for (mode, loss) in cases.into_iter().take(count) {
        sites.lose_site(&record, mode, loss);
    }

    let mode = cases[count - 1].0;
    assert!(sites.ctl(&["switchover", "--site", "south", "--force"]).contains("Site south does not exist"));
    let (other, nodes) = SITES[1 - sites.wait_protected(mode) / 2];
    sites.wait("a switchover to the other site", || {
        nodes.contains(&sites.wait_protected(mode)).then_some(()).or_else(|| {
            sites.ctl(&["switchover", "--site", other, "--force"]);
            None
        })
    });
    let listed = sites.ctl(&["list", "--site", other]);
    assert!((0..VOTER).all(|node| listed.contains(&name(node)) == nodes.contains(&node)), "{listed}");
    sites.wait("doctor to approve of the layout", || {
        let report = sites.ctl(&["doctor"]);
        (report.contains("OK        site votes") && report.contains("OK        site commits")).then_some(())
    });
    sites.wait("the metric to approve of the voters", || {
        let page =
            http::request_at((address(0), API_PORT).into(), "GET", "/metrics", None, Duration::from_secs(5))?.body;
        page.lines().any(|it| it.starts_with("patroni_raft_depends_on_one_site{") && it.ends_with(" 0")).then_some(())
    });
}
