//! Checks the invariants that involve several nodes.

use crate::ha::invariant::{Invariant, Violation};
use crate::types::{Lsn, Mono};

/// One node at one moment, seen from outside.
#[derive(Clone, Debug)]
pub struct NodeObservation {
    pub name: String,
    pub writable: bool,
    /// When the node believes that its lease expires.
    pub lease_until: Option<Mono>,
    pub position: Lsn,
}

/// Checks the nodes at `now`. `released_at` is the position of the last graceful release, if there has been no leader
/// since.
#[must_use]
pub fn check_nodes(nodes: &[NodeObservation], now: Mono, released_at: Option<Lsn>) -> Vec<Violation> {
    let leads = |n: &&NodeObservation| n.writable && n.lease_until.is_some_and(|until| until > now);
    let leading: Vec<&NodeObservation> = nodes.iter().filter(leads).collect();
    let mut violations = Vec::new();
    if leading.len() > 1 {
        let names: Vec<&str> = leading.iter().map(|n| n.name.as_str()).collect();
        violations.push(Violation { invariant: Invariant::OneWritablePrimary, detail: names.join(", ") });
    }
    for node in leading {
        if let Some(released) = released_at.filter(|lsn| node.position < *lsn) {
            let detail = format!("{} leads at {} after a release at {released}", node.name, node.position);
            violations.push(Violation { invariant: Invariant::NoLossOnSwitchover, detail });
        }
    }
    violations
}

mod tests {
    use super::*;
    use std::time::Duration;

    fn node(name: &str, writable: bool, until: u64, position: u64) -> NodeObservation {
        NodeObservation {
            name: name.to_owned(),
            writable,
            lease_until: Some(Mono(Duration::from_secs(until))),
            position: Lsn(position),
        }
    }

    #[test]
    fn two_writable_primaries_are_found_only_under_valid_leases() {
        let now = Mono(Duration::from_secs(100));
        let check = |nodes: &[NodeObservation], released| -> Vec<&str> {
            check_nodes(nodes, now, released).iter().map(|v| v.invariant.id()).collect()
        };
        assert_eq!(check(&[node("a", true, 110, 1), node("b", true, 110, 1)], None), ["INV-1"]);
        assert!(check(&[node("a", true, 100, 1), node("b", true, 110, 1)], None).is_empty());
        assert!(check(&[node("a", false, 110, 1), node("b", true, 110, 1)], None).is_empty());
        assert_eq!(check(&[node("b", true, 110, 1)], Some(Lsn(2))), ["INV-9"]);
        assert!(check(&[node("b", true, 110, 2)], Some(Lsn(2))).is_empty());
    }
}
