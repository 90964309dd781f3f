//! Runs the commands of the manual's step-by-step pages as written, and compares their output.
//! `membership` tests `patroni init` and `patroni join` on the same hosts.
//!
//! The hosts are namespaces of this machine, so the tests need root.
//! With `--nocapture` they print a transcript, from which the pages can be updated.

mod adopt;
mod ansible;
mod backups;
mod connect;
mod defaults;
mod drivers;
mod first_week;
mod haproxy;
mod lease;
mod logins;
mod membership;
mod page;
mod red_hat;
mod replicas;
mod sessions;
mod systemd;
pub mod testbed;
mod unusual;
mod vip;

use page::Step;
use std::time::{Duration, Instant};
use testbed::{TIMEOUT, Testbed};

/// The only commands that are not run. A host boots with their results: the packages and the built binaries.
const SKIPPED: [&str; 6] = [
    "apt-mark manual postgresql-15",
    "apt-get install -y postgresql",
    "apt-get install -y pgbackrest",
    "apt-get update && apt-get upgrade -y --with-new-pkgs",
    "make release",
    "make dist",
];
/// The test performs these commands itself. The host boots again at its next prompt.
const POWER_OFF: &str = "systemctl poweroff --force --force";
const REBOOT: &str = "systemctl reboot";
/// Commands that are repeated until their output matches, as a reader would repeat them while the cluster changes.
/// A switchover is refused if a busy machine delays the candidate's response.
const REPEATED: [&str; 5] = [" list", "patronictl switchover", "systemctl is-active", "-c 'SELECT ", "-c 'SHOW "];

#[apply(system_test)]
#[needs(Hosts)]
fn the_install_page_works() {
    let mut testbed = Testbed::new();
    testbed.start_etcd();
    follow(&mut testbed, "docs/getting-started/install.md", &["db1", "db2"]);
    // Both pages name their cluster `prod`, and here the two clusters share one etcd.
    let by_hand = adopt::section("## Adopt a server by hand", "## Limits").replace("scope: prod", "scope: adopted");
    follow_text(&mut testbed, adopt::PAGE, &by_hand, &[]);
    assert_eq!(testbed.ok("db2", "pg_lsclusters --no-header"), "", "Debian's tools could stop or delete the server");
    assert_eq!(testbed.ok("db2", "curl -so /dev/null -w '%{http_code}' -X POST http://10.0.0.2:8008/reload"), "401");
}

#[apply(system_test)]
#[needs(Hosts)]
#[real_time]
fn the_tutorial_works() {
    let mut testbed = Testbed::with_package();
    follow(&mut testbed, "docs/getting-started/tutorial.md", &["db1", "db2", "db3"]);
    let data = |testbed: &Testbed| {
        testbed.run("db1", "postgres", "pg_dump --data-only --inserts | grep INSERT; patronictl show-config")
    };
    let before = data(&testbed);
    assert!(before.0, "{}", before.1);
    follow(&mut testbed, "docs/operating/disasters.md", &["db1", "db2", "db3"]);
    assert_eq!(data(&testbed), before);
}

/// Runs all steps of a page. The prompt `all` stands for `hosts`.
fn follow(testbed: &mut Testbed, path: &str, hosts: &[&str]) {
    follow_text(testbed, path, &read_page(path), hosts);
}

fn read_page(path: &str) -> String {
    std::fs::read_to_string(format!("{}/{path}", env!("CARGO_MANIFEST_DIR"))).unwrap()
}

/// The same for a part of the page at `path`.
fn follow_text(testbed: &mut Testbed, path: &str, page: &str, hosts: &[&str]) {
    // The pages are written for PostgreSQL 15.
    let page =
        page.replace("/15/", &format!("/{}/", testbed.major)).replace(" 15 main", &format!(" {} main", testbed.major));
    // All hosts have the built packages.
    let page = page.replace("root@build#", "root@db1#");
    let steps = page::steps(&page);
    let prompts = page.lines().filter(|line| line.starts_with("root@") || line.starts_with("postgres@")).count();
    assert!(prompts > 0 && steps.len() == prompts, "{steps:?}");
    let (mut has_failed_over, mut token) = (false, std::mem::take(&mut testbed.token));
    for step in steps.into_iter().filter(|step| !SKIPPED.contains(&step.command.as_str())) {
        let step = &Step { command: page::with_token(&step.command, &token), ..step };
        for host in if step.host == "all" { hosts.to_vec() } else { vec![step.host.as_str()] } {
            println!("{}@{host}: {}", step.user, step.command.lines().next().unwrap());
            testbed.power_on(host);
            if step.command == POWER_OFF {
                testbed.power_off(host);
                has_failed_over = true;
                continue;
            }
            if step.command == REBOOT {
                testbed.ok(host, "systemctl stop patroni");
                testbed.power_off(host);
                continue;
            }
            let output = run(testbed, host, step, has_failed_over).unwrap_or_else(|output| {
                let Step { line, command, output: shown, .. } = step;
                panic!("{path}:{line} on {host}: {command}\n--- shown\n{shown}--- actual\n{output}{}", testbed.logs());
            });
            token = page::token_in(&output).unwrap_or(token);
        }
    }
}

/// Returns the last output in either case.
fn run(testbed: &Testbed, host: &str, step: &Step, has_failed_over: bool) -> Result<String, String> {
    let end = Instant::now() + TIMEOUT;
    let may_repeat = REPEATED.iter().any(|part| step.command.contains(part));
    // A playbook runs many commands.
    let timeout = if step.command.starts_with("ansible-playbook") { TIMEOUT * 3 } else { TIMEOUT };
    loop {
        let (succeeded, output) = testbed.run_within(host, &step.user, &step.command, timeout);
        let is_shown =
            page::matches(&step.output, &output) || has_failed_over && page::matches(&swapped(&step.output), &output);
        if succeeded && is_shown {
            print!("{output}");
            return Ok(output);
        }
        if !may_repeat || Instant::now() > end {
            return Err(if succeeded { output } else { output + "(the command failed)\n" });
        }
        std::thread::sleep(Duration::from_millis(500));
    }
}

/// The tutorial's output if db3 wins the failover instead of db1.
fn swapped(shown: &str) -> String {
    let swap = |text: &str, a: &str, b: &str| text.split(a).map(|part| part.replace(b, a)).collect::<Vec<_>>().join(b);
    swap(&swap(shown, "db1", "db3"), "10.0.0.1", "10.0.0.3")
}
