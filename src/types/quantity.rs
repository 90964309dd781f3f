//! Parses numbers and booleans in the formats of PostgreSQL and Patroni: `on`, `0x10`, `16MB`, `1.5h`.

/// Accepts on/off, true/false, yes/no and 1/0, case-insensitively.
#[must_use]
pub fn parse_bool(text: &str) -> Option<bool> {
    let is = |words: [&str; 4]| words.iter().any(|word| text.eq_ignore_ascii_case(word));
    if is(["on", "true", "yes", "1"]) {
        Some(true)
    } else if is(["off", "false", "no", "0"]) {
        Some(false)
    } else {
        None
    }
}

/// Parses a server parameter of type `bool`. PostgreSQL also accepts unambiguous prefixes there, such as `t`.
#[must_use]
pub fn parse_server_bool(text: &str) -> Option<bool> {
    let text = text.to_ascii_lowercase();
    let word = ["true", "false", "yes", "no", "off"].into_iter().find(|word| word.starts_with(&text));
    parse_bool(word.filter(|_| !matches!(text.as_str(), "" | "o")).unwrap_or(&text))
}

/// Parses a decimal, hexadecimal or octal integer. Fractions are rounded half to even. A value with a unit is converted
/// to `base_unit` (B, kB, MB, ms, s or min, optionally with a factor as in `16MB`). Returns `None` for an invalid
/// number, or for a unit without `base_unit`.
#[must_use]
pub fn parse_int(text: &str, base_unit: Option<&str>) -> Option<i64> {
    let text = text.trim();
    let (mut number, mut unit) = match leading_integer(text) {
        Some((integer, rest)) => (Some(integer), rest),
        None => (None, text),
    };
    if unit.starts_with(['.', 'e', 'E']) {
        (number, unit) = leading_real(text).map_or((None, text), |(real, rest)| (Some(real), rest));
    }
    with_unit(number?, unit.trim(), base_unit).and_then(rounded)
}

/// Parses a duration that an operator has typed. Unlike PostgreSQL, this also takes `m` for minutes.
#[must_use]
pub fn parse_seconds(text: &str) -> Option<u64> {
    let in_minutes = || parse_int(&format!("{}min", text.trim_end().strip_suffix('m')?), Some("s"));
    u64::try_from(parse_int(text, Some("s")).or_else(in_minutes)?).ok()
}

/// Parses a real number, with units as in [`parse_int`].
#[must_use]
pub fn parse_real(text: &str, base_unit: Option<&str>) -> Option<f64> {
    let (number, unit) = leading_real(text.trim())?;
    with_unit(number, unit.trim(), base_unit)
}

/// A unit's name, and its size in bytes or microseconds.
pub type Unit = (&'static str, f64);

const MEMORY: [Unit; 5] =
    [("TB", 1_099_511_627_776.0), ("GB", 1_073_741_824.0), ("MB", 1_048_576.0), ("kB", 1024.0), ("B", 1.0)];
const TIME: [Unit; 6] = [("d", 86_400e6), ("h", 3_600e6), ("min", 60e6), ("s", 1e6), ("ms", 1e3), ("us", 1.0)];

/// The base unit of a parameter ("8kB", "ms").
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct BaseUnit {
    /// The 8 in "8kB".
    pub factor: f64,
    /// The unit's size in bytes or microseconds.
    pub size: f64,
    /// All memory units or all time units, largest first.
    pub units: &'static [Unit],
}

impl BaseUnit {
    /// Returns `None` if no parameter has such a unit.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (factor, name) = leading_integer(text).unwrap_or((1.0, text));
        let units: &'static [Unit] = match name {
            "B" | "kB" | "MB" => &MEMORY,
            "ms" | "s" | "min" => &TIME,
            _ => return None,
        };
        let size = units.iter().find(|(unit, _)| *unit == name)?.1;
        (factor > 0.0).then_some(Self { factor, size, units })
    }
}

fn with_unit(number: f64, unit: &str, base_unit: Option<&str>) -> Option<f64> {
    if unit.is_empty() { Some(number) } else { convert(number, unit, BaseUnit::parse(base_unit?)?) }
}

/// Converts `number` of `unit` to base units. Like PostgreSQL, it first rounds to the next smaller unit ("4097.5kB").
fn convert(number: f64, unit: &str, base: BaseUnit) -> Option<f64> {
    let position = base.units.iter().position(|(name, _)| *name == unit)?;
    let converted = number * (base.units.get(position)?.1 / base.size) / base.factor;
    Some(match base.units.get(position + 1) {
        Some((_, smaller)) => {
            let step = smaller / base.size / base.factor;
            (converted / step).round_ties_even() * step
        }
        None => converted,
    })
}

fn rounded(number: f64) -> Option<i64> {
    let rounded = number.round_ties_even();
    (rounded.abs() < i64::MAX as f64).then_some(rounded as i64)
}

