//! Finds the commit that dropped or truncated a table.
//!
//! A commit record lists files and OIDs, but no names. So a scratch server is paused before and after each commit that
//! can be the one, and its catalog is asked.

use super::recovery::Recovery;
use super::scratch::Ending;
use super::wal::Removal;
use super::{QUERY_TIMEOUT, failure};
use crate::cluster::backup::{Point, TableName, utc};
use crate::postgres::PgError;
use crate::postgres::connection::session::{Row, Session, literal};
use crate::types::Lsn;

/// How many earlier commits are named.
const LISTED: usize = 5;

type Commit = (Lsn, Removal);

#[derive(Clone, Debug, PartialEq)]
pub(super) struct Relation {
    pub oid: u32,
    /// 0 for a partitioned table.
    pub file: u32,
    tablespace: u32,
    schema: u32,
}

impl Relation {
    fn parse(row: &Row) -> Option<Self> {
        Some(Self { oid: row.parse(0)?, file: row.parse(1)?, tablespace: row.parse(2)?, schema: row.parse(3)? })
    }
}

pub(super) struct Loss {
    pub lsn: Lsn,
    pub commit: Removal,
    /// The table, and then its partitions or children.
    pub tree: Vec<Relation>,
    /// Those of them that the commit has not dropped.
    pub left: Vec<Relation>,
    pub is_drop: bool,
    pub drops_schema: bool,
}

impl Loss {
    pub fn describe(&self, table: &TableName) -> String {
        let verb = if self.is_drop { "dropped" } else { "truncated" };
        format!("{table} was {verb} at {} (LSN {})", utc(self.commit.time), self.lsn)
    }

    /// VACUUM FULL, CLUSTER and ALTER TABLE replace the file too. They take that of a transient table, whose OID is its
    /// number, or make one in another tablespace.
    fn is_rewrite(&self) -> bool {
        let is_transient = |file| self.commit.dropped.contains(file) || self.commit.changed.contains(file);
        let is_rewritten = |old: &Relation| {
            let new = self.left.iter().find(|new| new.oid == old.oid);
            new.is_some_and(|new| is_transient(&new.file) || new.tablespace != old.tablespace)
        };
        self.tree.iter().find(|it| it.file != 0).is_some_and(is_rewritten)
    }
}

/// What the catalog showed at a pause.
#[derive(Default)]
struct CatalogState {
    database: Option<u32>,
    tree: Vec<Relation>,
    /// It changes when the table or its schema is renamed, even if the name is given back later.
    version: String,
}

impl CatalogState {
    /// Valid while the name means the same tables.
    fn rules_out(&self, commit: &Removal) -> bool {
        let is_elsewhere = self.database.is_some_and(|own| commit.files.iter().all(|(database, _)| *database != own));
        is_elsewhere || !self.tree.is_empty() && self.tree.iter().all(|it| !commit.changed.contains(&it.oid))
    }

    fn is_outdated_by(&self, later: &Self) -> bool {
        self.database != later.database || !self.tree.is_empty() && self.version != later.version
    }

    /// Whether the commit removes the table's file, or those of all its partitions.
    fn is_hit_by(&self, commit: &Removal) -> bool {
        let is_removed = |it: &Relation| commit.files.contains(&(self.database.unwrap_or_default(), it.file));
        let mut stored = self.tree.iter().filter(|it| it.file != 0).peekable();
        self.tree.first().is_some_and(is_removed) || stored.peek().is_some() && stored.all(is_removed)
    }
}

/// Searches backwards, from one backup to the next, and returns the last such commit.
pub(super) async fn find(
    recovery: &mut Recovery<'_>,
    table: &TableName,
    warnings: &mut Vec<String>,
) -> Result<Loss, PgError> {
    let (catalog, mut end, mut found) = (recovery.survey.catalog.clone(), Lsn(u64::MAX), Vec::new());
    for backup in catalog.backups.iter().rev() {
        let Some(window) = catalog.windows.iter().find(|window| window.to_lsn >= backup.stop_lsn) else { continue };
        if let Some(segment) = window.missing.as_ref().filter(|_| window.to_lsn < end) {
            warnings.push(format!("the archive lacks {segment}, so the WAL up to the next backup was not searched"));
        }
        let range = backup.stop_lsn..end.min(window.to_lsn);
        end = backup.stop_lsn;
        recovery.prepare_reading(backup.stop_lsn).await?;
        recovery.activity.begin(&format!("searching the WAL after {}", utc(backup.ended_at)));
        let mut commits = recovery.reader().scan(range, Some("Transaction"), Removal::parse).await?;
        for may_skip in [true, false] {
            commits = examine(recovery, table, &commits, may_skip, &mut found).await?;
        }
        found.sort_by_key(|loss| loss.lsn);
        if let Some(index) = found.iter().rposition(|loss| !loss.is_rewrite()) {
            let last = found.remove(index);
            warnings.extend(others(&last, &found, table));
            return Ok(last);
        }
    }
    failure(format!(
        "no archived commit has dropped or truncated {table}. Check the name; after DELETE or DROP DATABASE, use --to"
    ))
}

