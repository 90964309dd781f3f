//! The agent as a service: systemd notifications, signals, exit codes, log and files.

use super::harness::{Cluster, NodeOptions, as_postgres, shell, wait_for};
use serde_json::{Value, json};
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

/// The service manager's end of the socket.
struct Manager {
    socket: UnixDatagram,
    received: Vec<String>,
}

impl Manager {
    fn listen(cluster: &Cluster) -> Self {
        let path = cluster.dir.join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o777)).unwrap();
        socket.set_read_timeout(Some(Duration::from_millis(100))).unwrap();
        Self { socket, received: Vec::new() }
    }

    fn hear(&mut self) {
        let mut buffer = [0; 4096];
        while let Ok(length) = self.socket.recv(&mut buffer) {
            self.received.push(String::from_utf8(buffer[..length].to_vec()).unwrap());
        }
    }

    /// Waits for a message at index `from` or later. Returns the index after it.
    fn wait(&mut self, cluster: &Cluster, from: usize, what: &str) -> usize {
        let mut found = None;
        for _ in 0..1200 {
            self.hear();
            found = self.received.iter().skip(from).position(|message| message.starts_with(what));
            if found.is_some() {
                break;
            }
        }
        let received = &self.received;
        found.unwrap_or_else(|| panic!("no {what} in {received:?} from {from}\n{}", cluster.logs())) + from + 1
    }
}

/// Microseconds of CLOCK_MONOTONIC, as systemd compares them.
fn monotonic() -> u64 {
    let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
    u64::try_from(now.tv_sec).unwrap() * 1_000_000 + u64::try_from(now.tv_nsec).unwrap() / 1000
}

#[apply(system_test)]
#[needs(Full)]
fn an_unreachable_dcs_does_not_hold_up_the_boot() {
    let mut cluster = Cluster::new("notify-boot");
    let (mut manager, socket) = (Manager::listen(&cluster), cluster.dir.join("notify"));
    cluster.freeze_store();
    cluster.add(NodeOptions::new(0).with_env("NOTIFY_SOCKET", socket.to_str().unwrap()));
    manager.wait(&cluster, 0, "READY=1");
    assert!(!cluster.nodes[0].data_dir.exists());
    cluster.thaw_store();
}

#[apply(system_test)]
fn the_service_manager_is_notified_of_start_reload_and_stop() {
    let mut cluster = Cluster::new("notify");
    let mut manager = Manager::listen(&cluster);
    let socket = cluster.dir.join("notify");
    cluster.freeze_store();
    cluster.add(NodeOptions::new(0).with_env("NOTIFY_SOCKET", socket.to_str().unwrap()));

    // Without the DCS, the agent starts nothing and does not report readiness.
    manager.wait(&cluster, 0, "STATUS=Can not get cluster from dcs");
    std::thread::sleep(Duration::from_secs(1));
    manager.hear();
    assert!(!manager.received.iter().any(|m| m.contains("READY")), "{:?}", manager.received);
    assert!(!cluster.nodes[0].data_dir.exists());
    cluster.thaw_store();
    manager.wait(&cluster, 0, "READY=1");
    manager.wait(&cluster, 0, "STATUS=no action. I am (postgres-0), the leader with the lock");
    let postmaster = cluster.nodes[0].postmaster().unwrap();
    let (code, environment) = shell(&cluster.dir, &format!("cat /proc/{postmaster}/environ"));
    assert_eq!(code, 0, "{environment}");
    assert!(!environment.contains("NOTIFY_SOCKET"));

    // The end of a reload is reported even if the reload fails.
    let good = std::fs::read_to_string(&cluster.nodes[0].config_file).unwrap();
    for (text, line) in
        [(good.replace("\"8MB\"", "\"9MB\""), "Changed"), ("postgresql: [".to_owned(), "Exception when reloading")]
    {
        std::fs::write(&cluster.nodes[0].config_file, text).unwrap();
        let (from, before) = (manager.received.len(), monotonic());
        cluster.nodes[0].agent.signal("HUP");
        let place = manager.wait(&cluster, from, "RELOADING=1\n");
        let message = manager.received[place - 1].clone();
        let moment: u64 = message.strip_prefix("RELOADING=1\nMONOTONIC_USEC=").unwrap().trim().parse().unwrap();
        assert!((before..=monotonic()).contains(&moment), "{message}");
        manager.wait(&cluster, place, "READY=1");
        cluster.wait("the reload in the log", 10, || cluster.nodes[0].log().contains(line));
    }
    std::fs::write(&cluster.nodes[0].config_file, good).unwrap();

    // A postmaster that inherited the socket would wrongly report that the service is stopping.
    let from = manager.received.len();
    cluster.nodes[0].kill_postmaster();
    manager.wait(&cluster, from, "READY=1");
    cluster.wait("the server again", 30, || cluster.nodes[0].is_writable());

    let from = manager.received.len();
    assert_eq!(cluster.nodes[0].stop(), 0);
    let place = manager.wait(&cluster, from, "STOPPING=1");
    manager.hear();
    assert!(!manager.received[place..].iter().any(|m| m.contains("READY")), "{:?}", manager.received);
    assert!(cluster.nodes[0].postmaster().is_none());
}

