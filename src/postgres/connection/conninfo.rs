//! libpq connection strings: parsing, formatting, and a standby's `primary_conninfo`.

use crate::cluster::Upstream;
use crate::config::Settings;
use crate::config::settings::PgUser;
use crate::types::PgVersion;
use crate::types::conn_url::{ConnUrl, decode};
use indexmap::IndexMap;

/// libpq keywords and their values.
pub type Conninfo = IndexMap<String, String>;

/// The keywords that are written, in this order. Only one of `passfile` and `password` is written.
const KEYWORDS: [&str; 20] = [
    "dbname",
    "user",
    "passfile",
    "password",
    "host",
    "port",
    "sslmode",
    "sslcompression",
    "sslcert",
    "sslkey",
    "sslpassword",
    "sslrootcert",
    "sslcrl",
    "sslcrldir",
    "application_name",
    "krbsrvname",
    "gssencmode",
    "channel_binding",
    "target_session_attrs",
    "sslnegotiation",
];

/// The first version whose libpq supports a keyword.
fn since(keyword: &str) -> u32 {
    match keyword {
        "target_session_attrs" => 100_000,
        "gssencmode" => 120_000,
        "channel_binding" | "sslpassword" => 130_000,
        "sslcrldir" => 140_000,
        "sslnegotiation" => 170_000,
        _ => 0,
    }
}

/// libpq's defaults, filled in before two connection strings are compared.
const ASSUMED: [(&str, &str); 4] =
    [("sslmode", "prefer"), ("gssencmode", "prefer"), ("channel_binding", "prefer"), ("sslnegotiation", "postgres")];

/// Parses a keyword/value string or a URL. `None` if it is invalid.
#[must_use]
pub fn parse(text: &str) -> Option<Conninfo> {
    let is_url = text.starts_with("postgres://") || text.starts_with("postgresql://");
    let mut conn = if is_url { parse_url(text)? } else { parse_keywords(text)? };
    if let Some(required) = conn.shift_remove("requiressl") {
        let mode = if required == "1" { "require" } else { "prefer" };
        conn.entry("sslmode".to_owned()).or_insert_with(|| mode.to_owned());
    }
    Some(conn)
}

/// Like [`parse`], with libpq's defaults filled in for comparison.
#[must_use]
pub fn parse_for_comparison(text: &str) -> Option<Conninfo> {
    let mut conn = parse(text)?;
    for (keyword, value) in ASSUMED {
        conn.entry(keyword.to_owned()).or_insert_with(|| value.to_owned());
    }
    Some(conn)
}

fn parse_keywords(text: &str) -> Option<Conninfo> {
    let mut conn = Conninfo::new();
    let mut rest = text.trim_start();
    while !rest.is_empty() {
        let length = rest.bytes().take_while(|b| b.is_ascii_lowercase() || *b == b'_').count();
        let (keyword, tail) = rest.split_at(length);
        let tail = tail.trim_start().strip_prefix('=')?.trim_start();
        if keyword.is_empty() || tail.is_empty() {
            return None;
        }
        let (value, tail) = read_value(tail)?;
        conn.insert(keyword.to_owned(), value);
        rest = tail.trim_start();
    }
    Some(conn)
}

/// Reads a value that is quoted or ends at the next space, and unescapes it. Also returns the rest of the input. `None`
/// if a quote is not closed.
fn read_value(text: &str) -> Option<(String, &str)> {
    let quoted = text.starts_with('\'');
    let mut value = String::new();
    let mut characters = text.char_indices().skip(usize::from(quoted));
    while let Some((place, character)) = characters.next() {
        match character {
            '\'' if quoted => return Some((value, &text[place + 1..])),
            c if !quoted && c.is_whitespace() => return Some((value, &text[place..])),
            '\\' => value.extend(characters.next().map(|(_, c)| c)),
            c => value.push(c),
        }
    }
    if quoted { None } else { Some((value, "")) }
}

/// Parses and percent-decodes a connection URL.
fn parse_url(text: &str) -> Option<Conninfo> {
    let url = ConnUrl::parse(text)?;
    let mut conn = Conninfo::new();
    let mut add = |keyword: &str, value: String| {
        if !value.is_empty() {
            conn.insert(keyword.to_owned(), value);
        }
    };
    add("user", decode(url.user)?);
    add("password", decode(url.password.unwrap_or_default())?);
    add("dbname", decode(url.dbname)?);
    let (hosts, ports): (Vec<&str>, Vec<&str>) = url.hosts.iter().copied().unzip();
    let list = |parts: Vec<&str>| if parts.iter().all(|p| p.is_empty()) { String::new() } else { parts.join(",") };
    add("host", decode(&list(hosts))?);
    add("port", decode(&list(ports))?);
    for option in url.options() {
        let (keyword, value) = option?;
        match (keyword, decode(value)?) {
            ("ssl", value) if value == "true" => add("sslmode", "require".to_owned()),
            (keyword, value) => add(keyword, value),
        }
    }
    Some(conn)
}

