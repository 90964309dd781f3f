use super::frames::message;
use super::scram::{Challenge, Keys, Response, ScramError, Verifier};
use super::startup::{self, Opening};
use super::tracker::{LONGEST_STATEMENT, Tracker};
use super::{held, sql};
use crate::reports::sessions::Reason;
use postgres_protocol::authentication::sasl::{ChannelBinding, ScramSha256};
use proptest::prelude::*;

/// One message for each letter. `p` is the Parse of a named statement.
fn requests(tags: &str) -> Vec<u8> {
    let one = |tag| match tag {
        b'P' => message(tag, &[b"\0SELECT\0\0\0"]),
        b'p' => message(b'P', &[b"a\0SELECT\0\0\0"]),
        b'C' => message(tag, &[b"S\0"]),
        _ => message(tag, &[&[0; 8]]),
    };
    tags.bytes().flat_map(one).collect()
}

/// `z` is ReadyForQuery within a transaction.
fn responses(tags: &str) -> Vec<u8> {
    tags.bytes().flat_map(|tag| if tag == b'z' { message(b'Z', &[b"T"]) } else { message(tag, &[b"I"]) }).collect()
}

/// Runs requests (`>`) and responses (`<`) byte by byte. The only boundaries must be those marked with `|`.
fn run(script: &str) -> Tracker {
    let mut tracker = Tracker::default();
    for step in script.split(' ') {
        let (is_request, tags) = (step.starts_with('>'), step.trim_matches(['<', '>', '|']));
        let bytes = if is_request { requests(tags) } else { responses(tags) };
        for (index, byte) in bytes.chunks(1).enumerate() {
            if is_request { tracker.sent(byte) } else { tracker.received(byte) }.unwrap();
            assert_eq!(tracker.is_at_boundary(), index + 1 == bytes.len() && step.ends_with('|'), "{step} of {script}");
        }
    }
    tracker
}

#[test]
fn a_boundary_follows_the_last_response() {
    for script in [
        ">Q <TDCZ| <A| >F <VZ|",
        ">Q <Cz >Q <Ez >Q <CZ|",
        ">PBDESBES <12TDCZ2DCZ|",
        ">PBEH <12C >S <EZ|",
        ">PBEQ <E >QBES <Z|",
        ">PBES <12G >ddcS <CZ|",
        ">PBESdScSQ <12GCZCZ|",
        ">Q <G >dSc <CG >df <EZ|",
        ">Q <G >d <EZ| >d| >c|",
        ">PBES <12G >d <E >dcS <Z|",
        // The COPY fails before it reads the first Sync.
        ">PBES <12G >cSQ <EZZCZ|",
        ">Q <HddcCZ|",
    ] {
        assert_eq!(run(script).traces().pin, None, "{script}");
    }
    assert_eq!(run(">PS <2").traces().pin, Some(Reason::Protocol));
}

#[test]
fn input_is_held_only_if_the_server_needs_none() {
    for (script, expected) in [(">PBES", true), (">PBEH", false), (">PBES <12G", false), (">Q <Cz", false)] {
        assert_eq!(run(script).awaits_ready(), expected, "{script}");
    }
}

#[test]
fn the_unnamed_statement_lives_as_long_as_on_the_server() {
    let cases =
        [(">pS <1Z|", true), (">BPCS <EZ|", true), (">PS <EZ|", false), (">Q <CZ|", false), (">CS <3Z|", false)];
    for (next, remains) in cases {
        assert_eq!(run(&format!(">PS <1Z| {next}")).unnamed().is_some(), remains, "{next}");
    }
}

#[test]
fn a_statement_that_is_too_long_to_examine_pins_its_session() {
    let mut tracker = Tracker::default();
    tracker.sent(&message(b'Q', &[&vec![b' '; LONGEST_STATEMENT + 1]])).unwrap();
    assert_eq!(tracker.traces().pin, Some(Reason::TooLarge));
}

