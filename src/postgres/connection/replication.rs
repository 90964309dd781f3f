//! Replication connections: log in like a WAL receiver, then run IDENTIFY_SYSTEM or TIMELINE_HISTORY, or request WAL.

use super::conninfo::{Conninfo, set_user};
use super::local;
use super::member_session;
use super::options::{CONNECT_TIMEOUT, SessionOptions};
use super::passfile::{self, Purpose};
use super::session::{IN_RECOVERY, Session, identifier};
use super::sql_error::{SqlError, Stage};
use super::tls::{Attempt, Tls};
use super::wire::{Endpoint, Wire, endpoints, server_error};
use crate::cluster::{SenderWal, Upstream};
use crate::net::Failures;
use crate::postgres::data_dir::history::parse;
use crate::postgres::instance::Instance;
use crate::postgres::{LeaderPoint, PgError};
use crate::types::{Lsn, Timeline};
use fallible_iterator::FallibleIterator;
use postgres_protocol::authentication::{md5_hash, sasl};
use postgres_protocol::message::backend::{AuthenticationSaslBody, DataRowBody, Message};
use postgres_protocol::message::frontend;
use std::time::Duration;
use tokio::time::timeout;
use tracing::{debug, error, info};

/// A WAL sender serves these commands from memory or from one small file.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// A session with a WAL sender. Dropping it closes it.
pub struct ReplicationSession {
    wire: Wire,
}

/// The result of IDENTIFY_SYSTEM.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SystemIdentity {
    /// `systemid`.
    pub system_id: String,
    pub timeline: Timeline,
    /// `xlogpos`: flushed on a primary, replayed or received on a standby.
    pub lsn: Lsn,
}

impl ReplicationSession {
    /// Connects and logs in, trying each host with and without TLS according to `sslmode`. Each attempt times out after
    /// 3 s.
    pub async fn open(conn: &Conninfo) -> Result<Self, SqlError> {
        Self::open_as(conn, "Patroni").await
    }

    /// Like [`Self::open`], with another `application_name`.
    pub async fn open_as(conn: &Conninfo, name: &str) -> Result<Self, SqlError> {
        let places = endpoints(conn)?;
        let tls = Tls::of(conn, places.iter().all(|p| matches!(p, Endpoint::Socket(..))))?;
        let mut failures = Failures::default();
        for place in &places {
            let mut earlier = None;
            for attempt in tls.attempts() {
                let error = match timeout(CONNECT_TIMEOUT, log_in(place, *attempt, &tls, conn, name)).await {
                    Ok(Ok(wire)) => return Ok(Self { wire }),
                    Ok(Err(error)) => error,
                    Err(_) => SqlError::unanswered("timeout expired"),
                };
                let again = Tls::worth_another(&error);
                failures.add(error.clone().after(earlier.replace(error)));
                if !again {
                    break;
                }
            }
        }
        Err(failures.or(SqlError::new(Stage::Connect, "no host")))
    }

    pub async fn identify_system(&mut self) -> Result<SystemIdentity, SqlError> {
        let row = self.query("IDENTIFY_SYSTEM").await?;
        let column = |i: usize| row.get(i).cloned().flatten().unwrap_or_default();
        let unreadable = |_| SqlError::new(Stage::Statement, "invalid response to IDENTIFY_SYSTEM");
        Ok(SystemIdentity {
            system_id: column(0),
            timeline: Timeline(column(1).parse().map_err(|e: std::num::ParseIntError| unreadable(e.to_string()))?),
            lsn: column(2).parse().map_err(|e: crate::types::LsnParseError| unreadable(e.to_string()))?,
        })
    }

    /// The server's version (PostgreSQL 10 and later).
    pub async fn version(&mut self) -> Result<Option<crate::types::PgVersion>, SqlError> {
        Ok(self.show("server_version_num").await?.and_then(|number| number.parse().ok()).map(crate::types::PgVersion))
    }

    /// The value of a parameter (PostgreSQL 10 and later).
    pub async fn show(&mut self, name: &str) -> Result<Option<String>, SqlError> {
        Ok(self.query(&format!("SHOW {name}")).await?.into_iter().next().flatten())
    }

