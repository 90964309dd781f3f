use super::*;
use crate::types::{Timeline, Wall};

fn read(body: &str) -> Option<PeerStatus> {
    PeerStatus::parse("b", body.as_bytes(), Wall::UNIX_EPOCH)
}

/// Responds late or never, and records the requests.
struct Slow(std::sync::Mutex<Vec<String>>);

#[async_trait]
impl PeerTransport for Slow {
    async fn get(&self, url: &str, _: Duration) -> Result<Vec<u8>, String> {
        self.0.lock().unwrap().push(url.to_owned());
        match url {
            "dead" => Err("connection refused".to_owned()),
            "mute" => std::future::pending().await,
            _ => {
                tokio::time::sleep(Duration::from_millis(1900)).await;
                Ok(br#"{"role":"replica","xlog":{"received_location":7}}"#.to_vec())
            }
        }
    }

    async fn post(&self, url: &str, _: &Value, _: Duration) -> Result<PeerResponse, String> {
        Err(format!("unexpected POST {url}"))
    }
}

#[tokio::test(start_paused = true)]
async fn members_are_polled_concurrently_and_late_ones_are_unreachable() {
    let transport = Slow(std::sync::Mutex::default());
    let clock = Clock::tokio(Wall::UNIX_EPOCH);
    let urls = ["mute", "dead", "1", "2", "3", "4", "5", "6", "7"];
    let members: Vec<(String, String)> = urls.iter().map(|url| (format!("m{url}"), (*url).to_owned())).collect();
    let started = clock.mono();
    let responses = poll(&transport, &clock, &members).await;
    assert_eq!(clock.mono().since(started), POLL_TIMEOUT, "two seconds for all of them, however many");
    let reached: Vec<(&str, bool)> = responses.iter().map(|a| (a.name.as_str(), a.reachable)).collect();
    assert_eq!(reached[..3], [("mmute", false), ("mdead", false), ("m1", true)]);
    assert!(responses[2..].iter().all(|a| a.reachable && a.position == Lsn(7)));
    let mut asked = transport.0.into_inner().unwrap();
    asked.sort_unstable();
    assert_eq!(asked, ["1", "2", "3", "4", "5", "6", "7", "dead", "mute"]);
}

#[tokio::test(start_paused = true)]
async fn a_lost_leader_is_asked_and_not_waited_for() {
    let clock = Clock::tokio(Wall::UNIX_EPOCH);
    let member = |url: &str| (format!("m{url}"), url.to_owned());
    for (others, lost, took, reached) in [
        (vec!["dead"], "mute", 100, vec![false, false]),
        (vec!["1"], "mute", 2000, vec![true, false]),
        (vec!["1", "dead"], "2", 1900, vec![true, false, true]),
        (vec![], "dead", 0, vec![false]),
        (vec!["mute"], "dead", 2000, vec![false, false]),
    ] {
        let transport = Slow(std::sync::Mutex::default());
        let others: Vec<_> = others.into_iter().map(member).collect();
        let started = clock.mono();
        let responses = poll_with_short_wait(&transport, &clock, &others, &member(lost)).await;
        assert_eq!(clock.mono().since(started), Duration::from_millis(took), "{others:?} {lost}");
        assert_eq!(responses.iter().map(|a| a.reachable).collect::<Vec<_>>(), reached);
        assert_eq!(responses.last().unwrap().name, format!("m{lost}"));
    }
}

#[test]
fn a_standby_is_as_far_as_it_has_received_or_replayed() {
    let body = r#"{"role":"replica","timeline":3,"tags":{"nofailover":true},
                   "xlog":{"received_location":70,"replayed_location":80,"paused":false}}"#;
    let peer = read(body).unwrap();
    assert!(peer.reachable);
    assert_eq!((peer.in_recovery, peer.position, peer.timeline), (Some(true), Lsn(80), Some(Timeline(3))));
    assert_eq!(peer.tags.0.get("nofailover"), Some(&Value::Bool(true)));
}

