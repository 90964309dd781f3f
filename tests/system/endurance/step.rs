//! Performs one step, and checks its result.

use super::allowance::{Allowance, Client, allowance};
use super::checks::{Check, Failure, HEALING, within};
use super::cluster::{COMMAND_TIMEOUT, Cluster};
use super::events::{Aimed, Effect, Step};
use super::history::now;
use crate::tutorial::testbed::Running;
use std::thread::sleep;
use std::time::Duration;

/// Between the two events of a step.
const GAP: Duration = Duration::from_secs(1);

/// The findings and alerts that explain why no client can write.
const BLOCKED: &str = r#""(commits|logins|leader|examination|patroninoleader)""#;

type Allowances = [(u32, Client, Allowance)];

/// What the clients with direct connections, or the others, have seen.
#[derive(Clone, Copy, Default)]
pub struct Seen {
    pub outage: Duration,
    pub errors: usize,
}

impl Seen {
    pub fn add(&mut self, other: Self) {
        *self = Self { outage: self.outage.max(other.outage), errors: self.errors + other.errors };
    }
}

impl Cluster {
    pub fn is_possible(&self, Aimed { event, role }: Aimed) -> bool {
        self.host(role)
            .is_some_and(|host| event.when.is_empty() || self.start(self.servers[0], host, &event.when).wait().0)
    }

