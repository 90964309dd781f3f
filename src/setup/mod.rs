//! The modes of `patroni` other than the agent: `init` and `join`, validating and generating a configuration,
//! and the companion programs.

pub mod companions;
mod health;
pub mod host;
mod password;
mod running;
mod system;

use crate::config::generate::{self, FILL_IN, Template};
use crate::config::validate::{self, Probe};
use crate::dcs;
use crate::types::PgVersion;
use anyhow::{Context as _, Error, Result};
use serde_json::{Map, Value};
use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use system::System;

pub use health::health;

/// The exit code if a configuration is invalid or cannot be generated.
const FAILED: u8 = 1;

/// `--validate-config`: writes errors and warnings to standard error, one per line. With `print`, writes a valid
/// configuration to standard output. Returns the exit code.
pub fn validate_config<I>(path: Option<&Path>, environment: I, ignore_listen_port: bool, print: bool) -> u8
where
    I: IntoIterator<Item = (String, String)>,
{
    let report = match validate::validate(path, environment, &System, ignore_listen_port, dcs::STORES) {
        Ok(report) => report,
        Err(error) => return finish(Err(error.into())),
    };
    for error in &report.errors {
        eprintln!("{error}");
    }
    for warning in &report.warnings {
        eprintln!("warning: {warning}");
    }
    match report.errors.is_empty() {
        true if print => finish(show(&report.printed)),
        true => 0,
        false => FAILED,
    }
}

/// `--generate-sample-config`: builds a configuration for the installed PostgreSQL from defaults and the environment,
/// and writes it to the file or to standard output. Returns the exit code.
pub fn generate_sample_config<I>(file: Option<&Path>, environment: I) -> u8
where
    I: IntoIterator<Item = (String, String)>,
{
    finish(template(environment).and_then(|mut template| {
        let tree = &mut template.tree;
        let (directory, program) = generate::server_program(tree);
        let version_line = System.postgres_version(program, directory).map_err(Error::msg)?;
        let version = validate::major_version(&version_line).and_then(|major| PgVersion::from_major(&major));
        let version = version.with_context(|| format!("Invalid PostgreSQL version: {}", version_line.trim()))?;
        generate::sample(tree, version);
        write(file, tree)
    }))
}

/// `--generate-config`: builds a configuration from a running server, using a superuser connection. Returns the exit
/// code.
pub fn generate_config<I>(file: Option<&Path>, environment: I, dsn: Option<&str>) -> u8
where
    I: IntoIterator<Item = (String, String)>,
{
    finish(template(environment).and_then(|mut template| {
        running::add(&mut template.tree, &template.given, dsn)?;
        write(file, &template.tree)
    }))
}

fn template<I>(environment: I) -> Result<Template>
where
    I: IntoIterator<Item = (String, String)>,
{
    let (name, address) = host().unwrap_or_else(|reason| {
        eprintln!("warning: Failed to obtain address: {reason}");
        (FILL_IN.to_owned(), FILL_IN.to_owned())
    });
    let template = Template::new(environment, &name, &address)?;
    for warning in &template.warnings {
        eprintln!("warning: {warning}");
    }
    Ok(template)
}

/// This host's name and its first address, IPv4 before IPv6.
fn host() -> Result<(String, String)> {
    let name = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let addresses = system::resolve(&name, 0).map_err(Error::msg)?;
    let address = addresses.iter().min_by_key(|address| address.is_ipv6()).context("the host name has no address")?;
    Ok((name, address.ip().to_string()))
}

/// Writes the configuration to standard output or to a file, creating its directory if needed.
fn write(file: Option<&Path>, tree: &Map<String, Value>) -> Result<()> {
    let text = generate::render(tree);
    let Some(file) = file else { return show(&text) };
    let folder = file.parent().filter(|folder| !folder.as_os_str().is_empty());
    let name = || file.display().to_string();
    folder.map_or(Ok(()), std::fs::create_dir_all).with_context(name)?;
    // The file contains passwords. An existing file keeps its mode.
    let opened = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(file);
    opened.and_then(|mut opened| writeln!(opened, "{text}")).with_context(name)
}

/// Prints without adding a newline. A closed pipe is not an error.
fn show(text: &str) -> Result<()> {
    let mut output = std::io::stdout().lock();
    match output.write_all(text.as_bytes()).and_then(|()| output.flush()) {
        Err(error) if error.kind() != std::io::ErrorKind::BrokenPipe => Err(error).context("standard output"),
        _ => Ok(()),
    }
}

fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(work);
    // Do not wait for a hung name lookup.
    runtime.shutdown_background();
    result
}

/// Prints an error with its causes, and returns the exit code.
fn finish(result: Result<()>) -> u8 {
    let Err(error) = result else { return 0 };
    eprintln!("{error:#}");
    FAILED
}
