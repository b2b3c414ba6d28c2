//! Every command that a hint, a message or a script suggests must exist, and quote its values.

use pooldeck::cli::Cli;
use pooldeck_commands::find;
use pooldeck_model::SuggestedCommand;
use regex::Regex;

use super::rules::{Files, read};

/// Stands for an interpolated value, which only a test with real data can check.
const INTERPOLATED: &str = "@";

fn words(text: &str) -> Vec<String> {
    let interpolation = Regex::new(r"\{[^}]*\}|\$[A-Za-z_]+").unwrap();
    let text = interpolation.replace_all(text, INTERPOLATED);
    text.split_whitespace().map(str::to_owned).collect()
}

/// Returns the uses of `suggest!` that the registry cannot parse, and how many uses there are.
fn invalid_suggestions(files: &Files) -> (Vec<String>, usize) {
    let call = Regex::new(r#"suggest!\([ \n]*"([^"]*)"(?:,[ \n]*"([^"]*)")?"#).unwrap();
    let (mut violations, mut count) = (Vec::new(), 0);
    for (path, found) in files
        .iter()
        .filter(|(path, _)| *path != "src/model/src/hint.rs")
        .flat_map(|(path, text)| call.captures_iter(text).map(move |found| (path, found)))
    {
        count += 1;
        let check = || {
            let spec = find(&found[1]).ok_or("not in the registry")?;
            let values = spec.values(&words(found.get(2).map_or("", |text| text.as_str())))?;
            for field in spec.fields() {
                let mut literals = values.get(&field.id).into_iter().flatten().filter(|word| {
                    !word.contains(INTERPOLATED) && !SuggestedCommand::is_placeholder(word)
                });
                literals.try_for_each(|word| field.check(word))?;
            }
            Ok::<_, Box<dyn std::error::Error>>(())
        };
        violations.extend(
            check()
                .err()
                .map(|error| format!("{path}: {}: {error}", &found[0])),
        );
    }
    (violations, count)
}

/// Returns the quoted commands in `files` that name an unknown subcommand or option.
pub fn invalid_mentions(files: &Files) -> Vec<String> {
    let (mention, mut root) = (
        Regex::new(r#"(?:`|shell!\([ \n]*")pooldeck ([a-z][^`"\n]*)[`"]"#).unwrap(),
        Cli::command(),
    );
    root.build();
    let mut violations = Vec::new();
    for (path, found) in files
        .iter()
        .flat_map(|(path, text)| mention.captures_iter(text).map(move |found| (path, found)))
    {
        let mut command = &root;
        for word in words(found[1].trim_end_matches('\\')) {
            let is_known = match word.strip_prefix("--") {
                _ if word.contains(INTERPOLATED) => break,
                Some(option) => command
                    .get_arguments()
                    .any(|argument| argument.get_long() == option.split('=').next()),
                None if command.has_subcommands() => command
                    .find_subcommand(&word)
                    .map(|subcommand| command = subcommand)
                    .is_some(),
                None => true,
            };
            violations
                .extend((!is_known).then(|| format!("{path}: unknown `{word}` in {}", &found[0])));
        }
    }
    violations
}

/// Returns the commands between backticks that match `pattern`, outside comments and tests.
fn commands_matching(files: &Files, pattern: &str) -> Vec<String> {
    let pattern = Regex::new(pattern).unwrap();
    let mut violations = Vec::new();
    for (path, text) in files {
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
        for line in code.replace("\\\n", "").lines().map(str::trim) {
            let is_comment = line.starts_with("//") || line.starts_with('#');
            let quoted = line.split('`').skip(1).step_by(2);
            for command in quoted.filter(|command| !is_comment && pattern.is_match(command)) {
                violations.push(format!("{path}: `{command}` has an unquoted value"));
            }
        }
    }
    violations
}

#[test]
fn rust_builds_commands_with_the_shell_macro() {
    const INTERPOLATION: &str = r"^[a-z][a-z0-9-]* .*\{";
    let bad = r#"format!("node `{node}`: run `kubectl get nodes`, then `kubectl drain {node}`")"#;
    assert_eq!(
        commands_matching(&super::sample("src/a.rs", bad), INTERPOLATION),
        ["src/a.rs: `kubectl drain {node}` has an unquoted value"]
    );

    // The simulator imitates the output of servers.
    let mut sources = read("src", &["rs"]);
    sources.retain(|path, _| !path.starts_with("src/sim/") && !path.contains("/tests"));
    super::assert_none(&commands_matching(&sources, INTERPOLATION));
}

#[test]
fn scripts_build_commands_with_as_command() {
    // The captain's variables, which start with a capital P, are validated. A final backslash shows
    // that the command is between double quotes.
    const EXPANSION: &str = r"^[a-z][a-z0-9-]* .*\$\{?[^P{].*\\$";
    let bad = r#"say "run \`kubectl uncordon $POOLDECK_NODE\` or \`kubectl logs ${pod}\`""#;
    assert_eq!(
        commands_matching(&super::sample("a.sh", bad), EXPANSION).len(),
        1
    );

    super::assert_none(&commands_matching(
        &read("assets/steps", &["sh"]),
        EXPANSION,
    ));
}

#[test]
fn every_suggested_command_parses() {
    let bad = r#"suggest!("pool grow"); suggest!("pool reboot", "{name} --all"); suggest!("server power", "s1 up")"#;
    assert_eq!(
        invalid_suggestions(&super::sample("src/a.rs", bad)).0.len(),
        3
    );
    let (violations, count) = invalid_suggestions(&read("src", &["rs"]));
    super::assert_none(&violations);
    assert!(count > 100, "only {count} suggestions were found");
}

#[test]
fn every_quoted_command_exists() {
    let bad =
        "`pooldeck pool grow` `pooldeck pool list --all` `pooldeck server logs $NODE --follow`";
    assert_eq!(invalid_mentions(&super::sample("src/a.rs", bad)).len(), 2);
    super::assert_none(&invalid_mentions(&read("src", &["rs"])));
    super::assert_none(&invalid_mentions(&read("assets/steps", &["sh"])));
}