#[apply(system_test)]
fn a_signal_while_the_store_is_unreachable_ends_the_start() {
    let mut cluster = Cluster::new("early");
    cluster.freeze_store();
    for signal in ["TERM", "INT"] {
        cluster.add(NodeOptions::new(cluster.nodes.len()));
        let node = cluster.nodes.last_mut().unwrap();
        wait_for("the agent to ask the store", 25, || node.log().contains("Can not get cluster from dcs"));
        node.agent.signal(signal);
        let mut code = None;
        wait_for("the agent to end", 10, || {
            code = node.agent.ended();
            code.is_some()
        });
        assert_eq!(code, Some(0));
        assert!(!node.data_dir.exists());
    }
}

#[apply(system_test)]
#[needs(Full)]
fn a_blocked_log_loses_lines_but_no_heartbeat_and_reports_it() {
    let mut cluster = Cluster::new("stuck");
    let log = json!({"log": {"level": "DEBUG", "max_queue_size": 20}});
    // Otherwise the server would block on the same pipe as the agent's log and would have to be killed.
    let own_log = json!({"postgresql": {"parameters": {"logging_collector": "on"}}});
    let index = cluster.prepare(NodeOptions::new(0).with(log).with(own_log));
    let (reader, writer) = std::io::pipe().unwrap();
    let node = &cluster.nodes[index];
    let program = cluster.dir.join("bin/patroni");
    let mut child = as_postgres(program.to_str().unwrap())
        .arg(&node.config_file)
        .current_dir(&cluster.dir)
        .stdout(writer.try_clone().unwrap())
        .stderr(writer)
        .spawn()
        .unwrap();
    // Stop reading the agent's log once it is the leader.
    let (stop, stopped) = std::sync::mpsc::channel::<()>();
    let reading = std::thread::spawn(move || {
        let (mut reader, mut buffer) = (reader, [0; 4096]);
        while stopped.try_recv().is_err() && reader.read(&mut buffer).unwrap() > 0 {}
        reader
    });
    cluster.wait_leader(40);
    stop.send(()).unwrap();
    let long = "/".to_owned() + &"x".repeat(3000);
    cluster.wait("the queue to be full", 30, || {
        node.get(&long);
        node.get("/patroni").json()["logger_records_lost"].as_u64().is_some_and(|lost| lost > 0)
    });
    let _pipe = reading.join().unwrap();
    // Longer than the lease, to show that the HA loop keeps running.
    std::thread::sleep(Duration::from_secs(22));
    assert_eq!((node.get("/primary").code, cluster.key("leader").as_deref()), (200, Some("postgres-0")));
    let status = node.get("/patroni").json();
    assert!(status["logger_queue_size"].as_u64() >= Some(20), "{status}");
    let page = node.get("/metrics").body;
    let lost = page.lines().find(|l| l.starts_with("patroni_log_records_lost_total{")).unwrap();
    assert!(!lost.ends_with(" 0"), "{lost}");
    super::harness::kill("TERM", child.id());
    let mut code = None;
    wait_for("the agent to end", 40, || {
        code = child.try_wait().unwrap();
        code.is_some()
    });
    assert_eq!(code.unwrap().code(), Some(5));
}

