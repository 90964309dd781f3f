//! Skipped timeline numbers, the archive, and the identity of a timeline.

use super::node::as_postgres;
use super::{Member, eventually, primary};
use crate::common::installed::pg_bin;
use patroni::cluster::{Postmaster, StopMode, TimelineStart};
use patroni::config::Settings;
use patroni::config::settings::CustomMethod;
use patroni::postgres::configuration::guc;
use patroni::postgres::data_dir::history::PLACEHOLDER;
use patroni::postgres::{DataControl, PostgresControl, RewindEnd, ServerAccess, StartAs};
use patroni::types::Timeline;
use std::path::{Path, PathBuf};
use tokio::sync::watch;

const IDENTITY: &str = "patroni.timeline";
const PLACEHOLDER_SIZE: Option<u64> = Some(PLACEHOLDER.len() as u64);
const ALONE: StartAs = StartAs::Standby { upstream: None };

fn set(settings: &mut Settings, name: &str, value: &str) {
    settings.postgresql.parameters.insert(name.to_owned(), value.to_owned());
}

fn keep_wal(settings: &mut Settings) {
    set(settings, "wal_keep_size", "256MB");
    set(settings, "wal_retrieve_retry_interval", "500ms");
    settings.postgresql.basebackup =
        vec![("checkpoint".to_owned(), Some("fast".to_owned())), ("no-sync".to_owned(), None)];
}

/// A standby with a distinct name, because a member does not follow an upstream with its own name.
async fn standby(upstream: &Member, change: impl FnOnce(&mut Settings)) -> (Member, Postmaster, StartAs) {
    super::standby(upstream, |settings| {
        settings.name = format!("node{}", settings.postgresql.port);
        change(settings);
    })
    .await
}

fn archive_command(archive: &Path) -> String {
    format!("test ! -f {0}/%f && cp %p {0}/%f.tmp && mv {0}/%f.tmp {0}/%f", archive.display())
}

fn use_archive(settings: &mut Settings, archive: &Path) {
    keep_wal(settings);
    set(settings, "archive_mode", "on");
    set(settings, "archive_command", &archive_command(archive));
    let restore = format!("cp {}/%f %p 2>/dev/null", archive.display());
    settings.postgresql.recovery_conf.insert("restore_command".to_owned(), restore);
}

fn size(file: PathBuf) -> Option<u64> {
    std::fs::metadata(file).ok().map(|meta| meta.len())
}

fn following(upstream: &Member) -> StartAs {
    StartAs::Standby { upstream: Some(Box::new(upstream.upstream())) }
}

impl Member {
    fn wal(&self, name: &str) -> PathBuf {
        self.data().join("pg_wal").join(name)
    }

    async fn copy(&self, source: &Member) {
        let (_owner, cancel) = watch::channel(false);
        self.server.create_replica(Some(&source.upstream()), false, cancel).await.unwrap();
    }

    /// Promotes without a status query, which would store the identity. Returns the new timeline.
    async fn promote(&self, timeline: Option<u32>) -> u32 {
        self.server.promote(timeline.map(Timeline)).await.unwrap();
        eventually("promotion", async || self.sql("SELECT pg_is_in_recovery()").await, |r| r == "f").await;
        self.server.rewrite_config().await.unwrap();
        self.sql("CHECKPOINT").await;
        self.sql("SELECT timeline_id FROM pg_control_checkpoint()").await.parse().unwrap()
    }

    async fn change(&mut self, name: &str, value: &str) {
        self.reconfigure(|settings| set(settings, name, value));
        self.server.rewrite_config().await.unwrap();
        self.server.reload().await.unwrap();
    }

    async fn follow(&self, upstream: &Member) {
        self.server.write_config(&following(upstream)).await.unwrap();
        self.server.reload().await.unwrap();
    }

    async fn has_table(&self, name: &str) {
        let query = format!("SELECT to_regclass('public.{name}') IS NOT NULL");
        eventually(&format!("table {name}"), async || self.sql(&query).await, |found| found == "t").await;
    }

