//! Checks the manual against the code: configuration keys, routes, options, log messages and links. Further checks are
//! in `src/config/manual_tests.rs` (key behaviour), `src/ctl/manual_tests.rs` (commands) and `src/api/` (metrics).

mod links;

use crate::common::markdown::{codes, table};
use patroni::api::ROUTES;
use patroni::config::keys::{self, Change, Check, Key, Kind, Layer, Rule};
use patroni::config::{environment, yaml};
use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

const KEYS_PAGE: &str = "docs/reference/configuration.md";
const KEYS_HEADER: &str = "| key | default | values | change | variable | meaning |";

/// Describes the valid values of a key.
fn values(path: &str, row: &Key) -> String {
    let by_rule = match row.rule {
        Rule::Is(Kind::Text) => "a string".to_owned(),
        Rule::Is(Kind::Integer) => "a number".to_owned(),
        Rule::Is(Kind::Boolean) => "a boolean".to_owned(),
        Rule::Is(Kind::Dictionary) | Rule::Section(_) | Rule::Open(_) => "a mapping".to_owned(),
        Rule::Is(Kind::List) | Rule::Each(_) | Rule::Check(Check::StoreList) => "a list".to_owned(),
        Rule::Time => "seconds".to_owned(),
        // Show the agent's bounds, not the format that Patroni's validator requires.
        rule => rule.wanted().unwrap_or_default().trim_end_matches(" s").to_owned(),
    };
    let values = if row.values.is_empty() { by_rule } else { row.values.to_owned() };
    assert!(!values.is_empty(), "{path} needs a description of its values");
    match row.layer {
        Layer::Both => values,
        Layer::Local => format!("{values}; *local*"),
        Layer::Dynamic => format!("{values}, dynamic only"),
    }
}

/// The lines of a table of keys.
fn key_lines(section: &str, rows: &[Key], lines: &mut Vec<String>) {
    for row in rows {
        let path = if section.is_empty() { row.name.to_owned() } else { format!("{section}.{}", row.name) };
        let change = match row.change {
            Change::Reload => "reload",
            Change::Server => "server",
            Change::ReloadOrServer => "reload or server",
            Change::Agent => "agent",
            Change::Next => "next",
            Change::New => "new",
        };
        let mut line = |path: &str, default: &str, values: &str, variable: &str, about: &str| {
            let cells = [&format!("`{path}`"), default, values, change, variable, about];
            let cells = cells.map(|cell| if cell.is_empty() { String::new() } else { format!(" {cell}") });
            lines.push(format!("|{} |", cells.join(" |")));
        };
        if !row.about.is_empty() {
            let default = row.default.map_or_else(|| row.default_is.to_owned(), |default| format!("`{default}`"));
            // The PostgreSQL users have the same keys and share one row.
            let one_user = path.replace("<user>", "superuser");
            let variable = environment::variable(&one_user.split('.').collect::<Vec<_>>());
            let variable = if path == one_user { variable } else { variable.replace("SUPERUSER", "<USER>") };
            let variable =
                keys::find(&one_user).and_then(|row| row.variable).map(|_| format!("`{variable}`")).unwrap_or_default();
            line(&path, &default, &values(&path, row), &variable, row.about);
        }
        for name in row.other_names {
            let other = path.strip_suffix(row.name).unwrap().to_owned() + name;
            line(&other, "", &format!("as `{}`", row.name), "", "alias");
        }
        match row.rule {
            Rule::Section(_) if section.is_empty() && path != "standby_cluster" || path == "bootstrap.dcs" => {}
            Rule::Section(_) if path == "postgresql.authentication" => {
                let local = keys::postgresql::USER.iter().map(|row| Key { layer: Layer::Local, ..*row });
                key_lines("postgresql.authentication.<user>", &local.collect::<Vec<_>>(), lines);
            }
            Rule::Section(rows) => key_lines(&path, rows, lines),
            _ => {}
        }
    }
}

