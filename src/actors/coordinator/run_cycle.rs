//! Runs a cycle: gathers the view, calls the rules round by round, executes their final commands, and schedules the
//! next cycle.

use super::cycle::{Asked, Gather, OpenCycle, Phase, Progress, complete_round};
use super::routing::{FAILSAFE_TIMEOUT, Route, route, time_limit, timeout_outcome};
use super::{AgentDone, CheckActors, Coordinator, cycle_log, lease_timeout};
use crate::actors::config_store::DataDirExists;
use crate::actors::coordinator::me::{me, with_ports};
use crate::actors::journal::Record;
use crate::actors::messages::{Execute, Executed, LoadCluster, Observe, QueryStatus, Ticket};
use crate::api::own_metrics;
use crate::cluster::Role;
use crate::config::settings::SynchronousMode;
use crate::ha::{Command, CycleResult, Job, MAX_ROUNDS, Me, Outcome, Round, ServerReport, StoreFailure, View};
use crate::types::Mono;
use crate::types::lease::scaled;
use actix::{AsyncContext, Context};
use std::collections::VecDeque;
use std::time::Duration;

/// Ticket indexes of the requests that begin every cycle.
pub(super) const LOAD: usize = 0;
pub(super) const OBSERVE: usize = 1;
pub(super) const STATUS: usize = 2;
pub(super) const CONFIGURE: usize = 3;

/// Two attempts of the status query.
const STATUS_TIMEOUT: Duration = Duration::from_secs(5);
/// For local computations and lookups.
const LOCAL_TIMEOUT: Duration = Duration::from_secs(5);
/// Added to each deadline, so that the actor's own, more specific timeout error arrives first.
const SLACK: Duration = Duration::from_millis(100);

type Ctx = Context<Coordinator>;

impl Coordinator {
    /// Begins a cycle. If one is open, schedules another to follow it.
    pub(super) fn begin(&mut self, woken: bool, ctx: &mut Ctx) {
        let now = self.clock.mono();
        if self.finished {
            return;
        }
        if self.cycle.is_some() {
            self.timers.woken = Some(now);
            return;
        }
        self.number += 1;
        (self.server.in_recovery, self.timers.peers_due) = (None, None);
        self.timers.schedule.started(now, woken);
        self.publisher.cycle_started(now);
        let mut cycle = OpenCycle::new(self.number);
        let tickets = [LOAD, OBSERVE, STATUS, CONFIGURE].map(|_| cycle.ticket());
        self.cycle = Some(cycle);
        let [load, observe, status, _] = tickets;
        let store_timeout = self.read_timeout(now);
        self.deadline(load, store_timeout, ctx);
        self.deadline(observe, LOCAL_TIMEOUT, ctx);
        self.deadline(status, self.settings.global.between_renewals(STATUS_TIMEOUT), ctx);
        let reply = ctx.address();
        self.partners.load.do_send(LoadCluster {
            ticket: load,
            time_limit: store_timeout,
            reply: reply.clone().recipient(),
        });
        self.partners.observe.do_send(Observe { ticket: observe, reply: reply.clone().recipient() });
        self.partners.status.do_send(QueryStatus { ticket: status, reply: reply.recipient() });
    }

    /// The timeout of the DCS read at the start of a cycle.
    fn read_timeout(&self, now: Mono) -> Duration {
        let configured = self.settings.global.retry_timeout;
        // A demotion that does not release the leader key proceeds regardless of the DCS.
        let unneeded = self.memory.demotion.mode().is_some_and(|mode| !mode.releases());
        let is_short = unneeded && self.store.is_unreachable || self.has_to_know_soon(now);
        let configured = if is_short { configured.min(lease_timeout::SHORT_TIMEOUT) } else { configured };
        lease_timeout::for_others(configured, self.lease_left(now))
    }

    /// An isolated asynchronous primary loses the commits that it acknowledges. When a previously fast DCS becomes
    /// slow, the rules therefore block commits and retry. This applies only if the lease leaves time for it; otherwise
    /// a timeout leads to a demotion.
    fn has_to_know_soon(&self, now: Mono) -> bool {
        let global = &self.settings.global;
        let waits = global.synchronous_mode == SynchronousMode::Off && global.standby_cluster.is_none();
        let patient = !global.failsafe_mode && !self.watchdog.resets;
        let left = self.lease_left(now).is_some_and(|left| left > lease_timeout::SHORT_TIMEOUT * 4);
        waits && patient && left && self.store.was_quick
    }

