//! Commands and faults on a cluster from `patroni init`, judged by what an application sees.
//! See docs/internals/endurance.md.

mod allowance;
mod checks;
mod cluster;
mod events;
mod history;
mod step;

use checks::{Check, Failure};
use cluster::{APPLICATION, Cluster, Setup};
use events::Step;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use step::Seen;

const SOURCES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/endurance");

/// A variable of `make endurance`.
fn option(name: &str) -> Option<String> {
    std::env::var(format!("PATRONI_ENDURANCE_{name}")).ok().filter(|value| !value.is_empty())
}

#[derive(Default)]
struct Run {
    /// The count of each step, and what the clients saw.
    table: BTreeMap<String, (usize, [Seen; 2])>,
    failures: Vec<Failure>,
}

impl Run {
    /// Performs steps on a new cluster until they end or one fails.
    fn on_new_cluster(&mut self, setup: Setup, next: impl FnMut(&Cluster) -> Option<Step>) {
        progress(&format!("a new cluster with {}", setup.text()));
        let (mut cluster, mut steps) = (Cluster::boot(setup), Vec::new());
        let Err(Failure(check, reason)) = self.perform(&mut cluster, next, &mut steps) else { return };
        let kept =
            tempfile::Builder::new().prefix("endurance-").tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap().keep();
        std::fs::write(kept.join("cluster.log"), cluster.merged_logs()).unwrap();
        std::fs::copy(cluster.testbed.log_dir(APPLICATION).join("application.log"), kept.join("application.log"))
            .unwrap();
        let repeat = format!("make endurance SETUP='{}' EVENTS='{}'", cluster.setup.text(), steps.join(" "));
        let text = format!("check {} failed: {reason}\n  To repeat: {repeat}\n  Logs: {}", check as u8, kept.display());
        progress(&text);
        self.failures.push(Failure(check, text));
    }

    fn perform(
        &mut self,
        cluster: &mut Cluster,
        mut next: impl FnMut(&Cluster) -> Option<Step>,
        steps: &mut Vec<String>,
    ) -> Result<(), Failure> {
        Check::Healing.of(cluster.create())?;
        cluster.check_healed("db1")?;
        Check::Remains.of(cluster.check_usage())?;
        while let Some(step) = next(cluster) {
            progress(&format!("{step}, while {} leads", cluster.servers[0]));
            steps.push(step.to_string());
            let seen = cluster.perform(step)?;
            progress(&format!("  outage: {:.1?} direct, {:.1?} through a proxy", seen[0].outage, seen[1].outage));
            let (count, total) = self.table.entry(step.to_string()).or_default();
            *count += 1;
            total.iter_mut().zip(seen).for_each(|(total, seen)| total.add(seen));
        }
        progress("a restore from each repository");
        Check::Remains.of(cluster.check_restores())
    }

    /// After a failure, the rest of the list runs on a new cluster.
    fn list(setup: &str, steps: &str) -> Self {
        let (mut run, mut steps) =
            (Self::default(), steps.split_whitespace().map(Step::parse).collect::<Vec<_>>().into_iter());
        loop {
            let left = steps.len();
            run.on_new_cluster(Setup::parse(setup), |_| steps.next());
            if [0, left].contains(&steps.len()) {
                return run;
            }
        }
    }

    fn finish(self) {
        println!("\n| event | count | longest outage, direct | through a proxy | errors, direct | through a proxy |");
        println!("|---|---|---|---|---|---|");
        for (step, (count, [direct, proxy])) in &self.table {
            let outages = format!("{:.1} s | {:.1} s", direct.outage.as_secs_f32(), proxy.outage.as_secs_f32());
            println!("| {step} | {count} | {outages} | {} | {} |", direct.errors, proxy.errors);
        }
        let failures: Vec<_> = self.failures.into_iter().map(|failure| failure.1).collect();
        assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    }
}

fn progress(text: &str) {
    println!("{} {text}", jiff::ZonedDateTime::now().strftime("%T"));
}

#[apply(system_test)]
#[needs(Request, Hosts, S3)]
fn random_events() {
    if let Some(steps) = option("EVENTS") {
        return Run::list(&option("SETUP").unwrap_or_default(), &steps).finish();
    }
    let number =
        |name| option(name).map(|text| text.parse::<u64>().unwrap_or_else(|_| panic!("{name} must be a number")));
    let (minutes, seed) = (number("MINUTES").unwrap_or(60), number("SEED").unwrap_or(history::now().as_secs()));
    println!("make endurance MINUTES={minutes} SEED={seed}");
    let only = regex_lite::Regex::new(&option("ONLY").unwrap_or_default()).expect("ONLY must be a regular expression");
    let end = Instant::now() + Duration::from_secs(60 * minutes);
    let (mut run, mut rng, mut drawn) = (Run::default(), fastrand::Rng::with_seed(seed), Vec::new());
    while Instant::now() < end {
        let setup = option("SETUP").map_or_else(|| Setup::draw(&mut rng), |text| Setup::parse(&text));
        run.on_new_cluster(setup, |cluster| {
            let possible = Step::possible(|part| cluster.is_possible(part));
            let steps = std::iter::repeat_with(|| Step::draw(&mut rng, &possible)).take(10_000);
            // Preferring new steps covers more of the table.
            let steps = steps.filter(|step| only.is_match(&step.to_string())).take(5);
            let step =
                steps.min_by_key(|step| drawn.contains(&step.to_string())).expect("ONLY matches no possible step");
            drawn.push(step.to_string());
            (Instant::now() < end).then_some(step)
        });
    }
    run.finish();
}

#[apply(system_test)]
#[needs(Hosts, S3)]
#[real_time]
fn a_week_of_operation() {
    let steps = "agent-killed:primary offsite-down+switchover power-loss:standby+pg_hba repository-down+restart:primary \
        partition-with-clients:primary";
    Run::list("sessions", steps).finish();
}

#[apply(system_test)]
#[needs(Full, Hosts, S3)]
#[real_time]
fn all_hosts_are_replaced() {
    Run::list("", "join retire:db1 join retire:db2 join retire:db3 power-loss:primary").finish();
}

#[apply(system_test)]
#[needs(Full, Hosts, S3)]
#[real_time]
fn a_clone_and_a_removed_member_get_no_clients() {
    Run::list("", "join clone switchover power-loss:primary join abandon switchover").finish();
}

#[apply(system_test)]
#[needs(Full, Hosts, S3)]
#[real_time]
fn each_check_can_fail() {
    for (control, check, reason) in [
        ("lost-row", Check::Safety, "rows are lost"),
        ("skipped-row", Check::Safety, "the subscriber lacks"),
        ("two-primaries", Check::Safety, "two primaries"),
        ("login", Check::Safety, "admitted"),
        ("stall", Check::Outage, "and saw"),
        ("stopped", Check::Healing, "in service"),
        ("unreported", Check::Reports, "no alert"),
        ("growth", Check::Remains, "kB of files"),
        ("secret", Check::Remains, "secret-of-the-bucket"),
    ] {
        let setup = if control == "skipped-row" { "subscriber" } else { "" };
        let failures = Run::list(setup, &format!("control-{control}")).failures;
        assert!(matches!(&failures[..], [it] if it.0 == check && it.1.contains(reason)), "{control}: {failures:?}");
    }
}
