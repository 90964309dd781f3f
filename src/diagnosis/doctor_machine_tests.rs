//! The findings on disks, slots and certificates.

use super::*;

#[test]
fn stores_disks_and_wal_are_examined() {
    one("WARNING store a: a DCS read takes 1.500 s", |w| {
        w.members[0].checkup.as_mut().unwrap().store_seconds = Some(1.5)
    });
    one("CRITICAL store writes: a write failed: full", |w| w.dcs.write = Some(Err(DcsError::Unknown("full".into()))));
    assert!(sick(|w| w.dcs.write = Some(Err(DcsError::Refused("read-only".into())))).is_empty());
    one("CRITICAL store: a DCS read takes 6.000 s", |w| w.store = Duration::from_secs(6));
    one("WARNING certificate b: etcd3.verify is off", |w| {
        w.members[1].checkup.as_mut().unwrap().server.disabled_store_check = Some("etcd3.verify".into())
    });
    one("CRITICAL store b: the DCS does not respond", |w| w.members[1].checkup.as_mut().unwrap().store_seconds = None);
    one("WARNING disk a: /d (data and WAL): 9.0 GB free of 100 GB, 9 %", |w| server(w, 0).disks[0].free = 9 * GB);
    one("CRITICAL disk a: /d (data and WAL): 4.0 GB free", |w| server(w, 0).disks[0].free = 4 * GB);
    one("WARNING disk a: /d (data and WAL): 50 GB free of 100 GB, 50 %; WAL may grow by 60 GB", |w| {
        server(w, 0).max_wal_size = Some(60 * GB + GB / 2);
    });
    one("WARNING archiving a: 000000010000000000000007 cannot be archived", |w| {
        server(w, 0).archiver_fails_at = Some("000000010000000000000007".into());
    });
    one("UNKNOWN machine b: not checked: disks: hung", |w| server(w, 1).missing.push("disks: hung".into()));
    one("CRITICAL watchdog b: a watchdog is required", |w| {
        w.members[1].checkup.as_mut().unwrap().watchdog_failed = true
    });
    assert!(sick(|w| w.members[1].checkup = None).is_empty(), "an older agent is not a problem");
}

#[test]
fn slots_that_hold_wal_are_found() {
    let with = |held, active, wal_status: Option<&str>| {
        let status = wal_status.map(str::to_owned);
        SlotUse { name: "s".into(), kind: "physical".into(), active, held, wal_status: status, ..SlotUse::default() }
    };
    let doubtful = SlotUse { doubt: Some("no WAL".into()), ..with(Some(4096), false, Some("reserved")) };
    for (slot, wanted) in [
        (
            with(Some(2 * GB), false, Some("extended")),
            "WARNING slot a: physical slot s retains 2.0 GB of WAL, and is inactive",
        ),
        (with(Some(2 * GB), true, None), "WARNING slot a: physical slot s retains 2.0 GB of WAL"),
        (
            with(Some(60 * GB), false, None),
            "CRITICAL slot a: physical slot s retains 60 GB of WAL, more than the free disk space",
        ),
        (
            with(Some(GB), false, Some("unreserved")),
            "CRITICAL slot a: physical slot s retains 1.0 GB of WAL, more than max_slot",
        ),
        (with(None, false, Some("lost")), "CRITICAL slot a: physical slot s has lost WAL"),
        (
            SlotUse { kind: "logical".into(), catalog_age: Some(60_000_000), ..with(Some(0), false, None) },
            "WARNING slot a: logical slot s retains 0",
        ),
        (doubtful, "WARNING slot a: physical slot s may be unsafe to use after a failover to this member: no WAL"),
    ] {
        one(wanted, |w| server(w, 0).slots.push(slot));
    }
    assert!(sick(|w| server(w, 0).slots.push(with(Some(4096), false, Some("reserved")))).is_empty());
}

