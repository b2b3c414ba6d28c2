//! List filtering and log search.

use crossterm::event::{KeyCode, KeyEvent};

use super::{cursor, log, servers};
use crate::tui::{
    effect::Effect,
    keymap::{KeyContext, UiCommand},
    model::{Model, Screen},
};

/// `/`: letters are text from now on.
pub fn open(model: &mut Model) {
    model.typing = Some(model.place());
}

/// Enter: it stays as it was typed.
pub fn keep(model: &mut Model) {
    model.typing = None;
    if matches!(model.screen(), Screen::Log(..)) {
        log::seek(model, true);
    }
}

/// To the next match, or to the one before: in a log to the next line that holds it; a list shows nothing but matches.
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

/// Esc: all is shown again. False when it was.
pub fn drop_it(model: &mut Model) -> bool {
    let typed = model.is_typing();
    model.typing = None;
    let filtered = !model.filter().is_empty();
    if filtered {
        edit(model, String::clear);
    }
    typed || filtered
}

/// A key while it is typed.
pub fn type_key(model: &mut Model, key: &KeyEvent) {
    match key.code {
        KeyCode::Char(c) => edit(model, |text| text.push(c)),
        KeyCode::Backspace => edit(model, |text| {
            text.pop();
        }),
        _ => (),
    }
}

/// A paste while it is typed: its first line, as text.
pub fn type_text(model: &mut Model, text: &str) {
    let line = text.lines().next().unwrap_or_default();
    let plain = line.chars().filter(|c| !c.is_control());
    edit(model, |text| text.extend(plain));
}

/// The cursor stays on its row while that is shown, else goes to the first.
fn edit(model: &mut Model, change: impl FnOnce(&mut String)) {
    change(model.filter_mut());
    let (runs, problems, acts) = (model.run_rows(), model.problem_keys(), model.act_keys());
    match model.stack.last_mut() {
        Some(Screen::Servers) => servers::arrange(model, servers::ReorderCause::Person),
        Some(Screen::Offer) => {
            let wanted = model.filter_of(KeyContext::Offer).to_owned();
            model.offer.show(&wanted);
            let names = std::sync::Arc::clone(&model.offer.names);
            model.offer.list.refocus(&names);
        }
        Some(Screen::Runs) => model.runs.refocus(&runs),
        Some(Screen::Problems) => model.home.problems.refocus(&problems),
        Some(Screen::History) => model.history.refocus(&acts),
        Some(Screen::Help(_, scroll)) => *scroll = 0,
        _ => (),
    }
}
