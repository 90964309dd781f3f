//! Queries all members concurrently, for cluster reports.

use super::context::Context;
use crate::cluster::Member;
use crate::diagnosis::response::Response;
use crate::net::http::HttpError;
use futures_util::future::join_all;
use hyper::Method;
use std::time::Duration;

/// A member that responds more slowly is not fit to be the leader either.
pub const TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than the deadlines of the agent's own checks for GET /doctor.
pub const LOOK_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends GET `path` to all members and returns the responses in member order, within `time_limit`.
pub async fn all(context: &Context<'_>, members: &[&Member], path: &str, time_limit: Duration) -> Vec<Response> {
    let ask = |member| one(context, member, path, time_limit);
    join_all(members.iter().copied().map(ask)).await
}

pub async fn one(context: &Context<'_>, member: &Member, path: &str, time_limit: Duration) -> Response {
    let asked = context.clock.wall();
    let result = match member.data.api_url {
        Some(_) => {
            context.request(member, Method::GET, path, None, time_limit).await.map_err(|e: HttpError| e.to_string())
        }
        None => Err("its member key in the DCS has no api_url".to_owned()),
    };
    Response { result, asked, answered: context.clock.wall() }
}
