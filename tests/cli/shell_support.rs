//! Shell completions and man pages.

use std::{fs, process::Command};

use pooldeck::cli::Cli;

use super::support::{leaf_commands, run};

#[test]
fn bash_completes_subcommands_and_flags() {
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("completions");
    fs::write(&script, run("completions bash", &[], dir.path()).stdout).unwrap();
    let complete = |words: &str| {
        let call = r#". "$0"; COMP_WORDS=("$@"); COMP_CWORD=$(($# - 1))
            _pooldeck "$1" "${@: -1}" "${@: -2:1}"; echo "${COMPREPLY[*]}""#;
        let mut bash = Command::new("bash");
        let output = bash.args(["-c", call]).arg(&script).args(words.split(' '));
        String::from_utf8(output.output().unwrap().stdout).unwrap()
    };
    assert_eq!(complete("pooldeck pool resi"), "resize\n");
    assert_eq!(complete("pooldeck apply --plan-"), "--plan-only\n");
}

#[test]
fn every_command_has_a_man_page() {
    let dir = tempfile::tempdir().unwrap();
    assert_eq!(run("man pages", &[], dir.path()).code, 0);
    for (name, _) in leaf_commands(&Cli::command()) {
        let file = format!("pages/pooldeck-{}.1", name.replace(' ', "-"));
        let page = fs::read_to_string(dir.path().join(file)).unwrap();
        assert!(page.contains("Example:"), "{name}");
    }
    assert_eq!(run("man pages/pooldeck.1", &[], dir.path()).code, 1);
}
