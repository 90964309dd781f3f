//! Builds a value from parser events. Anchors, aliases, merge keys and tags work as in PyYAML's safe loader.

use super::indentation::Indented;
use super::scalar;
use crate::config::python;
use saphyr_parser::{Event, Marker, Parser, ScalarStyle, Span, Tag};
use serde_json::{Map, Value};
use std::collections::HashMap;

/// Nested collections deeper than this are refused.
pub const MAX_DEPTH: usize = 100;
/// The maximum size of a document with its aliases expanded, in MiB. Memory use is a small multiple of it.
const MAX_EXPANDED_MIB: usize = 16;
/// The size charged for each key and value, in addition to its text.
const NODE_BYTES: usize = 64;
/// The parser can hold all tokens of a flow collection before its first event. Each token needs one of these characters.
const MAX_SEPARATORS: usize = 500_000;
const SEPARATORS: &[u8] = b"\n\r,:[]{}-?&*!'\"";
/// Limits the total size of all recorded paths. A long key is repeated in the path of everything below it.
const MAX_PATH_BYTES: usize = 64 << 20;
/// The maximum number of indentation repairs.
const MAX_REPAIRS: usize = 2_000;
/// Each repair parses the document again; this limits the total.
const MAX_REPAIR_BYTES: usize = 128 << 20;
const MERGE: &str = "<<";
const CORE_TAG: &str = "tag:yaml.org,2002:";

/// The input is not valid YAML or not plain data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{source_name}, line {line}, column {column}: {reason}")]
pub struct YamlError {
    /// The file name, or a description of the source.
    pub source_name: String,
    /// Line, from 1.
    pub line: usize,
    /// Column, from 1.
    pub column: usize,
    pub reason: String,
}

/// The location of a key or list item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyLocation {
    /// Keys and list indexes from the root.
    pub path: Vec<String>,
    /// Line, from 1.
    pub line: usize,
    /// Column, from 1.
    pub column: usize,
}

type Refusal = (Marker, String);

/// Reads one document; empty input is null. Non-string keys are converted to their JSON text.
///
/// # Errors
/// The input is invalid YAML, has several documents or unsupported tags, or is too large with its aliases expanded.
pub fn load(text: &str, source_name: &str) -> Result<Value, YamlError> {
    load_recording(text, source_name, &Loader::default()).map(|(value, _)| value)
}

/// Like [`load`], but a number that Python would print differently (`0123`, `1.10`, `12:34:56`) stays a string.
///
/// # Errors
/// As [`load`].
pub fn load_as_written(text: &str, source_name: &str) -> Result<Value, YamlError> {
    let loader = Loader { as_written: true, ..Loader::default() };
    load_recording(text, source_name, &loader).map(|(value, _)| value)
}

/// Like [`load`], and also returns the locations of all keys and list items in document order. Nodes copied by an alias
/// or a merge key have no location.
///
/// # Errors
/// As [`load`].
pub fn load_with_places(text: &str, source_name: &str) -> Result<(Value, Vec<KeyLocation>), YamlError> {
    load_recording(text, source_name, &Loader { trail: Some(Vec::new()), ..Loader::default() })
}

/// `fresh` is an unused loader that serves as the template for each attempt.
fn load_recording(text: &str, source_name: &str, fresh: &Loader) -> Result<(Value, Vec<KeyLocation>), YamlError> {
    if text.bytes().filter(|byte| SEPARATORS.contains(byte)).nth(MAX_SEPARATORS).is_some() {
        let reason =
            format!("it has more than {MAX_SEPARATORS} lines and punctuation marks, the limit for a configuration");
        return Err(YamlError { source_name: source_name.to_owned(), line: 1, column: 1, reason });
    }
    let joined = super::surrogates::join(text);
    let text = joined.as_deref().unwrap_or(text);
    let mut refusal = match read(text, fresh.again()) {
        Ok(read) => return Ok(read),
        Err(refusal) => refusal,
    };
    let mut indented = Indented::new(text.strip_prefix('\u{feff}').unwrap_or(text));
    for _ in 0..MAX_REPAIRS.min(MAX_REPAIR_BYTES / text.len().max(1)) {
        let (marker, reason) = &refusal;
        if !indented.repair(marker, reason) {
            break;
        }
        match read(&indented.text(), fresh.again()) {
            Ok((value, mut places)) => {
                for place in &mut places {
                    place.column = indented.given_column(place.line, place.column - 1) + 1;
                }
                return Ok((value, places));
            }
            Err(next) => refusal = next,
        }
    }
    let (marker, mut reason) = refusal;
    // The parser notices a malformed key only when it reaches the next one.
    let near = text.lines().skip(marker.line().saturating_sub(2)).take(2);
    if near.into_iter().any(|line| line.contains('\u{a0}')) {
        reason += " (there is a no-break space, U+00A0, which YAML does not treat as white space)";
    }
    let column = indented.column(&marker) + 1;
    Err(YamlError { source_name: source_name.to_owned(), line: marker.line(), column, reason })
}