    async fn rewind(&self, postmaster: Postmaster, leader: &Member) -> Postmaster {
        self.stop(postmaster, StopMode::Fast).await;
        let (_owner, cancel) = watch::channel(false);
        assert_eq!(self.server.rewind(&leader.upstream(), cancel).await, RewindEnd::Done);
        self.start(&following(leader)).await
    }

    async fn identity(&self) -> Option<TimelineStart> {
        eventually("status", async || self.server.status().await, Result::is_ok).await.unwrap().timeline_start
    }

    /// What the supervisor does after each status query, until nothing is due.
    async fn archive_placeholders(&self) {
        self.identity().await;
        assert!(self.server.placeholders_due());
        self.server.archive_placeholders().await;
        assert!(!self.server.placeholders_due());
    }

    async fn archiver_is_idle(&self) {
        let waiting = "SELECT string_agg(f, ' ') FROM pg_ls_dir('pg_wal/archive_status') f WHERE f LIKE '%.ready'";
        eventually("the archiver", async || self.sql(waiting).await, String::is_empty).await;
    }
}

#[apply(system_test)]
fn a_reserved_number_is_reached_and_pg_rewind_repairs_the_others() {
    as_postgres(async {
        let (old, old_postmaster) = primary(keep_wal).await;
        let (twin, twin_postmaster, _) = standby(&old, keep_wal).await;
        let (winner, winner_postmaster, start) = standby(&old, keep_wal).await;
        let (follower, follower_postmaster, _) = standby(&winner, keep_wal).await;

        // A crash between the placeholder and the promotion.
        std::fs::write(winner.wal("00000002.history"), "").unwrap();
        assert_eq!(winner.server.look().await.newest_timeline, Some(Timeline(1)));
        winner.stop(winner_postmaster, StopMode::Immediate).await;
        winner.start(&start).await;
        assert_eq!(size(winner.wal("00000002.history")), None);
        assert!(old.server.promote(Some(Timeline(3))).await.is_err(), "it is a primary");
        // After an error, placeholders stay until the next start, because the server may have the signal.
        assert_eq!(old.server.look().await.newest_timeline, Some(Timeline(1)));
        std::fs::remove_file(old.wal("00000002.history")).unwrap();

        assert_eq!(twin.promote(Some(2)).await, 2);
        assert_eq!(winner.promote(Some(4)).await, 4);
        assert_eq!(
            winner.server.history(Timeline(4)).await.unwrap().lines[0].new_leader,
            Some(winner.settings.name.clone())
        );
        for (member, table) in [(&old, "lost"), (&twin, "lost"), (&winner, "kept")] {
            member.sql(&format!("CREATE TABLE public.{table} AS SELECT 1")).await;
        }
        assert_eq!(twin.identity().await.unwrap().timeline, Timeline(2));
        follower.has_table("kept").await;
        follower.stop(follower_postmaster, StopMode::Fast).await;
        follower.start(&following(&winner)).await;
        assert_eq!(size(follower.wal("00000003.history")), PLACEHOLDER_SIZE, "its own standbys need it");

        twin.rewind(twin_postmaster, &winner).await;
        old.rewind(old_postmaster, &winner).await;
        winner.sql("CREATE TABLE public.later AS SELECT 1").await;
        let identity = winner.identity().await;
        assert_eq!(identity.unwrap().timeline, Timeline(4));
        for member in [&old, &twin, &follower] {
            member.has_table("later").await;
            assert_eq!(member.sql("SELECT to_regclass('public.lost') IS NULL").await, "t");
            assert_eq!(member.identity().await, identity);
        }
        assert_eq!(follower.promote(Some(5)).await, 5);
    });
}

