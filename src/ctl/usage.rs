//! Usage errors, with the messages and exit code (2) of Patroni's argument parser.

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, Command, Error};
use std::error::Error as _;
use std::num::{ParseFloatError, ParseIntError};

/// Options that are named with their short form first.
const SHORT_FIRST: [&str; 6] = ["config-file", "dcs-url", "insecure", "watch", "username", "dbname"];
/// The maximum width of a usage line.
const WIDTH: usize = 78;
/// The minimum similarity for a suggestion.
const ALIKE: f64 = 0.6;
/// The maximum number of suggestions.
const SUGGESTIONS: usize = 3;

/// The text for standard error.
#[must_use]
pub fn text(error: &Error, root: &Command, arguments: &[String]) -> String {
    let context = |kind| match error.get(kind) {
        Some(ContextValue::String(text)) => text.clone(),
        Some(ContextValue::Strings(texts)) => texts.first().cloned().unwrap_or_default(),
        _ => String::new(),
    };
    let (argument, value) = (context(ContextKind::InvalidArg), context(ContextKind::InvalidValue));
    let argument = argument.split([' ', '=']).next().unwrap_or_default();
    // An unknown option before the command is reported against the top-level usage.
    let unknown = arguments.iter().position(|a| error.kind() == ErrorKind::UnknownArgument && a.starts_with(argument));
    let command = command_of(root, arguments.get(..unknown.unwrap_or(arguments.len())).unwrap_or(arguments));
    let message = match error.kind() {
        ErrorKind::UnknownArgument if argument.starts_with('-') => unknown_option(command, argument),
        ErrorKind::UnknownArgument => extra(arguments, argument),
        ErrorKind::InvalidSubcommand => {
            let name = context(ContextKind::InvalidSubcommand);
            let names: Vec<String> = root.get_subcommands().map(|c| c.get_name().to_owned()).collect();
            // Many tools call their overview `status`. By its spelling, that would lead to `restart`.
            let hint = if name == "status" { " Did you mean 'list'?".to_owned() } else { suggestions(&name, &names) };
            format!("No such command '{name}'.{hint}")
        }
        ErrorKind::MissingSubcommand => "Missing command.".to_owned(),
        ErrorKind::MissingRequiredArgument => missing(command, &context(ContextKind::InvalidArg)),
        // An option takes any following argument as its value, so one without a value must be last.
        ErrorKind::InvalidValue if value.is_empty() => {
            let last = arguments.last().map_or(argument, String::as_str);
            return format!("Error: Option '{last}' requires an argument.");
        }
        ErrorKind::TooManyValues => return format!("Error: Option '{argument}' does not take a value."),
        ErrorKind::InvalidValue | ErrorKind::ValueValidation => invalid(error, command, argument, &value),
        _ => error.to_string().trim_start_matches("error: ").trim_end().to_owned(),
    };
    framed(command, &message)
}

/// An error message below the usage of the invoked command.
#[must_use]
pub fn complaint(root: &Command, arguments: &[String], message: &str) -> String {
    framed(command_of(root, arguments), message)
}

/// The command that the arguments begin with.
fn command_of<'a>(root: &'a Command, arguments: &[String]) -> &'a Command {
    let mut skip = false;
    for argument in arguments.iter().skip(1) {
        if std::mem::take(&mut skip) {
            continue;
        }
        match argument.as_str() {
            "-c" | "--config-file" | "-d" | "--dcs-url" | "--dcs" => skip = true,
            "--url" | "--ca-file" | "--login" | "--password-file" => skip = true,
            option if option.starts_with('-') => {}
            name => return root.find_subcommand(name).unwrap_or(root),
        }
    }
    root
}

fn framed(command: &Command, message: &str) -> String {
    let name = path(command);
    format!("{}\nTry '{name} --help' for help.\n\nError: {message}", usage(command))
}

fn path(command: &Command) -> String {
    let name = command.get_name();
    if name == "patronictl" { name.to_owned() } else { format!("patronictl {name}") }
}

