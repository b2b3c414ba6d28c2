//! Help text and the generated command reference.

use std::{env, fs, path::Path};

use pooldeck::cli::{Cli, reference};

use super::support::leaf_commands;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(shlex::split(line).unwrap())
}

#[test]
fn every_command_and_flag_has_help() {
    fn walk(command: &clap::Command) {
        assert!(command.get_about().is_some(), "{}", command.get_name());
        for arg in command.get_arguments() {
            let has_help = arg.get_help().is_some();
            assert!(has_help, "{}: {}", command.get_name(), arg.get_id());
        }
        command.get_subcommands().for_each(walk);
    }
    let cli = Cli::command();
    walk(&cli);
    cli.debug_assert();
}

#[test]
fn every_command_has_an_example_that_parses() {
    for (name, command) in leaf_commands(&Cli::command()) {
        let help = command.get_after_help().expect(&name).to_string();
        let example = help.lines().last().unwrap().trim();
        assert!(
            example.starts_with(&format!("pooldeck {name}")),
            "{example}"
        );
        parse(example).expect(example);
    }
}

#[test]
fn flags_are_rejected_where_they_have_no_effect() {
    for line in [
        "pool list --yes",
        "pool list --theme dark",
        "--ascii pool list",
        "pool kubeconfig web --yes",
        "-o json schema",
        "-o json",
        "run cancel 1 --plan-only",
        "inventory enable s01 -o json",
    ] {
        assert!(parse(&format!("pooldeck {line}")).is_err(), "{line}");
    }
}

#[test]
fn unknown_verb_suggests_its_synonym() {
    for (line, suggestion) in [
        ("pool delete web", "pool destroy"),
        ("--store x vm destroy vm-01", "vm delete"),
        ("server describe s01", "server show"),
        ("resize web", "pool resize"),
        ("shutdown", "pool shutdown NAME"),
        ("pool patch web", "pool reboot POOL --update-os --if-needed"),
        ("pool update web", "pool upgrade POOL --list"),
    ] {
        let error = parse(&format!("pooldeck {line}")).unwrap_err().to_string();
        assert!(
            error.contains(&format!("use `pooldeck {suggestion}`")),
            "{error}"
        );
    }
}

#[test]
fn only_a_typo_suggests_a_similar_command() {
    for (line, similar, is_suggested) in [
        ("resize web", "resume", false),
        ("reset", "resume", false),
        ("shutdown", "'stop'", false),
        ("pool describ web", "destroy", false),
        ("pool lsit", "'list'", true),
    ] {
        let error = parse(&format!("pooldeck {line}")).unwrap_err().to_string();
        assert_eq!(error.contains(similar), is_suggested, "{error}");
    }
}

#[test]
fn output_flag_may_precede_the_command() {
    let is_json = |line: &str| parse(line).unwrap().flags.json;
    assert!(is_json(
        "pooldeck --inventory inventory -o json inventory check"
    ));
    assert!(!is_json("pooldeck -o json pool list -o table"));
    assert!(!is_json("pooldeck pool list"));
}

#[test]
fn last_wait_flag_wins() {
    let wait = |flags| {
        parse(&format!("pooldeck pool destroy web {flags}"))
            .unwrap()
            .flags
            .wait
    };
    assert_eq!(wait(""), None);
    assert_eq!(wait("--no-wait --wait"), Some(true));
    assert_eq!(wait("--wait --no-wait"), Some(false));
}

#[test]
fn reference_is_up_to_date() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/reference/cli.md");
    if env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, reference()).unwrap();
    }
    assert!(
        fs::read_to_string(path).unwrap() == reference(),
        "run `UPDATE_DOCS=1 cargo test --test ui reference`"
    );
}
