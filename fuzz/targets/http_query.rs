//! Paths and query strings of health checks, on a leader and on a standby.
#![no_main]

use libfuzzer_sys::fuzz_target;
use patroni::api::call::Target;
use patroni::api::{Facts, health};

#[allow(dead_code)]
#[path = "../../tests/system/api/fixture.rs"]
mod fixture;
#[path = "../../tests/system/common/settings.rs"]
mod test_settings;

thread_local! {
    static MEMBERS: [Facts; 2] = [fixture::leader(), fixture::standby()];
}

fuzz_target!(|text: &str| {
    let (path, query) = text.split_once('?').unwrap_or((text, ""));
    let target = Target::new(path, query);
    assert!(target.path.starts_with('/') && !target.path.starts_with("//"));
    let _ = target.endpoint();
    for (name, value) in &target.query {
        assert!(!value.is_empty() && target.parameter(name).is_some());
    }
    MEMBERS.with(|members| {
        for facts in members {
            assert!(matches!(health::code(&target, facts), 200 | 503));
            let _ = health::readiness(&target, facts);
        }
    });
});
