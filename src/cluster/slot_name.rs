//! The names of replication slots.

/// Derives a slot name from a member name. It is lower-cased, `-` and `.` become `_`, and any other character outside
/// `[a-z0-9_]` becomes `u` plus its code point in at least four decimal digits. The result is truncated to 63 bytes.
/// Different members may get the same name.
#[must_use]
pub fn slot_name(member: &str) -> String {
    let mut name = String::new();
    for c in member.chars().flat_map(char::to_lowercase) {
        match c {
            'a'..='z' | '0'..='9' | '_' => name.push(c),
            '-' | '.' => name.push('_'),
            _ => name.push_str(&format!("u{:04}", u32::from(c))),
        }
    }
    name.truncate(63);
    name
}

/// Whether this is PostgreSQL's slot for a subscriber's first synchronization of a table (14 and later):
/// `pg_<subscription>_sync_<table>_<system>`. It is inactive while the rows are copied, and the subscriber drops it.
#[must_use]
pub fn is_table_sync_slot(name: &str) -> bool {
    let number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    match name.split('_').collect::<Vec<_>>().as_slice() {
        ["pg", subscription, "sync", table, system] => [subscription, table, system].into_iter().all(|n| number(n)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_names_become_slot_names() {
        for (member, slot) in
            [("postgresql0", "postgresql0"), ("Node-1.example", "node_1_example"), ("a b", "au0032b"), ("é", "u0233")]
        {
            assert_eq!(slot_name(member), slot);
        }
        assert_eq!(slot_name(&"a".repeat(70)).len(), 63);
    }

    proptest::proptest! {
        #[test]
        fn any_name_gives_a_valid_slot_name(member in ".*") {
            let slot = slot_name(&member);
            proptest::prop_assert!(slot.len() <= 63 && slot.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'_'));
        }
    }
}
