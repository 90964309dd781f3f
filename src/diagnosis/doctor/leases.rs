//! Checks which `ttl` the DCS latency allows, and whether short leases are in effect.

use super::{Check, ClusterReport, Findings};

/// The DCS read in a primary's cycle may take about a quarter of a short lease.
const TTL_PER_REQUEST: f64 = 4.0;
const SHORTEST_TTL: f64 = 3.0;

/// The lowest `ttl` that a DCS request of this many seconds allows.
pub fn least_ttl(request: f64) -> f64 {
    (request * TTL_PER_REQUEST).ceil().max(SHORTEST_TTL)
}

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let short = report.global.short_leases;
    for member in report.members.iter().filter(|m| short.is_some() && m.member.data.short_leases.is_none()) {
        let text = format!("the member does not support short_leases, so ttl is {}", report.global.ttl.as_secs());
        let advice = "Short leases require this agent version, etcd3, kubernetes or raft, and no watchdog device. Otherwise turn them off.";
        out.warning(Check::Ttl, Some(member.name()), text, advice);
    }
    let ttl = short.map_or(report.global.ttl, |timing| timing.ttl).as_secs();
    for member in &report.members {
        let delay = member.checkup.as_ref().and_then(|checkup| checkup.server.service.restart_seconds);
        if let Some(delay) = delay.filter(|delay| *delay > ttl / 2) {
            let text = format!(
                "systemd restarts a failed agent after {delay} s, so with ttl {ttl} a primary is stopped first"
            );
            let advice = "Run `systemctl edit patroni` there, and set RestartSec=1 in [Service] and StartLimitIntervalSec=0 in [Unit].";
            out.warning(Check::Unit, Some(member.name()), text, advice);
        }
    }
    let requests = report.members.iter().filter_map(|m| m.checkup.as_ref()?.store_slowest_seconds);
    let Some(slowest) = requests.reduce(f64::max) else { return };
    let least = least_ttl(slowest);
    let text = format!("the slowest recent DCS request took {slowest:.3} s, which allows a ttl of {least} or more");
    if short.is_some_and(|timing| timing.ttl.as_secs_f64() < least) {
        if report.global.failsafe_mode {
            return out.ok(Check::Ttl, None, format!("{text} without failsafe_mode"));
        }
        out.warning(Check::Ttl, None, text, "Raise ttl and retry_timeout, or turn failsafe_mode on.");
    } else {
        out.ok(Check::Ttl, None, text);
    }
}
