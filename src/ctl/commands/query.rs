//! `patronictl query`.

use crate::cluster::{Member, json_text};
use crate::config::yaml;
use crate::ctl::CtlError;
use crate::ctl::context::Context;
use crate::ctl::output::Format;
use crate::ctl::query_args::Query;
use crate::ctl::select::{self, RoleChoice};
use crate::ctl::sql_value::SqlValue;
use crate::ctl::table::{self, Align};
use crate::ctl::watch::Repeat;
use crate::membership::{State, authority_file};
use crate::postgres::connection::conninfo::Conninfo;
use crate::postgres::connection::passfile::{self, Purpose};
use crate::postgres::connection::session::IN_RECOVERY;
use crate::postgres::connection::sql_error::SqlError;
use crate::postgres::connection::text_query::{QueryResult, TextSession};
use crate::postgres::connection::wire::endpoints;
use serde_json::{Map, Value};
use std::path::Path;
use std::time::Duration;

/// Per host.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Shown in `pg_stat_activity`.
const APPLICATION_NAME: &str = "Patroni ctl";
/// The libpq environment variables that supply defaults.
const ENVIRONMENT: [(&str, &str); 11] = [
    ("user", "PGUSER"),
    ("password", "PGPASSWORD"),
    ("dbname", "PGDATABASE"),
    ("options", "PGOPTIONS"),
    ("sslmode", "PGSSLMODE"),
    ("sslcert", "PGSSLCERT"),
    ("sslkey", "PGSSLKEY"),
    ("sslrootcert", "PGSSLROOTCERT"),
    ("sslcrl", "PGSSLCRL"),
    ("sslnegotiation", "PGSSLNEGOTIATION"),
    ("channel_binding", "PGCHANNELBINDING"),
];

/// The result of one execution.
struct Outcome {
    /// `None`: the only row is a timestamp and a message.
    columns: Option<Vec<String>>,
    rows: Vec<Vec<SqlValue>>,
    /// Why the SQL was not run, or has failed.
    error: Option<String>,
}

/// Runs SQL on a member, once or repeatedly.
pub async fn run(context: &mut Context<'_>, args: &Query) -> Result<(), CtlError> {
    let file = args.file.as_deref().map(|path| read(context, path)).transpose()?;
    let sql = match (file, &args.command) {
        (Some(_), Some(_)) => {
            return Err(CtlError::message("--file and --command are mutually exclusive options"));
        }
        (Some(sql), None) => sql,
        (None, Some(sql)) => sql.clone(),
        (None, None) => return Err(CtlError::message("You need to specify either --command or --file")),
    };
    let password = if args.password { Some(context.console.prompt_hidden("Password")?) } else { None };
    let name = context.cluster_name(args.cluster_name.as_ref())?;
    let mut repeat = Repeat::new(args.watch)?;
    let (mut clusters, mut is_repetition) = (context.load_all(&name).await?, false);
    while repeat.again(context).await {
        // The role may have moved. While the DCS is down, the last member is asked.
        if std::mem::replace(&mut is_repetition, true) {
            clusters = context.load_all(&name).await.unwrap_or(clusters);
        }
        let outcome = match select::any(&clusters, args.role, args.member.as_deref())? {
            Some(member) => ask(context, member, args, password.as_deref(), &sql).await?,
            None => failure(context, no_connection(args)),
        };
        if let Some(error) = outcome.error.as_ref().filter(|_| context.console.is_strict) {
            return Err(CtlError::message(error));
        }
        print(context, &outcome, args);
    }
    Ok(())
}

fn read(context: &mut Context<'_>, path: &Path) -> Result<String, CtlError> {
    if path.as_os_str() == "-" {
        return context.console.read_all();
    }
    std::fs::read_to_string(path).map_err(|error| {
        let reason = error.to_string();
        let reason = reason.split(" (os error").next().unwrap_or_default();
        CtlError::Usage(format!("Invalid value for '--file' / '-f': '{}': {reason}", path.display()))
    })
}

