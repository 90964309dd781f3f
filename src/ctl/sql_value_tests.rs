use super::*;

fn text(oid: u32, value: &str) -> String {
    SqlValue::read(oid, Some(value)).unwrap().text()
}

// Types are given by OID. The expected strings are what psycopg 3 prints.
#[test]
fn values_are_shown_as_python_does() {
    for (oid, value, wanted) in [
        (16, "t", "True"),
        (23, "1", "1"),
        (1700, "1.50", "1.50"),
        (701, "1e+15", "1000000000000000.0"),
        (701, "1e+20", "1e+20"),
        (701, "Infinity", "inf"),
        (701, "NaN", "nan"),
        (17, "\\x0102ff4127", "b\"\\x01\\x02\\xffA'\""),
        (1114, "2026-01-02 03:04:05.12", "2026-01-02 03:04:05.120000"),
        (1184, "2026-01-02 03:04:05+00", "2026-01-02 03:04:05+00:00"),
        (1184, "2026-01-02 03:04:05.5-05:30", "2026-01-02 03:04:05.500000-05:30"),
        (1082, "2026-01-02", "2026-01-02"),
        (1083, "03:04:05.1", "03:04:05.100000"),
        (1266, "03:04:05+02", "03:04:05+02:00"),
        (1186, "1 year 2 mons 3 days 04:05:06.7", "428 days, 4:05:06.700000"),
        (1186, "-1 days", "-1 day, 0:00:00"),
        (1186, "-04:05:06", "-1 day, 19:54:54"),
        (1186, "25:00:00", "1 day, 1:00:00"),
        (114, "{\"a\": 1.50, \"b\": [true, null, \"x\"]}", "{'a': 1.5, 'b': [True, None, 'x']}"),
        (3802, "\"x\"", "x"),
        (1007, "{1,2,NULL}", "[1, 2, None]"),
        (1007, "[0:1]={1,2}", "[1, 2]"),
        (1007, "{{1,2},{3,4}}", "[[1, 2], [3, 4]]"),
        (1007, "{}", "[]"),
        (1009, "{a,\"b c\",NULL,\"NULL\",\"q\\\"\"}", "['a', 'b c', None, 'NULL', 'q\"']"),
        (1231, "{1.5}", "[Decimal('1.5')]"),
        (1182, "{2026-01-02}", "[datetime.date(2026, 1, 2)]"),
        (1115, "{\"2026-01-02 03:04:05\"}", "[datetime.datetime(2026, 1, 2, 3, 4, 5)]"),
        (1115, "{\"2026-01-02 03:00:00\"}", "[datetime.datetime(2026, 1, 2, 3, 0)]"),
        (1183, "{03:04:05}", "[datetime.time(3, 4, 5)]"),
        (1187, "{\"1 day\"}", "[datetime.timedelta(days=1)]"),
        (1041, "{10.0.0.1}", "[IPv4Address('10.0.0.1')]"),
        (2249, "(1,a,,\"b \"\"c\")", "('1', 'a', None, 'b \"c')"),
        (2249, "(1)", "('1',)"),
        (3904, "[1,10)", "[1, 10)"),
        (3904, "[1,)", "[1, None)"),
        (3904, "empty", "empty"),
        (3220, "0/16B3748", "0/16B3748"),
    ] {
        assert_eq!(text(oid, value), wanted, "{oid} {value}");
    }
    assert_eq!(SqlValue::read(23, None).unwrap().text(), "None");
    let error = SqlValue::read(1114, Some("infinity")).unwrap_err();
    assert_eq!(error, "timestamp too large (after year 10K): 'infinity'");
    assert!(SqlValue::read(1182, Some("{\"0044-03-15 BC\"}")).unwrap_err().starts_with("date too small"));
}

#[test]
fn damaged_values_do_no_harm() {
    for oid in [16, 17, 23, 701, 1007, 1082, 1083, 1114, 1184, 1186, 1266, 2249, 3904, 114, 1009] {
        for value in ["", "{", "}", "(", "\"", "\\", ":", "-", "{\"", "[", "9-9-9-9", "\\xzz", "ä", "[ä"] {
            let read = SqlValue::read(oid, Some(value));
            assert!(read.is_err() || read.is_ok_and(|v| v.text().len() < 100), "{oid} {value}");
        }
    }
}
