//! The defaults of `patroni init` that a cluster from an earlier version lacks. Any value in the dynamic configuration
//! is the operator's choice.

use super::{Check, ClusterReport, Findings};
use crate::cluster::defaults::{KEEPALIVES, Protection, REGULAR_TTL, memory_sizes, ttl_on, wal_sizes};
use crate::cluster::membership::{Membership, WAL_LIMIT, wal_limit};
use crate::reports::ServerCheckup;
use serde_json::Value;

pub(super) fn examine(report: &ClusterReport<'_>, membership: &Membership, out: &mut Findings) {
    let Some(config) = report.cluster.config.as_ref() else { return };
    let lacks = |key: &str| !config.data.contains_key(key);
    let lacks_parameter =
        |name: &str| config.data.get("postgresql").and_then(|it| it.get("parameters")?.get(name)).is_none();
    let mut advise = |text: &str, options: Vec<String>, note: &str| {
        let advice = format!("Run `patronictl edit-config {}`. {note}", options.join(" "));
        out.warning(Check::Membership, None, text, &advice);
    };
    let servers = || report.members.iter().filter_map(|member| member.checkup.as_ref()).map(|checkup| &checkup.server);
    let is_unlimited = |server: &&ServerCheckup| server.settings.get(WAL_LIMIT).is_some_and(|value| value == "-1");
    if let Some(limit) = least_wal_limit(servers().filter(is_unlimited)).filter(|_| lacks_parameter(WAL_LIMIT)) {
        let options = format!("-p {WAL_LIMIT}={limit}MB -s postgresql.remove_data_directory_on_missing_wal=true");
        let note = "The limit applies to your own slots too; -1 accepts the risk.";
        advise("the WAL for an absent standby can fill the disks", vec![options], note);
    }
    let store = report.members.iter().find_map(|member| member.checkup.as_ref()?.store.as_deref()).unwrap_or_default();
    let ttl = ttl_on(store);
    let lease = (ttl < REGULAR_TTL).then_some(Protection::ShortLease);
    let wanted = lease.into_iter().chain([Protection::Failsafe, Protection::CrashRecovery]).map(|it| it.settings(ttl));
    let lacking = wanted.filter(|settings| settings.first().is_some_and(|(key, _)| lacks(key))).flatten();
    let spelled = |value: Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let options: Vec<String> = lacking.map(|(key, value)| format!("-s {key}={}", spelled(value))).collect();
    if !options.is_empty() {
        let note = "`patronictl harden` also checks that it is safe. To keep the present behaviour, set the new keys to \
                    false or 0.";
        advise("a failure blocks writes for longer than in a new cluster", options, note);
    }
    if KEEPALIVES.iter().all(|(name, _)| lacks_parameter(name)) {
        let options = KEEPALIVES.iter().map(|(name, value)| format!("-p {name}={value}")).collect();
        advise("the sessions of a lost host can keep their locks for hours", options, "0 keeps the system's default.");
    }
    // The smallest host decides, so all must have responded.
    let memory: Vec<u64> = servers().filter_map(|server| server.memory).collect();
    let is_unsized = !membership.adopted && lacks_parameter("shared_buffers");
    if let Some(least) = memory.iter().min().filter(|_| is_unsized && memory.len() == membership.servers().count()) {
        let sizes = memory_sizes(*least).into_iter().chain(least_wal_limit(servers()).into_iter().flat_map(wal_sizes));
        let options = sizes.filter(|(name, _)| lacks_parameter(name)).map(|(name, size)| format!("-p {name}={size}MB"));
        let note = format!("shared_buffers takes effect with `patronictl restart {} --rolling`.", report.name);
        advise("the memory parameters are not sized for the hosts", options.collect(), &note);
    }
}

pub(super) fn least_wal_limit<'a>(servers: impl Iterator<Item = &'a ServerCheckup>) -> Option<u64> {
    let disks = servers.flat_map(|server| &server.disks).filter(|disk| disk.holds.contains("WAL"));
    disks.map(|disk| wal_limit(disk.total, disk.free)).min()
}
