//! `secrets_id` is generated, so a configuration from a file lacks it, or has an earlier one.

use super::Policy;
use serde_json::{Map, Value};

const KEY: &str = "secrets_id";

/// Gives each repository in a new dynamic configuration the ID that it has had, unless its `repo` has changed.
/// `former` returns the section of a repository that is stored or was last in use.
pub fn keep_secrets_ids(new: &mut Map<String, Value>, former: impl Fn(Option<&str>) -> Option<Map<String, Value>>) {
    let names: Vec<Option<String>> =
        Policy::names(new).into_iter().map(|name| Some(name.to_owned())).chain([None]).collect();
    for name in names.iter().map(Option::as_deref) {
        let (Some(own), Some(former)) = (Policy::section(new, name), former(name)) else { continue };
        let [own, former] = [own, &former].map(|section| Policy::parse(section, ""));
        let is_same = own.location() == former.location();
        let Some(id) = former.secrets_id.filter(|id| is_same && own.secrets_id.as_ref() != Some(id)) else { continue };
        let pointer = name.map(|name| format!("/repositories/{name}")).unwrap_or_default();
        if let Some(section) = new.get_mut("backup").and_then(|it| it.pointer_mut(&pointer)?.as_object_mut()) {
            section.insert(KEY.to_owned(), id.into());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_file_neither_loses_the_id_nor_brings_an_old_one_back() {
        let with = |first: Value, other: Value| {
            let mut first = first;
            first["repositories"] = json!({"b": other});
            json!({"backup": first})
        };
        let stored = with(json!({"repo": "/a", KEY: "new"}), json!({"repo": "/b", KEY: "of-b"}));
        for (mut given, expected) in [
            (with(json!({"repo": "/a"}), json!({"repo": "/b", KEY: "old"})), stored.clone()),
            (json!({"backup": {"repo": "file:///a/"}}), json!({"backup": {"repo": "file:///a/", KEY: "new"}})),
            (json!({"backup": {"repo": "/c"}}), json!({"backup": {"repo": "/c"}})),
            (json!({"backup": {"repo": "/c", KEY: "own"}}), json!({"backup": {"repo": "/c", KEY: "own"}})),
            (json!({"ttl": 30}), json!({"ttl": 30})),
        ] {
            let former = |name: Option<&str>| Policy::section(stored.as_object().unwrap(), name).cloned();
            keep_secrets_ids(given.as_object_mut().unwrap(), former);
            assert_eq!(given, expected);
        }
    }
}