#[test]
fn a_primary_is_known_by_its_location_or_its_role() {
    for body in [
        r#"{"role":"replica","xlog":{"location":5}}"#,
        r#"{"role":"master","xlog":{}}"#,
        r#"{"role":"primary","wal":{"received_location":9}}"#,
    ] {
        let peer = read(body).unwrap();
        assert_eq!((peer.in_recovery, peer.position), (Some(false), Lsn(0)), "{body}");
    }
}

#[test]
fn an_endpoint_replaces_the_path_of_the_api_url() {
    for url in ["http://10.0.0.1:8008/patroni", "http://10.0.0.1:8008", "http://10.0.0.1:8008/a/b"] {
        assert_eq!(api_endpoint(url, "failsafe"), "http://10.0.0.1:8008/failsafe");
    }
    assert_eq!(api_endpoint("https://[::1]:8008/patroni", "failsafe"), "https://[::1]:8008/failsafe");
    assert_eq!(api_endpoint("nonsense", "x"), "nonsense/x");
}

/// A member that responds according to its URL, after the given number of failures.
struct Scripted(std::sync::Mutex<u32>);

#[async_trait]
impl PeerTransport for Scripted {
    async fn get(&self, _: &str, _: Duration) -> Result<Vec<u8>, String> {
        Err("no GET".to_owned())
    }