    /// The lease time that a writable server can spend on DCS requests. In failsafe mode, time for a round of calls is
    /// reserved.
    fn lease_left(&self, now: Mono) -> Option<Duration> {
        let global = &self.settings.global;
        let calls = if global.failsafe_mode { scaled(FAILSAFE_TIMEOUT, global.ttl) } else { Duration::ZERO };
        self.left_but(calls, now)
    }

    fn left_but(&self, calls: Duration, now: Mono) -> Option<Duration> {
        let until = self.memory.leads_until().filter(|_| self.server.fenced_in)?;
        lease_timeout::left(now, until, calls, &self.settings.global)
    }

    fn is_calling_failsafe(&self) -> bool {
        let Some(Phase::Round { asked, .. }) = self.cycle.as_ref().map(|cycle| &cycle.phase) else { return false };
        asked.iter().any(|asked| matches!(asked.command, Command::CallFailsafe { .. }))
    }

    fn command_timeout(&self, command: &Command) -> Duration {
        let configured = time_limit(command, &self.settings.global);
        match (route(command), command) {
            // The round, and a renewal beside it, have until the demotion.
            (route, _) if self.is_calling_failsafe() => {
                let configured = match route {
                    Route::Store => FAILSAFE_TIMEOUT.min(lease_timeout::beside_round(self.settings.global.ttl)),
                    _ => FAILSAFE_TIMEOUT,
                };
                lease_timeout::for_renewal(configured, self.left_but(Duration::ZERO, self.clock.mono()))
            }
            (Route::Store, Command::RenewLeader) => {
                let now = self.clock.mono();
                let is_short = self.store.renewal_was_quick && self.has_to_know_soon(now);
                let configured = if is_short { configured.min(lease_timeout::SHORT_TIMEOUT) } else { configured };
                lease_timeout::for_renewal(configured, self.lease_left(now))
            }
            (Route::Store, _) => lease_timeout::for_others(configured, self.lease_left(self.clock.mono())),
            // A job starts immediately, or replaces another one when the lease is lost anyway.
            (_, Command::StartJob(_) | Command::CancelJob) | (Route::Watchdog, _) => configured,
            // The normal timeout of one step exceeds an entire short lease.
            _ if self.settings.global.has_short_lease() => {
                lease_timeout::for_step(configured, self.lease_left(self.clock.mono()))
            }
            _ => configured,
        }
    }

    /// Reports to the fence whether the server may write, and stores it for the timeouts.
    fn guard(&mut self, may_write: bool) {
        self.server.may_write = may_write;
        self.server.fenced_in = may_write && !self.memory.pause.drops_fence(&self.settings.global);
        self.fence.server(self.server.fenced_in, self.server.postmaster);
        if self.server.fenced_in {
            let ttl = self.settings.global.regular_ttl();
            self.fence.unleased(self.clock.mono() + ttl, ttl);
        }
    }

    pub(super) fn deadline(&mut self, ticket: Ticket, time_limit: Duration, ctx: &mut Ctx) {
        let handle = ctx.run_later(time_limit.saturating_add(SLACK), move |act, ctx| act.passed(ticket, ctx));
        if let Some(old) = self.timers.deadlines.insert(ticket.index, handle) {
            ctx.cancel_future(old);
        }
    }

    /// Cancels the deadline of a request.
    pub(super) fn answered(&mut self, index: usize, ctx: &mut Ctx) {
        if let Some(handle) = self.timers.deadlines.remove(&index) {
            ctx.cancel_future(handle);
        }
    }

    /// Handles an expired deadline.
    fn passed(&mut self, ticket: Ticket, ctx: &mut Ctx) {
        if !self.is_current(ticket) {
            return;
        }
        self.timers.deadlines.remove(&ticket.index);
        let Some(cycle) = self.cycle.as_mut() else { return };
        if let Some(gather) = cycle.gather() {
            time_out_part(gather, ticket.index);
            self.gathered(ctx);
        } else if let Some(command) = cycle.awaited(ticket.index) {
            let outcome = timeout_outcome(command);
            self.outcome(ticket.index, outcome, ctx);
        }
    }

