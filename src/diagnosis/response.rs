//! A response from a member's REST API.

use crate::cluster::PeerStatus;
use crate::net::http::HttpResponse;
use crate::reports::MemberStatus;
use crate::types::Wall;
use jiff::SignedDuration;
use serde::de::DeserializeOwned;

/// The result and timing of one request.
#[derive(Clone)]
pub struct Response {
    /// The response, or the error message.
    pub result: Result<HttpResponse, String>,
    /// The wall-clock time when the request was sent.
    pub asked: Wall,
    /// The wall-clock time when the response arrived.
    pub answered: Wall,
}

impl Response {
    /// The body parsed as `T`. Also `None` if the member does not support the endpoint.
    #[must_use]
    pub fn read<T: DeserializeOwned>(&self) -> Option<T> {
        serde_json::from_slice(&self.result.as_ref().ok()?.body).ok()
    }

    /// The body as the status of a member in the leader race.
    #[must_use]
    pub fn peer(&self, name: &str) -> PeerStatus {
        let body = self.result.as_ref().ok().map(|response| response.body.as_slice());
        let parsed = body.and_then(|body| PeerStatus::parse(name, body, self.answered));
        parsed.unwrap_or_else(|| PeerStatus::unreachable(name))
    }

    /// Whether the agent responded, with any status code.
    #[must_use]
    pub fn is_there(&self) -> bool {
        self.result.is_ok()
    }

    /// A primary's current WAL position.
    #[must_use]
    pub fn location(&self) -> Option<crate::types::Lsn> {
        self.read::<MemberStatus>()?.location()
    }
}

/// The lower and upper bound, in seconds, of a member's clock offset from ours. Its clock showed `time` between the
/// request and the response.
pub(super) fn exact(response: &Response, time: Wall) -> (f64, f64) {
    let apart = |ours: Wall| time.duration_since(ours).as_secs_f64();
    (apart(response.answered), apart(response.asked))
}

/// The bounds of a member's clock offset from the `Date` header, which has a resolution of one second.
pub(super) fn by_date(response: &Response) -> Option<(f64, f64)> {
    let date = response.result.as_ref().ok()?.header("date")?;
    let time = jiff::fmt::rfc2822::parse(date).ok()?.timestamp();
    let (least, _) = exact(response, time);
    let (_, most) = exact(response, time.checked_add(SignedDuration::from_secs(1)).ok()?);
    Some((least, most))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response(date: &str) -> Response {
        let headers = vec![("date".to_owned(), date.to_owned())];
        Response {
            result: Ok(HttpResponse { status: 200, headers, body: Vec::new() }),
            asked: "2026-05-01T12:00:00.2Z".parse().unwrap(),
            answered: "2026-05-01T12:00:00.7Z".parse().unwrap(),
        }
    }

    #[test]
    fn clock_offsets_are_bounded_by_the_request_time() {
        let close = |(least, most): (f64, f64), wanted: (f64, f64)| {
            assert!((least - wanted.0).abs() < 1e-6 && (most - wanted.1).abs() < 1e-6, "{least} {most}");
        };
        close(exact(&response(""), "2026-05-01T12:00:00.5Z".parse().unwrap()), (-0.2, 0.3));
        close(by_date(&response("Fri, 01 May 2026 12:00:00 GMT")).unwrap(), (-0.7, 0.8));
        close(by_date(&response("Fri, 01 May 2026 12:01:00 GMT")).unwrap(), (59.3, 60.8));
        assert_eq!(by_date(&response("yesterday")), None);
    }
}