    /// TIMELINE_HISTORY: the content of the history file of a timeline above 1.
    pub async fn timeline_history(&mut self, timeline: Timeline) -> Result<String, SqlError> {
        let row = self.query(&format!("TIMELINE_HISTORY {timeline}")).await?;
        row.into_iter()
            .nth(1)
            .flatten()
            .ok_or_else(|| SqlError::new(Stage::Statement, "invalid response to TIMELINE_HISTORY"))
    }

    /// START_REPLICATION without a slot: whether the server sends WAL from this position, or reports its segment as removed.
    pub async fn sends_wal(mut self, timeline: Timeline, from: Lsn) -> Result<bool, SqlError> {
        const UNDEFINED_FILE: &str = "58P01";
        let command = format!("START_REPLICATION {from} TIMELINE {timeline}");
        let first_data = async {
            self.wire.send(|out| frontend::query(&command, out)).await?;
            loop {
                match self.wire.receive().await? {
                    Message::CopyData(body) if body.data().first() == Some(&b'w') => return Ok(true),
                    Message::ErrorResponse(body) => {
                        let error = server_error(Stage::Statement, &body);
                        return if error.is(UNDEFINED_FILE) { Ok(false) } else { Err(error) };
                    }
                    _ => {}
                }
            }
        };
        let late = |_| SqlError::new(Stage::TimedOut, format!("no response to {command} within 2 seconds"));
        timeout(QUERY_TIMEOUT, first_data).await.map_err(late)?
    }

    /// START_REPLICATION without a slot: this many bytes of WAL, which the server must have. It sends no status update,
    /// so it confirms nothing. The caller limits the time.
    pub async fn read_wal(mut self, timeline: Timeline, from: Lsn, length: u64) -> Result<Vec<u8>, SqlError> {
        /// The type, two positions and a time.
        const DATA_HEADER: usize = 25;
        let (command, length) = (format!("START_REPLICATION {from} TIMELINE {timeline}"), length.try_into());
        let (mut wal, length) = (Vec::new(), length.unwrap_or(usize::MAX));
        self.wire.send(|out| frontend::query(&command, out)).await?;
        while wal.len() < length {
            match self.wire.receive().await? {
                Message::CopyData(body) if body.data().first() == Some(&b'w') => {
                    wal.extend_from_slice(body.data().get(DATA_HEADER..).unwrap_or_default());
                }
                Message::CopyData(_) => {}
                Message::ErrorResponse(body) => return Err(server_error(Stage::Statement, &body)),
                _ => return Err(SqlError::new(Stage::Statement, format!("{command} has ended early"))),
            }
        }
        wal.truncate(length);
        Ok(wal)
    }

    /// Replaces the `xmin` and `catalog_xmin` of an inactive physical slot (10 and later) with hot standby feedback that
    /// has only the latter, as a transaction ID with its epoch or 0. It sends no status update, so it confirms no WAL.
    pub async fn hold_only_catalog(mut self, slot: &str, catalog_xmin: u64) -> Result<(), SqlError> {
        let from = self.identify_system().await?.lsn;
        let command = format!("START_REPLICATION SLOT {} PHYSICAL {from}", identifier(slot));
        // The time, then `xmin` and `catalog_xmin`, each followed by its epoch.
        let feedback = [&b"h"[..], &[0; 16], &catalog_xmin.rotate_left(32).to_be_bytes()].concat();
        let exchange = async {
            self.wire.send(|out| frontend::query(&command, out)).await?;
            // The server ignores these if it has refused the command.
            let copy = |out: &mut _| {
                frontend::CopyData::new(feedback.as_slice())?.write(out);
                frontend::copy_done(out);
                Ok(())
            };
            self.wire.send(copy).await?;
            loop {
                match self.wire.receive().await? {
                    Message::ErrorResponse(body) => return Err(server_error(Stage::Statement, &body)),
                    Message::ReadyForQuery(_) => return Ok(()),
                    _ => {}
                }
            }
        };
        let late = |_| SqlError::new(Stage::TimedOut, format!("no response to {command} within 2 seconds"));
        timeout(QUERY_TIMEOUT, exchange).await.map_err(late)?
    }

