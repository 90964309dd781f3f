//! The page at /ui: headers, limits and access control.

use super::client::{Reply, request, send, talk};
use super::fixture::snapshot;
use super::gateway::{Fake, response};
use super::{ask, start};
use patroni::config::settings::{BasicAuth, RestApi, Secret};
use patroni::ha::ResponseKind;
use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;
use std::time::Duration;

const PASSWORD: &str = "Authorization: Basic dTpw";
const MARK: &str = "X-Patroni-UI: 1";
const ORIGIN: &str = "Origin: http://localhost";
/// What the page sends after a login.
pub const LOGGED_IN: [&str; 3] = [PASSWORD, MARK, ORIGIN];

fn agent(change: impl FnOnce(&mut RestApi)) -> Arc<Fake> {
    let mut snapshot = snapshot();
    let restapi = &mut Arc::make_mut(&mut snapshot.settings).restapi;
    restapi.authentication = Some(BasicAuth { username: "u".into(), password: Secret::new("p") });
    change(restapi);
    Fake::new(snapshot)
}

#[apply(system_test)]
fn the_page_is_small_and_strict_and_can_be_switched_off() {
    let fake = agent(|_| ());
    let server = start(&fake);
    let page = ask(&server, "GET", "/ui/", None);
    assert!(page.code == 200 && page.body.len() <= 100_000);
    let policy = page.header("content-security-policy").unwrap();
    assert!(policy.starts_with("default-src 'none'; script-src 'sha256-") && policy.contains("frame-ancestors 'none'"));
    assert!(!policy.contains("unsafe") && !policy.contains('*'), "{policy}");
    assert_eq!(ask(&server, "GET", "/ui/primary", None).json()["role"], "primary");
    fake.with(|s| Arc::make_mut(&mut s.snapshot.settings).restapi.ui = false);
    for path in ["/ui", "/ui/state", "/ui/member", "/ui/history"] {
        let reply = ask(&server, "GET", path, None);
        assert_eq!((reply.code, reply.body), (503, ask(&server, "GET", "/nosuch", None).body));
    }
    assert_eq!(send(server.addresses()[0], "POST", "/ui/action?endpoint=restart", None, &LOGGED_IN).code, 501);
}

#[apply(system_test)]
fn only_the_own_page_with_the_login_may_act() {
    let only = |network: &str| agent(|restapi| restapi.allowlist = Some(vec![network.into()]));
    for (fake, headers, code) in [
        (agent(|_| ()), &LOGGED_IN[..], 200),
        (agent(|_| ()), &[PASSWORD, MARK, "Origin: https://proxy.example", "Sec-Fetch-Site: same-origin"], 200),
        (agent(|_| ()), &[MARK, ORIGIN], 401),
        (agent(|_| ()), &[PASSWORD, ORIGIN], 403),
        (agent(|_| ()), &[PASSWORD, MARK], 403),
        (agent(|_| ()), &[PASSWORD, MARK, "Origin: null"], 403),
        (agent(|_| ()), &[PASSWORD, MARK, "Origin: http://localhost:81"], 403),
        (agent(|_| ()), &[PASSWORD, MARK, ORIGIN, "Sec-Fetch-Site: same-site"], 403),
        (agent(|restapi| restapi.authentication = None), &LOGGED_IN, 403),
        (only("192.0.2.1"), &LOGGED_IN, 403),
        (only("192.0.2.1"), &[PASSWORD, MARK, ORIGIN, "X-Patroni-Client-Address: 192.0.2.1"], 403),
        (only("127.0.0.1"), &[PASSWORD, MARK, ORIGIN, "X-Patroni-Client-Address: 192.0.2.1"], 403),
    ] {
        let server = start(&fake);
        for path in ["/ui/login", "/ui/action?endpoint=restart", "/ui/action?endpoint=restart&member=b"] {
            let reply = send(server.addresses()[0], "POST", path, None, headers);
            assert_eq!((reply.code, reply.header("www-authenticate")), (code, None), "{path} {headers:?}");
        }
        let done = usize::from(code == 200);
        assert_eq!(fake.with(|s| (s.requests.len(), s.member_requests.len(), s.events.len())), (done, done, 0));
    }
}

#[apply(system_test)]
fn actions_are_forwarded_to_members_only_and_name_the_viewer() {
    let fake = agent(|_| ());
    let server = start(&fake);
    for (query, code) in [
        ("endpoint=reload&member=b", 400),
        ("endpoint=restart&member=c", 404),
        ("endpoint=restart&member=b&group=1", 404),
        ("endpoint=restart&group=x", 404),
        ("endpoint=restart&member=b", 200),
    ] {
        assert_eq!(send(server.addresses()[0], "POST", &format!("/ui/action?{query}"), None, &LOGGED_IN).code, code);
    }
    let sent = fake.with(|s| s.member_requests.clone());
    assert_eq!((sent.len(), sent[0].url.as_str()), (1, "http://127.0.0.1:6433/restart"));
    let viewer = [("x-patroni-client-address", "127.0.0.1"), ("x-patroni-client-certificate", "false")];
    for (name, value) in viewer.into_iter().chain([("x-patroni-member", "b"), ("x-patroni-scope", "batman")]) {
        assert!(sent[0].headers.contains(&(name, value.to_owned())));
    }
}

#[apply(system_test)]
fn a_refusal_is_recorded() {
    let fake = agent(|_| ());
    fake.with(|s| s.response = response(ResponseKind::NotDone, "I am the leader"));
    let server = start(&fake);
    for headers in [&[][..], &[PASSWORD]] {
        send(server.addresses()[0], "POST", "/reinitialize", None, headers);
    }
    assert_eq!(fake.with(|s| s.events.iter().map(|event| event.why.clone()).collect::<Vec<_>>()), ["I am the leader"]);
}

#[apply(system_test)]
fn viewers_are_limited_and_share_the_requests_to_members() {
    let fake = agent(|_| ());
    // This keeps the first requests open for a second.
    fake.with(|s| s.status_hangs = true);
    let is_limited = |_| {
        let server = start(&fake);
        fake.with(|s| s.member_requests.clear());
        let mut viewers: Vec<_> = (0..100).map(|_| TcpStream::connect(server.addresses()[0]).unwrap()).collect();
        for viewer in &mut viewers {
            viewer.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
            viewer.write_all(request("GET", "/ui/state", None, &[]).as_bytes()).unwrap();
        }
        assert_eq!(ask(&server, "GET", "/primary", None).code, 200);
        let codes: Vec<_> = viewers.into_iter().map(|viewer| Reply::parse(&talk(viewer, "")).code).collect();
        codes.contains(&200) && codes.contains(&429) && fake.with(|s| s.member_requests.len()) == 2
    };
    // On a busy machine the requests may not overlap at the first try.
    assert!((0..10).any(is_limited));
}

#[apply(system_test)]
async fn a_removed_host_has_no_findings_about_the_cluster() {
    let fake = agent(|_| ());
    let collector = patroni::api::ui::collect::Collector::new(fake.clone());
    fake.with(|state| state.latest.store_failed = true);
    assert_eq!(collector.findings().await.unwrap()[0]["check"], "store");
    fake.with(|state| state.latest.is_removed = true);
    assert_eq!(collector.findings().await, None);
}
