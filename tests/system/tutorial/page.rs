//! Reads the commands of a Markdown page and compares their output.

use patroni::membership::token::JoinToken;

/// A command after a prompt such as `root@db1#`, and the output that the page shows for it.
#[derive(Debug)]
pub struct Step {
    pub line: usize,
    pub user: String,
    /// A host name, or `all`.
    pub host: String,
    pub command: String,
    pub output: String,
}

/// The steps of a page. Panics on any other code block, so that the page has no untested examples.
pub fn steps(page: &str) -> Vec<Step> {
    let mut steps = Vec::new();
    let mut lines = page.lines().zip(1..);
    while let Some((text, line)) = lines.next() {
        assert!(!text.starts_with("    "), "line {line}: use a ```console block");
        if text.trim_start().starts_with("```") {
            assert_eq!(text, "```console", "line {line}");
            steps.extend(block(lines.by_ref().take_while(|(text, _)| *text != "```")));
        }
    }
    steps
}

fn block<'a>(mut lines: impl Iterator<Item = (&'a str, usize)>) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();
    while let Some((text, line)) = lines.next() {
        let Some((user, host, command)) = prompt(text) else {
            let step = steps.last_mut().unwrap_or_else(|| panic!("line {line}: a block must start with a prompt"));
            step.output += &format!("{text}\n");
            continue;
        };
        let mut command = command.to_owned();
        while command.ends_with('\\') || command.contains("<<EOF") && !command.ends_with("\nEOF") {
            command += "\n";
            command += lines.next().unwrap_or_else(|| panic!("line {line}: the command is incomplete")).0;
        }
        steps.push(Step { line, user: user.to_owned(), host: host.to_owned(), command, output: String::new() });
    }
    steps
}

/// User, host and command.
fn prompt(line: &str) -> Option<(&str, &str, &str)> {
    let (prompt, command) = line.split_once(' ')?;
    let (user, host) = prompt.strip_suffix(['#', '$'])?.split_once('@')?;
    Some((user, host, command))
}

/// Whether the output has the lines that the page shows, in any order. Other lines need a `...` on the page.
pub fn matches(shown: &str, output: &str) -> bool {
    let mut rest = stable_lines(output);
    let (gaps, wanted): (Vec<_>, Vec<_>) = stable_lines(shown).into_iter().partition(|line| line == "...");
    let has_all = wanted.iter().all(|line| rest.iter().position(|l| l == line).map(|at| rest.remove(at)).is_some());
    has_all && (rest.is_empty() || !gaps.is_empty())
}

/// The non-empty lines without column widths and without values that differ between runs.
fn stable_lines(text: &str) -> Vec<String> {
    let stable = |line: &str| {
        let words = line.split_whitespace().filter(|word| !word.chars().all(|c| c == '-' || c == '+'));
        words.map(|word| if varies(word) { "*" } else { word }).collect::<Vec<_>>().join(" ")
    };
    text.lines().map(stable).filter(|line| !line.is_empty()).collect()
}

/// The join token in an output.
pub fn token_in(output: &str) -> Option<String> {
    output
        .split(|c: char| c.is_whitespace() || c == '"')
        .find(|word| JoinToken::parse(word).is_some())
        .map(str::to_owned)
}

/// The command as a reader runs it, who enters the token when `patroni join` asks for it.
pub fn with_token(command: &str, token: &str) -> String {
    let asks = command.trim_start_matches("sudo ").starts_with("patroni join ");
    if asks { format!("echo {token} | {command}") } else { command.replace("TOKEN", token) }
}

/// WAL positions, dates, times, tokens and system identifiers.
fn varies(word: &str) -> bool {
    let is_number = |part: &str, radix| !part.is_empty() && part.chars().all(|c| c.is_digit(radix));
    let has_three_numbers =
        |separator| word.split(separator).count() == 3 && word.split(separator).take(2).all(|p| is_number(p, 10));
    let identifier = word.trim_matches(['(', ')']);
    word.split_once('/').is_some_and(|(high, low)| is_number(high, 16) && is_number(low, 16))
        || has_three_numbers('-')
        || has_three_numbers(':')
        || token_in(word).is_some()
        || identifier.len() > 15 && is_number(identifier, 10)
}

#[apply(system_test)]
fn only_varying_values_are_ignored() {
    let shown = "+ Cluster: demo (7720344863714080685) --+\n| db1 | 10.0.0.1 | Leader | 1 | 0/4000050 |\n";
    let output = "+ Cluster: demo (7720344863714080999) -+---+\n| db1  | 10.0.0.1 | Leader |  1 | 0/30000A8 |\n";
    assert!(matches(shown, output));
    for (from, to) in [("Leader", "Replica"), (" 1 ", " 2 "), ("10.0.0.1", "10.0.0.2"), ("0/30000A8", "unknown")] {
        assert!(!matches(shown, &output.replace(from, to)), "{to}");
    }
    assert!(!matches("", "WARNING: something\n"));
    assert!(matches("...\ndone\n", "WARNING: something\ndone\n"));
    assert!(!matches("...\ndone\n", "failed\n"));
}