fn usage(command: &Command) -> String {
    format!("Usage: {}", words(command))
}

/// The name, options and arguments of a command, wrapped to fit after "Usage: ".
#[must_use]
pub fn words(command: &Command) -> String {
    const BEFORE: usize = "Usage: ".len();
    let start = format!("{} ", path(command));
    let mut words = vec!["[OPTIONS]".to_owned()];
    if command.has_subcommands() {
        words.extend(["COMMAND".to_owned(), "[ARGS]...".to_owned()]);
    }
    for argument in command.get_positionals() {
        words.extend(positional(argument).split(' ').map(str::to_owned));
    }
    let mut lines = vec![start.clone()];
    for word in words {
        let line = lines.last().map_or(0, |l| l.trim_end().len());
        let before = if lines.len() == 1 { BEFORE } else { 0 };
        if before + line + 1 + word.len() > WIDTH {
            lines.push(" ".repeat(BEFORE + start.len()));
        }
        if let Some(line) = lines.last_mut() {
            if !line.ends_with(' ') {
                line.push(' ');
            }
            line.push_str(&word);
        }
    }
    lines.join("\n")
}

fn value_name(argument: &Arg) -> String {
    let named = argument.get_value_names().and_then(|names| names.first()).map(ToString::to_string);
    named.unwrap_or_else(|| argument.get_id().as_str().to_uppercase())
}

/// A positional argument as shown in the usage.
fn positional(argument: &Arg) -> String {
    let choices: Vec<String> = argument.get_possible_values().iter().map(|v| v.get_name().to_owned()).collect();
    let name = value_name(argument);
    let many = argument.get_num_args().is_some_and(|n| n.max_values() > 1);
    match (choices.is_empty(), argument.is_required_set(), many) {
        (false, _, _) => format!("{{{}}}", choices.join("|")),
        _ if name.contains(' ') => name,
        (_, true, false) => name,
        (_, false, false) => format!("[{name}]"),
        (_, true, true) => format!("{name}..."),
        (_, false, true) => format!("[{name}]..."),
    }
}

fn missing(command: &Command, first: &str) -> String {
    let argument = command.get_positionals().find(|a| first.contains(&value_name(a)));
    argument.map_or_else(|| format!("Missing argument '{first}'."), missing_argument)
}

fn missing_argument(argument: &Arg) -> String {
    let name = positional(argument);
    match name.trim_start_matches(|c| c != '{').strip_prefix('{').and_then(|n| n.strip_suffix('}')) {
        Some(choices) => {
            let list = choices.split('|').collect::<Vec<_>>().join(",\n\t");
            format!("Missing argument '{{{choices}}}'. Choose from:\n\t{list}")
        }
        None => format!("Missing argument '{name}'."),
    }
}

fn unknown_option(command: &Command, option: &str) -> String {
    if !option.starts_with("--") {
        return format!("No such option '{option}'.");
    }
    let mut options = vec!["--help".to_owned()];
    for argument in command.get_arguments().filter(|a| !a.is_positional()) {
        let names = argument.get_long_and_visible_aliases().unwrap_or_default();
        options.extend(names.iter().map(|name| format!("--{name}")));
    }
    options.sort();
    options.dedup();
    format!("No such option '{option}'.{}", suggestions(option, &options))
}

fn extra(arguments: &[String], first: &str) -> String {
    let from = arguments.iter().position(|a| a == first).unwrap_or_default();
    let extra: Vec<&str> = arguments.iter().skip(from).map(String::as_str).filter(|a| !a.starts_with('-')).collect();
    let s = if extra.len() > 1 { "s" } else { "" };
    format!("Got unexpected extra argument{s} ({})", extra.join(" "))
}