    /// Calls the rules for the first time once the view is complete.
    pub(super) fn gathered(&mut self, ctx: &mut Ctx) {
        let Some(cycle) = self.cycle.as_mut() else { return };
        let number = cycle.number;
        let Some(gather) = cycle.gather().filter(|g| g.is_complete()) else { return };
        let (cluster, report, status) = (gather.cluster.take(), gather.server.take(), gather.status.take());
        let (Some(cluster), Some(report), Some(status)) = (cluster, report, status) else { return };
        let Some(mut server) = report else {
            // Without a server report the member cannot be judged fit to lead, so the lease is not renewed.
            self.give_up("PostgreSQL's supervisor did not report in time", ctx);
            return;
        };
        self.store.is_unreachable = cluster.is_err();
        self.store.was_quick &= !self.store.is_unreachable;
        if let Some(leader) = cluster.as_ref().ok().and_then(|c| c.leader.as_ref()).filter(|l| l.own_session) {
            self.fence.leader_key(leader.revision);
        }
        server.ended.splice(0..0, self.server.ended.drain(..));
        self.server.in_recovery = status.as_ref().map(|s| s.in_recovery);
        self.publisher.watchdog(self.watchdog);
        // The server may have changed since this cycle's report.
        self.show_server(&self.publisher.newest_server());
        let view = View {
            cycle: number,
            now: self.clock.mono(),
            wall: self.clock.wall(),
            me: self.me(status.is_some()),
            global: self.settings.global.clone(),
            cluster,
            server,
            status,
            watchdog: self.watchdog,
            host: self.identity.host.as_deref().map(|host| with_ports(host, &self.settings)),
            requests: self.requests.pending(),
            stopping: self.stopping,
            caller: self.caller.clone(),
            memory: self.memory.clone(),
            done: Vec::new(),
        };
        self.ask_rules(Box::new(view), ctx);
    }

    fn me(&mut self, server_answers: bool) -> Me {
        let running = self.server.postmaster.filter(|_| server_answers);
        let kept = self.identity.me.take().filter(|(postmaster, _)| Some(*postmaster) == running);
        let me = kept.map_or_else(|| me(&self.settings, &self.config.effective), |(_, me)| me);
        let shown = Me { api_url: self.identity.api_url.clone(), ..me.clone() };
        self.identity.me = running.map(|postmaster| (postmaster, me));
        shown
    }

    /// Requests another server report while the open cycle may be waiting for an unresponsive DCS. The fence needs a
    /// new postmaster immediately, and the REST API the new state.
    pub(super) fn look_again(&mut self, ctx: &mut Ctx) {
        if let Some(cycle) = &self.cycle {
            let ticket = Ticket { cycle: cycle.number, index: OBSERVE };
            self.partners.observe.do_send(Observe { ticket, reply: ctx.address().recipient() });
        }
    }

    /// Passes a server report to the fence and the REST API, which must not wait for the rules.
    pub(super) fn show_server(&mut self, report: &ServerReport) {
        self.publisher.server(ServerReport { ended: Vec::new(), ..report.clone() });
        self.publisher.publish();
        // The status of this cycle is that of a standby that has since been promoted and restarted.
        if self.server.postmaster != report.facts.postmaster && !report.facts.recovery_files {
            self.server.in_recovery.take_if(|in_recovery| *in_recovery);
        }
        self.server.postmaster = report.facts.postmaster;
        self.guard(report.writes(self.server.in_recovery).are_possible());
        let fired = self.fence.fired();
        if fired != self.fenced {
            self.fenced = fired;
            cycle_log::critical("PostgreSQL was stopped by the fence: the leader lease had expired");
            self.journal.fenced(&self.settings.name);
        }
    }