#[apply(system_test)]
fn files_are_where_tools_expect_them() {
    let mut cluster = Cluster::new("files");
    let logs = cluster.dir.join("data");
    let log = json!({"log": {
        "dir": logs, "file_size": 4000, "file_num": 2, "mode": 0o640, "type": "json", "dateformat": "%H:%M:%S",
        "format": ["asctime", "levelname", {"name": "logger"}, "message"], "static_fields": {"app": "patroni"},
        "loggers": {"patroni.api": "DEBUG", "patroni.__main__": "WARNING"},
    }});
    let (code, text) = shell(&cluster.dir, &format!("mkdir -p {}", logs.display()));
    assert_eq!(code, 0, "{text}");
    cluster.add(NodeOptions::new(0).with(log));
    cluster.wait_leader(40);
    cluster.add(NodeOptions::new(1));
    cluster.wait_streaming(1, 60);

    for (node, standby) in [(0, false), (1, true)] {
        let data = &cluster.nodes[node].data_dir;
        for name in [
            "postgresql.conf",
            "postgresql.conf.backup",
            "postgresql.base.conf",
            "postgresql.base.conf.backup",
            "pg_hba.conf",
            "pg_hba.conf.backup",
            "pg_ident.conf",
            "pg_ident.conf.backup",
        ] {
            assert!(data.join(name).is_file(), "{name} of postgres-{node}");
        }
        assert_eq!(data.join("standby.signal").exists(), standby);
        cluster.wait("the cache of the dynamic configuration", 10, || {
            let text = std::fs::read_to_string(data.join("patroni.dynamic.json")).unwrap_or_default();
            serde_json::from_str::<Value>(&text).is_ok_and(|cached| cached["loop_wait"] == json!(2))
        });
    }
    let pgpass = cluster.dir.join("pgpass-postgres-1");
    assert_eq!(std::fs::metadata(&pgpass).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(std::fs::read_to_string(&pgpass).unwrap().ends_with(":replicator:rep\n"));

    let mut newest = String::new();
    cluster.wait("a log that was rotated, with requests", 30, || {
        cluster.nodes[0].get("/replica?to-fill-the-log");
        // The file is briefly missing during a rotation.
        newest = std::fs::read_to_string(logs.join("patroni.log.1")).unwrap_or_default();
        logs.join("patroni.log.2").exists() && newest.matches("GET /replica?to-fill-the-log").count() > 5
    });
    assert!(newest.len() <= 4000, "{}", newest.len());
    assert_eq!(std::fs::metadata(logs.join("patroni.log.1")).unwrap().permissions().mode() & 0o777, 0o640);
    assert!(!logs.join("patroni.log.3").exists());
    for line in newest.lines() {
        let entry: Value = serde_json::from_str(line).unwrap();
        let keys: Vec<&str> = entry.as_object().unwrap().keys().map(String::as_str).collect();
        assert_eq!(keys[..5], ["asctime", "levelname", "logger", "message", "app"], "{line}");
        assert_eq!((entry["asctime"].as_str().unwrap().len(), &entry["app"]), (8, &json!("patroni")));
        let (level, logger) = (entry["levelname"].as_str().unwrap(), entry["logger"].as_str().unwrap());
        assert!(level != "DEBUG" || logger.starts_with("patroni.api"), "{line}");
        assert!(level != "INFO" || logger != "patroni.__main__", "{line}");
    }
}

#[apply(system_test)]
fn versions_are_reported() {
    let cluster = Cluster::new("version");
    let ask = |arguments: &str| shell(&cluster.dir, &format!("{}/bin/{arguments}", cluster.dir.display()));
    assert_eq!(ask("patroni --version"), (0, "patroni 5.0.0\n".to_owned()));
    assert_eq!(ask("patronictl version 2>/dev/null"), (0, "patronictl version 5.0.0\n".to_owned()));
}

#[apply(system_test)]
#[needs(Root)]
fn root_may_not_run_a_server() {
    let mut cluster = Cluster::new("root");
    cluster.uses_template = false;
    let index = cluster.prepare(NodeOptions::new(0));
    let node = &cluster.nodes[index];
    let output = std::process::Command::new("timeout")
        .arg("60")
        .arg(cluster.dir.join("bin/patroni"))
        .arg(&node.config_file)
        .env("KUBECONFIG", cluster.dir.join("kubeconfig"))
        .current_dir(&cluster.dir)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{text}");
    assert!(text.contains("cannot be run as root"), "{text}");
    assert_eq!(cluster.key("initialize").as_deref(), Some(""), "the next one may begin");
}

#[apply(system_test)]
fn systemd_accepts_the_units() {
    let deploy = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy");
    for name in ["systemd/patroni.service", "debian/units/patroni.service", "debian/units/patroni@.service"] {
        let unit = std::fs::read_to_string(deploy.join(name)).unwrap();
        // Debian 12 has systemd 252, which does not know notify-reload.
        for line in ["Type=notify", "KillMode=process", "ExecReload=/bin/kill -s HUP $MAINPID"] {
            assert!(unit.lines().any(|l| l == line), "{name}: {line}");
        }
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join(name.rsplit('/').next().unwrap());
        let program = format!("ExecStart={}", env!("CARGO_BIN_EXE_patroni"));
        let unit =
            unit.replace("ExecStart=/usr/local/bin/patroni", &program).replace("ExecStart=/usr/bin/patroni", &program);
        std::fs::write(&file, unit).unwrap();
        let output =
            std::process::Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&file).output().unwrap();
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() && !stderr.contains("patroni"), "{name}: {stderr}");
    }
}
