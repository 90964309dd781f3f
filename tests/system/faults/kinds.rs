//! The faults: how each is injected, how long it lasts, and how it is repaired.

use super::cluster::{Cluster, Disk, NODES};
use super::net::Cut;
use super::{disk, store};
use crate::cluster::harness::store::is_embedded;
use std::time::Duration;

/// Longer than a lease.
pub const HANG: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    AgentKilled,
    AgentFrozen,
    PostmasterKilled,
    AgentAndPostmasterKilled,
    NodeKilled,
    PowerLost,
    PowerLostWithStoreLeader,
    NodeFrozen,
    ServerFrozen,
    DiskFull,
    CutFromStore,
    CutOff,
    CutFromMembers,
    Mute,
    Deaf,
    Lossy,
    Slow,
    CutFromStandby,
    StandbyCutOff,
    StandbyKilled,
    StoreLeaderKilled,
    StoreStopped,
    StoreDiskHangs,
    Switchover,
    StandbyAgentsKilled,
    AllAgentsKilled,
    StoreFileLost,
    StoreFileDamaged,
    StoreDiskFull,
}

/// How long a fault lasts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lasts {
    /// Until another member accepts writes, which must happen.
    UntilTakeover,
    /// Until another member accepts writes, but at most this many seconds.
    AtMost(u64),
    Seconds(u64),
}

impl Fault {
    const ALL: [Self; 21] = [
        Self::Switchover,
        Self::AgentAndPostmasterKilled,
        Self::PostmasterKilled,
        Self::AgentKilled,
        Self::AgentFrozen,
        Self::NodeKilled,
        Self::NodeFrozen,
        Self::ServerFrozen,
        Self::DiskFull,
        Self::CutFromStore,
        Self::CutOff,
        Self::CutFromMembers,
        Self::Mute,
        Self::Deaf,
        Self::Lossy,
        Self::Slow,
        Self::CutFromStandby,
        Self::StandbyCutOff,
        Self::StandbyKilled,
        Self::StoreLeaderKilled,
        Self::StoreStopped,
    ];
    /// Faults that need etcd and have their own tests.
    const SPECIAL: [Self; 3] = [Self::StoreDiskHangs, Self::PowerLost, Self::PowerLostWithStoreLeader];
    /// Faults that apply only to the embedded store.
    const EMBEDDED: [Self; 5] = [
        Self::StandbyAgentsKilled,
        Self::AllAgentsKilled,
        Self::StoreFileLost,
        Self::StoreFileDamaged,
        Self::StoreDiskFull,
    ];

    /// All faults, for any DCS.
    pub fn every() -> impl Iterator<Item = Self> {
        Self::ALL.into_iter().chain(Self::EMBEDDED).chain(Self::SPECIAL)
    }

    /// The faults that apply to the DCS under test.
    pub fn all() -> Vec<Self> {
        let embedded = if is_embedded() { &Self::EMBEDDED[..] } else { &[] };
        [&Self::ALL[..], embedded].concat()
    }