    /// Calls the rules and executes the result. A panic in the rules aborts only this cycle.
    fn ask_rules(&mut self, view: Box<View>, ctx: &mut Ctx) {
        let decide = self.decide;
        let Ok(round) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| decide(&view))) else {
            self.give_up("the rules failed", ctx);
            return;
        };
        cycle_log::violations(&view, &round);
        let Some(cycle) = self.cycle.as_mut() else { return };
        let log = match &round {
            Round::Need { log, .. } => log,
            Round::Done(finish) => &finish.log,
        };
        cycle_log::lines(log.get(cycle.printed..).unwrap_or_default());
        cycle.printed = log.len();
        match round {
            Round::Need { commands, .. } => self.carry_out(view, commands, ctx),
            Round::Done(finish) => self.finish(view, finish, ctx),
        }
    }

    /// Sends the commands of a round to their actors.
    fn carry_out(&mut self, view: Box<View>, commands: Vec<Command>, ctx: &mut Ctx) {
        let Some(cycle) = self.cycle.as_mut() else { return };
        if commands.is_empty() || cycle.rounds.len() >= MAX_ROUNDS {
            let reason = format!("the rules reached no decision in {} rounds", cycle.rounds.len());
            self.give_up(&reason, ctx);
            return;
        }
        cycle.rounds.push(commands.len());
        let sent: Vec<(Ticket, Command)> = commands.into_iter().map(|c| (cycle.ticket(), c)).collect();
        let asked = |(ticket, command): &(Ticket, Command)| Asked {
            index: ticket.index,
            command: command.clone(),
            outcome: None,
        };
        cycle.phase = Phase::Round { view, asked: sent.iter().map(asked).collect() };
        for (ticket, command) in sent {
            self.send(ticket, command, ctx);
        }
    }

    fn send(&mut self, ticket: Ticket, command: Command, ctx: &mut Ctx) {
        let makes_primary = match &command {
            Command::StartJob(Job::Promote { .. }) => true,
            // It precedes the first lease.
            Command::StartJob(Job::Bootstrap) => false,
            Command::StartJob(job) => job.starts_primary(&self.publisher.newest_server().facts),
            _ => false,
        };
        let refused = makes_primary && self.right_has_ended();
        if makes_primary && !refused {
            self.guard(true);
        }
        let time_limit = self.command_timeout(&command);
        self.deadline(ticket, time_limit, ctx);
        if refused {
            let outcome = Outcome::Failed("the leader lease has expired".to_owned());
            return ctx.address().do_send(Executed { ticket, outcome });
        }
        if command == Command::AcquireLeader && self.left_another_in_the_lead() {
            // A failsafe call was accepted after the view was built, so the lock counts as held.
            let outcome = Outcome::Conflict;
            return ctx.address().do_send(Executed { ticket, outcome });
        }
        if route(&command) == Route::Peers {
            self.timers.peers_due = Some(self.clock.mono() + time_limit);
        }
        let actor = match route(&command) {
            Route::Store => &self.partners.store,
            Route::Peers => &self.partners.peers,
            Route::Server => &self.partners.server,
            Route::Slots => &self.partners.slots,
            Route::Sync => &self.partners.sync,
            Route::Callbacks => &self.partners.callbacks,
            Route::Watchdog => &self.partners.watchdog,
            Route::Membership => match &self.partners.membership {
                Some(actor) => actor,
                None => return ctx.address().do_send(Executed { ticket, outcome: timeout_outcome(&command) }),
            },
        };
        actor.do_send(Execute { ticket, command, time_limit, reply: ctx.address().recipient() });
    }

    /// Records an outcome of the open cycle.
    pub(super) fn outcome(&mut self, index: usize, mut outcome: Outcome, ctx: &mut Ctx) {
        let Some(cycle) = self.cycle.as_mut() else { return };
        if let (Some(Command::AcquireLeader), Outcome::Leased { took, .. }) = (cycle.awaited(index), &mut outcome) {
            // The members' responses also age while this agent is suspended. The rules then repeat the election.
            *took = self.timers.peers_due.map_or(*took, |due| self.clock.mono().since(due).max(*took));
        }
        let right = outcome.right_to_lead().map(|until| (until, outcome.clone()));
        let read = match &outcome {
            Outcome::Cluster(cluster) => Some(cluster.clone()),
            _ => None,
        };
        if matches!(cycle.awaited(index), Some(Command::RenewLeader)) {
            self.store.renewal_was_quick =
                matches!(outcome, Outcome::Leased { took, .. } if took < lease_timeout::QUICK);
            self.store.was_quick &= matches!(outcome, Outcome::Leased { .. });
        }
        let progress = cycle.outcome(index, outcome);
        if progress == Progress::Stray {
            metrics::counter!(own_metrics::LATE_RESPONSES).increment(1);
            return;
        }
        self.answered(index, ctx);
        if let Some((until, outcome)) = right {
            // The end of the cycle may come after the old lease has expired.
            self.right_to_lead(until, &outcome);
        }
        if let Some(cluster) = read {
            self.publisher.cluster(cluster, self.clock.mono(), self.clock.wall());
        }
        match progress {
            Progress::Stray | Progress::Waiting => {}
            Progress::RoundComplete => self.next_round(ctx),
            Progress::TailStep => self.tail_step(ctx),
        }
    }

    fn next_round(&mut self, ctx: &mut Ctx) {
        let Some(cycle) = self.cycle.as_mut() else { return };
        match std::mem::replace(&mut cycle.phase, Phase::Gather(Box::default())) {
            Phase::Round { view, asked } => self.ask_rules(complete_round(view, asked), ctx),
            other @ (Phase::Gather(_) | Phase::Tail { .. }) => cycle.phase = other,
        }
    }

    /// Stores and publishes the decision, then executes its final commands.
    fn finish(&mut self, view: Box<View>, finish: Box<CycleResult>, ctx: &mut Ctx) {
        cycle_log::sentence(&finish.sentence);
        self.memory = finish.memory.clone();
        // The agent can exit after this cycle, and its guard must then leave a paused server running.
        if self.server.fenced_in && self.memory.pause.drops_fence(&self.settings.global) {
            self.guard(self.server.may_write);
        }
        self.publisher.failsafe(self.shown_failsafe());
        self.publisher.lease(self.memory.shown_lease());
        self.publisher.scheduled_restart(self.memory.scheduled_restart.clone());
        self.publisher.standby(&self.memory);
        self.publisher.publish();
        let left = VecDeque::from(finish.commands.clone());
        if let Some(cycle) = self.cycle.as_mut() {
            cycle.phase = Phase::Tail { view, finish, left, current: Box::default() };
        }
        self.tail_step(ctx);
    }

    /// Logs the outcome of the completed command and sends the next one.
    fn tail_step(&mut self, ctx: &mut Ctx) {
        let Some(cycle) = self.cycle.as_mut() else { return };
        let ticket = cycle.ticket();
        let Phase::Tail { left, current, .. } = &mut cycle.phase else { return };
        if let Some(Asked { command, outcome: Some(outcome), .. }) = current.take() {
            cycle_log::tail_outcome(&command, &outcome);
        }
        match left.pop_front() {
            Some(command) => {
                **current = Some(Asked { index: ticket.index, command: command.clone(), outcome: None });
                self.send(ticket, command, ctx);
            }
            None => self.close(ctx),
        }
    }

    /// Ends a cycle that reached a decision.
    fn close(&mut self, ctx: &mut Ctx) {
        let Some(OpenCycle { rounds, phase, .. }) = self.cycle.take() else { return };
        let Phase::Tail { view, finish, .. } = phase else { return };
        self.publisher.cycle_ended();
        self.requests.settle(finish.responses.clone());
        let wake_in = finish.wake_in;
        let exit = finish.exit.clone();
        if view.server.role != Role::Uninitialized {
            self.partners.data_dir_seen.do_send(DataDirExists);
        }
        let rule = cycle_log::variant(&finish.rule);
        self.journal.record(Record { view: *view, rounds, finish: *finish });
        let took = self.clock.mono().since(self.publisher.last_start());
        own_metrics::cycle(&rule, took.as_secs_f64());
        match exit {
            Some(exit) => {
                self.finished = true;
                if !exit.reason.is_empty() {
                    cycle_log::critical(&exit.reason);
                }
                self.lifecycle.do_send(AgentDone(exit));
            }
            None => self.plan_next(wake_in, ctx),
        }
    }

    /// Ends a cycle without a decision. The lease is not renewed, and the next cycle starts with a new view.
    fn give_up(&mut self, reason: &str, ctx: &mut Ctx) {
        if let Some(cycle) = self.cycle.take() {
            tracing::error!("Cycle {} was aborted: {reason}", cycle.number);
            metrics::counter!(own_metrics::CYCLES_GIVEN_UP).increment(1);
            self.publisher.cycle_ended();
        }
        self.plan_next(None, ctx);
    }

    fn plan_next(&mut self, wake_in: Option<Duration>, ctx: &mut Ctx) {
        for (_, handle) in std::mem::take(&mut self.timers.deadlines) {
            ctx.cancel_future(handle);
        }
        let now = self.clock.mono();
        let leads = self.memory.leads_until().is_some_and(|until| until > now);
        let global = &self.settings.global;
        let period = if leads { global.between_renewals(global.loop_wait) } else { global.loop_wait };
        let due = self.timers.schedule.after_cycle(now, period, leads, wake_in);
        let took = now.since(self.publisher.last_start());
        if due.overrun && (period == global.loop_wait || took >= global.loop_wait) {
            tracing::warn!(target: "patroni.__main__", "Loop time exceeded, rescheduling immediately.");
        }
        self.plan(due.at, wake_in.is_some(), ctx);
        self.actor_check.do_send(CheckActors);
        if let Some(at) = self.timers.woken.take() {
            self.plan(at.max(now + super::schedule::WOKEN_GAP), true, ctx);
        }
    }
}

/// Marks a part of the view as timed out.
fn time_out_part(gather: &mut Gather, index: usize) {
    match index {
        LOAD => {
            let reason = "the DCS request timed out".to_owned();
            gather.cluster = Some(Err(StoreFailure { reason, is_revoked: false }));
            gather.configured = true;
        }
        OBSERVE => gather.server = Some(None),
        STATUS => gather.status = Some(None),
        _ => gather.configured = true,
    }
}
