//! The layering of the code. The compiler checks it between the crates, and these tests also within each.

mod imports;
mod programs;
mod sizes;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

/// Each module and the modules that it may use, from the lowest layer up.
const MAY_USE: &[(&str, &[&str])] = &[
    ("types", &[]),
    ("config", &["types"]),
    ("cluster", &["types", "config"]),
    ("client_config", &["types", "config", "cluster"]),
    ("reports", &["types", "config", "cluster", "client_config"]),
    ("clock", &["types"]),
    ("sys", &["types", "clock"]),
    ("net", &["types", "config", "clock"]),
    ("logging", &["types", "config", "clock"]),
    ("ha", &["types", "config", "cluster", "reports"]),
    ("dcs", &["types", "clock", "sys", "net", "config", "cluster"]),
    ("postgres", &["types", "clock", "sys", "net", "config", "cluster", "reports"]),
    ("fencing", &["types", "clock", "sys", "config", "cluster"]),
    ("membership", &["types", "net", "config", "cluster", "reports", "dcs", "postgres"]),
    ("diagnosis", &["types", "net", "config", "cluster", "reports", "ha", "dcs"]),
    (
        "api",
        &[
            "types",
            "clock",
            "sys",
            "net",
            "config",
            "logging",
            "cluster",
            "reports",
            "client_config",
            "ha",
            "dcs",
            "diagnosis",
            "membership",
        ],
    ),
    (
        "clients",
        &[
            "types",
            "clock",
            "sys",
            "net",
            "config",
            "logging",
            "cluster",
            "reports",
            "client_config",
            "postgres",
            "api",
        ],
    ),
    (
        "actors",
        &[
            "types",
            "clock",
            "sys",
            "net",
            "config",
            "logging",
            "cluster",
            "reports",
            "ha",
            "dcs",
            "postgres",
            "fencing",
            "api",
            "clients",
            "diagnosis",
            "membership",
        ],
    ),
    (
        "ctl",
        &[
            "types",
            "clock",
            "sys",
            "net",
            "config",
            "logging",
            "cluster",
            "reports",
            "client_config",
            "ha",
            "dcs",
            "postgres",
            "api",
            "diagnosis",
            "membership",
        ],
    ),
    (
        "setup",
        &[
            "types",
            "clock",
            "sys",
            "net",
            "config",
            "logging",
            "cluster",
            "reports",
            "client_config",
            "ha",
            "dcs",
            "postgres",
            "api",
            "clients",
            "diagnosis",
            "membership",
        ],
    ),
    ("demo", &["types", "clock", "sys", "config", "cluster", "dcs", "postgres", "ctl"]),
];

fn sources(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).unwrap().flatten() {
        let path = entry.path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|e| e == "rs") {
            found.push(path);
        }
    }
}

/// Tests are exempt from the layering.
#[expect(clippy::ptr_arg, reason = "for Vec::retain")]
fn is_no_test(file: &PathBuf) -> bool {
    let text = file.strip_prefix(env!("CARGO_MANIFEST_DIR")).unwrap().to_string_lossy();
    !text.ends_with("_tests.rs") && !["/tests/", "/tests.rs", "/testing/"].iter().any(|place| text.contains(place))
}

/// The modules of this crate that the source refers to as `crate::x` or `crate::{a, b::c}`.
fn named(text: &str) -> BTreeSet<String> {
    let mut modules = BTreeSet::new();
    let code: String = text.lines().filter(|l| !l.trim_start().starts_with("//")).collect::<Vec<_>>().join("\n");
    for part in code.split("crate::").skip(1) {
        if let Some(group) = part.strip_prefix('{') {
            let mut depth = 0;
            let mut word = String::new();
            for c in group.chars() {
                match c {
                    '}' if depth == 0 => break,
                    '{' => depth += 1,
                    '}' => depth -= 1,
                    ',' if depth == 0 => modules.extend(first(&std::mem::take(&mut word))),
                    c if depth == 0 => word.push(c),
                    _ => {}
                }
            }
            modules.extend(first(&word));
        } else {
            modules.extend(first(part));
        }
    }
    modules
}

fn first(path: &str) -> Option<String> {
    let word: String = path.trim_start().chars().take_while(|c| c.is_ascii_alphanumeric() || *c == '_').collect();
    (!word.is_empty()).then_some(word)
}

