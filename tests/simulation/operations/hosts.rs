//! The membership directories of the model's members. The keys and certificates are real, and are kept in memory.

use crate::faults::Fault;
use crate::model_postgres::ModelPostgres;
use crate::run::{Cluster, STEP, TIME_LIMIT};
use crate::world::Inner;
use actix::Recipient;
use async_trait::async_trait;
use patroni::actors::coordinator::StopAgent;
use patroni::actors::membership::{Host, HostError, StateWork};
use patroni::cluster::membership::{Enrolled, Membership, Phase, Ports};
use patroni::cluster::purpose::{MemberRole, Purpose};
use patroni::membership::join::{Applicant, Reception, Welcome};
use patroni::membership::{Secrets, Stage, State, pki};
use patroni::postgres::provision::password::Commit;
use patroni::types::Mono;

const JOIN_BOUND: std::time::Duration = std::time::Duration::from_mins(3);
const PORTS: Ports = Ports {
    postgres: Some(5432),
    api: Some(8008),
    raft: None,
    proxy_primary: None,
    proxy_replica: None,
    proxy_session: None,
};

pub struct ModelHost {
    pub machine: ModelPostgres,
    pub agent: Recipient<StopAgent>,
}

#[async_trait(?Send)]
impl Host for ModelHost {
    async fn read<T: Send + 'static>(&self, work: impl StateWork<T>) -> Result<T, HostError> {
        self.machine.disk().await;
        self.machine.take(1, 20).await;
        let state = self.machine.world.lock().operations.hosts[&self.machine.node].clone();
        Ok(work(state)?)
    }

    async fn update(&self, work: impl StateWork<State>) -> Result<(), HostError> {
        let next = self.read(work).await?;
        self.machine.log(format!("saves version {} of the membership ({:?})", next.membership.version, next.stage));
        self.machine.world.lock().save_host(self.machine.node, next, self.machine.world.now());
        Ok(())
    }

    async fn reload(&self, _: u64) -> Result<(), HostError> {
        self.machine.take(10, 1500).await;
        Ok(())
    }

    async fn set_password(&self, _commit: Commit) -> Result<(), HostError> {
        self.machine.connect().await.map_err(|_| HostError::NoServer)
    }

    async fn end_replication(&self, _: &str) -> Result<(), HostError> {
        Ok(())
    }

    async fn remove_vote(&self, address: &str) -> Result<(), HostError> {
        panic!("{address} is no voter: the model's DCS is external")
    }

    fn stop(&self) {
        self.agent.do_send(StopAgent);
    }
}

/// The password and the digest of the key that a host presents.
fn credentials(state: &State) -> (&Option<String>, &String) {
    let entry = state.entry().unwrap();
    let has_switched = state.membership.rotation.as_ref().is_some_and(|rotation| rotation.phase == Phase::Switch);
    let secrets = state.next.as_ref().filter(|_| has_switched).map_or(&state.secrets, |next| &next.secrets);
    let certificate = entry.next_certificate.as_ref().filter(|_| has_switched).unwrap_or(&entry.certificate);
    (&secrets.api_password, &certificate.key)
}

/// `None`: it does not count the other host as a member.
fn admits(state: &State, other: &State) -> Option<bool> {
    let (entry, (password, key)) = (state.membership.members.get(&other.name)?, credentials(other));
    let mut secrets = std::iter::once(&state.secrets).chain(state.next.as_ref().map(|next| &next.secrets));
    Some(secrets.any(|it| it.api_password == *password) && entry.certificates().any(|it| it.key == *key))
}

impl Inner {
    pub fn is_removed(&self, node: usize) -> bool {
        self.operations.hosts.get(&node).is_some_and(|host| host.stage == Stage::Removed)
    }

    /// A revoked key stays revoked, and any two members admit each other.
    fn save_host(&mut self, node: usize, next: State, now: Mono) {
        let before = self.operations.hosts.insert(node, next.clone()).unwrap();
        if before.membership.revoked.keys().any(|key| !next.membership.revoked.contains_key(key)) {
            self.violate(now, format!("{} accepts a revoked key again", next.name));
        }
        let others = self.operations.hosts.values().filter(|other| other.stage != Stage::Removed);
        let is_refused = |other: &&State| [admits(&next, other), admits(other, &next)].contains(&Some(false));
        if let Some(other) = others.filter(|_| next.stage != Stage::Removed).find(is_refused) {
            self.violate(now, format!("{} and {} do not admit each other", next.name, other.name));
        }
    }
}

impl Cluster {
    /// `patroni init`.
    pub fn init_host(&self) {
        let now = self.world.clock.wall();
        let ((authority, authority_key), key) =
            (pki::new_authority("sim", None, now).unwrap(), pki::new_key().unwrap());
        let secrets =
            Secrets { authority_key: Some(authority_key), ..Secrets::default() }.with_new_passwords().unwrap();
        let mut entry = Enrolled { address: "10.0.0.1".into(), ports: PORTS, ..Enrolled::default() };
        entry.certificate.pem = pki::public_key(&key).unwrap();
        let (scope, name, stage) = ("sim".to_owned(), self.world.lock().name(0), Stage::Started);
        let (members, authority) = ([(name.clone(), entry)].into(), Some(authority));
        let membership = Membership { id: "sim".into(), version: 1, authority, members, ..Membership::default() };
        let mut state = State { scope, name, stage, own_files: None, key: Some(key), secrets, next: None, membership };
        state.renew_expired(now).unwrap();
        self.world.lock().operations.hosts.insert(0, state);
    }

    /// `patroni init` on the first host, and `patroni join` on each other one as soon as that is accepted.
    pub async fn enrol_hosts(&self) {
        self.init_host();
        self.start_agent(0);
        for node in 1..self.nodes() {
            let deadline = self.world.now() + JOIN_BOUND;
            while self.join_host(node).await.is_none() {
                if self.world.now() > deadline {
                    return self.violate(format!("host {node} cannot join"));
                }
                self.restart_ended_agent(0);
                tokio::time::sleep(STEP).await;
            }
        }
    }

    /// `patroni join` on an empty host. `None`: it was refused.
    pub async fn join_host(&self, node: usize) -> Option<()> {
        let primary = self.primary()?;
        let cluster = self.operator.load_now(TIME_LIMIT).await.ok()?;
        let (now, key) = (self.world.clock.wall(), pki::new_key().unwrap());
        let name = self.world.lock().name(node);
        let state = self.world.lock().operations.hosts[&primary].clone();
        let membership =
            cluster.enrolled().filter(|it| it.members.values().all(|member| member.applied == it.version))?;
        let applicant = Applicant {
            name: name.clone(),
            address: format!("10.0.0.{}", node + 1),
            names: Vec::new(),
            ports: PORTS,
            site: None,
            purpose: match self.world.lock().is_reporting(node) {
                true => Purpose { role: MemberRole::Reporting, delay: super::DELAY.as_secs(), ..Purpose::default() },
                false => Purpose::default(),
            },
            major: Some(15),
            time: now,
            key: pki::public_key(&key).unwrap(),
        };
        let reception = Reception { cluster: &cluster, membership, state: &state, authorities: "", major: 15, now };
        let Welcome { membership, secrets, .. } = reception.admit(&applicant).ok()?;
        self.operator.write_membership(&membership, TIME_LIMIT).await.ok()?;
        self.world.lock().operations.hosts.insert(node, State { name, key: Some(key), secrets, membership, ..state });
        Fault::DiskReplaced(node).begin(self);
        Fault::DiskReplaced(node).end(self);
        Some(())
    }
}
