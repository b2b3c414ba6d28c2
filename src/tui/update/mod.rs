//! Applies messages to the model and returns effects. Performs no I/O.

mod config;
mod cursor;
mod enable;
mod export;
mod filter;
mod form;
mod log;
mod menu;
mod navigation;
mod palette;
mod preview;
mod prompt;
mod refresh;
mod servers;
mod submit;
mod undo;

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

pub use self::{
    enable::open_if_new_fleet, export::pool, menu::chosen, refresh::apply_status, undo::done,
};
use super::{
    effect::Effect,
    keymap,
    keymap::{KeyContext, UiCommand},
    model::{Model, Screen},
    msg::Msg,
};
use crate::plan::Plan;

/// Applies a message and returns the effects to perform.
pub fn update(model: &mut Model, msg: Msg) -> Vec<Effect> {
    match msg {
        Msg::Time(now) => model.now = now,
        // Only quitting is allowed while the terminal is too small.
        Msg::Key(key) if model.rows == 0 => {
            let leaves = keymap::at(&model.keys, KeyContext::Pools, &key) == Some(UiCommand::Quit);
            if leaves {
                return perform(model, KeyContext::Pools, UiCommand::Quit);
            }
        }
        Msg::Paste(_) | Msg::Wheel(_) if model.rows == 0 => (),
        Msg::Key(key) => return press(model, &key),
        Msg::Paste(text) => paste(model, &text),
        Msg::Rows(rows) => model.rows = rows,
        Msg::Status(status) => {
            model.read_error = None;
            apply_status(model, status);
            if model.status.no_captain_since(model.now).is_none() {
                model.autostarted = None;
            }
            cursor::stay(model);
            form::arrived(model);
            menu::arrived(model);
            enable::arrived(model);
            let mut effects = submit::poll_result(model);
            effects.extend(preview::revalidate(model));
            effects.extend(navigation::follow(model));
            return effects;
        }
        Msg::StoreError(reason) => model.read_error = Some(reason),
        Msg::HeartbeatError(reason) => {
            if let (None, Some(reason)) = (&model.write_error, &reason) {
                model.notice = Some(reason.replace('\n', "  "));
            }
            model.write_error = reason;
        }
        Msg::Shown(all) => model.shown = all.then_some(model.now),
        Msg::AutostartFailed(reason) => {
            model.autostarted = None;
            model.notice = Some(reason.replace('\n', "  "));
        }
        Msg::Planned { ticket, plan } => planned(model, ticket, plan),
        Msg::Submitted(result) => return submit::asked(model, result),
        Msg::Withdrawn(result) => submit::withdrawn(model, result),
        Msg::StepOutput(run, step, lines) => log::arrived(model, run, step, lines),
        Msg::Wheel(rows) => return cursor::step(model, rows),
        Msg::ToolExited(Err(reason)) => model.notice = Some(reason.replace('\n', "  ")),
        Msg::ToolExited(Ok(())) => (),
        Msg::Copied(kept) => export::copied(model, kept),
        Msg::Config(loaded) => config::apply(model, *loaded),
        Msg::Composed(names, lines) => enable::composed(model, &names, lines),
        Msg::Written(lines) => enable::written(model, lines),
        Msg::Link { slow, dropped } => (model.slow, model.dropped) = (slow, dropped),
    }
    Vec::new()
}

/// Delivers a plan to the screen that requested it, even if that screen is covered.
fn planned(model: &mut Model, ticket: u64, plan: Result<Box<Plan>, String>) {
    let now = model.now;
    for screen in &mut model.stack {
        match screen {
            Screen::Form(it) if it.ticket == Some(ticket) => return form::planned(it, plan),
            Screen::Preview(it) if it.ticket == ticket => return preview::planned(it, now, plan),
            Screen::Preview(it) if it.check == Some(ticket) => {
                return preview::checked(it, now, plan);
            }
            _ => (),
        }
    }
}

fn press(model: &mut Model, key: &KeyEvent) -> Vec<Effect> {
    let depth = model.stack.len();
    let effects = answer(model, key);
    if model.stack.len() != depth {
        model.scrolls = None;
    }
    servers::catch_up(model);
    effects
}

fn answer(model: &mut Model, key: &KeyEvent) -> Vec<Effect> {
    model.notice = None;
    if let Some(done) = &mut model.done {
        done.notice_visible = false;
    }
    if let Some(effects) = form::type_key(model, key) {
        return effects;
    }
    // In a filter every letter is input, including the confirmation key.
    let ctrl = key.modifiers.contains(KeyModifiers::CONTROL);
    if model.is_typing() && matches!(key.code, KeyCode::Char(_)) && !ctrl {
        type_key(model, key);
        return Vec::new();
    }
    let place = model.place();
    // Backspace on the confirmation row returns to the last field instead of closing the prompt.
    if (place, key.code) == (KeyContext::Question, KeyCode::Backspace) {
        return cursor::step(model, -1);
    }
    match keymap::at(&model.keys, place, key) {
        Some(command) => perform(model, place, command),
        None if place.is_text() => {
            type_key(model, key);
            Vec::new()
        }
        // On screens without a filter, open the palette so the query is not interpreted as
        // commands.
        None if is_filter(model, key) && place.is_view() => {
            palette::open(model);
            Vec::new()
        }
        None => {
            model.notice = Some(no_such_key(model, place, key));
            Vec::new()
        }
    }
}

fn is_filter(model: &Model, key: &KeyEvent) -> bool {
    keymap::at(&model.keys, KeyContext::Servers, key) == Some(UiCommand::Filter)
}