fn leading_integer(text: &str) -> Option<(f64, &str)> {
    let body = text.strip_prefix(['-', '+']).unwrap_or(text);
    let sign = if text.starts_with('-') { -1.0 } else { 1.0 };
    let (digits, radix, test): (&str, u32, fn(char) -> bool) = match body.strip_prefix("0x").or(body.strip_prefix("0X"))
    {
        Some(hex) if hex.starts_with(|c: char| c.is_ascii_hexdigit()) => (hex, 16, |c| c.is_ascii_hexdigit()),
        _ if body.starts_with('0') => (body, 8, |c| matches!(c, '0'..='7')),
        _ => (body, 10, |c| c.is_ascii_digit()),
    };
    let length = digits.find(|c| !test(c)).unwrap_or(digits.len());
    let (digits, rest) = digits.split_at_checked(length)?;
    let magnitude = i128::from_str_radix(digits, radix).ok()?;
    Some((sign * magnitude as f64, rest))
}

fn leading_real(text: &str) -> Option<(f64, &str)> {
    let bytes = text.as_bytes();
    let digits = |from: usize| bytes.iter().skip(from).take_while(|b| b.is_ascii_digit()).count();
    let sign = usize::from(matches!(bytes.first(), Some(b'-' | b'+')));
    let integer = digits(sign);
    let mut end = sign + integer;
    if bytes.get(end) == Some(&b'.') && digits(end + 1) > 0 {
        end += 1 + digits(end + 1);
    } else if integer == 0 {
        return None;
    }
    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(end + 1), Some(b'-' | b'+')));
        let exponent = digits(end + 1 + sign);
        end += if exponent > 0 { 1 + sign + exponent } else { 0 };
    }
    let (number, rest) = text.split_at_checked(end)?;
    Some((number.parse().ok()?, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn integers_with_units_are_read_as_postgresql_does() {
        for (text, base, number) in [
            ("1", None, Some(1)),
            (" 0x400 MB ", Some("16384kB"), Some(64)),
            ("1MB", Some("kB"), Some(1024)),
            ("0X1f", None, Some(31)),
            ("1.3GB", Some("8kB"), Some(170_368)),
            ("1000 ms", Some("s"), Some(1)),
            ("1TB", Some("GB"), None),
            ("51", None, Some(51)),
            ("nonsense", Some("kB"), None),
            ("nonsense", None, None),
            ("", None, None),
            ("0", None, Some(0)),
            ("-1", Some("8kB"), Some(-1)),
            ("010", None, Some(8)),
            ("6GB", Some("16MB"), Some(384)),
            ("4097.4kB", Some("kB"), Some(4097)),
            ("4097.5kB", Some("kB"), Some(4098)),
            (".5s", Some("ms"), Some(500)),
            ("1e3", None, Some(1000)),
            ("1MB", None, None),
            ("99999999999999999999", None, None),
            ("-070", None, Some(-56)),
            ("08", None, None),
            (".5", None, Some(0)),
            ("1.5", None, Some(2)),
            ("30min", Some("s"), Some(1800)),
            ("1d", Some("s"), Some(86400)),
            ("10s", None, None),
        ] {
            assert_eq!(parse_int(text, base), number, "{text} {base:?}");
        }
    }

    #[test]
    fn the_server_accepts_prefixes_of_booleans() {
        assert_eq!(["T", "ye", "on", "1"].map(parse_server_bool), [Some(true); 4]);
        assert_eq!(["fals", "n", "of", "0"].map(parse_server_bool), [Some(false); 4]);
        assert_eq!(["o", "", "truee", " on"].map(parse_server_bool), [None; 4]);
    }

    #[test]
    fn reals_are_read_as_postgresql_does() {
        for (text, base, number) in [
            (" +0.0005 ", None, Some(0.0005)),
            ("0.0005ms", Some("ms"), Some(0.0)),
            ("0.00051ms", Some("ms"), Some(0.001)),
            ("1e-06", None, Some(1e-06)),
            (".", None, None),
            ("e5", None, None),
        ] {
            assert_eq!(parse_real(text, base), number, "{text}");
        }
    }

    proptest::proptest! {
        #[test]
        fn no_text_breaks_the_readers(
            text in ".{0,12}|[+-]?(0x)?[0-9a-f.]{0,40}(e[+-]?[0-9]{0,4})? ?(kB|MB|TB|B|ms|us|min|s|h|d)?",
            base in proptest::option::of(".{0,4}|-?[0-9]{0,20}(kB|MB|B|ms|s|min)"),
        ) {
            let _ = (parse_bool(&text), parse_int(&text, base.as_deref()), parse_real(&text, base.as_deref()));
        }

        #[test]
        fn integers_are_read_as_written(number in -(1i64 << 53)..(1i64 << 53)) {
            proptest::prop_assert_eq!(parse_int(&number.to_string(), None), Some(number));
        }
    }
}
