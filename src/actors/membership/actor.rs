//! The membership actor: reports the state of the membership directory, and runs the tasks that the rules ask for.

use super::host::{Host, HostError};
use crate::actors::messages::{Execute, Executed, HostReported};
use crate::actors::tasks::Tasks;
use crate::clock::Clock;
use crate::cluster::membership::Membership;
use crate::ha::{Command, Outcome};
use crate::membership::State;
use crate::postgres::provision::password::Commit;
use crate::reports::host::{HostReport, HostTask, HostWork};
use actix::{Actor, AsyncContext, Context, Handler, Recipient, WrapFuture};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

const RETRY: Duration = Duration::from_secs(2);
/// The interval between reads of the operator's certificate.
const REREAD: Duration = Duration::from_secs(60);

pub struct MembershipActor<H> {
    worker: Rc<Worker<H>>,
    tasks: Tasks<HostTask, Option<Membership>>,
}

struct Worker<H> {
    host: H,
    clock: Clock,
    listener: Recipient<HostReported>,
    report: RefCell<HostReport>,
    applied: Cell<u64>,
    /// Members whose WAL senders are terminated after the next successful reload.
    removed: RefCell<BTreeSet<String>>,
    /// An error is logged once.
    last_error: RefCell<String>,
}

impl<H: Host> MembershipActor<H> {
    /// `listener` gets a report when it has changed, and after each task.
    pub fn new(host: H, clock: Clock, listener: Recipient<HostReported>) -> Self {
        let tasks = Tasks::new(clock.clone(), RETRY);
        let (report, applied, removed, last_error) = Default::default();
        Self { worker: Rc::new(Worker { host, clock, listener, report, applied, removed, last_error }), tasks }
    }
}

impl<H: Host> Actor for MembershipActor<H> {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        let worker = Rc::clone(&self.worker);
        ctx.spawn(async move { worker.follow_files().await }.into_actor(self));
    }
}

impl<H: Host> Handler<Execute> for MembershipActor<H> {
    type Result = ();

    fn handle(&mut self, message: Execute, _: &mut Self::Context) {
        let (worker, waker) = (Rc::clone(&self.worker), Rc::clone(&self.worker));
        let run = async move |task, _| worker.run(task).await.inspect_err(|error| worker.log(error));
        let outcome = match message.command {
            Command::RunHostTask(task) => Outcome::HostTask(self.tasks.request(*task, run, move || waker.publish())),
            other => Outcome::Failed(format!("not a command for the membership actor: {other:?}")),
        };
        message.reply.do_send(Executed { ticket: message.ticket, outcome });
    }
}

impl<H: Host> Worker<H> {
    /// Makes the first report. Only the operator's certificate can change without a task.
    async fn follow_files(&self) {
        loop {
            let pause = match self.host.read(|state: State| state.report()).await {
                Ok(report) => {
                    if self.report.replace(report.clone()) != report {
                        self.publish();
                    }
                    if report.own_certificate.is_none() {
                        return;
                    }
                    REREAD
                }
                Err(error) => {
                    self.log(&error);
                    RETRY
                }
            };
            tokio::time::sleep(pause).await;
        }
    }

    fn publish(&self) {
        let report = HostReport { applied: self.applied.get(), ..self.report.borrow().clone() };
        self.listener.do_send(HostReported(Box::new(report)));
    }

    fn log(&self, error: &HostError) {
        let text = error.to_string();
        if self.last_error.replace(text.clone()) != text {
            tracing::error!("Membership: {text}");
        }
    }

    async fn run(&self, HostTask { membership, work }: HostTask) -> Result<Option<Membership>, HostError> {
        let (host, now) = (&self.host, self.clock.wall());
        match work {
            HostWork::Restore => {
                let revision = membership.revision;
                return host.read(move |state: State| Ok(Some(Membership { revision, ..state.membership }))).await;
            }
            HostWork::BeginRotation(what) => {
                return host.read(move |state: State| state.begin_rotation(&membership, what, now).map(Some)).await;
            }
            HostWork::Issue(orders) => {
                let names: Vec<&str> = orders.iter().map(|order| order.member.as_str()).collect();
                tracing::info!("Issuing certificates for {}", names.join(", "));
                return host.read(move |state: State| state.issue_all(&membership, &orders, now).map(Some)).await;
            }
            HostWork::Apply => self.apply(membership).await?,
            // In strict mode the only server would wait for a standby, and none can join during a rotation.
            HostWork::SetPassword if membership.servers().count() == 1 => host.set_password(Commit::Local).await?,
            HostWork::SetPassword => host.set_password(Commit::Synchronous).await?,
            HostWork::RemoveVote(address) => host.remove_vote(&address).await?,
            HostWork::Erase => {
                host.erase_backup_secrets().await?;
                host.update(|state: State| state.erased()).await?;
            }
            HostWork::Leave => {
                if let Err(error) = host.erase_backup_secrets().await {
                    tracing::warn!("{error}");
                }
                host.update(|state: State| state.erased()).await?;
                tracing::warn!("This member was removed from the cluster: stopping");
                host.stop();
            }
        }
        Ok(None)
    }

    async fn apply(&self, membership: Membership) -> Result<(), HostError> {
        let (host, version, now) = (&self.host, membership.version, self.clock.wall());
        let before = host.read(|state: State| Ok(state.membership)).await?;
        // The cycle that asked for this may have had an older report.
        if before.version > version {
            self.report.replace(host.read(|state: State| state.report()).await?);
            return Ok(());
        }
        let removed = before.members.into_keys().filter(|name| !membership.members.contains_key(name));
        self.removed.borrow_mut().extend(removed);
        self.applied.set(0);
        host.update(move |state: State| state.follow(&membership, now)).await?;
        self.report.replace(host.read(|state: State| state.report()).await?);
        host.reload(version).await?;
        // The server of a member whose agent is dead may still stream, and its slot could not be dropped.
        for name in self.removed.take() {
            if let Err(error) = host.end_replication(&name).await {
                tracing::warn!("The replication connections of {name} were not terminated: {error}");
            }
        }
        self.applied.set(version);
        self.last_error.take();
        Ok(())
    }
}
