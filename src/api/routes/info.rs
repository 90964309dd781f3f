//! Read-only endpoints: /cluster, /state, /history, /targets, /explain, /doctor and /metrics.

use super::{Call, Refusal, refusal};
use crate::api::{Facts, Reply, metrics, own_metrics};
use crate::cluster::{Cluster, ClusterView, Groups, HistoryLine};
use crate::reports::state::{ClusterState, MaskedCluster};
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;

/// Maximum wait for the DCS when the last cycle's view could be used instead.
const READ_TIMEOUT: Duration = Duration::from_millis(500);

/// The last /cluster response, reused while the cluster is unchanged.
#[derive(Default)]
pub struct Rendered {
    cluster: Mutex<Option<(Arc<Cluster>, Reply)>>,
}

/// GET /cluster: the members, from a fresh read.
pub async fn cluster(call: &Call<'_>) -> Result<Reply, Refusal> {
    let cluster = load(call).await?;
    let mut last = call.app.rendered.cluster.lock();
    last.take_if(|(rendered, _)| !Arc::ptr_eq(rendered, &cluster));
    let (_, reply) = last.get_or_insert_with(|| {
        let mut view = ClusterView::of(&cluster).to_json();
        view.insert("scope".to_owned(), json!(call.snapshot.settings.scope));
        (cluster, Reply::json(200, &view))
    });
    Ok(reply.clone())
}

/// GET /state: all that `patronictl --url` needs of the DCS, from a fresh read.
pub async fn state(call: &Call<'_>) -> Result<Reply, Refusal> {
    let (settings, cluster) = (&call.snapshot.settings, MaskedCluster::of(&*load(call).await?));
    let group = settings.citus.as_ref().map(|citus| citus.group);
    let all = if group.is_some() { call.app.gateway.load_groups().await } else { Some(Groups::new()) };
    let all = all.ok_or_else(|| refusal(503, "DCS is not accessible: the other Citus groups cannot be read"))?;
    let others = all.iter().filter(|(number, _)| Some(**number) != group);
    let groups = others.map(|(number, cluster)| (*number, MaskedCluster::of(cluster))).collect();
    Ok(Reply::json(200, &ClusterState { scope: settings.scope.clone(), group, cluster, groups }))
}

/// GET /explain: what the last cycle of this member decided, and why.
pub async fn explain(call: &Call<'_>) -> Reply {
    let Some(explanation) = call.app.gateway.explain().await else {
        return Reply::text(503, "no cycle has been decided yet, or the HA loop does not respond");
    };
    let mut out = json!({"name": call.snapshot.settings.name, "scope": call.snapshot.settings.scope});
    if let (Some(out), Ok(Value::Object(explanation))) = (out.as_object_mut(), serde_json::to_value(explanation)) {
        out.extend(explanation);
    }
    Reply::json(200, &out)
}

/// GET /doctor: this agent's local checks of its machine and server.
pub async fn doctor(call: &Call<'_>) -> Reply {
    let mut out = json!({"name": call.snapshot.settings.name, "scope": call.snapshot.settings.scope});
    let checkup = serde_json::to_value(call.app.gateway.checkup().await);
    if let (Some(out), Ok(Value::Object(checkup))) = (out.as_object_mut(), checkup) {
        out.extend(checkup);
    }
    Reply::json(200, &out)
}

/// GET /history: a list of lists.
pub async fn history(call: &Call<'_>) -> Result<Reply, Refusal> {
    let cluster = latest(call).await?;
    let lines = cluster.history.as_ref().map(|h| h.lines.as_slice()).unwrap_or_default();
    Ok(Reply::json(200, &lines.iter().map(line).collect::<Vec<_>>()))
}

/// GET /targets. After an error, Prometheus keeps the targets that it has.
pub async fn targets(call: &Call<'_>) -> Result<Reply, Refusal> {
    Ok(Reply::json(200, &crate::client_config::targets::targets(&*latest(call).await?, &call.snapshot.settings.scope)))
}

/// GET /metrics.
pub fn metrics(call: &Call<'_>, facts: &Facts) -> Reply {
    let page = metrics::render(facts)
        + &metrics::render_certificate(facts, call.app.tls.borrow().expiry())
        + &metrics::render_backups(facts, call.app.gateway.clock().wall())
        + &metrics::render_findings(facts, &call.app.ui.last_findings())
        + &own_metrics::render();
    Reply { content_type: Some("text/plain"), ..Reply::text(200, page) }
}

/// Reads the DCS.
pub async fn load(call: &Call<'_>) -> Result<Arc<Cluster>, Refusal> {
    call.app.gateway.load_cluster().await.map_err(|e| Box::new(Reply::store_failed(&e)))
}

/// Reads the DCS, so that a client sees its own writes. If the DCS is slow or unreachable, returns the last cycle's
/// view while that is valid.
pub async fn latest(call: &Call<'_>) -> Result<Arc<Cluster>, Refusal> {
    let Some(known) = Facts::new(Arc::clone(&call.snapshot), None, call.now()).cluster else { return load(call).await };
    let read = tokio::time::timeout(READ_TIMEOUT, call.app.gateway.load_cluster()).await;
    Ok(read.ok().and_then(Result::ok).unwrap_or(known))
}

fn line(line: &HistoryLine) -> Value {
    let mut out = vec![json!(line.timeline), json!(line.lsn), json!(line.reason)];
    if let Some(timestamp) = &line.timestamp {
        out.push(json!(timestamp));
        if let Some(leader) = &line.new_leader {
            out.push(json!(leader));
        }
    }
    Value::Array(out)
}
