//! Rules for the scripts, libraries and programs in `assets/steps`.

use std::{collections::BTreeSet, process::Command};

use pooldeck_planner::steps;
use regex::Regex;

use super::{
    assert_none,
    rules::{Files, read},
    sample,
};

pub const EXTENSIONS: [&str; 3] = ["awk", "gotmpl", "sh"];
const MAX_COLUMNS: usize = 120;

/// Uses that the text does not show, as `(TEXT, INCLUDE)`: `packages` builds the names of its
/// implementations, and `main` loads the sources for a step that overrides `needs_proxy`.
const INDIRECT_USES: [(&str, &str); 3] = [
    ("\npackages() {", "apt-lib"),
    ("\npackages() {", "dnf-lib"),
    ("\nneeds_proxy() { true; }", "sources-lib"),
];

#[test]
fn scripts_include_exactly_what_they_use() {
    let mut files = sample("a-lib.sh", "await() { :; }\nLIMIT=3");
    files.extend(sample("programs/b.awk", ""));
    files.extend(sample("lacks.sh", "if await; then awk \"$B_AWK\"; fi"));
    files.extend(sample("spare.sh", "# include: a-lib\nsay 'we await it'"));
    files.extend(sample("exact.sh", "# include: a-lib\nsay \"${LIMIT}\""));
    assert_eq!(
        wrong_includes(&files),
        [
            "lacks.sh: uses `a-lib` without including it",
            "lacks.sh: uses `b.awk` without including it",
            "spare.sh: includes `a-lib` without using it",
        ]
    );

    assert_none(&wrong_includes(&read("assets/steps", &EXTENSIONS)));
}

#[test]
fn script_lines_are_wrapped() {
    let too_long = sample("a.sh", &format!("\n{}", "x".repeat(MAX_COLUMNS + 1)));
    assert_eq!(long_lines(&too_long), ["a.sh:2: wrap this line"]);

    assert_none(&long_lines(&read("assets", &EXTENSIONS)));
}

/// By default, kubectl waits for finalizers, which anyone who can edit an object can add.
#[test]
fn deletions_do_not_wait_indefinitely() {
    let script =
        "k delete pod a\nk_write 'x' -n b delete pod a \\\n --wait=false\nip link delete a";
    assert_eq!(
        unbounded_deletions(&sample("a.sh", script)),
        ["a.sh: add --wait=false or --timeout to `k delete pod a`"]
    );

    assert_none(&unbounded_deletions(&read("assets/steps", &["sh"])));
}

#[test]
fn lab_tests_assemble_scripts_like_the_captain() {
    let mut render = Command::new("sh");
    render.args(["tests/scripts/real/render", "assets/steps", "prepare"]);
    let rendered = String::from_utf8(render.output().unwrap().stdout).unwrap();
    let parts = steps::parts(steps::source, "prepare").unwrap();
    let expected: String = parts.into_iter().map(|part| part.code).collect();
    assert!(
        rendered == expected,
        "tests/scripts/real/render is out of date"
    );
}

fn unbounded_deletions(files: &Files) -> Vec<String> {
    let deletion =
        Regex::new(r"(?:^|[ (])(?:k|k_[a-z]+|kubectl|on_objects) (?:[^|&;]* )?delete ").unwrap();
    let bounds = ["--wait=false", "--timeout=", "--raw"];
    let mut violations = Vec::new();
    for (path, text) in files {
        for line in text.replace("\\\n", "").lines().map(str::trim) {
            let is_bounded = bounds.iter().any(|bound| line.contains(bound));
            if !line.starts_with('#') && deletion.is_match(line) && !is_bounded {
                violations.push(format!("{path}: add --wait=false or --timeout to `{line}`"));
            }
        }
    }
    violations
}

fn long_lines(files: &Files) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, text) in files {
        let lines = text.lines().zip(1..);
        let long = lines.filter(|(line, _)| line.chars().count() > MAX_COLUMNS);
        violations.extend(long.map(|(_, number)| format!("{path}:{number}: wrap this line")));
    }
    violations
}

fn wrong_includes(files: &Files) -> Vec<String> {
    let includable: Vec<_> = files.iter().filter_map(as_include).collect();
    let mut violations = Vec::new();
    for (path, text) in files.iter().filter(|(path, _)| !path.contains("programs/")) {
        let mut external = &references(text) - &definitions(text);
        if path.ends_with("/lib.sh") {
            external.remove("load_sources");
        }
        let direct = (includable.iter()).filter(|(_, names)| !names.is_disjoint(&external));
        let indirect = INDIRECT_USES.iter().filter(|(sign, _)| text.contains(sign));
        let used: BTreeSet<_> = (direct.map(|(include, _)| *include))
            .chain(indirect.map(|(_, include)| *include))
            .collect();
        let included: BTreeSet<_> = steps::includes(text).collect();
        for name in &used - &included {
            violations.push(format!("{path}: uses `{name}` without including it"));
        }
        for name in &included - &used {
            violations.push(format!("{path}: includes `{name}` without using it"));
        }
    }
    violations
}

/// Returns the name by which a library or program is included, and what it defines.
fn as_include<'a>((path, text): (&'a String, &String)) -> Option<(&'a str, BTreeSet<String>)> {
    let file = path.rsplit('/').next()?;
    if path.contains("programs/") {
        let variable = file.replace(['-', '.'], "_").to_uppercase();
        return Some((file, BTreeSet::from([format!("${variable}")])));
    }
    let name = file.strip_suffix(".sh")?;
    name.ends_with("-lib").then(|| (name, definitions(text)))
}

fn is_name(character: char) -> bool {
    character.is_ascii_alphanumeric() || character == '_'
}

/// Returns the functions, and with a `$` the variables, that are defined at the start of a line.
fn definitions(text: &str) -> BTreeSet<String> {
    let definition = |line: &str| {
        let line = line.trim_start_matches("export ");
        let (name, rest) = line.split_at(line.find(|next| !is_name(next))?);
        (rest.starts_with("()").then(|| name.to_owned()))
            .or_else(|| rest.starts_with('=').then(|| format!("${name}")))
    };
    text.lines().filter_map(definition).collect()
}

/// Returns the variables, with a `$`, and the words that may be function calls. A word without an
/// underscore could be English, so it counts only where a command can start.
fn references(text: &str) -> BTreeSet<String> {
    let mut names = BTreeSet::new();
    for line in (text.lines()).filter(|line| !line.trim_start().starts_with('#')) {
        let mut start = 0;
        for word in line.split(|next| !is_name(next)) {
            let start_of_word = start + line[start..].find(word).unwrap();
            start = start_of_word + word.len();
            let (before, after) = (&line[..start_of_word], &line[start..]);
            if before.ends_with('$') || before.ends_with("${") {
                names.insert(format!("${word}"));
            } else if !before.ends_with(['.', '/', '-'])
                && !after.starts_with(['=', '/', '-'])
                && (word.contains('_') || can_start_command(before))
            {
                names.insert(word.to_owned());
            }
        }
    }
    names
}

fn can_start_command(before: &str) -> bool {
    let keywords = ["do", "else", "if", "then", "until", "while"];
    before.split_whitespace().last().is_none_or(|previous| {
        previous.ends_with([';', '|', '&', '(', ')', '{', '!']) || keywords.contains(&previous)
    })
}
