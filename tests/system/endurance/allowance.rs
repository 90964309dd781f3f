//! The outage that a step may cause. It depends only on what is known before the step.

use super::events::{Aimed, Effect, Step};
use patroni::cluster::defaults::EMBEDDED_TTL;
use std::time::Duration;

/// All times are in seconds. This one is for a busy test machine.
const SLACK: u32 = 8;
/// A stop that waits for a failing archiver, and a start or promotion.
const RESTART: u32 = 20;
/// The keepalives of the printed strings detect a lost host.
const KEEPALIVE: u32 = 12;
/// The agent gives up a postmaster that accepts no connection.
const UNRESPONSIVE: u32 = 30;

/// One client of the application.
#[derive(Clone, Copy, Debug)]
pub struct Client {
    /// `direct`, `connect`, `proxy` or `sessions`.
    pub path: &'static str,
    pub keeps_connection: bool,
    pub connect_timeout: u32,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Allowance {
    pub outage: Duration,
    /// The manual promises no progress during the step, so the outage counts from its end.
    pub waits: bool,
    pub allows_errors: bool,
}

pub fn allowance(step: Step, standbys: usize, is_strict: bool, client: Client) -> Allowance {
    let effect = |part: Option<Aimed>| part.map_or(Effect::None, |part| part.event.effect);
    let (command, fault) = (effect(step.command), effect(step.fault));
    let stops =
        |part: &Aimed| !matches!(part.event.effect, Effect::None | Effect::Delay | Effect::Pause | Effect::Refusal);
    let stopped = |role: &str| step.parts().filter(stops).filter(|part| part.role.starts_with(role)).count();
    let has_no_standby = stopped("standby") + stopped("primary") >= standbys;
    let is_undisturbed = stopped("primary") == 0 && !has_no_standby;

    // The guarantees cover the loss of one host. A command that stops a server can take a second one.
    let is_known_loss = step.is_fault_first && step.fault.is_some_and(|it| it.role != "primary");
    let is_second_loss = match command {
        Effect::None => false,
        Effect::Restart | Effect::Copy => fault != Effect::None && !is_known_loss || fault == Effect::Delay,
        _ => fault != Effect::None,
    };
    let waits = is_second_loss && !is_undisturbed
        || is_strict && has_no_standby
        || [command, fault].contains(&Effect::Refusal) && !client.keeps_connection;

    // These paths lead through no other member.
    let is_direct = ["direct", "connect"].contains(&client.path);
    let failover = EMBEDDED_TTL + RESTART + KEEPALIVE + client.connect_timeout;
    let cost = |part: Aimed| match part.event.effect {
        Effect::None | Effect::Pause | Effect::Refusal => 0,
        Effect::Delay => 15,
        Effect::Replacement => 90,
        _ if is_undisturbed && is_direct && client.keeps_connection => 0,
        _ if is_undisturbed && is_direct => client.connect_timeout,
        Effect::Restart | Effect::Copy if is_undisturbed => 0,
        _ if is_undisturbed => KEEPALIVE + client.connect_timeout,
        Effect::Restart | Effect::Copy => RESTART,
        Effect::Members | Effect::Loss => failover,
        Effect::Hang => UNRESPONSIVE + failover,
    };
    Allowance {
        outage: Duration::from_secs((SLACK + step.parts().map(cost).sum::<u32>()).into()),
        waits,
        allows_errors: !(is_undisturbed && is_direct && client.keeps_connection),
    }
}

#[apply(system_test)]
fn the_allowance_follows_the_event_and_the_topology() {
    let of = |step, standbys, is_strict, keeps_connection| {
        let client = Client { path: "direct", keeps_connection, connect_timeout: 3 };
        let Allowance { outage, waits, allows_errors } = allowance(Step::parse(step), standbys, is_strict, client);
        (outage.as_secs(), waits, allows_errors)
    };
    assert_eq!(of("agent-killed:primary", 2, false, true), (8, false, false));
    assert_eq!(of("reboot:standby", 2, true, true), (8, false, false));
    assert_eq!(of("reboot:standby", 2, true, false), (11, false, true));
    assert_eq!(of("reboot:standby", 1, true, true), (48, true, true));
    assert_eq!(of("repository-down+restart:primary", 2, true, true), (28, false, true));
    assert_eq!(of("power-loss:standby+switchover", 2, false, true), (68, false, true));
    assert_eq!(of("maintenance+power-loss:primary", 2, false, true), (48, true, true));
}
