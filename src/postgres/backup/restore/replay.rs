//! The recovery up to the point of a plan, which both members of a restore do, and the further work of the second one.

use super::Work;
use crate::cluster::backup::{Plan, Point, Target};
use crate::cluster::operation::{Parcel, RestoreReport, Restored, token_digest};
use crate::cluster::{ControlData, ControlState};
use crate::config::backup::names;
use crate::net::member_http;
use crate::postgres::PgError;
use crate::postgres::backup::scratch::{self, Ending};
use crate::postgres::backup::survey::Contents;
use crate::postgres::backup::work_directory::WorkDirectory;
use crate::postgres::backup::{failure, on_disk, parcel, sources};
use crate::postgres::upgrade::transfer::Download;
use crate::sys::durable;
use crate::types::Timeline;
use crate::types::digest::random_hex;

const UNPACKED: &str = "unpacked";
const TOKEN: &str = "token";

/// Only then has the scratch server replayed all of the prepared timeline, and no discarded WAL.
fn has_reached(control: &ControlData, prepared: &Restored) -> bool {
    control.state == ControlState::ShutDownInRecovery
        && control.system_id.is_some_and(|id| id.to_string() == prepared.system_id)
        && (control.timeline, control.checkpoint_lsn) == (prepared.timeline, prepared.checkpoint)
}

impl Work<'_> {
    /// Removes the scratch directory of another attempt.
    pub(super) async fn begin(&self) -> Result<(), PgError> {
        let begin = |directory: &WorkDirectory, id: &str| {
            if !directory.has_mark("begun", id) {
                directory.discard()?;
            }
            ["prepared", "recovered"].iter().try_for_each(|stage| directory.mark(stage, ""))?;
            directory.mark("begun", id)
        };
        self.on_disk("make the scratch directory", begin).await
    }

    /// The history files in the directory depend on the timeline.
    fn stamp(&self, (label, timeline): (&str, Timeline)) -> String {
        format!("{} {label} {timeline}", self.id)
    }

    /// Records which backup the scratch directory equals, if any.
    pub(super) async fn mark_unpacked(&self, backup: Option<(&str, Timeline)>) -> Result<(), PgError> {
        let stamp = backup.map(|backup| self.stamp(backup)).unwrap_or_default();
        self.on_disk("mark the scratch directory", move |directory, _| directory.mark(UNPACKED, &stamp)).await
    }

    /// A copy or a rewind of the member can have removed a part of the directory since it was marked.
    fn has(&self, stage: &str, stamp: &str) -> bool {
        self.directory.has_mark(stage, stamp) && self.directory.require_complete().is_ok()
    }

    pub(super) async fn unpack(
        &self,
        backup: Option<&str>,
        name: Option<&str>,
        timeline: Timeline,
    ) -> Result<(), PgError> {
        self.begin().await?;
        self.mark_unpacked(None).await?;
        let (kept, label) = names::kept_or_label(backup);
        let sources = sources::candidates(&self.instance.settings(), name, kept, self.cancel)?;
        let Some(source) = sources.first() else { return Ok(()) };
        let contents = Contents::read_for(source, None, &Target::Latest, label).await?;
        let of_kept = contents.backups().last().filter(|_| kept.is_some()).map(|backup| backup.timeline);
        let timeline = of_kept.unwrap_or(timeline);
        let mut recovery = self.recovery(source, self.survey(&contents, timeline).await?).await?;
        let Some(end) = recovery.survey.catalog.windows.last().map(|window| window.last_lsn()) else { return Ok(()) };
        recovery.is_optional = true;
        match recovery.unpack_for(end).await {
            Ok(backup) => self.mark_unpacked(Some((&backup.label, timeline))).await,
            Err(PgError::Cancelled) => Err(PgError::Cancelled),
            // The disk may be almost full, and the plan gets another attempt.
            Err(error) => self.on_disk("remove the scratch directory", |it, _| it.discard()).await.and(Err(error)),
        }
    }

    pub(super) async fn replay(&self, plan: &Plan, is_second: bool) -> Result<RestoreReport, PgError> {
        if !self.has("recovered", self.id) {
            let is_present = self.has(UNPACKED, &self.stamp((&plan.backup, plan.timeline)));
            self.begin().await?;
            let source = sources::of_plan(&self.instance.settings(), plan, self.cancel)?;
            let contents = Contents::read_for(&source, None, &Target::Latest, Some(&plan.backup)).await?;
            let mut recovery = self.recovery(&source, self.survey(&contents, plan.timeline).await?).await?;
            self.mark_unpacked(None).await?;
            recovery.is_optional = is_second;
            recovery.unpack_label(&plan.backup, is_present).await?;
            self.activity.begin("replaying WAL");
            let server = recovery.replay(plan.point, Ending::Shutdown).await?;
            recovery.stop(server).await?;
            self.on_disk("mark the recovery as done", |directory, id| directory.mark("recovered", id)).await?;
        }
        let path = self.directory.file(TOKEN);
        let create = move || {
            let token = random_hex::<32>()?;
            durable::replace(&path, token.as_bytes(), 0o600).map(|()| token_digest(&token))
        };
        Ok(RestoreReport { token_digest: Some(on_disk("create a token", create).await?), ..RestoreReport::default() })
    }

    pub(super) async fn catch_up(
        &self,
        plan: &Plan,
        prepared: &Restored,
        api_url: &str,
        parcel: &Parcel,
    ) -> Result<(), PgError> {
        self.require("recovered")?;
        self.activity.begin("replaying the new timeline");
        let (settings, path) = (self.instance.settings(), self.directory.file(TOKEN));
        let token = on_disk("read the token", move || std::fs::read_to_string(path)).await?;
        let download =
            Download { http: member_http::options(&settings), api_url, member: &settings.name, token, parcel };
        download.run(self.directory.file(parcel::FILE), self.cancel).await?;
        let unpack = async || {
            let prepared = prepared.clone();
            self.on_disk("unpack the new WAL", move |directory, _| parcel::unpack(directory, &prepared)).await
        };
        let source = sources::of_plan(&settings, plan, self.cancel)?;
        let contents = Contents::read(&source, None).await?;
        let recovery = self.recovery(&source, self.survey(&contents, plan.timeline).await?).await?;
        let is_done = async || {
            let control = recovery.installation.control_data(&recovery.dir, self.cancel).await?;
            Ok::<_, PgError>(has_reached(&control, prepared))
        };
        if !is_done().await? {
            unpack().await?;
            let end = Point::After(prepared.checkpoint);
            recovery.stop(recovery.replay_along(prepared.timeline, end, Ending::Shutdown).await?).await?;
            if !is_done().await? {
                return failure("its recovery has not ended at the checkpoint of the prepared timeline");
            }
        }
        // The last restartpoint has removed segments. They close the gap if the first member is lost before it archives them.
        unpack().await?;
        let finish = |directory: &WorkDirectory, id: &str| {
            directory.require_complete()?;
            durable::remove_file(&directory.scratch().join("recovery.signal"))?;
            scratch::restore_configuration(&directory.scratch()).and_then(|()| directory.mark("prepared", id))
        };
        self.on_disk("mark the data as prepared", finish).await
    }
}
