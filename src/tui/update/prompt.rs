//! Input handling for prompts.

use crossterm::event::{KeyCode, KeyEvent};

use super::{preview, submit};
use crate::tui::{
    effect::Effect,
    keymap::UiCommand,
    model::{Model, Screen},
    prompt::{Prompt, PromptFieldKind, PromptResult, PromptTopic},
};

pub fn open(model: &mut Model, topic: PromptTopic) -> Vec<Effect> {
    let question = Prompt::new(topic, &model.status, model.now);
    model.stack.push(Screen::Question(Box::new(question)));
    Vec::new()
}

/// Returns the unsubmitted prompt once the type-ahead guard has expired.
fn ready_prompt(model: &mut Model) -> Option<&mut Prompt> {
    let now = model.now;
    editable_prompt(model).filter(|it| !it.ignores_input(now))
}

/// Returns the unsubmitted prompt. Text bypasses the type-ahead guard, which could otherwise turn
/// `12h` into `2h`.
fn editable_prompt(model: &mut Model) -> Option<&mut Prompt> {
    match model.stack.last_mut() {
        Some(Screen::Question(it)) if !it.asked => Some(it),
        _ => None,
    }
}

pub fn type_key(model: &mut Model, key: &KeyEvent) {
    let Some(question) = editable_prompt(model) else {
        return;
    };
    let at = question.focus;
    let Some(field) = question.fields.get_mut(at) else {
        return;
    };
    match key.code {
        KeyCode::Char(c) => field.push(c.encode_utf8(&mut [0; 4])),
        KeyCode::Backspace => drop(field.text.pop()),
        _ => (),
    }
}

/// Pastes into the focused field unless it is a typed confirmation. Returns whether it did.
pub fn paste(model: &mut Model, text: &str) -> bool {
    let Some(question) = ready_prompt(model) else {
        return false;
    };
    let at = question.focus;
    match question.fields.get_mut(at) {
        Some(field) if !matches!(field.kind, PromptFieldKind::Name(_)) => {
            field.push(text);
            true
        }
        _ => false,
    }
}

pub fn step(model: &mut Model, by: isize) {
    let now = model.now;
    if let Some(question) = ready_prompt(model) {
        question.go(question.focus.saturating_add_signed(by), now);
    }
}

/// Cycles the focus through the fields and the confirmation row.
pub fn next(model: &mut Model, forward: bool) {
    let now = model.now;
    if let Some(question) = ready_prompt(model) {
        let stops = question.fields.len() + 1;
        let by = if forward { 1 } else { stops - 1 };
        question.go((question.focus + by) % stops, now);
    }
}

/// Advances the focus. On the last row, opens the preview or cancels an empty prompt. Never
/// confirms.
pub fn enter(model: &mut Model) -> Vec<Effect> {
    let Some(question) = ready_prompt(model) else {
        return Vec::new();
    };
    let at_end = question.field().is_none();
    match (at_end, question.leads_to_preview()) {
        (true, true) => end(model),
        (true, false) if question.has_input() => {
            let yes = model.keys.word(UiCommand::Confirm);
            model.notice = Some(format!("{yes} confirms, Esc discards"));
            Vec::new()
        }
        (true, false) => super::navigation::back(model),
        (false, _) => {
            step(model, 1);
            Vec::new()
        }
    }
}

pub fn confirm(model: &mut Model) -> Vec<Effect> {
    if ready_prompt(model).is_some_and(|question| question.field().is_none()) {
        return end(model);
    }
    if editable_prompt(model).is_some() {
        let yes = model.keys.word(UiCommand::Confirm);
        model.notice = Some(format!("review the dialog, then press {yes} again"));
    }
    Vec::new()
}

/// Submits the command or opens the preview. Focuses the first invalid field if there is one.
fn end(model: &mut Model) -> Vec<Effect> {
    let (now, zone) = (model.now, model.zone.clone());
    let Some(question) = ready_prompt(model) else {
        return Vec::new();
    };
    let what = match question.end(now, &zone) {
        Ok(PromptResult::Ask(what)) => what,
        Ok(PromptResult::Preview(request)) => return preview::open(model, *request),
        Err(wrong) => {
            for field in &mut question.fields {
                field.left = true;
            }
            question.go(wrong, now);
            model.notice = Some("correct the invalid field first".to_owned());
            return Vec::new();
        }
    };
    let about = question.title.clone();
    let effects = submit::ask(model, what, &about);
    if let Some(Screen::Question(question)) = model.stack.last_mut() {
        question.asked = !effects.is_empty();
        question.refused.clear();
    }
    effects
}
