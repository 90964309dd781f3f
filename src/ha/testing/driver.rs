//! A test driver that supplies scripted outcomes for commands and checks the invariants in every round.

use super::secs;
use crate::cluster::*;
use crate::ha::invariant::check_round;
use crate::ha::{
    Command, CycleResult, Decision, Job, JobId, JobKind, MAX_ROUNDS, Outcome, Response, ResponseKind, Round, View,
    decide,
};
use crate::reports::FailsafeAnswer;
use crate::types::{Lsn, Timeline};
use std::sync::Arc;

/// The scripted outcomes.
#[derive(Clone, Debug, Default)]
pub struct World {
    pub peers: Vec<PeerStatus>,
    /// The peers' status after the attempt to acquire the lock, if it differs.
    pub peers_later: Option<Vec<PeerStatus>>,
    pub renew: Option<Outcome>,
    pub acquire: Option<Outcome>,
    pub release: Option<Outcome>,
    pub initialize: Option<Outcome>,
    pub watchdog: Option<Outcome>,
    pub job: Option<Outcome>,
    pub recovery: Option<(bool, bool)>,
    pub reload: Option<Arc<Cluster>>,
    pub own_timeline: Option<u32>,
    /// The status of the local server when it is read again. By default it is unchanged.
    pub own_status: Option<NodeStatus>,
    pub leader_point: Option<Outcome>,
    /// The WAL of the lock holder's server. By default it is unreachable.
    pub sender: Option<SenderWal>,
    pub identity: Option<TimelineStart>,
    pub detach: Option<Outcome>,
    pub checkpoint_end: Option<u64>,
    pub wal_end: Option<u64>,
    pub history: Option<History>,
    pub slots: Vec<(String, Option<Lsn>, bool)>,
    pub write_sync: Option<Outcome>,
    pub write_timeline: Option<Outcome>,
    /// The state of any task. By default it is running.
    pub task: Option<operation::TaskState>,
    /// The record of the other cluster in a switch. By default it is unreachable.
    pub other_record: Option<Operation>,
    pub write_operation: Option<Outcome>,
    pub write_config: Option<Outcome>,
    /// The servers that are probed accept writes.
    pub writable: bool,
    /// They run as standbys. By default they do not respond.
    pub in_recovery: bool,
    pub probe_times_out: bool,
    /// The members that do not accept a connection at once.
    pub connections: std::collections::BTreeMap<&'static str, Outcome>,
    pub set_names: Option<Outcome>,
    /// The standbys after a change of the list (name, `sync_state`, position). `None`: unchanged.
    pub standbys: Option<Vec<(String, String, u64)>>,
    /// Members that accept a failsafe request, and their positions.
    pub agree: Vec<(String, u64)>,
    /// Those that object. The others do not respond.
    pub refuse: Vec<String>,
    pub slots_to_copy: Vec<String>,
    pub unproven_slots: Vec<String>,
    pub archives: bool,
    /// The members that answer a probe for WAL, and whether they have removed it.
    pub wal_removed: Vec<(&'static str, bool)>,
}

pub fn world() -> World {
    World::default()
}

/// A standby that streams from this member.
pub fn standby(name: &str, sync_state: &str, lsn: u64) -> ReplicationConnection {
    ReplicationConnection {
        usename: None,
        application_name: name.to_owned(),
        client_addr: None,
        state: "streaming".to_owned(),
        sync_state: sync_state.to_owned(),
        sync_priority: 0,
        write_lsn: Some(Lsn(lsn)),
        flush_lsn: Some(Lsn(lsn)),
        replay_lsn: Some(Lsn(lsn)),
        pid: 1,
        slot_name: Some(slot_name(name)),
    }
}

/// A standby whose REST API responds.
pub fn peer(name: &str, lsn: u64) -> PeerStatus {
    PeerStatus {
        reachable: true,
        answered: true,
        in_recovery: Some(true),
        position: Lsn(lsn),
        replayed: Lsn(lsn),
        timeline: Some(Timeline(1)),
        role: Some(Role::Replica),
        ..PeerStatus::unreachable(name)
    }
}

impl World {
    pub fn peer(mut self, peer: PeerStatus) -> Self {
        self.peers.push(peer);
        self
    }

    pub fn change(mut self, f: impl FnOnce(&mut World)) -> Self {
        f(&mut self);
        self
    }

    /// The status of a server that applies every list.
    fn listed(&self, view: &View, names: &SyncNames) -> Outcome {
        let mut status = view.status.clone().unwrap_or_default();
        status.synchronous_standby_names = match names {
            SyncNames::Own(text) => text.clone(),
            SyncNames::Users => String::new(),
        };
        if let Some(standbys) = &self.standbys {
            status.replication = standbys.iter().map(|(name, state, lsn)| standby(name, state, *lsn)).collect();
        }
        Outcome::Status(Box::new(status))
    }