fn read(text: &str, mut loader: Loader) -> Result<(Value, Vec<KeyLocation>), Refusal> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    refuse_unprintable(text)?;
    let mut documents = 0;
    for event in Parser::new_from_str(text) {
        let (event, span) = event.map_err(|error| (*error.marker(), error.info().to_owned()))?;
        if matches!(event, Event::DocumentStart(_)) {
            documents += 1;
            if documents > 1 {
                return Err((span.start, "expected a single document in the stream, but found another one".into()));
            }
        }
        loader.event(event, span)?;
    }
    Ok((loader.root.unwrap_or(Value::Null), loader.trail.unwrap_or_default()))
}

fn refuse_unprintable(text: &str) -> Result<(), Refusal> {
    let printable = |c: char| {
        matches!(c, '\t' | '\n' | '\r' | ' '..='~' | '\u{85}' | '\u{a0}'..='\u{d7ff}' | '\u{e000}'..='\u{fffd}')
            || c >= '\u{10000}'
    };
    let (mut line, mut column) = (1, 0);
    for (index, c) in text.chars().enumerate() {
        if !printable(c) {
            let reason = format!("character U+{:04X} is not allowed", u32::from(c));
            return Err((Marker::new(index, line, column), reason));
        }
        (line, column) = if c == '\n' { (line + 1, 0) } else { (line, column + 1) };
    }
    Ok(())
}

enum Open {
    Sequence { anchor: usize, items: Vec<Value> },
    Mapping { anchor: usize, merged: Map<String, Value>, own: Map<String, Value>, key: Option<Key> },
}

enum Key {
    Merge(Marker),
    Plain(String),
}

/// A finished node. `special` marks a plain `<<` or `=`, which is valid only as a key.
struct Node {
    value: Value,
    special: Option<Special>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Special {
    Merge,
    DefaultValue,
}

/// An anchored value with its size and nesting depth.
struct Anchored {
    value: Value,
    size: usize,
    depth: usize,
}

#[derive(Default)]
struct Loader {
    open: Vec<Open>,
    anchors: HashMap<usize, Anchored>,
    /// The size so far, with the copies for anchors and aliases.
    size: usize,
    path_bytes: usize,
    root: Option<Value>,
    /// The locations so far, if requested.
    trail: Option<Vec<KeyLocation>>,
    /// See [`load_as_written`].
    as_written: bool,
}

impl Loader {
    /// A new loader with the same options.
    fn again(&self) -> Self {
        Self { trail: self.trail.as_ref().map(|_| Vec::new()), as_written: self.as_written, ..Self::default() }
    }

    fn event(&mut self, event: Event<'_>, span: Span) -> Result<(), Refusal> {
        if self.trail.is_some() {
            self.record(&event, span.start);
            if self.path_bytes > MAX_PATH_BYTES {
                return Err((span.start, "too many values below long keys: shorten the keys".into()));
            }
        }
        match event {
            Event::Nothing | Event::StreamStart | Event::StreamEnd | Event::DocumentStart(_) | Event::DocumentEnd => {
                Ok(())
            }
            Event::Scalar(text, style, anchor, tag) => {
                self.grow(NODE_BYTES + text.len()).map_err(|reason| (span.start, reason))?;
                let mut node = scalar_node(&text, style, tag.as_deref()).map_err(|reason| (span.start, reason))?;
                let is_key = matches!(self.open.last(), Some(Open::Mapping { key: None, .. }));
                if self.as_written && !is_key && node.value.is_number() && python::text(&node.value) != text {
                    node.value = Value::String(text.into_owned());
                }
                self.finish(node, anchor, span.start)
            }
            Event::SequenceStart(anchor, tag) => {
                collection_tag(tag.as_deref(), &["seq"]).map_err(|reason| (span.start, reason))?;
                self.start(Open::Sequence { anchor, items: Vec::new() }, span.start)
            }
            Event::MappingStart(anchor, tag) => {
                collection_tag(tag.as_deref(), &["map", "set"]).map_err(|reason| (span.start, reason))?;
                self.start(Open::Mapping { anchor, merged: Map::new(), own: Map::new(), key: None }, span.start)
            }
            Event::SequenceEnd | Event::MappingEnd => self.end(span.start),
            Event::Alias(anchor) => {
                let value = self.alias(anchor).map_err(|reason| (span.start, reason))?;
                self.finish(Node { value, special: None }, 0, span.start)
            }
        }
    }