fn message(context: &Context<'_>, text: String) -> Outcome {
    let row = [context.timestamp(false), text].map(|text| SqlValue::Plain(Value::String(text)));
    Outcome { columns: None, rows: vec![row.to_vec()], error: None }
}

fn failure(context: &Context<'_>, text: String) -> Outcome {
    Outcome { error: Some(text.clone()), ..message(context, text) }
}

fn no_connection(args: &Query) -> String {
    match (&args.member, args.role) {
        (Some(member), _) => format!("No connection to member {member} is available"),
        (None, Some(role)) => format!("No connection to role '{}' is available", role.name()),
        (None, None) => "No connection is available".to_owned(),
    }
}

async fn ask(
    context: &Context<'_>,
    member: &Member,
    args: &Query,
    password: Option<&str>,
    sql: &str,
) -> Result<Outcome, CtlError> {
    let conn = connection(context, member, args, password)?;
    let mut connect_failed = true;
    let asked = async {
        let mut session = TextSession::open(&conn, &application_name(), CONNECT_TIMEOUT).await?;
        connect_failed = false;
        if !has_role(&mut session, args.role).await? {
            return Ok(None);
        }
        session.run(sql).await.map(Some)
    };
    let asked = asked.await;
    Ok(match asked {
        Ok(Some(response)) => table(response).unwrap_or_else(|text| message(context, refused(&text))),
        Ok(None) => failure(context, no_connection(args)),
        Err(SqlError { message: text, .. }) if connect_failed => {
            failure(context, refused(&format!("connection failed: {text}")))
        }
        Err(SqlError { code, message: text, .. }) => {
            let error = code.as_ref().map_or(text.clone(), |code| format!("{text} (SQLSTATE {code})"));
            Outcome { error: Some(error), ..message(context, refused(&code.unwrap_or(text))) }
        }
    })
}

fn refused(text: &str) -> String {
    format!("ERROR, SQLSTATE: {}", text.replace('\n', " "))
}

/// The DCS may be out of date, so an explicit role is verified on the server.
async fn has_role(session: &mut TextSession, role: Option<RoleChoice>) -> Result<bool, SqlError> {
    let wanted = match role {
        None | Some(RoleChoice::Any | RoleChoice::Leader) => return Ok(true),
        Some(RoleChoice::Primary) => "f",
        Some(RoleChoice::Replica | RoleChoice::Standby | RoleChoice::StandbyLeader) => "t",
    };
    let QueryResult::Rows { rows, .. } = session.run(IN_RECOVERY).await? else { return Ok(wanted == "t") };
    let in_recovery = rows.first().and_then(|row| row.first()?.as_deref());
    Ok(in_recovery.unwrap_or("t") == wanted)
}

/// On a host that `init` or `join` has set up, root and the agent's user can read the superuser's password. It is sent
/// only to a server with a certificate of this cluster.
fn superuser_login(context: &Context<'_>, args: &Query) -> Option<Conninfo> {
    let dir = crate::config::membership::directory(context.config_file()?)?;
    let state = State::require(&dir).ok()?;
    if args.cluster_name.as_ref().is_some_and(|name| *name != state.scope) {
        return None;
    }
    let authority = authority_file(&state, &dir).to_string_lossy().into_owned();
    let login = [
        ("user", state.membership.superuser),
        ("password", state.secrets.superuser_password?),
        ("sslmode", "verify-full".to_owned()),
        ("sslrootcert", authority),
    ];
    Some(login.into_iter().map(|(key, value)| (key.to_owned(), value)).collect())
}

