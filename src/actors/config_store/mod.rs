//! The config store: owns the configuration layers and notifies subscribers when the effective settings change.

mod layers;

use super::messages::{LocalReread, SettingsChanged, Ticket};
use crate::config::Settings;
use crate::config::keys::dynamic::SHORT_LEASES;
use actix::{Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, Message, Recipient};
use serde_json::{Map, Value};
use std::collections::VecDeque;
use std::sync::Arc;
use tokio::sync::oneshot;

/// The configuration layers. Errors are log messages; after an error the previous state remains in effect.
pub trait ConfigSource: Send {
    /// Rereads the local layers. Returns whether anything changed.
    ///
    /// # Errors
    /// The layers cannot be read or are invalid.
    fn reload(&mut self) -> Result<bool, String>;

    /// Applies a dynamic configuration. Returns whether anything changed.
    ///
    /// # Errors
    /// The resulting settings are invalid.
    fn set_dynamic(&mut self, data: &Map<String, Value>) -> Result<bool, String>;

    /// Writes the cache file of the dynamic configuration. Returns `false` if there is no data directory.
    ///
    /// # Errors
    /// The file cannot be written.
    fn save_cache(&mut self) -> Result<bool, String>;

    /// Sets a site that was found at startup.
    fn set_site(&mut self, _site: String) {}

    /// The effective settings.
    fn settings(&self) -> Arc<Settings>;

    /// The effective dynamic configuration.
    fn dynamic(&self) -> Arc<Map<String, Value>>;
}

/// Applies a dynamic configuration. Sent by the coordinator when a cycle reads a new one.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct ApplyDynamic {
    pub ticket: Ticket,
    /// The value of the `config` key.
    pub data: Map<String, Value>,
    pub conditions: Conditions,
    pub reply: Recipient<DynamicApplied>,
}

/// The state of the cluster on which some settings depend.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Conditions {
    /// The reason why `short_leases` cannot be enabled, if any.
    pub against_short_leases: Option<String>,
    pub strictness: Strictness,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Strictness {
    /// See [`crate::cluster::Cluster::is_strict_by_default`].
    pub is_default: bool,
    /// See [`crate::cluster::Cluster::commits_alone`].
    pub is_suspended: bool,
}

/// The effective configuration after [`ApplyDynamic`], whether or not that succeeded.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct DynamicApplied {
    pub ticket: Ticket,
    pub settings: Arc<Settings>,
    pub dynamic: Arc<Map<String, Value>>,
}

/// Applies the dynamic configuration that a bootstrap has restored, before the DCS has one.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Inherit {
    pub data: Map<String, Value>,
    /// Gets the settings that are then in effect.
    pub done: oneshot::Sender<Arc<Settings>>,
}

/// Rereads the local configuration (SIGHUP, POST /reload).
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct ReloadLocal;

/// The data directory exists, so the cache file can be written. Sent by the coordinator after each such cycle.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct DataDirExists;

/// Completes when all previously queued work is done.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub struct Flush(pub oneshot::Sender<()>);

/// The recipients of configuration changes.
#[derive(Clone, Default, Message)]
#[rtype(result = "()")]
pub struct Subscribers {
    /// Notified of every change.
    pub all: Vec<Recipient<SettingsChanged>>,
    /// Notified only of changes to the local layers. The sender of [`ApplyDynamic`] gets a reply instead.
    pub local_only: Vec<Recipient<SettingsChanged>>,
    /// Notified after every reread of the local layers, even if it failed or changed nothing.
    pub reread: Vec<Recipient<LocalReread>>,
    /// Gets the reply to an [`Inherit`], because it writes that configuration to the DCS.
    pub heir: Option<Recipient<DynamicApplied>>,
}

pub struct ConfigStore {
    /// `None` while a blocking task reads or writes the files.
    source: Option<Box<dyn ConfigSource>>,
    waiting: VecDeque<Work>,
    subscribers: Subscribers,
    unsaved: bool,
    /// All members support short leases.
    short_leases: bool,
    strictness: Strictness,
}

enum Work {
    Reload,
    Save,
    Apply(ApplyDynamic),
    Inherit(Inherit),
    Flush(Flush),
}