fn invalid(error: &Error, command: &Command, argument: &str, value: &str) -> String {
    let long = argument.trim_start_matches('-');
    let found = command
        .get_arguments()
        .find(|a| a.get_long() == Some(long) || a.get_short().is_some_and(|s| long.len() == 1 && long.starts_with(s)));
    let Some(found) = found else { return format!("Invalid value for '{argument}': '{value}'") };
    let choices: Vec<String> = found.get_possible_values().iter().flat_map(names).collect();
    let reason = match error.source() {
        _ if !choices.is_empty() => format!(" is not one of {}", choices.join(", ")),
        Some(cause) if cause.is::<ParseFloatError>() => " is not a valid float".to_owned(),
        Some(cause) if cause.is::<ParseIntError>() => " is not a valid integer".to_owned(),
        Some(rule) => format!(": {rule}"),
        None => String::new(),
    };
    format!("Invalid value for {}: '{value}'{reason}.", hint(found))
}

fn names(value: &clap::builder::PossibleValue) -> Vec<String> {
    value.get_name_and_aliases().map(|name| format!("'{name}'")).collect()
}

/// `'--role' / '-r'`.
fn hint(argument: &Arg) -> String {
    let long = argument.get_long().map(|name| format!("'--{name}'"));
    let short = argument.get_short().map(|letter| format!("'-{letter}'"));
    let short_first = argument.get_long().is_some_and(|name| SHORT_FIRST.contains(&name));
    let order = if short_first { [short, long] } else { [long, short] };
    order.into_iter().flatten().collect::<Vec<_>>().join(" / ")
}

fn suggestions(word: &str, known: &[String]) -> String {
    let mut alike: Vec<(f64, &String)> =
        known.iter().map(|k| (ratio(k, word), k)).filter(|(r, _)| *r >= ALIKE).collect();
    alike.sort_by(|a, b| b.0.total_cmp(&a.0).then_with(|| b.1.cmp(a.1)));
    alike.truncate(SUGGESTIONS);
    let mut words: Vec<String> = alike.into_iter().map(|(_, k)| format!("'{k}'")).collect();
    words.sort();
    match words.as_slice() {
        [] => String::new(),
        [one] => format!(" Did you mean {one}?"),
        many => format!(" (Did you mean one of: {}?)", many.join(", ")),
    }
}

/// Ratcliff/Obershelp similarity: twice the number of matching characters, divided by the total length.
fn ratio(a: &str, b: &str) -> f64 {
    let (a, b): (Vec<char>, Vec<char>) = (a.chars().collect(), b.chars().collect());
    let count = |n: usize| f64::from(u32::try_from(n).unwrap_or(u32::MAX));
    2.0 * count(common(&a, &b)) / count((a.len() + b.len()).max(1))
}

/// The length of the longest common block, plus the matches before and after it.
fn common(a: &[char], b: &[char]) -> usize {
    let (mut best, mut at) = (0, (0, 0));
    for i in 0..a.len() {
        for j in 0..b.len() {
            let same = a.iter().skip(i).zip(b.iter().skip(j)).take_while(|(x, y)| x == y).count();
            if same > best {
                (best, at) = (same, (i, j));
            }
        }
    }
    if best == 0 {
        return 0;
    }
    let (before_a, before_b) = (a.get(..at.0).unwrap_or_default(), b.get(..at.1).unwrap_or_default());
    let (after_a, after_b) = (a.get(at.0 + best..).unwrap_or_default(), b.get(at.1 + best..).unwrap_or_default());
    common(before_a, before_b) + best + common(after_a, after_b)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_value_is_explained_by_its_own_rule() {
        for (words, reason) in [
            ("member set a --delay 25d", "'--delay': '25d': the delay must be from 0 to 24d"),
            ("backup now --keep v1.2", "'--keep': 'v1.2': a name has up to"),
            ("restore --timeline 0", "'0': 0 is not in 1.."),
            ("restore --timeline x", "'x' is not a valid integer."),
            ("list --watch x", "'x' is not a valid float."),
        ] {
            let arguments = Vec::from_iter(["patronictl"].into_iter().chain(words.split(' ')).map(str::to_owned));
            let root = crate::ctl::args::Cli::definition();
            let text = text(&root.clone().try_get_matches_from(&arguments).unwrap_err(), &root, &arguments);
            assert!(text.contains(reason), "{text}");
        }
    }
}
