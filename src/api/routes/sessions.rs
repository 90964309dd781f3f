//! GET /sessions: the sessions of this member's session port.

use super::{Call, Refusal};
use crate::api::Reply;
use crate::reports::sessions::Listing;

/// It needs the login, because it names users and addresses, and a check runs statements in their sessions.
pub async fn get(call: &Call<'_>) -> Result<Reply, Refusal> {
    if call.snapshot.settings.proxy.session_listen.is_none() {
        return Ok(Reply::text(404, "proxy.session_listen is not set"));
    }
    call.authorize().await?;
    let listing = match call.target.parameter("check") {
        None | Some("false") => Listing::Plain,
        Some("true") => Listing::Checked,
        Some(_) => return Ok(Reply::text(400, "check must be true or false")),
    };
    Ok(match call.app.gateway.sessions(listing).await {
        Some(sessions) => Reply::json(200, &sessions),
        None => Reply::text(504, "the proxy does not respond"),
    })
}