#[apply(system_test)]
fn a_standby_without_a_checkpoint_on_its_timeline_is_rewound() {
    as_postgres(async {
        let (old, old_postmaster) = primary(keep_wal).await;
        let (mut hung, postmaster, _) = standby(&old, |settings| {
            keep_wal(settings);
            settings.postgresql.recovery_conf.insert("recovery_end_command".into(), "touch ended; sleep 600".into());
        })
        .await;
        old.sql("CREATE TABLE public.first AS SELECT 1").await;
        hung.has_table("first").await;
        old.stop(old_postmaster, StopMode::Fast).await;
        hung.server.promote(Some(Timeline(2))).await.unwrap();
        eventually("the end of recovery", async || hung.data().join("ended").exists(), |ended| *ended).await;
        hung.stop(postmaster, StopMode::Immediate).await;
        let postmaster = hung.start(&ALONE).await;

        old.start(&ALONE).await;
        assert_eq!(old.promote(Some(3)).await, 3);
        hung.stop(postmaster, StopMode::Fast).await;
        let (_owner, cancel) = watch::channel(false);
        hung.reconfigure(|settings| settings.postgresql.rewind_options.push(("no-such-option".into(), None)));
        assert!(matches!(hung.server.rewind(&old.upstream(), cancel.clone()).await, RewindEnd::Failed(_)));
        assert!(hung.server.look().await.recovery_files, "another failure leaves it a standby");

        hung.reconfigure(|settings| settings.postgresql.rewind_options.clear());
        assert_eq!(hung.server.rewind(&old.upstream(), cancel).await, RewindEnd::Done);
        hung.start(&following(&old)).await;
        old.sql("CREATE TABLE public.later AS SELECT 1").await;
        hung.has_table("later").await;
    });
}

#[apply(system_test)]
fn a_standby_that_has_replayed_the_discarded_commit_of_an_older_transaction_is_not_rewound() {
    as_postgres(async {
        let configure = |settings: &mut Settings| {
            keep_wal(settings);
            set(settings, "max_prepared_transactions", "1");
        };
        let (old, old_postmaster) = primary(configure).await;
        let (new, new_postmaster, _) = standby(&old, configure).await;
        let (short, short_postmaster, _) = standby(&old, configure).await;
        let (long, long_postmaster, _) = standby(&old, configure).await;
        old.sql("BEGIN; CREATE TABLE public.long AS SELECT 1; PREPARE TRANSACTION 'long'").await;
        old.sql("CHECKPOINT").await;
        old.sql("SELECT pg_switch_wal()").await;
        old.sql("CREATE TABLE public.common AS SELECT 1").await;
        new.has_table("common").await;
        new.stop(new_postmaster, StopMode::Fast).await;
        old.sql("CREATE TABLE public.short AS SELECT 1").await;
        short.has_table("short").await;
        short.stop(short_postmaster, StopMode::Fast).await;
        old.sql("COMMIT PREPARED 'long'").await;
        long.has_table("long").await;
        old.stop(old_postmaster, StopMode::Fast).await;
        long.stop(long_postmaster, StopMode::Fast).await;
        // The former primary now has the control file of a standby.
        old.stop(old.start(&ALONE).await, StopMode::Fast).await;
        new.start(&ALONE).await;
        assert_eq!(new.promote(None).await, 2);

        let (_owner, cancel) = watch::channel(false);
        let rewind = async |member: &Member| member.server.rewind(&new.upstream(), cancel.clone()).await;
        let is_refused = |end: RewindEnd| matches!(end, RewindEnd::Failed(reason) if reason.contains("stay visible"));
        assert!(is_refused(rewind(&long).await));
        long.server.crash_recovery(cancel.clone()).await.unwrap();
        assert!(is_refused(rewind(&long).await), "it has the control file of a primary");
        assert_eq!([rewind(&short).await, rewind(&old).await], [RewindEnd::Done, RewindEnd::Done]);
    });
}

#[derive(Clone, Copy, PartialEq)]
enum RealFile {
    ArrivesFirst,
    ArrivesLater,
}

