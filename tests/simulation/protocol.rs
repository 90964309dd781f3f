//! An exhaustive check of the takeover in quorum mode: detach, vote, promote and attach.
//!
//! The old primary waits for any one of two standbys and never stops. Its agent can take the lock back and shorten the
//! list. The lock can expire at any time, a standby can crash, and a voter can act on an old read of the DCS. The model
//! has no timelines, and every voter can detach.

use stateright::{Checker, Model, Property};

const STANDBYS: [usize; 2] = [0, 1];
const MAX_COMMITS: u8 = 2;
const MAX_EXPIRIES: u8 = 2;
const MAX_CRASHES: u8 = 1;

/// A step of the protocol that a control run leaves out.
#[derive(Clone, Copy, PartialEq)]
enum Omission {
    Detaching,
    CompareAndSwap,
    AttachCheck,
}

struct Protocol(Option<Omission>);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Lock {
    #[default]
    OldPrimary,
    Free,
    /// A standby holds it. The ballot is different for each tenure.
    Standby {
        holder: usize,
        ballot: u8,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Upstream {
    #[default]
    OldPrimary,
    None,
    OtherStandby,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum Phase {
    #[default]
    Following,
    /// Its election under the lock has passed, with this revision of the `sync` key.
    Elected {
        ballot: u8,
        revision: u8,
    },
    KeyWritten {
        ballot: u8,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Standby {
    position: u8,
    upstream: Upstream,
    /// The lock as its agent has read it, until the agent acts on that.
    read: Option<Lock>,
    vote: Option<u8>,
    phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct NewPrimary {
    member: usize,
    switch_point: u8,
    /// It has acknowledged its first commit, and whether its standby had that commit then.
    is_first_commit_replicated: Option<bool>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    lock: Lock,
    written: u8,
    acknowledged: u8,
    standbys: [Standby; 2],
    /// The old primary's `synchronous_standby_names`.
    list: [bool; 2],
    /// The standbys in the `sync` key. All of them must vote.
    key: [bool; 2],
    /// The standby that has written the key. `None`: the old primary.
    writer: Option<usize>,
    revision: u8,
    /// The revision at which the old primary's agent has read the key, before it changes that.
    old_read: Option<u8>,
    new_primary: Option<NewPrimary>,
    expiries: u8,
    crashes: u8,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Step {
    Write,
    Acknowledge,
    Expire,
    Retake,
    ReadKey,
    /// The old primary empties the key, and then its list.
    EmptyKey,
    EmptyList,
    /// It shortens its list to this standby, and then the key.
    ShortenList(usize),
    ShortenKey(usize),
    Receive(usize),
    Crash(usize),
    ReadLock(usize),
    Follow(usize),
    Acquire(usize),
    CatchUp(usize),
    Elect(usize),
    WriteKey(usize),
    Promote(usize),
    Attach(usize),
    AcknowledgeOnNewPrimary,
}

impl State {
    fn ballot_of(&self, member: usize) -> Option<u8> {
        match self.lock {
            Lock::Standby { holder, ballot } if holder == member => Some(ballot),
            _ => None,
        }
    }

    fn is_promoted(&self, member: usize) -> bool {
        self.new_primary.is_some_and(|primary| primary.member == member)
    }

    fn old_primary_step(mut self, step: Step) -> Option<Self> {
        let confirms = |n: usize| {
            let standby = self.standbys[n];
            self.list[n] && standby.upstream == Upstream::OldPrimary && standby.position > self.acknowledged
        };
        let is_confirmed = self.list == [false; 2] || STANDBYS.into_iter().any(confirms);
        let is_key_unchanged = self.old_read == Some(self.revision);
        let only = |n: usize| STANDBYS.map(|other| other == n);
        match step {
            Step::Write if self.written < MAX_COMMITS => self.written += 1,
            Step::Acknowledge if self.acknowledged < self.written && is_confirmed => self.acknowledged += 1,
            Step::Retake if self.lock == Lock::Free && self.writer.is_none() => self.lock = Lock::OldPrimary,
            Step::ReadKey if self.lock == Lock::OldPrimary && self.writer.is_none() => {
                self.old_read = Some(self.revision);
            }
            Step::EmptyKey if is_key_unchanged && self.key != [false; 2] => {
                (self.key, self.revision, self.old_read) = ([false; 2], self.revision + 1, None);
            }
            Step::EmptyList if self.key == [false; 2] && self.writer.is_none() => self.list = [false; 2],
            Step::ShortenList(n) if self.old_read.is_some() && self.list == [true; 2] => self.list = only(n),
            Step::ShortenKey(n) if is_key_unchanged && self.key == [true; 2] && self.list == only(n) => {
                (self.standbys[n].position >= self.acknowledged).then_some(())?;
                (self.key, self.revision, self.old_read) = (only(n), self.revision + 1, None);
            }
            _ => return None,
        }
        Some(self)
    }

    fn standby_step(mut self, step: Step, me: usize, omission: Option<Omission>) -> Option<Self> {
        let (own, other, ballot) = (self.standbys[me], self.standbys[1 - me], self.ballot_of(me));
        let may_lead = self.writer == Some(me) || self.key[me];
        let mut next = own;
        match (step, own.phase) {
            (Step::Receive(_), _) if own.upstream == Upstream::OldPrimary && own.position < self.written => {
                next.position += 1;
            }
            // PostgreSQL restarts with the upstream in its files. The agent forgets everything.
            (Step::Crash(_), _) if self.crashes < MAX_CRASHES => {
                self.crashes += 1;
                next = Standby { position: own.position, upstream: own.upstream, ..Standby::default() };
            }
            (Step::ReadLock(_), _) if own.read.is_none() => {
                (next.read, next.phase) = (Some(self.lock), Phase::Following);
            }
            (Step::Follow(_), Phase::Following) => {
                match next.read.take()? {
                    Lock::OldPrimary => (next.upstream, next.vote) = (Upstream::OldPrimary, None),
                    Lock::Standby { holder, ballot } if holder != me => {
                        next.vote = Some(ballot);
                        if omission != Some(Omission::Detaching) {
                            next.upstream = Upstream::None;
                        }
                    }
                    Lock::Standby { .. } | Lock::Free => {}
                };
            }
            // The election before the lock is no condition: its positions are out of date at once.
            (Step::Acquire(_), Phase::Following) if self.lock == Lock::Free && may_lead && own.read.is_none() => {
                self.lock = Lock::Standby { holder: me, ballot: self.expiries };
            }
            (Step::CatchUp(_), Phase::Following) if ballot.is_some() && other.position > own.position => {
                (next.position, next.upstream) = (own.position + 1, Upstream::OtherStandby);
            }
            (Step::Elect(_), Phase::Following) if may_lead && own.read.is_none() => {
                let needs_vote = self.key[1 - me] && self.writer != Some(me);
                let has_vote = other.vote == ballot && other.position <= own.position;
                (!needs_vote || has_vote).then_some(())?;
                next.phase = Phase::Elected { ballot: ballot?, revision: self.revision };
            }
            (Step::WriteKey(_), Phase::Elected { ballot: won, revision }) if ballot == Some(won) => {
                (revision == self.revision || omission == Some(Omission::CompareAndSwap)).then_some(())?;
                // The key is reduced to its writer here, as when the new list is not in effect yet.
                (self.writer, self.key, self.revision) = (Some(me), [false; 2], self.revision.min(2) + 1);
                (self.old_read, next.phase) = (None, Phase::KeyWritten { ballot: won });
            }
            (Step::Promote(_), Phase::KeyWritten { ballot: won }) if ballot == Some(won) => {
                let switch_point = own.position;
                self.new_primary = Some(NewPrimary { member: me, switch_point, is_first_commit_replicated: None });
                next.upstream = Upstream::None;
            }
            (Step::Attach(_), _) if own.upstream == Upstream::None => {
                let is_contained = own.position <= self.new_primary?.switch_point;
                (is_contained || omission == Some(Omission::AttachCheck)).then_some(())?;
                next.upstream = Upstream::OtherStandby;
            }
            _ => return None,
        }
        self.standbys[me] = next;
        Some(self)
    }

    /// PostgreSQL takes the position of a connected standby as a confirmation, whichever WAL that is.
    fn acknowledge_on_new_primary(mut self) -> Option<Self> {
        let primary = self.new_primary.as_mut()?;
        let standby = self.standbys[1 - primary.member];
        (standby.upstream == Upstream::OtherStandby).then_some(())?;
        primary.is_first_commit_replicated = Some(standby.position <= primary.switch_point);
        Some(self)
    }
}

impl Model for Protocol {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            lock: Lock::OldPrimary,
            written: 0,
            acknowledged: 0,
            standbys: Default::default(),
            list: [true; 2],
            key: [true; 2],
            writer: None,
            revision: 0,
            old_read: None,
            new_primary: None,
            expiries: 0,
            crashes: 0,
        }]
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        use Step::*;
        steps.extend([Write, Acknowledge, Retake, ReadKey, EmptyKey, EmptyList, AcknowledgeOnNewPrimary]);
        steps.extend(state.new_primary.is_none().then_some(Expire));
        steps.extend(STANDBYS.into_iter().flat_map(|n| [ShortenList(n), ShortenKey(n)]));
        let of_standby = [Receive, Crash, ReadLock, Follow, Acquire, CatchUp, Elect, WriteKey, Promote, Attach];
        for standby in STANDBYS.into_iter().filter(|n| !state.is_promoted(*n)) {
            steps.extend(of_standby.map(|step| step(standby)));
        }
    }

    fn next_state(&self, state: &State, step: Step) -> Option<State> {
        use Step::*;
        let state = state.clone();
        match step {
            Expire => (state.lock != Lock::Free && state.expiries < MAX_EXPIRIES).then(|| State {
                lock: Lock::Free,
                expiries: state.expiries + 1,
                ..state
            }),
            AcknowledgeOnNewPrimary => state.acknowledge_on_new_primary(),
            Receive(n) | Crash(n) | ReadLock(n) | Follow(n) | Acquire(n) | CatchUp(n) | Elect(n) | WriteKey(n)
            | Promote(n) | Attach(n) => state.standby_step(step, n, self.0),
            _ => state.old_primary_step(step),
        }
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_LOSS, |_, state: &State| {
                state.new_primary.is_none_or(|primary| state.acknowledged <= primary.switch_point)
            }),
            Property::always(SECOND_COPY, |_, state: &State| {
                state.new_primary.is_none_or(|primary| primary.is_first_commit_replicated != Some(false))
            }),
            Property::sometimes("a new primary commits after the old one has", |_, state: &State| {
                state.acknowledged > 0 && state.new_primary.is_some_and(|it| it.is_first_commit_replicated.is_some())
            }),
        ]
    }
}

const NO_LOSS: &str = "the new primary has every commit that the old one acknowledges";
const SECOND_COPY: &str = "a standby has every commit that the new primary acknowledges";

#[test]
fn no_order_of_steps_loses_a_commit() {
    let checker = Protocol(None).checker().spawn_bfs().join();
    checker.assert_properties();
    println!("{} states", checker.unique_state_count());
}

#[test]
fn each_step_is_needed() {
    for (omission, broken) in
        [(Omission::Detaching, NO_LOSS), (Omission::CompareAndSwap, NO_LOSS), (Omission::AttachCheck, SECOND_COPY)]
    {
        let wanted = stateright::HasDiscoveries::AnyOf([broken].into());
        Protocol(Some(omission)).checker().finish_when(wanted).spawn_bfs().join().assert_any_discovery(broken);
    }
}
