//! Checks whether each member would start again, and would post to the webhook as the leader.

use super::{Check, ClusterReport, Findings};
use crate::reports::host::StartupCheckup;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let servers = || report.members.iter().filter_map(|it| Some((it.name(), &it.checkup.as_ref()?.server)));
    let with_webhook = servers().find(|(_, server)| server.has_webhook == Some(true));
    for (name, server) in servers() {
        startup(Some(name), &server.startup, out);
        if let (Some((other, _)), Some(false)) = (with_webhook, server.has_webhook) {
            let advice = format!(
                "Copy the section webhook from the file of {other}, and run `patronictl reload {}`.",
                report.name
            );
            let text = "it has no webhook, so nothing is posted while it is the leader";
            out.warning(Check::Webhook, Some(name), text, &advice);
        }
    }
}

fn startup(name: Option<&str>, found: &StartupCheckup, out: &mut Findings) {
    if let Some(error) = &found.config_error {
        let text = format!("its agent can neither reload nor start again: {error}");
        let advice = "Correct the file. `patroni --validate-config -i FILE` on that host shows the error.";
        out.warning(Check::Configuration, name, text, advice);
    }
    if !found.missing_programs.is_empty() {
        let text = format!("PostgreSQL cannot start without these programs: {}", found.missing_programs.join(", "));
        let advice = "Install the server's package again, or correct postgresql.bin_dir.";
        out.critical(Check::Packages, name, text, advice);
    }
    for (method, program) in &found.missing_methods {
        let text = format!("the replica creation method {method} cannot copy this member: {program} does not exist");
        let advice = "Install the program, or replace the method with basebackup in create_replica_methods. \
            `patronictl reinit` deletes the data even if no method works.";
        out.warning(Check::Configuration, name, text, advice);
    }
    if let Some(package) = &found.removable_package {
        let text = format!("apt autoremove will delete {package} as soon as no other package depends on it");
        out.warning(Check::Packages, name, text, &format!("Run `sudo apt-mark manual {package}` there."));
    }
    if let Some(unit) = &found.disabled_unit {
        let text = format!("{unit} is disabled, so the agent does not start after a reboot");
        out.warning(Check::Unit, name, text, &format!("Run `sudo systemctl enable {unit}` there."));
    }
    if let Some((unit, line)) = &found.unawaited_mounts {
        let text = format!("{unit} does not wait for the file systems of the data: a late one can cause a new copy");
        let advice = format!("Run `sudo systemctl edit {unit}` there, and add the lines `[Unit]` and `{line}`.");
        out.warning(Check::Unit, name, text, &advice);
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{server, sick};
    use super::*;

    #[test]
    fn what_prevents_a_start_is_reported() {
        let some = || Some("x".to_owned());
        let startup = StartupCheckup {
            config_error: some(),
            missing_programs: Vec::from_iter(some()),
            disabled_unit: some(),
            removable_package: some(),
            unawaited_mounts: some().zip(some()),
            ..StartupCheckup::default()
        };
        let found = sick(|report| server(report, 1).startup = startup);
        let heads = Vec::from_iter(found.iter().filter_map(|line| line.split(" b:").next()));
        assert_eq!(
            heads,
            ["CRITICAL packages", "WARNING configuration", "WARNING packages", "WARNING unit", "WARNING unit"]
        );
    }

    #[test]
    fn a_method_without_its_program_is_a_warning() {
        let found = sick(|report| server(report, 1).startup.missing_methods = vec![("own".into(), "/own".into())]);
        let text = "the replica creation method own cannot copy this member: /own does not exist";
        assert_eq!(found, [format!("WARNING configuration b: {text}")]);
    }

    #[test]
    fn a_webhook_is_missed_only_if_another_member_has_one() {
        for (a, b, count) in [(true, Some(false), 1), (true, Some(true), 0), (true, None, 0), (false, Some(false), 0)] {
            let found = sick(|report| (server(report, 0).has_webhook, server(report, 1).has_webhook) = (Some(a), b));
            assert!(found.len() == count && found.iter().all(|it| it.starts_with("WARNING webhook b")), "{found:?}");
        }
    }
}