async fn recovery_passes_a_skipped_number(real_file: RealFile) {
    let directory = tempfile::tempdir().unwrap();
    let archive = directory.path();
    let archiving = |settings: &mut Settings| use_archive(settings, archive);
    let (old, old_postmaster) = primary(archiving).await;
    let backup = Member::new("backup", archiving);
    backup.copy(&old).await;
    let fed = Member::new("fed", archiving);
    fed.copy(&old).await;
    let fed_postmaster = fed.start(&ALONE).await;
    let (mut twin, twin_postmaster, _) = standby(&old, archiving).await;
    let (mut winner, _, _) = standby(&old, archiving).await;
    old.stop(old_postmaster, StopMode::Fast).await;

    twin.server.write_config(&ALONE).await.unwrap();
    twin.change("archive_command", "false").await;
    assert_eq!(twin.promote(Some(2)).await, 2);
    twin.sql("CREATE TABLE public.lost AS SELECT 1").await;
    winner.change("archive_command", &format!("test %f != 00000003.history && {}", archive_command(archive))).await;
    assert_eq!(winner.promote(Some(3)).await, 3);
    if real_file == RealFile::ArrivesFirst {
        std::fs::copy(twin.wal("00000002.history"), archive.join("arriving")).unwrap();
        std::fs::rename(archive.join("arriving"), archive.join("00000002.history")).unwrap();
        eventually("the restored file", async || size(fed.wal("00000002.history")), Option::is_some).await;
    } else {
        winner.identity().await;
        winner.server.archive_placeholders().await;
        assert_eq!(size(archive.join("00000002.history")), None, "it would be the newest in the archive");
    }
    winner.change("archive_command", &archive_command(archive)).await;
    winner.sql("CREATE TABLE public.kept AS SELECT 1").await;
    winner.sql("SELECT pg_switch_wal()").await;
    winner.archiver_is_idle().await;
    winner.identity().await;
    eventually("the next attempt", async || winner.server.placeholders_due(), |due| *due).await;
    winner.archive_placeholders().await;
    let expected =
        if real_file == RealFile::ArrivesFirst { size(twin.wal("00000002.history")) } else { PLACEHOLDER_SIZE };
    assert_eq!(size(archive.join("00000002.history")), expected);
    if real_file == RealFile::ArrivesFirst {
        // PostgreSQL keeps timeline 2 as its target. An agent restarts it once it has the leader's history file.
        eventually(
            "the newest timeline",
            async || fed.server.look().await.newest_timeline,
            |it| *it == Some(Timeline(3)),
        )
        .await;
        fed.stop(fed_postmaster, StopMode::Fast).await;
        fed.start(&ALONE).await;
    }

    // The twin's archiver now fails for its history file. That must not keep it from stopping and being rewound.
    twin.change("archive_command", &archive_command(archive)).await;
    twin.rewind(twin_postmaster, &winner).await;
    twin.has_table("kept").await;
    fed.has_table("kept").await;
    assert_eq!(fed.identity().await, winner.identity().await);

    let mut recovery = backup.settings.postgresql.recovery_conf.clone();
    recovery.insert("recovery_target_timeline".to_owned(), "latest".to_owned());
    backup.start(&StartAs::CustomRecovery { recovery: recovery.into_iter().collect() }).await;
    backup.has_table("kept").await;
    eventually("end of recovery", async || backup.sql("SELECT pg_is_in_recovery()").await, |r| r == "f").await;
    assert_eq!(backup.identity().await.unwrap().timeline, Timeline(4));

    assert_eq!(size(twin.wal("archive_status/00000002.history.ready")), None);
    winner.sql("CREATE TABLE public.later AS SELECT 1").await;
    winner.sql("SELECT pg_switch_wal()").await;
    winner.archiver_is_idle().await;
}

#[apply(system_test)]
fn recovery_passes_a_number_whose_real_file_is_archived_first() {
    as_postgres(recovery_passes_a_skipped_number(RealFile::ArrivesFirst));
}

#[apply(system_test)]
#[needs(Full)]
fn recovery_passes_a_number_whose_real_file_arrives_later() {
    as_postgres(recovery_passes_a_skipped_number(RealFile::ArrivesLater));
}

