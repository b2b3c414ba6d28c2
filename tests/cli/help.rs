//! Help text and the generated command reference.

use std::{env, fs, path::Path};

use pooldeck::cli::{Cli, reference};
use pooldeck_commands::{TaskGroup, command_groups, flag_groups};

use super::support::{leaf_commands, run};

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

/// Asserts that `groups` lists each of `names` once and nothing else, unless the list is short.
fn assert_grouped(path: &str, mut names: Vec<&str>, groups: &[TaskGroup], max_ungrouped: usize) {
    if groups.is_empty() && names.len() <= max_ungrouped {
        return;
    }
    let mut grouped: Vec<_> = groups
        .iter()
        .flat_map(|(_, names)| *names)
        .copied()
        .collect();
    grouped.sort_unstable();
    names.sort_unstable();
    assert_eq!(grouped, names, "pooldeck {path}");
}

#[test]
fn every_command_of_a_long_list_is_in_one_group() {
    let root = Cli::command();
    let parents = root
        .get_subcommands()
        .map(|parent| (parent.get_name(), parent));
    for (path, parent) in parents.chain([("", &root)]) {
        let names = parent.get_subcommands().map(clap::Command::get_name);
        assert_grouped(path, names.collect(), command_groups(path), 10);
    }
}

#[test]
fn every_flag_of_a_long_list_is_in_one_group() {
    for (path, command) in leaf_commands(&Cli::command()) {
        let names = command
            .get_arguments()
            .filter(|flag| !flag.is_hide_set())
            .filter(|flag| {
                !matches!(
                    flag.get_help_heading(),
                    Some("Preview and confirmation" | "Output")
                )
            })
            .filter_map(clap::Arg::get_long);
        assert_grouped(&path, names.collect(), flag_groups(&path), 7);
    }
}

#[test]
fn help_lists_the_common_tasks_first() {
    for (path, parts) in [
        ("", ["Get started:", "Monitor:", "Administer:", "--help"]),
        ("pool", ["  create ", "  resize ", "Inspect:", "  destroy "]),
        ("pool create", ["Size:", "Network:", "Output:", "--help"]),
        ("pool set", ["Backups:", "Gates:", "Preview and", "--yes"]),
    ] {
        let help = parse(&format!("pooldeck help {path}")).unwrap_err();
        assert_eq!(help.exit_code(), 0, "{help}");

        let help = help.to_string();
        let positions = parts.map(|part| help.find(part).expect(part));
        assert!(positions.is_sorted(), "{help}");
        let by_flag = parse(&format!("pooldeck {path} --help")).unwrap_err();
        assert_eq!(help, by_flag.to_string());
    }
}

#[test]
fn version_is_also_a_command() {
    let dir = tempfile::tempdir().unwrap();
    let expected = format!("pooldeck {}\n", env!("CARGO_PKG_VERSION"));
    for line in ["version", "--version"] {
        assert_eq!(run(line, &[], dir.path()).stdout, expected);
    }
}

#[test]
fn aliases_mean_the_same_as_their_flags() {
    for line in [
        "pooldeck pool create web --cores 8 --plan-only",
        "pooldeck pool resize web --cores -8",
        "pooldeck pool set web --min-cores 8 --max-cores=16 --plan-only",
        "pooldeck vm create --cores 8",
        "pooldeck apply -f pools.yaml --plan-only",
    ] {
        let aliased = line.replace("cores", "cpu").replace("plan-only", "dry-run");
        let [expected, actual] = [line, &aliased].map(|line| format!("{:?}", parse(line).unwrap()));
        assert_eq!(actual, expected);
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
        ("help resize", "pool resize"),
        ("server enable s01", "inventory enable NAME"),
        ("start", "resume"),
        ("resume 8", "run resume 8"),
        ("--store x stop 8", "run cancel 8"),
        ("stop web", "pool shutdown web"),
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
fn unknown_flag_suggests_the_flag_with_that_meaning() {
    for (line, expected, misleading) in [
        ("pool resize web --server s01", "use `--add`", "--survive"),
        (
            "pool resize web --server=s01",
            "use `--remove`",
            "--survive",
        ),
        ("pool create web --add s01", "use `--server`", "--addon"),
        ("top --since 1h", "use `--range`", "--server"),
        ("run cancel 1 --dry-run", "has no dry run", "-- --dry-run"),
        ("pool create web --memroy 1GiB", "'--memory'", "-- --memroy"),
        ("pool show web --xyz", "unexpected argument", "-- --xyz"),
    ] {
        let error = parse(&format!("pooldeck {line}")).unwrap_err().to_string();
        assert!(
            error.contains(expected) && !error.contains(misleading),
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
        ("pool rezise web", "'resize'", true),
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
        "run `UPDATE_DOCS=1 cargo test --test cli reference`"
    );
}
