//! `patronictl remove`.

use crate::ctl::args::Remove;
use crate::ctl::context::{Context, store_error};
use crate::ctl::groups::{Extent, NO_GROUP};
use crate::ctl::{CtlError, rows};

/// Deletes every key of the cluster. No option skips the confirmations.
pub async fn run(context: &mut Context<'_>, args: &Remove) -> Result<(), CtlError> {
    let name = &args.cluster_name;
    if context.extent() == Extent::All {
        return Err(CtlError::message(NO_GROUP));
    }
    let clusters = context.load_all(name).await?;
    context.console.write(&rows::members(&clusters, name, false, args.format));
    if context.console.prompt("Please confirm the cluster name to remove", None)? != *name {
        return Err(CtlError::message("Cluster names specified do not match"));
    }
    let wanted = "Yes I am aware";
    let prompt = format!("You are about to remove all information in DCS for {name}, please type: \"{wanted}\"");
    if context.console.prompt(&prompt, None)? != wanted {
        return Err(CtlError::message(format!("You did not exactly type \"{wanted}\"")));
    }
    if let Some(leader) = clusters.main.leader_name() {
        let prompt = "This cluster currently is healthy. Please specify the leader name to continue";
        if context.console.prompt(prompt, None)? != leader.as_str() {
            return Err(CtlError::message("You did not specify the current leader of the cluster"));
        }
    }
    let store = context.store(name)?;
    store.delete_cluster(context.time_limit()).await.map_err(store_error)?;
    context.record_done("remove", name).await;
    Ok(())
}
