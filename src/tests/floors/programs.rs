//! No test may be left out of the test programs unnoticed.

use super::sources;
use std::path::{Path, PathBuf};

const PROGRAMS: [&str; 2] = ["simulation", "system"];

fn tests() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests")
}

fn files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    sources(folder, &mut files);
    assert!(!files.is_empty());
    files
}

#[test]
fn every_topic_is_in_a_program() {
    for file in files(&tests()) {
        let mut parts = file.strip_prefix(tests()).unwrap().iter().map(|part| part.to_str().unwrap());
        let program = parts.next().unwrap();
        assert!(PROGRAMS.contains(&program), "{}: move it into one of {PROGRAMS:?}", file.display());
        let topic = parts.next().unwrap().trim_end_matches(".rs");
        let root = std::fs::read_to_string(tests().join(program).join("main.rs")).unwrap();
        let is_built = topic == "main" || root.contains(&format!("\nmod {topic};\n"));
        assert!(is_built, "{}: add `mod {topic};` to tests/{program}/main.rs", file.display());
    }
}

/// Without the standard harness, the compiler silently drops functions that have its attribute.
#[test]
fn system_tests_are_registered() {
    for file in files(&tests().join("system")) {
        let text = std::fs::read_to_string(&file).unwrap();
        let is_dropped =
            |line: &str| line.trim().starts_with("#[") && (line.contains("[test]") || line.contains("::test"));
        assert!(!text.lines().any(is_dropped), "{}: use #[apply(system_test)]", file.display());
    }
}

/// After a renaming, `make test` would otherwise leave the test to `make test-all`.
#[test]
fn the_tests_of_the_main_features_exist() {
    let list = std::fs::read_to_string(tests().join("main-features.txt")).unwrap();
    for name in list.lines().filter(|line| !line.starts_with('#')) {
        let (module, function) = name.split('@').next().unwrap().rsplit_once("::").unwrap();
        let module = tests().join("system").join(module.replace("::", "/"));
        let text =
            std::fs::read_to_string(module.with_extension("rs")).or(std::fs::read_to_string(module.join("mod.rs")));
        assert!(text.is_ok_and(|text| text.contains(&format!("fn {function}()"))), "there is no test {name}");
    }
}
