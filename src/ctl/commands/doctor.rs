//! `patronictl doctor`.

use crate::cluster::{Cluster, Member};
use crate::ctl::CtlError;
use crate::ctl::ask::{self, LOOK_TIMEOUT, TIMEOUT};
use crate::ctl::console::Console;
use crate::ctl::context::Context;
use crate::ctl::output::ReportFormat;
use crate::ctl::report_args::Doctor;
use crate::diagnosis::doctor::{
    ClusterReport, DcsReport, Listed, MemberReport, Severity, examine, no_report, report, text, worst,
};
use crate::diagnosis::probes::{self, shown_certificate};
use crate::diagnosis::response::Response;
use crate::ha::forecast::succession;
use crate::ha::site_loss::site_losses;
use crate::net::tls::{Holds, expiry};
use crate::reports::{CertificateFile, Checkup, HostCheckup};
use futures_util::future::join_all;
use std::time::Duration;

/// A busy member can miss its deadline once.
const MAX_IDLE_ROUNDS: u32 = 2;

/// Examines a cluster. The exit code is that of the worst finding, or 3 if the cluster could not be examined.
pub async fn run(context: &mut Context<'_>, args: &Doctor) -> Result<(), CtlError> {
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let started = context.clock.mono();
    let clusters = context.load_all(&name).await?;
    let mut store = context.clock.mono().since(started);
    // The first read includes the wait for a server that is down.
    if store > Duration::from_millis(250) {
        store = time_read(context, &name).await?;
    }
    if clusters.members().next().is_none() {
        // The members may be using another server, or refusing to start.
        context.store(&name)?.server_clusters(TIMEOUT).await.require_one().map_err(CtlError::message)?;
        return Err(CtlError::message(format!("{name} cluster doesn't have any members")));
    }
    // With a lost host, each of these waits for its timeout.
    let checked = check_dcs(context, &name)?;
    let (dcs, responses) =
        tokio::join!(checked, join_all(clusters.iter().map(|(_, cluster)| ask_members(context, cluster))));
    let mut examined = Vec::new();
    for ((group, cluster), responses) in clusters.iter().zip(responses) {
        let mut report =
            ClusterReport { expected: args.expect, ..gather(context, &name, cluster, responses, store, &dcs) };
        let mut remaining = RemainingDatabases::of(&mut report.members);
        while let Some(left) = remaining.count() {
            // Monitoring expects the summary in the first line.
            if context.console.is_terminal() {
                context.console.complain(&format!("Checking the databases: {left} left"));
            }
            remaining.check(context).await;
        }
        examined.push((group, examine(&report)));
    }
    let severity = worst(examined.iter().flat_map(|(_, findings)| findings));
    match args.format {
        ReportFormat::Pretty => {
            let parts: Vec<_> = examined.into_iter().map(|(group, f)| (clusters.heading(group), f)).collect();
            // Scripts read the lines of the checks that have passed too.
            let listed = if args.all || !context.console.is_terminal() { Listed::All } else { Listed::Problems };
            context.console.write(&text(&name, &parts, listed));
        }
        ReportFormat::Json => {
            let reports = examined.into_iter().map(|(group, findings)| (group, report(&name, &findings))).collect();
            context.console.line(&crate::cluster::json_text(&clusters.by_group(reports)));
        }
    }
    match severity {
        Severity::Ok => Ok(()),
        severity => Err(CtlError::Verdict(severity.code())),
    }
}

pub(super) async fn time_read(context: &mut Context<'_>, name: &str) -> Result<Duration, CtlError> {
    let started = context.clock.mono();
    context.store(name)?.load_now(context.time_limit()).await.map_err(crate::ctl::context::store_error)?;
    Ok(context.clock.mono().since(started))
}

/// Prints why the cluster could not be examined and returns the exit code.
pub fn unexamined(console: &mut Console, args: &Doctor, error: &CtlError) -> u8 {
    let name = args.cluster_name.as_deref();
    match args.format {
        ReportFormat::Pretty => console.line(&format!("UNKNOWN: {error}")),
        ReportFormat::Json => console.line(&crate::cluster::json_text(&no_report(name, &error.to_string()))),
    }
    Severity::Unknown.code()
}

pub(super) fn check_dcs(
    context: &mut Context<'_>,
    cluster: &str,
) -> Result<impl Future<Output = DcsReport> + use<>, CtlError> {
    // Only the embedded store has nodes.
    let (dcs, nodes, time_limit) = (context.store(cluster)?, context.nodes().ok(), context.time_limit());
    Ok(async move {
        let quorum = async { nodes?.quorum(TIMEOUT).await };
        let (report, quorum) = tokio::join!(probes::dcs(dcs.as_ref(), TIMEOUT, time_limit), quorum);
        DcsReport { quorum, ..report }
    })
}

