//! The `log` section.

use super::row::rule::{Check, DICTIONARY, FLAG, INTEGER, Rule, TEXT, any_case, between, one_of, strictly};
use super::row::{Key, key};

pub const KEYS: &[Key] = &[
    key("type", one_of(&["plain", "json"]), "output format").env().checked().default("plain").lenient(),
    key("level", one_of(&["DEBUG", "INFO", "WARN", "WARNING", "ERROR", "FATAL", "CRITICAL"]), "minimum level to log")
        .env()
        .checked()
        .default("INFO"),
    key("traceback_level", any_case(&["DEBUG", "ERROR"]), "level at which backtraces are logged")
        .env()
        .checked()
        .default("ERROR")
        .lenient(),
    key("format", Rule::Check(Check::LogFormat), "fields of a log line")
        .env()
        .checked()
        .default("'%(asctime)s %(levelname)s: %(message)s'")
        .values("a Python %-style format string; for json also a list of fields"),
    key("dateformat", TEXT, "timestamp format").env().checked().values("a strftime format"),
    key("static_fields", DICTIONARY, "fields added to every JSON line").env().checked().lenient(),
    key("max_queue_size", INTEGER, "lines buffered for a slow disk before further lines are dropped")
        .env()
        .checked()
        .default("1000")
        .values("a number; 0: no limit")
        .lenient(),
    key(
        "dir",
        TEXT,
        "directory for `patroni.log`; standard error if unset. A reload reopens the file if it was renamed, for \
         example by logrotate",
    )
    .env()
    .checked()
    .values("a path"),
    key("file_num", INTEGER, "number of rotated files to keep").env().checked().default("4").lenient(),
    key("file_size", INTEGER, "size at which the file is rotated")
        .env()
        .checked()
        .default("25000000")
        .values("bytes")
        .lenient(),
    key("mode", strictly(between(0, 511)), "mode of the log files, such as 0644").env().checked().lenient(),
    key("loggers", DICTIONARY, "per-module levels, such as `patroni.ha: DEBUG`")
        .env()
        .checked()
        .values("a mapping of module to level"),
    key("deduplicate_heartbeat_logs", FLAG, "log a cycle's status message only when it changes")
        .env()
        .checked()
        .default("false")
        .lenient(),
];
