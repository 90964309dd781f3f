//! What a commit has removed, according to the copy from just before it, and how `pg_dump` can bring that back.

use super::QUERY_TIMEOUT;
use super::dropped::{Loss, any_of};
use super::scratch::Scratch;
use crate::cluster::backup::TableName;
use crate::postgres::connection::session::{Session, identifier, literal};
use crate::postgres::process::program::pause;
use crate::postgres::{Cancel, PgError};
use std::time::Duration;

/// For counting the rows of all tables.
const COUNT_TIMEOUT: Duration = Duration::from_mins(10);

/// Names are quoted as in SQL.
pub struct Rescue {
    /// The tables whose files the commit has removed.
    pub tables: Vec<Table>,
    /// The error explains why no command is known to be right.
    pub copy_back: Result<CopyBack, String>,
    /// What the operator must correct in the dump before it is loaded.
    pub corrections: Vec<String>,
    /// The views and foreign keys that were dropped with the tables, and that the dump lacks.
    pub dependents: Vec<String>,
}

pub struct Table {
    pub name: String,
    /// `None`: counting has failed or has taken too long.
    pub rows: Option<u64>,
    pub is_copied: bool,
}

pub enum CopyBack {
    Schema(String),
    Tables(Vec<String>),
    /// The sequences that the commit has left alone have moved on, and must not be set back.
    Rows {
        tables: Vec<String>,
        live_sequences: Vec<String>,
    },
}

pub(super) async fn examine(
    server: &Scratch,
    table: &TableName,
    loss: &Loss,
    cancel: &Cancel,
) -> Result<Rescue, PgError> {
    let session = server.connect(&table.database).await?;
    let files = any_of(loss.commit.files.iter().map(|(_, file)| *file));
    // TRUNCATE ONLY leaves the children as they are.
    let lost = any_of(loss.tree.iter().filter(|it| it.file == 0 || !loss.left.contains(it)).map(|it| it.oid));
    let scope = match loss.drops_schema {
        true => format!("nspname = {}", literal(&table.schema)),
        false => format!("c.oid = {lost}"),
    };
    let copied = names(&session, &scope).await?;
    let copy_back = match obstacle(&session, loss, &lost, &scope).await? {
        Some(reason) => Err(reason),
        None if loss.drops_schema => Ok(CopyBack::Schema(identifier(&table.schema))),
        None if loss.is_drop => Ok(CopyBack::Tables(copied.clone())),
        None => {
            let is_live = format!(
                "relkind = 'S' AND NOT relfilenode = {files} AND c.oid IN \
                 (SELECT objid FROM pg_catalog.pg_depend WHERE classid = c.tableoid AND refobjid = {lost})"
            );
            Ok(CopyBack::Rows { tables: copied.clone(), live_sequences: names(&session, &is_live).await? })
        }
    };
    let corrections = corrections(&session, loss, &scope).await?;
    let dependents = if loss.is_drop { dependents(&session, &scope).await? } else { Vec::new() };
    let affected = names(&session, &format!("relkind IN ('r', 'm') AND relfilenode = {files}")).await?;
    let mut tables: Vec<_> =
        affected.into_iter().map(|name| Table { is_copied: copied.contains(&name), name, rows: None }).collect();
    tables.sort_by_key(|table| !table.is_copied);
    tokio::select! {
        () = count(&session, &mut tables) => {}
        _ = pause(COUNT_TIMEOUT, cancel) => {}
    }
    Ok(Rescue { tables, copy_back, corrections, dependents })
}

/// In the order in which they can be created again. `scope` selects the relations in the dump.
async fn dependents(session: &Session, scope: &str) -> Result<Vec<String>, PgError> {
    let sql = format!(
        "WITH RECURSIVE dumped AS (SELECT c.oid FROM pg_catalog.pg_class c \
             JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace WHERE {scope}), \
         gone (oid, path) AS (SELECT oid, ARRAY[oid] FROM dumped UNION \
             SELECT ev_class, path || ev_class FROM gone JOIN pg_catalog.pg_depend d ON refobjid = gone.oid \
             JOIN pg_catalog.pg_rewrite r ON r.oid = objid AND classid = r.tableoid AND ev_type = '1' \
             WHERE refclassid = 'pg_catalog.pg_class'::pg_catalog.regclass AND ev_class <> ALL (path)) \
         SELECT pg_catalog.format('%s %I.%I', CASE relkind WHEN 'm' THEN 'materialized view' ELSE 'view' END, nspname, \
             relname), pg_catalog.max(pg_catalog.cardinality(path)) FROM gone JOIN pg_catalog.pg_class c USING (oid) \
             JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace WHERE c.oid NOT IN (TABLE dumped) GROUP BY 1 \
         UNION ALL SELECT pg_catalog.format('foreign key %I of %I.%I', conname, nspname, relname), 0 \
             FROM pg_catalog.pg_constraint JOIN pg_catalog.pg_class c ON c.oid = conrelid \
             JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace \
             WHERE contype = 'f' AND conparentid = 0 AND confrelid IN (TABLE dumped) AND conrelid NOT IN (TABLE dumped) \
         ORDER BY 2, 1"
    );
    let rows = session.query_within(&sql, QUERY_TIMEOUT).await?;
    Ok(rows.iter().filter_map(|row| row.text(0).map(str::to_owned)).collect())
}

