//! The part of a checkup about what the databases need from this host: locales, collation versions and libraries.

use super::logins::Logins;
use crate::config::parameters::{is_recovery, on_command_line};
use crate::config::published::held_secrets;
use crate::postgres::configuration::{parameters, values};
use crate::postgres::connection::session::{Session, literal};
use crate::postgres::connection::sql_error::SqlError;
use crate::postgres::instance::Instance;
use crate::reports::{HostCheckup, HostProblem, HostProblemKind as Kind};
use crate::types::Mono;
use crate::types::digest::sha256;
use crate::types::quantity::parse_bool;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A checkup visits databases for this long. The next one continues with the others.
const VISITS_TIMEOUT: Duration = Duration::from_secs(2);
/// A result is reused for this time multiplied by the number of databases, so that the load of monitoring does not grow
/// with their number.
const AGE_PER_DATABASE: Duration = Duration::from_secs(5);
/// A checkup visits this many databases with a problem before they are due, so that a repair shows at once.
const EARLY_VISITS: usize = 3;

/// The owner of a database can set its search path, and define operators there.
const SAFE_PATH: &str = "SET search_path = pg_catalog, pg_temp";
pub(in crate::postgres) const DATABASES: &str =
    "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND datconnlimit <> -2";
/// Functions with lower OIDs were created by initdb.
pub(in crate::postgres) const LIBRARIES: &str =
    "SELECT DISTINCT probin FROM pg_catalog.pg_proc WHERE prolang = 13 AND oid >= 16384";
/// From the files, because a missing library must be known before the restart that would fail.
const PRELOADED: &str = r#"SELECT btrim(item[1], '"') FROM (SELECT setting FROM pg_file_settings
        WHERE lower(name) = 'shared_preload_libraries' ORDER BY seqno DESC LIMIT 1) latest,
    regexp_matches(setting, '"[^"]+"|[^", ](?:[^,]*[^, ])?', 'g') item"#;
const LOCALES: &str = "SELECT DISTINCT unnest(ARRAY[datcollate, datctype]) FROM pg_database \
    WHERE datallowconn AND datconnlimit <> -2";
const ALTERED: &str = "SELECT DISTINCT ON (1) lower(f.name), f.setting, vartype, unit FROM pg_file_settings f \
    LEFT JOIN pg_settings s ON lower(s.name) = lower(f.name) \
    WHERE f.sourcefile LIKE '%/postgresql.auto.conf' ORDER BY 1, seqno DESC";
/// From the files, because the agent's sessions override it.
const READ_ONLY: &str = "SELECT setting FROM pg_file_settings WHERE lower(name) = 'default_transaction_read_only' ORDER BY seqno DESC LIMIT 1";
/// `pg_hba_file_rules` would look up the names of RADIUS servers.
const HBA_FILE: &str = "SELECT encode(pg_read_binary_file(current_setting('hba_file'), 0, 1000000, true), 'escape')";
const CRON: &str = r"SELECT 'pg_cron connects to localhost, where PostgreSQL does not listen' FROM pg_settings
    WHERE name = 'cron.host' AND setting IN ('localhost', '127.0.0.1')
        AND current_setting('cron.use_background_workers', true) IS DISTINCT FROM 'on'
        AND current_setting('listen_addresses') !~* '(^|,) *(\*|localhost|127\.0\.0\.1|0\.0\.0\.0|::1?) *(,|$)'";
/// The collations that objects use. Before 15 a database has no version, so the collation of its locale stands for it.
const COLLATIONS: &str = "SELECT format('%s.%I', collnamespace::regnamespace, collname), oid, collversion FROM pg_collation \
    WHERE collprovider <> 'd' AND oid IN (\
        SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_collation'::regclass AND deptype = 'n' \
        UNION SELECT min(c.oid) FROM pg_collation c, pg_database \
        WHERE datname = current_database() AND current_setting('server_version_num')::int < 150000 \
            AND collprovider = 'c' AND collencoding = encoding \
            AND lower(replace(collcollate, '-', '')) = lower(replace(datcollate, '-', '')))";
