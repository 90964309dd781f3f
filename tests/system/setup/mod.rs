//! `patroni --validate-config`, `--generate-sample-config`, `--generate-config`, `patroni_aws`, `patroni_barman` and
//! `patroni_wale_restore` as processes.
//!
//! They are compared with Python Patroni if it is installed.

mod aws;
mod barman;
mod changes;
mod mock;
mod server;
mod wale;

use crate::common::installed::{self, pg_bin};
use changes::CHANGES;
use server::{Postgres, as_postgres};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

const OURS: &str = env!("CARGO_BIN_EXE_patroni");
const GOOD: &str = include_str!("good.yml");

/// Python's `patroni`, if it is installed.
fn python_patroni() -> Option<PathBuf> {
    Some(installed::python()?.join("patroni"))
}

/// A link to our binary under a companion's name, and Python's companion if it is installed.
fn companion(folder: &Path, name: &str) -> Vec<PathBuf> {
    let link = folder.join(name);
    std::os::unix::fs::symlink(OURS, &link).unwrap();
    [link].into_iter().chain(python_patroni().map(|patroni| patroni.with_file_name(name))).collect()
}

/// The lines of a log without timestamps and without Python's tracebacks.
fn logged(text: &str) -> Vec<String> {
    let is_time = |time: &str| time.starts_with("20") && time.as_bytes()[19] == b',';
    let lines = text.lines().filter(|line| line.get(..24).is_some_and(is_time));
    lines.map(|line| line[24..].to_owned()).collect()
}

/// A world-readable directory.
fn folder(name: &str) -> PathBuf {
    crate::common::scratch::directory(name)
}

struct Ran {
    code: i32,
    out: String,
    err: String,
}

fn run(command: &mut Command) -> Ran {
    for (name, _) in std::env::vars() {
        if name.starts_with("PATRONI_") || name.starts_with("PG") {
            command.env_remove(name);
        }
    }
    // Fail quickly if there is no name server.
    command.env("RES_OPTIONS", "timeout:1 attempts:2");
    let Output { status, stdout, stderr } = command.stdin(Stdio::null()).output().unwrap();
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    Ran { code: status.code().unwrap_or(-1), out: text(stdout), err: text(stderr) }
}

/// A DNS lookup may time out for one program and succeed for the other.
fn one_response_of_names(text: &str) -> String {
    text.replace("[Errno -3] Temporary failure in name resolution", "[Errno -2] Name or service not known")
}

/// Prints the output of Patroni's validator for each file.
const PYTHON_VALIDATOR: &str = "
import json, sys
from patroni.config import Config, ConfigParseError
from patroni.validator import populate_validate_params, schema
populate_validate_params(ignore_listen_port=True)
answers = []
for file in sys.argv[1:]:
    try:
        Config(file, validator=schema)
        answers.append([])
    except ConfigParseError as error:
        answers.append(error.value.split('\\n'))
print(json.dumps(answers))
";

/// Removes the location that our validator adds to Patroni's message.
fn without_place<'a>(line: &'a str, file: &Path) -> &'a str {
    let start = format!(" ({}", file.display());
    line.split(&start).next().unwrap_or(line)
}

#[apply(system_test)]
#[needs(Python)]
fn messages_and_codes_are_those_of_python_patroni() {
    let theirs = installed::python_bin().join("patroni");
    let folder = folder("validate");
    let mut files = Vec::new();
    for (number, (from, to)) in CHANGES.iter().enumerate() {
        let text = if from.is_empty() { format!("{GOOD}{to}") } else { GOOD.replace(from, to) };
        assert!(to.is_empty() && from.is_empty() || text != GOOD, "{from}");
        let file = folder.join(format!("{number}.yml"));
        std::fs::write(&file, &text).unwrap();
        files.push(file);
    }
    let path = bin_path();
    let mut python = Command::new(theirs.parent().unwrap().join("python"));
    let responses = run(python.args(["-c", PYTHON_VALIDATOR]).args(&files).env("PATH", &path));
    assert_eq!(responses.code, 0, "{}", responses.err);
    let responses: Vec<Vec<String>> = serde_json::from_str(&one_response_of_names(&responses.out)).unwrap();
    assert_eq!(responses.len(), files.len());
    let mut wrong = Vec::new();
    for ((file, theirs), change) in files.iter().zip(responses).zip(CHANGES) {
        let ours = run(Command::new(OURS).args(["--validate-config", "-i"]).arg(file).env("PATH", &path));
        let err = one_response_of_names(&ours.err);
        let lines = err.lines().filter(|line| !line.starts_with("warning: "));
        let lines: Vec<&str> = lines.map(|line| without_place(line, file)).collect();
        if (ours.code, &lines) != (i32::from(!theirs.is_empty()), &theirs.iter().map(String::as_str).collect()) {
            wrong.push(format!("{change:?}:\n ours   {} {lines:?}\n theirs {theirs:?}", ours.code));
        }
    }
    let through_programs = [(OURS.as_ref(), &files[0]), (theirs.as_path(), &files[0]), (&theirs, &files[1])];
    let codes = through_programs.map(|(program, file)| {
        run(Command::new(program).args(["--validate-config", "--ignore-listen-port"]).arg(file).env("PATH", &path)).code
    });
    assert_eq!(codes, [0, 0, 1]);
    std::fs::remove_dir_all(&folder).unwrap();
    assert!(wrong.is_empty(), "{}\n{} of {}", wrong.join("\n"), wrong.len(), CHANGES.len());
}

