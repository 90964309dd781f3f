//! compose/compose.yml, built from the working tree. Containers are killed, removed, disconnected and added.

use super::engine::{Made, base, docker, programs, root, run, tried, wait};
use super::load::{Outcome, ask, during};
use std::net::TcpListener;
use std::path::PathBuf;
use std::process::Command;

/// A demo with its own names and ports.
struct Demo {
    name: String,
    ports: [u16; 3],
    bases: [String; 2],
    _made: Made,
}

impl Demo {
    /// Builds the images from the local binaries and starts the three members.
    fn start() -> Self {
        let name = format!("patroni-test-{}", std::process::id());
        let [host, built] = ["host", "built"].map(|kind| format!("{name}-{kind}"));
        let agent = format!("{name}-agent");
        let images = vec![host.clone(), built.clone(), name.clone(), format!("{name}-demo-around"), agent.clone()];
        let made = Made { containers: Vec::new(), volumes: Vec::new(), images };
        base("host", &host, &[]);
        base("rust", &built, &[&host, programs().to_str().unwrap()]);
        // Build and tag the `agent` stage separately, so that it can be removed by name.
        let rust = format!("RUST={built}");
        docker(&["build", "-q", "--build-arg", &rust, "--target", "agent", "-t", &agent, root().to_str().unwrap()]);
        let listeners = [0; 3].map(|_| TcpListener::bind("127.0.0.1:0").unwrap());
        let ports = listeners.map(|listener| listener.local_addr().unwrap().port());
        let demo = Self { name, ports, bases: [host, built], _made: made };
        demo.compose(&["up", "--build", "-d"]);
        demo.wait_healthy(3);
        demo
    }

    fn compose(&self, arguments: &[&str]) -> String {
        // Compose 2 is a docker subcommand; Compose 1 is a separate program.
        let mut command = if tried(&["compose", "version"]).is_ok() {
            let mut command = Command::new("docker");
            command.arg("compose");
            command
        } else {
            Command::new("docker-compose")
        };
        let file: PathBuf = root().join("compose/compose.yml");
        command.args(["-p", &self.name, "-f"]).arg(file).args(arguments);
        command.env("DEMO", &self.name).env("IMAGE", &self.name);
        command.env("DEBIAN", &self.bases[0]).env("RUST", &self.bases[1]);
        for (variable, port) in ["PRIMARY_PORT", "REPLICA_PORT", "STATS_PORT"].into_iter().zip(self.ports) {
            command.env(variable, port.to_string());
        }
        run(&mut command)
    }

    /// Name, role and state of each member.
    fn members(&self) -> Result<Vec<[String; 3]>, String> {
        let ask = |n| tried(&["exec", &format!("{}-patroni{n}", self.name), "patronictl", "list", "-f", "json"]);
        let list = ask(1).or_else(|_| ask(2))?;
        let list: Vec<serde_json::Value> = serde_json::from_str(&list).map_err(|error| error.to_string())?;
        let text = |member: &serde_json::Value, key: &str| member[key].as_str().unwrap_or_default().to_owned();
        Ok(list.iter().map(|member| ["Member", "Role", "State"].map(|key| text(member, key))).collect())
    }

    /// Waits for `count` members: one leader and streaming replicas.
    fn wait_healthy(&self, count: usize) {
        wait(150, || {
            let members = self.members()?;
            let states = |role: &str, state: &str| members.iter().filter(|m| m[1] == role && m[2] == state).count();
            let is_healthy = states("Leader", "running") == 1 && states("Quorum Standby", "streaming") == count - 1;
            if is_healthy { Ok(()) } else { Err(format!("{members:?}")) }
        });
    }

    /// The container of the leader.
    fn leader(&self) -> String {
        let leader = wait(60, || {
            let members = self.members()?;
            members.into_iter().find(|member| member[1] == "Leader").ok_or_else(|| "no leader".to_owned())
        });
        format!("{}-{}", self.name, leader[0])
    }

    /// Runs a docker command as a fault while clients write through port 5000.
    fn suffers(&self, seconds: u64, what: &str) -> Outcome {
        let outcome = during(self.ports[0], seconds, || {
            docker(&what.split(' ').collect::<Vec<_>>());
        });
        println!(
            "| {} | {:.1} | {} of {} |",
            what.replace(&self.name, "demo"),
            outcome.away.as_secs_f64(),
            outcome.lost,
            outcome.acknowledged
        );
        assert_eq!(outcome.lost, 0, "{what}");
        assert!(outcome.acknowledged > 100, "{what}: {} rows", outcome.acknowledged);
        outcome
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for container in
                docker(&["ps", "-aq", "--filter", &format!("label=com.docker.compose.project={}", self.name)]).lines()
            {
                // The agent and PostgreSQL log to standard error.
                let Ok(output) = Command::new("docker").args(["logs", container]).output() else { continue };
                let log = String::from_utf8_lossy(&output.stderr);
                let lines: Vec<&str> = log.lines().filter(|line| !line.contains("no action")).collect();
                println!("--- {container} ---\n{}", lines[lines.len().saturating_sub(120)..].join("\n"));
            }
        }
        self.compose(&["down", "-v", "--remove-orphans"]);
    }
}

#[apply(system_test)]
#[needs(Docker)]
#[real_time]
fn a_killed_leader_is_replaced_and_a_new_member_can_lead() {
    let demo = Demo::start();
    let leader = demo.leader();
    // Without short leases it would take 20 s.
    let away = demo.suffers(14, &format!("kill {leader}")).away.as_secs();
    assert!(away < 12, "{away} s");
    assert_ne!(demo.leader(), leader);
    docker(&["start", &leader]);
    demo.wait_healthy(3);

    demo.compose(&["up", "-d", "--no-recreate", "--scale", "more=1"]);
    demo.wait_healthy(4);
    let members = demo.members().unwrap();
    let joined = &members.iter().find(|member| !member[0].starts_with("patroni")).unwrap()[0];
    let address = docker(&["exec", joined, "hostname", "-i"]);
    let output = docker(&["exec", joined, "patronictl", "--strict", "switchover", "--candidate", joined, "--force"]);
    assert!(output.contains("Successfully switched over"), "{output}");
    wait(60, || match ask(demo.ports[0], "SELECT host(inet_server_addr())")? {
        server if server == address => Ok(()),
        server => Err(format!("port 5000 leads to {server}, not to {address}")),
    });
}

#[apply(system_test)]
#[needs(Image, Docker)]
fn no_container_fault_loses_a_row() {
    let demo = Demo::start();
    let network = format!("{}_default", demo.name);
    for what in ["kill", "rm -f", "stop", "pause", "network disconnect"] {
        let leader = demo.leader();
        let place = if what.starts_with("network") { format!("{network} ") } else { String::new() };
        let away = demo.suffers(15, &format!("{what} {place}{leader}")).away;
        assert!(away.as_secs() < 12, "{what}: {away:?}");
        match what {
            "kill" | "stop" => docker(&["start", &leader]),
            "pause" => docker(&["unpause", &leader]),
            "network disconnect" => docker(&["network", "connect", &network, &leader]),
            _ => demo.compose(&["up", "-d"]),
        };
        demo.wait_healthy(3);
    }
    let around = docker(&["ps", "--format", "{{.Names}}", "--filter", &format!("name={}.(etcd|haproxy)", demo.name)]);
    assert_eq!(around.lines().count(), 4, "{around}");
    for container in around.lines() {
        assert!(demo.suffers(12, &format!("restart -s KILL {container}")).away.as_secs() < 10, "{container}");
    }
}