#[test]
fn no_arrow_runs_up() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let modules: BTreeSet<&str> = MAY_USE.iter().map(|(name, _)| *name).collect();
    let mut wrong = Vec::new();
    for (module, allowed) in MAY_USE {
        let mut files = Vec::new();
        let folder = root.join(module);
        if folder.is_dir() {
            sources(&folder, &mut files);
        } else {
            files.push(root.join(format!("{module}.rs")));
        }
        files.retain(is_no_test);
        for file in files {
            let text = std::fs::read_to_string(&file).unwrap();
            for used in named(&text) {
                if modules.contains(used.as_str()) && used != *module && !allowed.contains(&used.as_str()) {
                    wrong.push(format!("{} uses {used}", file.strip_prefix(&root).unwrap().display()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "arrows that run up:\n{}", wrong.join("\n"));
}

/// Rules are pure: no I/O, no clock, no async, no randomness. Their crate has no library for those, but it has `std`.
#[test]
fn rules_are_pure() {
    let mut files = Vec::new();
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ha"), &mut files);
    files.retain(is_no_test);
    assert!(!files.is_empty());
    let manifest = include_str!("../../../crates/ha/Cargo.toml");
    for library in ["patroni-host", "tokio", "actix", "fastrand", "tracing"] {
        assert!(!manifest.contains(library), "patroni-ha depends on {library}");
    }
    for file in files {
        let text = std::fs::read_to_string(&file).unwrap();
        for word in ["std::fs", "std::net", "std::process", "std::env", "async fn"] {
            let used = text.lines().any(|l| !l.trim_start().starts_with("//") && l.contains(word));
            assert!(!used, "{} uses {word}", file.display());
        }
    }
}

#[test]
fn one_function_releases_the_leader_lock() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ha/rules");
    let mut files = Vec::new();
    sources(&root, &mut files);
    files.retain(is_no_test);
    let count = |text: String| text.matches("release_leader(").count() + text.matches("ReleaseLeader").count();
    let places = files.iter().flat_map(|file| vec![file; count(std::fs::read_to_string(file).unwrap())]);
    assert_eq!(Vec::from_iter(places), [&root.join("lead/release.rs")]);
}

#[test]
fn one_module_sets_synchronous_standby_names() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ha/rules");
    let mut files = Vec::new();
    sources(&root, &mut files);
    files.retain(is_no_test);
    let sets = |text: String| text.contains("set_sync_names") || text.contains("SetSyncNames");
    files.retain(|file| sets(std::fs::read_to_string(file).unwrap()));
    assert_eq!(files, [root.join("replicate/standby_names.rs")]);
}

#[test]
fn one_function_starts_a_primary() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ha/rules");
    let mut files = Vec::new();
    sources(&root, &mut files);
    files.retain(is_no_test);
    // Patterns have `..` in place of the fields. An invariant checks a restart, whose role depends on the files.
    let starts = |text: String| text.contains("Job::StartPrimary { timeout") || text.contains("Job::Bootstrap)");
    files.retain(|file| starts(std::fs::read_to_string(file).unwrap()));
    assert_eq!(files, [root.join("start/primary.rs")]);
}

#[test]
fn one_module_deletes_moves_or_rewinds_data() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/ha/rules");
    let mut files = Vec::new();
    sources(&root, &mut files);
    files.retain(is_no_test);
    let jobs = ["Rewind", "Redirect", "Reinitialize", "CopyBeside", "RemoveData", "MoveDataAside"]
        .map(|job| format!("Job::{job}"));
    let destroys = |line: &str| {
        let is_pattern = line.contains("matches!(") || line.contains("let (Job::");
        let starts_job = !is_pattern && jobs.iter().any(|job| line.contains(job));
        starts_job || line.contains("call::run_task") || line.contains("call::run_restore_task")
    };
    files.retain(|file| std::fs::read_to_string(file).unwrap().lines().any(destroys));
    assert_eq!(files, [root.join("repair/discard.rs")]);
}

/// The directories of `src/postgres`. Each may use those before it.
const POSTGRES: [&str; 12] = [
    "process",
    "data_dir",
    "connection",
    "configuration",
    "slots",
    "mpp",
    "provision",
    "timelines",
    "archiving",
    "monitoring",
    "upgrade",
    "backup",
];

/// The imports between the files of the crate, excluding tests and binaries.
fn imports() -> imports::Imports {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    sources(&src, &mut files);
    files.retain(is_no_test);
    let is_root = |file: &PathBuf| file.to_string_lossy().contains("/src/lib_") || file.ends_with("src/main.rs");
    files.retain(|file| !file.starts_with(src.join("bin")) && !is_root(file));
    imports::Imports::read(&src, &files)
}

/// Files that use each other can only be read, moved and tested together.
#[test]
fn no_files_use_each_other_in_a_circle() {
    let circles = imports().circles();
    assert!(circles.is_empty(), "files that use each other in a circle:\n{}", circles.join("\n"));
}

#[test]
fn folders_of_postgres_use_only_earlier_ones() {
    let imports = imports();
    let place = |folder: &str| POSTGRES.iter().position(|name| *name == folder);
    let mut pairs = imports.between_folders("postgres");
    assert!(!pairs.is_empty());
    pairs.retain(|(from, to)| place(from) <= place(to));
    assert!(pairs.is_empty(), "{pairs:?}");
}

#[test]
fn files_and_functions_are_short() {
    let mut files = Vec::new();
    sources(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut files);
    let long: Vec<String> = files.iter().flat_map(|file| sizes::too_long(file, is_no_test(file))).collect();
    assert!(long.is_empty(), "split these:\n{}", long.join("\n"));
}

#[test]
fn the_reader_of_use_lines_sees_groups() {
    let text = "use crate::{a::b, c::{d, e}, f};\nlet x = crate::g::h();\n// crate::comment";
    let expected: BTreeSet<String> = ["a", "c", "f", "g"].map(String::from).into();
    assert_eq!(named(text), expected);
}
