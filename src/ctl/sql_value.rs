//! Formats query results as Patroni does: its driver converts values to Python objects and prints those.

use crate::config::python;
use serde_json::{Number, Value, json};

#[derive(Clone, Debug, PartialEq)]
pub enum SqlValue {
    /// A value that JSON can represent.
    Plain(Value),
    /// A Python object, with its `str()` and its `repr()`.
    Object {
        text: String,
        repr: String,
    },
    List(Vec<SqlValue>),
    /// A composite value.
    Tuple(Vec<SqlValue>),
}

impl SqlValue {
    /// Parses a value of the type with this OID. Unknown types stay strings.
    ///
    /// # Errors
    /// The value is out of range for Patroni's driver too.
    pub fn read(oid: u32, text: Option<&str>) -> Result<Self, String> {
        let Some(text) = text else { return Ok(Self::Plain(Value::Null)) };
        if let Some(element) = element_of(oid) {
            let body = text.find('{').and_then(|start| text.get(start..)).unwrap_or(text);
            return Reader::new(body).list(element).map(Self::List);
        }
        Ok(match oid {
            16 => Self::Plain(json!(text == "t")),
            20 | 21 | 23 | 26 => text.parse::<i64>().map_or_else(|_| Self::text_of(text), |n| Self::Plain(json!(n))),
            700 | 701 => float(text),
            1700 => Self::object(text.to_owned(), format!("Decimal('{text}')")),
            17 => bytes(text),
            114 | 3802 => serde_json::from_str(text).map_or_else(|_| Self::text_of(text), Self::Plain),
            1082 => date(text)?,
            1083 => time(text),
            1266 => zoned(&padded(text)),
            1114 => timestamp(text)?,
            1184 => {
                in_range("timestamp", text)?;
                zoned(&padded(text))
            }
            1186 => interval(text),
            2950 => Self::object(text.to_owned(), format!("UUID('{text}')")),
            650 | 869 => address(oid, text),
            2249 => Self::Tuple(Reader::new(text).tuple()),
            3904 | 3906 | 3908 | 3910 | 3912 | 3926 => range(oid, text)?,
            _ => Self::text_of(text),
        })
    }

    fn text_of(text: &str) -> Self {
        Self::Plain(json!(text))
    }

    fn object(text: String, repr: String) -> Self {
        Self::Object { text, repr }
    }

    /// `str()`, as shown in a column.
    #[must_use]
    pub fn text(&self) -> String {
        match self {
            Self::Plain(value) => python::text(value),
            Self::Object { text, .. } => text.clone(),
            Self::List(_) | Self::Tuple(_) => self.repr(),
        }
    }

    fn repr(&self) -> String {
        let join = |values: &[Self]| values.iter().map(Self::repr).collect::<Vec<_>>().join(", ");
        match self {
            Self::Plain(value) => python::repr(value),
            Self::Object { repr, .. } => repr.clone(),
            Self::List(values) => format!("[{}]", join(values)),
            Self::Tuple(values) if values.len() == 1 => format!("({},)", join(values)),
            Self::Tuple(values) => format!("({})", join(values)),
        }
    }

    /// For JSON and YAML output, where objects become strings.
    #[must_use]
    pub fn json(&self) -> Value {
        match self {
            Self::Plain(value) => value.clone(),
            Self::Object { text, .. } => json!(text),
            Self::List(values) | Self::Tuple(values) => values.iter().map(Self::json).collect(),
        }
    }
}

/// The type of an array's elements.
fn element_of(oid: u32) -> Option<u32> {
    Some(match oid {
        1000 => 16,
        1001 => 17,
        1002 | 1003 | 1009 | 1014 | 1015 | 2210 => 25,
        1005 => 21,
        1007 => 23,
        1016 => 20,
        1028 => 26,
        1021 => 700,
        1022 => 701,
        1041 => 869,
        651 => 650,
        1115 => 1114,
        1182 => 1082,
        1183 => 1083,
        1185 => 1184,
        1187 => 1186,
        1231 => 1700,
        199 => 114,
        3807 => 3802,
        2951 => 2950,
        _ => return None,
    })
}

fn float(text: &str) -> SqlValue {
    let Ok(float) = text.parse::<f64>() else { return SqlValue::text_of(text) };
    let shown = || if float.is_nan() { "nan".to_owned() } else { format!("{float}") };
    Number::from_f64(float).map_or_else(|| SqlValue::object(shown(), shown()), |n| SqlValue::Plain(Value::Number(n)))
}

