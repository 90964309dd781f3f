//! `postgresql.conf` and files with the same syntax.
#![no_main]

use libfuzzer_sys::fuzz_target;
use patroni::postgres::configuration::conf_file::{line, parse, parse_line};

fuzz_target!(|text: &str| {
    for (name, value) in parse(text) {
        let written = line(&name, &value);
        assert_eq!(written.matches('\n').count(), 1);
        assert_eq!(parse_line(written.trim_end_matches('\n')), Some((name, value)), "{written}");
    }
});