fn no_such_key(model: &Model, place: KeyContext, key: &KeyEvent) -> String {
    let yes = |key: &KeyEvent| keymap::at(&model.keys, place, key) == Some(UiCommand::Confirm);
    if let KeyCode::Char(c) = key.code
        && yes(&KeyEvent::from(KeyCode::Char(c.to_ascii_uppercase())))
    {
        let word = model.keys.word(UiCommand::Confirm);
        return format!("{word} confirms, a capital letter");
    }
    let help = model.keys.word(UiCommand::Help);
    format!("no such key here: {help} shows the keys")
}

fn type_key(model: &mut Model, key: &KeyEvent) {
    if key.modifiers.contains(KeyModifiers::CONTROL) {
        return;
    }
    if model.is_typing() {
        return filter::type_key(model, key);
    }
    match model.screen() {
        Screen::Preview(_) => preview::type_key(model, key),
        Screen::Question(_) => prompt::type_key(model, key),
        Screen::Palette(_) => palette::type_key(model, key),
        _ => (),
    }
}

/// Executes a command in the given context.
pub fn perform(model: &mut Model, place: KeyContext, command: UiCommand) -> Vec<Effect> {
    match command {
        UiCommand::Confirm | UiCommand::Agree if !model.is_display_current() => {
            model.notice = Some("key ignored: the display was not up to date".to_owned());
        }
        UiCommand::Quit => return vec![Effect::Quit],
        UiCommand::Repaint => return vec![Effect::Repaint],
        UiCommand::Suspend => return vec![Effect::Suspend],
        UiCommand::Up => return cursor::step(model, -1),
        UiCommand::Down => return cursor::step(model, 1),
        UiCommand::PageUp => return cursor::step(model, -cursor::page(model)),
        UiCommand::PageDown => return cursor::step(model, cursor::page(model)),
        UiCommand::Top => return cursor::step(model, -isize::MAX),
        UiCommand::Bottom => return cursor::step(model, isize::MAX),
        UiCommand::Next => cursor::next(model, true),
        UiCommand::Previous => cursor::next(model, false),
        UiCommand::Back => return navigation::back(model),
        UiCommand::Close => return navigation::close(model),
        UiCommand::Open => return navigation::open(model),
        UiCommand::Resize => return menu::resize(model),
        UiCommand::Actions if place == KeyContext::Enable => {
            model.stack.push(Screen::SetupTasks(0));
        }
        UiCommand::Actions => return menu::open(model),
        UiCommand::Undo => return undo::open(model),
        // `Y` is accepted wherever `y` is.
        UiCommand::Agree | UiCommand::Confirm if place == KeyContext::Lines => {
            return enable::agree(model);
        }
        UiCommand::Confirm if place == KeyContext::Menu => return menu::agree(model),
        UiCommand::Agree => return menu::agree(model),
        UiCommand::Replan => return preview::again(model),
        UiCommand::Confirm if matches!(model.screen(), Screen::Question(_)) => {
            return prompt::confirm(model);
        }
        UiCommand::Confirm => return preview::confirm(model),
        UiCommand::Log => log::open(model),
        UiCommand::Help => model.stack.push(Screen::Help(place, 0)),
        UiCommand::ShowPools => return navigation::root(model, Screen::Pools),
        UiCommand::ShowServers => return navigation::root(model, Screen::Servers),
        UiCommand::ShowRuns => return navigation::root(model, Screen::Runs),
        UiCommand::ShowAlerts => return navigation::root(model, Screen::Alerts),
        UiCommand::ShowHistory => return navigation::root(model, Screen::History),
        UiCommand::Palette => palette::open(model),
        UiCommand::Copy => return export::copy(model),
        UiCommand::LaunchTool => return export::visit(model),
        UiCommand::Mouse => return export::mouse(model),
        UiCommand::Mark | UiCommand::More | UiCommand::Less | UiCommand::Suggest
            if matches!(model.screen(), Screen::Form(_)) =>
        {
            return form::perform(model, command);
        }
        UiCommand::More | UiCommand::Less | UiCommand::Suggest => (),
        UiCommand::Enable => enable::open(model),
        UiCommand::Lines => return enable::lines(model),
        UiCommand::Mark | UiCommand::MarkAll | UiCommand::ClearMarks
            if place == KeyContext::Enable =>
        {
            enable::tick(model, command);
        }
        UiCommand::Filter => filter::open(model),
        UiCommand::Match => return filter::seek(model, true),
        UiCommand::PreviousMatch => return filter::seek(model, false),
        UiCommand::Theme => config::next_theme(model),
        UiCommand::Blocked => return preview::cycle_drain_policy(model),
        UiCommand::Sort
        | UiCommand::Reverse
        | UiCommand::Hold
        | UiCommand::Group
        | UiCommand::MarkTo
        | UiCommand::Mark
        | UiCommand::MarkAll
        | UiCommand::ClearMarks
        | UiCommand::ClearHidden
        | UiCommand::ShowHidden => servers::perform(model, command),
    }
    Vec::new()
}

/// Pastes into a text field. Pasted text never counts as key presses or as a typed confirmation.
fn paste(model: &mut Model, text: &str) {
    if model.is_typing() {
        filter::type_text(model, text);
    } else if matches!(model.screen(), Screen::Palette(_)) {
        palette::type_text(model, text);
    } else if !prompt::paste(model, text) {
        model.notice = Some("paste is ignored outside text fields".to_owned());
    }
}
