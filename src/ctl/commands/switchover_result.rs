//! What has become of a switchover. The REST responses are Patroni's: they give no reason, and end after 20 s.

use crate::cluster::{Member, SwitchoverState, is_table_sync_slot};
use crate::ctl::ask;
use crate::ctl::context::Context;
use crate::reports::Checkup;
use serde::Deserialize;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(250);
/// A busy leader can miss a request.
const ATTEMPTS: u32 = 3;
/// The time for the election after the leader has released the lock.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Deserialize)]
struct Report {
    last_switchover: Option<SwitchoverState>,
}

/// The response to POST /switchover.
pub(super) struct Response {
    pub status: u16,
    pub text: String,
}

/// Waits while `leader` is still stopping, and updates the response. Returns what the operator must know besides it.
pub(super) async fn complete(
    context: &mut Context<'_>,
    cluster_name: &str,
    (leader, candidate): (&Member, Option<&str>),
    response: &mut Response,
) -> Option<String> {
    // Patroni 4.2 adds to this text.
    let is_open = response.text.starts_with("Switchover status unknown");
    let has_begun = is_open || response.status == 200 || response.text == "Switchover failed";
    // Python Patroni has no such report.
    if !has_begun || leader.data.reserves_timelines != Some(true) {
        return None;
    }
    let name = leader.name.as_str();
    if is_open {
        context.console.line(&format!("Waiting for {name} to stop. Ctrl-C does not cancel the switchover"));
    }
    let state = final_state(context, leader).await;
    if state == Some(SwitchoverState::LacksSlots) && response.status != 200 {
        "Switchover failed".clone_into(&mut response.text);
        if let Some(slot) = table_sync_slot(context, leader).await {
            return Some(format!(
                "A subscriber is still synchronizing a table with slot {slot}, so {name} remains the leader. Try again \
                 when it has finished. If its subscription no longer exists, run \
                 SELECT pg_drop_replication_slot('{slot}') on {name}."
            ));
        }
        return Some(format!(
            "The candidate has no usable copy of a logical slot, so {name} remains the leader. Run patronictl doctor, \
             and try again when it has one. To give up the slot, drop it or add it to ignore_slots."
        ));
    }
    if state == Some(SwitchoverState::Cancelled) && response.status != 200 {
        "Switchover failed".clone_into(&mut response.text);
        return Some(format!(
            "No candidate had received all WAL, so {name} remains the leader and no commit is lost. \
             Check replication with patronictl doctor, and try again."
        ));
    }
    if is_open && let Some(new) = next_leader(context, cluster_name, name).await {
        let text = match candidate.filter(|candidate| *candidate != new) {
            Some(candidate) => format!("Switched over to \"{new}\" instead of \"{candidate}\""),
            None => format!("Successfully switched over to \"{new}\""),
        };
        *response = Response { status: 200, text };
    }
    state.map(|_| {
        format!(
            "Warning: {name} has not confirmed a clean stop with all WAL handed over. Commits can be lost as in a \
             failover; see patronictl incidents."
        )
    })
}

async fn table_sync_slot(context: &Context<'_>, leader: &Member) -> Option<String> {
    let checkup: Checkup = ask::all(context, &[leader], "doctor", ask::LOOK_TIMEOUT).await.first()?.read()?;
    checkup.server.slots.into_iter().map(|slot| slot.name).find(|name| is_table_sync_slot(name))
}

/// An agent that does not respond has confirmed nothing.
async fn final_state(context: &Context<'_>, leader: &Member) -> Option<SwitchoverState> {
    let mut failures = 0;
    while failures < ATTEMPTS {
        let responses = ask::all(context, &[leader], "patroni", ask::TIMEOUT).await;
        match responses.first().and_then(|response| response.read::<Report>()) {
            Some(Report { last_switchover: Some(SwitchoverState::CopyingSlots | SwitchoverState::Stopping) }) => {
                failures = 0
            }
            Some(report) => return report.last_switchover,
            None => failures += 1,
        }
        tokio::time::sleep(POLL).await;
    }
    Some(SwitchoverState::Interrupted)
}

async fn next_leader(context: &mut Context<'_>, cluster_name: &str, former: &str) -> Option<String> {
    let deadline = context.clock.mono() + ELECTION_TIMEOUT;
    while context.clock.mono() < deadline {
        let cluster = context.load(cluster_name).await.ok()?;
        if let Some(leader) = cluster.leader_name().filter(|leader| leader.as_str() != former) {
            return Some(leader.to_string());
        }
        tokio::time::sleep(POLL).await;
    }
    None
}
