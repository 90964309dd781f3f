//! Reads the state of a session from one server, and restores it on another.
//!
//! The statements run in the client's session, so they qualify every name until they have set `search_path`. Texts
//! stay in the client's encoding. Reading changes nothing that outlasts its transaction.

use super::backend::{Backend, Batch, Defaults, Failure, OWN_STATEMENT};
use super::protocol::frames::{Fields, Malformed};
use super::protocol::sql;
use crate::reports::sessions::{Obstacle, Reason};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use tokio::sync::OnceCell;

/// Replaces the session's own timeouts, which may be too short, or let the proxy wait for a lock without end.
const TIMEOUT: &str = "'5s'";

/// Every row of these statements consists of a kind, a name and a value.
const IDENTITY: &str = "VALUES ('identity', 'role', pg_catalog.current_setting('role')),
    ('identity', 'session_authorization', pg_catalog.current_setting('session_authorization')),
    ('path', '', pg_catalog.current_setting('search_path')),
    ('identity', 'client_encoding', pg_catalog.current_setting('client_encoding'))";
const SETTINGS: &str = "SELECT source, name, setting FROM pg_catalog.pg_settings
    WHERE source OPERATOR(pg_catalog.=) 'session'
    AND name OPERATOR(pg_catalog.<>) ALL
        ('{statement_timeout,transaction_timeout,transaction_isolation,transaction_read_only,transaction_deferrable}')";
const OBJECTS: &str = "SELECT 'custom', name, current_setting(name, true) FROM unnest(string_to_array($1, ',')) name
        WHERE current_setting(name, true) IS NOT NULL AND name NOT IN (SELECT lower(s.name) FROM pg_settings s)
    UNION ALL SELECT 'defined', name, context FROM pg_settings WHERE strpos(name, '.') > 0
    UNION ALL SELECT 'listen', quote_ident(name), '' FROM pg_listening_channels() name
    UNION ALL SELECT CASE WHEN from_sql THEN 'prepare' ELSE 'parse' END, name, statement
        FROM pg_prepared_statement() WHERE name <> $2
    UNION ALL SELECT 'server', extract(epoch FROM pg_postmaster_start_time())::numeric::text,
        CASE WHEN NOT pg_is_in_recovery() THEN (pg_current_wal_flush_lsn() - '0/0')::text END";
const PINS: &str = "SELECT 'temporary', '', '' WHERE EXISTS
        (SELECT FROM pg_depend WHERE refclassid = 'pg_namespace'::regclass AND refobjid = pg_my_temp_schema())
    UNION ALL (SELECT 'lock', '', '' FROM pg_lock_status() WHERE locktype = 'advisory' AND pid = pg_backend_pid() LIMIT 1)
    UNION ALL SELECT 'cursor', '', '' FROM pg_cursor() WHERE is_holdable";

/// The objects of a database that may set or read settings, with their text. `$1` matches a call in a stored expression.
const SOURCES: &str = "SELECT 'function ' || oid::regproc, replace(prosrc, 'set_config_by_name', 'set_config(name')
        FROM pg_proc WHERE oid >= 16384 AND prosrc ~ '[sS][eE][tT]'
    UNION ALL SELECT 'function ' || oid::regproc, 'SET ' || split_part(unnest(proconfig), '=', 1)
        FROM pg_proc WHERE oid >= 16384
    UNION ALL SELECT 'function ' || oid::regproc, pg_get_function_arguments(oid)
        FROM pg_proc WHERE oid >= 16384 AND proargdefaults::text ~ $1
    UNION ALL SELECT 'a default setting', 'SET ' || split_part(unnest(setconfig), '=', 1) FROM pg_db_role_setting
    UNION ALL SELECT 'policy ' || polname, concat(pg_get_expr(polqual, polrelid), ' ', pg_get_expr(polwithcheck, polrelid))
        FROM pg_policy WHERE concat(polqual, polwithcheck) ~ $1
    UNION ALL SELECT 'view ' || ev_class::regclass, pg_get_ruledef(oid)
        FROM pg_rewrite WHERE oid >= 16384 AND concat(ev_qual, ev_action) ~ $1
    UNION ALL SELECT 'table ' || adrelid::regclass, pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adbin::text ~ $1
    UNION ALL SELECT 'constraint ' || conname, pg_get_constraintdef(oid) FROM pg_constraint WHERE conbin::text ~ $1
    UNION ALL SELECT 'trigger ' || tgname, pg_get_triggerdef(oid) FROM pg_trigger WHERE tgqual::text ~ $1
    UNION ALL SELECT 'domain ' || typname, typdefault FROM pg_type WHERE typdefaultbin::text ~ $1";
