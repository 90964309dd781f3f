//! Stories with the consumer of a logical slot. `model_slots.rs` checks in each step that it skips no commit.

use super::faults::Fault;
use super::kinds::{consuming, initialized};
use super::model_slots::Consumer;
use super::run::{Cluster, HEAL_BOUND, Options};
use super::stories::Story;
use super::{caught, run_story_after_init, survive};
use std::time::Duration;
use tokio::time::sleep;

/// A slot that is not declared is copied once it is 90 s old, by one standby at a time.
const COPY_BOUND: Duration = Duration::from_secs(300);

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum SlotStory {
    /// The consumer is away during switchovers, a crash, a service stop and the loss of a host.
    Away,
    /// The primary is lost before the standbys have copies of a declared slot.
    NoCopy,
    /// The primary is lost while the standbys have copies without their snapshots.
    SkippingCopies { are_kept: bool },
    /// One standby has such a copy, and the other an invalidated one, long before the primary is lost.
    RepairedCopies,
    /// Random episodes follow, in which the consumer comes and goes.
    Random,
}

impl Cluster {
    fn consumer<T>(&self, access: impl FnOnce(&mut Consumer) -> T) -> T {
        access(self.world.lock().consumer.as_mut().unwrap())
    }

    pub async fn consume_through(&self, story: SlotStory) -> Option<()> {
        let [primary, standby, third] = self.roles().await?;
        let is_declared = story == SlotStory::NoCopy || story != SlotStory::Away && self.options.seed % 2 == 1;
        self.world.lock().start_consumer(primary, is_declared)?;
        self.consumer(|it| it.is_away = true);
        if story == SlotStory::NoCopy {
            // No standby gets its turn to restart during a pause.
            self.set_pause(true).await;
        } else {
            self.write_config().await;
        }
        let errors = match story {
            SlotStory::Random => {
                self.consumer(|it| it.rng = Some(fastrand::Rng::with_seed(self.options.seed)));
                return self.await_copies().await;
            }
            SlotStory::Away => self.move_the_primary().await.map(|()| 0)?,
            SlotStory::NoCopy => {
                sleep(Duration::from_secs(10)).await;
                Fault::NodeLost(primary).begin(self);
                sleep(Duration::from_secs(60)).await;
                self.confirm_that_primary_is_off().await;
                self.set_pause(false).await;
                self.lose_and_replace(primary).await.map(|()| 1)?
            }
            SlotStory::SkippingCopies { are_kept } => {
                self.await_copies().await?;
                self.consumer(|it| it.keeps_skipping_copies = are_kept);
                self.remove_snapshot(standby)?;
                self.remove_snapshot(third)?;
                self.lose_and_replace(primary).await.map(|()| 1)?
            }
            SlotStory::RepairedCopies => {
                self.await_copies().await?;
                self.remove_snapshot(standby)?;
                self.world.lock().slot(third)?.is_invalidated = true;
                self.await_copies().await?;
                self.lose_and_replace(primary).await.map(|()| 0)?
            }
        };
        self.consumer(|it| it.is_away = false);
        sleep(Duration::from_secs(30)).await;
        let seen = self.consumer(|it| (it.errors, it.times_ahead));
        if seen != (errors, 0) {
            self.violate(format!(
                "the consumer has had {} errors instead of {errors}, and was ahead {} times",
                seen.0, seen.1
            ));
        }
        Some(())
    }

    /// The first switchover comes before any standby has a copy.
    async fn move_the_primary(&self) -> Option<()> {
        for _ in 0..2 {
            sleep(Duration::from_secs(10)).await;
            let former = self.ask_for_switchover(None).await?;
            self.wait_for(COPY_BOUND, || self.primary().filter(|next| *next != former)).await?;
            self.heal("a switchover", HEAL_BOUND).await;
            self.world.lock().switchover_from = None;
        }
        for fault in [Fault::PostgresKilled, Fault::AgentStopped, Fault::NodeLost] {
            self.await_copies().await?;
            let fault = fault(self.primary()?);
            fault.begin(self);
            sleep(HEAL_BOUND).await;
            fault.end(self);
        }
        self.await_copies().await
    }

    async fn await_copies(&self) -> Option<()> {
        let has_copy = |node| self.world.lock().slot(node).is_some_and(|slot| slot.is_ready());
        self.wait_for(COPY_BOUND, || (0..self.nodes()).all(has_copy).then_some(())).await?;
        sleep(Duration::from_secs(30)).await;
        self.heal("the copies of the slot", HEAL_BOUND).await;
        Some(())
    }

    /// As a copy from Python Patroni can be.
    fn remove_snapshot(&self, node: usize) -> Option<()> {
        let mut world = self.world.lock();
        world.slot(node)?.consistent = world.nodes[node].server.end()?.lsn;
        Some(())
    }

    async fn lose_and_replace(&self, primary: usize) -> Option<()> {
        Fault::NodeLost(primary).begin(self);
        self.wait_for(HEAL_BOUND * 2, || self.primary()).await.map(drop)
    }
}

#[test]
fn story_a_consumer_that_is_away_keeps_its_slot() {
    run_story_after_init(Story::Slots(SlotStory::Away));
    run_story_after_init(Story::Slots(SlotStory::RepairedCopies));
}

#[test]
fn story_a_consumer_without_a_usable_copy_gets_an_error() {
    run_story_after_init(Story::Slots(SlotStory::NoCopy));
    run_story_after_init(Story::Slots(SlotStory::SkippingCopies { are_kept: false }));
}

#[test]
fn the_checker_sees_a_consumer_that_skips_commits() {
    let story = Some(Story::Slots(SlotStory::SkippingCopies { are_kept: true }));
    caught("the consumer skips commits", |seed| Options { story, ..initialized(seed, Duration::ZERO) });
}

#[test]
fn a_consumer_survives_random_faults() {
    assert!(survive(1, 30, consuming).promotions > 0, "hardly anything happened");
}