async fn count(session: &Session, tables: &mut [Table]) {
    for table in tables {
        let sql = format!("SELECT pg_catalog.count(*) FROM ONLY {}", table.name);
        table.rows = session.query_within(&sql, COUNT_TIMEOUT).await.ok().and_then(|rows| rows.first()?.parse(0));
    }
}

async fn names(session: &Session, condition: &str) -> Result<Vec<String>, PgError> {
    let sql = format!(
        "SELECT pg_catalog.format('%I.%I', nspname, relname) FROM pg_catalog.pg_class c \
         JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace WHERE {condition} ORDER BY 1"
    );
    let rows = session.query_within(&sql, QUERY_TIMEOUT).await?;
    Ok(rows.iter().filter_map(|row| row.text(0).map(str::to_owned)).collect())
}

async fn obstacle(session: &Session, loss: &Loss, lost: &str, scope: &str) -> Result<Option<String>, PgError> {
    let left = any_of(loss.left.iter().map(|it| it.oid));
    let other_fate = format!("(c.oid = {left}) = {}", loss.is_drop);
    let (is_outside, is_refreshed) = (format!("NOT {scope}"), format!("relkind = 'm' AND c.oid = {left}"));
    // The triggers of a dropped table are created after its rows, except those that a partition inherits.
    let always_fires = format!(
        "c.oid IN (SELECT tgrelid FROM pg_catalog.pg_trigger WHERE tgenabled IN ('A', 'R') AND tgtype & 4 > 0) \
         AND (c.oid = {left} OR relispartition)"
    );
    let obstacles = [
        ("nspname = '_timescaledb_internal'", "is a chunk of a hypertable, which TimescaleDB must create itself"),
        (
            "c.oid IN (SELECT objid FROM pg_catalog.pg_depend WHERE classid = c.tableoid \
             AND refclassid = 'pg_catalog.pg_extension'::pg_catalog.regclass)",
            "is managed by an extension, which may keep its rows elsewhere",
        ),
        ("relkind = 'f'", "is a foreign table, whose rows are not in the backup"),
        ("relpersistence = 'u'", "is unlogged, so its rows are not in the backup"),
        (&is_refreshed, "is a materialized view, which only REFRESH can fill"),
        (&other_fate, "is a child table, and only one of it and its parent was dropped"),
        (&is_outside, "is a child table outside the dropped schema"),
        (&always_fires, "has a trigger that is enabled as ALWAYS or REPLICA, and would fire"),
    ];
    for (condition, reason) in obstacles {
        if let Some(name) = names(session, &format!("c.oid = {lost} AND {condition}")).await?.first() {
            return Ok(Some(format!("{name} {reason}")));
        }
    }
    Ok(None)
}

/// `pg_dump` expects a new database, and omits or repeats what involves objects outside its selection.
async fn corrections(session: &Session, loss: &Loss, scope: &str) -> Result<Vec<String>, PgError> {
    let Loss { is_drop, drops_schema, .. } = loss;
    // The superuser creates the objects, and then changes their owner. The defaults of a dropped schema are set last.
    let applies = match drops_schema {
        true => "defaclnamespace = 0",
        false => "defaclnamespace IN (0, relnamespace) AND defaclobjtype IN ('r', 'S')",
    };
    let cases = [
        (
            format!(
                "{is_drop} AND EXISTS (SELECT FROM pg_catalog.pg_default_acl \
                 WHERE pg_catalog.pg_get_userbyid(defaclrole) = CURRENT_USER AND {applies})"
            ),
            "would get the superuser's default privileges (\\ddp). Add REVOKE or GRANT where \\dp in the copy differs",
        ),
        (
            format!("{drops_schema} AND nspname = 'public'"),
            "is in the schema public, whose initial privileges the dump omits. Add those that \\dn+ shows in the copy, \
             usually with GRANT USAGE ON SCHEMA public TO PUBLIC",
        ),
        (
            format!(
                "{is_drop} AND relispartition AND c.oid NOT IN (SELECT inhrelid FROM pg_catalog.pg_inherits \
                 JOIN pg_catalog.pg_class c ON c.oid = inhparent \
                 JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace WHERE {scope})"
            ),
            "is a partition, and its parent is not in the dump. The parent must exist. Remove the statements for the \
             constraints, indexes and triggers that the partition inherits from it",
        ),
        (
            format!(
                "EXISTS (SELECT FROM pg_catalog.pg_publication p WHERE ({is_drop} OR NOT pubtruncate) AND ( \
                 (p.oid, c.oid) IN (SELECT prpubid, prrelid FROM pg_catalog.pg_publication_rel) OR \
                 (pubname, nspname, relname) IN (SELECT pubname, schemaname, tablename FROM pg_catalog.pg_publication_tables)))"
            ),
            "was in a publication (\\dRp+ in the copy). Its subscribers still have the rows, and must not get them \
             twice. If the publication has lost the table, add it again after the rows are loaded",
        ),
    ];
    let mut found = Vec::new();
    for (condition, advice) in cases {
        let tables = names(session, &format!("{scope} AND relkind IN ('r', 'p', 'm') AND {condition}")).await?;
        match tables.as_slice() {
            [] => {}
            [name] => found.push(format!("{name} {advice}")),
            [name, rest @ ..] => found.push(format!("{name} (and {} more) {advice}", rest.len())),
        }
    }
    Ok(found)
}
