//! Which file of this crate uses which, by the paths in its code.

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::path::Path;

/// Segments of a path; `*` for a glob.
type Segments = Vec<String>;

/// The paths in one file.
#[derive(Default)]
struct Source {
    paths: Vec<Segments>,
    /// Names that the file re-exports with `pub use`, and their targets.
    exports: BTreeMap<String, Segments>,
}

/// The files of a crate by their modules. Tests are left out.
pub struct Imports {
    sources: BTreeMap<Segments, Source>,
}

impl Imports {
    /// Reads files of `src`.
    pub fn read(src: &Path, files: &[std::path::PathBuf]) -> Self {
        let text = |file: &std::path::PathBuf| std::fs::read_to_string(file).unwrap();
        Self::of(files.iter().map(|file| (file.strip_prefix(src).unwrap(), text(file))))
    }

    /// Takes the paths and contents of the files.
    fn of<'a>(files: impl Iterator<Item = (&'a Path, String)>) -> Self {
        Self { sources: files.map(|(file, text)| (module_of(file), Source::parse(&text))).collect() }
    }

    /// The import cycles, each as one of its shortest paths. A module and its submodules may use each other.
    pub fn circles(&self) -> Vec<String> {
        let uses: BTreeMap<&Segments, BTreeSet<&Segments>> =
            self.sources.keys().map(|module| (module, self.used_by(module))).collect();
        let mut seen: BTreeSet<&Segments> = BTreeSet::new();
        let mut found = Vec::new();
        for module in self.sources.keys() {
            if !seen.contains(module)
                && let Some(way) = way_back(module, &uses)
            {
                let names: Vec<String> = way.iter().copied().chain([module]).map(|m| m.join("::")).collect();
                found.push(names.join(" -> "));
                seen.extend(way);
            }
        }
        found
    }

    /// The imports between the directories of a module.
    pub fn between_folders(&self, parent: &str) -> BTreeSet<(&str, &str)> {
        let mut pairs = BTreeSet::new();
        for module in self.sources.keys() {
            for used in self.used_by(module) {
                if let (Some(from), Some(to)) = (folder(module, parent), folder(used, parent))
                    && from != to
                {
                    pairs.insert((from, to));
                }
            }
        }
        pairs
    }

    fn used_by(&self, module: &Segments) -> BTreeSet<&Segments> {
        let paths = self.sources[module].paths.iter();
        let used = paths.filter_map(|path| self.file_of(module, path, 0));
        let is_family = |a: &[String], b: &[String]| b.starts_with(a);
        used.filter(|used| *used != module && !is_family(used, module) && !is_family(module, used)).collect()
    }

    /// The module that defines the item of a path, following re-exports.
    fn file_of(&self, here: &Segments, path: &[String], depth: usize) -> Option<&Segments> {
        let path = self.absolute(here, path)?;
        let length = (0..=path.len()).rev().find(|length| self.sources.contains_key(&path[..*length]))?;
        let (module, source) = self.sources.get_key_value(&path[..length])?;
        match path.get(length).and_then(|name| source.exports.get(name)) {
            Some(target) if depth < 5 => self.file_of(module, target, depth + 1),
            _ => Some(module),
        }
    }

    /// The path from the crate root. `None` if it leads to another crate or starts with an imported name.
    fn absolute(&self, here: &Segments, path: &[String]) -> Option<Segments> {
        let supers = path.iter().take_while(|segment| *segment == "super").count();
        let (base, rest) = match path.first()?.as_str() {
            "crate" => (&here[..0], &path[1..]),
            "self" => (&here[..], &path[1..]),
            "super" => (&here[..here.len().checked_sub(supers)?], &path[supers..]),
            child => {
                let inner: Segments = here.iter().cloned().chain([child.to_owned()]).collect();
                return self.sources.contains_key(&inner).then(|| [&here[..], path].concat());
            }
        };
        Some([base, rest].concat())
    }
}

/// The directory under `parent` that contains the module.
fn folder<'a>(module: &'a Segments, parent: &str) -> Option<&'a str> {
    match module.as_slice() {
        [first, folder, _, ..] if first == parent => Some(folder),
        _ => None,
    }
}

/// `actors/rest/server.rs` and `actors/rest/server/mod.rs`: actors, rest, server. The root has no segments.
fn module_of(file: &Path) -> Segments {
    let mut segments: Segments = file.with_extension("").iter().map(|s| s.to_string_lossy().into_owned()).collect();
    if matches!(segments.last().map(String::as_str), Some("mod" | "lib")) {
        segments.pop();
    }
    segments
}

