//! At first `a` leads, and `b` and `c` are its standbys.

use super::*;
use crate::clients::connect::identity::Answer;
use crate::cluster::operation::RemoteServer;
use std::sync::LazyLock;

pub struct Case {
    pub knowledge: Knowledge,
    pub now: Mono,
    max_lag: Option<u64>,
    is_in_use: bool,
}

pub fn listed(names: &str) -> Vec<Listed> {
    let member = |name: &str| Listed {
        name: name.to_owned(),
        api_url: format!("https://{name}:8008"),
        host: name.to_owned(),
        port: 5432,
        is_absent: false,
        is_reporting: false,
    };
    names.split(' ').map(member).collect()
}

/// The bulletin of a member that has read that `leader` holds the lock.
pub fn bulletin(name: &str, leader: Option<&str>) -> Bulletin {
    let leads = leader == Some(name);
    Bulletin {
        scope: "s".to_owned(),
        name: name.to_owned(),
        valid_ms: if leads { 5000 } else { 15_000 },
        leads,
        role: Some(if leads { Role::Primary } else { Role::Replica }),
        is_running: true,
        serves_reads: !leads,
        lag: Some(0),
        ttl_ms: Some(5000),
        is_locked: Some(leader.is_some()),
        leader: leader.map(str::to_owned),
        members: listed("a b c"),
        lists_all: true,
        system_id: Some("1".to_owned()),
        ..Bulletin::default()
    }
}

impl Case {
    pub fn remembering(leader: Option<&str>) -> Self {
        let memory = Memory {
            scope: Some("s".to_owned()),
            members: listed("a b c"),
            leader: leader.map(str::to_owned),
            ..Memory::default()
        };
        Self { knowledge: Knowledge::new(memory), now: Mono::default(), max_lag: None, is_in_use: false }
    }

    pub fn new() -> Self {
        let mut case = Self::remembering(None);
        assert_eq!(case.all("a b c", Some("a")).primary(), "a");
        case
    }

    pub fn hear(&mut self, name: &str, bulletin: Bulletin) -> &mut Self {
        let until = self.now + Duration::from_millis(bulletin.valid_ms);
        self.knowledge.hear(name, Heard { bulletin, polled: None, until }, self.now);
        self.routes();
        self
    }

    pub fn say(&mut self, name: &str, leader: Option<&str>, change: impl FnOnce(&mut Bulletin)) -> &mut Self {
        let mut bulletin = bulletin(name, leader);
        change(&mut bulletin);
        self.hear(name, bulletin)
    }

    pub fn all(&mut self, names: &str, leader: Option<&str>) -> &mut Self {
        names.split(' ').fold(self, |case, name| case.say(name, leader, |_| ()))
    }

    /// The attempts count as later than the responses of this moment.
    pub fn miss(&mut self, names: &str) -> &mut Self {
        names.split(' ').for_each(|name| self.knowledge.miss(name, Some(self.now + Duration::from_secs(1)), self.now));
        self
    }

    pub fn after(&mut self, seconds: u64) -> &mut Self {
        self.now = self.now + Duration::from_secs(seconds);
        self.routes();
        self
    }

    pub fn routes(&mut self) -> Routes {
        static SETTINGS: LazyLock<ClientSettings> = LazyLock::new(|| {
            ClientSettings::of(&crate::test_settings::settings(|_| ()), Default::default(), &Default::default())
        });
        let mut settings = SETTINGS.clone();
        settings.proxy.max_lag = self.max_lag;
        self.knowledge.advance(Arc::new(settings), |_| self.is_in_use, self.now)
    }

    /// In brackets: it keeps its sessions and gets no new ones.
    pub fn primary(&mut self) -> String {
        let routes = self.routes();
        let name = routes.leader_name().unwrap_or_default();
        if routes.ready { name.to_owned() } else { format!("({name})") }
    }

    pub fn readers(&mut self) -> String {
        self.routes().replicas.into_iter().map(|server| server.name).collect::<Vec<_>>().join(" ")
    }

    pub fn asks(&mut self) -> bool {
        self.routes();
        self.knowledge.question().is_some()
    }

    /// A referee responds to the open question.
    pub fn answer(&mut self, leader: &str, members: &str) -> &mut Self {
        self.routes();
        let question = self.knowledge.question().unwrap();
        self.knowledge.accept(&question, Answer { leader: Some(leader.to_owned()), members: listed(members) });
        self
    }

