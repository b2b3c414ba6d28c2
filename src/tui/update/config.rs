//! Applies the user configuration and switches themes.

use crate::tui::{config::UserConfig, keymap::UiCommand, model::Model, ui::Theme};

/// What a person likes counts from now on; what is wrong with it is said, and what was stays.
pub fn liked(model: &mut Model, taste: UserConfig) {
    model.notice = match taste.errors.as_slice() {
        [] => Some("your theme and keys were read".to_owned()),
        [first, ..] => {
            let what = first.lines().next().unwrap_or_default();
            Some(format!(
                "{what}   {} says more",
                model.keys.word(UiCommand::Help)
            ))
        }
    };
    model.appearance = taste.appearance.unwrap_or(model.appearance);
    model.mistakes = taste.errors;
    if let Some(keys) = taste.keys {
        model.keys = keys;
    }
}

/// `t`: the next set of colours, for as long as this deck is open.
pub fn next_theme(model: &mut Model) {
    let now = model.appearance.theme;
    let at = Theme::NAMED.iter().position(|(_, theme)| *theme == now);
    let (name, theme) = Theme::NAMED[at.map_or(0, |at| at + 1) % Theme::NAMED.len()];
    model.appearance.theme = theme;
    model.notice = Some(format!("colours: {name}; `--theme {name}` keeps them"));
}
