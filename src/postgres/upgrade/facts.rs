//! What the checks of an upgrade read from the running server.

use super::sql::{QUERY_TIMEOUT, column, connect_to, databases};
use super::{Work, indexes};
use crate::postgres::PgError;
use crate::postgres::connection::session::Session;
use crate::postgres::data_dir::stale_indexes::StaleIndex;
use crate::postgres::monitoring::host::LIBRARIES;
use std::collections::BTreeSet;

/// The names of some columns differ by version, so the row is read as JSON.
const TEMPLATE: &str = "SELECT (SELECT rolname FROM pg_catalog.pg_roles WHERE oid = 10), \
        pg_catalog.pg_encoding_to_char(encoding), datcollate, datctype, j->>'datlocprovider', \
        coalesce(j->>'datlocale', j->>'daticulocale'), \
        (SELECT setting::bigint >> 20 FROM pg_catalog.pg_settings WHERE name = 'wal_segment_size'), \
        pg_catalog.current_setting('data_checksums') \
    FROM pg_catalog.pg_database d, pg_catalog.to_jsonb(d) j WHERE datname = 'template0'";
const EXTENSIONS: &str = "SELECT extname FROM pg_catalog.pg_extension";
/// The collations that objects use, with the versions that they were created with.
const COLLATIONS: &str = "SELECT DISTINCT c.collname || ' ' || c.collversion FROM pg_catalog.pg_collation c \
    JOIN pg_catalog.pg_depend d ON d.refobjid = c.oid AND d.refclassid = 'pg_catalog.pg_collation'::regclass \
    WHERE c.collversion IS NOT NULL AND c.oid < 16384 AND d.deptype = 'n'";
/// From 17 on, `pg_upgrade` keeps the state of subscriptions, and refuses any table that is being copied.
const UNREADY_TABLES: &str = "SELECT pg_catalog.format('the subscription %I has not finished copying the table %s in \
    database %I; wait for it, or drop the subscription', subname, srrelid::regclass, pg_catalog.current_database()) \
    FROM pg_catalog.pg_subscription_rel JOIN pg_catalog.pg_subscription s ON s.oid = srsubid \
    WHERE srsubstate NOT IN ('i', 'r')";
/// Before 17, `pg_upgrade` keeps neither the tables of a subscription nor its position.
const SUBSCRIPTIONS: &str = "SELECT pg_catalog.format('the subscription %1$I in database %2$I will be disabled, and forget \
    its tables and its position. Afterwards TRUNCATE those tables, then run ALTER SUBSCRIPTION %1$I ENABLE and ALTER \
    SUBSCRIPTION %1$I REFRESH PUBLICATION, which copies them again. Without TRUNCATE their rows are doubled, and \
    copy_data = false skips changes. Tables (%3$s): %4$s', subname, datname, count(srrelid), \
        pg_catalog.string_agg(srrelid::regclass::text, ', ')) \
    FROM pg_catalog.pg_subscription s JOIN pg_catalog.pg_database d ON d.oid = subdbid \
        LEFT JOIN pg_catalog.pg_subscription_rel ON srsubid = s.oid \
    WHERE datname = pg_catalog.current_database() GROUP BY subname, datname";
/// `pg_upgrade` restores the initial privileges of an extension's objects, even those of a role that was dropped.
const MISSING_ROLES: &str = "SELECT pg_catalog.format('pg_init_privs of database %I names the dropped role %s, on which \
    pg_upgrade fails. Create its extension again, or run this there: DELETE FROM pg_init_privs WHERE EXISTS (SELECT FROM \
    aclexplode(initprivs) WHERE %2$s IN (grantor, grantee))', pg_catalog.current_database(), role) \
    FROM pg_catalog.pg_init_privs JOIN pg_catalog.pg_depend ON (classid, objid, deptype) = (classoid, objoid, 'e'), \
        pg_catalog.aclexplode(initprivs), pg_catalog.unnest(ARRAY[grantor, grantee]) role \
    WHERE role <> 0 AND role NOT IN (SELECT oid FROM pg_catalog.pg_roles) GROUP BY role";
/// From 19 on, `pg_upgrade` links this catalog after it has read it.
const READ_AND_LINKED: &str = "SELECT pg_catalog.pg_relation_filepath(oid) FROM pg_catalog.pg_class \
    WHERE oid < 16384 AND relname LIKE 'pg\\_largeobject\\_metadata%'";