fn others(chosen: &Loss, found: &[Loss], table: &TableName) -> Vec<String> {
    let describe = |it: &Loss| match (it.is_rewrite(), it.lsn > chosen.lsn) {
        (false, _) => Some(format!("before that, {}; --to-lsn stops there", it.describe(table))),
        // The same transaction can have truncated it first.
        (true, true) => Some(format!("later, {table} was rewritten at {} (LSN {})", utc(it.commit.time), it.lsn)),
        (true, false) => None,
    };
    let mut lines: Vec<String> = found.iter().rev().filter_map(describe).collect();
    let omitted = lines.len().saturating_sub(LISTED);
    lines.truncate(LISTED);
    lines.extend((omitted > 0).then(|| format!("{omitted} more such commits are not listed")));
    lines
}

/// Returns the commits that were skipped while the name may have belonged to another table.
async fn examine(
    recovery: &mut Recovery<'_>,
    table: &TableName,
    commits: &[Commit],
    may_skip: bool,
    found: &mut Vec<Loss>,
) -> Result<Vec<Commit>, PgError> {
    let Some((first, _)) = commits.first() else { return Ok(Vec::new()) };
    recovery.unpack_for(*first).await?;
    let (mut seen, mut skipped, mut doubtful) = (CatalogState::default(), Vec::new(), Vec::new());
    for ((lsn, commit), number) in commits.iter().zip(1..) {
        // The last one is always examined, so that a rename is noticed.
        if may_skip && seen.rules_out(commit) && number < commits.len() {
            skipped.push((*lsn, commit.clone()));
            continue;
        }
        recovery.activity.update(|| format!("examining commit {number} of {} that removed files", commits.len()));
        let before = at(recovery, Point::Before(*lsn), table, async |session| look(session, table).await).await?;
        let before = before.unwrap_or_default();
        if seen.is_outdated_by(&before) {
            doubtful.append(&mut skipped);
        }
        skipped.clear();
        seen = before;
        if seen.is_hit_by(commit) {
            let tree = std::mem::take(&mut seen.tree);
            found.extend(
                at(recovery, Point::After(*lsn), table, async |it| outcome(it, *lsn, commit, tree).await).await?,
            );
        }
    }
    Ok(doubtful)
}

/// Runs queries at a point of the WAL. `None`: the database does not exist there.
async fn at<T>(
    recovery: &mut Recovery<'_>,
    point: Point,
    table: &TableName,
    ask: impl AsyncFnOnce(&Session) -> Result<T, PgError>,
) -> Result<Option<T>, PgError> {
    let server = recovery.replay(point, Ending::Pause).await?;
    let sql = format!("SELECT 1 FROM pg_catalog.pg_database WHERE datname = {}", literal(&table.database));
    let exists = !server.connect_to_any().await?.query_within(&sql, QUERY_TIMEOUT).await?.is_empty();
    let response = if exists { Some(ask(&server.connect(&table.database).await?).await?) } else { None };
    recovery.stop(server).await?;
    Ok(response)
}

/// The transaction has locked the table, so only the catalog can be read.
async fn look(session: &Session, table: &TableName) -> Result<CatalogState, PgError> {
    let sql = "SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database()";
    let database = session.query_within(sql, QUERY_TIMEOUT).await?.first().and_then(|row| row.parse(0));
    let (schema, name) = (literal(&table.schema), literal(&table.table));
    // The row type is renamed with the table, and is not touched by TRUNCATE.
    let sql = format!(
        "WITH RECURSIVE tree AS (SELECT c.oid, pg_catalog.concat_ws(' ', c.oid, n.xmin, t.xmin) AS version \
           FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace \
           JOIN pg_catalog.pg_type t ON t.oid = reltype WHERE nspname = {schema} AND relname = {name} \
           UNION SELECT inhrelid, NULL FROM tree JOIN pg_catalog.pg_inherits ON inhparent = tree.oid) \
         SELECT oid, relfilenode, reltablespace, relnamespace, version FROM tree JOIN pg_catalog.pg_class USING (oid) \
         ORDER BY version NULLS LAST, oid"
    );
    let rows = session.query_within(&sql, QUERY_TIMEOUT).await?;
    let version = rows.first().and_then(|row| row.text(4)).unwrap_or_default().to_owned();
    Ok(CatalogState { database, tree: rows.iter().filter_map(Relation::parse).collect(), version })
}

/// An SQL expression for `= ANY`.
pub(super) fn any_of(numbers: impl Iterator<Item = u32>) -> String {
    format!("ANY ('{{{}}}'::pg_catalog.oid[])", numbers.map(|it| it.to_string()).collect::<Vec<_>>().join(","))
}

async fn outcome(session: &Session, lsn: Lsn, commit: &Removal, tree: Vec<Relation>) -> Result<Loss, PgError> {
    let oids = any_of(tree.iter().map(|it| it.oid));
    let sql =
        format!("SELECT oid, relfilenode, reltablespace, relnamespace FROM pg_catalog.pg_class WHERE oid = {oids}");
    let left: Vec<_> = session.query_within(&sql, QUERY_TIMEOUT).await?.iter().filter_map(Relation::parse).collect();
    let (oid, schema) = tree.first().map(|it| (it.oid, it.schema)).unwrap_or_default();
    let sql = format!("SELECT 1 FROM pg_catalog.pg_namespace WHERE oid = {schema}");
    let drops_schema = session.query_within(&sql, QUERY_TIMEOUT).await?.is_empty();
    let is_drop = left.iter().all(|it| it.oid != oid);
    Ok(Loss { lsn, commit: commit.clone(), tree, left, is_drop, drops_schema })
}
