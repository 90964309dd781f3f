//! The messages of a session on the session port. Each line is a direction, a type and a body.
#![no_main]

use libfuzzer_sys::fuzz_target;
use patroni::clients::sessions::protocol::tracker::Tracker;
use patroni::clients::sessions::protocol::{frames, held, sql};

fuzz_target!(|bytes: &[u8]| {
    let _ = (Tracker::default().sent(bytes), Tracker::default().received(bytes), sql::is_lone_prepare(bytes));
    assert!(held::cancel(bytes).is_none_or(|(dropped, _)| dropped <= bytes.len()));
    assert!(sql::scan(bytes).names.iter().all(|name| name.is_ascii() && !name.contains(',')));
    let result = |size| {
        let mut tracker = Tracker::default();
        for line in bytes.split(|byte| *byte == b'\n') {
            let [direction, tag, body @ ..] = line else { continue };
            for chunk in frames::message(*tag, &[body]).chunks(size) {
                if *direction == b'<' { tracker.received(chunk) } else { tracker.sent(chunk) }.unwrap();
            }
        }
        (tracker.is_at_boundary(), tracker.traces().pin, tracker.traces().names.clone())
    };
    assert_eq!(result(3), result(usize::MAX));
});