#[test]
fn a_slot_in_use_that_the_next_primary_would_lack_is_named_without_a_warning() {
    let slot = |name: &str, active, synced| {
        let (name, kind) = (name.to_owned(), "logical".to_owned());
        SlotUse { name, kind, active, synced, ..SlotUse::default() }
    };
    for (case, name, active, copy, is_named) in [
        ("only on the primary", "s", true, None, true),
        ("left on a former primary", "s", true, Some(false), true),
        ("synchronized", "s", true, Some(true), false),
        ("not in use", "s", false, None, false),
        ("permanent", "kept", true, None, false),
        ("of a member", "b", true, None, false),
    ] {
        let problems = sick(|w| {
            w.global.slots = object(json!({"kept": {"database": "app", "plugin": "pgoutput"}}));
            server(w, 0).slots.push(slot(name, active, Some(false)));
            server(w, 1).slots.extend(copy.map(|synced| slot(name, false, Some(synced))));
            let text = format!("logical slot {name} would not survive a failover");
            assert_eq!(examine(w).iter().any(|it| it.text.starts_with(&text)), is_named, "{case}");
            w.members[1].checkup.take_if(|_| copy.is_none());
            assert_eq!(examine(w).iter().any(|it| it.text.starts_with(&text)), is_named, "{case}, beside Python");
        });
        assert!(problems.is_empty(), "{case}: {problems:?}");
    }
}

#[test]
fn certificates_are_renewed_in_time() {
    let ends = |days: i64| CertificateFile {
        setting: "restapi.certfile".into(),
        path: "/c.pem".into(),
        expires: Some(wall().checked_add(jiff::SignedDuration::from_hours(24 * days + 1)).unwrap()),
        error: None,
    };
    for (days, wanted) in [
        (20, "WARNING certificate a: restapi.certfile (/c.pem) expires in 20 d 1 h"),
        (6, "CRITICAL certificate a: restapi.certfile (/c.pem) expires in 6 d 1 h"),
        (-1, "CRITICAL certificate a: restapi.certfile (/c.pem) has expired"),
    ] {
        one(wanted, |w| server(w, 0).certificates.push(ends(days)));
    }
    one("CRITICAL certificate: restapi.certfile: cannot read it", |w| {
        w.own_certificates.push(CertificateFile { expires: None, error: Some("cannot read it".into()), ..ends(0) });
    });
    one("WARNING certificate b: restapi.certfile (/c.pem) expires in 9 d", |w| w.members[1].shown = Some(ends(9)));
    assert!(sick(|w| w.own_certificates.push(ends(40))).is_empty());
}

#[test]
fn a_delayed_standby_is_broken_when_the_primary_retains_only_later_wal() {
    let mut delayed = cluster().members[1].clone();
    delayed.data.awaits_delay = Some(true);
    let delayed = &*Box::leak(Box::new(delayed));
    // The primary is at 10 MB, and the standby's WAL ends before 3 MB.
    let with_retained = |held| {
        sick(|w| {
            w.members[1].member = delayed;
            let status = w.members[1].status.as_mut().unwrap();
            (status.replication_state, status.xlog.as_mut().unwrap().replayed_location) = (None, Some(Lsn(1_000_000)));
            server(w, 1).wal_bytes = Some(2_000_000);
            server(w, 0).slots =
                vec![crate::reports::SlotUse { name: "b".into(), held: Some(held), ..Default::default() }];
        })
    };
    assert_eq!(with_retained(7_000_000), [""; 0]);
    assert!(with_retained(6_000_000).concat().starts_with("CRITICAL replication b: replay waits for its delay, but"));
}

#[test]
fn a_delay_that_a_repair_has_ended_is_reported() {
    let mut repaired = cluster().members[1].clone();
    repaired.data.delay_ended = Some(true);
    let repaired = &*Box::leak(Box::new(repaired));
    one("WARNING replication b: its delay has ended", |w| w.members[1].member = repaired);
}
