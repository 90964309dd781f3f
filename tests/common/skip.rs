//! Handles missing programs. `make test` installs all of them, so a missing program fails the test there.

/// Reports that the test is skipped, or panics if `PATRONI_TEST_COMPLETE` is set.
#[track_caller]
pub fn without(program: &str) {
    let complete = std::env::var_os("PATRONI_TEST_COMPLETE").is_some();
    assert!(!complete, "{program} is not installed: scripts/install-deps should have done it");
    eprintln!("skipped: {program} is not installed");
}
