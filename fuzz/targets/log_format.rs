//! `log.dateformat` (the first input line) and `log.format`, plain and JSON. An event must always be one line.
#![no_main]

use libfuzzer_sys::fuzz_target;
use patroni::clock::Clock;
use patroni::config::settings::Log;
use patroni::logging;
use serde_json::Value;
use std::sync::LazyLock;
use std::time::Duration;
use tracing_subscriber::layer::SubscriberExt;

#[path = "../../tests/system/common/settings.rs"]
mod test_settings;

static LOG: LazyLock<Log> = LazyLock::new(|| Log { file_size: 0, ..test_settings::settings(|_| {}).log });

fuzz_target!(|text: &str| {
    let (date, format) = text.split_once('\n').unwrap_or(("", text));
    for json in [false, true] {
        let dir = tempfile::tempdir().expect("a directory for the log");
        let log = Log {
            dir: Some(dir.path().to_owned()),
            json,
            format: serde_json::from_str(format).unwrap_or_else(|_| Value::from(format)),
            dateformat: Some(date.to_owned()).filter(|d| !d.is_empty()),
            ..LOG.clone()
        };
        let file = dir.path().join("patroni.log");
        let (layer, logging) = logging::new(Clock::system());
        tracing::subscriber::with_default(tracing_subscriber::registry().with(layer), || {
            logging.configure(&log).expect("the file can be written");
            logging.start().expect("a thread that writes");
            tracing::info!(target: "patroni.ha", answer = 42, "no action. I am (a), the leader with the lock");
        });
        logging.shutdown(Duration::from_secs(4)).expect("all is written");
        let written = std::fs::read(&file).expect("a log file");
        assert!(written.ends_with(b"\n"));
        assert!(written.len() < 100_000 + 1_100 * text.len(), "{} bytes", written.len());
    }
});
