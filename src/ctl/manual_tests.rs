//! Checks docs/reference/patronictl.md against the command-line definition.

use super::args::Cli;
use crate::markdown;
use clap::{Arg, Command};
use std::collections::{BTreeMap, BTreeSet};

const PAGE: &str = include_str!("../../docs/reference/patronictl.md");

fn tables(header: &str) -> Vec<Vec<String>> {
    markdown::table(PAGE, header)
}

fn codes(cell: &str) -> BTreeSet<String> {
    markdown::codes(cell).into_iter().collect()
}

/// `-f` and `--format`, plus visible aliases.
fn names(option: &Arg) -> BTreeSet<String> {
    let long = option.get_long().into_iter().chain(option.get_visible_aliases().unwrap_or_default());
    let short = option.get_short().map(|letter| format!("-{letter}"));
    long.map(|name| format!("--{name}")).chain(short).collect()
}

/// All options except those that have their own table.
fn options(command: &Command) -> BTreeSet<BTreeSet<String>> {
    let is_listed = |argument: &&Arg| !argument.is_positional() && argument.get_id() != "help" && !is_group(argument);
    let options = command.get_arguments().filter(is_listed);
    options.map(names).collect()
}

fn is_group(argument: &Arg) -> bool {
    argument.get_id() == "group"
}

/// Each command with its options and whether it requires an argument.
fn page() -> BTreeMap<String, (BTreeSet<BTreeSet<String>>, bool)> {
    let mut commands = BTreeMap::new();
    let mut current = String::new();
    for row in tables("| command | option | meaning |") {
        if let Some(name) = codes(&row[0]).pop_first() {
            current.clone_from(&name);
            let former = commands.insert(name, (BTreeSet::new(), row[0].ends_with('!')));
            assert!(former.is_none(), "{current} twice");
        } else {
            let (options, _): &mut (BTreeSet<BTreeSet<String>>, bool) = commands.get_mut(&current).unwrap();
            assert!(options.insert(codes(&row[1])), "{current} {} twice", row[1]);
        }
    }
    commands
}

#[test]
fn the_manual_has_every_command_and_option() {
    let mut definition = Cli::definition();
    definition.build();
    let wanted: BTreeMap<_, _> = definition
        .get_subcommands()
        .map(|command| {
            let needs = command.get_positionals().any(Arg::is_required_set);
            (
                command.get_name().to_owned(),
                (options(command).into_iter().filter(|it| !it.contains("--strict")).collect(), needs),
            )
        })
        .collect();
    assert_eq!(page(), wanted);
}

#[test]
fn the_manual_has_the_options_before_the_command() {
    let listed: BTreeSet<_> =
        tables("| option before the command | meaning |").iter().map(|row| codes(&row[0])).collect();
    let mut definition = Cli::definition();
    definition.build();
    assert_eq!(listed, options(&definition));
}

#[test]
fn the_manual_has_the_commands_with_groups() {
    let definition = Cli::definition();
    let with_group = definition.get_subcommands().filter(|command| command.get_arguments().any(is_group));
    let wanted: BTreeSet<String> = with_group.map(|command| command.get_name().to_owned()).collect();
    let listed: Vec<String> =
        tables("| command with `--group` | without it |").iter().flat_map(|row| codes(&row[0])).collect();
    assert_eq!(listed.len(), wanted.len(), "each once");
    assert_eq!(listed.into_iter().collect::<BTreeSet<_>>(), wanted);
}

/// The meaning column lists exactly the option's values.
#[test]
fn the_manual_has_the_choices() {
    let definition = Cli::definition();
    for (command, format) in
        [("list", "pretty tsv json yaml yml"), ("explain", "pretty json"), ("doctor", "pretty json")]
    {
        let command = definition.find_subcommand(command).unwrap();
        let option = command.get_opts().find(|option| option.get_id() == "format").unwrap();
        let choices: BTreeSet<String> =
            option.get_possible_values().iter().flat_map(|v| v.get_name_and_aliases()).map(str::to_owned).collect();
        assert_eq!(choices, format.split(' ').map(str::to_owned).collect(), "{}", command.get_name());
        let rows = tables("| command | option | meaning |");
        let at = rows.iter().position(|row| codes(&row[0]).contains(command.get_name())).unwrap();
        let row = rows[at..].iter().find(|row| row[1].contains("--format")).unwrap();
        assert_eq!(codes(&row[2]), choices, "{}", command.get_name());
    }
}
