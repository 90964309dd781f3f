//! The current state of the demo cluster: startup progress, and suggested experiments.

use super::plan::Plan;
use super::process::{RESTART_AFTER, Standing};
use crate::cluster::{ClusterView, MemberView};
use crate::sys;
use std::path::Path;

pub struct Scene<'a> {
    pub plan: &'a Plan,
    /// The command that runs patronictl.
    pub ctl: &'a str,
    /// The DCS view; `None` if the DCS does not respond.
    pub view: Option<&'a ClusterView>,
    /// The agents, in member order.
    pub agents: &'a [Standing],
    /// The separate DCS process, if any.
    pub store: Option<(&'a str, Standing)>,
    /// The postmaster pids, in member order.
    pub postmasters: &'a [Option<i32>],
}

/// A suggested command and its effect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hint {
    /// Empty if the user only has to wait.
    pub command: String,
    /// The effect.
    pub then: String,
}

fn hint(command: impl Into<String>, then: impl Into<String>) -> Hint {
    Hint { command: command.into(), then: then.into() }
}

impl Scene<'_> {
    /// The index of the running leader.
    #[must_use]
    pub fn leader(&self) -> Option<usize> {
        let leader = self.view?.members.iter().find(|member| member.is_leader() && member.state == "running")?;
        self.number(&leader.name)
    }

    /// The members' names, roles and states. Their positions change with every commit.
    #[must_use]
    pub fn outline(&self) -> Option<(bool, Vec<String>)> {
        let members = self.view?.members.iter().map(|it| format!("{} {} {}", it.name, it.role, it.state));
        Some((self.view?.pause, members.collect()))
    }

    fn number(&self, name: &str) -> Option<usize> {
        self.plan.members.iter().position(|member| member.name == name)
    }

    /// Whether the cluster is healthy: one leader, all other members streaming, and the required synchronous standbys
    /// chosen.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        let Some(view) = self.view else { return false };
        let standbys: Vec<&MemberView> = view.members.iter().filter(|member| !member.is_leader()).collect();
        let synchronous = standbys.iter().filter(|member| member.role != "replica").count();
        self.leader().is_some()
            && standbys.len() + 1 == self.plan.members.len()
            && standbys.iter().all(|member| member.state == "streaming")
            && synchronous >= self.plan.synchronous_standbys()
            && self.postmasters.iter().all(Option::is_some)
    }

    /// The current startup stage; `None` once the cluster is healthy.
    #[must_use]
    pub fn stage(&self) -> Option<String> {
        let Some(view) = self.view.filter(|view| !view.members.is_empty()) else {
            return Some("Starting the agents and the DCS".to_owned());
        };
        if self.is_healthy() {
            return None;
        }
        let in_state = |wanted: &str| -> Vec<&str> {
            let members = view.members.iter().filter(|member| member.state == wanted);
            members.map(|member| member.name.as_str()).collect()
        };
        if self.leader().is_none() {
            let creators = in_state("initializing new cluster");
            return Some(match creators.first() {
                Some(name) => format!("{name} is initializing the database"),
                None => "Waiting for a leader".to_owned(),
            });
        }
        let copying = in_state("creating replica");
        Some(if copying.is_empty() {
            "Waiting for the standbys to stream".to_owned()
        } else {
            format!("Copying the leader's data to {}", copying.join(" and "))
        })
    }

    #[must_use]
    pub fn hints(&self) -> Vec<Hint> {
        let mut hints = self.aftermath();
        if self.view.is_some_and(|view| view.pause) {
            hints.push(hint(format!("{} resume", self.ctl), "ends maintenance mode; until then there is no failover"));
        }
        let Some(leader) = self.leader() else {
            let wait =
                format!("There is no leader. The lease of a failed leader expires within {} s.", self.plan.ttl());
            hints.push(hint("", wait));
            return hints;
        };
        hints.extend(self.tries(leader));
        hints
    }

    /// Hints about the processes that the user has stopped or frozen.
    fn aftermath(&self) -> Vec<Hint> {
        let agents = self.plan.members.iter().map(|member| member.name.as_str()).zip(self.agents.iter().copied());
        let agents = agents.map(|(name, standing)| (format!("the agent of {name}"), standing));
        let store = self.store.map(|(name, standing)| (name.to_owned(), standing));
        let ended = agents.chain(store).filter_map(|(name, standing)| match standing {
            Standing::Runs(_) => None,
            Standing::Suspended(pid) => {
                Some(hint(format!("kill -CONT {pid}"), format!("resumes {name}, which is frozen")))
            }
            Standing::Gone(left) => {
                Some(hint("", format!("{name} is down; it will be restarted in {} s.", left.as_secs() + 1)))
            }
        });
        let frozen = self.postmasters.iter().flatten().filter(|pid| sys::is_suspended(**pid));
        ended.chain(frozen.map(|pid| hint(format!("kill -CONT {pid}"), "resumes the frozen PostgreSQL"))).collect()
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
            hints.push(hint(command, format!("{next} takes over cleanly; {name} follows it")));
        }
        if let Some(postmaster) = postmaster {
            let then = format!("PostgreSQL of the leader, {name}, crashes; its agent restarts it immediately");
            hints.push(hint(format!("kill -KILL {postmaster}"), then));
        }
        if let (Some(agent), Some(postmaster), Some(_)) = (agent, postmaster, next) {
            let back = RESTART_AFTER.as_secs();
            let then = format!(
                "agent and PostgreSQL of {name} crash: another member takes over at once; {name} restarts in {back} s"
            );
            hints.push(hint(format!("kill -KILL {agent} {postmaster}"), then));
            let then = format!(
                "the agent of {name} freezes: its PostgreSQL is stopped, and failover takes about {} s",
                self.plan.ttl()
            );
            hints.push(hint(format!("kill -STOP {agent}"), then));
        }
        hints
    }
}

