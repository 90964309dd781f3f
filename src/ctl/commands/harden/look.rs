//! Asks the members for what the plan of `harden` needs.

use crate::cluster::{Cluster, Member};
use crate::ctl::CtlError;
use crate::ctl::ask::{self, LOOK_TIMEOUT, TIMEOUT};
use crate::ctl::context::{Context, store_error};
use crate::dcs::Dcs;
use crate::diagnosis::doctor::MemberReport;
use crate::diagnosis::harden::Survey;
use crate::diagnosis::response::Response;
use crate::ha::forecast::{Succession, succession};
use crate::reports::{MemberProbe, Receipts};
use futures_util::future::join_all;
use hyper::Method;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Longer than the agent's own limits.
const PROBE_TIMEOUT: Duration = Duration::from_secs(20);

/// A cluster, or one Citus group.
pub struct Subject<'a> {
    pub name: &'a str,
    pub store: Arc<dyn Dcs>,
}

/// The responses from which a [`Survey`] borrows.
pub struct Look {
    pub cluster: Arc<Cluster>,
    responses: Vec<(Response, Response)>,
    probes: BTreeMap<String, Result<Vec<MemberProbe>, String>>,
    receipts: Result<Receipts, String>,
}

impl Look {
    /// Only reads the DCS.
    pub async fn at_store(context: &Context<'_>, subject: &Subject<'_>) -> Result<Self, CtlError> {
        let cluster = subject.store.load_now(context.time_limit()).await.map_err(store_error)?;
        Ok(Self { cluster, responses: Vec::new(), probes: BTreeMap::new(), receipts: Err("it was not asked".into()) })
    }

    pub async fn take(context: &Context<'_>, subject: &Subject<'_>, with_probes: bool) -> Result<Self, CtlError> {
        let cluster = Self::at_store(context, subject).await?.cluster;
        let members: Vec<&Member> = cluster.members.iter().collect();
        let probed = members.iter().filter(|member| with_probes && !member.runs_python());
        let probes = probed.map(async |it| (it.name.to_string(), probe(context, subject, it, "members").await));
        let (checkups, probes, receipts) = tokio::join!(
            ask::all(context, &members, "doctor", LOOK_TIMEOUT),
            join_all(probes),
            test_standbys(context, subject, &cluster)
        );
        let responses = ask::all(context, &members, "patroni", TIMEOUT).await.into_iter().zip(checkups).collect();
        Ok(Self { responses, probes: probes.into_iter().collect(), receipts, cluster })
    }

    pub fn survey(&self) -> Survey<'_> {
        let members = self.cluster.members.iter().zip(&self.responses);
        let members = members.map(|(member, (status, checkup))| MemberReport::new(member, status, Some(checkup)));
        let (probes, receipts) = (self.probes.clone(), self.receipts.clone());
        Survey { cluster: &self.cluster, members: members.collect(), probes, receipts }
    }

    pub fn succession(&self) -> Succession {
        let members = self.cluster.members.iter().zip(&self.responses);
        let peers: Vec<_> = members.map(|(member, (status, _))| status.peer(member.name.as_str())).collect();
        succession(&self.cluster, &self.cluster.global().0, None, &peers)
    }
}

/// Asks only the leader, so members that do not respond cannot delay it.
pub async fn test_standbys(
    context: &Context<'_>,
    subject: &Subject<'_>,
    cluster: &Cluster,
) -> Result<Receipts, String> {
    let leader = cluster.leader_member().filter(|it| it.is_primary() && !it.runs_python());
    probe(context, subject, leader.ok_or("it is not a primary")?, "standbys").await
}

/// POST /probe responds under the key of the request.
async fn probe<T: DeserializeOwned>(
    context: &Context<'_>,
    subject: &Subject<'_>,
    member: &Member,
    what: &str,
) -> Result<T, String> {
    let body = json!({what: true});
    let response = context.call_only(subject.name, member, Method::POST, "probe", Some(&body), PROBE_TIMEOUT).await;
    let response = response.map_err(|error| error.to_string())?;
    let found = serde_json::from_slice::<BTreeMap<String, T>>(&response.body).ok();
    let text = if response.status == 503 { format!(" ({})", response.text()) } else { String::new() };
    found.and_then(|mut it| it.remove(what)).ok_or_else(|| format!("status code {}{text}", response.status))
}