    /// The name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::AgentKilled => "agent killed",
            Self::AgentFrozen => "agent frozen",
            Self::PostmasterKilled => "postmaster killed",
            Self::AgentAndPostmasterKilled => "agent and postmaster killed",
            Self::NodeKilled => "node killed",
            Self::PowerLost => "power lost",
            Self::PowerLostWithStoreLeader => "power lost where etcd is led",
            Self::NodeFrozen => "node frozen and thawed",
            Self::ServerFrozen => "PostgreSQL frozen and thawed",
            Self::DiskFull => "disk full on the primary",
            Self::CutFromStore => "primary cut from the store",
            Self::CutOff => "primary cut from everything",
            Self::CutFromMembers => "primary cut from all but its clients",
            Self::Mute => "primary cut one way: sends nothing",
            Self::Deaf => "primary cut one way: receives nothing",
            Self::Lossy => "primary loses 20 % of packets",
            Self::Slow => "primary on a slow link",
            Self::CutFromStandby => "primary cut from one standby",
            Self::StandbyCutOff => "standby cut from everything",
            Self::StandbyKilled => "standby's node killed",
            Self::StoreLeaderKilled => "leader of the store killed",
            Self::StoreStopped => "store stopped",
            Self::StoreDiskHangs => "disk of etcd's leader hangs",
            Self::StandbyAgentsKilled => "agents of both standbys killed",
            Self::AllAgentsKilled => "all agents killed",
            Self::StoreFileLost => "leader of the store loses its file",
            Self::StoreFileDamaged => "file of the store's leader damaged",
            Self::StoreDiskFull => "disk full under the store's leader",
            Self::Switchover => "switchover",
        }
    }

    pub fn lasts(self) -> Lasts {
        match self {
            Self::AgentKilled
            | Self::AgentFrozen
            | Self::AgentAndPostmasterKilled
            | Self::NodeKilled
            | Self::PowerLost
            | Self::PowerLostWithStoreLeader
            | Self::NodeFrozen
            | Self::CutFromStore
            | Self::CutOff
            | Self::CutFromMembers
            | Self::Mute
            | Self::Deaf
            | Self::Switchover => Lasts::UntilTakeover,
            Self::ServerFrozen | Self::DiskFull => Lasts::AtMost(60),
            Self::AllAgentsKilled => Lasts::Seconds(1),
            Self::PostmasterKilled | Self::StoreFileLost => Lasts::Seconds(5),
            Self::StoreFileDamaged => Lasts::Seconds(15),
            Self::StoreDiskHangs => Lasts::Seconds(HANG.as_secs() + 5),
            Self::Lossy | Self::Slow | Self::StoreStopped | Self::StandbyAgentsKilled | Self::StoreDiskFull => {
                Lasts::Seconds(25)
            }
            Self::CutFromStandby | Self::StandbyCutOff | Self::StandbyKilled | Self::StoreLeaderKilled => {
                Lasts::Seconds(10)
            }
        }
    }

    /// Whether repairing one fault would undo the other, or both need the same resource.
    pub fn conflicts(self, other: Self) -> bool {
        let disturbs_network = |fault: Self| {
            let lossy = matches!(fault, Self::Lossy | Self::Slow | Self::CutFromStandby | Self::StandbyCutOff);
            let stops = fault == Self::StoreStopped && is_embedded();
            let cut = matches!(fault, Self::CutFromStore | Self::CutOff | Self::CutFromMembers);
            lossy || stops || cut || matches!(fault, Self::Mute | Self::Deaf)
        };
        // A majority of the files must remain.
        let loses_file = |fault: Self| matches!(fault, Self::StoreFileLost | Self::StoreFileDamaged);
        let both = |is: fn(Self) -> bool| is(self) && is(other);
        self == other || both(disturbs_network) || both(loses_file)
    }

    /// Injects the fault into a cluster with this leader. Returns the affected node.
    pub fn inject(self, cluster: &mut Cluster, leader: usize) -> usize {
        let standby = (leader + 1) % NODES;
        // Another fault may have left the DCS without a leader.
        let store_leader = || store::leader().unwrap_or(leader);
        match self {
            Self::AgentKilled => cluster.kill_agent(leader),
            Self::AgentFrozen => cluster.signal_agent(leader, "STOP"),
            Self::PostmasterKilled => cluster.kill_postmaster(leader),
            Self::AgentAndPostmasterKilled => {
                cluster.kill_agent(leader);
                cluster.kill_postmaster(leader);
            }
            Self::NodeKilled => cluster.kill_node(leader),
            Self::PowerLost | Self::PowerLostWithStoreLeader => {
                store::lead_at(if self == Self::PowerLost { standby } else { leader });
                // An election extends all leases until their next renewal. The random part varies the point in the
                // cycle.
                std::thread::sleep(Duration::from_millis(fastrand::u64(3000..4000)));
                // A host without power resets no connection of the other nodes.
                cluster.network.cut(leader, Cut::Nodes);
                cluster.kill_node(leader);
            }
            Self::NodeFrozen => cluster.signal_node(leader, "STOP"),
            Self::ServerFrozen => cluster.signal_server(leader, "STOP"),
            Self::DiskFull => cluster.fill_disk(leader, Disk::Data),
            Self::CutFromStore => cluster.network.cut(leader, Cut::Store),
            Self::CutOff => cluster.network.cut(leader, Cut::All),
            Self::CutFromMembers => cluster.network.cut(leader, Cut::Nodes),
            Self::Mute => cluster.network.cut(leader, Cut::Sending),
            Self::Deaf => cluster.network.cut(leader, Cut::Receiving),
            Self::Lossy => cluster.network.cut(leader, Cut::Lossy(20)),
            Self::Slow => cluster.network.slow(leader, 200),
            Self::CutFromStandby => cluster.network.cut(leader, Cut::Peer(standby)),
            Self::StandbyCutOff => cluster.network.cut(standby, Cut::All),
            Self::StandbyKilled => cluster.kill_node(standby),
            Self::StoreLeaderKilled => {
                let victim = store_leader();
                cluster.kill_store(victim);
                return victim;
            }
            // The agents keep running.
            Self::StoreStopped if is_embedded() => (0..NODES).for_each(|node| cluster.network.cut(node, Cut::Store)),
            Self::StoreStopped => (0..NODES).for_each(|node| cluster.kill_store(node)),
            Self::StandbyAgentsKilled => {
                (0..NODES).filter(|node| *node != leader).for_each(|node| cluster.kill_agent(node));
            }
            Self::AllAgentsKilled => (0..NODES).for_each(|node| cluster.kill_agent(node)),
            Self::StoreFileLost => {
                let victim = store_leader();
                cluster.kill_agent(victim);
                std::fs::remove_file(cluster.store_file(victim)).unwrap();
                return victim;
            }
            Self::StoreFileDamaged => {
                let victim = store_leader();
                cluster.kill_agent(victim);
                disk::damage(&cluster.store_file(victim));
                cluster.start_agent(victim);
                return victim;
            }
            Self::StoreDiskFull => {
                let victim = store_leader();
                cluster.fill_disk(victim, Disk::Store);
                return victim;
            }
            // Needs no repair.
            Self::StoreDiskHangs => {
                let victim = store::lead_elsewhere(leader);
                cluster.hang_disk_of_etcd(victim, HANG);
                return victim;
            }
            Self::Switchover => cluster.switch_over(leader),
        }
        if matches!(self, Self::StandbyCutOff | Self::StandbyKilled) { standby } else { leader }
    }

    /// Repairs the fault.
    pub fn mend(self, cluster: &mut Cluster, node: usize) {
        match self {
            Self::AgentKilled | Self::AgentAndPostmasterKilled | Self::StoreFileLost => cluster.start_agent(node),
            Self::AgentFrozen => cluster.signal_agent(node, "CONT"),
            Self::NodeKilled | Self::StandbyKilled => cluster.start_node(node),
            Self::PowerLost | Self::PowerLostWithStoreLeader => {
                cluster.network.heal(node);
                cluster.start_node(node);
            }
            Self::NodeFrozen => cluster.signal_node(node, "CONT"),
            Self::ServerFrozen => cluster.signal_server(node, "CONT"),
            Self::DiskFull => cluster.empty_disk(node, Disk::Data),
            Self::CutFromStore
            | Self::CutOff
            | Self::CutFromMembers
            | Self::Mute
            | Self::Deaf
            | Self::Lossy
            | Self::Slow
            | Self::CutFromStandby
            | Self::StandbyCutOff => cluster.network.heal(node),
            Self::StoreLeaderKilled => cluster.start_store(node),
            Self::StoreStopped if is_embedded() => (0..NODES).for_each(|n| cluster.network.heal(n)),
            Self::StoreStopped => (0..NODES).for_each(|n| cluster.start_store(n)),
            Self::StandbyAgentsKilled => {
                (0..NODES).filter(|n| *n != node).for_each(|n| cluster.start_agent(n));
            }
            Self::AllAgentsKilled => (0..NODES).for_each(|n| cluster.start_agent(n)),
            // Remove the file as an operator would. The agent creates a new one.
            Self::StoreFileDamaged => std::fs::remove_file(cluster.store_file(node)).unwrap(),
            Self::StoreDiskFull => cluster.empty_disk(node, Disk::Store),
            Self::PostmasterKilled | Self::Switchover | Self::StoreDiskHangs => {}
        }
    }
}