const SOURCES_14: &str = "SELECT 'function ' || oid::regproc, pg_get_functiondef(oid)
    FROM pg_proc WHERE oid >= 16384 AND prosqlbody::text ~ $1";
/// Whether a function named `$1` can run a string as SQL, also by passing it on. Reads only the functions that it may call.
const EXECUTES: &str = "WITH RECURSIVE
    own AS (SELECT oid, lower(proname) AS name FROM pg_proc WHERE oid >= 16384),
    reached AS (SELECT oid FROM own WHERE name = $1
        UNION SELECT own.oid FROM own JOIN (SELECT unnest(ARRAY(
            SELECT regexp_split_to_table(lower(prosrc), '[^[:alnum:]_]+') FROM pg_proc WHERE oid = reached.oid
            UNION SELECT lower(proname) FROM pg_depend JOIN pg_proc p ON p.oid = refobjid
            WHERE classid = 'pg_proc'::regclass AND objid = reached.oid AND refclassid = classid
        )) AS name FROM reached) words USING (name))
    SELECT EXISTS (SELECT FROM reached
        WHERE (SELECT lower(prosrc) ~ 'execute|spi_exec' FROM pg_proc WHERE oid = reached.oid))";
/// The OIDs of `set_config` and `current_setting`.
const CALL: &[u8] = b":funcid (2077|2078|3294) ";

/// Appends the schemas to `search_path` that are not controlled by other users. The server analyses a statement again
/// whenever the path has changed, so any path will do under which it has the same parameters and columns.
const WIDEN_PATH: &str = "SELECT set_config('search_path', concat_ws(',', nullif($1, ''),
        string_agg(quote_ident(nspname), ',' ORDER BY nspname)), true)
    FROM pg_namespace n JOIN pg_roles r ON r.oid = nspowner JOIN pg_database ON datname = current_database()
    WHERE nspname !~ '^pg_' AND (rolsuper OR rolname = CURRENT_USER OR nspowner = datdba)
    AND NOT has_schema_privilege('public', n.oid, 'CREATE')";

const SET: &str = "SELECT pg_catalog.set_config($1, $2, false)";
const SET_IF_DIFFERENT: &str = "SELECT CASE WHEN pg_catalog.texteq(pg_catalog.current_setting($1, true), $2) \
    THEN NULL ELSE pg_catalog.set_config($1, $2, false) END";

#[derive(Debug)]
pub enum StateError {
    /// The connection is still usable.
    Obstacle(Obstacle),
    Broken(Failure),
}

impl From<Reason> for StateError {
    fn from(reason: Reason) -> Self {
        Self::Obstacle(reason.into())
    }
}

impl From<Malformed> for StateError {
    fn from(_: Malformed) -> Self {
        Reason::Unreadable.into()
    }
}

/// Gives a failed statement this reason.
fn because(reason: Reason) -> impl Fn(Failure) -> StateError {
    move |failure| match failure {
        Failure::Statement(_) => StateError::Obstacle(reason.with(failure)),
        other => StateError::Broken(other),
    }
}

fn timeouts(backend: &Backend) -> &'static [&'static str] {
    if backend.version >= 17 { &["statement_timeout", "transaction_timeout"] } else { &["statement_timeout"] }
}

/// A running `transaction_timeout` can only be turned off.
fn replacement(timeout: &str) -> &'static str {
    if timeout == "statement_timeout" { TIMEOUT } else { "'0'" }
}

/// A batch whose first rows are the session's own timeouts.
fn begin(backend: &Backend) -> Batch {
    let mut batch = Batch::begin();
    for name in timeouts(backend) {
        batch.run(format!("SHOW {name}"), &[]);
        batch.run(format!("SET LOCAL {name} = {}", replacement(name)), &[]);
    }
    batch
}