/// Formats the keywords that this version's libpq supports as `keyword=value ...`. The password is included only if
/// there is no `passfile`.
#[must_use]
pub fn format(conn: &Conninfo, version: PgVersion) -> String {
    let passfile = conn.get("passfile").is_some_and(|p| !p.is_empty());
    let skipped = if passfile { "password" } else { "passfile" };
    let known = KEYWORDS.into_iter().filter(|k| *k != skipped && version.at_least(since(k)));
    let pairs = known.filter_map(|k| conn.get(k).map(|v| format!("{k}={}", quote(v))));
    pairs.collect::<Vec<_>>().join(" ")
}

/// Appended for pg_basebackup and pg_rewind, so that they fail `ttl` after the source host is lost; the Linux default is
/// two hours. They wait for at least 90 s, because an interruption costs the whole copy.
#[must_use]
pub fn keepalives(settings: &Settings) -> String {
    // Linux accepts at most 32,767 s for each.
    let total = settings.global.ttl.as_secs().clamp(90, 90_000);
    format!("keepalives_idle={} keepalives_interval={} keepalives_count=6", total / 3, total.div_ceil(9))
}

/// Escapes quotes, backslashes and spaces with a backslash, and adds quotes if that is not enough.
#[must_use]
pub fn quote(value: &str) -> String {
    let mut text = String::with_capacity(value.len());
    for character in value.chars() {
        if matches!(character, '\'' | '\\' | ' ') {
            text.push('\\');
        }
        text.push(character);
    }
    let blank = value.chars().any(|c| c.is_whitespace() && c != ' ');
    if value.is_empty() || blank { format!("'{text}'") } else { text }
}

/// Sets a user's name, password and TLS options, overriding `conn`. `options` and `connect_timeout` are skipped.
pub fn set_user(conn: &mut Conninfo, user: &PgUser) {
    let name = user.username.as_ref().map(|name| ("user", name.as_str()));
    let password = user.password.as_ref().map(|password| ("password", password.reveal()));
    let options = user.options.iter().map(|(k, v)| (k.as_str(), v.as_str()));
    for (keyword, value) in options.chain(name).chain(password) {
        if !matches!(keyword, "options" | "connect_timeout") {
            conn.insert(keyword.to_owned(), value.to_owned());
        }
    }
}

/// Adds a user's name, password and TLS options. Existing values in `conn` are kept.
pub fn add_user(conn: &mut Conninfo, user: &PgUser) {
    let name = user.username.as_ref().map(|name| ("user", name.as_str()));
    let password = user.password.as_ref().map(|password| ("password", password.reveal()));
    let options = user.options.iter().map(|(k, v)| (k.as_str(), v.as_str()));
    for (keyword, value) in name.into_iter().chain(password).chain(options) {
        conn.entry(keyword.to_owned()).or_insert_with(|| value.to_owned());
    }
}

