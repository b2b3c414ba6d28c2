//! Custom themes and key maps.

use pooldeck_fixtures::fleet;
use pooldeck_tui::{
    Settings, Theme,
    config::{parse_keys, parse_theme},
};

use super::driver::Driver;

#[test]
fn custom_keys_replace_the_defaults_and_appear_in_hints() {
    let keys = parse_keys("{resize: Z, confirm: V}").unwrap();
    let mut ui = Driver::new(
        Settings {
            keys,
            ..Settings::default()
        },
        fleet::world(),
    );
    ui.press("jj R").shows("Z resize");
    ui.press("Z + Enter Y")
        .wrote_nothing()
        .shows("V apply")
        .press("V")
        .submitted();
}

#[test]
fn guide_examples_are_valid() {
    let guide = include_str!("../../../../docs/reference/dashboard.md");
    let block = |first: &str| {
        guide[guide.find(first).unwrap()..]
            .split("```")
            .next()
            .unwrap()
    };
    let theme = parse_theme(block("# theme.yaml"), Theme::PALETTE).unwrap();
    assert_ne!(theme, Theme::DARK);
    let keys = parse_keys(block("# keys.yaml")).unwrap();
    assert_ne!(keys, pooldeck_tui::keymap::KeyMap::default());
}