#[test]
fn names_of_settings_are_found() {
    for text in [
        "SET a.b = 1",
        "set local \"A\" . /* x /* y */ */ b to 1",
        "SET SESSION -- c\n \"a.b\"=1",
        "RESET a.b",
        "SELECT pg_catalog.\"set_config\" ( 'a.b'::text, 'x', false)",
        "SELECT set_config(('a.b'), 'x', false)",
        "DO 'BEGIN PERFORM set_config(''a.b'', '''', false); END'",
        "DO E'BEGIN\\nSET a.b = 1; END'",
        "EXECUTE format('SET a.b = %L', x); EXECUTE 'RESET ROLE'; EXECUTE 'SET ROLE ' || r",
        "EXECUTE 'UPDATE ' || t || ' SET ' || c || current_setting('a.b')",
        "UPDATE t SET seed = current_setting('a.b', true)",
    ] {
        let found = sql::scan(text.as_bytes());
        assert!(found.names.iter().eq(["a.b"]) && !found.computes_names && !found.sets_seed, "{text}: {found:?}");
    }
}

#[test]
fn a_pattern_or_a_cast_computes_no_name() {
    let found = sql::scan(b"SELECT set_config(CAST($1 AS text), $2, false) FROM t WHERE note LIKE 'Reset %'");
    assert!(!found.computes_names && found.parameters == [1].into(), "{found:?}");
}

#[test]
fn computed_names_are_noticed() {
    for text in [
        "SELECT set_config('a.' || k, v, false)",
        "SELECT set_config(k, v, false) FROM t",
        "SELECT set_config($1 || 'b', $2, false)",
        "SELECT set_config('a.'\n'b', '', false)",
        "SELECT set_config(E'a\\x2eb', '', false)",
        "PREPARE p AS SELECT set_config($1, '', false)",
        "EXECUTE 'SELECT set_config(''' || k || ''', 1, false)'",
        "EXECUTE format($f$\n -- tenant\n SET %s = 1$f$, k)",
        "EXECUTE 'SET ' || k",
        "EXECUTE 'SET a.b_' || k",
        "q := 'SET LOCAL a.'; EXECUTE q || k",
        "IF TG_OP = 'UPDATE' THEN EXECUTE format($$SET %I.%I = 1$$, a, b)",
        "EXECUTE format('SET \"a.%s\" = 1', k)",
        "SET U&\"a\".b = 1",
        "SELECT run('SET a.' || k)",
        "SELECT run(format('SET %s = 1', k))",
        "SELECT set_config(cast($1 as varchar(3)), $2, false)",
        "SET a$.b = 1",
        "SET é.b = 1",
        &format!("SET /*{}*/ a.b = 1", " ".repeat(2000)),
    ] {
        assert!(sql::scan(text.as_bytes()).computes_names, "{text}");
    }
}

#[test]
fn data_is_not_read_as_sql() {
    let is_in_doubt = |text: &str| {
        let mut tracker = Tracker::default();
        tracker.announce(b"standard_conforming_strings".into(), b"on".into());
        tracker.announce(b"client_encoding".into(), b"UTF8".into());
        tracker.sent(&message(b'Q', &[text.as_bytes(), b"\0"])).unwrap();
        tracker.traces().computes_names || tracker.traces().pin.is_some()
    };
    let prose: String = (0..2000).map(|number| format!("set sail. Day{number} ")).collect();
    for data in [
        "'Tea set for $20', 'Set 50% off', 'setseed', 'Reset ' || name",
        "'it''s set_config(k, v, false)' /* setseed(1) */",
        r"E'a''\' set_config(k', '\', $a$ $$ ' set é.b $a$",
        &format!("'{prose}'"),
    ] {
        let statement = format!("INSERT INTO \"it's\" VALUES ({data}) ON CONFLICT DO NOTHING -- '\n");
        assert!(!is_in_doubt(&statement), "{data}");
        for code in ["SELECT set_config('a.' || k, '', false)", "DO $$BEGIN EXECUTE 'SET ' || k; END$$", "SET seed = 1"]
        {
            assert!(is_in_doubt(&format!("{statement}; {code}")), "{data}; {code}");
        }
    }
}

#[test]
fn only_complete_requests_are_cancelled_in_the_proxy() {
    let dropped = |tags| held::cancel(&requests(tags)).map(|(count, _)| count);
    assert_eq!(dropped("QPBES"), Some(requests("QPBES").len()));
    assert_eq!([dropped(""), dropped("PDH"), dropped("PBEH"), dropped("QP")], [Some(0), Some(0), None, None]);
    assert_eq!(held::cancel(&requests("Q")[..7]), None);
}

