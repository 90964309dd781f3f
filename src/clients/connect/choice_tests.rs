//! At first `a` leads, and `b` and `c` are its standbys.

use super::*;
use crate::cluster::operation::RemoteServer;

struct Case {
    knowledge: Knowledge,
    now: Mono,
    max_lag: Option<u64>,
    is_in_use: bool,
}

fn listed(names: &str) -> Vec<Listed> {
    let member = |name: &str| Listed {
        name: name.to_owned(),
        api_url: format!("https://{name}:8008"),
        host: name.to_owned(),
        port: 5432,
        is_absent: false,
    };
    names.split(' ').map(member).collect()
}

/// The bulletin of a member that has read that `leader` holds the lock.
fn bulletin(name: &str, leader: Option<&str>) -> Bulletin {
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
        is_locked: Some(leader.is_some()),
        leader: leader.map(str::to_owned),
        members: listed("a b c"),
        lists_all: true,
        system_id: Some("1".to_owned()),
        ..Bulletin::default()
    }
}

impl Case {
    fn remembering(leader: Option<&str>) -> Self {
        let memory = Memory {
            scope: Some("s".to_owned()),
            members: listed("a b c"),
            leader: leader.map(str::to_owned),
            ..Memory::default()
        };
        Self { knowledge: Knowledge::new(memory), now: Mono::default(), max_lag: None, is_in_use: false }
    }

    fn new() -> Self {
        let mut case = Self::remembering(None);
        assert_eq!(case.all("a b c", Some("a")).primary(), "a");
        case
    }

    fn hear(&mut self, name: &str, bulletin: Bulletin) -> &mut Self {
        let until = self.now + Duration::from_millis(bulletin.valid_ms);
        if self.knowledge.hear(name, Heard { bulletin, followers: Vec::new(), until }).is_err() {
            self.knowledge.miss(name, self.now);
        }
        self.routes();
        self
    }

    fn say(&mut self, name: &str, leader: Option<&str>, change: impl FnOnce(&mut Bulletin)) -> &mut Self {
        let mut bulletin = bulletin(name, leader);
        change(&mut bulletin);
        self.hear(name, bulletin)
    }

    fn all(&mut self, names: &str, leader: Option<&str>) -> &mut Self {
        names.split(' ').fold(self, |case, name| case.say(name, leader, |_| ()))
    }

    fn miss(&mut self, names: &str) -> &mut Self {
        names.split(' ').for_each(|name| self.knowledge.miss(name, self.now));
        self
    }

    fn after(&mut self, seconds: u64) -> &mut Self {
        self.now = self.now + Duration::from_secs(seconds);
        self.routes();
        self
    }

    fn routes(&mut self) -> Routes {
        let settings = crate::test_settings::settings(|settings| settings.proxy.max_lag = self.max_lag);
        let settings = ClientSettings::of(&settings, Default::default(), &Default::default());
        self.knowledge.advance(Arc::new(settings), |_| self.is_in_use, self.now)
    }

    /// In brackets: it keeps its sessions and gets no new ones.
    fn primary(&mut self) -> String {
        let routes = self.routes();
        let name = routes.leader_name().unwrap_or_default();
        if routes.ready { name.to_owned() } else { format!("({name})") }
    }

    fn readers(&mut self) -> String {
        self.routes().replicas.into_iter().map(|server| server.name).collect::<Vec<_>>().join(" ")
    }

    fn asks(&mut self) -> bool {
        self.routes();
        self.knowledge.question().is_some()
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
    case.knowledge.accept(Answer { leader: Some("b".to_owned()), members: Vec::new() });
    assert_eq!(case.primary(), "b");

    let mut case = Case::new();
    assert_eq!(case.miss("a").all("b", Some("b")).primary(), "a", "a delayed claim while the leader's agent restarts");
    assert!(case.asks());
    assert_eq!(case.all("c", Some("b")).primary(), "b");
}

#[test]
fn a_leader_whose_agent_cannot_be_reached_is_found_through_the_others() {
    let mut case = Case::new();
    assert_eq!(case.miss("b").all("a c", Some("b")).primary(), "(a)");
    assert!(case.asks());
    case.knowledge.accept(Answer { leader: Some("b".to_owned()), members: Vec::new() });
    assert_eq!(case.primary(), "b");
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
fn only_scope_group_and_name_identify_a_member() {
    let changes: [fn(&mut Bulletin); 3] = [|it| it.scope.push('2'), |it| it.name.push('2'), |it| it.group = Some(2)];
    for change in changes {
        let mut case = Case::new();
        case.knowledge.memory.group = Some(1);
        assert_eq!(case.all("a c", None).say("b", Some("b"), change).primary(), "(a)");
    }
    assert_eq!(Case::new().say("a", Some("a"), |it| it.system_id = Some("2".to_owned())).primary(), "a");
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
    case.say("a", Some("a"), |it| it.members = listed("a b c d"));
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
    let mut question = |followers: &[&str]| {
        let bulletin = Bulletin { members: Vec::new(), leader: None, ..bulletin("a", Some("a")) };
        let followers = followers.iter().map(ToString::to_string).collect();
        case.knowledge.hear("a", Heard { bulletin, followers, until: case.now + SUSPECT_AFTER }).unwrap();
        case.knowledge.question()
    };
    let usual = question(&["b", "c"]);
    assert_eq!(question(&["c"]), usual);
    assert_ne!(question(&["b", "d"]), usual);
}
