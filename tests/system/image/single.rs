//! One container of the real image, run as an orchestrator would. scripts/test-image builds the image and passes its
//! name.

use super::engine::{Made, docker, run, tried, wait};
use std::path::PathBuf;
use std::process::Command;

/// Uses the embedded store, so that one container is a cluster.
const ALONE: [&str; 4] =
    ["-e", "PATRONI_RAFT_SELF_ADDR=127.0.0.1:2222", "-e", "PATRONI_RAFT_DATA_DIR=/var/lib/postgresql/raft"];

fn image() -> String {
    std::env::var("PATRONI_TEST_IMAGE").expect("`make test-image` builds the image that PATRONI_TEST_IMAGE names")
}

/// Starts a container and a volume with this name, and waits until the member is a healthy leader.
fn start(name: &str, options: &[&str]) -> Made {
    let name = format!("patroni-test-{name}-{}", std::process::id());
    let made = Made { containers: vec![name.clone()], volumes: vec![name.clone()], images: Vec::new() };
    let (volume, image) = (format!("{name}:/var/lib/postgresql"), image());
    docker(&[&["run", "-d", "--name", &name, "-v", &volume], &ALONE[..], options, &[&image]].concat());
    is_up(&name);
    made
}

fn is_up(name: &str) {
    wait(120, || {
        let health = docker(&["inspect", "-f", "{{.State.Health.Status}}", name]);
        let list = tried(&["exec", name, "patronictl", "list", "-f", "json"])?;
        if health == "healthy" && list.contains(r#""State": "running""#) && list.contains("Leader") {
            return Ok(());
        }
        Err(format!("{health}: {list}\n{}", tried(&["logs", "--tail", "30", name])?))
    });
}

#[apply(system_test)]
#[needs(Image, Docker)]
fn variables_alone_make_a_cluster_for_any_user_on_a_read_only_root() {
    let options = "--user 1000670000:0 --read-only --tmpfs /tmp --tmpfs /run --cap-drop ALL --security-opt no-new-privileges \
                   --hostname n1 -e PATRONI_SUPERUSER_PASSWORD=a -e PATRONI_REPLICATION_PASSWORD=b";
    let made = start("variables", &options.split_whitespace().collect::<Vec<_>>());
    let container = &made.containers[0];
    assert_eq!(docker(&["exec", container, "id", "-un"]), "postgres");
    assert_eq!(docker(&["exec", container, "psql", "-Atc", "SELECT current_setting('data_checksums')"]), "on");
    let list = docker(&["exec", container, "patronictl", "list"]);
    assert!(list.contains("Cluster: batman") && list.contains("| n1 "), "{list}");
}

/// A directory with a certificate and a configuration that overrides all of the image's defaults.
fn configuration() -> PathBuf {
    let folder = crate::common::scratch::directory("configuration");
    let text = "\
scope: own
name: mine
restapi: {listen: '*:8009', certfile: /etc/patroni/api.pem}
bootstrap: {initdb: [{encoding: UTF8}]}
postgresql:
  listen: 0.0.0.0:5433
  data_dir: /var/lib/postgresql/elsewhere
  authentication: {superuser: {username: postgres, password: a}, replication: {username: r, password: b}}
  parameters: {logging_collector: 'on', log_directory: /var/lib/postgresql, log_filename: server.log}
  pg_hba: [local all all trust, host all all all scram-sha-256]
";
    std::fs::write(folder.join("patroni.yml"), text).unwrap();
    let pem = folder.join("api.pem");
    let mut openssl = Command::new("openssl");
    openssl.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "2", "-subj", "/CN=mine", "-keyout"]);
    run(openssl.arg(&pem).arg("-out").arg(folder.join("cert")));
    let both = [std::fs::read(&pem).unwrap(), std::fs::read(folder.join("cert")).unwrap()].concat();
    std::fs::write(&pem, both).unwrap();
    run(Command::new("chmod").args(["-R", "a+rX"]).arg(&folder));
    folder
}

#[apply(system_test)]
#[needs(Image, Docker)]
fn a_mounted_file_applies_and_postgresql_stops_cleanly() {
    let folder = configuration();
    let made = start("file", &["-v", &format!("{}:/etc/patroni:ro", folder.display())]);
    let container = &made.containers[0];
    let list = docker(&["exec", container, "patronictl", "list"]);
    assert!(list.contains("Cluster: own") && list.contains("| mine ") && list.contains(":5433"), "{list}");
    docker(&["exec", container, "test", "-e", "/var/lib/postgresql/elsewhere/PG_VERSION"]);
    let log = folder.join("server.log");
    for stop in 1..=6 {
        docker(&["stop", "-t", "60", container]);
        docker(&["cp", &format!("{container}:/var/lib/postgresql/server.log"), log.to_str().unwrap()]);
        let text = std::fs::read_to_string(&log).unwrap();
        let last = text.lines().last().unwrap_or_default();
        assert!(last.ends_with("database system is shut down"), "stop {stop}: {last}");
        docker(&["start", container]);
        is_up(container);
    }
    std::fs::remove_dir_all(folder).unwrap();
}

#[apply(system_test)]
#[needs(Image, Docker)]
fn the_image_reports_what_it_is_and_keeps_no_packages() {
    let image = image();
    let label = |name: &str| {
        docker(&["inspect", "-f", &format!("{{{{index .Config.Labels \"org.opencontainers.image.{name}\"}}}}"), &image])
    };
    assert_eq!(label("version"), env!("CARGO_PKG_VERSION"));
    assert_eq!(label("licenses"), "MIT");
    assert!(label("title").starts_with("Patroni with PostgreSQL 1"));
    let left = "find /var/cache/apt /var/lib/apt/lists -type f | head";
    assert_eq!(docker(&["run", "--rm", &image, "sh", "-c", left]), "");
    // A missing file is reported as an error.
    let error = tried(&["run", "--rm", &image, "/etc/patroni/nothing.yml"]).unwrap_err();
    assert!(error.contains("/etc/patroni/nothing.yml does not exist"), "{error}");
    assert!(
        docker(&["run", "--rm", &image, "--version"]).starts_with(&format!("patroni {}", patroni::PATRONI_VERSION))
    );
}

#[apply(system_test)]
#[needs(Image, Docker)]
fn the_user_is_numeric_and_unusable_options_are_explained() {
    let image = image();
    let postgres = docker(&["run", "--rm", &image, "id", "-u", "postgres"]);
    assert_eq!(docker(&["inspect", "-f", "{{.Config.User}}", &image]), postgres);
    for (option, advice) in [("--user=4242:4242", "--user 4242:0"), ("--read-only", "--tmpfs /run --tmpfs /tmp")] {
        let error = tried(&["run", "--rm", option, &image]).unwrap_err();
        assert!(error.contains(advice) && !error.contains("cannot create"), "{error}");
        assert!(
            docker(&["run", "--rm", option, &image, "--version"])
                .starts_with(&format!("patroni {}", patroni::PATRONI_VERSION))
        );
    }
}
