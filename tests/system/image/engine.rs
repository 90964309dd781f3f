//! Docker commands for tests, with cleanup.

use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::{Duration, Instant};

pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// The directory of the agent's binaries.
pub fn programs() -> PathBuf {
    Path::new(env!("CARGO_BIN_EXE_patroni")).parent().unwrap().to_owned()
}

fn describe(command: &mut Command, output: &Output) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    format!("{command:?}: {}\n{}{}", output.status, text(&output.stdout), text(&output.stderr))
}

/// Runs a command to completion and returns its standard output.
#[track_caller]
pub fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{}", describe(command, &output));
    String::from_utf8_lossy(&output.stdout).trim().to_owned()
}

/// `docker ...`, which must succeed.
#[track_caller]
pub fn docker(arguments: &[&str]) -> String {
    run(Command::new("docker").args(arguments))
}

/// `docker ...`, which may fail.
pub fn tried(arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new("docker");
    let output = command.args(arguments).output().unwrap();
    match output.status.success() {
        true => Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned()),
        false => Err(describe(&mut command, &output)),
    }
}

/// Retries until success. On timeout, panics with the last error.
#[track_caller]
pub fn wait<T>(seconds: u64, mut ask: impl FnMut() -> Result<T, String>) -> T {
    let end = Instant::now() + Duration::from_secs(seconds);
    loop {
        match ask() {
            Ok(response) => return response,
            Err(excuse) => assert!(Instant::now() < end, "after {seconds} s: {excuse}"),
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// The uniquely named Docker objects of a test, which are removed on drop.
pub struct Made {
    pub containers: Vec<String>,
    pub volumes: Vec<String>,
    pub images: Vec<String>,
}

impl Drop for Made {
    fn drop(&mut self) {
        // Some may never have been created.
        for (kind, names) in [("rm -f -v", &self.containers), ("volume rm -f", &self.volumes)] {
            if !names.is_empty() {
                let _ = Command::new("docker").args(kind.split(' ')).args(names).output();
            }
        }
        if !self.images.is_empty() {
            let _ = Command::new(root().join("tests/system/image/bases")).arg("sweep").args(&self.images).output();
        }
    }
}

/// Builds a base image with tests/system/image/bases.
pub fn base(kind: &str, image: &str, more: &[&str]) {
    run(Command::new(root().join("tests/system/image/bases")).args([kind, image]).args(more));
}