fn connection(
    context: &Context<'_>,
    member: &Member,
    args: &Query,
    password: Option<&str>,
) -> Result<Conninfo, CtlError> {
    let url = member.data.conn_url.as_deref().unwrap_or_default();
    let place = crate::cluster::conn_kwargs(url);
    let place = place.ok_or_else(|| CtlError::message(format!("member {} has no usable conn_url", member.name)))?;
    let mut conn: Conninfo = place.into_iter().filter(|(key, _)| matches!(key.as_str(), "host" | "port")).collect();
    for (key, value) in [("user", args.username.as_deref()), ("password", password), ("dbname", args.dbname.as_deref())]
    {
        if let Some(value) = value {
            conn.insert(key.to_owned(), value.to_owned());
        }
    }
    for (key, variable) in ENVIRONMENT {
        if let Some(value) = std::env::var(variable).ok().filter(|v| !v.is_empty()) {
            conn.entry(key.to_owned()).or_insert(value);
        }
    }
    let given_user = conn.get("user").cloned();
    if given_user.is_none() {
        let user = crate::sys::user_name()
            .ok_or_else(|| CtlError::message("the current user has no name: specify one with -U"))?;
        conn.insert("user".to_owned(), user);
    }
    let has_password =
        endpoints(&conn).iter().flatten().any(|it| passfile::password(&conn, it, Purpose::Sql).is_some());
    if !has_password
        && let Some(login) = superuser_login(context, args)
        && given_user.is_none_or(|user| login.get("user") == Some(&user))
    {
        conn.extend(login);
    }
    Ok(conn)
}

fn application_name() -> String {
    std::env::var("PGAPPNAME").ok().filter(|n| !n.is_empty()).unwrap_or_else(|| APPLICATION_NAME.to_owned())
}

/// The result rows, or the reason why there are none.
fn table(response: QueryResult) -> Result<Outcome, String> {
    let (columns, rows) = match response {
        QueryResult::Rows { columns, rows } => (columns, rows),
        QueryResult::Done(Some(tag)) => {
            return Err(format!("the last operation didn't produce records (command status: {tag})"));
        }
        QueryResult::Done(None) => {
            return Err("the last operation didn't produce records (result status: EMPTY_QUERY)".to_owned());
        }
        QueryResult::Copy => return Err("COPY cannot be used with this method; use copy() instead".to_owned()),
    };
    let read = |row: Vec<Option<String>>| {
        let values = columns.iter().zip(row);
        values.map(|((_, oid), value)| SqlValue::read(*oid, value.as_deref())).collect::<Result<Vec<_>, _>>()
    };
    let rows = rows.into_iter().map(read).collect::<Result<Vec<_>, _>>()?;
    Ok(Outcome { error: None, columns: Some(columns.into_iter().map(|(name, _)| name).collect()), rows })
}

fn print(context: &mut Context<'_>, outcome: &Outcome, args: &Query) {
    let columns = outcome.columns.as_deref().unwrap_or_default();
    let text = match args.format {
        Format::Json | Format::TopologyJson => json_text(&objects(columns, outcome)),
        Format::Yaml => yaml::dump(&Value::Array(objects(columns, outcome)), true),
        Format::Tsv => {
            let head = (!columns.is_empty()).then(|| columns.join(&args.delimiter));
            let line = |row: &Vec<SqlValue>| texts(row).join(&args.delimiter);
            let lines: Vec<String> = head.into_iter().chain(outcome.rows.iter().map(line)).collect();
            if lines.is_empty() {
                return;
            }
            lines.join("\n")
        }
        Format::Pretty | Format::Topology => {
            let fields: Vec<String> = match &outcome.columns {
                Some(columns) => columns.clone(),
                None => (1..=2).map(|n| format!("Field {n}")).collect(),
            };
            let fields: Vec<(&str, Align)> = fields.iter().map(|name| (name.as_str(), Align::Left)).collect();
            table::draw("", &fields, &outcome.rows.iter().map(|row| texts(row)).collect::<Vec<_>>())
        }
    };
    context.console.line(&text);
}

fn texts(row: &[SqlValue]) -> Vec<String> {
    row.iter().map(SqlValue::text).collect()
}

fn objects(columns: &[String], outcome: &Outcome) -> Vec<Value> {
    let object = |row: &Vec<SqlValue>| {
        Value::Object(columns.iter().cloned().zip(row.iter().map(SqlValue::json)).collect::<Map<_, _>>())
    };
    outcome.rows.iter().map(object).collect()
}
