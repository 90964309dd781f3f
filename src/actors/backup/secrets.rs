//! Gets the secrets of the repository from patronictl or from another member, and passes them on.

use super::{Facts, Link};
use crate::cluster::backup::{BackupState, CheckResult, Recipient};
use crate::cluster::operation::abridged;
use crate::membership::pki;
use crate::membership::sealed::Message;
use crate::postgres::backup::config_file::{store_secrets, stored_secrets};
use tracing::warn;

pub(super) fn id_of_check(state: &BackupState) -> Option<&str> {
    state.check.as_ref()?.section.get("secrets_id")?.as_str()
}

pub(super) async fn exchange(mut link: Link) {
    // The IDs that are on disk, and the certificate and private key of this process.
    let (mut stored, mut key, mut last_error) = (Vec::<String>::new(), None, None);
    loop {
        let facts = link.facts();
        let in_use = facts.settings.backup.policy.as_ref().and_then(|policy| policy.secrets_id.as_deref());
        let mut missing = None;
        // A check can supply secrets that no member has any more.
        for id in id_of_check(&facts.state).into_iter().chain(in_use) {
            match stored.iter().any(|known| known == id) {
                true => {}
                false if stored_secrets(&facts.settings, id).await.is_some() => stored.push(id.to_owned()),
                false => missing = missing.or(Some(id)),
            }
        }
        if let Some(id) = missing {
            let error = request(&link, &facts, id, &mut key).await.err();
            if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                warn!("Could not get the secrets of {}: {error}", link.title());
            }
            last_error = error;
        } else if facts.state.recipients.contains_key(&facts.settings.name) {
            link.update(|state| drop(state.recipients.remove(&facts.settings.name))).await;
        }
        if let Some(id) = in_use {
            respond(&link, &facts, id).await;
        }
        if !link.changed().await {
            return;
        }
    }
}

async fn request(link: &Link, facts: &Facts, id: &str, key: &mut Option<(String, String)>) -> Result<(), String> {
    let (settings, now) = (&facts.settings, link.gateway.clock().wall());
    let (certificate, private_key) = match key {
        Some(pair) => pair,
        None => {
            let (authority, private_key) =
                pki::new_authority("backup", None, now).map_err(|error| error.to_string())?;
            key.insert((authority.certificate, private_key))
        }
    };
    let is_own = |it: &&Recipient| it.secrets_id == id && it.certificate == *certificate;
    let Some(own) = facts.state.recipients.get(&settings.name).filter(is_own) else {
        let recipient = Recipient { secrets_id: id.to_owned(), certificate: certificate.clone(), sealed: None };
        let add = |state: &mut BackupState| {
            if state.recipients.get(&settings.name).filter(is_own).is_none() {
                state.recipients.insert(settings.name.clone(), recipient.clone());
            }
        };
        link.update(add).await;
        return Ok(());
    };
    let Some(sealed) = &own.sealed else { return Ok(()) };
    let message = Message::open(private_key, sealed).map_err(|error| error.to_string())?;
    let mut secrets = stored_secrets(settings, message.base.as_deref().unwrap_or(id)).await.unwrap_or_default();
    secrets.0.extend(message.secrets.0);
    let result = store_secrets(settings, id, &secrets).await.map_err(|error| abridged(&error.to_string()));
    let report = |state: &mut BackupState| match (&result, &mut state.check) {
        (Ok(()), _) => drop(state.recipients.remove(&settings.name)),
        (Err(error), Some(check)) => {
            drop(check.results.insert(settings.name.clone(), CheckResult::Obstacle(error.clone())))
        }
        (Err(_), None) => {}
    };
    link.update(report).await;
    result
}

async fn respond(link: &Link, facts: &Facts, id: &str) {
    if facts.state.recipients.values().any(|it| it.secrets_id == id && it.sealed.is_none())
        && let Some(secrets) = stored_secrets(&facts.settings, id).await
    {
        let message = Message { base: None, secrets };
        link.update(|state| message.respond(state, id)).await;
    }
}
