//! The member's site, from a label of its node.

use super::caller::Caller;
use super::exchange::Request;
use super::objects::Object;
use super::options::{KIND, Options};
use super::segment;
use crate::clock::Clock;
use crate::config::Settings;
use crate::dcs::DcsError;
use crate::dcs::failover::{Effect, Retries};

/// The value of `kubernetes.site_label` on the member's pod or node. `None` if that key is not set, or `site` is.
///
/// # Errors
/// `Refused` if the label is missing or may not be read. After another error, the call can be repeated.
pub async fn site(settings: &Settings, clock: &Clock) -> Result<Option<String>, DcsError> {
    if settings.site.is_some() || settings.store.name() != KIND.section {
        return Ok(None);
    }
    let options = Options::of(&settings.store);
    let Some(label) = options.site_label.clone() else { return Ok(None) };
    let (name, time_limit) = (&settings.name, settings.global.retry_timeout);
    // Members may list pods, but not get them.
    let selector = segment(&format!("metadata.name={name}"));
    let path = format!("/api/v1/namespaces/{}/pods?fieldSelector={selector}", segment(&options.namespace));
    let caller = Caller::new(options, clock.clone());
    let mut pods = caller.list(&path, Retries::UntilTimeout, time_limit).await?.items.into_iter();
    let pod = pods.find(|pod| pod.metadata.name == *name);
    let pod = pod.ok_or_else(|| DcsError::Refused(format!("there is no pod {name}")))?;
    let value = |object: &Object| object.metadata.labels.get(&label).filter(|value| !value.is_empty()).cloned();
    if let Some(site) = value(&pod) {
        return Ok(Some(site));
    }
    let node = pod.spec.node_name.ok_or_else(|| DcsError::Refused(format!("the pod {name} has no node")))?;
    let request = || Request::get(format!("/api/v1/nodes/{}", segment(&node)));
    let response = caller.ask(Effect::Read, Retries::UntilTimeout, time_limit, &[], &request).await?;
    let found = if response.code == 404 { None } else { value(&response.read()?) };
    found.map(Some).ok_or_else(|| DcsError::Refused(format!("the node {node} has no label {label}")))
}