    /// Records the location of the node that this event starts, if it is a key or a list item.
    fn record(&mut self, event: &Event<'_>, at: Marker) {
        let component = match (self.open.last(), event) {
            (Some(Open::Mapping { key: None, .. }), Event::Scalar(text, ..)) => text.to_string(),
            (
                Some(Open::Sequence { items, .. }),
                Event::Scalar(..) | Event::SequenceStart(..) | Event::MappingStart(..) | Event::Alias(_),
            ) => items.len().to_string(),
            _ => return,
        };
        let parents = self.open.iter().take(self.open.len() - 1).map(|open| match open {
            Open::Sequence { items, .. } => items.len().to_string(),
            Open::Mapping { key: Some(Key::Plain(name)), .. } => name.clone(),
            Open::Mapping { .. } => MERGE.to_owned(),
        });
        let path: Vec<String> = parents.chain([component]).collect();
        self.path_bytes += path.iter().map(|part| size_of::<String>() + part.len()).sum::<usize>();
        if let Some(trail) = &mut self.trail {
            trail.push(KeyLocation { path, line: at.line(), column: at.col() + 1 });
        }
    }

    /// Call this before allocating.
    fn grow(&mut self, bytes: usize) -> Result<(), String> {
        self.size += bytes;
        if self.size > MAX_EXPANDED_MIB << 20 {
            return Err(format!("the document is larger than {MAX_EXPANDED_MIB} MiB with its aliases expanded"));
        }
        Ok(())
    }

    fn start(&mut self, open: Open, at: Marker) -> Result<(), Refusal> {
        self.grow(NODE_BYTES).map_err(|reason| (at, reason))?;
        if self.open.len() >= MAX_DEPTH {
            return Err((at, format!("more than {MAX_DEPTH} nested collections")));
        }
        self.open.push(open);
        Ok(())
    }

    fn end(&mut self, at: Marker) -> Result<(), Refusal> {
        let (value, anchor) = match self.open.pop() {
            Some(Open::Sequence { anchor, items }) => (Value::Array(items), anchor),
            Some(Open::Mapping { anchor, mut merged, own, .. }) => {
                // As in a Python dict, an explicit key overrides a merged one but keeps its position.
                merged.extend(own);
                (Value::Object(merged), anchor)
            }
            None => return Err((at, "unexpected end of a collection".into())),
        };
        self.finish(Node { value, special: None }, anchor, at)
    }

    fn alias(&mut self, anchor: usize) -> Result<Value, String> {
        self.grow(self.anchors.get(&anchor).map_or(0, |anchored| anchored.size))?;
        let anchored = self.anchors.get(&anchor).ok_or("an alias is inside the node that it refers to")?;
        // A chain of aliases must not nest deeply enough to overflow the stack.
        if self.open.len() + anchored.depth > MAX_DEPTH {
            return Err(format!("more than {MAX_DEPTH} nested collections"));
        }
        Ok(anchored.value.clone())
    }

