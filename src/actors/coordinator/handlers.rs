//! The coordinator's message handlers.

use super::run_cycle::{CONFIGURE, LOAD, OBSERVE, STATUS};
use super::{Coordinator, Partners, ReadJournal, StopAgent, lease_timeout};
use crate::actors::config_store::{ApplyDynamic, Conditions, DynamicApplied, Strictness};
use crate::actors::messages::{
    ApiServed, Ask, ClusterLoaded, Executed, HostReported, Observed, ReportTo, ServerMoved, SettingsChanged,
    StatusResponse, Ticket, Wake,
};
use crate::actors::watchdog::WatchdogChanged;
use crate::cluster::Cluster;
use crate::config::keys::dynamic::SHORT_LEASES;
use crate::ha::{Request, Response, ResponseKind, ServerReport, StoreFailure, short_leases};
use actix::{AsyncContext, Context, Handler};
use std::time::Duration;

/// Computing the settings needs no I/O.
const CONFIGURE_TIMEOUT: Duration = Duration::from_secs(2);

impl Coordinator {
    /// Sends a new dynamic configuration to the config store. Returns whether a reply is outstanding.
    fn offer_config(&mut self, cluster: &Cluster, ticket: Ticket, ctx: &mut Context<Self>) -> bool {
        let Some(config) = cluster.config.as_ref().filter(|c| !c.data.is_empty()) else { return false };
        let obstacle =
            |_| short_leases::obstacle(cluster, &self.settings.name, self.settings.store.name(), &self.watchdog);
        let against_short_leases = config.data.get(SHORT_LEASES).and_then(obstacle);
        let strictness =
            Strictness { is_default: cluster.is_strict_by_default(), is_suspended: cluster.commits_alone() };
        let conditions = Conditions { against_short_leases, strictness };
        if self.config.applied.as_ref().is_some_and(|(key, applied)| key == config && *applied == conditions) {
            return false;
        }
        self.config.offered = Some((config.clone(), conditions.clone()));
        self.deadline(ticket, CONFIGURE_TIMEOUT, ctx);
        let reply = ctx.address().recipient();
        let data = (*config.data).clone();
        self.partners.config.do_send(ApplyDynamic { ticket, data, conditions, reply });
        true
    }

    fn late(&self) {
        metrics::counter!(crate::api::own_metrics::LATE_RESPONSES).increment(1);
    }
}

impl Handler<ClusterLoaded> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: ClusterLoaded, ctx: &mut Self::Context) {
        let awaited = |c: &mut super::OpenCycle| c.gather().is_some_and(|g| g.cluster.is_none());
        if !self.is_current(msg.ticket) || !self.cycle.as_mut().is_some_and(awaited) {
            self.late();
            return;
        }
        self.answered(LOAD, ctx);
        let took = self.clock.mono().since(self.publisher.last_start());
        self.store.was_quick = msg.result.is_ok() && took < lease_timeout::QUICK;
        let waits = match &msg.result {
            Ok(cluster) => {
                self.publisher.cluster(cluster.clone(), self.clock.mono(), self.clock.wall());
                let ticket = Ticket { cycle: msg.ticket.cycle, index: CONFIGURE };
                self.offer_config(cluster, ticket, ctx)
            }
            Err(_) => false,
        };
        if let Some(gather) = self.cycle.as_mut().and_then(super::OpenCycle::gather) {
            gather.cluster = Some(msg.result.map_err(|error| StoreFailure {
                reason: error.to_string(),
                is_revoked: error == crate::dcs::DcsError::Revoked,
            }));
            gather.configured = !waits;
        }
        self.gathered(ctx);
    }
}

impl Handler<DynamicApplied> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: DynamicApplied, ctx: &mut Self::Context) {
        // A late reply counts too: the settings are already in effect.
        self.config.applied = self.config.offered.clone();
        self.config.effective = msg.dynamic;
        self.identity.me = None;
        self.settings = msg.settings.clone();
        self.publisher.settings(msg.settings);
        self.shorten_lease();
        if !self.is_current(msg.ticket) {
            return;
        }
        self.answered(CONFIGURE, ctx);
        if let Some(gather) = self.cycle.as_mut().and_then(super::OpenCycle::gather) {
            gather.configured = true;
        }
        self.gathered(ctx);
    }
}