/// The page with its key tables regenerated.
fn with_keys(page: &str) -> String {
    let (mut lines, mut heading, mut inside) = (Vec::new(), "", false);
    for line in page.lines() {
        heading = line.strip_prefix("## ").unwrap_or(heading);
        inside = inside && line.starts_with('|');
        if !inside {
            lines.push(line.to_owned());
        }
        if line == KEYS_HEADER {
            inside = true;
            lines.push("|---|---|---|---|---|---|".to_owned());
            match heading {
                "Who and where" => {
                    let is_dynamic = |row: &Key| keys::dynamic::KEYS.iter().any(|other| other.name == row.name);
                    let rows: Vec<Key> = keys::ROOT.iter().filter(|row| !is_dynamic(row)).copied().collect();
                    key_lines("", &rows, &mut lines);
                }
                "Dynamic configuration" => key_lines("", keys::dynamic::KEYS, &mut lines),
                section => key_lines(section, keys::find(section).unwrap().rule.rows(), &mut lines),
            }
        }
    }
    lines.join("\n") + "\n"
}

/// `PATRONI_WRITE_MANUAL=1` writes the tables into the page.
#[apply(system_test)]
fn configuration_keys() {
    let page = read(KEYS_PAGE);
    let wanted = with_keys(&page);
    if std::env::var_os("PATRONI_WRITE_MANUAL").is_some() {
        std::fs::write(root().join(KEYS_PAGE), wanted).unwrap();
        return;
    }
    for (line, wanted) in page.lines().zip(wanted.lines()) {
        assert_eq!(line, wanted, "run `PATRONI_WRITE_MANUAL=1 make test ONLY=manual::configuration_keys`");
    }
    assert_eq!(page.lines().count(), wanted.lines().count());
}

#[apply(system_test)]
fn rest_endpoints() {
    let page = read("docs/reference/rest.md");
    let mut listed = BTreeSet::new();
    for row in table(&page, "| method | path | answer |") {
        for path in codes(&row[1]) {
            assert!(listed.insert((row[0].clone(), path.clone())), "{} {path} twice", row[0]);
        }
    }
    // The routes with a handler, plus all paths in the OpenAPI file, which include the health checks. HEAD and OPTIONS
    // are implied.
    let described = yaml::load(&read("docs/openapi.yaml"), "openapi").unwrap();
    let mut wanted: BTreeSet<(String, String)> = described["paths"]
        .as_object()
        .unwrap()
        .iter()
        .flat_map(|(path, item)| item.as_object().unwrap().keys().map(|method| (method.to_uppercase(), path.clone())))
        .filter(|(method, _)| !["HEAD", "OPTIONS"].contains(&method.as_str()))
        .collect();
    wanted.extend(ROUTES.iter().map(|(method, endpoint, _)| ((*method).to_owned(), format!("/{endpoint}"))));
    assert_eq!(listed, wanted);
}

#[apply(system_test)]
fn rest_parameters() {
    let page = read("docs/reference/rest.md");
    let listed: BTreeSet<String> =
        table(&page, "| parameter | where | meaning |").iter().flat_map(|row| codes(&row[0])).collect();
    let described = yaml::load(&read("docs/openapi.yaml"), "openapi").unwrap();
    let mut wanted: BTreeSet<String> = described["components"]["parameters"]
        .as_object()
        .unwrap()
        .values()
        .filter(|parameter| parameter["in"] == "query")
        .map(|parameter| parameter["name"].as_str().unwrap().to_owned())
        .collect();
    // The OpenAPI file has no fixed name for tags, and defines `mode` on a single path.
    wanted.retain(|name| !name.starts_with("tag"));
    wanted.extend(["tag_NAME".to_owned(), "mode".to_owned()]);
    assert_eq!(listed, wanted);
}

/// The options mentioned in a string.
fn options(text: &str) -> BTreeSet<String> {
    let parts = text.split([' ', ',', '`']).filter(|word| word.starts_with('-') && word.len() > 1);
    parts.map(str::to_owned).collect()
}

/// The help output and the options that it lists, except `--help`.
fn help(arguments: &[&str]) -> (String, BTreeSet<String>) {
    let help = Command::new(env!("CARGO_BIN_EXE_patroni")).args(arguments).output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    // The names end at the first double space.
    let lines = help.lines().map(str::trim_start).filter(|line| line.starts_with('-'));
    let mut known: BTreeSet<String> = lines.flat_map(|line| options(line.split("  ").next().unwrap())).collect();
    assert!(known.remove("--help") && known.remove("-h"));
    (help, known)
}