    /// ALTER_REPLICATION_SLOT (17 and later). It waits while the slot is in use.
    pub async fn enable_failover(&mut self, slot: &str) -> Result<(), SqlError> {
        self.run(&format!("ALTER_REPLICATION_SLOT {} (FAILOVER true)", identifier(slot))).await.map(drop)
    }

    async fn query(&mut self, command: &str) -> Result<Vec<Option<String>>, SqlError> {
        self.run(command).await?.ok_or_else(|| SqlError::new(Stage::Statement, format!("{command} returned no row")))
    }

    /// Returns the first row of the result. The session must not be reused after a timeout.
    async fn run(&mut self, command: &str) -> Result<Option<Vec<Option<String>>>, SqlError> {
        match timeout(QUERY_TIMEOUT, self.exchange(command)).await {
            Ok(response) => response,
            Err(_) => Err(SqlError::new(Stage::TimedOut, format!("no response to {command} within 2 seconds"))),
        }
    }

    async fn exchange(&mut self, command: &str) -> Result<Option<Vec<Option<String>>>, SqlError> {
        self.wire.send(|out| frontend::query(command, out)).await?;
        let (mut first, mut failure) = (None, None);
        loop {
            match self.wire.receive().await? {
                Message::DataRow(body) if first.is_none() => first = Some(texts(&body)?),
                Message::ErrorResponse(body) => failure = Some(server_error(Stage::Statement, &body)),
                Message::ReadyForQuery(_) => break,
                _ => {}
            }
        }
        failure.map_or(Ok(first), Err)
    }
}

/// The values of a row as text.
pub(crate) fn texts(body: &DataRowBody) -> Result<Vec<Option<String>>, SqlError> {
    let broken = || SqlError::new(Stage::Lost, "invalid data row");
    let mut ranges = body.ranges();
    let mut texts = Vec::new();
    while let Some(range) = ranges.next().map_err(|_| broken())? {
        let bytes = match range {
            None => None,
            Some(range) => Some(body.buffer().get(range).ok_or_else(broken)?),
        };
        texts.push(bytes.map(|b| String::from_utf8_lossy(b).into_owned()));
    }
    Ok(texts)
}

async fn log_in(place: &Endpoint, attempt: Attempt, tls: &Tls, conn: &Conninfo, name: &str) -> Result<Wire, SqlError> {
    let mut wire = Wire::open(place, attempt, tls).await?;
    let user = conn.get("user").filter(|u| !u.is_empty());
    let user = user.ok_or_else(|| SqlError::new(Stage::Options, "no user name for the replication connection"))?;
    let parameters = [
        ("user", user.as_str()),
        ("replication", "true"),
        ("application_name", name),
        ("client_encoding", "UTF8"),
        ("options", "-c statement_timeout=2000"),
    ];
    wire.send(|out| frontend::startup_message(parameters, out)).await?;
    authenticate(&mut wire, user, conn, place, Purpose::Replication).await?;
    loop {
        match wire.receive().await? {
            Message::ReadyForQuery(_) => return Ok(wire),
            Message::ErrorResponse(body) => return Err(server_error(Stage::Connect, &body)),
            _ => {}
        }
    }
}

/// Performs the authentication exchange.
pub(crate) async fn authenticate(
    wire: &mut Wire,
    user: &str,
    conn: &Conninfo,
    place: &Endpoint,
    purpose: Purpose,
) -> Result<(), SqlError> {
    let password = || {
        let password = passfile::password(conn, place, purpose);
        password.ok_or_else(|| SqlError::new(Stage::Connect, "fe_sendauth: no password supplied"))
    };
    let binding = conn.get("channel_binding").map_or("prefer", String::as_str);
    let only_scram = || SqlError::new(Stage::Connect, "channel binding required, but server did not ask for it");
    loop {
        match wire.receive().await? {
            Message::AuthenticationOk if binding == "require" => return Err(only_scram()),
            Message::AuthenticationOk => return Ok(()),
            Message::AuthenticationCleartextPassword | Message::AuthenticationMd5Password(_)
                if binding == "require" =>
            {
                return Err(only_scram());
            }
            Message::AuthenticationCleartextPassword => {
                let password = password()?;
                wire.send(|out| frontend::password_message(&password, out)).await?;
            }
            Message::AuthenticationMd5Password(body) => {
                let hash = md5_hash(user.as_bytes(), &password()?, body.salt());
                wire.send(|out| frontend::password_message(hash.as_bytes(), out)).await?;
            }
            Message::AuthenticationSasl(body) => {
                scram(wire, &body, &password()?, binding).await?;
                // The server's signature has been verified: what follows is AuthenticationOk.
                return match wire.receive().await? {
                    Message::AuthenticationOk => Ok(()),
                    other => Err(unexpected(&other)),
                };
            }
            other => return Err(unexpected(&other)),
        }
    }
}

