//! Compares and formats parameter values, between the base units of `pg_settings` and the units that users write.

use crate::types::quantity::{BaseUnit, Unit, parse_int, parse_real, parse_server_bool};

/// Whether `setting` (from pg_settings, in base units) and `wanted` (as configured) are equal for this `vartype`.
#[must_use]
pub fn same_value(vartype: &str, unit: Option<&str>, setting: &str, wanted: &str) -> bool {
    match vartype {
        "bool" => parse_server_bool(setting).is_some_and(|b| Some(b) == parse_server_bool(wanted)),
        "integer" => parse_int(setting, None).is_some_and(|n| Some(n) == parse_int(wanted, unit)),
        "real" => parse_real(setting, None).is_some_and(|n| Some(n) == parse_real(wanted, unit)),
        "enum" => setting.to_lowercase() == wanted.to_lowercase(),
        _ => setting == wanted,
    }
}

/// Like [`same_value`], for two values from configuration files.
#[must_use]
pub fn same_spelled(vartype: &str, unit: Option<&str>, one: &str, other: &str) -> bool {
    let in_base_units = match vartype {
        "integer" => parse_int(one, unit).map(|number| number.to_string()),
        "real" => parse_real(one, unit).map(|number| number.to_string()),
        _ => None,
    };
    // An enumeration with `on` also takes `true`.
    let is_same_switch = vartype == "enum" && same_value("bool", None, one, other);
    // ALTER SYSTEM rewrites lists, and most strings ignore the letter case.
    let plain = |text: &str| text.replace(", ", ",").replace('"', "").to_lowercase();
    let is_same_string = vartype == "string" && plain(one) == plain(other);
    one == other
        || is_same_switch
        || is_same_string
        || same_value(vartype, unit, in_base_units.as_deref().unwrap_or(one), other)
}

/// Formats a number in the largest unit that represents it exactly ("16384" of 8kB is "128MB"). Other values are
/// returned unchanged.
#[must_use]
pub fn readable(value: &str, vartype: &str, unit: Option<&str>) -> String {
    let number = match vartype {
        "integer" => parse_int(value, None).map(|n| n as f64),
        "real" => parse_real(value, None),
        _ => None,
    };
    let named = number.filter(|n| *n != 0.0).zip(unit).and_then(|(number, unit)| {
        let BaseUnit { factor, size, units } = BaseUnit::parse(unit)?;
        let total = number * factor * size;
        let divides = |(_, unit): &&Unit| ((total / unit).round() / (total / unit) - 1.0).abs() <= 1e-8;
        // An integer never needs a unit below its base unit.
        let last = units.iter().position(|(_, s)| vartype == "integer" && *s <= size).unwrap_or(units.len() - 1);
        let (name, unit) = units[..=last].iter().find(divides).or(units.get(last))?;
        Some(format!("{}{name}", total / unit))
    });
    named.unwrap_or_else(|| value.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_values_from_files_can_have_units() {
        assert!(same_spelled("string", None, "ISO,MDY", "iso, mdy") && !same_spelled("string", None, "a", "b"));
        assert!(same_spelled("integer", Some("kB"), "8MB", "8192") && same_spelled("real", Some("ms"), "1s", "1000ms"));
        assert!(same_spelled("enum", None, "true", "on") && !same_spelled("integer", Some("kB"), "8MB", "16MB"));
    }

    #[test]
    fn two_spellings_of_one_value_are_the_same() {
        for (vartype, unit, setting, wanted, same) in [
            ("enum", None, "remote_write", "REMOTE_WRITE", true),
            ("string", None, "remote_write", "REMOTE_WRITE", false),
            ("real", None, "1e-06", "0.000001", true),
            ("integer", Some("MB"), "6GB", "6GB", false),
            ("integer", None, "6GB", "6GB", false),
            ("integer", Some("2MB"), "524288", "1TB", true),
            ("integer", Some("MB"), "1048576", "1TB", true),
            ("integer", Some("kB"), "4098", "4097.5kB", true),
            ("integer", Some("8kB"), "16384", "128MB", true),
            ("bool", None, "on", "TRUE", true),
            ("bool", None, "on", "0", false),
            ("bool", None, "x", "x", false),
        ] {
            assert_eq!(same_value(vartype, unit, setting, wanted), same, "{setting} {wanted}");
        }
    }

    #[test]
    fn numbers_are_shown_in_the_largest_unit_that_fits() {
        for (value, vartype, unit, shown) in [
            ("5", "integer", Some("ms"), "5ms"),
            ("4.2", "real", Some("ms"), "4200us"),
            ("on", "bool", None, "on"),
            ("", "integer", Some("256MB"), ""),
            ("1024", "integer", Some("kB"), "1MB"),
            ("1025", "integer", Some("kB"), "1025kB"),
            ("4", "integer", Some("256MB"), "1GB"),
            ("16384", "integer", Some("8kB"), "128MB"),
            ("1024", "integer", Some("KB"), "1024"),
            ("2.5", "real", Some("ms"), "2500us"),
            ("100", "integer", None, "100"),
            ("0", "integer", Some("kB"), "0"),
        ] {
            assert_eq!(readable(value, vartype, unit), shown, "{value} {unit:?}");
        }
    }
}