    /// The response of Python Patroni, where the leader has these standbys.
    pub fn poll(&mut self, name: &str, leads: bool, followers: &[&str]) -> &mut Self {
        let bulletin = Bulletin {
            members: Vec::new(),
            leader: None,
            lists_all: false,
            ..bulletin(name, Some(if leads { name } else { "" }))
        };
        let polled = Polled { followers: followers.iter().map(ToString::to_string).collect(), dcs_last_seen: None };
        self.knowledge.hear(name, Heard { bulletin, polled: Some(polled), until: self.now + SUSPECT_AFTER }, self.now);
        self.routes();
        self
    }

    fn suspects(&mut self) -> Vec<String> {
        self.knowledge.suspects().into_iter().map(|server| server.name).collect()
    }
}

#[test]
fn clients_wait_through_a_switchover() {
    let mut case = Case::new();
    assert_eq!(case.say("a", Some("a"), |it| (it.leads, it.is_running) = (false, false)).primary(), "(a)");
    assert_eq!(case.say("b", Some("b"), |it| it.role = Some(Role::Promoted)).primary(), "(b)");
    assert_eq!(case.all("b", Some("b")).primary(), "b");
    assert!(!case.asks(), "although c has not read the new lock yet");
}

#[test]
fn a_lost_host_is_replaced_without_a_request_to_the_dcs() {
    let mut case = Case::new();
    assert_eq!(case.after(5).primary(), "a");
    assert_eq!(case.all("b c", None).primary(), "(a)");
    assert_eq!(case.all("b", Some("b")).primary(), "b");
    assert!(!case.asks());
}

#[test]
fn a_silent_agent_ends_no_session() {
    let mut case = Case::new();
    assert_eq!(case.miss("a").primary(), "a");
    for name in ["b", "c"] {
        case.say(name, None, |it| it.is_paused = true);
    }
    assert_eq!(case.primary(), "a", "in maintenance mode the lock may expire");
    assert_eq!(case.after(3600).primary(), "a");
    assert!(case.suspects().is_empty() && !case.asks() && case.readers().is_empty());
    assert_eq!(case.routes().members.len(), 3);
}

#[test]
fn of_several_claims_the_present_one_stays_until_the_dcs_is_read() {
    let mut case = Case::new();
    assert_eq!(case.all("b", Some("b")).primary(), "a");
    assert!(case.asks());
    assert_eq!(case.answer("b", "a b c").primary(), "b");

    let mut case = Case::new();
    assert_eq!(case.miss("a").all("b", Some("b")).primary(), "a", "a delayed claim while the leader's agent restarts");
    assert!(case.asks());
    assert_eq!(case.all("c", Some("b")).primary(), "b");
}

#[test]
fn a_leader_whose_agent_cannot_be_reached_is_found_through_the_others() {
    let mut case = Case::new();
    assert_eq!(case.miss("b").all("a c", Some("b")).primary(), "()");
    assert!(case.asks());
    assert_eq!(case.answer("b", "a b c").primary(), "b");
    assert!(!case.asks());
}

#[test]
fn after_a_restart_the_last_primary_gets_clients_only_if_nobody_responds() {
    let mut case = Case::remembering(Some("a"));
    assert_eq!(case.miss("a b").primary(), "(a)");
    assert_eq!(case.miss("c").primary(), "a");
    assert_eq!(case.all("c", Some("c")).primary(), "c");
}

#[test]
fn a_new_proxy_finds_the_primary_whose_agent_is_stopped_in_maintenance_mode() {
    let mut case = Case::remembering(None);
    for name in ["b", "c"] {
        case.say(name, None, |it| (it.is_paused, it.former_leader) = (true, Some("a".to_owned())));
    }
    assert_eq!(case.primary(), "()", "its agent may still respond");
    assert_eq!(case.miss("a").primary(), "a");
}

#[test]
fn a_standby_that_gets_no_wal_loses_its_readers() {
    let mut case = Case::new();
    let mut is_stale = |seconds, is_unfed, position| {
        case.after(seconds).say("a", Some("a"), |it| it.position = Some(Lsn(50)));
        case.say("c", Some("a"), |it| (it.is_unfed, it.position) = (is_unfed, Some(Lsn(position))));
        assert_eq!(case.readers().contains('c'), case.routes().stale.is_empty());
        case.routes().stale == ["c"]
    };
    assert!(!is_stale(0, true, 40) && !is_stale(4, true, 40) && is_stale(1, true, 40));
    assert!(!is_stale(1, true, 41) && !is_stale(4, false, 41) && !is_stale(4, false, 41));
    assert!(!is_stale(4, true, 50) && !is_stale(4, true, 50) && !is_stale(4, true, 50), "it has all WAL");
}

