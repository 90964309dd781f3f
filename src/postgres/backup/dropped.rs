//! Finds the commit that dropped or truncated a table.
//!
//! A commit record lists files and OIDs, but no names. So a scratch server is paused before each commit that can be the
//! one, and its catalog is asked.

use super::recovery::Recovery;
use super::scratch::{Ending, Scratch};
use super::wal::Removal;
use super::{QUERY_TIMEOUT, failure};
use crate::cluster::backup::{Point, TableName, utc};
use crate::postgres::PgError;
use crate::postgres::connection::session::{Session, literal};
use crate::types::{Lsn, Wall};

#[derive(Clone, Debug)]
pub struct Loss {
    pub lsn: Lsn,
    pub time: Wall,
    /// `None` before PostgreSQL 15, whose WAL does not tell.
    pub is_drop: Option<bool>,
    /// The table and its partitions, as quoted in SQL.
    pub tables: Vec<String>,
    /// Its sequences that the commit has left alone. They have moved on, and must not be set back.
    pub live_sequences: Vec<String>,
}

impl Loss {
    pub(super) fn describe(&self, table: &TableName) -> String {
        let verb =
            self.is_drop.map_or("dropped, truncated or rewritten", |it| if it { "dropped" } else { "truncated" });
        format!("{table} was {verb} at {} (LSN {})", utc(self.time), self.lsn)
    }
}

/// What the catalog showed at the last pause.
#[derive(Default)]
struct Seen {
    database: Option<u32>,
    /// The OID, file number and name of the table, and then of its partitions.
    relations: Vec<(u32, u32, String)>,
}

impl Seen {
    fn rules_out(&self, commit: &Removal) -> bool {
        let is_elsewhere = self.database.is_some_and(|own| commit.files.iter().all(|(database, _)| *database != own));
        is_elsewhere
            || !self.relations.is_empty() && self.relations.iter().all(|(oid, ..)| !commit.changed.contains(oid))
    }
}

/// Searches backwards, from one backup to the next, and returns the last such commit.
pub(super) async fn find(
    recovery: &mut Recovery<'_>,
    table: &TableName,
    warnings: &mut Vec<String>,
) -> Result<Loss, PgError> {
    let (catalog, mut end) = (recovery.survey.catalog.clone(), Lsn(u64::MAX));
    for backup in catalog.backups.iter().rev() {
        let window = catalog.windows.iter().find(|window| window.to_lsn >= backup.stop_lsn);
        let range = backup.stop_lsn..end.min(window.map(|window| window.to_lsn).unwrap_or_default());
        end = backup.stop_lsn;
        if recovery.unpacked.is_none() {
            recovery.unpack(backup).await?;
        }
        recovery.activity.begin(&format!("searching the WAL after {}", utc(backup.ended_at)));
        let commits = recovery.scan(range, Some("Transaction"), Removal::parse).await?;
        if commits.is_empty() {
            continue;
        }
        recovery.unpack(backup).await?;
        let mut losses = examine(recovery, table, &commits).await?;
        if let Some(last) = losses.pop() {
            let earlier = losses.iter().rev().take(3);
            warnings.extend(earlier.map(|it| format!("before that, {}; --to-lsn stops there", it.describe(table))));
            return Ok(last);
        }
    }
    failure(format!(
        "no archived commit has dropped or truncated {table}. Check the name; after DELETE or DROP DATABASE, use --to"
    ))
}

