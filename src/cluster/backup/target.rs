//! Recovery targets.

use crate::types::{Lsn, Timeline, Wall};
use serde::{Deserialize, Serialize};
use std::fmt;

/// What the operator asks for.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    Time(Wall),
    /// Up to the record at this position, which is not replayed.
    Lsn(Lsn),
    /// From `pg_create_restore_point`.
    Name(String),
    /// Just before the last commit that dropped or truncated this table.
    BeforeDrop(TableName),
    /// The end of the archive.
    Latest,
    /// All segments before the one with this position.
    SegmentsBefore(Lsn),
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct TableName {
    pub database: String,
    pub schema: String,
    pub table: String,
}

/// Where PostgreSQL stops. Recovery always has one, because without a target it ends silently at a missing segment.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Point {
    Before(Lsn),
    After(Lsn),
}

impl Target {
    /// Whether an archive that ends earlier can give another point instead of an error.
    #[must_use]
    pub fn depends_on_end(&self) -> bool {
        matches!(self, Self::Latest | Self::Name(_) | Self::BeforeDrop(_))
    }
}

impl Point {
    #[must_use]
    pub fn lsn(self) -> Lsn {
        let (Self::Before(lsn) | Self::After(lsn)) = self;
        lsn
    }
}

/// How a target is reached.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Plan {
    /// The label of the backup.
    pub backup: String,
    pub timeline: Timeline,
    pub point: Point,
    /// The point, for the operator.
    pub description: String,
    /// The repository, unless it is the first, and the name of a kept backup in it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub repository: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct WalPoint {
    pub timeline: Timeline,
    pub lsn: Lsn,
}

/// The result of committing a marker on the primary and switching the segment. A target time needs a later commit
/// in the archive.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ArchiveMark {
    /// A position just before the marker's commit.
    pub marker: WalPoint,
    pub is_archived: bool,
    /// Slots and replication clients, as kind and name. The members are among them.
    pub readers: Vec<(String, String)>,
}

impl TableName {
    /// Parses `DATABASE.SCHEMA.TABLE`. As in SQL, only names in double quotes keep their upper case letters.
    pub fn parse(text: &str) -> Result<Self, &'static str> {
        let (mut parts, mut part, mut is_quoted) = (Vec::new(), String::new(), false);
        let mut characters = text.trim().chars().peekable();
        while let Some(c) = characters.next() {
            match c {
                '"' if is_quoted && characters.next_if_eq(&'"').is_some() => part.push(c),
                '"' => is_quoted = !is_quoted,
                '.' if !is_quoted => parts.push(std::mem::take(&mut part)),
                _ => part.push(if is_quoted { c } else { c.to_ascii_lowercase() }),
            }
        }
        parts.push(part);
        let is_valid = !is_quoted && parts.iter().all(|it| (1..64).contains(&it.len()) && !it.contains('\0'));
        match <[String; 3]>::try_from(parts) {
            Ok([database, schema, table]) if is_valid => Ok(Self { database, schema, table }),
            _ => Err("expected DATABASE.SCHEMA.TABLE, such as shop.public.orders"),
        }
    }
}

impl fmt::Display for TableName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = |name: &String| match name.contains(|c: char| c.is_ascii_uppercase() || ". \"".contains(c)) {
            true => format!("\"{}\"", name.replace('"', "\"\"")),
            false => name.clone(),
        };
        f.write_str(&[&self.database, &self.schema, &self.table].map(shown).join("."))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Time(time) => f.write_str(&utc(*time)),
            Self::Lsn(lsn) | Self::SegmentsBefore(lsn) => write!(f, "LSN {lsn}"),
            Self::Name(name) => write!(f, "the restore point {name}"),
            Self::BeforeDrop(table) => write!(f, "before the loss of {table}"),
            Self::Latest => f.write_str("the end of the archive"),
        }
    }
}

/// A time for messages, which `patronictl restore --to` accepts.
#[must_use]
pub fn utc(time: Wall) -> String {
    time.strftime("%Y-%m-%d %H:%M:%S UTC").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_folded_and_quoted_as_in_sql() {
        let name = TableName::parse(r#"Shop.public."My.""T""#).unwrap();
        assert_eq!((name.database.as_str(), name.table.as_str()), ("shop", "My.\"T"));
        assert_eq!(TableName::parse(&name.to_string()), Ok(name));
        for text in ["", "orders", "public.orders", "a..c", "a.b.c.d", "a.b.\"c"] {
            assert!(TableName::parse(text).is_err(), "{text}");
        }
    }
}
