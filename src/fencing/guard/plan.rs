//! The guard's next step, as a pure function of its last order and its observations.

use super::message::Order;

/// The state of a watched process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProcessState {
    Runs,
    Gone,
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct View {
    /// Nanoseconds since boot.
    pub now: u64,
    pub order: Order,
    /// The agent has exited.
    pub agent_gone: bool,
    /// No more orders will arrive: the agent has exited or has disconnected this guard.
    pub line_closed: bool,
    pub postmaster: ProcessState,
    /// Another guard for this server has been started, so another agent is running.
    pub replaced: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Wait for an event, or until this time.
    Wait(Option<u64>),
    /// Stop the postmaster and all other server processes, then clear the deadline.
    Stop,
    /// Both the postmaster and the agent died. Kill the remaining server processes, release the leader key and exit.
    CleanUp,
    End,
}

pub(super) fn next(view: &View) -> Step {
    let order = &view.order;
    let has_lease = order.armed && order.deadline != 0;
    if !has_lease {
        return if view.line_closed { Step::End } else { Step::Wait(None) };
    }
    if view.agent_gone && view.postmaster != ProcessState::Runs {
        // If there is a new agent, it handles the server and the key.
        return if view.replaced { Step::End } else { Step::CleanUp };
    }
    if order.deadline <= view.now {
        return Step::Stop;
    }
    Step::Wait(Some(order.deadline))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_guard_does_what_its_view_asks_for() {
        let armed = Order { armed: true, deadline: 100, lease_end: 120, pid: 7, ..Order::default() };
        let idle = Order { armed: false, ..armed };
        let leaseless = Order { deadline: 0, ..armed };
        let (runs, gone, unknown) = (ProcessState::Runs, ProcessState::Gone, ProcessState::Unknown);
        // Agent: `t` running, `f` exited, `-` running but disconnected.
        for (what, order, now, agent, postmaster, replaced, expected) in [
            ("in time", armed, 50, 't', runs, false, Step::Wait(Some(100))),
            ("late", armed, 100, 't', runs, false, Step::Stop),
            ("late, the server down, the agent frozen", armed, 101, 't', gone, false, Step::Stop),
            ("the agent handles a crashed server", armed, 50, 't', gone, false, Step::Wait(Some(100))),
            ("killed agent", armed, 50, 'f', runs, false, Step::Wait(Some(100))),
            ("killed agent, late", armed, 100, 'f', runs, false, Step::Stop),
            ("killed agent, late, another is there", armed, 100, 'f', runs, true, Step::Stop),
            ("both killed", armed, 50, 'f', gone, false, Step::CleanUp),
            ("killed while it started the server", armed, 50, 'f', unknown, false, Step::CleanUp),
            ("both killed, another is there", armed, 50, 'f', gone, true, Step::End),
            ("both killed, late, another is there", armed, 100, 'f', gone, true, Step::End),
            ("let go", armed, 50, '-', gone, true, Step::Wait(Some(100))),
            ("let go, late", armed, 100, '-', runs, true, Step::Stop),
            ("disarmed", idle, 500, 't', runs, false, Step::Wait(None)),
            ("disarmed, killed agent", idle, 50, 'f', gone, false, Step::End),
            ("disarmed, let go", idle, 50, '-', runs, false, Step::End),
            ("no lease", leaseless, 500, 't', runs, false, Step::Wait(None)),
            ("no lease, killed agent", leaseless, 500, 'f', runs, false, Step::End),
        ] {
            let (agent_gone, line_closed) = (agent == 'f', agent != 't');
            let view = View { now, order, agent_gone, line_closed, postmaster, replaced };
            assert_eq!(next(&view), expected, "{what}");
        }
    }
}
