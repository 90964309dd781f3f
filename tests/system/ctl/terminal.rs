//! `patronictl` on a pseudo-terminal provided by `script`.

use super::fixture::{Fixture, Scenario};
use std::io::{Read as _, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

/// A running program and its output so far.
pub struct Session {
    child: Child,
    input: ChildStdin,
    output: ChildStdout,
    pub shown: String,
}

impl Session {
    pub fn start(fixture: &Fixture, program: &str, scenario: &Scenario) -> Self {
        fixture.fill(scenario);
        let inner = fixture.command(program, scenario);
        let words: Vec<&str> = inner.get_args().skip(1).map(|a| a.to_str().unwrap()).collect();
        // `exec` removes the shell, which Ctrl-C would otherwise kill first.
        let line = format!("exec {}", shlex::try_join(words).unwrap());
        let mut command = std::process::Command::new("/usr/bin/script");
        command.args(["-qefc", &line, "/dev/null"]).env_clear();
        for (name, value) in inner.get_envs() {
            if let Some(value) = value {
                command.env(name, value);
            }
        }
        command.env("TERM", "xterm").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().unwrap();
        let (input, output) = (child.stdin.take().unwrap(), child.stdout.take().unwrap());
        Self { child, input, output, shown: String::new() }
    }

    /// Reads until `text` has appeared `times` times, or until end of file.
    pub fn until(&mut self, text: &str, times: usize) -> &mut Self {
        let mut buffer = [0; 4096];
        while self.shown.matches(text).count() < times {
            match self.output.read(&mut buffer) {
                Ok(0) | Err(_) => panic!("not shown: {text}\n{}", self.shown),
                Ok(n) => self.shown += &String::from_utf8_lossy(&buffer[..n]),
            }
        }
        self
    }

    pub fn types(&mut self, text: &str) -> &mut Self {
        self.input.write_all(text.as_bytes()).unwrap();
        self.input.flush().unwrap();
        self
    }

    /// Reads until end of file. Returns the exit code and the output.
    pub fn end(mut self) -> (Option<i32>, String) {
        let mut rest = Vec::new();
        // The terminal closes when the program exits.
        self.output.read_to_end(&mut rest).ok();
        let code = self.child.wait().unwrap().code();
        (code, self.shown + &String::from_utf8_lossy(&rest))
    }
}