    fn poll(&self, view: &View, name: &str) -> PeerStatus {
        let later = view.done.iter().any(|(done, _)| *done == Command::AcquireLeader);
        let peers = self.peers_later.as_ref().filter(|_| later).unwrap_or(&self.peers);
        peers.iter().find(|p| p.name == *name).cloned().unwrap_or_else(|| PeerStatus::unreachable(name))
    }

    fn response(&self, view: &View, command: &Command) -> Outcome {
        let leased = Outcome::leased(view.now + secs(30));
        match command {
            Command::RenewLeader => self.renew.clone().unwrap_or(leased),
            Command::AcquireLeader => self.acquire.clone().unwrap_or(leased),
            Command::ReleaseLeader { .. } => self.release.clone().unwrap_or(Outcome::Ok),
            Command::Initialize { .. } => self.initialize.clone().unwrap_or(Outcome::Ok),
            Command::StartJob(_) => self.job.clone().unwrap_or(Outcome::JobStarted(JobId(41))),
            Command::ReloadCluster => {
                Outcome::Cluster(self.reload.clone().unwrap_or_else(|| view.cluster.clone().unwrap_or_default()))
            }
            Command::PollPeers(asked) => Outcome::Peers(asked.iter().map(|(name, _)| self.poll(view, name)).collect()),
            Command::PollPeersAndLost { members, lost } => {
                Outcome::Peers(members.iter().chain([lost]).map(|(name, _)| self.poll(view, name)).collect())
            }
            Command::CheckRecovery { .. } => {
                let (change, restart) = self.recovery.unwrap_or((false, false));
                Outcome::RecoveryCheck { change, restart }
            }
            Command::QueryOwnStatus => (self.own_status.clone().or(view.status.clone()))
                .map_or(Outcome::Unreachable("no".to_owned()), |status| Outcome::Status(Box::new(status))),
            Command::QueryOwnTimeline => {
                self.own_timeline.map_or_else(|| Outcome::Failed("no".to_owned()), |t| Outcome::Timeline(Timeline(t)))
            }
            Command::QueryLeader(_) => {
                self.leader_point.clone().unwrap_or_else(|| Outcome::Unreachable("no".to_owned()))
            }
            Command::QuerySender(_) => {
                self.sender.clone().map_or(Outcome::Unreachable("no".into()), Outcome::SenderWal)
            }
            Command::ReadIdentity => Outcome::Identity(self.identity),
            Command::Detach => self.detach.clone().unwrap_or(Outcome::Ok),
            Command::QueryCheckpointEnd { .. } => {
                self.checkpoint_end.map_or_else(|| Outcome::Failed("no".to_owned()), |l| Outcome::Lsn(Lsn(l)))
            }
            Command::CheckOwnWal { lsn, .. } => {
                self.wal_end.map_or_else(|| Outcome::Failed("no".to_owned()), |end| Outcome::WalReaches(end >= lsn.0))
            }
            Command::CheckOwnCommits { lsn, .. } => {
                self.wal_end.map_or_else(|| Outcome::Failed("no".to_owned()), |end| Outcome::WalReaches(end > lsn.0))
            }
            Command::ReadHistory(_) => {
                self.history.clone().map_or_else(|| Outcome::Failed("no".to_owned()), Outcome::History)
            }
            Command::ProbeWal { upstream, .. } => {
                let found = self.wal_removed.iter().find(|(name, _)| *name == upstream.name);
                found
                    .map_or_else(|| Outcome::Unreachable("no".to_owned()), |(_, removed)| Outcome::WalRemoved(*removed))
            }
            Command::QueryPendingRestart => Outcome::PendingRestart(view.server.pending_restart.clone()),
            Command::ReadSavedUpgrade => {
                self.other_record.clone().map_or(Outcome::Conflict, |it| Outcome::Operation(it.into()))
            }
            Command::QueryArchiving => Outcome::Archiving(self.archives),
            Command::SyncSlots(_) => Outcome::Slots(SlotReport {
                slots: self.slots.clone(),
                copy: self.slots_to_copy.clone(),
                unproven: self.unproven_slots.clone(),
                ..SlotReport::default()
            }),
            Command::CallFailsafe { ttl, members, .. } => Outcome::Failsafe {
                until: view.now + *ttl,
                answers: members
                    .iter()
                    .map(|(name, _)| {
                        let agrees = self.agree.iter().find(|(agrees, _)| agrees == name);
                        let position = agrees.map(|(_, lsn)| Lsn(*lsn));
                        FailsafeAnswer {
                            name: name.clone(),
                            accepted: agrees.is_some(),
                            refused: self.refuse.contains(name),
                            position,
                        }
                    })
                    .collect(),
            },
            Command::WriteSync(_) => self.write_sync.clone().unwrap_or(Outcome::Written(Revision(77))),
            Command::WriteTimeline(_) => self.write_timeline.clone().unwrap_or(Outcome::Written(Revision(78))),
            Command::WriteOperation(_) => self.write_operation.clone().unwrap_or(Outcome::Written(Revision(79))),
            Command::WriteConfig { .. } => self.write_config.clone().unwrap_or(Outcome::Ok),
            Command::ReadOperation { .. } => match &self.other_record {
                Some(record) => Outcome::Operation(Box::new(record.clone())),
                None => Outcome::Unreachable("no".to_owned()),
            },
            Command::RunTask(_) => Outcome::Task(self.task.clone().unwrap_or(operation::TaskState::Running)),
            Command::ProbeServer(_) if self.probe_times_out => Outcome::Unknown("timed out".to_owned()),
            Command::ProbeServer(_) if self.writable || self.in_recovery => Outcome::Writable(self.writable),
            Command::ProbeServer(_) => Outcome::Unreachable("no".to_owned()),
            Command::AwaitConnection(to) => self.connections.get(to.name.as_str()).cloned().unwrap_or(Outcome::Ok),
            Command::DeleteSync(_) => self.write_sync.clone().unwrap_or(Outcome::Ok),
            Command::SetSyncNames(names) => self.set_names.clone().unwrap_or_else(|| self.listed(view, names)),
            Command::WatchdogActivate => self.watchdog.clone().unwrap_or(Outcome::Ok),
            _ => Outcome::Ok,
        }
    }
}

/// The record of one cycle.
#[derive(Debug)]
pub struct Trace {
    pub asked: Vec<Command>,
    pub finish: CycleResult,
}

/// Runs a cycle to its end; every round must keep the invariants.
#[track_caller]
pub fn run(view: &View, world: &World) -> Trace {
    drive(view, |view, command| world.response(view, command))
}

/// Runs a cycle with arbitrary outcomes.
#[track_caller]
pub fn drive(view: &View, mut response: impl FnMut(&View, &Command) -> Outcome) -> Trace {
    let mut view = view.clone();
    for _ in 0..MAX_ROUNDS {
        let round = decide(&view);
        assert_eq!(round, decide(&view), "not deterministic");
        let violations = check_round(&view, &round);
        assert!(violations.is_empty(), "{violations:?}\n{round:#?}");
        match round {
            Round::Need { commands, .. } => {
                assert!(!commands.is_empty(), "asked for nothing");
                for command in commands {
                    let outcome = response(&view, &command);
                    view.done.push((command, outcome));
                }
            }
            Round::Done(finish) => {
                assert_ne!(finish.rule, Decision::Bug, "{:?}", finish.log);
                return Trace { asked: view.done.into_iter().map(|(c, _)| c).collect(), finish: *finish };
            }
        }
    }
    panic!("more than {} rounds: {:?}", MAX_ROUNDS, view.done);
}

impl Trace {
    pub fn sentence(&self) -> &str {
        &self.finish.sentence
    }

