//! Injected faults between a member and the in-memory DCS.

use std::sync::Arc;
use std::time::Duration;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Loss {
    #[default]
    None,
    /// The connection is refused: the request fails immediately and is not applied.
    Connection,
    /// The request is lost: it is not applied, and the client times out.
    Request,
    /// The response is lost: the request is applied, but the client times out.
    Reply,
}

/// The faults of one request. A request that is delayed beyond its timeout is still applied when it arrives.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Fate {
    /// The delay of the request.
    pub request: Duration,
    /// The delay of the response.
    pub reply: Duration,
    pub loss: Loss,
}

/// Chooses the faults of each request, given the member's name.
pub type Faults = Arc<dyn Fn(&str) -> Fate + Send + Sync>;
