//! Asks all members at once, for reports about the cluster.

use super::context::Context;
use crate::cluster::Member;
use crate::diagnosis::answer::Answer;
use crate::net::http::HttpError;
use futures_util::future::join_all;
use hyper::Method;
use std::time::Duration;

/// A member that takes longer to answer is not fit to lead either.
pub const TIMEOUT: Duration = Duration::from_secs(5);

/// Sends GET to this path of all members; the answers come in their order, within `patience`.
pub async fn all(context: &Context<'_>, members: &[&Member], path: &str, patience: Duration) -> Vec<Answer> {
    let ask = |member| one(context, member, path, patience);
    join_all(members.iter().copied().map(ask)).await
}

async fn one(context: &Context<'_>, member: &Member, path: &str, patience: Duration) -> Answer {
    let asked = context.clock.wall();
    let result = match member.data.api_url {
        Some(_) => {
            context.request(member, Method::GET, path, None, patience).await.map_err(|e: HttpError| e.to_string())
        }
        None => Err("the store does not say where its REST API is".to_owned()),
    };
    Answer { result, asked, answered: context.clock.wall() }
}
