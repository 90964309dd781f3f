//! The REST actor with fake servers that record the calls to them.

use super::*;
use crate::actors::testing::testbed::{SECOND, paused};
use crate::api::ui::history::{Event, History, Latest};
use crate::api::{Freshness, MemberRequest, Snapshot, Verdict};
use crate::clock::Clock;
use crate::cluster::backup::{ArchiveMark, BackupState, Catalog};
use crate::cluster::membership::Membership;
use crate::cluster::{Cluster, Groups, NodeStatus, PeerStatus, Revision};
use crate::config::hba::LoadedRules;
use crate::dcs::{DcsError, FailoverRequest};
use crate::diagnosis::doctor::DcsReport;
use crate::diagnosis::incident::Note;
use crate::ha::explanation::Explanation;
use crate::ha::{Request, Response};
use crate::net::HttpResponse;
use crate::reports::sessions::{Listing, SessionInfo};
use crate::reports::{Checkup, FailsafeCall, Progress, ServerProbe, WorkerEvent};
use crate::test_settings::settings;
use crate::types::Wall;
use actix::Addr;
use serde_json::{Map, Value};
use std::cell::{Cell, RefCell};
use tokio::sync::watch;
use tokio::time::sleep;

thread_local! {
    static TAKEN: Cell<bool> = const { Cell::new(true) };
    /// How often a server was asked to apply settings.
    static ADOPTIONS: Cell<u32> = const { Cell::new(0) };
    static SERVED_URL: RefCell<String> = const { RefCell::new(String::new()) };
    static NOTES: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
    /// The running servers: the address, and a sender whose drop makes the server fail.
    static RUNNING: RefCell<Vec<(String, watch::Sender<()>)>> = const { RefCell::new(Vec::new()) };
}

fn note(text: String) {
    NOTES.with_borrow_mut(|notes| notes.push(text));
}

/// The calls recorded since the last invocation.
async fn notes() -> Vec<String> {
    sleep(SECOND).await;
    NOTES.take()
}

/// A gateway that is never called.
struct Nobody(Clock);

#[async_trait::async_trait]
impl Gateway for Nobody {
    fn snapshot(&self) -> Arc<Snapshot> {
        unreachable!()
    }
    fn snapshots(&self) -> tokio::sync::watch::Receiver<Arc<Snapshot>> {
        unreachable!()
    }
    fn clock(&self) -> &Clock {
        &self.0
    }
    async fn live_status(&self, _: Freshness, _: Duration) -> Option<Arc<NodeStatus>> {
        None
    }
    async fn load_cluster(&self) -> Result<Arc<Cluster>, DcsError> {
        unreachable!()
    }
    async fn request(&self, _: Request) -> Response {
        unreachable!()
    }
    async fn poll_peers(&self, _: Vec<(String, String)>) -> Vec<PeerStatus> {
        Vec::new()
    }
    async fn hear_primary(&self, _: FailsafeCall) -> Verdict {
        unreachable!()
    }
    async fn write_failover(&self, _: FailoverRequest, _: Option<Revision>) -> Result<(), DcsError> {
        Ok(())
    }
    async fn write_operation(&self, _: crate::cluster::Operation) -> Result<(), DcsError> {
        Ok(())
    }

    async fn write_failsafe(&self, _: indexmap::IndexMap<String, String>) -> Result<(), DcsError> {
        Ok(())
    }

    async fn write_timeline(&self, _: crate::cluster::TimelineState) -> Result<(), DcsError> {
        Ok(())
    }