#[apply(system_test)]
fn the_configuration_is_printed_as_in_python_patroni() {
    let folder = folder("print");
    let file = folder.join("good.yml");
    let long = "note: a text that is longer than eighty columns, so that it is folded when it is written, twice\n";
    std::fs::write(&file, format!("{GOOD}tags: {{own: 'yes'}}\nlog: {{level: INFO}}\n{long}")).unwrap();
    let print = |program: &Path| {
        let mut command = Command::new(program);
        run(command.args(["--validate-config", "-i", "-p"]).arg(&file).env("PATH", bin_path()))
    };
    let ours = print(Path::new(OURS));
    assert_eq!(ours.code, 0, "{}", ours.err);
    assert!(ours.out.contains("\n  bin_dir: ''\n") && ours.out.contains("scope: batman\n"), "{}", ours.out);
    if let Some(theirs) = python_patroni() {
        assert_eq!(ours.out, print(&theirs).out);
    }
    std::fs::remove_dir_all(&folder).unwrap();
}

/// `PATH` with PostgreSQL's binaries.
fn bin_path() -> std::ffi::OsString {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let all = [pg_bin()].into_iter().chain(std::env::split_paths(&path));
    std::env::join_paths(all).unwrap()
}

#[apply(system_test)]
fn a_taken_port_is_an_error_unless_it_is_ignored() {
    let folder = folder("port");
    let file = folder.join("taken.yml");
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    std::fs::write(&file, GOOD.replace("18008", &port.to_string())).unwrap();
    let of = |options: &[&str]| {
        let mut command = Command::new(OURS);
        run(command.arg("--validate-config").args(options).arg(&file).env("PATH", bin_path()))
    };
    let refused = of(&[]);
    let wanted = format!(
        "restapi.listen 127.0.0.1:{port} didn't pass validation: Port {port} is already in use. ({}, line 4, column 3)\n",
        file.display()
    );
    assert_eq!((refused.code, refused.err.contains(&wanted)), (1, true), "{}", refused.err);
    assert!(!of(&["-i"]).err.contains("in use"));
    std::fs::remove_dir_all(&folder).unwrap();
}

#[apply(system_test)]
fn usage_has_the_codes_of_python_patroni() {
    let ours = |arguments: &[&str]| run(Command::new(OURS).args(arguments));
    assert_eq!(ours(&["--version"]).out, "patroni 5.0.0\n");
    assert_eq!(ours(&["--vers"]).code, 0);
    assert_eq!(ours(&["--validate-config", "--generate-config"]).code, 2);
    assert_eq!(ours(&["--nonsense"]).code, 2);
    let missing = ours(&["--validate-config", "/nowhere/patroni.yml"]);
    assert_eq!(missing.code, 1);
    assert!(missing.err.starts_with("name  is not defined.\nscope  is not defined.\n"), "{}", missing.err);
    let ignored = ours(&["-p", "/nowhere/patroni.yml"]);
    assert_eq!(ignored.code, 1);
    assert!(ignored.err.starts_with("warning: --print has no effect without --validate-config\n"), "{}", ignored.err);
}

/// Compares two generated files without their comments. Patroni also writes `nosync`, which its own validator refuses.
fn assert_same_settings(ours: &str, theirs: &str) {
    let is_setting = |line: &&str| !line.trim_start().starts_with('#');
    let theirs: Vec<&str> = theirs.lines().filter(is_setting).filter(|line| *line != "  nosync: false").collect();
    assert_eq!(ours.lines().filter(is_setting).collect::<Vec<_>>(), theirs);
}

#[apply(system_test)]
fn the_sample_is_that_of_python_patroni() {
    let sample = |program: &Path, path: &std::ffi::OsStr| {
        run(Command::new(program).arg("--generate-sample-config").env("PATH", path).env("PATRONI_SCOPE", "batman"))
    };
    let path = bin_path();
    let ours = sample(Path::new(OURS), &path);
    assert_eq!(ours.code, 0, "{}", ours.err);
    assert!(ours.out.starts_with("scope: batman\nname: ") && ours.out.ends_with("sync_priority: 1"), "{}", ours.out);
    let nowhere = sample(Path::new(OURS), "/nowhere".as_ref());
    assert_eq!(nowhere.code, 1);
    assert_eq!(nowhere.err, "Failed to get postgres version: [Errno 2] No such file or directory: 'postgres'\n");
    if let Some(theirs) = python_patroni() {
        assert_same_settings(&ours.out, &sample(&theirs, &path).out);
    }
    let folder = folder("sample");
    let file = folder.join("new/patroni.yml");
    let written = run(Command::new(OURS).arg("--generate-sample-config").arg(&file).env("PATH", path));
    assert_eq!((written.code, written.out.as_str()), (0, ""), "{}", written.err);
    assert!(std::fs::read_to_string(&file).unwrap().starts_with("scope: '#FIXME'\n"));
    assert_eq!(std::os::unix::fs::MetadataExt::mode(&file.metadata().unwrap()) & 0o777, 0o600);
    std::fs::remove_dir_all(&folder).unwrap();
}

