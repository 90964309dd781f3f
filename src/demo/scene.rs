//! The cluster as it stands: how far it is, and what there is to try.

use super::plan::{Plan, TTL};
use super::process::{RESTART_AFTER, Standing};
use crate::cluster::{ClusterView, MemberView};
use crate::sys;
use std::path::Path;

/// All that is known at one moment.
pub struct Scene<'a> {
    /// Who should be there.
    pub plan: &'a Plan,
    /// How patronictl is called.
    pub ctl: &'a str,
    /// What the store says; `None`: it is silent.
    pub view: Option<&'a ClusterView>,
    /// The agents, in the order of the members.
    pub agents: &'a [Standing],
    /// The store's own process, where there is one.
    pub store: Option<(&'a str, Standing)>,
    /// The postmasters, in the order of the members.
    pub postmasters: &'a [Option<i32>],
}

/// Something to try: a command, and what comes of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    /// To be copied; empty: there is nothing to do but to wait.
    pub command: String,
    /// What happens then.
    pub then: String,
}

fn hint(command: impl Into<String>, then: impl Into<String>) -> Hint {
    Hint { command: command.into(), then: then.into() }
}

impl Scene<'_> {
    /// Number of the member that leads and accepts writes.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        let leader = self.view?.members.iter().find(|member| member.is_leader() && member.state == "running")?;
        self.number(&leader.name)
    }

    fn number(&self, name: &str) -> Option<usize> {
        self.plan.members.iter().position(|member| member.name == name)
    }

    /// Whether all members are there: one leads, all others stream, and synchronous standbys are named if there are to be any.
    #[must_use]
    pub fn is_whole(&self) -> bool {
        let Some(view) = self.view else { return false };
        let standbys: Vec<&MemberView> = view.members.iter().filter(|member| !member.is_leader()).collect();
        let synchronous = standbys.iter().filter(|member| member.role != "replica").count();
        self.leader().is_some()
            && standbys.len() + 1 == self.plan.members.len()
            && standbys.iter().all(|member| member.state == "streaming")
            && synchronous >= self.plan.synchronous_standbys()
            && self.postmasters.iter().all(Option::is_some)
    }

    /// What is being done until all members are there.
    #[must_use]
    pub fn stage(&self) -> Option<String> {
        let Some(view) = self.view.filter(|view| !view.members.is_empty()) else {
            return Some("Starting the agents and their store".to_owned());
        };
        if self.is_whole() {
            return None;
        }
        let in_state = |wanted: &str| -> Vec<&str> {
            let members = view.members.iter().filter(|member| member.state == wanted);
            members.map(|member| member.name.as_str()).collect()
        };
        if self.leader().is_none() {
            let creators = in_state("initializing new cluster");
            return Some(match creators.first() {
                Some(name) => format!("{name} creates the database"),
                None => "Waiting for a leader".to_owned(),
            });
        }
        let copying = in_state("creating replica");
        Some(if copying.is_empty() {
            "Waiting for the standbys to stream".to_owned()
        } else {
            format!("The leader's data is copied to {}", copying.join(" and "))
        })
    }

    /// What to try now.
    #[must_use]
    pub fn hints(&self) -> Vec<Hint> {
        let mut hints = self.aftermath();
        if self.view.is_some_and(|view| view.pause) {
            hints.push(hint(format!("{} resume", self.ctl), "the maintenance mode ends; until then nobody takes over"));
        }
        let Some(leader) = self.leader() else {
            let wait = format!("Nobody leads now. The lease of a leader that is gone ends after {TTL} s at most.");
            hints.push(hint("", wait));
            return hints;
        };
        hints.extend(self.tries(leader));
        hints
    }

    /// What follows from what was tried before.
    fn aftermath(&self) -> Vec<Hint> {
        let agents = self.plan.members.iter().map(|member| member.name.as_str()).zip(self.agents.iter().copied());
        let agents = agents.map(|(name, standing)| (format!("the agent of {name}"), standing));
        let store = self.store.map(|(name, standing)| (name.to_owned(), standing));
        let ended = agents.chain(store).filter_map(|(name, standing)| match standing {
            Standing::Runs(_) => None,
            Standing::Suspended(pid) => {
                Some(hint(format!("kill -CONT {pid}"), format!("{name} is frozen and goes on")))
            }
            Standing::Gone(left) => {
                Some(hint("", format!("{name} is gone; it is started again in {} s.", left.as_secs() + 1)))
            }
        });
        let frozen = self.postmasters.iter().flatten().filter(|pid| sys::is_suspended(**pid));
        ended.chain(frozen.map(|pid| hint(format!("kill -CONT {pid}"), "PostgreSQL is frozen and goes on"))).collect()
    }

    fn tries(&self, leader: usize) -> Vec<Hint> {
        let mut hints = Vec::new();
        let name = self.plan.members.get(leader).map_or("", |member| member.name.as_str());
        let next = self.view.and_then(|view| view.members.iter().find(|member| member.state == "streaming"));
        let next = next.map(|member| member.name.as_str());
        let agent = match self.agents.get(leader) {
            Some(Standing::Runs(pid)) => Some(*pid),
            _ => None,
        };
        let postmaster = self.postmasters.get(leader).copied().flatten();
        if let Some(next) = next {
            let command = format!("{} switchover --candidate {next} --force", self.ctl);
            hints.push(hint(command, format!("{next} takes over in good order; {name} follows it")));
        }
        if let Some(postmaster) = postmaster {
            let then = format!("PostgreSQL of the leader, {name}, crashes; its agent starts it again at once");
            hints.push(hint(format!("kill -KILL {postmaster}"), then));
        }
        if let (Some(agent), Some(postmaster), Some(_)) = (agent, postmaster, next) {
            let back = RESTART_AFTER.as_secs();
            let then = format!(
                "agent and PostgreSQL of {name} are gone: another leads at once; {name} is back after {back} s"
            );
            hints.push(hint(format!("kill -KILL {agent} {postmaster}"), then));
            let then =
                format!("the agent of {name} freezes: its PostgreSQL is stopped, and another leads after some {TTL} s");
            hints.push(hint(format!("kill -STOP {agent}"), then));
        }
        hints
    }
}