fn bytes(text: &str) -> SqlValue {
    let digits = text.strip_prefix("\\x").unwrap_or_default().as_bytes();
    let pair = |pair: &[u8]| std::str::from_utf8(pair).ok().and_then(|p| u8::from_str_radix(p, 16).ok());
    let bytes: Vec<u8> = digits.chunks(2).filter_map(pair).collect();
    let quote = if bytes.contains(&b'\'') && !bytes.contains(&b'"') { '"' } else { '\'' };
    let body: String = bytes
        .iter()
        .map(|byte| match byte {
            b'\\' => "\\\\".to_owned(),
            b'\n' => "\\n".to_owned(),
            b'\r' => "\\r".to_owned(),
            b'\t' => "\\t".to_owned(),
            0x20..=0x7e if char::from(*byte) == quote => format!("\\{quote}"),
            0x20..=0x7e => char::from(*byte).to_string(),
            other => format!("\\x{other:02x}"),
        })
        .collect();
    let shown = format!("b{quote}{body}{quote}");
    SqlValue::object(shown.clone(), shown)
}

fn address(oid: u32, text: &str) -> SqlValue {
    let family = if text.contains(':') { "IPv6" } else { "IPv4" };
    let kind = match (oid, text.contains('/')) {
        (650, _) => "Network",
        (_, true) => "Interface",
        _ => "Address",
    };
    SqlValue::object(text.to_owned(), format!("{family}{kind}('{text}')"))
}

/// Python supports only the years 1 to 9999.
fn in_range(kind: &str, text: &str) -> Result<(), String> {
    let year = text.split('-').next().unwrap_or_default();
    if text == "infinity" || year.len() > 4 {
        return Err(format!("{kind} too large (after year 10K): '{text}'"));
    }
    if text == "-infinity" || text.ends_with("BC") {
        return Err(format!("{kind} too small (before year 1): '{text}'"));
    }
    Ok(())
}

fn numbers(text: &str) -> Vec<u32> {
    text.split(|c: char| !c.is_ascii_digit()).filter_map(|part| part.parse().ok()).collect()
}

fn arguments(values: &[u32]) -> String {
    values.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ")
}

fn date(text: &str) -> Result<SqlValue, String> {
    in_range("date", text)?;
    Ok(SqlValue::object(text.to_owned(), format!("datetime.date({})", arguments(&numbers(text)))))
}

/// Pads fractional seconds to six digits and adds minutes to offsets.
fn padded(text: &str) -> String {
    let (head, fraction) = text.split_once('.').map_or((text, None), |(head, rest)| (head, Some(rest)));
    let Some(rest) = fraction else { return with_minutes(head) };
    let digits = rest.find(|c: char| !c.is_ascii_digit()).unwrap_or(rest.len());
    let (fraction, zone) = rest.split_at(digits);
    with_minutes(&format!("{head}.{fraction:0<6}{zone}"))
}

fn with_minutes(text: &str) -> String {
    let offset = text.rfind(['+', '-']).and_then(|at| text.get(at..)).filter(|offset| offset.len() == 3);
    if offset.is_some() && text.contains(':') { format!("{text}:00") } else { text.to_owned() }
}

/// Drops trailing zero seconds and microseconds.
fn short(mut values: Vec<u32>, least: usize) -> Vec<u32> {
    while values.len() > least && values.last() == Some(&0) {
        values.pop();
    }
    values
}

fn time(text: &str) -> SqlValue {
    let text = padded(text);
    let repr = format!("datetime.time({})", arguments(&short(numbers(&text), 2)));
    SqlValue::object(text, repr)
}

fn timestamp(text: &str) -> Result<SqlValue, String> {
    in_range("timestamp", text)?;
    let text = padded(text);
    let repr = format!("datetime.datetime({})", arguments(&short(numbers(&text), 5)));
    Ok(SqlValue::object(text, repr))
}

/// The `repr()` differs from Python's, which includes a zone name that is not known here.
fn zoned(text: &str) -> SqlValue {
    SqlValue::object(text.to_owned(), python::repr(&json!(text)))
}

