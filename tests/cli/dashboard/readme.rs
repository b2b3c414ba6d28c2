//! The keys that the README tells a new user to press in the demo.

use portable_pty::CommandBuilder;

use crate::pty::Pty;

/// Returns the README's code spans that are a single character.
fn named_keys() -> Vec<&'static str> {
    let spans = include_str!("../../../README.md")
        .lines()
        .flat_map(|line| line.split('`').skip(1).step_by(2));
    spans.filter(|span| span.len() == 1).collect()
}

#[test]
fn every_key_in_the_readme_works_on_the_first_screen() {
    let keys = named_keys();
    assert!(!keys.is_empty());

    for key in keys {
        let home = tempfile::tempdir().unwrap();
        let mut command = CommandBuilder::new(env!("CARGO_BIN_EXE_pooldeck"));
        command.arg("demo");
        command.env("LANG", "C.UTF-8");
        for name in ["HOME", "XDG_CONFIG_HOME", "TMPDIR"] {
            command.env(name, home.path());
        }
        let mut demo = Pty::start(command);
        demo.until("PROD");

        demo.press(key);
        match key {
            "R" => demo.until("Resize batch"),
            "W" => demo.until("If r1 fails"),
            // The fix for the failed server depends on whether its BMC has answered yet.
            "F" => demo.wait_for("a fix to confirm", || {
                let screen = demo.screen().contents();
                screen.contains("r2-05") && screen.contains("to confirm")
            }),
            "l" => demo.until("kubelet[812]"),
            "A" => demo.until("Actions"),
            "q" => assert!(demo.ended().success()),
            _ => panic!("add what `{key}` shows to this test"),
        }
    }
}