    fn finish(&mut self, node: Node, anchor: usize, at: Marker) -> Result<(), Refusal> {
        let is_key = matches!(self.open.last(), Some(Open::Mapping { key: None, .. }));
        if let (Some(special), false) = (node.special, is_key) {
            let tag = if special == Special::Merge { "merge" } else { "value" };
            return Err((at, unknown_tag(&format!("{CORE_TAG}{tag}"))));
        }
        if anchor != 0 {
            let (size, depth) = measure(&node.value);
            self.grow(size).map_err(|reason| (at, reason))?;
            self.anchors.insert(anchor, Anchored { value: node.value.clone(), size, depth });
        }
        match self.open.last_mut() {
            None => self.root = Some(node.value),
            Some(Open::Sequence { items, .. }) => items.push(node.value),
            Some(Open::Mapping { merged, own, key, .. }) => match key.take() {
                None => *key = Some(as_key(node, at)?),
                Some(Key::Plain(name)) => {
                    own.insert(name, node.value);
                }
                Some(Key::Merge(place)) => merge(merged, node.value).map_err(|reason| (place, reason))?,
            },
        }
        Ok(())
    }
}

/// The size and the nesting depth.
fn measure(value: &Value) -> (usize, usize) {
    let all = |(size, depth): (usize, usize), inner: &Value| {
        let (more, deep) = measure(inner);
        (size + more, depth.max(deep + 1))
    };
    match value {
        Value::Array(items) => items.iter().fold((NODE_BYTES, 1), all),
        Value::Object(map) => {
            let keys: usize = map.keys().map(|key| NODE_BYTES + key.len()).sum();
            map.values().fold((NODE_BYTES + keys, 1), all)
        }
        Value::String(text) => (NODE_BYTES + text.len(), 0),
        _ => (NODE_BYTES, 0),
    }
}

fn as_key(node: Node, at: Marker) -> Result<Key, Refusal> {
    if node.special == Some(Special::Merge) {
        return Ok(Key::Merge(at));
    }
    match node.value {
        Value::String(text) => Ok(Key::Plain(text)),
        Value::Null | Value::Bool(_) | Value::Number(_) => Ok(Key::Plain(node.value.to_string())),
        Value::Array(_) | Value::Object(_) => Err((at, "found unhashable key: a key must be a scalar".into())),
    }
}

/// `<<: mapping` or `<<: [mapping, ...]`. In a list, the first mapping wins.
fn merge(merged: &mut Map<String, Value>, value: Value) -> Result<(), String> {
    const WANTED: &str = "expected a mapping or list of mappings for merging";
    match value {
        Value::Object(map) => merged.extend(map),
        Value::Array(items) => {
            for item in items.into_iter().rev() {
                let Value::Object(map) = item else { return Err(WANTED.into()) };
                merged.extend(map);
            }
        }
        _ => return Err(WANTED.into()),
    }
    Ok(())
}

fn collection_tag(tag: Option<&Tag>, allowed: &[&str]) -> Result<(), String> {
    let Some(tag) = tag else { return Ok(()) };
    let full = format!("{}{}", tag.handle, tag.suffix);
    let known = full == "!" || full.strip_prefix(CORE_TAG).is_some_and(|name| allowed.contains(&name));
    if known { Ok(()) } else { Err(unknown_tag(&full)) }
}

fn unknown_tag(full: &str) -> String {
    format!("could not determine a constructor for the tag '{full}'")
}

fn scalar_node(text: &str, style: ScalarStyle, tag: Option<&Tag>) -> Result<Node, String> {
    let plain = |value| Node { value, special: None };
    let string = || plain(Value::String(text.to_owned()));
    let full = tag.map(|tag| format!("{}{}", tag.handle, tag.suffix)).filter(|full| full != "!");
    let Some(full) = full else {
        // PyYAML resolves any scalar tagged `!`, quoted or not.
        if style != ScalarStyle::Plain && tag.is_none() {
            return Ok(string());
        }
        let special = match scalar::kind(text) {
            scalar::Kind::Merge => Some(Special::Merge),
            scalar::Kind::DefaultValue => Some(Special::DefaultValue),
            _ => None,
        };
        return Ok(Node { value: scalar::value(text), special });
    };
    let wrong = |kind: &str| format!("'{text}' is not a valid {kind}");
    let value = match full.strip_prefix(CORE_TAG) {
        Some("str") | Some("timestamp") => Value::String(text.to_owned()),
        Some("null") => Value::Null,
        Some("bool") => match text.to_lowercase().as_str() {
            "yes" | "true" | "on" => Value::Bool(true),
            "no" | "false" | "off" => Value::Bool(false),
            _ => return Err(wrong("boolean")),
        },
        Some("int") => Value::Number(scalar::int(text).ok_or_else(|| wrong("integer"))?),
        Some("float") => Value::Number(scalar::float(text).ok_or_else(|| wrong("number"))?),
        _ => return Err(unknown_tag(&full)),
    };
    Ok(plain(value))
}
