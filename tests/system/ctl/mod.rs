//! `patronictl` as a process on a real etcd, compared with Python's results in `tests/system/ctl/scenarios.json`.
//!
//! If Python Patroni 4.1 is installed, every eighth scenario is also run with Python's patronictl, which takes a second
//! each. `UPDATE_GOLDEN=1` runs all of them and rewrites the file.

mod fixture;
mod groups;
mod query;
mod scenarios;
mod terminal;
mod tls;

use crate::common::etcd::{Etcd, local_url};
use crate::common::{installed, process};
use fixture::{Fixture, Scenario, scenario};
use serde_json::{Map, Value, json};
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use terminal::Session;

const OURS: &str = env!("CARGO_BIN_EXE_patronictl");

/// Python's results, by area.
fn golden() -> Map<String, Value> {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/ctl/scenarios.json");
    let text = std::fs::read_to_string(path).unwrap_or_else(|_| "{}".to_owned());
    serde_json::from_str(&text).unwrap()
}

/// Runs the scenarios with our patronictl, and with Python's if it is available.
fn compare(fixture: &Fixture, area: &str, scenarios: &[Scenario]) {
    let python_patroni = installed::python_4().map(|bin| bin.join("patronictl").display().to_string());
    let files = || {
        let dir = fixture.dir.path();
        let write = |name: &str, text: &str| {
            std::fs::write(dir.join(name), text).unwrap();
            std::fs::set_permissions(dir.join(name), std::fs::Permissions::from_mode(0o755)).unwrap();
        };
        write("ctl.yml", "scope: batman\n");
        write("bad.yml", "scope: [batman\n");
        write("empty.yml", "");
        write("other.yml", "scope: batman\nnamespace: /other\nctl: {insecure: true}\n");
        for folder in ["xdg/patroni", "home/.config/patroni", "folder"] {
            std::fs::create_dir_all(dir.join(folder)).unwrap();
            write(&format!("{folder}/patronictl.yaml"), "scope: batman\n");
        }
        write("folder/10.yml", "scope: batman\n");
        write("patch.yml", "ttl: 25\npostgresql:\n  parameters:\n    a: null\n    work_mem: 4MB\n");
        write("shorter", "#!/bin/sh\nsed -i 's/ttl: 30/ttl: 20/' \"$1\"\n");
        write("fails", "#!/bin/sh\nexit 3\n");
        let rival = format!("#!/bin/sh\nsed -i 's/ttl: 30/ttl: 20/' \"$1\"\n{}\n", fixture.rival("config", "{}"));
        write("rival", &rival);
        write("q.sql", "select 1 as one;\n");
    };
    let known = golden();
    let empty = Vec::new();
    let known = known.get(area).and_then(Value::as_array).unwrap_or(&empty);
    let mut written = Vec::new();
    let mut wrong = Vec::new();
    for (index, scenario) in scenarios.iter().enumerate() {
        files();
        let asked = index % 8 == 0 || std::env::var_os("UPDATE_GOLDEN").is_some();
        let wanted = match python_patroni.as_ref().filter(|_| asked) {
            Some(program) => {
                let wanted = fixture.perform(program, scenario);
                files();
                Some(wanted)
            }
            None => None,
        };
        let kept = known.get(index).cloned().unwrap_or_default();
        if std::env::var_os("UPDATE_GOLDEN").is_none()
            && let Some(wanted) = wanted.as_ref().filter(|wanted| **wanted != kept)
        {
            wrong.push(format!("scenarios.json differs from Python Patroni:\n{wanted:#}\n{kept:#}"));
        }
        let wanted = wanted.unwrap_or(kept);
        let mut ours = fixture.perform(OURS, scenario);
        if ["list", "topology", "edit-config"].iter().any(|command| scenario.arguments.starts_with(command)) {
            // Ours also queries busy members for their progress, and the leader for its version of PostgreSQL.
            ours["requests"].as_array_mut().unwrap().retain(|r| !r.as_str().unwrap().contains(": GET /patroni "));
        }
        if scenario.arguments.contains("mote-cluster") {
            // Ours also asks the leader to check the remote servers.
            ours["requests"].as_array_mut().unwrap().retain(|r| !r.as_str().unwrap().contains(": POST /probe "));
        }
        if let Some(output) = ours["output"].as_str() {
            let own = format!("patronictl version {}\n", patroni::PATRONI_VERSION);
            ours["output"] = output.replace(&own, "patronictl version 4.1.6\n").into();
        }
        if let Some(difference) = difference(&wanted, &ours) {
            wrong.push(format!("{} < {:?}: {difference}", scenario.arguments, scenario.input));
        }
        written.push(wanted);
    }
    if std::env::var_os("UPDATE_GOLDEN").is_some() && python_patroni.is_some() {
        let one_at_a_time = std::fs::File::open(env!("CARGO_MANIFEST_DIR")).unwrap();
        one_at_a_time.lock().unwrap();
        let mut all = golden();
        all.insert(area.to_owned(), json!(written));
        all.sort_keys();
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/ctl/scenarios.json");
        std::fs::write(path, format!("{:#}\n", Value::Object(all))).unwrap();
    }
    assert!(wrong.is_empty(), "{} of {} scenarios:\n{}", wrong.len(), scenarios.len(), wrong.join("\n"));
}

