//! Checks the links between pages, the table of contents, and the paths of pages in other files.

use super::{read, root};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const SUMMARY: &str = "docs/SUMMARY.md";
/// Only links to the page of the same name in the internals.
const POINTER: &str = "docs/architecture.md";

/// The file itself, or all files below a directory.
fn files(path: impl AsRef<Path>) -> Vec<PathBuf> {
    let path = root().join(path);
    if !path.is_dir() {
        return vec![path];
    }
    std::fs::read_dir(path).unwrap().flat_map(|entry| files(entry.unwrap().path())).collect()
}

fn is_page(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

fn pages() -> impl Iterator<Item = PathBuf> {
    ["README.md", "CHANGELOG.md", "SECURITY.md", "CONTRIBUTING.md", "docs", "deploy"]
        .into_iter()
        .flat_map(files)
        .filter(|path| is_page(path))
}

/// The targets of a page's links, except those to other sites.
fn links(text: &str) -> impl Iterator<Item = &str> {
    text.split("](").skip(1).filter_map(|rest| rest.split(')').next()).filter(|link| !link.starts_with("http"))
}

/// The anchor that GitHub and mdBook give a heading.
fn anchor(heading: &str) -> String {
    let title = heading.trim_start_matches(['#', ' ']);
    let kept = title.chars().filter(|c| c.is_alphanumeric() || [' ', '-', '_'].contains(c));
    kept.collect::<String>().to_lowercase().replace(' ', "-")
}

/// Whether a link on this page leads to a file and, if it has an anchor, to a heading. The book has no directories.
fn resolves(page: &Path, link: &str) -> bool {
    let (path, place) = link.split_once('#').unwrap_or((link, ""));
    let target = if path.is_empty() { page.to_owned() } else { page.parent().unwrap().join(path) };
    let has_heading = |text: String| {
        let mut outside_code = text.split("\n```").step_by(2).flat_map(str::lines);
        outside_code.any(|line| line.starts_with('#') && anchor(line) == place)
    };
    target.is_file() && (place.is_empty() || has_heading(read(&target)))
}

#[apply(system_test)]
fn links_resolve() {
    let mut broken = Vec::new();
    for page in pages() {
        let text = read(&page);
        broken.extend(links(&text).filter(|link| !resolves(&page, link)).map(|link| (page.clone(), link.to_owned())));
    }
    assert!(broken.is_empty(), "no such file or heading: {broken:#?}");
}

#[apply(system_test)]
fn the_summary_lists_every_page() {
    let summary = read(SUMMARY);
    let listed: BTreeSet<PathBuf> =
        links(&summary).filter_map(|link| root().join("docs").join(link).canonicalize().ok()).collect();
    for page in pages().filter(|page| !page.ends_with(SUMMARY) && !page.ends_with(POINTER)) {
        assert!(listed.contains(&page.canonicalize().unwrap()), "{SUMMARY} does not list {}", page.display());
    }
}

/// Covers messages, alert rules and comments.
#[apply(system_test)]
fn paths_of_pages_resolve() {
    let places = ["src", "tests", "deploy", "compose", "scripts", "docs", "Dockerfile", "CONTRIBUTING.md"];
    let readme = root().join("README.md");
    let mut broken = Vec::new();
    for file in places.into_iter().flat_map(files) {
        // Some files are binary, or links to programs.
        let Ok(text) = std::fs::read_to_string(&file) else { continue };
        for (start, _) in text.match_indices("docs/") {
            let word = text[start..].split(|c: char| !c.is_alphanumeric() && !"/-_.#".contains(c)).next().unwrap();
            if word.contains(".md") && !resolves(&readme, word.trim_end_matches('.')) {
                broken.push((file.clone(), word.to_owned()));
            }
        }
    }
    assert!(broken.is_empty(), "no such file or heading: {broken:#?}");
}