const DEFAULT_COLLATION: &str = "SELECT datcollversion, pg_database_collation_actual_version(oid) FROM pg_database \
    WHERE datname = current_database()";
/// Follows a list named `wanted`. The libraries are not loaded, because one that crashes would restart the server.
const MISSING_LIBRARIES: &str = "SELECT format('the library %s is not installed', library) FROM wanted WHERE NOT EXISTS (\
    SELECT FROM pg_config, unnest(string_to_array('$libdir:' || current_setting('dynamic_library_path'), ':')) directory, \
        unnest(ARRAY[library, directory || '/' || replace(library, '$libdir/', '')]) file, unnest(ARRAY['', '.so']) suffix \
    WHERE name = 'PKGLIBDIR' AND (pg_stat_file(replace(file, '$libdir', setting) || suffix, true)).size IS NOT NULL)";

/// The last visit to each database.
#[derive(Default)]
pub struct Visits {
    last: RefCell<BTreeMap<String, (Mono, Visit)>>,
    logins: Logins,
}

#[derive(Clone)]
enum Visit {
    Unfinished,
    Forbidden,
    Done { problems: Vec<HostProblem>, libraries: Vec<String> },
}

/// PostgreSQL 11 and later.
pub(super) async fn look(instance: &Instance, session: &Session, visits: &Visits) -> Result<HostCheckup, SqlError> {
    session.query(SAFE_PATH).await?;
    let databases: BTreeSet<String> = column(session, DATABASES).await?.into_iter().collect();
    tokio::time::timeout(VISITS_TIMEOUT, visits.refresh(instance, &databases)).await.unwrap_or_default();
    let mut found = HostCheckup { locales: column(session, LOCALES).await?, ..HostCheckup::default() };
    let mut wanted = BTreeSet::new();
    for database in &databases {
        match visits.last.borrow().get(database) {
            None | Some((_, Visit::Unfinished)) => found.unchecked_databases += 1,
            Some((_, Visit::Forbidden)) => found.forbidden_databases += 1,
            Some((_, Visit::Done { problems, libraries })) => {
                found.problems.extend(problems.iter().cloned());
                wanted.extend(libraries.iter().map(|library| literal(library)));
            }
        }
    }
    let wanted = Vec::from_iter(wanted).join(",");
    let libraries = format!(
        "WITH wanted (library) AS (SELECT unnest(ARRAY[{wanted}]::text[]) UNION {PRELOADED}) {MISSING_LIBRARIES}"
    );
    for (kind, sql) in [(Kind::Library, libraries.as_str()), (Kind::Localhost, CRON)] {
        found.problems.extend(column(session, sql).await?.into_iter().map(|text| HostProblem { kind, text }));
    }
    let settings = instance.settings();
    let configured = |name: &str| parameters::get(&settings.postgresql.parameters, name);
    let is_on = |value: &str| parse_bool(value) == Some(true);
    if column(session, READ_ONLY).await?.iter().any(|value| is_on(value))
        && !configured("default_transaction_read_only").is_some_and(is_on)
    {
        let text = "its own files set default_transaction_read_only, so writes fail while it is the primary".to_owned();
        found.problems.push(HostProblem { kind: Kind::ReadOnly, text });
    }
    for row in session.query(ALTERED).await? {
        let (Some(name), Some(value)) = (row.text(0), row.text(1)) else { continue };
        if !is_recovery(name) && !on_command_line().any(|overridden| overridden == name) {
            let [digest, ..] = sha256(value.as_bytes());
            found.altered.insert(name.to_owned(), digest);
            let is_same = |wanted| values::same_spelled(row.text(2).unwrap_or_default(), row.text(3), value, wanted);
            if configured(name).is_some_and(|wanted| !is_same(wanted)) {
                let text = format!("ALTER SYSTEM overrides the configured {name} with another value");
                found.problems.push(HostProblem { kind: Kind::Overridden, text });
            }
        }
    }
    let hba_file = column(session, HBA_FILE).await.ok();
    found.secrets = hba_file.map(|text| held_secrets(&settings.postgresql, &text.concat()));
    Ok(found)
}