#[apply(system_test)]
fn a_placeholder_does_not_block_the_archiver_of_a_standby() {
    as_postgres(async {
        let archive = tempfile::tempdir().unwrap();
        std::fs::write(archive.path().join("00000002.history"), "1\t0/9000000\tno recovery target\n").unwrap();
        let (old, _) = primary(keep_wal).await;
        let (winner, _, _) = standby(&old, keep_wal).await;
        let (follower, _, _) = standby(&winner, |settings| {
            keep_wal(settings);
            set(settings, "archive_mode", "always");
            set(settings, "archive_command", &archive_command(archive.path()));
        })
        .await;
        assert_eq!(winner.promote(Some(4)).await, 4);
        winner.sql("CREATE TABLE public.kept AS SELECT 1").await;
        follower.has_table("kept").await;
        assert!(follower.wal("archive_status/00000002.history.ready").exists());
        let archived = async || {
            follower.identity().await;
            winner.sql("INSERT INTO public.kept VALUES (1)").await;
            let wake_archiver = "SELECT pg_switch_wal()";
            let attempt = follower.server.archive_placeholders();
            tokio::join!(attempt, winner.sql(wake_archiver));
            size(archive.path().join("00000003.history"))
        };
        eventually("the placeholder", archived, |size| *size == PLACEHOLDER_SIZE).await;
        assert!(size(archive.path().join("00000002.history")) > PLACEHOLDER_SIZE);
        follower.archiver_is_idle().await;
    });
}

/// Configures both programs in `dir`, with `source` as their server.
fn configure_backups(dir: &Path, source: &Member) {
    let (home, port, bin) = (dir.display(), source.settings.postgresql.port, pg_bin());
    let sockets = source.dir.path().join("run");
    let barman = format!(
        "[barman]\nbarman_user={}\nbarman_home={home}\nlog_file={home}/barman.log\n[main]\narchiver=on\n\
         backup_method=postgres\nimmediate_checkpoint=true\npath_prefix={}\nconninfo=host={} port={port} user=postgres\n\
         streaming_conninfo=host=127.0.0.1 port={port} user=replicator password=rep-pass\n",
        patroni::sys::user_name().unwrap(),
        bin.display(),
        sockets.display()
    );
    let pgbackrest = format!(
        "[global]\nrepo1-path={home}/repo\nlock-path={home}/lock\nspool-path={home}/spool\nlog-level-file=off\n\
         compress-type=none\nstart-fast=y\n[main]\npg1-user=postgres\npg1-port={port}\npg1-socket-path={}\n",
        sockets.display()
    );
    std::fs::write(dir.join("barman.conf"), barman).unwrap();
    std::fs::write(dir.join("pgbackrest.conf"), pgbackrest).unwrap();
    std::fs::create_dir_all(dir.join("main/incoming")).unwrap();
}

