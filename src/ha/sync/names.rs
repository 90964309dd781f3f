//! Parses and formats `synchronous_standby_names`.

use super::{NameSet, appearance};
use crate::cluster::sync_list::quoted;
pub use crate::cluster::sync_list::{Listed, parse};
use crate::config::settings::STRICT_PLACEHOLDER_NAME;
use crate::types::PgVersion;

/// What a list without names contains when commits must still wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Filler {
    /// Any standby at all.
    Anybody,
    /// A name that no standby has: commits wait.
    Nobody,
}

impl Filler {
    fn text(self) -> &'static str {
        match self {
            Self::Anybody => "*",
            Self::Nobody => STRICT_PLACEHOLDER_NAME,
        }
    }
}

/// The value for a list in which every standby must confirm. Without names it is the filler, or empty. Servers before
/// 9.6 get only the first name.
#[must_use]
pub fn all_of(names: &NameSet, version: Option<PgVersion>, filler: Option<Filler>) -> String {
    if names.is_empty() {
        return filler.map(Filler::text).unwrap_or_default().to_owned();
    }
    let list = sorted(names, version);
    match list.as_slice() {
        [_, _, ..] if version.is_none_or(|v| v.at_least(90_600)) => format!("{} ({})", list.len(), list.join(",")),
        _ => list.into_iter().next().unwrap_or_default(),
    }
}

/// The value for any `num` of the names: `ANY` from PostgreSQL 10 on, the first connected ones in 9.6. Without names
/// the filler is listed. If `num` is 0, the value is empty.
#[must_use]
pub fn any_of(num: usize, names: &NameSet, version: Option<PgVersion>, filler: Filler) -> String {
    let list = if names.is_empty() { vec![filler.text().to_owned()] } else { sorted(names, version) };
    if list.is_empty() || num == 0 {
        return String::new();
    }
    let method = if version.is_none_or(|v| v.at_least(100_000)) { "ANY " } else { "" };
    format!("{method}{num} ({})", list.join(","))
}

fn sorted(names: &NameSet, version: Option<PgVersion>) -> Vec<String> {
    let mut list: Vec<&str> = names.iter().collect();
    list.sort_unstable();
    list.into_iter().map(|name| quoted(&appearance::listed(name, version))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(names: &[&str]) -> NameSet {
        names.iter().collect()
    }

    #[test]
    fn texts_are_read() {
        for (text, num, names, star) in [
            ("", 0, &[][..], false),
            ("  ", 0, &[], false),
            ("FiRsT", 1, &["first"], false),
            ("firstborn", 1, &["firstborn"], false),
            ("\"1\"", 1, &["1"], false),
            (" a , b ", 1, &["a", "b"], false),
            ("*", 1, &[], true),
            ("__patroni_strict_sync_replica_placeholder__", 1, &[], false),
            ("ANY 1 (__Patroni_strict_sync_replica_placeholder__)", 1, &[], false),
            (
                "__patroni_strict_sync_replica_placeholder__,a",
                1,
                &["__patroni_strict_sync_replica_placeholder__", "a"],
                false,
            ),
            ("ANY 4(\"a\",*,b)", 4, &["a", "b"], true),
            ("first 2 (\"a\"\"b\", C)", 2, &["a\"b", "c"], false),
            ("2 (any,first)", 2, &["any", "first"], false),
            ("ANY 1 (\"postgres-0\",\"postgres-2\")", 1, &["postgres-0", "postgres-2"], false),
        ] {
            assert_eq!(parse(text), Ok(Listed { num, names: set(names), star }), "{text}");
        }
        for text in ["1", "a,", "ANY 4(\"a\" b,\"c c\")", "FIRST 4(\"a\",)", "2 (,)", "a b", "\"a", "a-b", "2 ()", ","]
        {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn texts_are_written_as_operators_know_them() {
        let new = Some(PgVersion(150_000));
        let (old, older) = (Some(PgVersion(90_600)), Some(PgVersion(90_500)));
        let (star, nobody) = (Filler::Anybody, Filler::Nobody);
        assert_eq!(all_of(&set(&["postgres-1"]), new, None), "\"postgres-1\"");
        assert_eq!(all_of(&set(&["b", "a", "Any"]), new, Some(star)), "3 (\"Any\",a,b)");
        assert_eq!(all_of(&set(&["b", "a"]), older, Some(nobody)), "a");
        assert_eq!((all_of(&set(&[]), new, Some(star)).as_str(), all_of(&set(&[]), new, None).as_str()), ("*", ""));
        assert_eq!(any_of(1, &set(&["postgres-2", "postgres-0"]), new, star), "ANY 1 (\"postgres-0\",\"postgres-2\")");
        assert_eq!(any_of(1, &set(&["a"]), old, nobody), "1 (a)");
        assert_eq!(any_of(1, &set(&[]), new, star), "ANY 1 (*)");
        assert_eq!(any_of(0, &set(&["a"]), new, nobody), "");
        assert_eq!(all_of(&set(&[]), new, Some(nobody)), "__patroni_strict_sync_replica_placeholder__");
        assert_eq!(any_of(1, &set(&[]), new, nobody), "ANY 1 (__patroni_strict_sync_replica_placeholder__)");
    }

    proptest::proptest! {
        #[test]
        fn what_is_written_is_read(names: Vec<String>, num in 1_usize..5) {
            let usable = |name: &&String| !name.is_empty();
            let names: NameSet = names.iter().filter(usable).collect();
            let version = Some(PgVersion(150_000));
            let expected: NameSet = names.iter().map(|name| appearance::listed(name, version)).collect();
            proptest::prop_assert_eq!(&parse(&all_of(&names, version, None)).unwrap().names, &expected);
            let listed = parse(&any_of(num, &names, version, Filler::Anybody)).unwrap();
            proptest::prop_assert_eq!((listed.num, &listed.names, listed.star), (num, &expected, names.is_empty()));
        }

        #[test]
        fn no_text_breaks_the_reader(text: String) {
            let _ = parse(&text);
        }
    }
}
