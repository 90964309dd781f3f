//! The rules that can end a cycle. Each has one log sentence, in `sentence.rs`.

use crate::types::SystemId;
use serde::{Deserialize, Serialize};

/// Which rule ended a cycle.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub enum Decision {
    // --- the DCS or the server is unavailable ---
    /// The DCS is unreachable, and no action is needed.
    StoreSilent,
    /// The DCS is unreachable, and all members consent to this primary continuing.
    FailsafeLeader,
    /// The DCS is unreachable, and this primary's lease lasts this many more seconds.
    LeaseOutlastsStore(u64),
    /// The DCS is unreachable, and this primary is demoted.
    DemotedOffline,
    /// The local server does not respond, so nothing can be decided.
    ServerSilent,
    /// The local server has not responded for `ttl`, and another member can take over.
    DemotedMute,
    /// The primary flushes no WAL, and no other member can take over.
    WalStalled,
    /// The primary flushes no WAL, and another member can take over.
    DemotedWalStalled,
    /// The promotion was signalled, and the server is still in recovery.
    PromotionUnfinished,
    /// Replay has stalled during a promotion, and another member can take over.
    PromotionTimedOut,
    /// The primary's disk is full, and another member has free space.
    DemotedDiskFull,
    /// The holder of the lock neither serves clients nor makes progress: lock released, after a stop if needed.
    ResignedWithoutProgress,
    /// An internal error: outcomes that do not match their commands, or too many rounds.
    Bug,

    // --- a job or a start is in progress ---
    /// A job is running, and the lock was renewed.
    LeaderDuringJob(String),
    JobInProgress(String),
    /// The first job could not be started because the second is running.
    JobRefused(String, String),
    /// The lock was lost before the promotion was signalled.
    LostLeaderBeforePromote,
    /// The lock was lost during a job that may have left the server writable.
    LostLeaderDuringJob(String),
    /// Crash recovery took longer than `primary_start_timeout`.
    CrashRecoveryTimedOut,
    /// The lock was lost while the server was starting.
    LostLeaderWhileStarting,
    /// The start timed out, and another member can take over.
    StartTimedOut,
    /// The start timed out, and no other member can take over.
    StartTimedOutAlone,
    /// The server is still starting, with this many seconds until the timeout.
    StillStarting(u64),
    /// A demotion is waiting for a new leader or for its delay to end.
    AwaitingNewLeader,
    /// A demotion has finished, and the server starts as a standby.
    StartingAfterDemotion,

    // --- bootstrap ---
    /// This member created `initialize` and starts the bootstrap.
    Bootstrapping,
    /// Another member created `initialize` first.
    InitializeLost,
    /// This member created `initialize` and clones the remote server for a new standby cluster.
    BootstrappingStandbyLeader,
    /// The data directory is being cloned: "from leader 'a'", "from replica 'b'".
    Cloning(String),
    CloningWithoutLeader,
    /// There is no member to clone from yet.
    WaitingForLeader,
    /// There is no member to clone from yet, in a standby cluster.
    WaitingForStandbyLeader,
    /// A custom bootstrap is still in recovery.
    WaitingForEndOfRecovery,
    PostBootstrap,
    /// The bootstrap is complete.
    Initialized,
    /// The bootstrap failed; the agent exits.
    BootstrapFailed,

    // --- data directory ---
    /// Lock released because the data directory is empty (`true`) or inaccessible (`false`).
    ReleasedWithoutData(bool),
    /// The data directory cannot be read.
    DataDirInaccessible(String),
    /// Paused, and no data directory.
    PausedWithoutData,
    /// No readable system identifier.
    InvalidSystemId,
    /// Paused, with the data directory of another cluster: lock released.
    ReleasedSystemIdMismatch,
    /// The data directory belongs to another cluster: the agent exits.
    SystemIdMismatch(SystemId, SystemId),
    /// A standby is running in an uninitialized cluster: the agent exits without stopping it.
    JoinAborted,
    /// A restored data directory has this recovery target, which a start as a standby would pass.
    RecoveryTargetPending(String),

    // --- the server is down ---
    /// Paused; lock released.
    PausedReleasedNotRunning,
    PausedNotRunning,
    /// The leader's server failed to start; lock released.
    ReleasedAfterFailedStart,
    FailedStart,
    /// Crashed, and a candidate takes over.
    FailedOverAfterCrash,
    /// The primary crashed and is restarted under the lock.
    StartingPrimary,
    /// Single-user mode.
    CrashRecovery,
    /// Started as a standby without an upstream, because this member holds the lock.
    StartingReadOnly,
    /// Started as a standby.
    StartingSecondary,
    /// Started as the leader of a standby cluster.
    StartingStandbyLeader,
    /// Started as a standby of the remote server, because the standby cluster has no leader.
    StartingBehindRemote,
    /// pg_rewind from this leader.
    Rewinding(String),
    /// pg_rewind from this leader is needed, but cannot start yet. Patroni logs the same as for `Rewinding`.
    RewindPending(String),
    /// It is not known yet whether pg_rewind can be executed.
    CheckingPgRewind,
    /// The data directory is reinitialized because it has diverged.
    ReinitializingDiverged,
    /// The data directory is reinitialized because the WAL that it needs has been removed.
    ReinitializingMissingWal,
    /// The data directory is removed because a rewind failed.
    RemovingData,

    // --- no leader ---
    /// The leader race is delayed for this many more seconds, because WAL is still arriving.
    RaceBackoff(u64),
    /// A primary that sees no other member yet does not take the lock back.
    AwaitingMembers,
    /// The race is won; the server is a primary already.
    AcquiredLock,
    /// The race is won; the promotion begins.
    Promoted,
    /// The race is won in a standby cluster.
    AcquiredStandbyLock,
    /// The race is lost: demotion.
    LostRaceDemoted,
    /// The race is lost: follow.
    LostRaceFollowing,
    /// nofailover: demotion.
    NotAllowedDemoted,
    /// nofailover: follow.
    NotAllowedFollowing,
    /// Not the healthiest: demotion.
    NotHealthiestDemoted,
    /// Not the healthiest: follow.
    NotHealthiestFollowing,

    // --- this member holds the lock ---
    /// The steady state of the leader.
    Leader,
    /// The server is a standby: the promotion begins.
    PromotedWithLock,
    /// The steady state of a standby leader.
    StandbyLeader,
    /// The server is a replica in a standby cluster: it becomes the standby leader.
    BecameStandbyLeader,
    /// The server is a primary in a standby cluster: demotion.
    DemotingCluster,
    /// Paused: the promotion of a manual failover continues.
    WaitingForPromotion,
    /// The lock would be released, but the server may accept writes and must not be stopped.
    LockKept,
    /// Paused and not a primary: lock released.
    ReleasedNotPrimary,
    /// The lock is lost: demotion.
    LostLockDemoted,
    /// The lock is lost; paused.
    LostLockPaused,
    /// The lock is lost; the server is a standby.
    LostLockNotPromoting,
    /// The named action, a failover or switchover, begins.
    DemotingFor(String),
    /// The promotion waits: the `sync` key or the list of synchronous standbys could not be set for it.
    PromotionPostponed,
    /// The promotion waits until enough standbys have detached from the former primary.
    AwaitingVotes,
    /// The promotion waits while the server streams the WAL that it lacks from this standby.
    CatchingUp(String),
    /// The `pre_promote` script failed: lock released.
    PromotionCancelled,
    /// A required watchdog could not be activated: demotion.
    DemotedWithoutWatchdog,
    /// A required watchdog could not be activated: lock released.
    NotPromotedWithoutWatchdog,
    /// The local disk is full, and another member has free space: lock released.
    NotPromotedDiskFull,
    /// Promotions keep failing, and another member can take over: lock released.
    NotPromotedAfterFailures,

    // --- another member holds the lock ---
    /// A primary without the lock.
    DemotedWithoutLock,
    /// The steady state of a standby, with the leader's name.
    Replica(String),
    /// A primary without the lock in a standby cluster.
    DemotedInStandbyCluster,
    /// The steady state of a replica in a standby cluster, with the leader's name.
    StandbyReplica(String),
    /// The standby leader has not published its address: the upstream stays unchanged.
    KeepsOldStandbyLeader,
    /// Paused: a primary without the lock.
    PausedPrimaryWithoutLock,
    /// Paused: there is no upstream to follow.
    PausedNoUpstream,
    /// These logical slots are being copied from the leader.
    CopyingSlots(Vec<String>),

    // --- requests, shutdown ---
    /// A restart that was due has begun.
    RestartInitiated,
    /// An operation controls the server. The text describes its step.
    Operation(String),
    /// The agent is shutting down.
    Stopping,
}
