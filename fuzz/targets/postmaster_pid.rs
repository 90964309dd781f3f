//! postmaster.pid.
#![no_main]

use libfuzzer_sys::fuzz_target;
use patroni::postgres::process::postmaster::PidFile;

fuzz_target!(|text: &str| {
    if let Some(file) = PidFile::parse(text) {
        // The PID may be signalled, and zero or a negative number would address a process group.
        assert!(file.pid > 0);
        assert!(file.start != Some(0));
    }
});
