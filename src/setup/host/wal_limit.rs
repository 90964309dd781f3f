//! Sets the limit of retained WAL that `init --adopt` has lifted for the slots of the standbys.

use super::say;
use super::wait::{Observer, TIME_LIMIT, checkup};
use crate::cluster::membership::{Membership, WAL_LIMIT};
use crate::diagnosis::doctor::wal_limit_for;
use crate::membership::token;
use anyhow::{Context as _, Error, Result};
use serde_json::{Map, json};
use std::path::Path;

/// The join has succeeded by now, so a failure is only a warning.
pub async fn restore(config: &Path) {
    match try_to_restore(config).await {
        Ok(line) => line.into_iter().for_each(say),
        Err(error) => say(format!("WARNING: {WAL_LIMIT} cannot be checked: {error:#}. Run `patronictl doctor`.")),
    }
}

async fn try_to_restore(config: &Path) -> Result<Option<String>> {
    let observer = Observer::new(config)?;
    let Observer { dcs, http, .. } = &observer;
    let cluster = dcs.load_now(TIME_LIMIT).await?;
    let (membership, config) = (
        cluster.require_enrolled().map_err(Error::msg)?,
        cluster.config.as_ref().context("the config key is missing")?,
    );
    let mut data = Map::clone(&config.data);
    let value = data.get_mut("postgresql").and_then(|it| it.get_mut("parameters")?.get_mut(WAL_LIMIT));
    let Some(value) = value.filter(|value| membership.lifted_wal_limit && value.as_i64() == Some(-1)) else {
        return Ok(None);
    };
    let asked = membership.servers().map(|(_, it)| checkup(http, &it.address, it.ports.api.unwrap_or_default()));
    let servers = futures_util::future::join_all(asked).await;
    let Some(limit) = wal_limit_for(membership, &Vec::from_iter(servers.iter().flatten())) else {
        return Ok(Some(format!(
            "WARNING: retained WAL is still not limited ({WAL_LIMIT}), because a slot of another consumer remains, or a \
             member is far behind or does not respond. `patronictl doctor` shows the command once that has changed."
        )));
    };
    *value = json!(format!("{limit}MB"));
    observer.write_config("patroni join", &cluster, &data).await?;
    // From now on, -1 is the operator's choice.
    let forget = |membership: &mut Membership| {
        membership.lifted_wal_limit = false;
        Ok(())
    };
    token::change(dcs.as_ref(), TIME_LIMIT, forget).await.map_err(Error::msg)?;
    Ok(Some(format!("Only members have slots now, so each retains at most {limit} MB of WAL ({WAL_LIMIT})")))
}
