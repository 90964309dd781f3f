//! Drops unknown arguments. The agent passes `--scope`, `--role`, `--connstring` and all keys of a method's section.

use std::ffi::OsString;

/// Removes unknown options and surplus positional arguments. `definition` must already be built.
pub fn only(definition: &clap::Command, words: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut words = words.into_iter();
    let mut kept: Vec<OsString> = words.next().into_iter().collect();
    let mut command = definition;
    let mut places = command.get_positionals().count();
    while let Some(word) = words.next() {
        let text = word.to_string_lossy().into_owned();
        if let Some(option) = text.strip_prefix("--") {
            let (name, value) = option.split_once('=').map_or((option, None), |(name, value)| (name, Some(value)));
            let Some(takes_value) = takes_value(command, name) else { continue };
            kept.push(word);
            if takes_value && value.is_none() {
                kept.extend(words.next());
            }
        } else if text.starts_with('-') && text.len() > 1 {
            kept.extend((text == "-h").then_some(word));
        } else if let Some(chosen) = command.find_subcommand(&text) {
            kept.push(word);
            command = chosen;
            places = command.get_positionals().count();
        } else if places > 0 || command.has_subcommands() {
            kept.push(word);
            places = places.saturating_sub(1);
        }
    }
    kept
}

/// Whether the option takes a value; `None` if no option starts with `name`.
fn takes_value(command: &clap::Command, name: &str) -> Option<bool> {
    let names = |arg: &clap::Arg| {
        let aliases = arg.get_all_aliases().unwrap_or_default();
        arg.get_long().into_iter().chain(aliases).map(str::to_owned).collect::<Vec<_>>()
    };
    let exact = command.get_arguments().find(|arg| names(arg).iter().any(|known| known == name));
    let begun = || command.get_arguments().find(|arg| names(arg).iter().any(|known| known.starts_with(name)));
    exact.or_else(begun).map(|arg| arg.get_action().takes_values())
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Arg, ArgAction, Command};

    #[test]
    fn only_what_is_known_is_kept() {
        let inner = Command::new("do")
            .arg(Arg::new("place"))
            .arg(Arg::new("dir").long("data-directory").alias("datadir"))
            .arg(Arg::new("reset").long("reset").action(ArgAction::SetTrue));
        let mut definition = Command::new("p").arg(Arg::new("url").long("api-url")).subcommand(inner);
        definition.build();
        for (given, wanted) in [
            ("p --api-url do do --datadir=/d --scope=x --role=replica", "p --api-url do do --datadir=/d"),
            ("p --api do do --data /d --connstring= here", "p --api do do --data /d here"),
            ("p do --reset here more --api-url=late -x", "p do --reset here"),
            ("p --what do -h", "p do -h"),
            ("p undo --help", "p undo --help"),
        ] {
            let kept = only(&definition, given.split(' ').map(OsString::from));
            assert_eq!(kept, wanted.split(' ').map(OsString::from).collect::<Vec<_>>(), "{given}");
        }
    }
}
