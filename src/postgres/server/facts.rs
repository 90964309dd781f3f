//! Inspects the data directory, the control file and the processes, without a connection.

use super::Server;
use crate::cluster::{NodeStatus, ServerFacts};
use crate::postgres::configuration::{recovery_target, restore_gate};
use crate::postgres::data_dir::{directory, unfinished};
use crate::postgres::process::postmaster;
use crate::postgres::{backup, blockers, programs};

impl Server {
    pub(super) async fn facts(&self) -> ServerFacts {
        let instance = &*self.instance;
        let (directory, data_dir) = (instance.data_dir(), directory::look(&instance.data_dir()));
        if let Some(major) = data_dir.major() {
            programs::select(instance, major).await;
        }
        let control = self.control.read_or_remembered(|| postmaster::find(instance).is_some()).await;
        let at = instance.clock().mono();
        let newest_timeline = self.newest_timeline.look(instance, &data_dir, control.as_ref()).await;
        let postmaster = postmaster::find(instance);
        let recovery_files =
            ["standby.signal", "recovery.signal", "recovery.conf"].iter().any(|name| instance.has_file(name));
        // The search reads the status of every process, so it is left out while the standby streams.
        let is_streaming = instance.last_status().as_ref().is_some_and(NodeStatus::is_streaming);
        let is_primary = !recovery_files && instance.last_status().as_ref().is_some_and(|status| !status.in_recovery);
        let may_fetch = !is_streaming && !is_primary && restore_gate::configured(&instance.settings()).is_some();
        let facts = ServerFacts {
            at,
            newest_timeline,
            data_dir,
            postmaster,
            control,
            recovery_files,
            backup_label: instance.has_file("backup_label"),
            disk_full: self.disk_room.is_full(&directory, recovery_files),
            recovery_target: recovery_files.then(|| recovery_target::pending(&self.configuration)).flatten(),
            upgrade_files: backup::saved::look(instance),
            fetched_bytes: may_fetch.then(|| restore_gate::fetched_bytes(instance)).flatten(),
            fetch_pid: postmaster.filter(|_| may_fetch).and_then(blockers::fetch_pid),
            unfinished: None,
            start_failure: self.start_log.failure(&directory, postmaster.is_some()),
        };
        unfinished::apply(instance, facts)
    }
}
