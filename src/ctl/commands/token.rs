//! `patronictl token`: the tokens for `patroni join`.

use super::operation;
use crate::ctl::CtlError;
use crate::ctl::context::Context;
use crate::ctl::member_args::{Token, TokenAction};
use crate::ctl::output::{Format, Rows};
use crate::membership::token::{self, DEFAULT_TTL, JoinToken, MAX_TTL};
use crate::membership::{self};
use crate::types::Wall;
use crate::types::quantity::parse_seconds;
use serde_json::json;
use std::time::Duration;

pub async fn run(context: &mut Context<'_>, args: &Token) -> Result<(), CtlError> {
    let scope = context.cluster_name(None)?;
    let usage = |text: &str| Err(CtlError::Usage(text.to_owned()));
    match (args.action, &args.id, &args.ttl) {
        (TokenAction::Create, None, ttl) => create(context, &scope, ttl.as_deref(), args.format).await,
        (_, _, Some(_)) => usage("--ttl belongs to 'create', which takes no ID"),
        (TokenAction::List, None, _) => list(context, &scope, args.format).await,
        (TokenAction::Revoke, Some(id), _) => revoke(context, &scope, id).await,
        (TokenAction::Revoke, None, _) => usage("Missing argument 'ID'."),
        (_, Some(_), _) => usage("only 'revoke' takes an ID"),
    }
}

fn time(time: Wall) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

async fn list(context: &mut Context<'_>, scope: &str, format: Format) -> Result<(), CtlError> {
    let (cluster, now) = (context.load(scope).await?, context.clock.wall());
    let tokens = cluster.require_enrolled().map_err(CtlError::message)?.tokens.iter();
    let valid = tokens.filter(|token| token.expires_at > now);
    let rows =
        valid.map(|token| vec![json!(token.id), json!(time(token.expires_at)), json!(token.created_by)]).collect();
    context
        .console
        .line(&Rows { columns: vec!["ID", "Expires", "Created by"], rows, ..Rows::default() }.render(format));
    Ok(())
}

async fn create(context: &mut Context<'_>, scope: &str, ttl: Option<&str>, format: Format) -> Result<(), CtlError> {
    let ttl = ttl.map_or(Some(DEFAULT_TTL), |text| parse_seconds(text).map(Duration::from_secs));
    let ttl = ttl.filter(|ttl| !ttl.is_zero() && *ttl <= MAX_TTL);
    let ttl = ttl.ok_or_else(|| CtlError::Usage("--ttl must be from 1s to 30d, such as 30min or 12h".to_owned()))?;
    let cluster = context.load(scope).await?;
    let membership = cluster.require_enrolled().map_err(CtlError::message)?;
    let file = context.ctl().cacert.clone().ok_or_else(|| CtlError::message("run this command on a member"))?;
    let token = membership::read(&file).and_then(|authorities| JoinToken::new(&authorities));
    let token = token.map_err(|error| CtlError::message(error.to_string()))?;
    let (store, now, user) = (context.store(scope)?, context.clock.wall(), operation::user());
    let enter = |membership: &mut _| token.enter(membership, ttl, &user, now);
    token::change(store.as_ref(), context.time_limit(), enter).await.map_err(CtlError::message)?;
    context.record_done("token create", &format!("{} until {}", token.id, time(now + ttl))).await;
    // The fingerprint is that of this host's CA file.
    let own = membership.servers().find(|(name, _)| Some(name.as_str()) == context.own_name());
    let leader = || membership.members.get(cluster.leader_name()?.as_str());
    let peer = own.map(|(_, own)| own).or_else(leader).map(|peer| peer.join_address()).unwrap_or_default();
    let expires = time(now + ttl);
    let text = match format {
        Format::Pretty => format!(
            "Until {expires}, add a member by running this on its host:\n  sudo patroni join {peer}\n\
             Enter this token when it asks:\n  {}",
            token.reveal()
        ),
        _ => {
            let rows = vec![vec![json!(token.id), json!(expires), json!(token.reveal()), json!(peer)]];
            Rows { columns: vec!["ID", "Expires", "Token", "Peer"], rows, ..Rows::default() }.render(format)
        }
    };
    context.console.line(&text);
    Ok(())
}

async fn revoke(context: &mut Context<'_>, scope: &str, given: &str) -> Result<(), CtlError> {
    let id = given.split('.').next().unwrap_or_default().trim().to_ascii_lowercase();
    context.load(scope).await?;
    let store = context.store(scope)?;
    let revoked = token::change(store.as_ref(), context.time_limit(), |membership| {
        let at = membership.tokens.iter().position(|token| token.id == id);
        membership.tokens.remove(at.ok_or("no token has this ID; see patronictl token list")?);
        Ok(())
    });
    revoked.await.map_err(CtlError::message)?;
    context.console.line(&format!("Token {id} was revoked"));
    context.record_done("token revoke", &id).await;
    Ok(())
}
