//! Renders rows as a table, TSV, JSON or YAML.

use super::table::{self, Align};
use crate::cluster::json_text;
use crate::config::{python, yaml};
use clap::ValueEnum;
use serde_json::{Map, Value};

/// `--format`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Pretty,
    Tsv,
    Json,
    #[value(alias = "yml")]
    Yaml,
    /// Used only by the `topology` command.
    #[value(skip)]
    Topology,
    /// JSON with each member's upstream.
    #[value(skip)]
    TopologyJson,
}

/// `--format` of reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ReportFormat {
    Pretty,
    Json,
}

impl Format {
    /// Whether the output is a table, which has a title and notes.
    #[must_use]
    pub fn is_table(self) -> bool {
        matches!(self, Self::Pretty | Self::Topology)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Rows {
    /// Title of the table; empty for none.
    pub title: String,
    /// The number of leading columns that a table omits because its title shows them.
    pub in_title: usize,
    pub columns: Vec<&'static str>,
    /// Right-aligned columns.
    pub right: &'static [&'static str],
    pub rows: Vec<Vec<Value>>,
}

impl Rows {
    /// The output, without a final newline.
    #[must_use]
    pub fn render(&self, format: Format) -> String {
        match format {
            Format::Json | Format::TopologyJson => json_text(&self.objects()),
            Format::Yaml => yaml::dump(&Value::Array(self.objects()), true),
            Format::Tsv => {
                let head = self.columns.join("\t");
                let rows = self.rows.iter().map(|row| self.texts(row, format).join("\t"));
                std::iter::once(head).chain(rows).collect::<Vec<_>>().join("\n")
            }
            Format::Pretty | Format::Topology => {
                let align = |name: &&'static str| if self.right.contains(name) { Align::Right } else { Align::Left };
                let columns: Vec<_> =
                    self.columns.iter().skip(self.in_title).map(|name| (*name, align(name))).collect();
                let cells = |row: &Vec<Value>| self.texts(row, format).into_iter().skip(self.in_title).collect();
                let rows: Vec<Vec<String>> = self.rows.iter().map(cells).collect();
                table::draw(&self.title, &columns, &rows)
            }
        }
    }

    fn objects(&self) -> Vec<Value> {
        let object = |row: &Vec<Value>| {
            let pairs = self.columns.iter().zip(row);
            // Member lists omit empty values.
            let shown = pairs.filter(|(_, v)| self.title.is_empty() || v.as_str() != Some(""));
            Value::Object(shown.map(|(k, v)| ((*k).to_owned(), v.clone())).collect::<Map<_, _>>())
        };
        self.rows.iter().map(object).collect()
    }

    fn texts(&self, row: &[Value], format: Format) -> Vec<String> {
        let text = |value: &Value| match value {
            Value::String(s) => s.clone(),
            Value::Object(map) if format == Format::Pretty => {
                yaml::dump(&Value::Object(map.clone()), true).trim().to_owned()
            }
            Value::Object(_) | Value::Array(_) => flow(value),
            Value::Null => "None".to_owned(),
            other => python::text(other),
        };
        row.iter().map(text).collect()
    }
}

/// YAML in one line.
fn flow(value: &Value) -> String {
    match value {
        Value::Object(map) => {
            let mut pairs: Vec<_> = map.iter().collect();
            pairs.sort_by(|a, b| a.0.cmp(b.0));
            let key = |k: &str| flow(&Value::String(k.to_owned()));
            let pairs: Vec<String> = pairs.into_iter().map(|(k, v)| format!("{}: {}", key(k), flow(v))).collect();
            format!("{{{}}}", pairs.join(", "))
        }
        Value::Array(items) => format!("[{}]", items.iter().map(flow).collect::<Vec<_>>().join(", ")),
        scalar => {
            let block = yaml::dump(scalar, true);
            let block = block.trim_end_matches("...\n").trim_end();
            match scalar {
                // These characters end a plain scalar in flow context.
                Value::String(s) if block == s && s.contains([',', '[', ']', '{', '}', '?']) => format!("'{s}'"),
                _ => block.to_owned(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn tags_fit_one_line() {
        let tags = json!({"zone": "eu,west", "clonefrom": true, "n": 1, "s": "1", "list": [1, "a"], "empty": ""});
        assert_eq!(flow(&tags), "{clonefrom: true, empty: '', list: [1, a], n: 1, s: '1', zone: 'eu,west'}");
    }
}