/// Converts a server error or an unexpected message.
fn unexpected(message: &Message) -> SqlError {
    match message {
        Message::ErrorResponse(body) => server_error(Stage::Connect, body),
        _ => SqlError::new(Stage::Connect, "authentication method is not supported"),
    }
}

async fn scram(
    wire: &mut Wire,
    offer: &AuthenticationSaslBody,
    password: &[u8],
    binding: &str,
) -> Result<(), SqlError> {
    let broken = |e: std::io::Error| SqlError::new(Stage::Connect, e.to_string());
    let offered: Vec<String> = offer.mechanisms().map(|m| Ok(m.to_owned())).collect().map_err(broken)?;
    let plus_offered = offered.iter().any(|m| m == sasl::SCRAM_SHA_256_PLUS);
    let proof = wire.binding.clone().filter(|_| binding != "disable");
    let (mechanism, channel) = match proof {
        Some(proof) if plus_offered => (sasl::SCRAM_SHA_256_PLUS, sasl::ChannelBinding::tls_server_end_point(proof)),
        _ if binding == "require" => {
            return Err(SqlError::new(Stage::Connect, "channel binding is required, but it is not possible here"));
        }
        // Signals that the client supports channel binding, so that the server can detect a downgrade.
        Some(_) => (sasl::SCRAM_SHA_256, sasl::ChannelBinding::unrequested()),
        None => (sasl::SCRAM_SHA_256, sasl::ChannelBinding::unsupported()),
    };
    if !offered.iter().any(|m| m == mechanism) {
        return Err(SqlError::new(Stage::Connect, "none of the server's SASL authentication mechanisms are supported"));
    }
    let mut scram = sasl::ScramSha256::new(password, channel);
    wire.send(|out| frontend::sasl_initial_response(mechanism, scram.message(), out)).await?;
    match wire.receive().await? {
        Message::AuthenticationSaslContinue(body) => scram.update(body.data()).map_err(broken)?,
        other => return Err(unexpected(&other)),
    }
    wire.send(|out| frontend::sasl_response(scram.message(), out)).await?;
    match wire.receive().await? {
        Message::AuthenticationSaslFinal(body) => scram.finish(body.data()).map_err(broken),
        other => Err(unexpected(&other)),
    }
}

/// The local server's timeline according to IDENTIFY_SYSTEM. On a standby, the control file lags behind it.
pub async fn own_timeline(instance: &Instance) -> Result<Timeline, PgError> {
    let asked = async {
        let mut session = ReplicationSession::open(&local::replication_conninfo(instance)).await?;
        session.identify_system().await
    };
    match asked.await {
        Ok(identity) => Ok(identity.timeline),
        Err(error) => {
            error!("Can not fetch local timeline and lsn from replication connection: {error}");
            Err(error.into())
        }
    }
}

/// Options for connecting to another member as `user`. Uses our database name unless the member publishes one.
#[must_use]
pub fn member_connection(instance: &Instance, member: &Upstream, user: &crate::config::settings::PgUser) -> Conninfo {
    let mut conn = member.conn.clone();
    // Another member's URL must not override this agent's timeouts.
    for forbidden in ["options", "connect_timeout"] {
        conn.shift_remove(forbidden);
    }
    set_user(&mut conn, user);
    if conn.get("dbname").is_none_or(String::is_empty) {
        conn.insert("dbname".to_owned(), instance.settings().postgresql.database.clone());
    }
    conn
}

