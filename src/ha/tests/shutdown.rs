//! The table of a stop's escalations, which has the same rows as the one in docs/internals/rules.md.

use crate::cluster::StopMode;
use crate::ha::shutdown::Escalation::{Archiver, CrashRecovery, NoProgress, Timeout};
use crate::ha::shutdown::StopStep::{EndSender, Escalate, Wait};
use crate::ha::shutdown::{ArchiverFacts, SPARE_TIMEOUT, SenderFacts, StopFacts, StopStep, next_step};
use crate::reports::{SenderProcess, WalSender};
use std::time::Duration;

const DAY: Duration = Duration::from_hours(24);

struct Row {
    name: &'static str,
    /// In seconds.
    limit: u64,
    step: StopStep,
    /// The facts when the evidence has lasted this long since the signal.
    facts: fn(Duration) -> StopFacts,
    /// Each of these changes makes the stop wait, however long it takes.
    look_alikes: &'static [fn(&mut StopFacts)],
}

fn planned() -> StopFacts {
    StopFacts { is_planned: true, ..StopFacts::new(StopMode::Fast, None) }
}

fn with_sender(logical_backlog: Option<u64>, change: impl FnOnce(&mut SenderFacts)) -> StopFacts {
    let process = SenderProcess { pid: 1, start_ticks: 0 };
    let (application_name, slot, timeout) = ("b".into(), "b".into(), Some(Duration::from_secs(55)));
    let sender = WalSender { process, application_name, slot, logical_backlog, retained: 0, timeout };
    let mut sender = SenderFacts::new(sender, false);
    change(&mut sender);
    StopFacts { senders: vec![sender], ..planned() }
}

/// With the settings of `patroni init`.
fn service_stop(logical_backlog: Option<u64>) -> StopFacts {
    let facts =
        with_sender(logical_backlog, |it| (it.is_dispensable, it.is_blocked) = (true, logical_backlog.is_none()));
    StopFacts { service_timeout: Some(Duration::from_secs(6)), is_checkpointer_busy: false, ..facts }
}

fn archiving(waited: Duration, stalled: Duration) -> StopFacts {
    let archiver = ArchiverFacts { is_needed: false, backlog: 3, waited, stalled, senders_are_gone: true };
    StopFacts { archiver, ..planned() }
}

const ROWS: &[Row] = &[
    Row {
        name: "stalled member",
        limit: 3,
        step: EndSender(0),
        facts: |time| with_sender(None, |it| (it.stalled, it.spare_timeout) = (time, Some(SPARE_TIMEOUT))),
        look_alikes: &[
            |it| it.senders[0].spare_timeout = None,
            |it| it.senders[0].stalled = Duration::ZERO,
            |it| it.is_planned = false,
        ],
    },
    Row {
        name: "logical client with copies",
        limit: 0,
        step: EndSender(0),
        facts: |_| with_sender(Some(1 << 30), |it| it.is_safe = true),
        look_alikes: &[|it| it.senders[0].is_safe = false, |it| it.senders[0].sender.logical_backlog = None],
    },
    Row {
        name: "logical client that loses nothing",
        limit: 5,
        step: EndSender(0),
        facts: |_| with_sender(Some(0), |it| it.is_permanent = true),
        look_alikes: &[|it| it.senders[0].is_permanent = false, |it| it.senders[0].sender.logical_backlog = None],
    },
    Row {
        name: "stalled logical client",
        limit: 60,
        step: EndSender(0),
        facts: |time| with_sender(Some(1 << 30), |it| it.stalled = time),
        look_alikes: &[
            |it| it.senders[0].stalled = Duration::ZERO,
            |it| it.senders[0].sender.logical_backlog = None,
            |it| it.client_timeout = Some(Duration::ZERO),
        ],
    },
    Row {
        name: "other client in a service stop",
        limit: 20,
        step: EndSender(0),
        facts: |_| service_stop(None),
        look_alikes: &[
            |it| it.senders[0].is_dispensable = false,
            // A physical client that keeps up.
            |it| it.senders[0].is_blocked = false,
            // A logical client that makes progress, and whose slot has no copy.
            |it| it.senders[0].sender.logical_backlog = Some(1 << 30),
            |it| it.is_shut_down = true,
            |it| it.service_timeout = None,
            |it| it.is_checkpointer_busy = true,
            |it| it.client_timeout = Some(Duration::ZERO),
        ],
    },
    Row {
        name: "client that does not confirm",
        limit: 55,
        step: EndSender(0),
        facts: |time| {
            let facts = with_sender(None, |it| (it.is_dispensable, it.unconfirmed) = (true, time));
            StopFacts { is_shut_down: true, client_timeout: Some(Duration::from_secs(4)), ..facts }
        },
        look_alikes: &[
            |it| it.senders[0].is_dispensable = false,
            |it| it.senders[0].unconfirmed = Duration::ZERO,
            |it| it.senders[0].sender.timeout = None,
            |it| it.client_timeout = Some(Duration::ZERO),
        ],
    },
    Row {
        name: "timeout of a fast stop",
        limit: 45,
        step: Escalate(Timeout),
        facts: |_| StopFacts::new(StopMode::Fast, Some(Duration::from_secs(45))),
        look_alikes: &[|it| it.timeout = None],
    },
    Row {
        name: "no progress",
        limit: 300,
        step: Escalate(NoProgress),
        facts: |stalled| StopFacts { stalled, ..planned() },
        look_alikes: &[|it| it.stalled = Duration::ZERO],
    },
    Row {
        name: "no progress of an unready standby",
        limit: 30,
        step: Escalate(NoProgress),
        facts: |stalled| StopFacts { stalled, is_unready_standby: true, ..StopFacts::new(StopMode::Fast, None) },
        look_alikes: &[|it| it.stalled = Duration::ZERO],
    },
    Row {
        name: "stalled archiver",
        limit: 10,
        step: Escalate(Archiver),
        facts: |time| archiving(time, time),
        look_alikes: &[
            |it| it.archiver.stalled = Duration::ZERO,
            |it| it.archiver.backlog = 0,
            |it| it.archiver.is_needed = true,
            |it| it.archiver.senders_are_gone = false,
        ],
    },
    Row {
        name: "archiver in a restart",
        limit: 10,
        step: Escalate(Archiver),
        facts: |time| StopFacts { is_restart: true, ..archiving(time, Duration::ZERO) },
        look_alikes: &[
            |it| it.archiver.backlog = 0,
            |it| it.archiver.is_needed = true,
            |it| it.archiver.senders_are_gone = false,
        ],
    },
    Row {
        name: "crash recovery",
        limit: 0,
        step: Escalate(CrashRecovery),
        facts: |_| StopFacts { in_crash_recovery: true, ..planned() },
        look_alikes: &[|it| it.in_crash_recovery = false],
    },
    Row {
        name: "timeout of an immediate stop",
        limit: 10,
        step: Escalate(Timeout),
        facts: |_| StopFacts { in_crash_recovery: true, ..StopFacts::new(StopMode::Immediate, None) },
        look_alikes: &[],
    },
];