/// One of the shortest cycles through a module.
fn way_back<'a>(
    start: &'a Segments,
    uses: &BTreeMap<&'a Segments, BTreeSet<&'a Segments>>,
) -> Option<Vec<&'a Segments>> {
    let mut from: BTreeMap<&Segments, &Segments> = BTreeMap::new();
    let mut waiting = VecDeque::from([start]);
    while let Some(module) = waiting.pop_front() {
        for used in &uses[module] {
            if *used == start {
                let mut way: Vec<&Segments> =
                    std::iter::successors(Some(module), |module| from.get(module).copied()).collect();
                way.reverse();
                return Some(way);
            }
            if !from.contains_key(used) {
                from.insert(used, module);
                waiting.push_back(used);
            }
        }
    }
    None
}

impl Source {
    fn parse(text: &str) -> Self {
        let tokens: TokenStream = text.parse().unwrap();
        let mut source = Self::default();
        source.read(tokens);
        source
    }

    fn read(&mut self, tokens: TokenStream) {
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let mut at = 0;
        let mut is_public = false;
        while let Some(token) = tokens.get(at) {
            match token {
                TokenTree::Punct(hash) if hash.as_char() == '#' && is_for_tests(tokens.get(at + 1)) => {
                    at = end_of_item(&tokens, at + 2);
                }
                TokenTree::Ident(word) if word == "pub" => {
                    is_public = true;
                    at += 1;
                    continue;
                }
                TokenTree::Ident(word) if word == "use" => {
                    let mut found = Vec::new();
                    at = path(&tokens, at + 1, &[], &mut found);
                    if is_public {
                        let named = |path: &Segments| Some((path.last()?.clone(), path.clone()));
                        self.exports.extend(found.iter().filter_map(named));
                    }
                    self.paths.extend(found);
                }
                TokenTree::Ident(_) => at = path(&tokens, at, &[], &mut self.paths),
                TokenTree::Group(group) => {
                    self.read(group.stream());
                    at += 1;
                    // `pub(super) use`
                    if group.delimiter() == Delimiter::Parenthesis {
                        continue;
                    }
                }
                _ => at += 1,
            }
            is_public = false;
        }
    }
}

fn is_for_tests(attribute: Option<&TokenTree>) -> bool {
    let text = attribute.map(ToString::to_string).unwrap_or_default();
    text.split_whitespace().collect::<String>() == "[cfg(test)]"
}

/// The index after the item that starts here, which ends with a semicolon or a block.
fn end_of_item(tokens: &[TokenTree], start: usize) -> usize {
    let is_use = matches!(&tokens.get(start), Some(TokenTree::Ident(word)) if *word == "use");
    let ends = |token: &TokenTree| match token {
        TokenTree::Punct(punct) => punct.as_char() == ';',
        TokenTree::Group(group) => group.delimiter() == Delimiter::Brace && !is_use,
        _ => false,
    };
    tokens[start..].iter().position(ends).map_or(tokens.len(), |length| start + length + 1)
}

/// Reads the path that starts here, or all paths of a group in braces. Returns the index after it.
fn path(tokens: &[TokenTree], mut at: usize, before: &[String], found: &mut Vec<Segments>) -> usize {
    let mut segments = before.to_vec();
    let is = |token: Option<&TokenTree>, sign: char| matches!(token, Some(TokenTree::Punct(p)) if p.as_char() == sign);
    while let Some(token) = tokens.get(at) {
        match token {
            TokenTree::Ident(word) if *word == "self" && !segments.is_empty() => {}
            TokenTree::Ident(word) => segments.push(word.to_string()),
            TokenTree::Group(group) if group.delimiter() == Delimiter::Brace => {
                let inner: Vec<TokenTree> = group.stream().into_iter().collect();
                for item in inner.split(|token| is(Some(token), ',')).filter(|item| !item.is_empty()) {
                    path(item, 0, &segments, found);
                }
                return at + 1;
            }
            _ => break,
        }
        at += 1;
        if !(is(tokens.get(at), ':') && is(tokens.get(at + 1), ':')) {
            break;
        }
        at += 2;
    }
    found.push(segments);
    at
}

#[test]
fn circles_are_found_by_whatever_leads_there() {
    let circles = |files: &[(&'static str, &str)]| {
        Imports::of(files.iter().map(|(file, text)| (Path::new(*file), (*text).to_owned()))).circles()
    };
    assert_eq!(circles(&[("a.rs", "use crate::b::{self, C};"), ("b.rs", "fn f() { super::a::g() }")]), ["a -> b -> a"]);
    let handed_on =
        [("m/mod.rs", "mod a; mod b; pub use b::B;"), ("m/a.rs", "use crate::m::B;"), ("m/b.rs", "use super::a::A;")];
    assert_eq!(circles(&handed_on), ["m::a -> m::b -> m::a"]);
    let family = [("m/mod.rs", "mod a; use a::A;"), ("m/a.rs", "use super::M;")];
    assert!(circles(&family).is_empty());
    let tests = [
        ("a.rs", "use crate::b::B; #[cfg(test)] mod tests { use crate::c::C; }"),
        ("b.rs", ""),
        ("c.rs", "use crate::a;"),
    ];
    assert!(circles(&tests).is_empty());
}
