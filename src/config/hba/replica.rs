//! Compares the rules of the primary with those of a replica, for `doctor`. No login is decided here.

use super::logins::logins;
use super::relay::OTHER_ADDRESS;
use super::{Address, Login, Match, Rule, Transport, rules};
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

/// Limits the rules that one checkup evaluates.
const MAX_STEPS: usize = 500_000;
const SERVER: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

/// A rule of the primary that admits a remote application which the replica certainly rejects.
#[must_use]
pub fn primary_only_rule(primary: &str, replica: &str) -> Option<String> {
    if primary == replica {
        return None;
    }
    let files = [rules(primary).ok()?, rules(replica).ok()?];
    let mut clients = BTreeSet::from([OTHER_ADDRESS]);
    for rule in files.iter().flatten() {
        if let Address::Network(network) = &rule.address {
            clients.extend(network.borders());
        }
    }
    let mut steps_left = MAX_STEPS;
    for client in clients.into_iter().filter(|client| !client.is_loopback()) {
        let applies = |rule: &&Rule| !rule.is_for_servers() && rule.address.matches(client, SERVER) != Match::No;
        let [primary, replica] = files.each_ref().map(|rules| Vec::from_iter(rules.iter().filter(applies)));
        if primary == replica {
            continue;
        }
        let both = [primary.as_slice(), &replica].concat();
        for login in logins(both.iter().copied(), |_| None::<()>).into_iter().filter(|login| login.database.is_some()) {
            steps_left = steps_left.checked_sub(both.len())?;
            if let (Some(rule), None) = (admitting(&primary, client, login), admitting(&replica, client, login)) {
                return Some(rule.text.clone());
            }
        }
    }
    None
}

/// The first rule that may admit the login, with or without TLS.
fn admitting<'r>(rules: &[&'r Rule], client: IpAddr, login: Login<'_>) -> Option<&'r Rule> {
    let decides = |rule: &&Rule| match rule.address.matches(client, SERVER).min(rule.matches(login)) {
        Match::No => false,
        Match::Maybe => !rule.rejects(),
        Match::Yes => true,
    };
    let first = |transport| rules.iter().copied().filter(|rule| rule.transports.contains(&transport)).find(decides);
    [Transport::Tls, Transport::Plain].into_iter().filter_map(first).find(|rule| !rule.rejects())
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_certain_rejection_of_an_application_is_reported() {
        let rule = "hostssl shop all 10.0.0.0/8 md5";
        let primary = format!("host replication all all md5\nhost all all 127.0.0.1/32 md5\n{rule}");
        for (replica, is_reported) in [
            (rule, false),
            ("host all all all scram-sha-256", false),
            ("host all +readers all md5", false),
            ("host all all 11.0.0.0/8 reject\nhost all all all md5", false),
            ("host all reader all md5", true),
            ("host all all 10.0.0.0/9 md5", true),
            ("host all app all reject\nhost all all all md5", true),
        ] {
            assert_eq!(
                super::primary_only_rule(&primary, replica).as_deref(),
                is_reported.then_some(rule),
                "{replica}"
            );
        }
    }
}