#[test]
fn a_stop_escalates_at_its_limit_and_only_with_evidence() {
    for row in ROWS {
        let limit = Duration::from_secs(row.limit);
        assert_eq!(next_step(&(row.facts)(limit), limit), row.step, "{}", row.name);
        if let Some(before) = limit.checked_sub(Duration::from_millis(1)) {
            assert_eq!(next_step(&(row.facts)(before), before), Wait, "{}", row.name);
        }
        for (index, change) in row.look_alikes.iter().enumerate() {
            let mut facts = (row.facts)(DAY);
            change(&mut facts);
            assert_eq!(next_step(&facts, DAY), Wait, "{}, look-alike {index}", row.name);
        }
    }
}

#[test]
fn the_manual_has_the_same_escalations() {
    let page = include_str!("../../../docs/internals/rules.md");
    let table = page.lines().skip_while(|line| !line.starts_with("| case | evidence |")).skip(2);
    let table: Vec<Vec<&str>> = table.map_while(|line| Some(line.strip_prefix("| ")?.split(" | ").collect())).collect();
    assert_eq!(table.len(), ROWS.len());
    for (cells, row) in table.iter().zip(ROWS) {
        let facts = (row.facts)(DAY);
        let limit = match facts.timeout {
            Some(_) => "`primary_stop_timeout`".into(),
            None if facts.is_shut_down => "`wal_sender_timeout`".into(),
            None => format!("{} s", row.limit),
        };
        let action = match (row.step, facts.mode) {
            (EndSender(_), _) => "the WAL sender is terminated",
            (_, StopMode::Fast) => "immediate stop",
            (_, StopMode::Immediate) => "SIGKILL",
        };
        assert!(cells[0] == row.name && cells[2].starts_with(&limit) && cells[3].starts_with(action), "{cells:?}");
    }
}

#[test]
fn limits_that_depend_on_the_backlog_or_on_the_timeout() {
    let seconds = |facts: &StopFacts| (0..1000).find(|it| next_step(facts, Duration::from_secs(*it)) != Wait);
    for (mebibytes, limit) in [(20, 25), (1000, 240)] {
        let unplanned = StopFacts { is_planned: false, ..with_sender(Some(mebibytes << 20), |_| ()) };
        assert_eq!(seconds(&unplanned), Some(limit));
    }
    for (lease, configured, is_permanent, limit) in
        [(25, None, false, 25), (25, Some(4), false, 4), (6, Some(90), true, 90), (25, Some(0), true, 25)]
    {
        let (service_timeout, client_timeout) = (Some(Duration::from_secs(lease)), configured.map(Duration::from_secs));
        let mut facts = StopFacts { service_timeout, client_timeout, ..service_stop(None) };
        facts.senders[0].is_permanent = is_permanent;
        assert_eq!(seconds(&facts), Some(limit));
    }
    for (configured, is_permanent, limit) in [(None, false, None), (Some(40), false, Some(40)), (None, true, Some(20))]
    {
        let mut facts =
            StopFacts { client_timeout: configured.map(Duration::from_secs), ..service_stop(Some(1 << 30)) };
        facts.senders[0].is_permanent = is_permanent;
        assert_eq!(seconds(&facts), limit);
    }
    for (stalled, limit) in [(89, None), (90, Some(0))] {
        let facts = with_sender(Some(0), |it| it.stalled = Duration::from_secs(stalled));
        assert_eq!(seconds(&StopFacts { client_timeout: Some(Duration::from_secs(90)), ..facts }), limit);
    }
    for (timeout, limit) in [(None, 10), (Some(2), 10), (Some(45), 45)] {
        assert_eq!(seconds(&StopFacts::after_escalation(timeout.map(Duration::from_secs))), Some(limit));
    }
    assert_eq!(seconds(&StopFacts::new(StopMode::Immediate, Some(Duration::from_secs(2)))), Some(2));
}