    async fn write_config(&self, _: Map<String, Value>, _: Option<Revision>) -> Result<(), DcsError> {
        Ok(())
    }
    fn reload(&self) {}
    async fn explain(&self) -> Option<Explanation> {
        None
    }
    async fn checkup(&self) -> Checkup {
        unreachable!()
    }
    fn progress(&self) -> Option<Progress> {
        None
    }
    async fn hear_worker(&self, _: WorkerEvent) {}
    async fn pause_pools(&self, _: String) -> Result<(), String> {
        unreachable!()
    }
    async fn refuses_logins(&self) -> bool {
        false
    }
    async fn loaded_rules(&self) -> Option<LoadedRules> {
        unreachable!()
    }
    async fn sessions(&self, _: Listing) -> Option<Vec<SessionInfo>> {
        unreachable!()
    }
    async fn probe_servers(&self, _: Vec<(String, u16)>) -> Option<Vec<ServerProbe>> {
        unreachable!()
    }
    async fn rehearse_failsafe(&self, _: Vec<(String, String)>) -> Option<Vec<crate::reports::MemberProbe>> {
        unreachable!()
    }
    async fn test_standbys(&self) -> Result<crate::reports::Receipts, String> {
        unreachable!()
    }
    async fn write_membership(&self, _: Membership) -> Result<(), DcsError> {
        unreachable!()
    }
    async fn write_backup(&self, _: BackupState) -> Result<(), DcsError> {
        unreachable!()
    }
    async fn release_backup(&self, _: String, _: Option<String>) -> Result<(), String> {
        unreachable!()
    }
    async fn read_catalog(&self, _: Arc<Cluster>, _: Option<String>) -> Result<Catalog, String> {
        unreachable!()
    }
    async fn mark_archive(&self) -> Result<ArchiveMark, String> {
        unreachable!()
    }
    async fn read_parcel(&self, _: crate::api::ParcelKind, _: u64) -> Result<Vec<u8>, String> {
        unreachable!()
    }
    fn history(&self) -> History {
        unreachable!()
    }
    fn latest(&self) -> Latest {
        unreachable!()
    }
    fn record(&self, _: Event) {}
    fn audit(&self) -> &crate::api::audit::AuditLog {
        unreachable!()
    }
    fn logins(&self) -> &crate::api::logins::KnownLogins {
        unreachable!()
    }
    fn notes(&self) -> Vec<Note> {
        unreachable!()
    }
    fn add_notes(&self, _: Vec<Note>, _: bool) {}
    async fn load_groups(&self) -> Option<Groups> {
        unreachable!()
    }
    async fn check_dcs(&self) -> Option<DcsReport> {
        unreachable!()
    }
    async fn ask_member(&self, _: MemberRequest) -> Result<HttpResponse, String> {
        unreachable!()
    }
}

struct Noted {
    listen: String,
    ended: watch::Receiver<()>,
}

/// `taken:N` is in use by another process while [`TAKEN`] is set. `all:N` and `one:N` conflict with each other.
fn begin(settings: &Settings, _: Arc<dyn Gateway>) -> Result<Box<dyn RunningRest>, ApiError> {
    let listen = settings.restapi.listen.clone();
    let runs = RUNNING.with_borrow(|running| !running.is_empty());
    if TAKEN.get() && listen.starts_with("taken") || runs && (listen.starts_with("all") || listen.starts_with("one")) {
        note(format!("{listen} is in use"));
        return Err(ApiError::Listen("in use".into()));
    }
    note(format!("start {listen}"));
    let (end, ended) = watch::channel(());
    RUNNING.with_borrow_mut(|running| running.push((listen.clone(), end)));
    Ok(Box::new(Noted { listen, ended }))
}

impl RunningRest for Noted {
    fn adopt(&mut self, settings: &Settings) -> Result<bool, ApiError> {
        ADOPTIONS.set(ADOPTIONS.get() + 1);
        if settings.restapi.certfile.is_some() {
            return Err(ApiError::Tls("broken".into()));
        }
        note(format!("adopt {}", settings.restapi.listen));
        Ok(self.listen == settings.restapi.listen)
    }

    fn ended(&self) -> LocalBoxFuture<'static, ()> {
        let mut ended = self.ended.clone();
        Box::pin(async move { while ended.changed().await.is_ok() {} })
    }

    fn stop(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        note(format!("stop {}", self.listen));
        RUNNING.with_borrow_mut(|running| running.retain(|(listen, _)| *listen != self.listen));
        Box::pin(std::future::ready(()))
    }
}

fn listening(listen: &str) -> Arc<Settings> {
    Arc::new(settings(|s| {
        s.restapi.listen = listen.into();
        s.restapi.connect_address = listen.into();
    }))
}

/// Records the URL reported to the coordinator.
struct Teller;

impl Actor for Teller {
    type Context = Context<Self>;
}

impl Handler<ApiServed> for Teller {
    type Result = ();

    fn handle(&mut self, msg: ApiServed, _: &mut Self::Context) {
        SERVED_URL.set(msg.0);
    }
}

async fn rest_actor(listen: &str) -> Addr<RestServer> {
    RUNNING.take();
    TAKEN.set(true);
    let gateway = Arc::new(Nobody(Clock::tokio(Wall::UNIX_EPOCH)));
    let teller = Teller.start().recipient();
    let rest_actor = RestServer::new(begin, gateway, listening(listen), teller).unwrap().start();
    assert_eq!(notes().await, [format!("start {listen}")]);
    rest_actor
}

#[test]
fn the_new_listener_is_there_before_the_old_one_goes() {
    paused(async {
        let rest_actor = rest_actor("a").await;
        rest_actor.do_send(SettingsChanged(listening("b")));
        assert_eq!(notes().await, ["adopt b", "start b", "stop a"]);
        rest_actor.do_send(LocalReread);
        assert_eq!(notes().await, ["adopt b"], "the exit of the old server is ignored");
    });
    paused(async {
        let rest_actor = rest_actor("one:1").await;
        rest_actor.do_send(SettingsChanged(listening("all:1")));
        assert_eq!(notes().await, ["adopt all:1", "all:1 is in use", "stop one:1", "start all:1"]);
        drop(rest_actor);
    });
}

