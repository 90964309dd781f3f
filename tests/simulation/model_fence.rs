//! A model of the fence thread in `patroni::fencing` and of its connection to the guard, in simulated time.

use super::checker::{check_cannot_write, may_be_paused};
use super::world::World;
use patroni::cluster::{Postmaster, Revision};
use patroni::fencing::{Fencing, margin};
use patroni::types::Mono;
use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy, Debug, Default)]
pub struct FenceState {
    pub armed: bool,
    /// When to fire. `None` if none was set since the fence was last armed.
    pub deadline: Option<Mono>,
    /// The deadline is not that of a lease.
    pub provisional: bool,
    pub postmaster: Option<Postmaster>,
    pub fired: u64,
}

impl FenceState {
    /// Whether this postmaster must be killed.
    pub fn fires(&self, now: Mono, postmaster: Postmaster) -> bool {
        self.armed && self.postmaster == Some(postmaster) && self.deadline.is_some_and(|at| now >= at)
    }
}

/// The coordinator's handle.
pub struct ModelFence {
    pub world: Arc<World>,
    pub node: usize,
}

impl Fencing for ModelFence {
    fn lease(&self, until: Mono, ttl: Duration) {
        let node = &mut self.world.lock().nodes[self.node];
        (node.fence.deadline, node.fence.provisional) = (Some(until - margin(ttl)), false);
        if let Some(guard) = &mut node.guard {
            guard.lease(until - margin(ttl) * 3 / 4);
        }
    }

    fn server(&self, may_write: bool, postmaster: Option<Postmaster>) {
        let now = self.world.now();
        let mut world = self.world.lock();
        if !may_write && world.nodes[self.node].fence.armed && !may_be_paused(&world, now) {
            check_cannot_write(&mut world, self.node, now, "disarmed its fence");
        }
        let node = &mut world.nodes[self.node];
        let fence = &mut node.fence;
        if may_write && !fence.armed && fence.deadline.is_some_and(|at| at <= now) {
            fence.deadline = None;
        }
        fence.armed = may_write;
        fence.postmaster = postmaster;
        if let Some(guard) = &mut node.guard {
            if may_write {
                guard.forget_lease(now);
            }
            guard.server(*fence);
        }
    }

    fn unleased(&self, until: Mono, ttl: Duration) {
        let fence = &mut self.world.lock().nodes[self.node].fence;
        if fence.provisional || fence.deadline.is_none() {
            (fence.deadline, fence.provisional) = (Some(until - margin(ttl)), true);
        }
    }

    fn leader_key(&self, version: Revision) {
        if let Some(guard) = &mut self.world.lock().nodes[self.node].guard {
            guard.key(version);
        }
    }

    fn fired(&self) -> u64 {
        self.world.lock().nodes[self.node].fence.fired
    }
}