fn difference(wanted: &Value, ours: &Value) -> Option<String> {
    for part in ["arguments", "code", "output", "requests", "changed"] {
        if wanted[part] != ours[part] {
            return Some(format!(
                "{part}\n--- Python Patroni\n{}\n--- ours\n{}",
                shown(&wanted[part]),
                shown(&ours[part])
            ));
        }
    }
    // Where Python prints a traceback, ours prints a one-line error.
    let complains = ours["errors"].as_array().is_some_and(|lines| lines.iter().any(|l| l != "")) || ours["code"] == 0;
    let same = if wanted["errors"] == true { complains } else { wanted["errors"] == ours["errors"] };
    (!same).then(|| format!("errors\n--- Python Patroni\n{:#}\n--- ours\n{:#}", wanted["errors"], ours["errors"]))
}

fn shown(value: &Value) -> String {
    value.as_str().map_or_else(|| format!("{value:#}"), str::to_owned)
}

#[apply(system_test)]
fn reading_commands_match_python_patroni() {
    let fixture = Fixture::set();
    compare(&fixture, "reading", &scenarios::reading());
}

#[apply(system_test)]
fn arguments_are_taken_as_in_python_patroni() {
    let fixture = Fixture::set();
    compare(&fixture, "arguments", &scenarios::arguments());
}

#[apply(system_test)]
fn members_are_treated_as_in_python_patroni() {
    let fixture = Fixture::set();
    compare(&fixture, "members", &scenarios::members());
}

#[apply(system_test)]
fn clusters_are_treated_as_in_python_patroni() {
    let fixture = Fixture::set();
    compare(&fixture, "cluster", &scenarios::cluster());
}

#[apply(system_test)]
#[needs(Full)]
fn groups_of_citus_are_treated_as_in_python_patroni() {
    let fixture = Fixture::set();
    compare(&fixture, "groups", &groups::scenarios());
}

#[apply(system_test)]
fn the_configuration_is_edited_as_in_python_patroni() {
    let fixture = Fixture::set();
    compare(&fixture, "editing", &scenarios::editing());
}

#[apply(system_test)]
fn queries_give_the_same_rows_as_python_patroni() {
    let mut fixture = Fixture::set();
    let server = query::Server::start();
    fixture.pg_port = server.port;
    compare(&fixture, "query", &query::scenarios());
    query::several(&fixture, OURS);
    query::watching(&fixture, OURS);
}

#[apply(system_test)]
fn a_list_is_repeated_until_ctrl_c() {
    let fixture = Fixture::set();
    for options in ["-w 0.2", "--watch=0.2"] {
        let scenario = scenario(&format!("list batman -f tsv {options}"));
        fixture.fill(&scenario);
        let mut child = fixture.command(OURS, &scenario).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let heads = lines.take(9).filter(|l| l.as_ref().unwrap().starts_with("Cluster\tMember")).count();
        assert_eq!(heads, 3);
        let pid = rustix::process::Pid::from_child(&child);
        rustix::process::kill_process(pid, rustix::process::Signal::INT).unwrap();
        let output = child.wait_with_output().unwrap();
        assert_eq!((output.status.code(), String::from_utf8_lossy(&output.stderr).trim()), (Some(1), "Aborted!"));
    }
    let wrong = fixture.perform(OURS, &scenario("list batman -w -1"));
    assert_eq!(wrong["code"], 2, "{wrong}");
}

