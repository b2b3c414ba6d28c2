//! List filtering and log search.

use crossterm::event::{KeyCode, KeyEvent};

use super::{cursor, log, servers};
use crate::tui::{
    effect::Effect,
    keymap::{KeyContext, UiCommand},
    model::{Model, Screen},
};

pub fn open(model: &mut Model) {
    model.typing = Some(model.place());
}

/// Stops editing and keeps the filter.
pub fn keep(model: &mut Model) {
    model.typing = None;
    if matches!(model.screen(), Screen::Log(..)) {
        log::seek(model, true);
    }
}

/// Moves to the next or previous match.
pub fn seek(model: &mut Model, forward: bool) -> Vec<Effect> {
    if model.filter().is_empty() {
        let filter = model.keys.word(UiCommand::Filter);
        model.notice = Some(format!("{filter} starts a search"));
        return Vec::new();
    }
    if matches!(model.screen(), Screen::Log(..)) {
        log::seek(model, forward);
        return Vec::new();
    }
    cursor::step(model, if forward { 1 } else { -1 })
}

/// Clears the filter. Returns `false` if none was set or being edited.
pub fn clear(model: &mut Model) -> bool {
    let typed = model.is_typing();
    model.typing = None;
    let filtered = !model.filter().is_empty();
    if filtered {
        edit(model, String::clear);
    }
    typed || filtered
}

pub fn type_key(model: &mut Model, key: &KeyEvent) {
    match key.code {
        KeyCode::Char(c) => edit(model, |text| text.push(c)),
        KeyCode::Backspace => edit(model, |text| {
            text.pop();
        }),
        _ => (),
    }
}

/// Appends the first line of pasted text.
pub fn type_text(model: &mut Model, text: &str) {
    let line = text.lines().next().unwrap_or_default();
    let plain = line.chars().filter(|c| !c.is_control());
    edit(model, |text| text.extend(plain));
}

/// Edits the filter, keeping the selection if it still matches.
fn edit(model: &mut Model, change: impl FnOnce(&mut String)) {
    change(model.filter_mut());
    let (runs, alerts, history_entries) =
        (model.run_rows(), model.alert_keys(), model.history_keys());
    match model.stack.last_mut() {
        Some(Screen::Servers) => servers::arrange(model, servers::ReorderCause::UserAction),
        Some(Screen::Enable) => {
            let wanted = model.filter_of(KeyContext::Enable).to_owned();
            model.offer.show(&wanted);
            let names = std::sync::Arc::clone(&model.offer.names);
            model.offer.list.refocus(&names);
        }
        Some(Screen::Runs) => model.runs.refocus(&runs),
        Some(Screen::Alerts) => model.home.alerts.refocus(&alerts),
        Some(Screen::History) => model.history.refocus(&history_entries),
        Some(Screen::Help(_, scroll)) => *scroll = 0,
        _ => (),
    }
}