/// The user for queries on the leader, normally the rewind user. Before 11 that is the superuser, so without
/// `use_pg_rewind` the replication user is used, to avoid requiring remote superuser access.
pub(super) fn leader_login(instance: &Instance) -> crate::config::settings::PgUser {
    let settings = instance.settings();
    let old = instance.major_version().is_some_and(|v| !v.at_least(110_000));
    let global = &settings.global;
    if old && !global.use_pg_rewind && global.remove_data_directory_on_diverged_timelines {
        instance.replication_user()
    } else {
        instance.rewind_user()
    }
}

/// Whether the server at the other end accepts writes (is not in recovery).
pub async fn is_primary(session: &Session) -> Result<bool, SqlError> {
    let rows = session.query(IN_RECOVERY).await?;
    let in_recovery = rows.first().is_some_and(|row| row.flag(0));
    if in_recovery {
        info!("Leader is still in_recovery and therefore can't be used for rewind");
    }
    Ok(!in_recovery)
}

/// Sets `target_session_attrs` if there are several hosts. A single host is queried for its role instead, which is more
/// informative than a refused connection.
pub fn aim_at_primary(conn: &mut Conninfo) {
    if conn.get("host").is_some_and(|hosts| hosts.contains(',')) {
        conn.insert("target_session_attrs".to_owned(), "read-write".to_owned());
    }
}

/// The leader's timeline, position and timeline history.
pub async fn leader_point(instance: &Instance, leader: &Upstream) -> Result<LeaderPoint, PgError> {
    let mut conn = member_connection(instance, leader, &leader_login(instance));
    aim_at_primary(&mut conn);
    let asked =
        async { is_primary(&member_session::open(instance, &mut conn, &SessionOptions::short("")).await?).await };
    let read_write = asked.await.map_err(|error| {
        error!("Exception when working with leader: {error}");
        PgError::from(error)
    })?;
    let SenderWal { timeline, lsn, history } = sender_wal(instance, leader).await.inspect_err(|error| {
        error!("Exception when working with primary via replication connection: {error}");
    })?;
    info!("primary_timeline={timeline}");
    Ok(LeaderPoint { read_write, timeline, lsn, history })
}

/// Whether this member's server is not in recovery. `None`: it does not respond.
pub async fn accepts_writes(instance: &Instance, server: &Upstream) -> Option<bool> {
    let mut conn = member_connection(instance, server, &leader_login(instance));
    let port = conn.get("port").and_then(|port| port.parse().ok()).unwrap_or(5432_u16);
    // A failover waits for this result, so a lost host must not cost the full login timeout.
    if let Some(host) = conn.get("host").filter(|host| !host.starts_with('/')) {
        let timeout = crate::types::lease::scaled(Duration::from_millis(500), instance.settings().global.ttl);
        let connection = tokio::time::timeout(timeout, tokio::net::TcpStream::connect((host.as_str(), port))).await;
        if !matches!(connection, Ok(Ok(_))) {
            return None;
        }
    }
    let asked =
        async { is_primary(&member_session::open(instance, &mut conn, &SessionOptions::short("")).await?).await };
    asked.await.inspect_err(|error| info!("PostgreSQL on {} does not respond: {error}", server.name)).ok()
}

/// A replication connection to a member's server.
pub async fn open_sender(instance: &Instance, sender: &Upstream) -> Result<ReplicationSession, SqlError> {
    let mut conn = member_connection(instance, sender, &instance.replication_user());
    conn.shift_remove("dbname");
    conn.shift_remove("target_session_attrs");
    ReplicationSession::open(&conn).await
}

/// The timeline, position and timeline history of a member's server.
pub async fn sender_wal(instance: &Instance, sender: &Upstream) -> Result<SenderWal, PgError> {
    let mut session = open_sender(instance, sender).await?;
    let identity = session.identify_system().await?;
    let history = if identity.timeline.0 > 1 {
        let text = session.timeline_history(identity.timeline).await?;
        debug!("primary: history={text}");
        parse(&text).into_iter().map(|line| (line.timeline, line.lsn)).collect()
    } else {
        Vec::new()
    };
    Ok(SenderWal { timeline: identity.timeline, lsn: identity.lsn, history })
}