#[apply(system_test)]
fn the_configuration_of_a_running_server_is_that_of_python_patroni() {
    let postgres = Postgres::start("generate");
    let ours = postgres.ours();
    let dsn = format!("host=127.0.0.1 port={} user=postgres dbname=postgres password=secret", postgres.port);
    let made = postgres.generate(&ours, &dsn);
    assert_eq!(made.code, 0, "{}", made.err);
    let folder = postgres.folder.display();
    for part in [
        "scope: demo\n".to_owned(),
        format!("\n  bin_dir: {}\n", postgres.bin.canonicalize().unwrap().display()),
        format!("\n  listen: 127.0.0.1:{}\n", postgres.port),
        format!("\n  data_dir: {folder}/data\n"),
        "\n    archive_command: 'true'\n".to_owned(),
        "\n        work_mem: 8MB\n".to_owned(),
        "\n      password: secret\n".to_owned(),
    ] {
        assert!(made.out.contains(&part), "{part}: {}", made.out);
    }
    let url = format!("postgresql://postgres:secret@127.0.0.1:{}/postgres?sslmode=disable", postgres.port);
    if let Some(theirs) = python_patroni() {
        assert_same_settings(&made.out, &postgres.generate(&theirs, &dsn).out);
        assert_same_settings(&postgres.generate(&ours, &url).out, &postgres.generate(&theirs, &url).out);
    }

    // With an address and a DCS section, the validator and the agent accept the file.
    let address = made.out.lines().find_map(|line| line.strip_prefix("  connect_address: ")).unwrap();
    let host = address.rsplit_once(':').unwrap().0;
    let text = made.out.replace(&format!("connect_address: {host}"), "connect_address: 10.0.0.1");
    let text = text + "\netcd3: {hosts: ['127.0.0.1:1']}\n";
    let file = postgres.folder.join("made.yml");
    std::fs::write(&file, text).unwrap();
    let checked = run(as_postgres(&ours).args(["--validate-config", "-i"]).arg(&file));
    assert_eq!(checked.code, 0, "{}", checked.err);

    postgres.sql("CREATE ROLE plain LOGIN");
    let refused = postgres.generate(&ours, &dsn.replace("user=postgres", "user=plain"));
    let wanted = (1, "The provided user does not have superuser privilege\n");
    assert_eq!((refused.code, refused.err.as_str()), wanted);
}

#[apply(system_test)]
fn a_server_that_cannot_be_asked_is_named() {
    let of = |dsn: &str| run(Command::new(OURS).args(["--generate-config", "--dsn", dsn]).env("USER", "x"));
    let unreadable = of("foo");
    assert_eq!((unreadable.code, unreadable.err.as_str()), (1, "Failed to parse DSN string\n"));
    let unreachable = of("host=127.0.0.1 port=1 password=x");
    assert_eq!(unreachable.code, 1);
    assert!(unreachable.err.starts_with("Failed to establish PostgreSQL connection: "), "{}", unreachable.err);
    let unknown = of("host=127.0.0.1 port=1 password=x foo=bar");
    assert!(unknown.code == 1 && unknown.err.contains("\"foo\""), "{}", unknown.err);
    // There is no terminal to prompt for a password.
    let mut command = Command::new("setsid");
    let asked = run(command.args(["-w", OURS, "--generate-config"]).env("USER", "x"));
    assert_eq!(asked.code, 1);
    assert_eq!(asked.err, "Please enter the user password:no password was given\n");
}

#[apply(system_test)]
fn ctrl_c_at_the_password_leaves_a_terminal_that_shows_what_is_typed() {
    // The shell survives Ctrl-C and prints the terminal settings.
    let line =
        format!("trap : INT; {OURS} --generate-config --dsn 'host=127.0.0.1 port=1 user=x'; echo code $?; stty -a");
    let mut command = Command::new("/usr/bin/script");
    command.args(["-qefc", &line, "/dev/null"]).env_remove("PGPASSWORD");
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut input, mut output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
    let mut shown = Vec::new();
    let mut buffer = [0; 4096];
    while !String::from_utf8_lossy(&shown).contains("password:") {
        let length = output.read(&mut buffer).unwrap();
        assert!(length > 0, "{}", String::from_utf8_lossy(&shown));
        shown.extend(&buffer[..length]);
    }
    input.write_all(b"\x03").unwrap();
    // The terminal closes when the shell exits.
    output.read_to_end(&mut shown).ok();
    child.wait().unwrap();
    let shown = String::from_utf8_lossy(&shown);
    assert!(shown.contains("Aborted!") && shown.contains("code 1"), "{shown}");
    assert!(shown.contains(" echo ") && !shown.contains("-echo "), "{shown}");
}