    /// The server on which the operator works: not the target of the fault, and preferably not that of the command.
    fn operator(&self, step: Step) -> &'static str {
        let is_target = |part: Option<Aimed>, host| part.is_some_and(|part| self.host(part.role) == Some(host));
        self.servers.iter().min_by_key(|host| (is_target(step.fault, **host), is_target(step.command, **host))).unwrap()
    }

    fn start_command(&self, operator: &str, command: Aimed, target: &str) -> Running {
        self.start(if command.event.local { target } else { operator }, target, &command.event.run)
    }

    pub fn perform(&mut self, step: Step) -> Result<[Seen; 2], Failure> {
        assert!(step.parts().all(|part| self.is_possible(part)), "{step} is not possible in this cluster");
        let is_strict = self.setup.has("strict") || self.servers.len() >= patroni::cluster::STRICT_FROM;
        let allow = |(number, it)| (number, it, allowance(step, self.servers.len() - 1, is_strict, it));
        let allowances: Vec<_> = self.clients().into_iter().map(allow).collect();
        let operator = self.operator(step);
        let former_primary = self.servers[0];
        let is_subscriber_away = self.setup.has("subscriber") && self.number % 2 == 1;
        if is_subscriber_away {
            Check::Healing.of(self.migrate_without_subscriber())?;
        }
        self.history.forget_recent();
        (self.number, self.began) = (self.number + 1, now());

        let happened = self.happen(step, operator, &allowances);
        self.check_access()?;
        let ended = happened?;
        let healed = self.check_healed(operator);
        let until = now();
        self.check_access()?;
        if let Some(discards) = step.command.and_then(|command| command.event.discards) {
            self.history.discard(discards, self.began);
        }
        // A wrong report must not hide lost rows.
        if !matches!(healed, Err(Failure(Check::Healing, _))) {
            Check::Healing.of(within(HEALING, || self.read_roles(operator)))?;
            Check::Safety.of(self.check_rows("rows"))?;
        }
        Check::Safety.of(self.check_stray())?;
        healed?;
        Check::Remains.of(self.check_logs().and_then(|()| within(10, || self.check_usage())))?;

        if self.setup.has("subscriber") {
            if step.command.is_some_and(|command| command.event.effect == Effect::Replacement) {
                Check::Healing.of(self.subscribe())?;
            }
            let has_failed_over =
                step.fault.is_some_and(|it| it.role == "primary") && self.servers[0] != former_primary;
            Check::Safety.of(self.check_subscriber(has_failed_over && !is_subscriber_away))?;
        }

        let mut seen = [Seen::default(); 2];
        for (number, client, allowance) in allowances {
            let outage = self.history.outage(number, if allowance.waits { ended } else { self.began }, until);
            let errors = self.history.errors(number);
            if outage > allowance.outage || !errors.is_empty() && !allowance.allows_errors {
                let reason = format!("{client:?} has {allowance:?}, and saw {outage:.1?} and {:?}", errors.first());
                return Err(Failure(Check::Outage, reason));
            }
            let outage = self.history.outage(number, self.began, until);
            seen[usize::from(client.path != "direct")].add(Seen { outage, errors: errors.len() });
        }
        Ok(seen)
    }

    /// Returns the time from which nothing keeps the cluster from recovering.
    fn happen(&mut self, step: Step, operator: &str, allowances: &Allowances) -> Result<Duration, Failure> {
        let aim = |part: Option<Aimed>| part.map(|part| (part, self.host(part.role).unwrap()));
        let (command, fault) = (aim(step.command), aim(step.fault));
        let start = |cluster: &Self| command.map(|(command, target)| cluster.start_command(operator, command, target));
        let mut running = if step.is_fault_first && fault.is_some() { None } else { start(self) };
        if let Some((Aimed { event, .. }, host)) = fault {
            sleep(GAP);
            let overlaps = if command.is_some() { "OVERLAPS=1" } else { "" };
            Check::Healing.of(self.run(host, &format!("{overlaps}\n{}", event.run)))?;
            if event.power {
                self.testbed.power_off(host);
            }
            sleep(GAP);
            running = running.or_else(|| start(self));
            sleep(Duration::from_secs(event.seconds));
            self.outlast_outage(operator, allowances)?;
            if let Some(pattern) = event.reported.as_ref().filter(|_| command.is_none()) {
                self.wait_for_report(operator, pattern)?;
            }
            self.testbed.power_on(host);
            Check::Healing.of(self.run(host, &event.end))?;
        }
        let Some(((command, target), running)) = command.zip(running) else { return Ok(now()) };
        let outcome = |(succeeded, output): (bool, String)| {
            if succeeded { Ok(()) } else { Err(format!("{} failed:\n{output}", command.event.name)) }
        };
        match outcome(running.wait()) {
            Err(reason) if now() - self.began >= COMMAND_TIMEOUT => {
                Err(Failure(Check::Healing, format!("{reason}(timeout)")))?
            }
            // A fault may make a command fail, but not its repetition afterwards.
            Err(_) if fault.is_some() => Check::Healing.of(within(HEALING, || {
                // A failover may have changed the roles. A host that joins or leaves must remain the target.
                let has_roles = !command.event.local && command.event.when.is_empty();
                if has_roles {
                    self.read_roles(operator)?;
                }
                let target = if has_roles { self.host(command.role).unwrap() } else { target };
                outcome(self.start_command(operator, command, target).wait())
            }))?,
            result => Check::Healing.of(result)?,
        }
        Check::Healing.of(self.run(operator, &command.event.end))?;
        Ok(now())
    }

    /// Keeps a fault until every client has recovered or used up its allowance, because its end could hide a stall.
    /// If the clients are allowed to wait, and do, that must be reported.
    fn outlast_outage(&mut self, operator: &str, allowances: &Allowances) -> Result<(), Failure> {
        let since = now();
        let writes = |cluster: &mut Self, number| {
            cluster.history.read();
            cluster.history.has_written_since(number, since)
        };
        for (number, client, allowance) in allowances {
            if !allowance.waits {
                while !writes(self, *number) && self.history.outage(*number, self.began, now()) <= allowance.outage {
                    sleep(Duration::from_millis(200));
                }
            } else if client.path == "direct" && !client.keeps_connection {
                sleep(GAP);
                let is_known = || {
                    if writes(self, *number) {
                        return Ok(());
                    }
                    // Logins and commits still work when only the tables cannot grow.
                    let is_full = self.history.errors(*number).last().is_some_and(|it| it.contains("No space left"));
                    self.reports(operator, if is_full { r#""disk""# } else { BLOCKED })
                };
                Check::Reports.of(within(HEALING, is_known))?;
            }
        }
        Ok(())
    }
}