fn shell(command: &str) -> String {
    let output = std::process::Command::new("sh").args(["-c", command]).output().unwrap();
    assert!(output.status.success(), "{command}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[apply(system_test)]
#[needs(Full, PackagedPostgres)]
fn barman_and_pgbackrest_recover_past_skipped_numbers() {
    as_postgres(async {
        let dir = tempfile::tempdir().unwrap();
        let home = dir.path().display();
        let barman = format!("barman -c {home}/barman.conf");
        let pgbackrest = |member: &Member| {
            format!("pgbackrest --config={home}/pgbackrest.conf --stanza=main --pg1-path={}", member.data().display())
        };
        let push = |member: &Member| {
            format!("{} archive-push %p && cp %p {home}/%f && mv {home}/%f {home}/main/incoming", pgbackrest(member))
        };
        let archiving = |settings: &mut Settings| {
            keep_wal(settings);
            set(settings, "archive_mode", "on");
        };
        let (mut old, old_postmaster) = primary(archiving).await;
        configure_backups(dir.path(), &old);
        shell(&format!("{} stanza-create", pgbackrest(&old)));
        old.change("archive_command", &push(&old)).await;
        let (mut winner, _, _) = standby(&old, archiving).await;
        winner.change("archive_command", &push(&winner)).await;
        shell(&format!("{} backup && {barman} archive-wal main && {barman} backup main", pgbackrest(&old)));
        old.stop(old_postmaster, StopMode::Fast).await;

        // The placeholder of an earlier version.
        std::fs::write(winner.wal("00000002.history"), "").unwrap();
        assert_eq!(winner.promote(Some(4)).await, 4);
        winner.sql("CREATE TABLE public.kept AS SELECT 1").await;
        winner.sql("SELECT pg_switch_wal()").await;
        winner.archiver_is_idle().await;
        winner.archive_placeholders().await;
        let shown = shell(&format!("{barman} archive-wal main && {barman} show-backup main latest"));
        assert!(shown.contains("Reachable timelines  : 4\n"), "{shown}");

        let (first, second) = (Member::new("first", keep_wal), Member::new("second", keep_wal));
        shell(&format!("{barman} recover --target-tli latest main latest {}", first.data().display()));
        shell(&format!("{} restore --archive-mode=off", pgbackrest(&second)));
        for restored in [&first, &second] {
            // Both programs have written their `restore_command` to postgresql.auto.conf.
            let command = guc::offline(&restored.server.instance, "restore_command").await.unwrap().unwrap();
            let recovery = [("restore_command".to_owned(), command)].into_iter().collect();
            restored.start(&StartAs::CustomRecovery { recovery }).await;
            restored.has_table("kept").await;
        }
    });
}

#[apply(system_test)]
fn the_identity_outlives_its_record_but_not_its_data() {
    as_postgres(async {
        let (old, old_postmaster) = primary(keep_wal).await;
        let (mut twin, twin_postmaster, _) = standby(&old, keep_wal).await;
        let (leader, _, _) = standby(&old, keep_wal).await;
        let (follower, _, _) = standby(&twin, keep_wal).await;
        old.sql("CREATE TABLE public.shared AS SELECT 1").await;
        for member in [&leader, &follower] {
            member.has_table("shared").await;
        }
        old.stop(old_postmaster, StopMode::Fast).await;
        assert_eq!((twin.promote(None).await, leader.promote(None).await), (2, 2));
        let own = eventually("the timeline", async || follower.identity().await, Option::is_some).await;
        eventually("the file", async || follower.data().join(IDENTITY).exists(), |exists| *exists).await;
        let other = leader.identity().await;
        assert!(other.is_some() && other != own);

        // The twin is lost before its agent has seen the promotion. Then it streams over its own first record.
        twin.stop(twin_postmaster, StopMode::Fast).await;
        assert!(!twin.data().join(IDENTITY).exists());
        let first = follower.sql("SELECT min(f) FROM pg_ls_dir('pg_wal') f WHERE f ~ '^00000002[0-9A-F]{16}$'").await;
        let segment = |member: &Member| std::fs::read(member.wal(&first)).unwrap();
        let original = segment(&twin);
        leader.sql("CREATE TABLE public.kept AS SELECT generate_series(1, 1000)").await;
        let twin_postmaster = twin.start(&following(&leader)).await;
        follower.follow(&leader).await;
        for member in [&twin, &follower] {
            eventually("the overwritten segment", async || segment(member) != original, |changed| *changed).await;
        }
        for member in [&twin, &follower] {
            let agent = patroni::postgres::Server::new(member.settings.clone().into(), patroni::clock::Clock::system());
            let status = eventually("status", async || agent.status().await, Result::is_ok).await;
            assert_eq!(status.unwrap().timeline_start, own);
        }

        // The source has no identity file, and the method leaves the twin's first segment in place.
        twin.stop(twin_postmaster, StopMode::Immediate).await;
        std::fs::write(twin.wal(&first), &original).unwrap();
        std::fs::remove_file(leader.data().join(IDENTITY)).unwrap();
        let fresh = Member::new("fresh", keep_wal);
        fresh.copy(&leader).await;
        let script = format!("cp -a {}/. {}", fresh.data().display(), twin.data().display());
        let options = serde_json::json!({"command": script, "keep_data": true, "no_params": true});
        let method = CustomMethod { name: "delta".to_owned(), options: options.as_object().unwrap().clone() };
        twin.reconfigure(|settings| settings.postgresql.create_replica_methods = vec![method]);
        twin.copy(&leader).await;
        for member in [&twin, &fresh] {
            let postmaster = member.start(&following(&leader)).await;
            member.has_table("kept").await;
            assert_eq!(member.identity().await, None);
            member.stop(postmaster, StopMode::Fast).await;
        }

        // With the file, a copy knows the identity although it never had the record. It needs no WAL receiver for that.
        std::fs::write(leader.data().join(IDENTITY), serde_json::to_string(&other).unwrap()).unwrap();
        fresh.copy(&leader).await;
        fresh.start(&ALONE).await;
        assert_eq!(size(fresh.wal(&first)), None);
        assert_eq!(fresh.identity().await, other);
    });
}