#[apply(system_test)]
fn members_are_called_with_certificates_and_password() {
    let fixture = Fixture::set();
    let dir = fixture.dir.path();
    tls::certificate(dir, "ours");
    tls::certificate(dir, "foreign");
    let ask = |port: u16, host: &str, arguments: &str, variables: &[(&str, &str)]| {
        let a = fixture::member("a", json!({"role": "primary", "api_url": format!("https://{host}:{port}/patroni")}));
        let mut scenario = scenario(arguments).with("members/a", &a).without("members/b");
        for (name, value) in variables {
            scenario = scenario.env(name, value);
        }
        let done = fixture.perform(OURS, &scenario);
        (done["code"].as_i64().unwrap(), done["output"].as_str().unwrap().to_owned())
    };
    let paused = (0, "Success: cluster management is paused\n".to_owned());
    let refused = (1, String::new());
    let (ca, certificate) = (("PATRONI_CTL_CACERT", "DIR/ours.crt"), ("PATRONI_CTL_CERTFILE", "DIR/ours.crt"));
    let (key, locked) = (("PATRONI_CTL_KEYFILE", "DIR/ours.key"), ("PATRONI_CTL_KEYFILE", "DIR/ours.locked"));
    let password = ("PATRONI_CTL_KEYFILE_PASSWORD", "secret");

    let (port, requests) = tls::serve(dir, true);
    assert_eq!(ask(port, "127.0.0.1", "pause batman", &[ca, certificate, key]), paused);
    assert_eq!(ask(port, "127.0.0.1", "pause batman", &[ca, certificate, locked, password]), paused);
    assert_eq!(ask(port, "127.0.0.1", "pause batman", &[ca, certificate, locked]), refused);
    assert_eq!(ask(port, "127.0.0.1", "pause batman", &[ca]), refused, "no client certificate");
    assert_eq!(ask(port, "127.0.0.1", "-k pause batman", &[]), refused, "no client certificate");
    let foreign = [ca, ("PATRONI_CTL_CERTFILE", "DIR/foreign.crt"), ("PATRONI_CTL_KEYFILE", "DIR/foreign.key")];
    assert_eq!(ask(port, "127.0.0.1", "pause batman", &foreign), refused, "an unknown client");
    assert!(requests.try_iter().all(|head| !head.contains("authorization")));
    let user = [("PATRONI_CTL_USERNAME", "u"), ("PATRONI_CTL_PASSWORD", "p")];
    assert_eq!(ask(port, "127.0.0.1", "pause batman", &[&[ca, certificate, key], &user[..]].concat()), paused);
    assert!(requests.recv().unwrap().contains("authorization: basic dtpw"), "the header, in lower case");

    // With a client certificate, --insecure skips only the host name check. Without one, it skips all checks.
    assert_eq!(ask(port, "127.0.0.2", "pause batman", &[ca, certificate, key]), refused, "another name");
    assert_eq!(ask(port, "127.0.0.2", "-k pause batman", &[ca, certificate, key]), paused);
    let distrust = ("PATRONI_CTL_CACERT", "DIR/foreign.crt");
    assert_eq!(ask(port, "127.0.0.1", "-k pause batman", &[distrust, certificate, key]), refused);
    let (port, _requests) = tls::serve(dir, false);
    assert_eq!(ask(port, "127.0.0.1", "pause batman", &[distrust]), refused);
    assert_eq!(ask(port, "127.0.0.1", "pause batman", &[]), refused);
    assert_eq!(ask(port, "127.0.0.2", "--insecure pause batman", &[]), paused);
    assert_eq!(ask(port, "127.0.0.2", "pause batman", &[("PATRONI_CTL_INSECURE", "on")]), paused);
}