impl Handler<Observed> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: Observed, ctx: &mut Self::Context) {
        let current = self.is_current(msg.ticket);
        // Reports arrive in order, so even a late one is the newest.
        self.show_server(&msg.report);
        let Some(gather) = self.cycle.as_mut().and_then(super::OpenCycle::gather).filter(|_| current) else {
            self.server.ended.extend(msg.report.ended);
            self.late();
            return;
        };
        let earlier = gather.server.take().flatten().map(|r| r.ended).unwrap_or_default();
        let ended = earlier.into_iter().chain(msg.report.ended).collect();
        gather.server = Some(Some(ServerReport { ended, ..msg.report }));
        self.answered(OBSERVE, ctx);
        self.gathered(ctx);
    }
}

impl Handler<ServerMoved> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: ServerMoved, _ctx: &mut Self::Context) {
        self.show_server(&msg.0);
    }
}

impl Handler<StatusResponse> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: StatusResponse, ctx: &mut Self::Context) {
        let current = self.is_current(msg.ticket);
        let gather = self.cycle.as_mut().and_then(super::OpenCycle::gather).filter(|g| current && g.status.is_none());
        match gather {
            Some(gather) => {
                gather.status = Some(msg.status.clone());
                self.server.position =
                    msg.status.as_ref().map(crate::cluster::NodeStatus::position).or(self.server.position);
                self.publisher.status(msg.status, self.clock.mono());
                self.answered(STATUS, ctx);
                self.gathered(ctx);
            }
            None => self.late(),
        }
    }
}

impl Handler<Executed> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: Executed, ctx: &mut Self::Context) {
        if self.is_current(msg.ticket) {
            self.outcome(msg.ticket.index, msg.outcome, ctx);
        } else {
            self.late();
        }
    }
}

impl Handler<Wake> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: Wake, ctx: &mut Self::Context) {
        if msg == Wake::PostmasterExit {
            crate::sys::notify::still_ready();
        }
        if self.finished {
            return;
        }
        // A member that is not a writable primary notices this in its next cycle.
        if msg == Wake::StoreLost && !self.server.fenced_in {
            return;
        }
        let at = self.timers.schedule.woken(msg, self.clock.mono());
        if self.cycle.is_some() {
            if matches!(msg, Wake::Job | Wake::PostmasterExit) {
                self.look_again(ctx);
            }
            self.timers.woken = Some(self.timers.woken.map_or(at, |other| other.min(at)));
        } else {
            self.plan(at, true, ctx);
        }
    }
}

impl Handler<Ask> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: Ask, ctx: &mut Self::Context) {
        let taken = if msg.request == Request::Wake {
            let response = Response { kind: ResponseKind::Done, text: String::new() };
            if msg.response.send(response).is_err() {
                tracing::debug!("the REST request was abandoned before its response");
            }
            true
        } else {
            self.requests.add(msg.request, self.clock.mono(), msg.response)
        };
        if taken {
            self.handle(Wake::Request, ctx);
        }
    }
}

impl Handler<SettingsChanged> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: SettingsChanged, ctx: &mut Self::Context) {
        self.settings = msg.0.clone();
        self.identity.me = None;
        self.publisher.settings(msg.0);
        self.shorten_lease();
        self.handle(Wake::Request, ctx);
    }
}

impl Handler<ApiServed> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: ApiServed, ctx: &mut Self::Context) {
        if self.identity.api_url != msg.0 {
            self.identity.api_url = msg.0;
            self.handle(Wake::Request, ctx);
        }
    }
}

impl Handler<HostReported> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: HostReported, ctx: &mut Self::Context) {
        self.identity.host = Some(msg.0);
        self.handle(Wake::Job, ctx);
    }
}

impl Handler<WatchdogChanged> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: WatchdogChanged, _ctx: &mut Self::Context) {
        self.watchdog = msg.0;
        self.publisher.watchdog(msg.0);
    }
}

impl Handler<StopAgent> for Coordinator {
    type Result = ();

    fn handle(&mut self, _msg: StopAgent, ctx: &mut Self::Context) {
        if !self.stopping {
            self.stopping = true;
            self.handle(Wake::Request, ctx);
        }
    }
}

impl Handler<Partners> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: Partners, _ctx: &mut Self::Context) {
        self.partners = msg;
    }
}

impl Handler<ReportTo> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: ReportTo, _ctx: &mut Self::Context) {
        self.journal.report_to(msg.0);
    }
}

impl Handler<ReadJournal> for Coordinator {
    type Result = ();

    fn handle(&mut self, msg: ReadJournal, _ctx: &mut Self::Context) {
        if msg.response.send(self.journal.explain()).is_err() {
            tracing::debug!("the request for the journal was abandoned");
        }
    }
}
