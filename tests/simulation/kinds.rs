//! The kinds of random runs. A kind and a seed determine a run.

use super::checked_rules::check;
use super::consumers::SlotStory;
use super::maintenance::StrictFailover;
use super::model_config::Preset;
use super::operations::Layout;
use super::options;
use super::run::{GuardSetup, Options, StandbySetup, StoreSetup};
use super::stories::Story;
use patroni::ha::{View, decide};
use std::time::Duration;

pub struct Kind {
    pub name: &'static str,
    pub options: fn(u64, Duration) -> Options,
    /// Runs with a short lease have five times as many cycles, so they are shorter.
    pub minutes: u64,
}

pub const KINDS: [Kind; 16] = [
    Kind { name: "random", options: drawn, minutes: 120 },
    Kind { name: "init", options: initialized, minutes: 120 },
    Kind { name: "witness", options: with_witness, minutes: 30 },
    Kind { name: "standby", options: turning, minutes: 120 },
    Kind { name: "dense", options: dense, minutes: 60 },
    Kind { name: "dense-init", options: dense_after_init, minutes: 30 },
    Kind {
        name: "dense-standby",
        options: |seed, length| Options { dense: true, ..turning(seed, length) },
        minutes: 60,
    },
    Kind { name: "maintenance", options: in_maintenance, minutes: 30 },
    Kind { name: "operations", options: operating, minutes: 120 },
    Kind { name: "restores", options: restoring, minutes: 120 },
    Kind { name: "operations-init", options: operating_after_init, minutes: 30 },
    Kind { name: "reporting", options: reporting, minutes: 30 },
    Kind { name: "planned", options: super::planned_at_random, minutes: 0 },
    Kind { name: "embedded", options: on_real_store, minutes: 15 },
    Kind { name: "slots", options: consuming, minutes: 30 },
    Kind { name: "harden", options: hardening, minutes: 30 },
];

/// Every feature is switched on or off by the seed, so that all of them meet.
pub fn drawn(seed: u64, length: Duration) -> Options {
    let mut rng = fastrand::Rng::with_seed(!seed);
    let mut one_in = |n| rng.u32(0..n) == 0;
    // A short lease needs the guard, and runs ten times as many cycles.
    let short_leases = one_in(8);
    Options {
        guard: if one_in(2) || short_leases { GuardSetup::There } else { GuardSetup::Absent },
        failsafe: one_in(3),
        synchronous: !one_in(3),
        short_leases,
        sites: one_in(5),
        wipes: one_in(5),
        archive: one_in(3),
        strict_failover: if one_in(3) { StrictFailover::On } else { StrictFailover::Off },
        ..options(seed, length)
    }
}

/// The settings that `patroni init` writes, with or without backups.
pub fn initialized(seed: u64, length: Duration) -> Options {
    Options {
        preset: Preset::Init,
        guard: GuardSetup::There,
        failsafe: true,
        strict_failover: StrictFailover::On,
        synchronous: true,
        wipes: false,
        archive: seed.is_multiple_of(2),
        ..options(seed, length)
    }
}

/// The same with the consumer of a logical slot.
pub fn consuming(seed: u64, length: Duration) -> Options {
    Options { story: Some(Story::Slots(SlotStory::Random)), ..initialized(seed, length) }
}

/// A cluster with Patroni's defaults and guards, as after a migration.
pub fn hardening(seed: u64, length: Duration) -> Options {
    let story = Some(Story::Hardening);
    Options { story, guard: GuardSetup::There, synchronous: true, wipes: false, ..options(seed, length) }
}

pub fn with_witness(seed: u64, length: Duration) -> Options {
    Options { store: StoreSetup::WithWitness, ..initialized(seed, length) }
}

/// A cluster that is a standby cluster at times; every other seed begins as one.
pub fn turning(seed: u64, length: Duration) -> Options {
    let standby = if seed.is_multiple_of(2) { StandbySetup::FromBirth } else { StandbySetup::Later };
    Options { standby, ..options(seed, length) }
}

pub fn dense(seed: u64, length: Duration) -> Options {
    Options { dense: true, short_leases: false, ..drawn(seed, length) }
}

pub fn dense_after_init(seed: u64, length: Duration) -> Options {
    Options { dense: true, store: StoreSetup::OnMembers, ..initialized(seed, length) }
}

/// Every episode is a pause, in a cluster from `patroni init` or in a hand-written one with `strict_failover`.
pub fn in_maintenance(seed: u64, length: Duration) -> Options {
    let base = if seed.is_multiple_of(3) { drawn(seed, length) } else { initialized(seed, length) };
    Options { strict_failover: StrictFailover::InEveryEpisode, guard: GuardSetup::There, ..base }
}

fn on_real_store(seed: u64, length: Duration) -> Options {
    Options { store: StoreSetup::Raft, ..initialized(seed, length) }
}

pub fn operating(seed: u64, length: Duration) -> Options {
    let layouts = [Layout::Three, Layout::Pair, Layout::Enrolled, Layout::Three, Layout::Four];
    let operations = Some(layouts[usize::try_from(seed % 5).unwrap()]);
    let decide = |view: &View| check(decide, view);
    Options {
        operations,
        decide,
        guard: GuardSetup::There,
        synchronous: !seed.is_multiple_of(3),
        ..options(seed, length)
    }
}

pub fn restoring(seed: u64, length: Duration) -> Options {
    Options { operations: Some(Layout::Backups), ..operating(seed, length) }
}

pub fn reporting(seed: u64, length: Duration) -> Options {
    Options { operations: Some(Layout::Reporting), store: StoreSetup::OnMembers, ..operating_after_init(seed, length) }
}

/// Two voters would not survive the loss of one, so a pair of clusters keeps its external DCS.
pub fn operating_after_init(seed: u64, length: Duration) -> Options {
    let layouts = [Layout::Enrolled, Layout::Backups, Layout::Three, Layout::Pair];
    let layout = layouts[usize::try_from(seed % 4).unwrap()];
    let store = if layout == Layout::Pair { StoreSetup::External } else { StoreSetup::OnMembers };
    let strict_failover = StrictFailover::On;
    Options {
        operations: Some(layout),
        preset: Preset::Init,
        failsafe: true,
        strict_failover,
        store,
        ..operating(seed, length)
    }
}