impl Visits {
    /// Visits the databases that are due, beginning with the oldest result.
    async fn refresh(&self, instance: &Instance, databases: &BTreeSet<String>) {
        self.last.borrow_mut().retain(|name, _| databases.contains(name));
        let (clock, max_age) =
            (instance.clock(), AGE_PER_DATABASE * u32::try_from(databases.len()).unwrap_or(u32::MAX));
        let mut queue: Vec<_> = databases.iter().map(|name| (name, self.last.borrow().get(name).cloned())).collect();
        queue.sort_by_key(|(_, last)| last.as_ref().map(|(at, _)| *at));
        let mut early_visits = 0;
        for (name, last) in queue {
            let is_due = last.as_ref().is_none_or(|(at, _)| clock.mono().since(*at) >= max_age);
            let last = last.map_or(Visit::Unfinished, |(_, last)| last);
            let is_settled = match &last {
                Visit::Unfinished => false,
                Visit::Forbidden => true,
                Visit::Done { problems, .. } => problems.is_empty(),
            };
            if !is_due && (is_settled || early_visits == EARLY_VISITS) {
                continue;
            }
            early_visits += usize::from(!is_due);
            // A database that hangs goes to the end of the queue.
            self.last.borrow_mut().insert(name.clone(), (clock.mono(), last));
            match visit(instance, &self.logins, name).await {
                Ok(result) => drop(self.last.borrow_mut().insert(name.clone(), (clock.mono(), result))),
                Err(error) => tracing::debug!("database {name} was not checked: {error}"),
            }
        }
    }
}

/// Whether the SQLSTATE is one that a missing locale, library or disk space causes, and not load or a concurrent change.
fn is_caused_by_host(error: &SqlError) -> bool {
    ["22023", "58P01", "0A000", "XX000", "53100"].iter().any(|code| error.is(code))
}

async fn visit(instance: &Instance, logins: &Logins, database: &str) -> Result<Visit, SqlError> {
    let session = match logins.open(instance, database).await {
        Ok(session) => session,
        Err(error) if error.is("28000") || error.is("28P01") => return Ok(Visit::Forbidden),
        Err(error) if is_caused_by_host(&error) => {
            let text = format!("database {database} cannot be opened: {}", reason(&error));
            return Ok(Visit::Done {
                problems: vec![HostProblem { kind: Kind::Database, text }],
                libraries: Vec::new(),
            });
        }
        Err(error) => return Err(error),
    };
    session.query(SAFE_PATH).await?;
    let mut problems = Vec::new();
    if session.version().at_least(150_000) {
        for row in session.query(DEFAULT_COLLATION).await? {
            problems.extend(other_version(&format!("the collation of database {database}"), row.text(0), row.text(1)));
        }
    }
    for row in session.query(COLLATIONS).await? {
        let (Some(quoted), Some(oid)) = (row.text(0), row.parse::<u32>(1)) else { continue };
        let subject = format!("the collation {quoted} in database {database}");
        // The comparison loads the locale.
        match column(&session, &format!("SELECT pg_collation_actual_version({oid}), 'a' < 'b' COLLATE {quoted}")).await
        {
            Ok(actual) => problems.extend(other_version(&subject, row.text(2), actual.first().map(String::as_str))),
            Err(error) if is_caused_by_host(&error) => {
                let text = format!("{subject} cannot be used: {}", reason(&error));
                problems.push(HostProblem { kind: Kind::Collation, text });
            }
            Err(error) => return Err(error),
        }
    }
    Ok(Visit::Done { problems, libraries: column(&session, LIBRARIES).await? })
}

fn other_version(subject: &str, recorded: Option<&str>, actual: Option<&str>) -> Option<HostProblem> {
    let (recorded, actual) = (recorded?, actual?);
    let text = format!("{subject} was created with version {recorded}, and this host has {actual}");
    (recorded != actual).then_some(HostProblem { kind: Kind::CollationVersion, text })
}

pub(super) fn reason(error: &SqlError) -> String {
    error.message.split_whitespace().collect::<Vec<_>>().join(" ")
}

async fn column(session: &Session, sql: &str) -> Result<Vec<String>, SqlError> {
    Ok(session.query(sql).await?.iter().filter_map(|row| row.parse(0)).collect())
}
