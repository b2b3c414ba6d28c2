//! Custom themes and key maps.

use std::fs;

use pooldeck::tui::{
    Msg, Theme,
    config::{UserConfig, parse_keys, parse_theme},
};

use super::{driver::Driver, pty, pty::Pty, screens};

fn with_keys(keymap: &str) -> Driver {
    let mut driver = Driver::new();
    let keys = parse_keys(keymap).unwrap();
    driver.say(Msg::Config(Box::new(UserConfig {
        keys,
        theme: Theme::PALETTE,
        errors: Vec::new(),
    })));
    driver
}

#[test]
fn custom_keys_work_and_appear_in_prompts() {
    let mut driver = with_keys(
        "resize: Z\nactions: M\nconfirm: W\nagree: j\ndown: down\nhelp: F1\nplan again: p\n",
    );
    driver.press("Down Down R");
    assert!(
        driver
            .text()
            .contains("no such key here: F1 shows the keys"),
        "{}",
        driver.text()
    );
    driver.press("Z");
    assert!(driver.text().contains("Resize web"), "{}", driver.text());
    driver.press("1 1 2 Enter");
    assert!(driver.text().contains("p plan again"), "{}", driver.text());
    driver.press("Y");
    assert!(driver.asked.is_empty(), "the default key still confirms");
    assert!(driver.text().contains("W confirms"), "{}", driver.text());
    driver.press("W");
    assert_eq!(driver.asked.len(), 1);

    let mut driver = with_keys("agree: J\nactions: M\n");
    driver.press("3 Enter M Enter y");
    assert!(driver.asked.is_empty());
    assert!(driver.text().contains("J applies it"), "{}", driver.text());
    driver.press("J");
    assert_eq!(driver.asked.len(), 1);
}

#[test]
fn guide_examples_are_valid() {
    let guide = include_str!("../../../docs/guides/dashboard.md");
    let block = |first: &str| {
        guide[guide.find(first).unwrap()..]
            .split("```")
            .next()
            .unwrap()
    };
    let theme = parse_theme(block("# theme.yaml"), Theme::PALETTE).unwrap();
    assert_ne!(theme, Theme::DARK);
    let keys = parse_keys(block("# keys.yaml")).unwrap();
    assert_ne!(keys, pooldeck::tui::keymap::KeyMap::default());
}

#[test]
fn invalid_file_is_reported_and_valid_file_is_applied() {
    let home = tempfile::tempdir().unwrap();
    let dir = home.path().join("pooldeck");
    fs::create_dir(&dir).unwrap();
    fs::write(dir.join("theme.yaml"), "focus: gren\n").unwrap();
    fs::write(dir.join("keys.yaml"), "servers: x\n").unwrap();
    let mut command = pty::dashboard("default");
    command.env("XDG_CONFIG_HOME", home.path());
    let mut pty = Pty::start(command);
    pty.until("theme.yaml: focus: unknown style `gren`   ? for details");
    pty.press("x");
    pty.until("ZONE");
    pty.press("?G");
    pty.until("hint: did you mean `green`?");
}

#[test]
fn themes_render_same_text() {
    for (name, theme) in Theme::NAMED {
        let mut driver = Driver::new();
        let text = driver.text();
        driver.model.appearance.theme = theme;
        assert_eq!(driver.text(), text, "{name}");
        screens::cursor_differs(&driver);
    }
}
