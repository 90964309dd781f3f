//! How far this process has come with the creation of a new cluster.
//!
//! The member that creates the `initialize` key makes all others wait, and that key does not expire. So a bootstrap
//! either leads to a cluster, or deletes `initialize` and moves the data aside.
//!
//! ```text
//! Idle --begin--> Running --complete--> Complete --publish--> Idle
//!                    |                     |  \--end--> Unpublished
//!                    \--fail--> Failed <--/
//!                                 \--end--> Abandoned
//! ```
//!
//! Nothing leads from `Failed` to `Complete`, so a half-made cluster is never published. The data of `Complete` is not
//! moved aside when the server or the agent stops: it is `Unpublished`, and is recovered like that of any member. A
//! bootstrap that is still `Running` when the agent stops is cleaned up like a failed one. A new process that has
//! cleaned up after an earlier one goes from `Idle` to `Abandoned`.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    #[default]
    Idle,
    Running,
    /// `post_bootstrap` has succeeded, and the DCS keys have not been written yet.
    Complete,
    /// The server has stopped after that, and the normal rules continue.
    Unpublished,
    /// The data directory is being moved aside.
    Failed,
    /// The `initialize` key of a failed attempt is gone. A later one belongs to another attempt.
    Abandoned,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Keys", into = "Keys")]
pub struct BootstrapMemory(Phase);

impl BootstrapMemory {
    /// This process has created the `initialize` key, and has started the first job.
    pub fn begin(&mut self) {
        self.0 = Phase::Running;
    }

    /// The last job has succeeded.
    pub fn complete(&mut self) {
        self.0 = match self.0 {
            Phase::Running => Phase::Complete,
            Phase::Idle => Phase::Unpublished,
            other => other,
        };
    }

    /// A step has failed, or the bootstrap of an earlier process was interrupted.
    pub fn fail(&mut self) {
        self.0 = if self.is_running() { Phase::Failed } else { Phase::Abandoned };
    }

    /// The keys of the cluster have been written.
    pub fn publish(&mut self) {
        self.0 = Phase::Idle;
    }

    /// This process does nothing more for the bootstrap, although it has not published it.
    pub fn end(&mut self) {
        self.0 = match self.0 {
            Phase::Running => Phase::Idle,
            Phase::Complete => Phase::Unpublished,
            Phase::Failed => Phase::Abandoned,
            other => other,
        };
    }

    /// Whether the bootstrap controls the server.
    #[must_use]
    pub fn is_running(&self) -> bool {
        matches!(self.0, Phase::Running | Phase::Complete | Phase::Failed)
    }

    #[must_use]
    pub fn is_complete(&self) -> bool {
        matches!(self.0, Phase::Complete | Phase::Unpublished)
    }

    #[must_use]
    pub fn has_failed(&self) -> bool {
        matches!(self.0, Phase::Failed | Phase::Abandoned)
    }
}

/// The phase in the journal.
#[derive(Serialize, Deserialize)]
struct Keys {
    bootstrapping: bool,
    bootstrap_failed: bool,
    post_bootstrap_done: bool,
}

impl From<BootstrapMemory> for Keys {
    fn from(it: BootstrapMemory) -> Self {
        Self {
            bootstrapping: it.is_running(),
            bootstrap_failed: it.has_failed(),
            post_bootstrap_done: it.is_complete(),
        }
    }
}

impl From<Keys> for BootstrapMemory {
    fn from(keys: Keys) -> Self {
        let mut memory = Self(if keys.bootstrapping { Phase::Running } else { Phase::Idle });
        if keys.bootstrap_failed {
            memory.fail();
        } else if keys.post_bootstrap_done {
            memory.complete();
        }
        memory
    }
}