/// The pid of the data directory's postmaster, if it is running.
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
            site: None,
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
        ClusterView { members, pause: false, scheduled_switchover: None, operation: None }
    }

    fn scene<'a>(plan: &'a Plan, view: Option<&'a ClusterView>, agents: &'a [Standing]) -> Scene<'a> {
        Scene { plan, ctl: "ctl", view, agents, store: None, postmasters: &[Some(11), Some(12), Some(13)] }
    }

    const RUN: [Standing; 3] = [Standing::Runs(1), Standing::Runs(2), Standing::Runs(3)];

    #[test]
    fn the_startup_stages_are_reported() {
        let (asynchronous, synchronous, quorum) = (plan(&["--mode", "async"]), plan(&["--mode", "sync"]), plan(&[]));
        let stage = |plan, members: &[_]| scene(plan, Some(&view(members)), &RUN).stage();
        let reported = |members: &[_]| stage(&asynchronous, members).unwrap();
        assert_eq!(scene(&asynchronous, None, &RUN).stage().unwrap(), "Starting the agents and the DCS");
        assert_eq!(reported(&[]), "Starting the agents and the DCS");
        assert_eq!(reported(&[("replica", "initializing new cluster")]), "postgresql0 is initializing the database");
        let copy = ("replica", "creating replica");
        assert_eq!(reported(&[("leader", "running"), copy]), "Copying the leader's data to postgresql1");
        let streams = ("replica", "streaming");
        assert_eq!(reported(&[("leader", "running"), streams]), "Waiting for the standbys to stream");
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
        let standard =
            ["ctl switchover --candidate postgresql0 --force", "kill -KILL 12", "kill -KILL 2 12", "kill -STOP 2"];
        assert_eq!(commands(&[streams, ("leader", "running"), streams], &RUN), standard);
        // Frozen and replaced.
        let agents = [Standing::Runs(1), Standing::Suspended(2), Standing::Runs(3)];
        let now = commands(&[("leader", "running"), ("replica", "stopped"), streams], &agents);
        assert_eq!(now[..2], ["kill -CONT 2", "ctl switchover --candidate postgresql2 --force"]);
        // Killed, and no member has taken over yet.
        let agents = [Standing::Runs(1), Standing::Gone(Duration::from_secs(5)), Standing::Runs(3)];
        let view = view(&[streams, streams]);
        let hints = scene(&plan, Some(&view), &agents).hints();
        assert!(hints.iter().all(|hint| hint.command.is_empty()) && hints.len() == 2, "{hints:?}");
        assert_eq!(hints[0].then, "the agent of postgresql1 is down; it will be restarted in 6 s.");
        assert!(hints[1].then.starts_with("There is no leader."));
    }
}
