//! Why a request to begin, abort or continue an operation is refused. Each message has its remedy.

use crate::cluster::membership::Rotated;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("another operation is under way ({0}); see patronictl operation")]
    Busy(String),
    #[error("the cluster is in maintenance mode; run patronictl resume first")]
    Paused,
    #[error("a switchover is scheduled or under way; wait for it, or cancel it with patronictl flush")]
    SwitchoverPending,
    #[error("the cluster has no leader; see patronictl explain")]
    NoLeader,
    #[error("a restart of {0} is scheduled; cancel it with patronictl flush")]
    RestartScheduled(String),
    #[error("{0} is not running or not streaming; repair it, or stop its agent to leave it out")]
    OutOfService(String),
    #[error("no operation is under way")]
    Idle,
    #[error("a newer agent began this operation; ask such a member")]
    UnknownKind,
    #[error("no upgrade is under way, but a {0}")]
    OtherKind(String),
    #[error(
        "--commit-alone applies only to a restore or a rollback; otherwise run patronictl edit-config -s \
         synchronous_mode_strict=false"
    )]
    KeepsStandbys,
    #[error(transparent)]
    Upgrade(#[from] UpgradeRefusal),
    #[error(transparent)]
    Restore(#[from] RestoreRefusal),
    #[error(transparent)]
    Switch(#[from] SwitchRefusal),
    #[error(transparent)]
    Membership(#[from] MembershipRefusal),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UpgradeRefusal {
    #[error(
        "a Citus cluster cannot be upgraded this way: its metadata must be saved and restored on all groups together. \
         Follow Citus's upgrade procedure"
    )]
    Citus,
    #[error(
        "a standby cluster cannot be upgraded: pg_upgrade needs a primary. Upgrade its source, then create the standby \
         cluster again"
    )]
    StandbyCluster,
    #[error("this member has no data directory; send the request to the leader")]
    NoDataDirectory,
    #[error("the cluster runs PostgreSQL {from}, so the new version must be {} or later", from + 1)]
    NotNewer { from: u32 },
    #[error("only upgrades from PostgreSQL {from} or later to {to} or later are supported; upgrade manually")]
    TooOld { from: u32, to: u32 },
    #[error("{0} has the tag nostream; remove it, or stop its agent to leave it out")]
    Nostream(String),
    #[error("the cluster is not initialized")]
    NotInitialized,
    #[error("{0} is not a standby of this cluster")]
    NotStandby(String),
    #[error("{0} cannot stay on the old version, because commits need it as a synchronous standby")]
    NeededForCommits(String),
    #[error("{0} cannot stay on the old version: it is delayed or reporting, and a rollback would make it the primary")]
    UnfitToKeep(String),
    #[error("the new version has been started; use patronictl upgrade --finish or --rollback")]
    Started,
    #[error(
        "the old version has taken over; if its leader is lost, wait until the leader lock has expired, and try again"
    )]
    RolledBack,
    #[error("no standby was kept on the old version; restore a backup")]
    NoneKept,
    #[error("the agent of {0}, which has the old version, is not running")]
    KeptIsAbsent(String),
    #[error("the upgrade is at another step; wait for it with patronictl operation --wait")]
    OtherStep,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RestoreRefusal {
    #[error("the groups of a Citus cluster cannot be restored together; use --copy, or follow Citus's procedure")]
    Citus,
    #[error("a standby cluster cannot be restored; restore its source, then create the standby cluster again")]
    StandbyCluster,
    #[error("this cluster has no backups; see patronictl backup enable")]
    NoBackups,
    #[error("{0} is in the future; check the time zone")]
    Future(String),
    #[error(
        "the primary has not archived its last WAL in time, so no rollback would be possible. Let archiving catch up \
         (see patronictl doctor), or use --no-rollback"
    )]
    ArchiveBehind,
    #[error("no such member can recover: it must be in patronictl list, without the tag nofailover")]
    NoMember,
    #[error("the restored data has taken over; use patronictl restore --finish or --rollback")]
    Started,
    #[error("the restore was begun with --no-rollback; run patronictl restore --finish, then restore to another time")]
    NoWayBack,
    #[error("the restore is at another step; wait for it with patronictl operation --wait")]
    OtherStep,
}

/// patronictl puts the name of the cluster before these.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SwitchRefusal {
    #[error("the groups of a Citus cluster cannot be switched together")]
    Citus,
    #[error("it is a standby cluster; name the cluster with the primary first")]
    SourceIsStandby,
    #[error("it is not a standby cluster")]
    TargetIsPrimary,
    #[error("its replay is delayed; remove standby_cluster.recovery_min_apply_delay")]
    Delayed,
    #[error("it has no standby, so synchronous_mode_strict would block commits; add one")]
    NoStandby,
    #[error("it has use_slots off, so no slot can be used")]
    SlotsOff,
    #[error("a slot name has up to 63 lower case letters, digits and underscores")]
    InvalidSlot,
    #[error("the slot {0} has another use; choose a name with --slot")]
    SlotInUse(String),
    #[error("standby_cluster is being restored; try again")]
    SectionMissing,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembershipRefusal {
    #[error("this needs a cluster that `patroni init` created")]
    NotEnrolled,
    #[error("this cluster uses your own certificates; replace the files, and the agents load them")]
    OwnCertificates,
    #[error("a standby cluster cannot change the superuser's password; promote it first")]
    StandbyCluster,
    #[error("a rotation is unfinished; run patronictl rotate {} first", .0.arguments())]
    Unfinished(Rotated),
    #[error("the agent of {0} is not running; start it, or run patronictl member remove {0}")]
    Absent(String),
    #[error("{0} is not a member of this cluster; see patronictl member list")]
    NotMember(String),
    #[error("{0} is the leader, and no other member can take over; add or repair one first")]
    NoSuccessor(String),
    #[error(
        "without {0}, commits would wait for a synchronous standby that does not exist; add a member first, or turn \
         synchronous_mode_strict off"
    )]
    NeededForCommits(String),
    #[error("without {0}, no member could take over from the leader; add or repair one first")]
    LastSuccessor(String),
    #[error("{0} is a witness, which has no PostgreSQL")]
    Witness(String),
    #[error("{0}")]
    Purpose(String),
    #[error("the removal can no longer be undone; wait for it, and let the host join again")]
    Irreversible,
}