#[test]
fn the_server_gets_the_login_that_the_proxy_has_read() {
    let Ok(Opening::Startup(found)) = startup::parse(b"\0\x03\0\x02user\0a\0_pq_.x\0y\0user\0b\0k\0v\0\0") else {
        panic!()
    };
    assert_eq!(found.packet[4..], *b"\0\x03\0\0user\0b\0database\0b\0k\0v\0\0");
    assert_eq!(found.negotiation, message(b'v', &[b"\0\x03\0\0\0\0\0\x01_pq_.x\0"]));
    let long = format!("user\0{}\0\0", "a".repeat(64));
    for bad in ["\0", "user\0a\0", "user\0a\0\0user\0b\0\0", "user\0a\0replication\0database\0\0", &long] {
        assert!(startup::parse(format!("\0\x03\0\0{bad}").as_bytes()).is_err(), "{bad:?}");
    }
}

fn verifier() -> Verifier {
    Verifier::parse(&postgres_protocol::password::scram_sha_256(b"right")).unwrap()
}

fn log_in(verifier: &Verifier, password: &str, suffix: &str, binding: ChannelBinding) -> Result<Keys, ScramError> {
    let (mut client, mechanism) = (ScramSha256::new(password.as_bytes(), binding), format!("SCRAM-SHA-256{suffix}"));
    let challenge = Challenge::new(verifier.clone(), mechanism.as_bytes(), client.message(), Some(b"proxy"), "n")?;
    client.update(challenge.server_first.as_bytes()).unwrap();
    let (keys, last) = challenge.verify(client.message())?;
    client.finish(last.as_bytes()).unwrap();
    Ok(keys)
}

#[test]
fn scram_needs_the_password_and_the_right_channel() {
    let (real, bound) = (verifier(), |to: &str| ChannelBinding::tls_server_end_point(to.into()));
    for (verifier, password, suffix, binding, expected) in [
        (&real, "right", "-PLUS", bound("proxy"), None),
        (&real, "right", "", ChannelBinding::unsupported(), None),
        (&real, "wrong", "-PLUS", bound("proxy"), Some(ScramError::Proof)),
        (&real, "right", "-PLUS", bound("other"), Some(ScramError::Binding)),
        (&real, "right", "-PLUS", ChannelBinding::unsupported(), Some(ScramError::Binding)),
        (&real, "right", "", ChannelBinding::unrequested(), Some(ScramError::Binding)),
        (&Verifier::decoy("", "nobody"), "", "", ChannelBinding::unsupported(), Some(ScramError::Proof)),
    ] {
        assert_eq!(log_in(verifier, password, suffix, binding).err(), expected);
    }
}

#[test]
fn the_key_logs_in_until_the_password_is_set_again() {
    let real = verifier();
    let keys = log_in(&real, "right", "", ChannelBinding::unsupported()).unwrap();
    let attempt = |verifier: &Verifier, forged: Option<String>| {
        let own = Response::new(b"SCRAM-SHA-256-PLUS\0\0", Some(b"server"), "a");
        let (mechanism, first) = (own.mechanism.as_bytes(), own.client_first.as_bytes());
        let server = Challenge::new(verifier.clone(), mechanism, first, Some(b"server"), "b")?;
        let (last, signature) = own.prove(&keys, server.server_first.as_bytes())?;
        signature.verify(forged.unwrap_or(server.verify(last.as_bytes())?.1).as_bytes())
    };
    assert_eq!(attempt(&real, None), Ok(()));
    assert_eq!(attempt(&real, Some(format!("v={}=", "A".repeat(43)))), Err(ScramError::Proof));
    assert_eq!(attempt(&verifier(), None), Err(ScramError::Changed));
}

proptest! {
    #[test]
    fn the_size_of_reads_makes_no_difference(sent in "[QPpBDECSHdcf]{0,8}", received in "[123TDCEGZz]{0,8}", size in 1..30_usize) {
        let result = |size| {
            let mut tracker = Tracker::default();
            requests(&sent).chunks(size).for_each(|chunk| tracker.sent(chunk).unwrap());
            responses(&received).chunks(size).for_each(|chunk| tracker.received(chunk).unwrap());
            (tracker.is_at_boundary(), tracker.traces().pin, tracker.unnamed().map(<[u8]>::to_vec))
        };
        prop_assert_eq!(result(size), result(usize::MAX));
    }
}
