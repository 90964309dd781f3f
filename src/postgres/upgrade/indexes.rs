//! Finds the indexes and columns whose stored values the new version computes differently.

use super::sql::QUERY_TIMEOUT;
use crate::postgres::PgError;
use crate::postgres::connection::session::Session;
use crate::postgres::data_dir::stale_indexes::StaleIndex;
use tracing::info;

/// A change of PostgreSQL. Its conditions are SQL, with `expression` for the text of an index or a generated column.
struct Change {
    /// The versions that have made it. Empty: every version.
    versions: &'static [u32],
    expressions: &'static str,
    /// A condition on `pg_opclass`, with `has_expression` for the index.
    operator_classes: &'static str,
    /// A condition on the database, and on `relation`, the OID of the table.
    applies: &'static str,
}

const CHANGES: [Change; 7] = [
    // The parser follows the locale provider, and the stemmers of all providers have changed, even that for English.
    Change {
        versions: &[18, 19],
        expressions: r"(to_tsvector|to_tsquery|ts_lexize)\(",
        operator_classes: "has_expression AND opcintype = 'pg_catalog.tsvector'::regtype",
        applies: "true",
    },
    Change { versions: &[14], expressions: r"to_tsquery\(", operator_classes: "false", applies: "true" },
    // pg_trgm follows the locale provider.
    Change {
        versions: &[18, 19],
        expressions: r"(show_trgm|similarity)\(",
        operator_classes: "opcname ~ 'trgm'",
        applies: "provider <> 'c'",
    },
    // ltree's indexes used to fold the case of single bytes with libc.
    Change {
        versions: &[18, 19],
        expressions: r"::(lquery|ltxtquery)\M",
        operator_classes: "opcname ~ 'ltree'",
        applies: "(provider <> 'c' OR is_multibyte)",
    },
    // The builtin provider and normalization follow the version's Unicode tables. A column or an expression can have
    // such a collation in any database.
    Change {
        versions: &[18, 19],
        expressions: r"\m(lower|upper|initcap|casefold|regexp_\w+)\(|~",
        operator_classes: "opcname ~ 'citext' AND provider = 'b'",
        applies: "(provider = 'b' AND locale <> 'C' OR EXISTS (SELECT FROM pg_catalog.pg_collation k \
            WHERE collprovider = 'b' AND pg_catalog.to_jsonb(k)->>'colllocale' <> 'C' \
            AND (pg_catalog.strpos(expression, collname) > 0 \
                OR k.oid IN (SELECT a.attcollation FROM pg_catalog.pg_attribute a WHERE a.attrelid = relation))))",
    },
    Change {
        versions: &[],
        expressions: r#"(?i)\m(is_)?normalized?"?\(|\mIS (NOT )?(NFK?[CD] )?NORMALIZED\M"#,
        operator_classes: "false",
        applies: "true",
    },
    // fuzzystrmatch ignores LC_CTYPE, and B-trees on these types must not be deduplicated.
    Change {
        versions: &[19],
        expressions: r"(soundex|metaphone|metaphone_alt)\(",
        operator_classes: "opcmethod = 403 AND opcintype IN ('pg_catalog.bpchar'::regtype, 'pg_catalog.oidvector'::regtype)",
        applies: "true",
    },
];

/// The names of some columns differ by version, so the row is read as JSON.
const DATABASE: &str = "(SELECT coalesce(j->>'datlocprovider', 'c') AS provider, j->>'datlocale' AS locale, \
    pg_catalog.pg_encoding_max_length(encoding) > 1 AS is_multibyte \
    FROM pg_catalog.pg_database d, pg_catalog.to_jsonb(d) j WHERE datname = pg_catalog.current_database()) db";
/// A database in SQL_ASCII can have names that are not UTF-8, which the server would refuse to send.
const SHOWN_NAME: &str = "CASE pg_catalog.getdatabaseencoding() WHEN 'SQL_ASCII' \
    THEN pg_catalog.encode(pg_catalog.convert_to(full_name, 'SQL_ASCII'), 'escape') ELSE full_name END";
const INDEXES: &str = "SELECT c.oid, {name}, pg_catalog.pg_relation_filepath(c.oid), indisexclusion \
    FROM {database}, pg_catalog.pg_index JOIN pg_catalog.pg_class c ON c.oid = indexrelid, \
        pg_catalog.format('%s.%I', relnamespace::regnamespace, relname) full_name, \
        pg_catalog.concat(pg_catalog.pg_get_expr(indexprs, indrelid), ' ', pg_catalog.pg_get_expr(indpred, indrelid)) expression, \
        LATERAL (SELECT indexprs IS NOT NULL AS has_expression, indrelid AS relation) e \
    WHERE c.oid >= 16384 AND relkind = 'i' AND relpersistence <> 't' AND indisvalid AND ({condition}) ORDER BY relpages";
