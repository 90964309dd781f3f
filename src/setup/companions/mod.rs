//! Programs that the agent calls, under Patroni's names: `patroni_aws`, `patroni_barman` and `patroni_wale_restore`.
//! Each also runs as `patroni aws` and so on.

mod aws;
mod barman;
mod log;
mod wale;

use std::ffi::OsString;
use std::path::Path;

type Program = fn(Vec<OsString>) -> u8;

/// The prefix of the symbolic links to this binary.
const PREFIX: &str = "patroni_";

const PROGRAMS: [(&str, Program); 3] = [("aws", aws::main), ("barman", barman::main), ("wale_restore", wale::main)];

/// Runs the program selected by the link name or the first argument, and returns its exit code. `None`: no program was
/// selected.
pub fn run(words: impl Iterator<Item = OsString>) -> Option<u8> {
    let (program, words) = choose(words)?;
    Some(program(words))
}

/// Returns the program and its arguments, starting with the name to use in messages.
fn choose(mut words: impl Iterator<Item = OsString>) -> Option<(Program, Vec<OsString>)> {
    let called = words.next()?;
    let linked = Path::new(&called).file_name().and_then(|name| name.to_str()?.strip_prefix(PREFIX)).and_then(named);
    let (program, name) = match linked {
        Some((_, program)) => (program, called),
        None => {
            let first = words.next()?;
            let (name, program) = named(first.to_str()?)?;
            (program, format!("patroni {name}").into())
        }
    };
    Some((program, [name].into_iter().chain(words).collect()))
}

fn named(name: &str) -> Option<(&'static str, Program)> {
    PROGRAMS.into_iter().find(|(known, _)| *known == name)
}

/// Prints the usage error or the requested help, and returns the exit code.
fn refuse(error: &clap::Error) -> u8 {
    // The output may be closed.
    drop(error.print());
    u8::try_from(error.exit_code()).unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(line: &str) -> Option<Vec<OsString>> {
        choose(line.split(' ').map(OsString::from)).map(|(_, words)| words)
    }

    #[test]
    fn a_program_is_chosen_by_link_or_first_argument() {
        let words = |line: &[&str]| Some(line.iter().map(OsString::from).collect::<Vec<_>>());
        assert_eq!(chosen("/usr/bin/patroni aws on_stop"), words(&["patroni aws", "on_stop"]));
        assert_eq!(chosen("patroni_aws on_stop a b"), words(&["patroni_aws", "on_stop", "a", "b"]));
        assert_eq!(chosen("/bin/patroni_barman barman"), words(&["/bin/patroni_barman", "barman"]));
        assert_eq!(chosen("patroni_wale_restore"), words(&["patroni_wale_restore"]));
        for agent in
            ["patroni", "patroni patroni.yml", "patroni ./aws", "patroni patroni_aws", "patroni_raft aw", "aws"]
        {
            assert_eq!(chosen(agent), None, "{agent}");
        }
    }
}