/// The status, the checkup and the certificate of each member.
type Responses = (Vec<Response>, Vec<Response>, Vec<Option<CertificateFile>>);

pub(super) async fn ask_members(context: &Context<'_>, cluster: &Cluster) -> Responses {
    let members: Vec<_> = cluster.members.iter().collect();
    tokio::join!(
        ask::all(context, &members, "patroni", TIMEOUT),
        ask::all(context, &members, "doctor", LOOK_TIMEOUT),
        join_all(members.iter().map(|member| shown_certificate(member.data.api_url.as_deref(), TIMEOUT)))
    )
}

pub(super) fn gather<'c>(
    context: &Context<'_>,
    name: &'c str,
    cluster: &'c Cluster,
    (statuses, checkups, shown): Responses,
    store: Duration,
    dcs: &DcsReport,
) -> ClusterReport<'c> {
    let members: Vec<_> = cluster.members.iter().collect();
    let peers: Vec<_> = members.iter().zip(&statuses).map(|(m, response)| response.peer(m.name.as_str())).collect();
    let (global, complaints) = cluster.global();
    let member_report = |(member, ((status, checkup), shown))| MemberReport {
        shown,
        ..MemberReport::new(member, status, Some(checkup))
    };
    let voters = dcs.quorum.clone().unwrap_or_default().states();
    ClusterReport {
        succession: succession(cluster, &global, None, &peers).with_voters(cluster, &voters),
        sites: site_losses(cluster, &global, None, &peers, &voters),
        members: members.iter().copied().zip(statuses.iter().zip(&checkups).zip(shown)).map(member_report).collect(),
        name,
        cluster,
        expected: None,
        global,
        complaints,
        store,
        dcs: dcs.clone(),
        own_certificates: own_certificates(context),
        now: context.clock.wall(),
    }
}

/// An agent visits only some databases for each request, so it is asked again as long as that makes progress.
pub(super) struct RemainingDatabases<'r>(Vec<(&'r Member, Visits<'r>)>);

impl<'r> RemainingDatabases<'r> {
    pub(super) fn of(reports: &'r mut [MemberReport<'_>]) -> Self {
        let hosts = reports.iter_mut().filter_map(|it| Some((it.member, it.checkup.as_mut()?.server.host.as_mut()?)));
        Self(hosts.map(|(member, host)| (member, Visits { host, idle_rounds: 0 })).collect())
    }

    /// `None` when no further request would help.
    pub(super) fn count(&mut self) -> Option<usize> {
        self.0.retain(|(_, visits)| visits.continues());
        self.0.iter().map(|(_, visits)| visits.host.unchecked_databases).max()
    }

    pub(super) async fn check(&mut self, context: &Context<'_>) {
        let members: Vec<_> = self.0.iter().map(|(member, _)| *member).collect();
        for ((_, visits), response) in self.0.iter_mut().zip(ask::all(context, &members, "doctor", LOOK_TIMEOUT).await)
        {
            visits.update(response.read::<Checkup>().and_then(|checkup| checkup.server.host));
        }
    }
}

/// The most complete result of one member.
struct Visits<'r> {
    host: &'r mut HostCheckup,
    idle_rounds: u32,
}

impl Visits<'_> {
    fn continues(&self) -> bool {
        self.host.unchecked_databases > 0 && self.idle_rounds < MAX_IDLE_ROUNDS
    }

    fn update(&mut self, next: Option<HostCheckup>) {
        match next.filter(|next| next.unchecked_databases < self.host.unchecked_databases) {
            Some(next) => (*self.host, self.idle_rounds) = (next, 0),
            None => self.idle_rounds += 1,
        }
    }
}

/// The certificates that patronictl itself uses.
fn own_certificates(context: &Context<'_>) -> Vec<CertificateFile> {
    let file = |(setting, path): (&str, &std::path::PathBuf)| {
        let (expires, error) = match expiry(path, Holds::of_setting(setting)) {
            Ok(moment) => (Some(moment), None),
            Err(error) => (None, Some(error.to_string())),
        };
        CertificateFile { setting: setting.to_owned(), path: path.display().to_string(), expires, error }
    };
    let ctl = context.ctl();
    let files = [("ctl.certfile", &ctl.certfile), ("ctl.cacert", &ctl.cacert)];
    files.into_iter().filter_map(|(setting, path)| Some(file((setting, path.as_ref()?)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_are_checked_while_that_makes_progress() {
        let with = |unchecked_databases| HostCheckup { unchecked_databases, ..HostCheckup::default() };
        for (rounds, left) in [(&[Some(87), None, Some(1), Some(1), Some(0)][..], 0), (&[Some(1), Some(99), None], 1)] {
            let mut visits = Visits { host: &mut with(88), idle_rounds: 0 };
            for round in rounds {
                assert!(visits.continues());
                visits.update(round.map(with));
            }
            assert!(!visits.continues() && visits.host.unchecked_databases == left);
        }
    }
}
