//! Connection strings in libpq's formats and in the format that members publish.
#![no_main]

use libfuzzer_sys::fuzz_target;
use patroni::cluster::{conn_kwargs, host_and_port};
use patroni::postgres::connection::conninfo::{format, parse, parse_for_comparison};
use patroni::types::PgVersion;

fuzz_target!(|text: &str| {
    let _ = (conn_kwargs(text), host_and_port(text), parse_for_comparison(text));
    let Some(conn) = parse(text) else { return };
    let version = PgVersion(180_000);
    let written = format(&conn, version);
    let back = parse(&written).expect("what was written is read");
    for (keyword, value) in &back {
        assert_eq!(conn.get(keyword), Some(value), "{written}");
    }
    assert_eq!(format(&back, version), written);
});