fn use_catalog(batch: &mut Batch, backend: &Backend) {
    batch.run("SET LOCAL search_path = pg_catalog, pg_temp", &[]);
    if backend.version >= 11 {
        batch.run("SET LOCAL jit = off", &[]);
    }
}

pub fn catalog_batch(backend: &Backend) -> Batch {
    let mut batch = begin(backend);
    use_catalog(&mut batch, backend);
    batch
}

/// The custom settings that the objects of a database mention.
#[derive(Default)]
pub struct Catalog {
    pub names: BTreeSet<String>,
    /// An object that computes the name of a setting.
    pub computed_in: Option<String>,
    /// The results of [`EXECUTES`] for the names that sessions have asked about.
    executes: RefCell<BTreeMap<Vec<u8>, Rc<OnceCell<bool>>>>,
}

impl Catalog {
    /// Whether one of these functions can run a string as SQL. The names are in lower case.
    pub async fn has_executor(&self, backend: &mut Backend, names: &BTreeSet<Vec<u8>>) -> Result<bool, StateError> {
        for name in names {
            let cell = Rc::clone(self.executes.borrow_mut().entry(name.clone()).or_default());
            if *cell.get_or_try_init(|| Self::executes(backend, name)).await? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn executes(backend: &mut Backend, name: &[u8]) -> Result<bool, StateError> {
        let mut batch = catalog_batch(backend);
        batch.run("SET LOCAL client_encoding = SQL_ASCII", &[]);
        batch.run(EXECUTES, &[name]);
        let row = backend.run(batch).await.map_err(because(Reason::Unreadable))?.rows.pop();
        Ok(row.is_none_or(|row| row.concat() != b"f"))
    }

    pub async fn read(backend: &mut Backend) -> Result<Self, StateError> {
        let mut batch = catalog_batch(backend);
        batch.run("SET LOCAL client_encoding = SQL_ASCII", &[]);
        batch.run("SET LOCAL quote_all_identifiers = off", &[]);
        batch.run(SOURCES, &[CALL]);
        if backend.version >= 14 {
            batch.run(SOURCES_14, &[CALL]);
        }
        let mut catalog = Self::default();
        for row in backend.run(batch).await.map_err(because(Reason::Unreadable))?.rows {
            let [object, text] = row.as_slice() else { continue };
            let found = sql::scan(text);
            if found.computes_names || !found.parameters.is_empty() {
                catalog.computed_in = Some(String::from_utf8_lossy(object).into_owned());
            }
            catalog.names.extend(found.names);
        }
        Ok(catalog)
    }
}

type Values = BTreeMap<Vec<u8>, Vec<u8>>;

#[derive(Default, PartialEq, Eq)]
struct Settings {
    /// The role, the session user and the encoding.
    identity: Values,
    session: Values,
    custom: Values,
    channels: BTreeSet<Vec<u8>>,
}

#[derive(PartialEq, Eq)]
enum Origin {
    /// The text of the command.
    Prepare(Vec<u8>),
    /// The text of the statement.
    Parse(Vec<u8>),
    /// The body of the message.
    Unnamed(Vec<u8>),
}

/// What a client has cached about a statement.
#[derive(PartialEq, Eq)]
struct Shape {
    /// Their number and types, as in Parse.
    parameters: Vec<u8>,
    /// Names and types.
    columns: Vec<Vec<u8>>,
}

#[derive(Default)]
pub struct State {
    /// The custom settings that were looked for, separated by commas.
    names: String,
    timeouts: Vec<(&'static str, Vec<u8>)>,
    settings: Settings,
    /// The parameters of the loaded extensions, with their contexts.
    defined: Values,
    /// From ALTER ROLE and ALTER DATABASE. They cannot be restored as defaults, so they must not have changed.
    defaults: Defaults,
    search_path: Vec<u8>,
    /// A statement was prepared under another `search_path`.
    needs_wide_path: bool,
    statements: BTreeMap<Vec<u8>, Origin>,
    shapes: Vec<Shape>,
    server_started: Vec<u8>,
    version: u32,
    /// The WAL position, unless the server is a standby.
    position: Option<u64>,
}

impl State {
    /// `unnamed` is the Parse of the unnamed statement.
    pub async fn read(backend: &mut Backend, names: String, unnamed: Option<&[u8]>) -> Result<Self, StateError> {
        let mut state = Self::query(backend, names, unnamed, Some(PINS)).await?;
        match state.describe(backend).await {
            Err(StateError::Obstacle(_)) => state.needs_wide_path = true,
            result => return result.map(|()| state),
        }
        state.describe(backend).await.map(|()| state)
    }

    async fn query(
        backend: &mut Backend,
        names: String,
        unnamed: Option<&[u8]>,
        pins: Option<&str>,
    ) -> Result<Self, StateError> {
        let mut batch = begin(backend);
        batch.run(IDENTITY, &[]);
        // The current role may see fewer settings than the one that made them.
        batch.run("SET LOCAL ROLE NONE", &[]);
        batch.run(SETTINGS, &[]);
        use_catalog(&mut batch, backend);
        batch.run(OBJECTS, &[names.as_bytes(), OWN_STATEMENT.as_bytes()]);
        if let Some(pins) = pins {
            batch.run(pins, &[]);
        }
        let mut rows = backend.run(batch).await.map_err(because(Reason::Unreadable))?.rows.into_iter();
        let timeouts = timeouts(backend).iter().zip(&mut rows).map(|(name, row)| (*name, row.concat())).collect();
        let mut state =
            Self { names, timeouts, version: backend.version, defaults: backend.defaults.clone(), ..Self::default() };
        for row in rows {
            state.add(row.try_into().map_err(|_| Malformed)?)?;
        }
        state.statements.extend(unnamed.map(|parse| (Vec::new(), Origin::Unnamed(parse.to_vec()))));
        Ok(state)
    }

    fn add(&mut self, [kind, name, value]: [Vec<u8>; 3]) -> Result<(), Reason> {
        let settings = &mut self.settings;
        match kind.as_slice() {
            b"identity" => drop(settings.identity.insert(name, value)),
            b"session" => drop(settings.session.insert(name, value)),
            b"defined" => drop(self.defined.insert(name, value)),
            b"path" => self.search_path = value,
            b"custom" => drop(settings.custom.insert(name, value)),
            b"listen" => drop(settings.channels.insert(name)),
            b"parse" => drop(self.statements.insert(name, Origin::Parse(value))),
            b"prepare" if sql::is_lone_prepare(&value) => drop(self.statements.insert(name, Origin::Prepare(value))),
            b"server" => (self.server_started, self.position) = (name, String::from_utf8_lossy(&value).parse().ok()),
            b"prepare" => return Err(Reason::PreparedStatement),
            b"temporary" => return Err(Reason::TemporaryObjects),
            b"lock" => return Err(Reason::AdvisoryLocks),
            b"cursor" => return Err(Reason::HeldCursors),
            _ => return Err(Reason::Unreadable),
        }
        Ok(())
    }

    fn statement_batch(&self, backend: &Backend) -> Batch {
        let mut batch = begin(backend);
        if self.needs_wide_path {
            use_catalog(&mut batch, backend);
            batch.run(WIDEN_PATH, &[&self.search_path]);
        }
        batch
    }

    /// Fails for a statement whose result has changed since it was prepared. The client would misread its rows.
    async fn describe(&mut self, backend: &mut Backend) -> Result<(), StateError> {
        if self.statements.is_empty() {
            return Ok(());
        }
        let mut batch = self.statement_batch(backend);
        for name in self.statements.keys() {
            batch.push(b'D', &[b"S", name, b"\0"]);
        }
        for (parameters, row) in backend.run(batch).await.map_err(because(Reason::PreparedStatement))?.descriptions {
            let (mut fields, mut columns) = (Fields(row.as_deref().unwrap_or(&[0, 0])), Vec::new());
            for _ in 0..fields.count()? {
                // An upgrade gives the system's views other OIDs.
                let (name, _table_and_column, data_type) = (fields.string()?, fields.bytes(6)?, fields.bytes(12)?);
                columns.push([name, data_type].concat());
            }
            self.shapes.push(Shape { parameters: parameters.to_vec(), columns });
        }
        Ok(())
    }

    pub fn listens(&self) -> bool {
        !self.settings.channels.is_empty()
    }

    /// Restores the state in a new session, and reads it back to see that it is the same.
    pub async fn restore(&self, backend: &mut Backend) -> Result<Self, StateError> {
        if self.defaults.is_none() || self.defaults != backend.defaults {
            return Err(StateError::Obstacle(
                Reason::Settings.with("the defaults of the role or the database have changed"),
            ));
        }
        backend.run(self.settings_batch()?).await.map_err(because(Reason::Settings))?;
        let (mut batch, mut unnamed) = (self.statement_batch(backend), None);
        for ((name, origin), shape) in self.statements.iter().zip(&self.shapes) {
            match origin {
                Origin::Prepare(command) => batch.run(command, &[]),
                Origin::Parse(text) => batch.push(b'P', &[name, b"\0", text, b"\0", &shape.parameters]),
                Origin::Unnamed(parse) => batch.push(b'P', &[*unnamed.insert(parse.as_slice())]),
            }
        }
        if !self.statements.is_empty() {
            backend.run(batch).await.map_err(because(Reason::PreparedStatement))?;
        }
        let mut names = vec![self.names.as_str().into()];
        names.extend(self.extension_settings().map(|name| String::from_utf8_lossy(name)));
        let new = Self::query(backend, names.join(","), unnamed, None).await?;
        let mut new = Self { needs_wide_path: self.needs_wide_path, ..new };
        new.describe(backend).await?;
        // Until the new session loads an extension, its parameters are custom settings there.
        for name in self.extension_settings() {
            new.settings.session.extend(new.settings.custom.remove_entry(name));
        }
        new.settings.custom.retain(|name, _| !self.defined.contains_key(name));
        if new.settings != self.settings || !new.timeouts.starts_with(&self.timeouts) {
            return Err(Reason::Settings.into());
        }
        if new.statements != self.statements || new.shapes != self.shapes {
            return Err(Reason::PreparedStatement.into());
        }
        Ok(new)
    }

    /// Those that the session has set. An extension can discard a privileged one when it is loaded.
    fn extension_settings(&self) -> impl Iterator<Item = &Vec<u8>> {
        self.settings.session.keys().filter(|name| self.defined.get(*name).is_some_and(|context| context == b"user"))
    }

    /// Whether the server of `new` continues where this one has stopped.
    pub fn check_successor(&self, new: &Self) -> Result<(), Reason> {
        // The server has not stopped, so it was pg_terminate_backend that ended the session.
        if new.server_started == self.server_started {
            return Err(Reason::Unplanned);
        }
        if new.position < self.position || new.version < self.version { Err(Reason::Restore) } else { Ok(()) }
    }

    fn settings_batch(&self) -> Result<Batch, Malformed> {
        let (mut batch, settings) = (Batch::begin(), &self.settings);
        let identity = |name: &'static [u8]| settings.identity.get(name).map(|value| [name, value]).ok_or(Malformed);
        for (name, value) in &self.timeouts {
            let sql = format!("{SET_IF_DIFFERENT}, pg_catalog.set_config($1, {}, true)", replacement(name));
            batch.run(sql, &[name.as_bytes(), value]);
        }
        batch.run(SET_IF_DIFFERENT, &identity(b"client_encoding")?);
        // Until its library is loaded, a parameter of PL/pgSQL is not in pg_settings.
        if settings.session.keys().any(|name| name.starts_with(b"plpgsql.")) {
            batch.run("DO 'BEGIN END'", &[]);
        }
        for (name, value) in &settings.session {
            batch.run(SET, &[name, value]);
        }
        for (name, value) in &settings.custom {
            batch.run(SET_IF_DIFFERENT, &[name, value]);
        }
        // These give up the privileges that the settings may need.
        batch.run(SET_IF_DIFFERENT, &identity(b"session_authorization")?);
        batch.run(SET_IF_DIFFERENT, &identity(b"role")?);
        for channel in &settings.channels {
            batch.run([b"LISTEN ", channel.as_slice()].concat(), &[]);
        }
        Ok(batch)
    }
}
