//! The pgBackRest options that must not appear in the dynamic configuration, in arguments or in logs.

use crate::config::decode::read_text;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::path::Path;

const NAMES: [&str; 8] = [
    Secrets::PASSPHRASE,
    "repo1-s3-key",
    "repo1-s3-key-secret",
    "repo1-s3-token",
    "repo1-s3-sse-customer-key",
    "repo1-azure-account",
    "repo1-azure-key",
    "repo1-gcs-key",
];
const MAX_LENGTH: usize = 4096;

/// Has no `Debug`, so that it cannot be logged.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Secrets(pub BTreeMap<String, String>);

impl Secrets {
    pub const PASSPHRASE: &str = "repo1-cipher-pass";

    #[must_use]
    pub fn is_secret(name: &str) -> bool {
        NAMES.contains(&name)
    }

    /// Warns of a value that seems to end in a comment. It is used as it is, because a repository can have been created
    /// with it.
    #[must_use]
    pub fn comment_warning<'a>(mut values: impl Iterator<Item = (&'a str, &'a str)>) -> Option<String> {
        let (name, _) = values.find(|(name, value)| Self::is_secret(name) && value.contains(" #"))?;
        Some(format!(
            "the value of {name} includes a # and the text after it, because a secrets file can have comments only on \
             lines of their own"
        ))
    }

    /// Those in pgBackRest's environment variables, overridden by those in the file. `-` is standard input.
    pub fn collect(file: Option<&Path>) -> Result<Self, String> {
        let mut secrets = Self::default();
        for name in NAMES {
            if let Ok(value) = std::env::var(format!("PGBACKREST_{}", name.to_uppercase().replace('-', "_"))) {
                secrets.add(name, &value)?;
            }
        }
        secrets.0.extend(Self::of_file(file)?.0);
        Ok(secrets)
    }

    pub fn of_file(file: Option<&Path>) -> Result<Self, String> {
        let mut secrets = Self::default();
        let Some(file) = file else { return Ok(secrets) };
        let text = match file == Path::new("-") {
            true => read_text(std::io::stdin()),
            false => std::fs::File::open(file).map_err(|error| error.to_string()).and_then(read_text),
        };
        text.and_then(|text| secrets.add_lines(&text)).map_err(|error| format!("{}: {error}", file.display()))?;
        Ok(secrets)
    }

    /// pgBackRest quotes the name of a key file that it cannot open, so it must not get the key itself instead.
    pub(super) fn check_gcs_key(&self, key_type: &str) -> Result<(), String> {
        // The agent runs pgBackRest in the root directory.
        let is_path = |key: &str| key.starts_with('/') || Path::new("/").join(key).is_file();
        // With `auto`, pgBackRest ignores the key.
        match self.0.get("repo1-gcs-key").filter(|_| key_type != "auto") {
            Some(key) if key.contains("PRIVATE KEY") || key_type == "service" && !is_path(key) => {
                Err("repo1-gcs-key must be the absolute path of the key file, not its content. Copy the file to all \
                     members, and let only PostgreSQL's user read it"
                    .to_owned())
            }
            _ => Ok(()),
        }
    }

    /// Accepts the syntax of `pgbackrest.conf` and of environment files. An error never quotes the line.
    fn add_lines(&mut self, text: &str) -> Result<(), String> {
        for (line, number) in
            text.trim_start_matches('\u{feff}').replace("\r\n", "\n").split(['\n', '\r']).map(str::trim).zip(1..)
        {
            if line.is_empty() || line.starts_with(['#', '[']) {
                continue;
            }
            let (name, value) = line.trim_start_matches("export ").split_once('=').unwrap_or_default();
            let name = name.trim().to_lowercase().replace('_', "-");
            let name = name.trim_start_matches("pgbackrest-");
            if !Self::is_secret(name) {
                return Err(format!("line {number} must be NAME=VALUE, with one of these names: {}", NAMES.join(", ")));
            }
            let unquoted = ['"', '\''].iter().find_map(|it| value.trim().strip_prefix(*it)?.strip_suffix(*it));
            self.add(name, unquoted.unwrap_or(value))?;
        }
        Ok(())
    }

    fn add(&mut self, name: &str, value: &str) -> Result<(), String> {
        let value = value.trim();
        if value.is_empty() || value.len() > MAX_LENGTH || value.contains(char::is_control) {
            return Err(format!("{name} must be one line of 1 to {MAX_LENGTH} characters"));
        }
        self.0.insert(name.to_owned(), value.to_owned());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_syntaxes_are_read_and_an_error_hides_the_line() {
        for text in ["\u{feff}[global]\r\n# key\r\nrepo1-s3-key = a=b \r\n", "export PGBACKREST_REPO1_S3_KEY='a=b'"] {
            let mut secrets = Secrets::default();
            secrets.add_lines(text).unwrap();
            assert_eq!(secrets.0, [("repo1-s3-key".to_owned(), "a=b".to_owned())].into());
        }
        let warning = |value| Secrets::comment_warning([(Secrets::PASSPHRASE, value)].into_iter());
        assert!(
            warning("hunter2 # from the vault").is_some_and(|it| !it.contains("hunter2")) && warning("a#b").is_none()
        );
        let error = Secrets::default().add_lines("\nhunter2=").unwrap_err();
        assert!(error.starts_with("line 2 ") && !error.contains("hunter2"), "{error}");
    }
}
