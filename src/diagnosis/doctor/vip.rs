//! The virtual IP address: one member has it, and another can take it.

use super::{Check, ClusterReport, Findings, Severity};
use crate::reports::VipCheckup;

const CHECK: Check = Check::VirtualIp;

pub(super) fn examine(report: &ClusterReport<'_>, out: &mut Findings) {
    let hosts: Vec<(&str, VipCheckup)> = report
        .members
        .iter()
        .filter_map(|member| Some((member.name(), member.checkup.as_ref()?.server.vip?)))
        .collect();
    let Some((first, VipCheckup { address, .. })) = hosts.first() else { return };
    for (name, vip) in &hosts {
        if vip.address != *address {
            let text = format!("vip.address is {}, but {address} on {first}", vip.address);
            out.warning(CHECK, Some(name), text, "Give all members the same address.");
        }
        if !vip.managed {
            let advice = "Run `systemctl enable --now patroni-vip` there.";
            out.warning(CHECK, Some(name), "`patroni vip` is not running", advice);
        }
    }
    let all_responded = report.members.iter().all(|member| member.checkup.is_some());
    if hosts.len() == 1 && report.members.len() > 1 && all_responded {
        let advice = format!("Run `patroni set-vip {address}` on the other members, or add the section vip there.");
        out.warning(CHECK, None, format!("only {first} can have {address}"), &advice);
    }
    let advice = "Read `journalctl -u patroni-vip` on the members, and stop other programs that manage the address.";
    match hosts.iter().filter(|(_, vip)| vip.held).collect::<Vec<_>>().as_slice() {
        [(name, vip)] => out.ok(CHECK, None, format!("{name} has {}", vip.address)),
        [] => {
            let severity = if all_responded { Severity::Critical } else { Severity::Unknown };
            out.add(severity, CHECK, None, format!("no member that responds has {address}"), advice);
        }
        [(one, _), (other, _), ..] => {
            out.critical(CHECK, None, format!("both {one} and {other} have the address"), advice);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::sick;
    use super::*;

    #[test]
    fn one_holder_and_one_candidate_are_healthy() {
        let problems = |hosts: &[(u8, bool, bool)]| {
            sick(|report| {
                for (member, &(last, held, managed)) in report.members.iter_mut().zip(hosts) {
                    let vip = VipCheckup { address: [10, 0, 0, last].into(), held, managed };
                    member.checkup.as_mut().unwrap().server.vip = Some(vip);
                }
            })
        };
        let (holder, candidate) = ((9, true, true), (9, false, true));
        assert!(problems(&[holder, candidate]).is_empty());
        for (hosts, severity) in [
            (&[holder, holder][..], "CRITICAL"),
            (&[candidate, candidate], "CRITICAL"),
            (&[holder], "WARNING"),
            (&[holder, (8, false, true)], "WARNING"),
            (&[holder, (9, false, false)], "WARNING"),
        ] {
            assert!(
                matches!(problems(hosts).as_slice(), [only] if only.starts_with(severity)),
                "{:?}",
                problems(hosts)
            );
        }
    }
}
