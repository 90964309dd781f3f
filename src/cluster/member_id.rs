//! Which member a request is for, or a response is from. The address of a dead member can pass to another one.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use serde_json::{Map, Value};
use std::fmt;

const NAME_HEADER: &str = "x-patroni-member";
const SCOPE_HEADER: &str = "x-patroni-scope";
/// A name can have characters that a header cannot.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// A field that is `None` is not stated, and matches any value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MemberId {
    pub name: Option<String>,
    pub scope: Option<String>,
}

impl MemberId {
    #[must_use]
    pub fn new(name: &str, scope: Option<&str>) -> Self {
        Self { name: Some(name.to_owned()), scope: scope.map(str::to_owned) }
    }

    /// The sender of a response to GET /patroni. Patroni before 3.2.0 omits the name.
    #[must_use]
    pub fn of_status(status: &Map<String, Value>) -> Self {
        let field = |key: &str| match status.get("patroni")?.get(key)? {
            Value::String(text) => Some(text.clone()),
            // Patroni shows a name or scope that is a number in its YAML file as a JSON number.
            Value::Number(number) => Some(number.to_string()),
            _ => None,
        };
        Self { name: field("name"), scope: field("scope") }
    }

    /// The member that a request with these headers is for.
    pub fn of_request<'a>(header: impl Fn(&str) -> Option<&'a str>) -> Self {
        let field = |name| Some(percent_decode_str(header(name)?).decode_utf8_lossy().into_owned());
        Self { name: field(NAME_HEADER), scope: field(SCOPE_HEADER) }
    }

    /// The headers of a request for this member.
    #[must_use]
    pub fn headers(&self) -> Vec<(&'static str, String)> {
        let header = |name, value: Option<&str>| Some((name, utf8_percent_encode(value?, ESCAPED).to_string()));
        let headers = [header(NAME_HEADER, self.name.as_deref()), header(SCOPE_HEADER, self.scope.as_deref())];
        headers.into_iter().flatten().collect()
    }

    /// Whether a field that both state differs.
    #[must_use]
    pub fn contradicts(&self, other: &Self) -> bool {
        let differ = |own: Option<&str>, other: Option<&str>| own.is_some() && other.is_some() && own != other;
        differ(self.name.as_deref(), other.name.as_deref()) || differ(self.bare_scope(), other.bare_scope())
    }

    /// Slashes around the scope lead to the same keys.
    fn bare_scope(&self) -> Option<&str> {
        self.scope.as_deref().map(|scope| scope.trim_matches('/'))
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name.as_deref().unwrap_or("a member"))?;
        self.scope.iter().try_for_each(|scope| write!(f, " of {scope}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_name_fits_into_a_header() {
        for id in [MemberId::new(" dü%41\r\n+ ", Some("a/b")), MemberId::new("pg-0", None), MemberId::default()] {
            let headers = id.headers();
            assert!(headers.iter().all(|(_, value)| value.bytes().all(|byte| byte.is_ascii_graphic())));
            let header = |name: &str| headers.iter().find(|it| it.0 == name).map(|it| it.1.as_str());
            assert_eq!(MemberId::of_request(header), id);
        }
    }
}