impl ConfigStore {
    /// `unsaved`: the cache file does not hold the effective dynamic configuration.
    #[must_use]
    pub fn new(source: Box<dyn ConfigSource>, unsaved: bool) -> Self {
        Self {
            source: Some(source),
            waiting: VecDeque::new(),
            subscribers: Subscribers::default(),
            unsaved,
            short_leases: false,
            strictness: Strictness::default(),
        }
    }

    fn in_force(&self, source: &dyn ConfigSource) -> Arc<Settings> {
        let settings = source.settings();
        let global = settings.global.shortened().filter(|_| self.short_leases);
        let global = global.unwrap_or_else(|| settings.global.clone());
        let mut global = if self.strictness.is_default { global.with_strict_defaults() } else { global };
        global.synchronous_mode_strict &= !self.strictness.is_suspended;
        if global == settings.global { settings } else { Arc::new(Settings { global, ..Settings::clone(&settings) }) }
    }

    fn work(&mut self, work: Work, ctx: &mut Context<Self>) {
        self.waiting.push_back(work);
        self.next(ctx);
    }

    /// Processes the queued work in order.
    fn next(&mut self, ctx: &mut Context<Self>) {
        while let Some(mut source) = self.source.take() {
            match self.waiting.pop_front() {
                None => {
                    self.source = Some(source);
                    return;
                }
                Some(Work::Apply(message)) => {
                    self.apply(source.as_mut(), message);
                    self.source = Some(source);
                }
                Some(Work::Inherit(message)) => {
                    self.inherit(source.as_mut(), message);
                    self.source = Some(source);
                }
                Some(Work::Reload) => {
                    aside(source, |source| source.reload(), Self::reloaded, ctx);
                    return;
                }
                Some(Work::Flush(Flush(done))) => {
                    // The caller may have timed out.
                    let _ = done.send(());
                    self.source = Some(source);
                }
                Some(Work::Save) if !self.unsaved => self.source = Some(source),
                Some(Work::Save) => {
                    self.unsaved = false;
                    aside(source, |source| source.save_cache(), Self::saved, ctx);
                    return;
                }
            }
        }
    }

    fn apply(&mut self, source: &mut dyn ConfigSource, message: ApplyDynamic) {
        let changed = source.set_dynamic(&message.data).unwrap_or_else(|error| {
            tracing::error!(target: "patroni.config", "Exception when setting dynamic_configuration: {error}");
            false
        });
        self.unsaved |= changed;
        let Conditions { against_short_leases, strictness } = message.conditions;
        let strictness_has_changed = self.set_strictness(source, strictness);
        let wanted = source.settings().global.short_leases.is_some();
        let short_leases = wanted && against_short_leases.is_none();
        let switched = std::mem::replace(&mut self.short_leases, short_leases) != short_leases;
        let settings = self.in_force(source);
        let ttl = settings.global.ttl.as_secs();
        match against_short_leases {
            Some(reason) if wanted => tracing::info!("Short leases are not in force, ttl is {ttl}: {reason}"),
            None if wanted && switched => tracing::info!("Short leases are in force, ttl is {ttl}"),
            _ => {}
        }
        let dynamic = source.dynamic();
        message.reply.do_send(DynamicApplied { ticket: message.ticket, settings: settings.clone(), dynamic });
        if changed || switched || strictness_has_changed {
            tell(&self.subscribers.all, &settings);
        }
    }

    fn inherit(&mut self, source: &mut dyn ConfigSource, Inherit { data, done }: Inherit) {
        let Some(reply) = self.subscribers.heir.clone() else { return };
        let against_short_leases =
            data.contains_key(SHORT_LEASES).then(|| "the cluster is not initialized yet".to_owned());
        let conditions = Conditions { against_short_leases, strictness: self.strictness };
        // No cycle waits for this ticket.
        self.apply(source, ApplyDynamic { ticket: Ticket { cycle: u64::MAX, index: 0 }, data, conditions, reply });
        // The job may have been cancelled.
        let _ = done.send(self.in_force(source));
    }