    async fn post(&self, url: &str, body: &Value, _: Duration) -> Result<PeerResponse, String> {
        assert_eq!(body["name"], "a");
        let left = {
            let mut left = self.0.lock().unwrap();
            *left = left.saturating_sub(1);
            *left
        };
        let response =
            |status, body: &str| Ok(PeerResponse { status, lsn: Some("70".to_owned()), body: body.to_owned() });
        match url {
            "http://yes/failsafe" => response(200, "Accepted"),
            "http://no/failsafe" => response(500, "Running as a leader"),
            "http://odd/failsafe" => response(200, "accepted"),
            "http://slow/failsafe" => std::future::pending().await,
            _ if left > 0 => Err("broken".to_owned()),
            _ => response(200, "Accepted"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_round_of_calls_takes_two_tries_and_no_longer_than_its_timeout() {
    let call = |url: &'static str, failures| async move {
        let members = [("b".to_owned(), format!("http://{url}/patroni"))];
        let body = serde_json::json!({"name": "a"});
        call_all(&Scripted(std::sync::Mutex::new(failures)), &body, &members, Duration::from_secs(4)).await.remove(0)
    };
    let yes = call("yes", 0).await;
    assert_eq!((yes.accepted, yes.position), (true, Some(Lsn(70))));
    assert!(!call("no", 0).await.accepted && !call("odd", 0).await.accepted);
    assert!(call("no", 0).await.refused && !call("flaky", 3).await.refused);
    assert!(call("flaky", 2).await.accepted && !call("flaky", 3).await.accepted);
    let clock = Clock::tokio(Wall::UNIX_EPOCH);
    let began = clock.mono();
    assert!(!call("slow", 0).await.accepted);
    assert_eq!(clock.mono().since(began), Duration::from_secs(4));
    let began = clock.mono();
    assert!(!call("flaky", 3).await.accepted);
    assert_eq!(clock.mono().since(began), Duration::from_secs(1), "the second try waits a little");
}

#[tokio::test(start_paused = true)]
async fn a_try_has_two_seconds_however_much_time_there_is() {
    for (time_limit, each) in [(4_200, 2_000), (60_000, 2_000), (2_000, 1_000)] {
        let clock = Clock::tokio(Wall::UNIX_EPOCH);
        let members = [("b".to_owned(), "http://slow/patroni".to_owned())];
        let body = serde_json::json!({"name": "a"});
        let transport = Scripted(std::sync::Mutex::default());
        let began = clock.mono();
        let responses = call_all(&transport, &body, &members, Duration::from_millis(time_limit)).await;
        assert!(!responses[0].accepted);
        assert_eq!(clock.mono().since(began), Duration::from_millis(2 * each), "{time_limit}");
    }
}

#[test]
fn a_response_without_positions_is_no_response() {
    for body in ["", "[]", "<html>"] {
        assert_eq!(read(body), None, "{body}");
    }
    for body in ["{}", r#"{"role":"replica","wal":{}}"#, r#"{"role":"replica","xlog":7}"#] {
        let peer = read(body).unwrap();
        assert_eq!((peer.reachable, peer.answered, peer.highest_timeline()), (false, true, None), "{body}");
    }
    let newer = r#"{"role":"replica","wal":{"replayed_location":4},"watchdog_failed":true}"#;
    assert!(read(newer).unwrap().watchdog_failed && !read(newer).unwrap().disk_full);
    assert!(read(r#"{"role":"replica","wal":{"replayed_location":4},"disk_full":true}"#).unwrap().disk_full);
}

#[test]
fn a_member_reports_its_newest_known_timeline() {
    let down = read(r#"{"state":"starting","newest_timeline":4,"tags":{"nofailover":true}}"#).unwrap();
    assert_eq!((down.reachable, down.answered, down.highest_timeline()), (false, true, Some(Timeline(4))));
    assert!(down.tags.nofailover() && down.in_recovery.is_none());
    let up = |timeline: &str, newest: &str| {
        let body = format!(r#"{{"xlog":{{"received_location":1}},"timeline":{timeline},"newest_timeline":{newest}}}"#);
        let peer = read(&body).unwrap();
        assert!(peer.reachable);
        peer.highest_timeline().map(|t| t.0)
    };
    assert_eq!((up("3", "4"), up("4", "3"), up("0", "3"), up("null", "0")), (Some(4), Some(4), Some(3), Some(0)));
    assert_eq!((up("0", "null"), up("null", "\"x\""), up("3", "-1")), (None, None, Some(3)));
}

/// A member of the cluster `7` whose response is the URL.
struct Echo;

#[async_trait]
impl PeerTransport for Echo {
    async fn get(&self, url: &str, _: Duration) -> Result<Vec<u8>, String> {
        Ok(url.into())
    }

    async fn post(&self, url: &str, _: &Value, _: Duration) -> Result<PeerResponse, String> {
        Err(format!("unexpected POST {url}"))
    }

    fn scope(&self) -> Option<&str> {
        Some("7")
    }
}

#[tokio::test]
async fn another_member_at_the_address_counts_only_as_a_primary() {
    use serde_json::json;
    let clock = Clock::tokio(Wall::UNIX_EPOCH);
    for (agent, is_meant) in [
        (json!({"scope": "7", "name": "1"}), true),
        (json!({"scope": "7/", "name": "1"}), true),
        (json!({"scope": "7", "name": "2"}), false),
        (json!({"scope": "8", "name": "1"}), false),
        // Python Patroni, with numbers in its YAML file, and before 3.2.0.
        (json!({"scope": 7, "name": 1}), true),
        (json!({"scope": 7, "name": 2}), false),
        (json!({"scope": "7"}), true),
        (json!({"scope": "8"}), false),
        (Value::Null, true),
    ] {
        let status = async |mut body: Value| {
            body["patroni"] = agent.clone();
            ask(&Echo, &clock, "1", &body.to_string()).await
        };
        let standby = status(json!({"role": "replica", "xlog": {"received_location": 7}})).await;
        let stopped = status(json!({"state": "stopped", "newest_timeline": 3, "shutdown_checkpoint": 7})).await;
        if is_meant {
            assert_eq!((standby.position, stopped.shutdown_checkpoint), (Lsn(7), Some(Lsn(7))), "{agent}");
        } else {
            assert!(standby == PeerStatus::unreachable("1") && stopped == standby, "{agent}");
        }
        assert!(status(json!({"role": "primary", "xlog": {"location": 7}})).await.is_primary(), "{agent}");
    }
}