#[apply(system_test)]
fn an_etcd_without_its_quorum_is_not_believed() {
    let dir = tempfile::Builder::new().prefix("patroni-test-ctl").tempdir().unwrap();
    let ports = process::free_ports(4);
    let peers = [local_url(ports[2]), local_url(ports[3])];
    let [_one, two] = [0, 1].map(|index| {
        let dir = dir.path().join(index.to_string());
        std::fs::create_dir(&dir).unwrap();
        Etcd::member(&dir, &local_url(ports[index]), &peers, index).start()
    });
    let control = |arguments: &[&str]| {
        let endpoint = format!("127.0.0.1:{}", ports[0]);
        let output =
            Command::new("etcdctl").env("ETCDCTL_API", "3").args(["--endpoints", &endpoint]).args(arguments).output();
        output.map(|o| String::from_utf8_lossy(&o.stdout).into_owned()).unwrap_or_default()
    };
    let key = "/service/batman/initialize";
    let written = (0..40).any(|_| control(&["put", key, "7123456789012345678"]).contains("OK"));
    let list = || {
        let mut command = Command::new(OURS);
        command.env("PATRONI_ETCD3_HOST", format!("127.0.0.1:{}", ports[0])).env("PATRONI_RETRY_TIMEOUT", "3");
        command.env("HOME", dir.path()).args(["list", "batman"]).output().unwrap()
    };
    // The servers may be electing a leader.
    let before = (0..20).map(|_| list()).find(|output| output.status.success()).unwrap();
    drop(two);
    let stale = control(&["get", "--consistency=s", key]);
    let after = list();
    assert!(written && stale.contains("7123456789012345678"), "the data are there to be read: {stale}");
    assert!(String::from_utf8_lossy(&before.stdout).contains("batman (7123456789012345678)"), "{before:?}");
    assert_eq!((after.status.code(), after.stdout.is_empty()), (Some(1), true), "{after:?}");
    assert!(String::from_utf8_lossy(&after.stderr).contains("Error: Etcd is not responding properly"), "{after:?}");
}

#[apply(system_test)]
fn a_doctor_that_cannot_start_reports_unknown() {
    let dir = tempfile::Builder::new().prefix("patroni-test-ctl").tempdir().unwrap();
    let file = dir.path().join("patroni.yml");
    std::fs::write(&file, "etcd3: [nonsense\n").unwrap();
    let ask = |format: &str| {
        let mut command = Command::new(OURS);
        command.env_clear().arg("-c").arg(&file).args(["doctor", "batman", "-f", format]);
        let output = command.output().unwrap();
        (output.status.code(), String::from_utf8(output.stdout).unwrap())
    };
    let (code, text) = ask("pretty");
    assert!(code == Some(3) && text.starts_with("UNKNOWN: "), "{code:?} {text}");
    let (code, text) = ask("json");
    let report: Value = serde_json::from_str(&text).unwrap();
    assert_eq!((code, &report["code"], &report["grade"]), (Some(3), &json!(3), &json!("unknown")));
    assert!(report["checks"][0]["text"].as_str().is_some_and(|reason| text.contains(reason)), "{text}");
}

#[apply(system_test)]
fn help_and_shell_completion_are_complete() {
    let run = |arguments: &[&str]| {
        let output = Command::new(OURS).args(arguments).output().unwrap();
        (output.status.code(), String::from_utf8_lossy(&output.stdout).into_owned(), output.stderr)
    };
    let (code, help, _) = run(&["--help"]);
    assert_eq!(code, Some(0));
    let commands = process::commands_in(&help);
    assert!(commands.len() >= 20, "{help}");
    for part in ["--config-file", "--dcs-url", "--insecure", "PATRONICTL_CONFIG_FILE", "DCS_URL", "LOGLEVEL"] {
        assert!(help.contains(part), "{part}: {help}");
    }
    let scripts = ["bash", "zsh", "fish"].map(|shell| {
        let (code, script, _) = run(&["completion", shell]);
        assert_eq!(code, Some(0), "{shell}");
        script
    });
    for command in &commands {
        let (code, text, _) = run(&[command, "--help"]);
        assert_eq!(code, Some(0), "{command}");
        assert!(scripts.iter().all(|s| s.contains(command)), "{command}");
        assert!(help.lines().chain(text.lines()).all(|line| line.chars().count() <= 80), "{help}{text}");
        // Every argument and option has a description, on the same line or the next.
        let lines: Vec<&str> = text.lines().collect();
        for (index, line) in lines.iter().enumerate().filter(|(_, l)| l.starts_with("  ")) {
            let names = line.trim_start().starts_with(['-', '<', '[']) && !line.starts_with("       ");
            let is_reported =
                line.trim().contains("  ") || lines.get(index + 1).is_some_and(|next| next.starts_with("          "));
            assert!(!names || is_reported, "{command}: {line}\n{text}");
        }
    }
    let (code, out, err) = run(&[]);
    assert_eq!((code, out.as_str()), (Some(2), ""));
    assert!(String::from_utf8_lossy(&err).contains("Usage: patronictl"));
    let bash = std::process::Command::new("bash").args(["-n", "-c", &scripts[0]]).status();
    assert!(bash.is_ok_and(|s| s.success()), "the script is one of bash");
}

