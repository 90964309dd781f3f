//! The audit record: who has changed what, and who was refused.

mod config_change;
mod record;

pub use config_change::{ConfigChange, Transition, fields};
pub use record::{Known, Record, Stamped};

use crate::types::{Wall, secrets};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde::{Deserialize, Serialize};

/// In it, `patronictl` names the operating system user that runs it.
pub const USER_HEADER: &str = "x-patroni-user";

const MAX_DETAIL_BYTES: usize = 2000;
const MAX_TEXT_BYTES: usize = 250;

/// Each kind has its own room in the record, so that no other can push a change out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// It was carried out, or has failed in the attempt.
    #[default]
    Change,
    /// The role did not permit it, or the request was invalid.
    Refusal,
    FailedLogin,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Entry {
    pub id: String,
    pub at: Wall,
    pub kind: Kind,
    /// For people: "ci from 10.0.3.7".
    pub who: String,
    /// The login that the member has verified.
    pub login: Option<String>,
    pub address: Option<String>,
    /// The member that has recorded it.
    pub member: String,
    /// Named like the command of `patronictl`.
    pub action: String,
    pub detail: String,
    pub result: String,
    /// How often it has happened within this minute. Always 1 for a change.
    pub count: u64,
}

impl Entry {
    /// For a change of the configuration that has come through no request.
    #[must_use]
    pub fn of_config(who: String, member: &str, detail: String) -> Self {
        let (action, result) = ("edit-config".to_owned(), "done".to_owned());
        Self { who, member: member.to_owned(), action, detail, result, ..Self::default() }
    }

    /// Sets the kind and the result from the response to a REST request.
    #[must_use]
    pub fn answered(self, status: u16, body: &str) -> Self {
        // An error page has no more to say than its code.
        let reason = body.lines().next().filter(|line| !line.starts_with("<!")).map(|line| format!(": {line}"));
        let reason = reason.unwrap_or_else(|| format!(" ({status})"));
        let (kind, result) = match status {
            202 => (Kind::Change, "accepted".to_owned()),
            ..400 => (Kind::Change, "done".to_owned()),
            400..500 => (Kind::Refusal, format!("refused{reason}")),
            _ => (Kind::Change, format!("failed{reason}")),
        };
        Self { kind, result, ..self }
    }

    /// Masks secrets, and makes all text short and harmless for a terminal and a log.
    #[must_use]
    pub fn cleaned(mut self) -> Self {
        let texts = [&mut self.id, &mut self.who, &mut self.member, &mut self.action, &mut self.result];
        for text in texts.into_iter().chain(&mut self.login).chain(&mut self.address) {
            *text = plain(text, MAX_TEXT_BYTES);
        }
        self.detail = plain(&self.detail, MAX_DETAIL_BYTES);
        self
    }

    /// The action with its details.
    #[must_use]
    pub fn what(&self) -> String {
        format!("{} {}", self.action, self.detail).trim_end().to_owned()
    }

    /// The result with the count.
    #[must_use]
    pub fn outcome(&self) -> String {
        if self.count > 1 { format!("{} ({} times)", self.result, self.count) } else { self.result.clone() }
    }
}

/// A change that a program has made without this agent's REST API, and reports to it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// It stays the same if the report is sent again.
    pub id: String,
    pub kind: Kind,
    pub action: String,
    pub detail: String,
    pub result: String,
    pub config: Option<Transition>,
}

impl Report {
    #[must_use]
    pub fn done(action: &str, detail: impl Into<String>) -> Self {
        Self { action: action.to_owned(), detail: detail.into(), result: "done".to_owned(), ..Self::default() }
    }

    #[must_use]
    pub fn of_config(action: &str, change: ConfigChange) -> Self {
        Self { config: Some(change.transition), ..Self::done(action, change.detail) }
    }
}

/// The value of [`USER_HEADER`].
#[must_use]
pub fn encode_user(user: &str) -> String {
    utf8_percent_encode(user, NON_ALPHANUMERIC).to_string()
}

#[must_use]
pub fn decode_user(header: &str) -> String {
    percent_decode_str(header).decode_utf8_lossy().into_owned()
}

/// One line of about `limit` bytes at most.
fn plain(text: &str, limit: usize) -> String {
    // Line separators and the controls of the writing direction.
    let is_hidden = |c: char| {
        c.is_control() || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
    };
    let mut text = secrets::mask(text).replace(is_hidden, " ");
    if text.len() > limit {
        text.truncate(text.floor_char_boundary(limit - 3));
        text += "...";
    }
    text
}

#[cfg(test)]
mod tests;
