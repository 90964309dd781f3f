//! The programs of a promotion: the `pre_promote` script and `pg_ctl promote`.

use super::instance::Instance;
use super::process::postmaster;
use super::process::program::Program;
use super::timelines::files::{PROMOTION_FILE, TimelineFiles};
use super::{Cancel, PgError, blockers};
use crate::cluster::Postmaster;
use crate::reports::PromoteSignal;
use crate::sys;
use crate::types::Timeline;
use std::cell::RefCell;
use std::time::Duration;
use tracing::info;

/// pg_ctl only signals the server.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(10);
/// The cluster has no primary while `pre_promote` runs. After this time the script counts as failed.
const PRE_PROMOTE_TIMEOUT: Duration = Duration::from_secs(300);

pub(super) async fn pre_promote(instance: &Instance, cancel: &Cancel) -> Result<(), PgError> {
    let Some(command) = instance.settings().postgresql.pre_promote.clone() else { return Ok(()) };
    let finished = Program::command(instance, &command)?.within(PRE_PROMOTE_TIMEOUT).run(cancel).await?;
    info!("pre_promote script `{command}` exited with {}", finished.code);
    if finished.success() {
        return Ok(());
    }
    Err(PgError::Program(format!("pre_promote script `{command}` exited with {}", finished.code)))
}

/// The requests for a promotion. `patroni.promotion` gets one line before each signal, with the PID and start time of the
/// postmaster, and one after it, with those of the startup process.
#[derive(Default)]
pub(super) struct Promotion {
    /// The lines of the last request, because a full disk may not take them.
    last_lines: RefCell<String>,
}

impl Promotion {
    /// Requests a promotion to `timeline` or a higher number. After an error the server may have the signal too, so the
    /// placeholders of skipped timelines stay until its next start.
    pub async fn send(
        &self,
        instance: &Instance,
        files: &TimelineFiles,
        timeline: Option<Timeline>,
    ) -> Result<(), PgError> {
        let postmaster =
            postmaster::find(instance).ok_or_else(|| PgError::Program("postmaster is not running".to_owned()))?;
        if let Some(timeline) = timeline {
            files.skip_to(timeline).await;
        }
        self.last_lines.replace(before_signal(postmaster));
        files.append_promotion(before_signal(postmaster)).await;
        // A startup process that begins after this, in the crash of a backend, may lack the request.
        let startup = blockers::startup(postmaster).map(|it| process_line(it.pid, it.start_ticks));
        let program = Program::of_server(instance, "pg_ctl").args(["promote", "-W", "-D"]).arg(instance.data_dir());
        let program = program.keep_output().within(PROMOTE_TIMEOUT);
        let finished = super::uncancelled(async |cancel| program.run(&cancel).await).await?;
        if !finished.success() {
            return Err(PgError::Program(format!("pg_ctl promote failed: {}{}", finished.stdout, finished.stderr)));
        }
        let line = startup.unwrap_or_else(|| process_line(postmaster.pid, postmaster.start_ticks));
        self.last_lines.borrow_mut().push_str(&line);
        files.append_promotion(line).await;
        Ok(())
    }

    /// A copy of the directory can have the record of another server, which does not count.
    pub async fn signal_of(&self, instance: &Instance, postmaster: Postmaster) -> Option<PromoteSignal> {
        let data_dir = instance.data_dir();
        let record = tokio::fs::read_to_string(data_dir.join(PROMOTION_FILE)).await.unwrap_or_default();
        let children = sys::children_of(postmaster.pid).into_iter().map(|it| (it.pid, it.start_ticks));
        let signal = signal_in(&format!("{}{record}", self.last_lines.borrow()), postmaster, children)?;
        // The startup process removes this file of pg_ctl when it reads the request.
        let is_unread = tokio::fs::try_exists(data_dir.join("promote")).await.unwrap_or(false);
        Some(if is_unread { PromoteSignal::Pending } else { signal })
    }
}

fn signal_in(
    record: &str,
    postmaster: Postmaster,
    children: impl Iterator<Item = (i32, u64)>,
) -> Option<PromoteSignal> {
    let has = |line: String| record.split_inclusive('\n').any(|it| it == line);
    if children.chain([(postmaster.pid, postmaster.start_ticks)]).any(|(pid, ticks)| has(process_line(pid, ticks))) {
        return Some(PromoteSignal::Pending);
    }
    has(before_signal(postmaster)).then_some(PromoteSignal::Unconfirmed)
}

fn process_line(pid: i32, start_ticks: u64) -> String {
    format!("{pid} {start_ticks}\n")
}

fn before_signal(postmaster: Postmaster) -> String {
    format!("before {}", process_line(postmaster.pid, postmaster.start_ticks))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_record_applies_to_its_postmaster_and_confirms_its_startup_process() {
        use PromoteSignal::{Pending, Unconfirmed};
        for (what, record, expected) in [
            ("no record", "", None),
            ("a record of version 0.6.0", "8 11\n", Some(Pending)),
            ("the same without a startup process", "7 10\n", Some(Pending)),
            ("before the signal", "before 7 10\n", Some(Unconfirmed)),
            ("after the signal", "before 7 10\n8 11\n", Some(Pending)),
            ("after the crash of a backend", "before 7 10\n8 10\n", Some(Unconfirmed)),
            ("after the second signal", "before 7 10\n8 10\nbefore 7 10\n8 11\n", Some(Pending)),
            ("another server", "before 17 10\n18 11\n", None),
        ] {
            let postmaster = Postmaster { pid: 7, start_ticks: 10 };
            assert_eq!(signal_in(record, postmaster, [(8, 11)].into_iter()), expected, "{what}");
        }
    }
}