/// The postmaster of a data directory, if it lives.
#[must_use]
pub fn postmaster(data_dir: &Path) -> Option<i32> {
    let text = std::fs::read_to_string(data_dir.join("postmaster.pid")).ok()?;
    let pid = text.lines().next()?.trim().parse().ok()?;
    sys::stat(pid).filter(|process| !process.ended && sys::cwd_is(pid, data_dir)).map(|process| process.pid)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::options::Options;
    use crate::demo::ports::Ports;
    use clap::Parser;
    use std::time::Duration;

    fn plan(words: &[&str]) -> Plan {
        let options = Options::parse_from(["patroni demo", "--ports", "42000"].iter().chain(words));
        Plan::new(&options, "/tmp/x".into(), "/usr/bin".into(), &mut Ports::default()).unwrap()
    }

    fn view(members: &[(&'static str, &str)]) -> ClusterView {
        let member = |(number, (role, state)): (usize, &(&'static str, &str))| MemberView {
            name: format!("postgresql{number}"),
            role,
            state: (*state).to_owned(),
            api_url: None,
            host: None,
            port: None,
            timeline: None,
            pending_restart: None,
            pending_restart_reason: None,
            scheduled_restart: None,
            replication_fault: None,
            guard: None,
            tags: serde_json::Map::new(),
            positions: None,
        };
        let members = members.iter().enumerate().map(member).collect();
        ClusterView { members, pause: false, scheduled_switchover: None }
    }

    fn scene<'a>(plan: &'a Plan, view: Option<&'a ClusterView>, agents: &'a [Standing]) -> Scene<'a> {
        Scene { plan, ctl: "ctl", view, agents, store: None, postmasters: &[Some(11), Some(12), Some(13)] }
    }

    const RUN: [Standing; 3] = [Standing::Runs(1), Standing::Runs(2), Standing::Runs(3)];

    #[test]
    fn the_way_to_a_whole_cluster_is_told() {
        let (asynchronous, synchronous, quorum) = (plan(&[]), plan(&["--mode", "sync"]), plan(&["--mode", "quorum"]));
        let stage = |plan, members: &[_]| scene(plan, Some(&view(members)), &RUN).stage();
        let told = |members: &[_]| stage(&asynchronous, members).unwrap();
        assert_eq!(scene(&asynchronous, None, &RUN).stage().unwrap(), "Starting the agents and their store");
        assert_eq!(told(&[]), "Starting the agents and their store");
        assert_eq!(told(&[("replica", "initializing new cluster")]), "postgresql0 creates the database");
        let copy = ("replica", "creating replica");
        assert_eq!(told(&[("leader", "running"), copy]), "The leader's data is copied to postgresql1");
        let streams = ("replica", "streaming");
        assert_eq!(told(&[("leader", "running"), streams]), "Waiting for the standbys to stream");
        let all = [("leader", "running"), streams, streams];
        assert_eq!(stage(&asynchronous, &all), None);
        assert!(stage(&synchronous, &all).is_some());
        let one = [("leader", "running"), ("sync_standby", "streaming"), streams];
        assert!(stage(&synchronous, &one).is_none() && stage(&quorum, &one).is_some());
        let both = [("leader", "running"), ("quorum_standby", "streaming"), ("quorum_standby", "streaming")];
        assert_eq!(stage(&quorum, &both), None);
    }

    #[test]
    fn hints_follow_what_happens() {
        let plan = plan(&[]);
        let commands = |members: &[_], agents: &[Standing]| -> Vec<String> {
            let view = view(members);
            scene(&plan, Some(&view), agents).hints().into_iter().map(|hint| hint.command).collect()
        };
        let streams = ("replica", "streaming");
        let usual =
            ["ctl switchover --candidate postgresql0 --force", "kill -KILL 12", "kill -KILL 2 12", "kill -STOP 2"];
        assert_eq!(commands(&[streams, ("leader", "running"), streams], &RUN), usual);
        // Frozen and replaced.
        let agents = [Standing::Runs(1), Standing::Suspended(2), Standing::Runs(3)];
        let now = commands(&[("leader", "running"), ("replica", "stopped"), streams], &agents);
        assert_eq!(now[..2], ["kill -CONT 2", "ctl switchover --candidate postgresql2 --force"]);
        // Killed, and nobody has taken over yet.
        let agents = [Standing::Runs(1), Standing::Gone(Duration::from_secs(5)), Standing::Runs(3)];
        let view = view(&[streams, streams]);
        let hints = scene(&plan, Some(&view), &agents).hints();
        assert!(hints.iter().all(|hint| hint.command.is_empty()) && hints.len() == 2, "{hints:?}");
        assert_eq!(hints[0].then, "the agent of postgresql1 is gone; it is started again in 6 s.");
        assert!(hints[1].then.starts_with("Nobody leads now."));
    }
}