const COLUMNS: &str = "SELECT {name} \
    FROM {database}, pg_catalog.pg_attribute JOIN pg_catalog.pg_class c ON c.oid = attrelid \
        LEFT JOIN pg_catalog.pg_attrdef ON attgenerated = 's' AND (adrelid, adnum) = (attrelid, attnum), \
        pg_catalog.format('%s.%I.%I', relnamespace::regnamespace, relname, attname) full_name, \
        pg_catalog.concat(pg_catalog.pg_get_expr(adbin, adrelid)) expression, LATERAL (SELECT attrelid AS relation) e \
    WHERE attrelid >= 16384 AND (attgenerated = 's' OR atttypid = 'pg_catalog.tsvector'::regtype) \
        AND relkind IN ('r', 'p', 'm') AND NOT relispartition AND relpersistence <> 't' AND ({condition}) ORDER BY 1";

/// The query with the condition that any change between these versions applies. `more` adds to that on expressions.
fn query(template: &str, (from, to): (u32, u32), more: impl Fn(&Change) -> String) -> String {
    let is_crossed = |it: &&Change| it.versions.is_empty() || it.versions.iter().any(|v| (from + 1..=to).contains(v));
    let condition = |it: &Change| format!("{} AND (expression ~ $e${}$e$ OR {})", it.applies, it.expressions, more(it));
    let conditions: Vec<String> = CHANGES.iter().filter(is_crossed).map(condition).collect();
    template
        .replace("{name}", SHOWN_NAME)
        .replace("{database}", DATABASE)
        .replace("{condition}", &conditions.join(" OR "))
}

/// The indexes of the session's database that must be rebuilt, the smallest first.
pub(super) async fn find(session: &Session, database: &str, versions: (u32, u32)) -> Result<Vec<StaleIndex>, PgError> {
    let by_class = |it: &Change| {
        format!("EXISTS (SELECT FROM pg_catalog.pg_opclass o WHERE o.oid = ANY (indclass) AND {})", it.operator_classes)
    };
    let rows = session.query_within(&query(INDEXES, versions, by_class), QUERY_TIMEOUT).await?;
    let index = |row: &crate::postgres::connection::session::Row| {
        let (oid, name, file) = (row.parse(0)?, row.text(1)?.to_owned(), row.text(2)?.into());
        Some(StaleIndex { database: database.to_owned(), oid, name, file, is_exclusion: row.flag(3) })
    };
    Ok(rows.iter().filter_map(index).collect())
}

/// The columns of the session's database that store such values. A trigger can fill a `tsvector` column too.
pub(super) async fn columns(session: &Session, database: &str, versions: (u32, u32)) -> Result<Vec<String>, PgError> {
    let by_type =
        |it: &Change| format!("{} AND atttypid = 'pg_catalog.tsvector'::regtype", it.expressions.contains("tsvector"));
    let names = super::sql::column(session, &query(COLUMNS, versions, by_type)).await?;
    Ok(names.iter().map(|name| format!("{name} in database {database}")).collect())
}

/// The warnings of the check.
pub(super) fn warnings(indexes: &[StaleIndex], columns: &[String], to: u32) -> Vec<String> {
    let names = |is_exclusion: bool| -> Vec<String> {
        indexes.iter().filter(|index| index.is_exclusion == is_exclusion).map(StaleIndex::to_string).collect()
    };
    let (indexes, constraints) = (names(false), names(true));
    let of_constraints = format!(
        "PostgreSQL {to} computes the entries of some exclusion constraints differently, so they can miss conflicts. The \
         upgrade does not rebuild them; run REINDEX INDEX, which blocks the table meanwhile"
    );
    let of_indexes = format!(
        "PostgreSQL {to} computes the entries of some indexes differently, so searches can miss rows until the upgrade has \
         rebuilt them, which it does while clients are served"
    );
    let of_columns = format!(
        "PostgreSQL {to} computes the values of some columns differently, so searches can miss rows until you compute \
         them again. The upgrade does not; for a generated column, run UPDATE with SET column = DEFAULT"
    );
    let lists = [(of_indexes, indexes.as_slice()), (of_constraints, constraints.as_slice()), (of_columns, columns)];
    lists.into_iter().filter(|(_, names)| !names.is_empty()).map(|(text, names)| listing(&text, names)).collect()
}

/// The text with the first names. The log gets all.
pub(super) fn listing(text: &str, names: &[String]) -> String {
    const SHOWN: usize = 4;
    info!("{text}: {}", names.join(", "));
    match names.split_at_checked(SHOWN).filter(|(_, rest)| !rest.is_empty()) {
        Some((first, rest)) => format!("{text}: {}, and {} more in the agent's log", first.join(", "), rest.len()),
        None => format!("{text}: {}", names.join(", ")),
    }
}