#[test]
fn a_reload_with_other_settings_is_looked_at_once() {
    paused(async {
        let rest_actor = rest_actor("a:1").await;
        rest_actor.do_send(SettingsChanged(listening("taken:1")));
        rest_actor.do_send(LocalReread);
        let moved = ["adopt taken:1", "taken:1 is in use", "stop a:1", "taken:1 is in use", "start a:1"];
        assert_eq!(notes().await, moved);
        ADOPTIONS.set(0);
        rest_actor.do_send(SettingsChanged(Arc::new(broken("a:1"))));
        rest_actor.do_send(LocalReread);
        assert_eq!(notes().await, [""; 0]);
        assert_eq!(ADOPTIONS.get(), 1, "one error in the log");
    });
}

fn broken(listen: &str) -> Settings {
    let mut broken = Settings::clone(&listening(listen));
    broken.restapi.certfile = Some("/broken".into());
    broken
}

#[test]
fn unusable_settings_are_not_published_but_retried() {
    paused(async {
        let rest_actor = rest_actor("a:1").await;
        rest_actor.do_send(LocalReread);
        assert_eq!(notes().await, ["adopt a:1"]);
        assert_eq!(SERVED_URL.take(), "http://a:1/patroni");
        rest_actor.do_send(SettingsChanged(listening("taken:2")));
        assert_eq!(notes().await, ["adopt taken:2", "taken:2 is in use"], "nothing is stopped");
        sleep(RETRY_AFTER * 7).await;
        assert_eq!(notes().await.len(), 2 * 3, "after 5 s, 10 s more, 20 s more");
        rest_actor.do_send(LocalReread);
        assert_eq!(notes().await.len(), 2, "a reload tries at once");
        assert_eq!(SERVED_URL.take(), "", "it is where it was");
        TAKEN.set(false);
        sleep(RETRY_AFTER).await;
        assert_eq!(notes().await, ["adopt taken:2", "start taken:2", "stop a:1"]);
        assert_eq!(SERVED_URL.take(), "http://taken:2/patroni");
        rest_actor.do_send(SettingsChanged(Arc::new(broken("taken:2"))));
        assert_eq!(notes().await, [""; 0], "nothing is stopped");
        assert_eq!(SERVED_URL.take(), "");
        // The settings do not change while the file is being repaired.
        ADOPTIONS.set(0);
        sleep(RETRY_AT_LEAST * 10).await;
        assert!((10..20).contains(&ADOPTIONS.get()), "{}", ADOPTIONS.get());
        rest_actor.do_send(SettingsChanged(listening("taken:2")));
        assert_eq!(notes().await, ["adopt taken:2"]);
        sleep(RETRY_AT_LEAST * 2).await;
        assert_eq!(notes().await, [""; 0], "all is well");
    });
}

#[test]
fn an_address_that_only_the_server_itself_may_hold_is_tried_at_a_reload_only() {
    paused(async {
        let rest_actor = rest_actor("a:1").await;
        rest_actor.do_send(SettingsChanged(listening("taken:1")));
        assert_eq!(notes().await.len(), 5);
        sleep(RETRY_AT_LEAST * 2).await;
        assert_eq!(notes().await, [""; 0], "the server that serves is not stopped again and again");
        assert_eq!(SERVED_URL.take(), "http://a:1/patroni");
        rest_actor.do_send(LocalReread);
        assert_eq!(notes().await.len(), 5);
    });
}

#[test]
fn a_server_that_broke_under_settings_that_cannot_be_served_tries_them_again_too() {
    paused(async {
        let rest_actor = rest_actor("a:1").await;
        rest_actor.do_send(SettingsChanged(listening("taken:2")));
        assert_eq!(notes().await.len(), 2);
        RUNNING.take();
        sleep(RETRY_AFTER).await;
        assert!(notes().await.contains(&"start a:1".to_owned()));
        ADOPTIONS.set(0);
        sleep(RETRY_AT_LEAST * 10).await;
        assert!((10..20).contains(&ADOPTIONS.get()), "once at a time: {}", ADOPTIONS.get());
        notes().await;
        TAKEN.set(false);
        sleep(RETRY_AT_LEAST).await;
        assert_eq!(notes().await, ["adopt taken:2", "start taken:2", "stop a:1"]);
        drop(rest_actor);
    });
}

#[test]
fn a_server_that_broke_is_started_again_unless_all_ends() {
    paused(async {
        let rest_actor = rest_actor("a").await;
        RUNNING.take();
        sleep(RETRY_AFTER).await;
        assert_eq!(notes().await, ["start a"]);
        let (done, gone) = oneshot::channel();
        rest_actor.do_send(StopRest { done });
        gone.await.unwrap();
        assert_eq!(notes().await, ["stop a"]);
        rest_actor.do_send(LocalReread);
        sleep(RETRY_AFTER * 2).await;
        assert_eq!(notes().await, [""; 0]);
    });
}