/// Converts to days and microseconds like a `timedelta`: a month has 30 days and a year 365.
fn interval(text: &str) -> SqlValue {
    const DAY: i64 = 86_400_000_000;
    let (mut days, mut micros) = (0i64, 0i64);
    let words: Vec<&str> = text.split_whitespace().collect();
    let mut words = words.iter();
    while let Some(word) = words.next() {
        if word.contains(':') {
            micros = clock(word);
            continue;
        }
        let (count, unit): (i64, &str) = (word.parse().unwrap_or(0), words.next().copied().unwrap_or_default());
        let each = match unit {
            unit if unit.starts_with("year") => 365,
            unit if unit.starts_with("mon") => 30,
            _ => 1,
        };
        days = days.saturating_add(count.saturating_mul(each));
    }
    days = days.saturating_add(micros.div_euclid(DAY));
    micros = micros.rem_euclid(DAY);
    let (seconds, fraction) = (micros / 1_000_000, micros % 1_000_000);
    let mut shown = format!("{}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60);
    if fraction != 0 {
        shown += &format!(".{fraction:06}");
    }
    if days != 0 {
        shown = format!("{days} day{}, {shown}", if days.abs() == 1 { "" } else { "s" });
    }
    let parts = [("days", days), ("seconds", seconds), ("microseconds", fraction)];
    let parts: Vec<String> = parts.iter().filter(|(_, n)| *n != 0).map(|(name, n)| format!("{name}={n}")).collect();
    let inner = if parts.is_empty() { "0".to_owned() } else { parts.join(", ") };
    SqlValue::object(shown, format!("datetime.timedelta({inner})"))
}

/// `[-]H:MM:SS[.f]` in microseconds.
fn clock(text: &str) -> i64 {
    let (sign, text) = text.strip_prefix('-').map_or((1, text.trim_start_matches('+')), |rest| (-1, rest));
    let (integer, fraction) = text.split_once('.').unwrap_or((text, ""));
    let seconds =
        integer.split(':').fold(0i64, |sum, part| sum.saturating_mul(60).saturating_add(part.parse().unwrap_or(0)));
    let fraction: i64 = format!("{fraction:0<6}").parse().unwrap_or(0);
    sign * seconds.saturating_mul(1_000_000).saturating_add(fraction)
}

fn range(oid: u32, text: &str) -> Result<SqlValue, String> {
    let kind = match oid {
        3904 => 23,
        3926 => 20,
        3906 => 1700,
        3908 => 1114,
        3910 => 1184,
        _ => 1082,
    };
    let inner = text.get(1..text.len().saturating_sub(1)).and_then(|inner| inner.split_once(','));
    let (Some((low, high)), Some(open), Some(close)) = (inner, text.chars().next(), text.chars().last()) else {
        return Ok(SqlValue::object(text.to_owned(), "Range(empty=True)".to_owned()));
    };
    let bound = |text: &str| {
        let text = text.trim_matches('"');
        SqlValue::read(kind, Some(text).filter(|t| !t.is_empty()))
    };
    let (low, high) = (bound(low)?, bound(high)?);
    let shown = format!("{open}{}, {}{close}", low.text(), high.text());
    Ok(SqlValue::object(shown, format!("Range({}, {}, '{open}{close}')", low.repr(), high.repr())))
}

/// Reads arrays and composite values.
struct Reader<'a> {
    rest: std::iter::Peekable<std::str::Chars<'a>>,
}

impl<'a> Reader<'a> {
    fn new(text: &'a str) -> Self {
        Self { rest: text.chars().peekable() }
    }

    /// `{1,NULL,"a b",{2}}`
    fn list(&mut self, element: u32) -> Result<Vec<SqlValue>, String> {
        let mut values = Vec::new();
        self.rest.next();
        loop {
            match self.rest.peek() {
                None => return Ok(values),
                Some('}') => {
                    self.rest.next();
                    return Ok(values);
                }
                Some(',') => drop(self.rest.next()),
                Some('{') => values.push(SqlValue::List(self.list(element)?)),
                Some(_) => {
                    let (text, quoted) = self.word(&[',', '}']);
                    let null = !quoted && text == "NULL";
                    values.push(SqlValue::read(element, (!null).then_some(text.as_str()))?);
                }
            }
        }
    }

    /// `(1,"a b",)`; an empty field is null.
    fn tuple(&mut self) -> Vec<SqlValue> {
        let mut values = Vec::new();
        self.rest.next();
        if self.rest.peek() == Some(&')') {
            return values;
        }
        loop {
            let (text, quoted) = self.word(&[',', ')']);
            let value = if text.is_empty() && !quoted { Value::Null } else { json!(text) };
            values.push(SqlValue::Plain(value));
            if self.rest.next() != Some(',') {
                return values;
            }
        }
    }

    /// Reads up to one of `ends`. Also returns whether any part was quoted.
    fn word(&mut self, ends: &[char]) -> (String, bool) {
        let (mut text, mut quoted, mut inside) = (String::new(), false, false);
        while let Some(c) = self.rest.peek().copied() {
            if !inside && ends.contains(&c) {
                break;
            }
            self.rest.next();
            match c {
                '"' if inside && self.rest.peek() == Some(&'"') => text.extend(self.rest.next()),
                '"' => (quoted, inside) = (true, !inside),
                '\\' => text.extend(self.rest.next()),
                other => text.push(other),
            }
        }
        (text, quoted)
    }
}

#[cfg(test)]
#[path = "sql_value_tests.rs"]
mod tests;
