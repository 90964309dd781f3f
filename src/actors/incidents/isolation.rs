//! Posts that this member reaches neither the DCS nor a primary. Every member does so, because the leader may be lost.
//! A host that the DCS rejects as removed posts nothing: the rejection shows that the cluster has gone on without it.

use super::reports::{check_period, hash};
use super::webhook::{post, send};
use crate::actors::dcs_session::AskStartError;
use crate::actors::peers::POLL_TIMEOUT;
use crate::api::{Gateway, MemberRequest};
use crate::clock::Clock;
use crate::cluster::{Member, PeerStatus, Role};
use crate::config::Settings;
use crate::config::settings::WebhookFormat;
use crate::dcs::DcsError;
use crate::diagnosis::incident::Isolation;
use crate::diagnosis::incident::post::Content;
use crate::types::Wall;
use actix::Recipient;
use futures_util::future::join_all;
use serde_json::json;
use std::rc::Rc;
use std::sync::Arc;
use tokio::time::sleep;

#[derive(Default)]
struct Sender {
    isolation: Isolation,
    /// The time of the first attempt, for the IDs. It is kept until the receiver has accepted the end.
    since: Option<Wall>,
    is_accepted: bool,
}

impl Sender {
    async fn run(&mut self, settings: &Settings, clock: &Clock, is_isolated: bool) {
        if self.isolation.observe(is_isolated, clock.mono()) {
            self.since.get_or_insert(clock.wall());
        }
        let Some(since) = self.since else { return };
        let finding = &json!(Isolation::finding(&settings.name));
        let key = hash(finding);
        let id = |kind: &str| format!("{kind}-{}-{key:08x}", since.as_microsecond());
        if !is_isolated {
            let end = Content::Resolved { key, finding, at: clock.wall() };
            if !self.is_accepted || send(settings, &id("resolved"), end).await.is_ok() {
                *self = Self::default();
            }
        } else if !self.is_accepted || settings.webhook.format == WebhookFormat::Alertmanager {
            // Alertmanager ends an alert that is not repeated.
            self.is_accepted |= post(settings, &id("finding"), Content::Finding { key, finding }).await;
        }
    }
}

pub(super) async fn report_isolation(gateway: Arc<dyn Gateway>) {
    let mut sender = Sender::default();
    loop {
        sleep(check_period(&gateway.snapshot().settings)).await;
        let settings = Arc::clone(&gateway.snapshot().settings);
        if settings.webhook.url.is_none() {
            sender = Sender::default();
            continue;
        }
        let latest = gateway.latest();
        let is_isolated = latest.store_failed && !latest.is_removed && !reaches_primary(gateway.as_ref()).await;
        sender.run(&settings, gateway.clock(), is_isolated).await;
    }
}

/// A primary runs without the DCS in failsafe mode and in maintenance mode.
async fn reaches_primary(gateway: &dyn Gateway) -> bool {
    let snapshot = gateway.snapshot();
    if snapshot.failsafe_until > Some(gateway.clock().mono()) {
        return true;
    }
    let status = async |member: &Member| {
        let url = member.data.api_url.clone()?;
        let request = MemberRequest { method: "GET", url, timeout: POLL_TIMEOUT, ..MemberRequest::default() };
        PeerStatus::parse(member.name.as_str(), &gateway.ask_member(request).await.ok()?.body, gateway.clock().wall())
    };
    let members = snapshot.cluster.iter().flat_map(|(cluster, _)| &cluster.members);
    let statuses = join_all(members.map(status)).await;
    statuses.iter().flatten().any(|peer| peer.is_primary() || peer.role == Some(Role::StandbyLeader))
}

/// Awaits a starting agent's first read of the DCS. Until then it knows no other member, and so no primary.
pub async fn isolated_until<T>(
    first_read: impl Future<Output = T>,
    session: Recipient<AskStartError>,
    settings: Arc<Settings>,
    clock: Clock,
) -> T {
    let waiting = Rc::new(());
    let token = Rc::downgrade(&waiting);
    actix::spawn(async move {
        let mut sender = Sender::default();
        while token.strong_count() > 0 || sender.since.is_some() {
            let is_removed = matches!(session.send(AskStartError).await, Ok(Some(DcsError::Revoked)));
            sender.run(&settings, &clock, token.strong_count() > 0 && !is_removed).await;
            sleep(check_period(&settings)).await;
        }
    });
    first_read.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::Secret;
    use actix::{Actor, Context, Handler};
    use std::time::Duration;

    struct Session(DcsError);

    impl Actor for Session {
        type Context = Context<Self>;
    }

    impl Handler<AskStartError> for Session {
        type Result = Option<DcsError>;

        fn handle(&mut self, _: AskStartError, _: &mut Self::Context) -> Self::Result {
            Some(self.0.clone())
        }
    }

    #[test]
    fn a_starting_agent_posts_unless_its_host_was_removed() {
        for (reason, posts) in [(DcsError::Refused("wrong password".to_owned()), true), (DcsError::Revoked, false)] {
            let receiver = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            receiver.set_nonblocking(true).unwrap();
            let url = format!("http://{}/", receiver.local_addr().unwrap());
            let settings = Arc::new(crate::test_settings::settings(|it| it.webhook.url = Some(Secret::new(&url))));
            let runtime =
                || tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
            actix::System::with_tokio_rt(runtime).block_on(async {
                let session = Session(reason.clone()).start().recipient();
                isolated_until(sleep(Duration::from_mins(3)), session, settings, Clock::tokio(Wall::UNIX_EPOCH)).await;
            });
            assert_eq!(receiver.accept().is_ok(), posts, "{reason}");
        }
    }
}
