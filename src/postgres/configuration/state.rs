//! The agent's state about the server's configuration, kept between writes.

use super::recovery_check::Written;
use crate::cluster::SyncNames;
use crate::postgres::connection::local::LocalConnection;
use crate::postgres::data_dir::controldata::ControlFile;
use crate::postgres::instance::Instance;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use tokio::sync::Mutex;

/// Special handling during a custom bootstrap.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CustomBootstrap {
    /// True from running the method until recovery ends. pg_hba.conf then trusts local connections, and the `hba_file`
    /// parameter is ignored.
    pub running: bool,
    /// `keep_existing_recovery_conf`: keep the recovery settings that the method wrote.
    pub keep_recovery_conf: bool,
}

pub struct Configuration {
    pub instance: Rc<Instance>,
    pub connection: Rc<LocalConnection>,
    /// Provides a standby's minimum limits.
    pub control: Rc<ControlFile>,
    /// What was last written to the files.
    pub(super) written: RefCell<Written>,
    /// Held while the files are written, so that an older version cannot overwrite a newer one.
    pub(super) files_turn: Mutex<()>,
    /// The source of `synchronous_standby_names`; `None` until it is first set in this process.
    pub(super) sync_names: RefCell<Option<SyncNames>>,
    /// The rules' value of `synchronized_standby_slots`, likewise.
    pub(super) awaited_slots: RefCell<Option<String>>,
    /// Forces `hot_standby_feedback` on.
    pub enforce_feedback: Cell<bool>,
    pub custom_bootstrap: Cell<CustomBootstrap>,
}

impl Configuration {
    #[must_use]
    pub fn new(connection: Rc<LocalConnection>, control: Rc<ControlFile>) -> Self {
        Self {
            instance: Rc::clone(connection.instance()),
            connection,
            control,
            written: RefCell::default(),
            files_turn: Mutex::default(),
            sync_names: RefCell::default(),
            awaited_slots: RefCell::default(),
            enforce_feedback: Cell::default(),
            custom_bootstrap: Cell::default(),
        }
    }
}