    /// Returns whether that changes the settings.
    fn set_strictness(&mut self, source: &dyn ConfigSource, strictness: Strictness) -> bool {
        let before = self.in_force(source);
        let was_suspended = std::mem::replace(&mut self.strictness, strictness).is_suspended;
        let after = self.in_force(source);
        match (before.global.synchronous_mode_strict, after.global.synchronous_mode_strict) {
            (true, false) if strictness.is_suspended => {
                tracing::warn!(
                    "Strict synchronous mode is off until a standby streams, as --commit-alone has requested"
                )
            }
            (false, true) if was_suspended => tracing::info!("Strict synchronous mode is on again"),
            (false, true) => tracing::info!("Strict synchronous mode is on: three servers can confirm commits"),
            (true, false) => {
                tracing::info!("Strict synchronous mode is off: fewer than three servers can confirm commits")
            }
            _ => {}
        }
        before.global != after.global
    }

    fn reloaded(&mut self, source: &dyn ConfigSource, result: Result<bool, String>) {
        match result {
            Ok(true) => {
                let settings = self.in_force(source);
                tell(&self.subscribers.all, &settings);
                tell(&self.subscribers.local_only, &settings);
            }
            Ok(false) => {}
            Err(error) => {
                tracing::error!(target: "patroni.config", "Exception when reloading local configuration: {error}");
            }
        }
        for subscriber in &self.subscribers.reread {
            subscriber.do_send(LocalReread);
        }
    }

    /// An unwritten cache file is retried after a later cycle.
    fn saved(&mut self, _source: &dyn ConfigSource, result: Result<bool, String>) {
        match result {
            Ok(written) => self.unsaved |= !written,
            Err(error) => {
                self.unsaved = true;
                tracing::error!(target: "patroni.config", "Exception when saving file: {error}");
            }
        }
    }
}

/// Runs file I/O in a blocking task, so that a hung disk blocks nothing else.
fn aside(
    mut source: Box<dyn ConfigSource>,
    work: fn(&mut dyn ConfigSource) -> Result<bool, String>,
    then: fn(&mut ConfigStore, &dyn ConfigSource, Result<bool, String>),
    ctx: &mut Context<ConfigStore>,
) {
    let working = tokio::task::spawn_blocking(move || {
        let result = work(source.as_mut());
        (source, result)
    });
    let working = actix::fut::wrap_future::<_, ConfigStore>(working);
    ctx.spawn(working.map(move |ended, act, ctx| match ended {
        Ok((source, result)) => {
            then(act, source.as_ref(), result);
            act.source = Some(source);
            act.next(ctx);
        }
        Err(error) => {
            tracing::error!("the task that reads and writes the configuration has failed: {error}");
            ctx.stop();
        }
    }));
}

fn tell(subscribers: &[Recipient<SettingsChanged>], settings: &Arc<Settings>) {
    for subscriber in subscribers {
        subscriber.do_send(SettingsChanged(settings.clone()));
    }
}

impl Actor for ConfigStore {
    type Context = Context<Self>;
}

impl Handler<ApplyDynamic> for ConfigStore {
    type Result = ();

    fn handle(&mut self, msg: ApplyDynamic, ctx: &mut Self::Context) {
        self.work(Work::Apply(msg), ctx);
    }
}

impl Handler<Inherit> for ConfigStore {
    type Result = ();

    fn handle(&mut self, msg: Inherit, ctx: &mut Self::Context) {
        self.work(Work::Inherit(msg), ctx);
    }
}

impl Handler<ReloadLocal> for ConfigStore {
    type Result = ();

    fn handle(&mut self, _msg: ReloadLocal, ctx: &mut Self::Context) {
        if !self.waiting.iter().any(|w| matches!(w, Work::Reload)) {
            self.work(Work::Reload, ctx);
        }
    }
}

impl Handler<DataDirExists> for ConfigStore {
    type Result = ();

    fn handle(&mut self, _msg: DataDirExists, ctx: &mut Self::Context) {
        // Whether there is anything to save is known only after the queued work is done.
        if !matches!(self.waiting.back(), Some(Work::Save)) {
            self.work(Work::Save, ctx);
        }
    }
}

impl Handler<Flush> for ConfigStore {
    type Result = ();

    fn handle(&mut self, msg: Flush, ctx: &mut Self::Context) {
        self.work(Work::Flush(msg), ctx);
    }
}

impl Handler<Subscribers> for ConfigStore {
    type Result = ();

    fn handle(&mut self, msg: Subscribers, _ctx: &mut Self::Context) {
        self.subscribers = msg;
    }
}

#[cfg(test)]
mod tests;
