//! The cycles of a witness. They have one stage, and need neither a lease nor a server.

use crate::actors::dcs_session;
use crate::actors::messages::{Execute, Executed, HostReported, Ticket};
use crate::actors::rest::snapshot_publisher::nothing_known;
use crate::clock::Clock;
use crate::cluster::Cluster;
use crate::config::DynamicConfig;
use crate::dcs::Dcs;
use crate::ha::{self, Command, CycleResult, Me, Memory, Outcome, Round, View, WatchdogReport};
use crate::reports::host::HostReport;
use actix::{Actor, Context, Handler, Recipient};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

const TIME_LIMIT: Duration = Duration::from_secs(10);
/// The longest time between two reads, in case the watch misses a change.
const READ_EVERY: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(1);
const MIN_GAP: Duration = Duration::from_millis(20);

/// Receives the messages that the coordinator gets in an agent.
struct Inbox {
    reports: watch::Sender<Option<Box<HostReport>>>,
    outcomes: mpsc::UnboundedSender<Outcome>,
}

impl Actor for Inbox {
    type Context = Context<Self>;
}

impl Handler<HostReported> for Inbox {
    type Result = ();

    fn handle(&mut self, message: HostReported, _: &mut Self::Context) {
        self.reports.send_replace(Some(message.0));
    }
}

impl Handler<Executed> for Inbox {
    type Result = ();

    fn handle(&mut self, message: Executed, _: &mut Self::Context) {
        if self.outcomes.send(message.outcome).is_err() {
            tracing::debug!("the witness has stopped");
        }
    }
}

/// Runs cycles until it is dropped. `start` starts the membership actor.
pub(super) async fn run(
    dcs: &dyn Dcs,
    clock: &Clock,
    start: impl FnOnce(Recipient<HostReported>) -> Recipient<Execute>,
) {
    let ((reports, mut report), (outcomes, mut outcome)) = (watch::channel(None), mpsc::unbounded_channel());
    let inbox = Inbox { reports, outcomes }.start();
    let actor = start(inbox.clone().recipient());
    let mut execute = async |command: Command| {
        if !matches!(command, Command::RunHostTask(_)) {
            return dcs_session::execute(dcs, command, TIME_LIMIT).await;
        }
        let (ticket, reply) = (Ticket { cycle: 0, index: 0 }, inbox.clone().recipient());
        actor.do_send(Execute { ticket, command, time_limit: TIME_LIMIT, reply });
        let response = tokio::time::timeout(TIME_LIMIT, outcome.recv()).await.ok().flatten();
        response.unwrap_or_else(|| Outcome::Failed("timed out".to_owned()))
    };
    let mut memory = Memory::default();
    loop {
        let host = report.borrow_and_update().clone();
        // The DCS client logs its errors.
        let Ok(cluster) = dcs.load_now(TIME_LIMIT).await else {
            sleep(RETRY).await;
            continue;
        };
        let finish = decide(view(cluster, host, memory, clock), &mut execute).await;
        crate::actors::coordinator::log_lines(&finish.log);
        memory = finish.memory;
        sleep(MIN_GAP).await;
        tokio::select! {
            () = sleep(finish.wake_in.unwrap_or(READ_EVERY)) => {}
            () = dcs.changed() => {}
            Ok(()) = report.changed() => {}
        }
    }
}

async fn decide(mut view: View, execute: &mut impl AsyncFnMut(Command) -> Outcome) -> Box<CycleResult> {
    loop {
        let commands = match ha::decide_as_witness(&view) {
            Round::Need { commands, .. } => commands,
            Round::Done(finish) => return finish,
        };
        for command in commands {
            let outcome = execute(command.clone()).await;
            view.done.push((command, outcome));
        }
    }
}

fn view(cluster: Arc<Cluster>, host: Option<Box<HostReport>>, memory: Memory, clock: &Clock) -> View {
    View {
        cycle: 0,
        now: clock.mono(),
        wall: clock.wall(),
        me: Me { name: host.as_ref().map(|host| host.name.clone()).unwrap_or_default(), ..Me::default() },
        global: DynamicConfig::default(),
        cluster: Ok(cluster),
        server: nothing_known(clock.mono()),
        status: None,
        watchdog: WatchdogReport::default(),
        host,
        requests: Vec::new(),
        stopping: false,
        caller: None,
        memory,
        done: Vec::new(),
    }
}
