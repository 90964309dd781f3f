//! Seeded sequences of events in a cluster, as `patroni connect` and a member's proxy learn of them.
//!
//! At every moment, no client may get a server of another cluster. Once the news has arrived, writers must get the primary,
//! and readers exactly the standbys that follow it.

use super::identity::Answer;
use super::knowledge::tests::{Case, bulletin, listed};
use super::knowledge::{Heard, Knowledge, Polled};
use crate::clients::knowledge::Knowledge as MembersKnowledge;
use crate::clients::routes::Routes;
use crate::clients::view::{Input, View};
use crate::cluster::{Member, MemberData, PgState};
use crate::reports::bulletin::Bulletin;
use crate::types::Lsn;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

const NAMES: [&str; 3] = ["a", "b", "c"];
static KEY: LazyLock<Member> = LazyLock::new(|| crate::api::fixture::snapshot().cluster.unwrap().0.members[0].clone());

#[derive(Clone, Copy, Debug, PartialEq)]
enum State {
    Member,
    Off,
    /// A standby whose replication has stopped at this position.
    Stalled(u64),
    /// It leads another cluster, with this system identifier.
    Copy(&'static str),
}

struct World {
    rng: fastrand::Rng,
    states: [State; 3],
    leader: usize,
    position: u64,
    is_polled: bool,
    is_enrolled: bool,
    /// The contact has been interrupted, and `patroni connect` has not noticed yet.
    broken: [bool; 3],
    connect: Case,
    member: MembersKnowledge,
    story: Vec<String>,
}

impl World {
    fn is_own(&self, index: usize) -> bool {
        matches!(self.states[index], State::Member | State::Stalled(_))
    }

    fn names(&self, is_wanted: impl Fn(usize) -> bool) -> String {
        (0..3).filter(|index| is_wanted(*index)).map(|index| NAMES[index]).collect::<Vec<_>>().join(" ")
    }

    fn standbys(&self) -> String {
        self.names(|index| index != self.leader && self.states[index] == State::Member)
    }

    fn says(&self, index: usize) -> Option<Bulletin> {
        let name = NAMES[index];
        let mut members = listed("a b c");
        members.iter_mut().enumerate().for_each(|(index, it)| it.is_absent = !self.is_own(index));
        members.retain(|it| self.is_enrolled || !it.is_absent);
        let own = Bulletin { members, lists_all: self.is_enrolled, ..bulletin(name, Some(NAMES[self.leader])) };
        match self.states[index] {
            State::Member => Some(Bulletin { position: Some(Lsn(self.position)), ..own }),
            State::Off => None,
            State::Stalled(at) => Some(Bulletin { position: Some(Lsn(at)), is_unfed: true, ..own }),
            State::Copy(id) => {
                Some(Bulletin { members: listed(name), system_id: Some(id.to_owned()), ..bulletin(name, Some(name)) })
            }
        }
    }

    fn set(&mut self, index: usize, state: State) {
        self.story.push(format!("{} is {state:?}", NAMES[index]));
        (self.states[index], self.broken[index]) = (state, true);
    }

    /// The cluster always keeps a leader.
    fn change(&mut self) {
        let index = self.rng.usize(..3);
        let is_standby = index != self.leader;
        match (self.rng.u8(..8), self.states[index]) {
            (0..=2, State::Member) if is_standby => {
                let former = std::mem::replace(&mut self.leader, index);
                self.story.push(format!("{} leads", NAMES[index]));
                if self.rng.bool() {
                    self.set(former, State::Off);
                }
            }
            (3, _) if is_standby => {
                let id = if self.rng.bool() { "1" } else { "2" };
                self.set(index, State::Copy(id));
            }
            (4, State::Member) if is_standby => self.set(index, State::Stalled(self.position)),
            (5, _) if is_standby => self.set(index, State::Off),
            _ => self.set(index, State::Member),
        }
    }

    fn deliver(&mut self, index: usize) {
        let (name, says, now) = (NAMES[index], self.says(index), self.connect.now);
        if self.connect.knowledge.memory.member(name).is_none() {
            return;
        }
        if std::mem::take(&mut self.broken[index]) || says.is_none() {
            self.connect.miss(name);
        }
        let Some(mut bulletin) = says else { return };
        let followers = if index == self.leader { self.standbys() } else { String::new() };
        let followers = followers.split_whitespace().map(str::to_owned).collect();
        let polled = self.is_polled.then_some(Polled { followers, dcs_last_seen: None });
        if self.is_polled {
            (bulletin.leader, bulletin.members, bulletin.lists_all) = (None, Vec::new(), false);
        }
        let until = now + Duration::from_millis(bulletin.valid_ms);
        self.connect.knowledge.hear(name, Heard { bulletin, polled, until }, now);
    }

