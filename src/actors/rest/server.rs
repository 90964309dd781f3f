//! The REST actor: starts the REST server, applies new settings and certificates, and restarts it after a failure or a
//! change of address. It reports the served URL to the coordinator, which publishes it to the other members.

use crate::actors::messages::{ApiServed, ConfirmReload, LocalReread, SettingsChanged};
use crate::api::{ApiError, Gateway, ServerHandle, same_port, server};
use crate::config::Settings;
use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient, SpawnHandle, WrapFuture};
use futures_util::future::LocalBoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Delay before restarting a server that has failed or could not be started.
const RETRY_AFTER: Duration = Duration::from_secs(5);
/// Maximum delay of the backoff for settings that cannot be applied. The backoff starts at `RETRY_AFTER`.
const RETRY_AT_LEAST: Duration = Duration::from_secs(300);

/// A running server.
pub trait RunningRest {
    /// Applies these settings. Returns `false` if they require a new server.
    ///
    /// # Errors
    /// A setting is unusable. The previous settings remain in effect.
    fn adopt(&mut self, settings: &Settings) -> Result<bool, ApiError>;

    /// Completes when the server has stopped, for any reason.
    fn ended(&self) -> LocalBoxFuture<'static, ()>;

    /// Closes the sockets, gives open requests a short grace period, and completes when the server has stopped.
    fn stop(self: Box<Self>) -> LocalBoxFuture<'static, ()>;
}

/// Starts a server. The error names the unusable setting.
pub type StartRest = fn(&Settings, Arc<dyn Gateway>) -> Result<Box<dyn RunningRest>, ApiError>;

/// Starts the real REST server.
///
/// # Errors
/// A setting is unusable.
pub fn start(settings: &Settings, gateway: Arc<dyn Gateway>) -> Result<Box<dyn RunningRest>, ApiError> {
    Ok(Box::new(server::start(settings, gateway)?))
}

impl RunningRest for ServerHandle {
    fn adopt(&mut self, settings: &Settings) -> Result<bool, ApiError> {
        Self::adopt(self, settings)
    }

    fn ended(&self) -> LocalBoxFuture<'static, ()> {
        Box::pin(Self::ended(self))
    }

    fn stop(self: Box<Self>) -> LocalBoxFuture<'static, ()> {
        Box::pin(Self::stop(*self))
    }
}

/// Stops the server permanently.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct StopRest {
    pub done: oneshot::Sender<()>,
}

pub struct RestServer {
    start: StartRest,
    gateway: Arc<dyn Gateway>,
    /// The agent's effective settings.
    settings: Arc<Settings>,
    /// The settings that the server last ran with.
    served: Arc<Settings>,
    running: Option<Box<dyn RunningRest>>,
    /// Receives the served URL.
    url_recipient: Recipient<ApiServed>,
    /// The retry timer for settings that could not be applied, and its delay.
    retry: Option<(SpawnHandle, Duration)>,
    /// Numbers the servers, so that the exit of an earlier one is ignored.
    number: u64,
    /// A server is being stopped, and another will follow.
    replacing: bool,
    /// A [`Renew`] is queued.
    due: bool,
    stopped: bool,
}

/// Applies the settings. It merges the two messages of a reload into one update.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Renew;

impl RestServer {
    /// Starts a server with these settings.
    ///
    /// # Errors
    /// A setting is unusable.
    pub fn new(
        start: StartRest,
        gateway: Arc<dyn Gateway>,
        settings: Arc<Settings>,
        url_recipient: Recipient<ApiServed>,
    ) -> Result<Self, String> {
        let running = Some(start(&settings, gateway.clone()).map_err(|error| error.to_string())?);
        Ok(Self {
            start,
            gateway,
            served: settings.clone(),
            settings,
            running,
            url_recipient,
            retry: None,
            number: 0,
            replacing: false,
            due: false,
            stopped: false,
        })
    }

    fn begin(&self, settings: &Settings) -> Result<Box<dyn RunningRest>, ApiError> {
        (self.start)(settings, self.gateway.clone())
    }

    fn serve(&mut self, server: Box<dyn RunningRest>, settings: Arc<Settings>, ctx: &mut Context<Self>) {
        self.running = Some(server);
        self.forget_retry(ctx);
        self.now_serving(settings);
        self.number += 1;
        self.attend(ctx);
    }

    fn now_serving(&mut self, settings: Arc<Settings>) {
        self.url_recipient.do_send(ApiServed(settings.restapi.api_url()));
        self.served = settings;
    }

    /// Watches the running server and restarts it if it exits.
    fn attend(&self, ctx: &mut Context<Self>) {
        let Some(running) = &self.running else { return };
        let number = self.number;
        ctx.spawn(running.ended().into_actor(self).map(move |(), act, ctx| {
            if act.number == number && act.running.take().is_some() {
                tracing::error!("REST API has failed; restarting it");
                ctx.run_later(RETRY_AFTER, Self::ensure);
            }
        }));
    }

