//! Where PostgreSQL and Python Patroni are installed.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

pub fn variable(name: &str) -> Option<PathBuf> {
    std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
}

/// The binary directory of the running test's PostgreSQL.
pub fn pg_bin() -> PathBuf {
    static BIN: LazyLock<PathBuf> = LazyLock::new(|| match crate::runner::parameters().major {
        Some(major) => postgres(major).expect("the variant's version"),
        None => default_postgres(),
    });
    BIN.clone()
}

/// `PATRONI_TEST_PG_BIN`, or else the binary directory of the newest installed PostgreSQL.
pub fn default_postgres() -> PathBuf {
    let in_path = || {
        let path = std::env::var_os("PATH")?;
        std::env::split_paths(&path).find(|bin| bin.join("initdb").exists())
    };
    let debian = || Some(debian_postgres(newest_debian_major()?));
    let found = variable("PATRONI_TEST_PG_BIN").or_else(debian).or_else(in_path);
    found.expect("PostgreSQL is not installed: run scripts/install-deps")
}

fn debian_postgres(major: u32) -> PathBuf {
    PathBuf::from(format!("/usr/lib/postgresql/{major}/bin"))
}

pub fn newest_debian_major() -> Option<u32> {
    let all = std::fs::read_dir("/usr/lib/postgresql").ok()?.flatten();
    let majors = all.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    majors.filter(|major| debian_postgres(*major).join("initdb").exists()).max()
}

/// The binary directory of a major version: `PATRONI_TEST_PG18_BIN` and so on, or one that `scripts/postgres-majors`
/// finds.
pub fn postgres(major: u32) -> Option<PathBuf> {
    variable(&format!("PATRONI_TEST_PG{major}_BIN")).or_else(|| {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/postgres-majors");
        let output = Command::new(script).args(["--find", &major.to_string()]).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().into())
    })
}

/// The binary directories of the old and the new version of an upgrade.
pub fn upgrade_versions() -> Option<(PathBuf, PathBuf)> {
    static VERSIONS: LazyLock<Option<(PathBuf, PathBuf)>> = LazyLock::new(|| {
        let from = variable("PATRONI_TEST_UPGRADE_FROM").or_else(|| postgres(17))?;
        let to = variable("PATRONI_TEST_UPGRADE_TO").or_else(|| postgres(18))?;
        Some((from, to))
    });
    VERSIONS.clone()
}

/// Whether a library can be built for the server in this directory.
pub fn has_headers(bin: &std::path::Path) -> bool {
    let output = Command::new(bin.join("pg_config")).arg("--includedir-server").output();
    output.is_ok_and(|it| PathBuf::from(String::from_utf8_lossy(&it.stdout).trim()).join("postgres.h").exists())
}

/// `PATRONI_TEST_PGBACKREST`, or that of Debian unstable.
pub fn newest_pgbackrest() -> Option<PathBuf> {
    variable("PATRONI_TEST_PGBACKREST").or_else(|| {
        let script = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/pgbackrest-of");
        let output = Command::new(script).args(["--find", "sid"]).output().ok()?;
        output.status.success().then(|| String::from_utf8_lossy(&output.stdout).trim().into())
    })
}

pub fn major_of(bin: &Path) -> u32 {
    let output = Command::new(bin.join("postgres")).arg("--version").output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    let version = text.split_once(") ").expect("a version").1;
    version.split(|c: char| !c.is_ascii_digit()).next().unwrap().parse().unwrap()
}

/// The directory of Python Patroni's programs: `PATRONI_PYTHON_BIN`, or the one that `scripts/python-patroni` creates.
pub fn python() -> Option<PathBuf> {
    let bin = variable("PATRONI_PYTHON_BIN").unwrap_or_else(|| std::env::temp_dir().join("patroni-python-venv/bin"));
    bin.join("patronictl").exists().then_some(bin)
}

/// The programs of Patroni 4.1, whose prompts and messages this implementation keeps, because scripts match them.
pub fn python_4() -> Option<PathBuf> {
    Some(std::env::temp_dir().join("patroni-python-4.1.6-venv/bin")).filter(|bin| bin.join("patronictl").exists())
}

/// The agent of Debian 12, Patroni 3.0.2, which `make test-full` installs.
pub fn old_python_agent() -> Option<PathBuf> {
    Some(std::env::temp_dir().join("patroni-python-3.0.2-venv/bin/patroni")).filter(|agent| agent.exists())
}

/// Like [`python`], for a test that declares the need.
pub fn python_bin() -> PathBuf {
    python().expect("this test lacks #[needs(Python)]")
}
