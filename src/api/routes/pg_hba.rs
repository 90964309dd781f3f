//! GET /pg_hba: the rules that this member's server may have loaded, for the members' proxies.

use super::{Call, Refusal};
use crate::api::Reply;

pub async fn get(call: &Call<'_>) -> Result<Reply, Refusal> {
    call.authorize().await?;
    Ok(match call.app.gateway.loaded_rules().await {
        Some(rules) => Reply::json(200, &rules),
        None => Reply::text(504, "pg_hba.conf was not read in time"),
    })
}
