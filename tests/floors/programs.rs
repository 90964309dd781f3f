//! No test may be left out of the test programs unnoticed.

use super::sources;
use std::path::{Path, PathBuf};

/// `floors` is part of the unit tests.
const PROGRAMS: [&str; 3] = ["floors", "simulation", "system"];

fn tests() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests")
}

/// Each file below `tests/`, with the name of its top-level module.
fn files() -> Vec<(String, PathBuf)> {
    let mut files = Vec::new();
    sources(&tests(), &mut files);
    let topic = |file: &Path| {
        let first = file.strip_prefix(tests()).unwrap().iter().next().unwrap();
        first.to_str().unwrap().trim_end_matches(".rs").to_owned()
    };
    files.into_iter().map(|file| (topic(&file), file)).collect()
}

fn is_in(program: &str, topic: &str) -> bool {
    let root = std::fs::read_to_string(tests().join(format!("{program}.rs"))).unwrap();
    program == topic || root.contains(&format!("\nmod {topic};\n"))
}

#[test]
fn every_topic_is_in_a_program() {
    for (topic, file) in files() {
        let is_built = PROGRAMS.iter().any(|program| is_in(program, &topic));
        assert!(is_built, "{}: add `mod {topic};` to tests/system.rs", file.display());
    }
}

/// Without the standard harness, the compiler silently drops functions that have its attribute.
#[test]
fn system_tests_are_registered() {
    for (_, file) in files().iter().filter(|(topic, _)| is_in("system", topic)) {
        let text = std::fs::read_to_string(file).unwrap();
        let is_dropped =
            |line: &str| line.trim().starts_with("#[") && (line.contains("[test]") || line.contains("::test"));
        assert!(!text.lines().any(is_dropped), "{}: use #[apply(system_test)]", file.display());
    }
}
