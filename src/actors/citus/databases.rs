//! Creates the databases that were added to the configuration after the bootstrap. Runs on the leader of each group.

use super::Shared;
use crate::postgres::CitusControl;
use std::rc::Rc;
use tracing::warn;

/// Ends with its first success, so that a database that an operator later drops to restore it does not reappear.
pub(super) async fn prepare(mut shared: Shared, control: Rc<dyn CitusControl>, database: String) {
    let (mut tried_in, mut problem) = (None, String::new());
    loop {
        let (cycle, is_paused) = {
            let snapshot = shared.snapshots.borrow_and_update();
            (Some(snapshot.cycle_started), snapshot.settings.global.pause)
        };
        if shared.leads() && !is_paused && std::mem::replace(&mut tried_in, cycle) != cycle {
            let Err(error) = control.prepare_database(&database).await else { return };
            if std::mem::replace(&mut problem, error.to_string()) != problem {
                warn!("could not set up Citus in the database {database}, retrying in the next cycle: {error}");
            }
        }
        if shared.snapshots.changed().await.is_err() {
            return;
        }
    }
}