    /// The jobs that were requested.
    pub fn jobs(&self) -> Vec<&Job> {
        let mut jobs = Vec::new();
        for command in &self.asked {
            if let Command::StartJob(job) = command {
                jobs.push(job);
            }
        }
        jobs
    }

    pub fn job(&self) -> Option<&Job> {
        self.jobs().first().copied()
    }

    pub fn all(&self) -> impl Iterator<Item = &Command> {
        self.asked.iter().chain(&self.finish.commands)
    }

    pub fn release(&self) -> Option<Option<Lsn>> {
        self.all().find_map(|c| match c {
            Command::ReleaseLeader { optime } => Some(*optime),
            _ => None,
        })
    }

    pub fn callbacks(&self) -> Vec<(CallbackEvent, Role)> {
        let callback = |c: &Command| match c {
            Command::Callback { event, role } => Some((*event, *role)),
            _ => None,
        };
        self.finish.commands.iter().filter_map(callback).collect()
    }

    pub fn member_key(&self) -> Option<&MemberData> {
        match self.finish.commands.last() {
            Some(Command::TouchMember(data)) => Some(data),
            _ => None,
        }
    }

    pub fn response(&self) -> Option<(ResponseKind, &str)> {
        self.finish.responses.first().map(|(_, Response { kind, text })| (*kind, text.as_str()))
    }

    pub fn logged(&self, text: &str) -> bool {
        self.finish.log.iter().any(|line| line.text.contains(text))
    }

    pub fn slot_plan(&self) -> Option<&SlotPlan> {
        self.asked.iter().find_map(|c| match c {
            Command::SyncSlots(plan) => Some(plan),
            _ => None,
        })
    }

    pub fn status(&self) -> Option<&Status> {
        self.finish.commands.iter().find_map(|c| match c {
            Command::WriteStatus(status) => Some(status),
            _ => None,
        })
    }
}

/// Asserts that the cycle logs this sentence and starts this job (`None`: no job).
#[track_caller]
pub fn does(view: View, world: World, sentence: &str, job: Option<JobKind>) -> Trace {
    let trace = run(&view, &world);
    let found = trace.job().map(Job::kind);
    assert_eq!((trace.sentence(), found), (sentence, job), "{:#?}", trace.finish.log);
    trace
}

/// Asserts that the cycle logs this sentence and starts no job.
#[track_caller]
pub fn logs(view: View, world: World, sentence: &str) -> Trace {
    does(view, world, sentence, None)
}
