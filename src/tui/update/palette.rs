//! Input handling for the command palette.

use crossterm::event::{KeyCode, KeyEvent};

use super::{menu, navigation, preview};
use crate::{
    plan::{Destroy, Request},
    tui::{
        effect::Effect,
        model::{Model, Screen},
        palette::{Palette, PaletteTarget},
    },
};

pub fn open(model: &mut Model) {
    let palette = Palette::on(model);
    model.stack.push(Screen::Palette(Box::new(palette)));
}

pub fn type_key(model: &mut Model, key: &KeyEvent) {
    edit(model, |typed| match key.code {
        KeyCode::Char(c) => typed.push(c),
        KeyCode::Backspace => drop(typed.pop()),
        _ => (),
    });
}

/// Appends the first line of pasted text.
pub fn type_text(model: &mut Model, text: &str) {
    let line = text.lines().next().unwrap_or_default();
    edit(model, |typed| {
        typed.extend(line.chars().filter(|c| !c.is_control()));
    });
}

/// Completes the query to the selected label.
pub fn complete(model: &mut Model) {
    edit_with(model, |palette| {
        if let Some(label) = palette.chosen().map(|it| it.label.clone()) {
            palette.typed = label;
        }
    });
}

fn edit(model: &mut Model, change: impl FnOnce(&mut String)) {
    edit_with(model, |palette| change(&mut palette.typed));
}

fn edit_with(model: &mut Model, change: impl FnOnce(&mut Palette)) {
    if let Some(Screen::Palette(palette)) = model.stack.last_mut() {
        change(palette);
        palette.search(&model.status);
    }
}

pub fn step(palette: &mut Palette, by: isize) {
    let last = palette.found.len().saturating_sub(1);
    palette.cursor = palette.cursor.saturating_add_signed(by).min(last);
}

/// Executes the selected suggestion. The usual confirmations still apply.
pub fn perform(model: &mut Model) -> Vec<Effect> {
    let Some(Screen::Palette(palette)) = model.stack.last() else {
        return Vec::new();
    };
    let Some(chosen) = palette.chosen().cloned() else {
        model.notice = Some(format!("no match for `{}`", palette.typed));
        return Vec::new();
    };
    let below = palette.below;
    model.stack.pop();
    match chosen.leads {
        PaletteTarget::Command(command) => super::perform(model, below, command),
        PaletteTarget::Item(label) => menu::open_at(model, &label),
        PaletteTarget::Pool(name) => {
            navigation::show_pool(model, name);
            Vec::new()
        }
        PaletteTarget::End(pool) => {
            let request = Destroy {
                pool,
                without_drain: false,
            };
            preview::open(model, Request::Destroy(request))
        }
        PaletteTarget::Server(name) => {
            model.stack.push(Screen::Server(name, 0));
            Vec::new()
        }
        PaletteTarget::Of(name, label) => {
            model.stack.push(Screen::Server(name, 0));
            menu::open_at(model, &label)
        }
        PaletteTarget::Run(id) => navigation::show_run(model, id),
    }
}