/// The large objects are linked like user data.
const CATALOG_SIZE: &str = "SELECT sum(pg_catalog.pg_total_relation_size(oid)) FROM pg_catalog.pg_class \
    WHERE oid < 16384 AND relkind = 'r' AND relname <> 'pg_largeobject'";
/// The collation of new databases, with its version (PostgreSQL 15 and later).
pub(super) const DEFAULT_COLLATION: &str = "SELECT 'default ' || (pg_catalog.to_jsonb(d)->>'datcollversion') \
    FROM pg_catalog.pg_database d WHERE datname = 'template1'";

#[derive(Default)]
pub(super) struct Facts {
    /// The user that ran initdb.
    pub superuser: String,
    /// Options with which initdb makes a matching cluster, without those for checksums.
    initdb: Vec<String>,
    pub has_checksums: bool,
    pub segment_size: u64,
    pub libraries: BTreeSet<String>,
    pub extensions: BTreeSet<String>,
    /// Name and version.
    pub collations: BTreeSet<String>,
    pub catalog_size: u64,
    pub subscriptions: usize,
    /// Only on the leader, as are all below.
    pub obstacles: Vec<String>,
    pub warnings: Vec<String>,
    pub stale_indexes: Vec<StaleIndex>,
    pub stale_columns: Vec<String>,
    pub read_and_linked: Vec<String>,
}

impl Facts {
    pub async fn read(work: &Work<'_>, session: &Session, is_leader: bool) -> Result<Self, PgError> {
        let rows = session.query_within(TEMPLATE, QUERY_TIMEOUT).await?;
        let row = rows.first().ok_or_else(|| PgError::Sql("the database template0 is missing".to_owned()))?;
        let text = |column| row.text(column).unwrap_or_default();
        let options = [("username", 0), ("encoding", 1), ("lc-collate", 2), ("lc-ctype", 3), ("wal-segsize", 6)];
        let mut initdb: Vec<String> =
            options.iter().map(|(name, column)| format!("--{name}={}", text(*column))).collect();
        if let Some((_, provider)) = [("i", "icu"), ("b", "builtin")].iter().find(|(letter, _)| *letter == text(4)) {
            initdb.extend([format!("--locale-provider={provider}"), format!("--{provider}-locale={}", text(5))]);
        }
        let mut facts = Self {
            superuser: text(0).to_owned(),
            initdb,
            has_checksums: text(7) == "on",
            segment_size: row.parse::<u64>(6).unwrap_or(16) << 20,
            collations: column(session, DEFAULT_COLLATION).await?.into_iter().collect(),
            subscriptions: column(session, "SELECT oid FROM pg_catalog.pg_subscription").await?.len(),
            ..Self::default()
        };
        let databases = databases(session).await?;
        for (done, database) in databases.iter().enumerate() {
            work.activity.update(|| format!("reading database {} of {}", done + 1, databases.len()));
            let session = connect_to(work.instance, database).await?;
            facts.libraries.extend(column(&session, LIBRARIES).await?);
            facts.extensions.extend(column(&session, EXTENSIONS).await?);
            facts.collations.extend(column(&session, COLLATIONS).await?);
            if is_leader {
                facts.examine(&session, database, (work.task.from, work.task.to)).await?;
            }
            facts.catalog_size +=
                column(&session, CATALOG_SIZE).await?.iter().filter_map(|size| size.parse::<u64>().ok()).sum::<u64>();
        }
        Ok(facts)
    }

    async fn examine(&mut self, session: &Session, database: &str, versions: (u32, u32)) -> Result<(), PgError> {
        self.obstacles.extend(column(session, MISSING_ROLES).await?);
        if versions.0 >= 17 {
            self.obstacles.extend(column(session, UNREADY_TABLES).await?);
        } else {
            self.warnings.extend(column(session, SUBSCRIPTIONS).await?);
        }
        self.stale_indexes.extend(indexes::find(session, database, versions).await?);
        self.stale_columns.extend(indexes::columns(session, database, versions).await?);
        self.read_and_linked.extend(column(session, READ_AND_LINKED).await?);
        Ok(())
    }

    /// The options of this version's initdb. From 18 on, checksums are the default.
    pub fn initdb_options(&self, major: u32) -> impl Iterator<Item = &str> {
        let checksums =
            if self.has_checksums { Some("--data-checksums") } else { (major >= 18).then_some("--no-data-checksums") };
        self.initdb.iter().map(String::as_str).chain(["--no-sync", "--auth=trust"]).chain(checksums)
    }
}
