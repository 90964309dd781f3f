//! The environment, as AWS's libraries read it.

use crate::config::environment::text_variables;
use std::collections::HashMap;

/// An empty value counts as unset.
pub struct Variables(HashMap<String, String>);

impl Variables {
    pub fn of_process() -> Self {
        text_variables().collect()
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// For reqsign, which does not know the older names of two variables.
    pub fn all(&self) -> HashMap<String, String> {
        let older = [("AWS_PROFILE", "AWS_DEFAULT_PROFILE"), ("AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN")];
        let older = older.into_iter().filter_map(|(name, older)| Some((name.to_owned(), self.get(older)?.to_owned())));
        older.chain(self.0.clone().into_iter().filter(|(_, value)| !value.is_empty())).collect()
    }

    pub fn is_true(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }
}

impl FromIterator<(String, String)> for Variables {
    fn from_iter<I: IntoIterator<Item = (String, String)>>(pairs: I) -> Self {
        Self(pairs.into_iter().collect())
    }
}