#[apply(system_test)]
fn options_of_the_agent() {
    let (help, known) = help(&["--help"]);
    let page = read("docs/reference/patronictl.md");
    let rows = table(&page, "| option | meaning |");
    let listed: BTreeSet<String> =
        rows.iter().filter(|row| !row[0].starts_with("`replay")).flat_map(|row| options(&row[0])).collect();
    assert_eq!(listed, known);
    let first_word = |text: &str| text.split_whitespace().next().unwrap().to_owned();
    let commands = crate::common::process::commands_in(&help).into_iter();
    assert!(help.contains("\n\nGet started:\n  demo "), "{help}");
    let names = rows.iter().flat_map(|row| row[0].split('`').skip(1).step_by(2)).filter(|name| !name.starts_with('-'));
    assert_eq!(commands.map(first_word).collect::<BTreeSet<_>>(), names.map(first_word).collect::<BTreeSet<_>>());
}

#[apply(system_test)]
fn options_of_the_demo() {
    let (_, known) = help(&["demo", "--help"]);
    let page = read("docs/reference/patronictl.md");
    let rows = table(&page, "| option of `demo` | meaning |");
    assert_eq!(rows.iter().flat_map(|row| options(&row[0])).collect::<BTreeSet<String>>(), known);
}

#[apply(system_test)]
fn options_of_connect() {
    let rows = table(&read("docs/reference/patronictl.md"), "| option of `connect` | meaning |");
    let listed: BTreeSet<String> = rows.iter().flat_map(|row| options(&row[0])).collect();
    assert_eq!(listed, help(&["connect", "--help"]).1);
}

#[apply(system_test)]
fn options_of_init_and_join() {
    let page = read("docs/reference/patronictl.md");
    for command in ["init", "join"] {
        let rows = [format!("| option of `{command}` | meaning |"), "| option of both | meaning |".to_owned()];
        let listed = rows.iter().flat_map(|head| table(&page, head)).flat_map(|row| options(&row[0]));
        assert_eq!(listed.collect::<BTreeSet<String>>(), help(&[command, "--help"]).1);
    }
}

#[apply(system_test)]
fn options_of_the_programs_that_agents_call() {
    let page = read("docs/reference/companions.md");
    let listed = |head: &str| -> Vec<String> { table(&page, head).iter().map(|row| row[0].clone()).collect() };
    for (arguments, head) in [
        (&["barman", "--help"][..], "| option, before the command | default | |"),
        (&["barman", "recover", "--help"], "| option of `recover` | default | |"),
        (&["barman", "config-switch", "--help"], "| option of `config-switch` | default | |"),
    ] {
        assert_eq!(listed(head).iter().flat_map(|row| options(row)).collect::<BTreeSet<String>>(), help(arguments).1);
    }
    // The page lists section keys, which the agent passes as options.
    let (_, mut known) = help(&["wale_restore", "--help"]);
    let given = ["--scope", "--role", "--datadir", "--connstring"];
    assert!(given.iter().all(|option| known.remove(*option)));
    let keys = listed("| key | default | |").into_iter().map(|key| format!("--{}", key.trim_matches('`')));
    assert_eq!(keys.collect::<BTreeSet<String>>(), known);
}

fn sources(folder: &Path, out: &mut String) {
    for entry in std::fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap();
        if path.is_dir() && name != "tests" {
            sources(&path, out);
        } else if path.extension().is_some_and(|extension| extension == "rs") && !name.ends_with("tests.rs") {
            out.push_str(&std::fs::read_to_string(&path).unwrap());
        }
    }
}

/// The messages quoted in the page exist in the source. `...` stands for a variable part.
#[apply(system_test)]
fn sentences_of_the_log() {
    let mut text = String::new();
    sources(&root().join("src"), &mut text);
    // Join string literals that continue on the next line.
    let mut joined = String::new();
    for (at, part) in text.split("\\\n").enumerate() {
        joined.push_str(if at == 0 { part } else { part.trim_start() });
    }
    let joined = joined.replace("\\\"", "\"");
    let page = read("docs/operating/troubleshoot.md");
    let mut rows = table(&page, "| the log says | it means | what to do |");
    rows.extend(table(&page, "| `patronictl` says | it means | what to do |"));
    for sentence in rows.iter().flat_map(|row| codes(&row[0])) {
        for part in sentence.split("...").map(str::trim).filter(|part| !part.is_empty()) {
            assert!(joined.contains(part), "nothing in src contains \"{part}\" (of \"{sentence}\")");
        }
    }
    assert!(rows.len() > 20, "{}", rows.len());
}