    /// Starts a server if none is running: with the effective settings, or else with the last ones that worked.
    fn ensure(&mut self, ctx: &mut Context<Self>) {
        if self.stopped || self.replacing || self.running.is_some() {
            return;
        }
        let error = match self.begin(&self.settings) {
            Ok(server) => return self.serve(server, self.settings.clone(), ctx),
            Err(error) => error,
        };
        let Ok(server) = self.begin(&self.served) else {
            tracing::error!("REST API cannot be started: {error}; retrying in {} s", RETRY_AFTER.as_secs());
            ctx.run_later(RETRY_AFTER, Self::ensure);
            return;
        };
        self.serve(server, self.served.clone(), ctx);
        if self.in_the_way(&error) {
            // No periodic retry: each attempt would fail the health checks of load balancers.
            tracing::error!("REST API keeps its former settings: {error}; retrying at the next reload");
        } else {
            self.keep(&error, ctx);
        }
    }

    /// Whether the running server itself may occupy the new address.
    fn in_the_way(&self, error: &ApiError) -> bool {
        matches!(error, ApiError::Listen(_)) && same_port(&self.served.restapi.listen, &self.settings.restapi.listen)
    }

    fn renew_soon(&mut self, ctx: &mut Context<Self>) {
        if !std::mem::replace(&mut self.due, true) {
            ctx.notify(Renew);
        }
    }

    /// Applies the settings and rereads the files that they refer to.
    fn renew(&mut self, ctx: &mut Context<Self>) {
        if self.replacing || self.stopped {
            return;
        }
        let Some(running) = &mut self.running else { return self.ensure(ctx) };
        match running.adopt(&self.settings) {
            Ok(true) => {
                self.forget_retry(ctx);
                self.now_serving(self.settings.clone());
            }
            Ok(false) => self.replace(ctx),
            Err(error) => self.keep(&error, ctx),
        }
    }

    /// Keeps the running server and retries the settings later.
    fn keep(&mut self, error: &ApiError, ctx: &mut Context<Self>) {
        let pause = self.forget_retry(ctx).map_or(RETRY_AFTER, |pause| (pause * 2).min(RETRY_AT_LEAST));
        let url = self.served.restapi.api_url();
        tracing::error!(
            "REST API keeps its former settings: {error}; still serving {url}, retrying in {} s",
            pause.as_secs()
        );
        self.retry = Some((ctx.run_later(pause, Self::renew), pause));
    }

    /// Cancels the retry and returns its delay.
    fn forget_retry(&mut self, ctx: &mut Context<Self>) -> Option<Duration> {
        let (timer, pause) = self.retry.take()?;
        ctx.cancel_future(timer);
        Some(pause)
    }

    /// Starts the new server before stopping the old one, unless their addresses conflict.
    fn replace(&mut self, ctx: &mut Context<Self>) {
        match self.begin(&self.settings) {
            Ok(server) => {
                let old = self.running.take();
                self.serve(server, self.settings.clone(), ctx);
                if let Some(old) = old {
                    actix::spawn(old.stop());
                }
            }
            Err(error) if self.in_the_way(&error) => {
                tracing::info!("REST API is restarting to change its address: {error}");
                let Some(old) = self.running.take() else { return };
                self.replacing = true;
                ctx.spawn(old.stop().into_actor(self).map(|(), act, ctx| {
                    act.replacing = false;
                    act.ensure(ctx);
                }));
            }
            Err(error) => self.keep(&error, ctx),
        }
    }
}

impl Actor for RestServer {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.attend(ctx);
    }
}

impl Handler<SettingsChanged> for RestServer {
    type Result = ();

    fn handle(&mut self, msg: SettingsChanged, ctx: &mut Self::Context) {
        self.settings = msg.0;
        self.renew_soon(ctx);
    }
}

impl Handler<LocalReread> for RestServer {
    type Result = ();

    fn handle(&mut self, _: LocalReread, ctx: &mut Self::Context) {
        self.renew_soon(ctx);
    }
}

impl Handler<ConfirmReload> for RestServer {
    type Result = Result<(), String>;

    fn handle(&mut self, _: ConfirmReload, ctx: &mut Self::Context) -> Self::Result {
        if self.due {
            self.renew(ctx);
        }
        let is_current = self.served.membership.version == self.settings.membership.version;
        is_current.then_some(()).ok_or_else(|| "the REST API keeps its former settings".to_owned())
    }
}

impl Handler<Renew> for RestServer {
    type Result = ();

    fn handle(&mut self, _: Renew, ctx: &mut Self::Context) {
        self.due = false;
        self.forget_retry(ctx);
        self.renew(ctx);
    }
}

impl Handler<StopRest> for RestServer {
    type Result = ();

    fn handle(&mut self, msg: StopRest, _ctx: &mut Self::Context) {
        self.stopped = true;
        let running = self.running.take();
        actix::spawn(async move {
            if let Some(running) = running {
                running.stop().await;
            }
            if msg.done.send(()).is_err() {
                tracing::debug!("the REST API has stopped; no caller was waiting for that");
            }
        });
    }
}

#[cfg(test)]
#[path = "server_tests.rs"]
mod tests;