async fn examine(
    recovery: &mut Recovery<'_>,
    table: &TableName,
    commits: &[(Lsn, Removal)],
) -> Result<Vec<Loss>, PgError> {
    let (mut seen, mut losses) = (Seen::default(), Vec::new());
    for ((lsn, commit), number) in commits.iter().zip(1..) {
        // The last one is always examined, in case another table has been given the name.
        if seen.rules_out(commit) && number < commits.len() {
            continue;
        }
        recovery.activity.update(|| format!("examining commit {number} of {} that removed files", commits.len()));
        let server = recovery.replay(Point::Before(*lsn), Ending::Pause).await?;
        let session;
        (seen, session) = look(&server, table).await?;
        let mut files = seen.relations.iter().map(|(_, file, _)| *file).filter(|file| *file != 0).peekable();
        let is_removed = |file| commit.files.contains(&(seen.database.unwrap_or_default(), file));
        if files.peek().is_some() && files.all(is_removed) {
            let is_drop = seen.relations.first().is_some_and(|(oid, ..)| commit.dropped.contains(oid));
            if is_drop || !is_rewrite(&session, commit).await? {
                let live_sequences = live_sequences(&session, &seen, commit).await?;
                let tables = seen.relations.drain(..).map(|(.., name)| name).collect();
                let is_drop = (recovery.survey.major >= 15).then_some(is_drop);
                losses.push(Loss { lsn: *lsn, time: commit.time, is_drop, tables, live_sequences });
            }
        }
        drop(session);
        recovery.stop(server).await?;
    }
    Ok(losses)
}

/// The transaction has locked the table, so only the catalog can be read.
async fn look(server: &Scratch, table: &TableName) -> Result<(Seen, Session), PgError> {
    let session = server.connect("template1").await?;
    let sql = format!("SELECT oid FROM pg_catalog.pg_database WHERE datname = {}", literal(&table.database));
    let database = session.query_within(&sql, QUERY_TIMEOUT).await?.first().and_then(|row| row.parse(0));
    if database.is_none() {
        return Ok((Seen::default(), session));
    }
    let (session, schema, name) =
        (server.connect(&table.database).await?, literal(&table.schema), literal(&table.table));
    let sql = format!(
        "WITH RECURSIVE named AS (SELECT c.oid, relfilenode, relkind, nspname, relname FROM pg_catalog.pg_class c \
           JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace), \
         tree AS (SELECT *, 0 AS depth FROM named WHERE nspname = {schema} AND relname = {name} \
           UNION ALL SELECT named.*, depth + 1 FROM tree JOIN pg_catalog.pg_inherits ON inhparent = tree.oid \
           JOIN named ON named.oid = inhrelid WHERE tree.relkind = 'p') \
         SELECT oid, relfilenode, pg_catalog.format('%I.%I', nspname, relname) FROM tree ORDER BY depth"
    );
    let rows = session.query_within(&sql, QUERY_TIMEOUT).await?;
    let relations =
        rows.iter().filter_map(|row| Some((row.parse(0)?, row.parse(1)?, row.text(2)?.to_owned()))).collect();
    Ok((Seen { database, relations }, session))
}

/// VACUUM FULL, CLUSTER and ALTER TABLE replace the file too, but drop a transient table that no other session has seen.
async fn is_rewrite(session: &Session, commit: &Removal) -> Result<bool, PgError> {
    let list: Vec<String> = commit.dropped.iter().map(u32::to_string).collect();
    let sql =
        format!("SELECT pg_catalog.unnest('{{{}}}'::oid[]) EXCEPT SELECT oid FROM pg_catalog.pg_class", list.join(","));
    Ok(!session.query_within(&sql, QUERY_TIMEOUT).await?.is_empty())
}

async fn live_sequences(session: &Session, seen: &Seen, commit: &Removal) -> Result<Vec<String>, PgError> {
    let list: Vec<String> = seen.relations.iter().map(|(oid, ..)| oid.to_string()).collect();
    let sql = format!(
        "SELECT relfilenode, pg_catalog.format('%I.%I', nspname, relname) FROM pg_catalog.pg_depend \
         JOIN pg_catalog.pg_class c ON c.oid = objid AND classid = c.tableoid AND relkind = 'S' \
         JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace WHERE refobjid IN ({})",
        list.join(",")
    );
    let rows = session.query_within(&sql, QUERY_TIMEOUT).await?;
    let kept = rows.iter().filter(|row| commit.files.iter().all(|(_, file)| Some(*file) != row.parse(0)));
    Ok(kept.filter_map(|row| row.text(1).map(str::to_owned)).collect())
}