/// The connection for streaming from `upstream`, with `password` in clear text. `None` if there is no upstream, it has
/// no address, or it is this member.
#[must_use]
pub fn primary_conninfo(settings: &Settings, upstream: Option<&Upstream>, version: PgVersion) -> Option<Conninfo> {
    let upstream = upstream.filter(|u| !(u.conn.is_empty() || u.is_member && u.name == settings.name))?;
    let mut conn = upstream.conn.clone();
    set_user(&mut conn, &settings.postgresql.replication);
    // Within the cluster, the name must identify the member.
    let chosen = settings.global.standby_cluster.as_ref().and_then(|section| section.application_name.as_ref());
    conn.insert(
        "application_name".to_owned(),
        chosen.filter(|_| !upstream.is_member).unwrap_or(&settings.name).clone(),
    );
    for (keyword, value) in ASSUMED {
        conn.entry(keyword.to_owned()).or_insert_with(|| value.to_owned());
    }
    if let Some(name) = &settings.postgresql.krbsrvname {
        conn.insert("krbsrvname".to_owned(), name.clone());
    }
    if conn.get("dbname").is_none_or(String::is_empty) {
        conn.insert("dbname".to_owned(), settings.postgresql.database.clone());
    }
    // A standby leader with several hosts must find the primary among them.
    let several = conn.get("host").is_some_and(|h| h.contains(','));
    if !upstream.is_member && upstream.slot.is_some() && several {
        conn.insert("target_session_attrs".to_owned(), "read-write".to_owned());
    }
    conn.retain(|keyword, _| version.at_least(since(keyword)));
    Some(conn)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(pairs: &[(&str, &str)]) -> Conninfo {
        pairs.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned())).collect()
    }

    #[test]
    fn only_the_remote_server_sees_the_name_of_a_standby_cluster() {
        let section = crate::config::StandbyCluster { application_name: Some("dr".to_owned()), ..Default::default() };
        let settings = crate::test_settings::settings(|it| it.global.standby_cluster = Some(section));
        for (is_member, name) in [(false, "dr"), (true, settings.name.as_str())] {
            let (conn, recovery) = (map(&[("host", "h")]), IndexMap::new());
            let upstream = Upstream { name: "other".to_owned(), conn, slot: None, recovery, is_member };
            assert_eq!(
                primary_conninfo(&settings, Some(&upstream), PgVersion(150_000)).unwrap()["application_name"],
                name
            );
        }
    }

    #[test]
    fn keyword_strings_are_read() {
        let parsed = |text| parse(text);
        assert_eq!(
            parsed(" host = 'host' dbname = db\\ name requiressl=1 "),
            Some(map(&[("host", "host"), ("dbname", "db name"), ("sslmode", "require")]))
        );
        assert_eq!(parsed("requiressl = 0\\"), Some(map(&[("sslmode", "prefer")])));
        assert_eq!(parsed("password='va\\'l \\\\' user=''"), Some(map(&[("password", "va'l \\"), ("user", "")])));
        assert_eq!(parsed(""), Some(map(&[])));
        for bad in ["host=a foo = '", "host=a foo = ", "1", "host", "=x", "Host=a"] {
            assert_eq!(parsed(bad), None, "{bad}");
        }
    }

    #[test]
    fn urls_are_read() {
        assert_eq!(
            parse("postgresql://u%2Fse:pass@:%2f123/db%2Fsdf?application_name=mya%2Fpp&ssl=true"),
            Some(map(&[
                ("user", "u/se"),
                ("password", "pass"),
                ("dbname", "db/sdf"),
                ("port", "/123"),
                ("application_name", "mya/pp"),
                ("sslmode", "require"),
            ]))
        );
        assert_eq!(
            parse("postgres://[::1]:5433,host2/db"),
            Some(map(&[("dbname", "db"), ("host", "::1,host2"), ("port", "5433,")]))
        );
        assert_eq!(parse("postgresql://foo/postgres"), Some(map(&[("dbname", "postgres"), ("host", "foo")])));
        for bad in ["postgres://h/%zz", "postgres://h/db?x", "postgres://h/%f"] {
            assert_eq!(parse(bad), None, "{bad}");
        }
    }

    #[test]
    fn what_is_written_is_read_back() {
        let conn = map(&[
            ("host", "/tmp/a b"),
            ("password", "it's \\ a\tsecret"),
            ("user", ""),
            ("gssencmode", "prefer"),
            ("sslnegotiation", "postgres"),
            ("connect_timeout", "3"),
        ]);
        let text = format(&conn, PgVersion(150_000));
        assert_eq!(text, "user='' password='it\\'s\\ \\\\\\ a\tsecret' host=/tmp/a\\ b gssencmode=prefer");
        let back = parse(&text).unwrap();
        for keyword in ["host", "password", "user", "gssencmode"] {
            assert_eq!(back.get(keyword), conn.get(keyword));
        }
        assert_eq!(format(&map(&[("gssencmode", "prefer"), ("host", "h")]), PgVersion(110_000)), "host=h");
        let with_file = map(&[("passfile", "/p"), ("password", "x"), ("user", "u")]);
        assert_eq!(format(&with_file, PgVersion(150_000)), "user=u passfile=/p");
    }

    #[test]
    fn each_option_has_its_first_version() {
        for (keyword, first) in [
            ("sslmode", 90_300),
            ("sslkey", 90_300),
            ("sslcert", 90_300),
            ("sslrootcert", 90_300),
            ("sslcrl", 90_300),
            ("target_session_attrs", 100_000),
            ("gssencmode", 120_000),
            ("channel_binding", 130_000),
            ("sslpassword", 130_000),
            ("sslcrldir", 140_000),
            ("sslnegotiation", 170_000),
        ] {
            let conn = map(&[(keyword, "x")]);
            assert_eq!(format(&conn, PgVersion(first)), format!("{keyword}=x"));
            if first > 90_300 {
                assert_eq!(format(&conn, PgVersion(first - 1)), "", "{keyword}");
            }
        }
    }

    proptest::proptest! {
        #[test]
        fn any_value_survives(value in "(.|\n){0,20}|[ '\\\\\t=]{0,8}") {
            let conn = map(&[("password", &value)]);
            proptest::prop_assert_eq!(parse(&format(&conn, PgVersion(150_000))), Some(conn));
        }

        #[test]
        fn no_text_breaks_the_reader(text in ".{0,40}|(postgres(ql)?://)?([a-z]|[ '=\\\\%:@/?&,#]|\\[|\\]|%[0-9a-f]{2}){0,24}") {
            if let Some(conn) = parse(&text) {
                let written = format(&conn, PgVersion(180_000));
                let back = parse(&written).unwrap();
                proptest::prop_assert!(back.iter().all(|(keyword, value)| conn.get(keyword) == Some(value)), "{}", written);
            }
        }
    }
}
