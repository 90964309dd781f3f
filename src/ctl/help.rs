//! The list of commands in `patronictl --help`, grouped by task. clap can print only one list.

use clap::Command;

const GROUPS: [(&str, &[&str]); 7] = [
    (
        "Inspect the cluster",
        &["list", "topology", "doctor", "explain", "incidents", "history", "audit", "wait", "version"],
    ),
    ("Connect to it", &["dsn", "query", "sessions"]),
    ("Change the configuration", &["show-config", "edit-config", "harden", "reload"]),
    ("Move the leader, or the primary to another cluster", LEADER),
    ("Maintain the servers", &["restart", "reinit", "upgrade", "pause", "resume", "flush", "operation"]),
    ("Back up and restore", &["backup", "restore"]),
    ("Manage hosts, logins, secrets and the DCS", &["member", "token", "login", "rotate", "raft", "remove"]),
];
const LEADER: &[&str] = &["switchover", "failover", "switch-cluster", "demote-cluster", "promote-cluster"];

/// The column at which the descriptions begin, and the width of a line.
const INDENT: usize = 19;
const WIDTH: usize = 80;

/// The template of the help. Commands that are in no group come last.
#[must_use]
pub fn template(root: &Command) -> String {
    let is_grouped = |command: &&Command| GROUPS.iter().any(|(_, names)| names.contains(&command.get_name()));
    let mut text = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        text += &format!("\n{heading}:\n");
        text.extend(names.iter().filter_map(|name| root.find_subcommand(name)).map(entry));
    }
    text += "\nOther commands:\n";
    text.extend(root.get_subcommands().filter(|command| !is_grouped(command)).map(entry));
    text + "\nOptions:\n{options}{after-help}"
}

fn entry(command: &Command) -> String {
    let mut text = format!("{:1$}", format!("  {}", command.get_name()), INDENT - 1);
    let mut column = text.len();
    for word in command.get_about().map(ToString::to_string).unwrap_or_default().split(' ') {
        if column + 1 + word.len() > WIDTH {
            column = INDENT - 1;
            text += &format!("\n{:column$}", "");
        }
        column += 1 + word.len();
        text += &format!(" {word}");
    }
    text + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ctl::args::Cli;
    use crate::ctl::usage;

    #[test]
    fn each_command_is_listed_once_under_its_task() {
        let mut root = Cli::definition();
        let help = root.render_help().to_string();
        for name in root.get_subcommands().map(Command::get_name) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name}: {help}");
        }
        assert!(GROUPS.iter().flat_map(|(_, names)| *names).all(|name| root.find_subcommand(name).is_some()));
        assert!(help.contains("\n\nInspect the cluster:\n  list             Show each member's role"), "{help}");
        assert!(help.contains("Other commands:\n  completion       Print a shell completion script\n\n"), "{help}");
    }

    #[test]
    fn status_leads_to_list() {
        let (mut root, arguments) = (Cli::definition(), ["patronictl", "status"].map(str::to_owned));
        let error = Cli::read(&mut root, arguments.clone()).unwrap_err();
        let text = usage::text(&error, &root, &arguments);
        assert!(text.ends_with("Error: No such command 'status'. Did you mean 'list'?"), "{text}");
    }
}