    /// The first referee that responds reads its own DCS.
    fn answer(&mut self) {
        let known = &self.connect.knowledge;
        let Some(question) = known.question() else { return };
        let index = |url: &String| NAMES.iter().position(|name| *url == listed(name)[0].api_url).unwrap();
        let referees = known.referees().iter().map(index).collect::<Vec<_>>();
        if let Some(it) = referees.into_iter().filter(|index| !self.broken[*index]).find_map(|index| self.says(index)) {
            let members = it.members.into_iter().filter(|it| !it.is_absent).collect();
            self.connect.knowledge.accept(&question, Answer { leader: it.leader, members });
        }
    }

    fn members_routes(&mut self) -> Routes {
        let key = |index: usize| {
            let it = self.says(index).filter(|_| self.is_own(index))?;
            let replication_state = (!it.is_unfed).then(|| "streaming".to_owned());
            let data = MemberData {
                role: it.role,
                state: Some(PgState::Running),
                xlog_location: it.position,
                replication_state,
                ..MemberData::default()
            };
            Some(Member { name: NAMES[index].into(), data, ..KEY.clone() })
        };
        let (ttl, now) = (Duration::from_secs(5), self.connect.now);
        let (leader, members) = (Some(NAMES[self.leader].to_owned()), (0..3).filter_map(key).collect());
        let view = Arc::new(View { ttl, loop_wait: ttl / 5, read_at: Some(now), leader, members, ..View::default() });
        let mut settings = Arc::unwrap_or_clone(self.connect.routes().settings);
        settings.name = "a witness".to_owned();
        self.member.advance(Input { settings: Arc::new(settings), view, orphaned_at: None }, now)
    }

    fn check_safety(&mut self) {
        let routes = self.connect.routes();
        for server in routes.primary().into_iter().chain(&routes.replicas) {
            let index = NAMES.iter().position(|name| *name == server.name).unwrap();
            let is_copy = matches!(self.states[index], State::Copy(_)) && !self.broken[index];
            assert!(!is_copy, "{} gets clients: {:?}", server.name, self.story);
        }
    }

    /// Two seconds, in which everybody is heard in some order.
    fn pass_time(&mut self) -> Routes {
        let mut order = [0, 1, 2, 3];
        self.rng.shuffle(&mut order);
        for index in order {
            if index == 3 {
                self.answer()
            } else {
                self.deliver(index)
            }
            self.check_safety();
        }
        self.position += 1;
        self.connect.after(2);
        self.members_routes()
    }

    fn restart_proxy(&mut self) {
        self.story.push("the proxy has restarted".to_owned());
        self.connect.knowledge = Knowledge::new(self.connect.knowledge.memory.clone());
    }

    fn settle(&mut self) {
        let members = std::iter::repeat_with(|| self.pass_time()).nth(5).unwrap();
        if self.connect.knowledge.dispute.is_some() {
            // A lone primary and a new copy look alike to a proxy that has just started. The operator stops the copy.
            let is_alone = (0..3).filter(|index| self.is_own(*index)).count() == 1;
            let has_started = self.story.last().is_some_and(|it| it.contains("restarted"));
            assert!(is_alone && has_started && !self.is_enrolled && !self.connect.routes().ready, "{:?}", self.story);
            for index in (0..3).filter(|index| !self.is_own(*index)).collect::<Vec<_>>() {
                self.set(index, State::Off);
            }
            self.restart_proxy();
            return self.settle();
        }
        for (proxy, routes) in [("a member's proxy", members), ("patroni connect", self.connect.routes())] {
            let mut readers: Vec<&str> = routes.replicas.iter().map(|it| it.name.as_str()).collect();
            readers.sort_unstable();
            let primary = routes.primary().map(|it| it.name.as_str());
            assert_eq!(
                (primary, readers.join(" ")),
                (Some(NAMES[self.leader]), self.standbys()),
                "{proxy}: {:?}",
                self.story
            );
        }
    }
}

#[test]
fn writers_get_the_primary_and_readers_its_followers() {
    for seed in 0..150 {
        let mut world = World {
            rng: fastrand::Rng::with_seed(seed),
            states: [State::Member; 3],
            leader: 0,
            position: 1,
            is_polled: seed % 3 == 0,
            is_enrolled: seed % 3 == 1,
            broken: [false; 3],
            connect: Case::remembering(None),
            member: MembersKnowledge::default(),
            story: vec![format!("seed {seed}")],
        };
        for _ in 0..15 {
            world.settle();
            world.change();
            if world.rng.u8(..4) == 0 {
                world.restart_proxy();
            }
        }
    }
}
