//! Profiles in the shared AWS files `credentials` and `config`.

use super::variables::Variables;
use std::collections::HashMap;
use std::path::PathBuf;

/// Profile keys for external credential sources, which are not supported.
const ELSEWHERE: [&str; 5] = ["role_arn", "sso_session", "sso_start_url", "credential_process", "login_session"];

/// A profile's keys in one of the files.
pub struct Profile {
    pub name: String,
    pub file: PathBuf,
    keys: HashMap<String, String>,
}

impl Profile {
    /// The selected profile, once for each file that contains it.
    pub fn chosen(variables: &Variables) -> Vec<Self> {
        let name = variables.get("AWS_PROFILE").or_else(|| variables.get("AWS_DEFAULT_PROFILE")).unwrap_or("default");
        let home = variables.get("HOME").map(PathBuf::from).or_else(std::env::home_dir);
        let place = |variable: &str, file: &str| match variables.get(variable) {
            Some(path) => match (path.strip_prefix("~/"), &home) {
                (Some(rest), Some(home)) => Some(home.join(rest)),
                _ => Some(PathBuf::from(path)),
            },
            None => home.as_ref().map(|home| home.join(".aws").join(file)),
        };
        let credentials = place("AWS_SHARED_CREDENTIALS_FILE", "credentials").map(|file| (file, name.to_owned()));
        let title = if name == "default" { name.to_owned() } else { format!("profile {name}") };
        let config = place("AWS_CONFIG_FILE", "config").map(|file| (file, title));
        let read = |(file, title): (PathBuf, String)| {
            let keys = section(&std::fs::read_to_string(&file).ok()?, &title)?;
            Some(Self { name: name.to_owned(), file, keys })
        };
        [credentials, config].into_iter().flatten().filter_map(read).collect()
    }

    pub fn get(&self, key: &str) -> Option<&str> {
        self.keys.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// The first key that refers to an unsupported credential source.
    pub fn elsewhere(&self) -> Option<&'static str> {
        ELSEWHERE.into_iter().find(|key| self.get(key).is_some())
    }
}

/// The keys of a section. Indented lines are sub-keys and are skipped.
fn section(text: &str, title: &str) -> Option<HashMap<String, String>> {
    let mut found = None;
    let mut is_inside = false;
    for line in text.lines() {
        let line = line.trim_end();
        if line.is_empty() || line.starts_with(['#', ';', ' ', '\t']) {
            continue;
        }
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.split(']').next()) {
            is_inside = name.split_whitespace().eq(title.split_whitespace());
            if is_inside {
                found.get_or_insert_with(HashMap::new);
            }
        } else if let (true, Some((key, value)), Some(keys)) = (is_inside, line.split_once('='), &mut found) {
            keys.insert(key.trim().to_lowercase(), value.trim().to_owned());
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_has_its_own_keys() {
        let text = "# c\n[default]\naws_access_key_id = A=B\n[ profile  x ]\nregion=r\ns3 =\n  region = other\n; d\nROLE_ARN= z\n[y]\n";
        let keys = section(text, "profile x").unwrap();
        assert_eq!((keys["region"].as_str(), keys["role_arn"].as_str(), keys.len()), ("r", "z", 3));
        assert_eq!(section(text, "default").unwrap()["aws_access_key_id"], "A=B");
        assert!(section(text, "y").unwrap().is_empty() && section(text, "x").is_none());
    }
}
