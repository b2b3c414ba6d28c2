//! Applies the user configuration and switches themes.

use crate::tui::{config::UserConfig, keymap::UiCommand, model::Model, ui::Theme};

/// Applies the configuration. Errors appear in the footer, and in full on the help screen.
pub fn apply(model: &mut Model, config: UserConfig) {
    model.appearance.theme = config.theme;
    model.keys = config.keys;
    if let Some(error) = config.errors.first() {
        let help = model.keys.word(UiCommand::Help);
        model.notice = Some(format!("{}   {help} for details", error.message));
    }
    model.config_errors = config.errors;
}

/// Switches to the next built-in theme for this session.
pub fn next_theme(model: &mut Model) {
    let now = model.appearance.theme;
    let at = Theme::NAMED.iter().position(|(_, theme)| *theme == now);
    let (name, theme) = Theme::NAMED[at.map_or(0, |at| at + 1) % Theme::NAMED.len()];
    model.appearance.theme = theme;
    model.notice = Some(format!("colours: {name}; `--theme {name}` keeps them"));
}