#[apply(system_test)]
fn a_terminal_gets_colours_a_pager_and_a_clean_screen() {
    let fixture = Fixture::set();
    let change = scenario("edit-config batman -s ttl=20");
    let mut session = Session::start(&fixture, OURS, &change.clone().env("PAGER", "cat"));
    session.until("Apply these changes? [y/N]: ", 1).types("y\r");
    let (code, shown) = session.end();
    assert_eq!(code, Some(0), "{shown}");
    assert!(shown.contains("\x1b[31m-ttl: 30\x1b[0m") && shown.contains("\x1b[32m+ttl: 20\x1b[0m"), "{shown}");
    assert!(shown.contains("Configuration changed"), "{shown}");
    // less exits immediately because the output fits the screen, and it passes the colours through.
    let mut session = Session::start(&fixture, OURS, &change);
    session.until("Apply these changes? [y/N]: ", 1).types("n\r");
    let (code, shown) = session.end();
    assert!(code == Some(0) && shown.contains("\x1b[32m+ttl: 20"), "{shown}");
    // A pager that rejects these options shows nothing.
    let strict = fixture.dir.path().join("less");
    std::fs::write(&strict, "#!/bin/sh\n[ -z \"$1\" ] || { echo \"invalid option -- 'X'\"; exit 1; }\ncat\n").unwrap();
    std::fs::set_permissions(&strict, std::fs::Permissions::from_mode(0o755)).unwrap();
    let mut forced = change.clone().env("PAGER", "DIR/less");
    forced.arguments += " --force";
    let (code, shown) = Session::start(&fixture, OURS, &forced).end();
    assert!(code == Some(0) && shown.contains("\x1b[32m+ttl: 20"), "{shown}");
    let (code, shown) = Session::start(&fixture, OURS, &change.env("PATH", "/nonexistent")).end();
    assert!(code == Some(1) && shown.contains("Error: No pager could be found."), "{shown}");

    // Ctrl-C ends a prompt. It also ends watch mode, which clears the screen before each table.
    let mut session = Session::start(&fixture, OURS, &scenario("remove batman"));
    session.until("to remove: ", 1).types("\x03");
    let (code, shown) = session.end();
    assert!(code == Some(1) && shown.ends_with("Aborted!\r\n"), "{shown:?}");
    let mut session = Session::start(&fixture, OURS, &scenario("list batman -w 0.2"));
    session.until("\x1b[2J\x1b[1;1H+ Cluster: batman", 3).types("\x03");
    let (code, shown) = session.end();
    assert!(code == Some(1) && shown.contains("Aborted!\r\n"), "{shown:?}");
    let mut session = Session::start(&fixture, OURS, &scenario("topology batman -W"));
    session.until("\x1b[2J\x1b[1;1H+ Cluster: batman", 2).types("\x03");
    session.end();
    let (_, shown) = Session::start(&fixture, OURS, &scenario("list batman")).end();
    assert!(shown.starts_with("+ Cluster: batman"), "{shown:?}");
}

#[apply(system_test)]
fn doctor_shows_a_terminal_only_the_problems() {
    let fixture = Fixture::set();
    let piped = fixture.perform(OURS, &scenario("doctor batman"));
    let passed = piped["output"].as_str().unwrap().matches("\nOK ").count();
    assert!(passed > 1, "{piped}");
    for (arguments, lines) in [("doctor batman", 1), ("doctor batman --all", passed)] {
        let (code, shown) = Session::start(&fixture, OURS, &scenario(arguments)).end();
        assert_eq!((json!(code), shown.matches("\nOK ").count()), (piped["code"].clone(), lines), "{shown}");
    }
}

#[apply(system_test)]
fn a_password_is_not_shown() {
    let fixture = Fixture::set();
    let mut session = Session::start(&fixture, OURS, &scenario("query nosuch --password -c 'select 1'"));
    session.until("Password: ", 1).types("hush\r");
    let (code, shown) = session.end();
    assert!(code == Some(0) && shown.contains("No connection is available") && !shown.contains("hush"), "{shown}");
    let mut session = Session::start(&fixture, OURS, &scenario("query nosuch --password -c 'select 1'"));
    session.until("Password: ", 1).types("\x03");
    let (code, shown) = session.end();
    assert!(code == Some(1) && shown.contains("Aborted!"), "{shown}");
}
