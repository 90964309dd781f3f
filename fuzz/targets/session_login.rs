//! What the session port reads from a client before authentication.
#![no_main]

use libfuzzer_sys::fuzz_target;
use patroni::clients::sessions::protocol::scram::{Challenge, Verifier};
use patroni::clients::sessions::protocol::startup::{Opening, parse};

fuzz_target!(|bytes: &[u8]| {
    if let Ok(Opening::Startup(first)) = parse(bytes) {
        let Ok(Opening::Startup(again)) = parse(&first.packet[4..]) else { panic!("the server gets a bad packet") };
        assert_eq!((first.user, first.database, first.packet), (again.user, again.database, again.packet));
    }
    let _ = Verifier::parse(&String::from_utf8_lossy(bytes));
    let [mechanism, first, last] = bytes.splitn(3, |byte| *byte == b'\n').collect::<Vec<_>>()[..] else { return };
    for binding in [None, Some(&b"certificate"[..])] {
        let challenge = Challenge::new(Verifier::decoy("", ""), mechanism, first, binding, "n");
        assert!(challenge.and_then(|challenge| challenge.verify(last)).is_err());
    }
});