#[test]
fn without_the_dcs_readers_stay_only_with_a_majority_that_includes_the_last_leader() {
    for (responding, readers) in [("a b c", "a b c"), ("a b", "a b"), ("b c", ""), ("a", "")] {
        let mut case = Case::new();
        case.after(20);
        for name in responding.split(' ') {
            case.say(name, None, |it| it.is_locked = None);
        }
        assert_eq!(case.readers(), readers);
        assert_eq!(case.routes().stale.join(" "), if readers.is_empty() { responding } else { "" });
    }
}

#[test]
fn in_failsafe_mode_the_leader_vouches_for_a_standby_without_being_heard() {
    let mut case = Case::new();
    case.after(20).say("b", None, |it| (it.is_locked, it.is_in_failsafe) = (None, true));
    assert_eq!(case.readers(), "b");
}

#[test]
fn a_standby_that_refuses_logins_keeps_its_sessions() {
    let routes = Case::new().say("b", Some("a"), |it| it.refuses_logins = true).routes();
    assert_eq!((routes.refusing, routes.replicas.len(), routes.stale.len()), (vec!["b".to_owned()], 2, 0));
}

#[test]
fn readers_get_standbys_that_keep_up() {
    let mut case = Case { max_lag: Some(100), ..Case::new() };
    assert_eq!(case.readers(), "b c");
    assert_eq!(case.say("b", Some("a"), |it| it.lag = Some(101)).readers(), "c");
    assert_eq!(case.say("b", Some("a"), |it| it.lag = None).readers(), "c");
    assert_eq!(case.say("c", Some("a"), |it| it.serves_reads = false).readers(), "");
    assert!(case.routes().stale.is_empty());
}

#[test]
fn a_standby_is_gone_only_if_its_server_is_too() {
    let mut case = Case::new();
    assert_eq!(case.say("a", Some("a"), |it| it.members[2].is_absent = true).readers(), "b");
    assert_eq!((case.suspects(), case.routes().stale.len()), (vec!["c".to_owned()], 0));
    case.knowledge.lose("c".to_owned());
    assert_eq!(case.routes().stale, ["c"]);
    assert!(case.all("a c", Some("a")).routes().stale.is_empty());
}

#[test]
fn every_host_can_be_replaced() {
    let mut case = Case { is_in_use: true, ..Case::new() };
    let names = |case: &mut Case| case.routes().members.into_iter().map(|it| it.name).collect::<Vec<_>>().join(" ");
    case.say("a", Some("a"), |it| it.members = listed("a b c d")).all("d", Some("a"));
    case.miss("a b c").say("d", Some("d"), |it| it.members = listed("d e"));
    assert_eq!((case.primary(), names(&mut case)), ("d".to_owned(), "a b c d e".to_owned()));
    case.is_in_use = false;
    assert_eq!(names(&mut case), "d e");

    let mut case = Case::new();
    case.miss("b c").say("a", Some("a"), |it| (it.members, it.lists_all) = (listed("a"), false));
    assert_eq!(names(&mut case), "a b c", "they may only be down");
}

#[test]
fn clients_follow_the_primary_to_another_cluster_and_back() {
    let server = RemoteServer { host: "x".to_owned(), port: 5432, api_url: "https://x:8008".to_owned() };
    let name = remote::name(&server);
    let other = |role| Bulletin { scope: "other".to_owned(), role: Some(role), ..bulletin("x", Some("x")) };
    let mut case = Case::new();
    case.say("a", Some("a"), |it| (it.is_running, it.holds_clients, it.remote) = (false, true, vec![server.clone()]));
    assert!(case.hear(&name, other(Role::StandbyLeader)).routes().is_held);
    assert_eq!(case.hear(&name, Bulletin { system_id: Some("2".to_owned()), ..other(Role::Primary) }).primary(), "(a)");
    assert_eq!(case.hear(&name, other(Role::Primary)).primary(), name);
    case.say("a", Some("a"), |it| (it.role, it.remote) = (Some(Role::StandbyLeader), vec![server.clone()]));
    assert_eq!((case.primary(), case.readers()), (name.clone(), "b c".to_owned()));
    assert_eq!(case.hear(&name, other(Role::StandbyLeader)).primary(), format!("({name})"));
    case.say("a", Some("a"), |it| (it.role, it.holds_clients) = (Some(Role::StandbyLeader), true));
    assert_eq!(case.primary(), "(a)");
    assert_eq!(case.all("a", Some("a")).primary(), "a");
}

#[test]
fn a_polled_leader_is_asked_for_the_members_once_for_each_new_standby() {
    let mut case = Case::new();
    let mut question = |followers: &[&str]| case.poll("a", true, followers).knowledge.question();
    let usual = question(&["b", "c"]);
    assert_eq!(question(&["c"]), usual);
    assert_ne!(question(&["b", "d"]), usual);
}
