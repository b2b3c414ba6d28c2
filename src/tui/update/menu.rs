//! Input handling for the action menu.

use std::collections::BTreeSet;

use super::{export, form, preview, prompt, submit};
use crate::{
    model::{PoolName, Role, ServerName},
    status::{AlertTarget, ServerRow},
    tui::{
        effect::Effect,
        form::{Form, FormFocus},
        keymap::UiCommand,
        menu::{Menu, MenuAction},
        model::{Model, Screen},
    },
};

/// Returns the marked servers, or the selected one if none are marked.
pub fn chosen(model: &Model) -> BTreeSet<ServerName> {
    match model.screen() {
        Screen::Server(name, _) => BTreeSet::from([name.clone()]),
        Screen::Servers if model.servers.marks.is_empty() => {
            model.servers.list.selected().cloned().into_iter().collect()
        }
        Screen::Servers => model.servers.marks.clone(),
        _ => BTreeSet::new(),
    }
}

/// Shows a notice and returns `true` if the filter hides marked servers, which blocks actions.
pub(super) fn hidden(model: &mut Model) -> bool {
    let blocked = matches!(model.screen(), Screen::Servers) && !model.hidden_marks().is_empty();
    if blocked {
        model.notice = Some(format!(
            "some marks are hidden by the filter: {} shows them, {} clears them",
            model.keys.word(UiCommand::ShowHidden),
            model.keys.word(UiCommand::ClearHidden)
        ));
    }
    blocked
}

/// Opens the dialog of the item with `label`, or selects the item if it needs confirmation. Opens
/// nothing if the item no longer exists.
pub fn open_at(model: &mut Model, label: &str) -> Vec<Effect> {
    let depth = model.stack.len();
    let effects = open(model);
    if let Some(Screen::Menu(menu)) = model.stack.last_mut() {
        if let Some(at) = menu.items.iter().position(|item| item.label == label) {
            menu.cursor = Some(at);
            if !matches!(menu.items[at].does, MenuAction::Ask(_)) {
                return choose(model);
            }
        } else {
            model.stack.truncate(depth);
            model.notice = Some(format!("`{label}` is not possible any more"));
        }
    }
    effects
}

pub fn open(model: &mut Model) -> Vec<Effect> {
    if hidden(model) {
        return Vec::new();
    }
    let menu = Menu::of(model);
    model.stack.push(Screen::Menu(Box::new(menu)));
    Vec::new()
}

/// Opens the resize dialog for the selection's pool.
pub fn resize(model: &mut Model) -> Vec<Effect> {
    if hidden(model) {
        return Vec::new();
    }
    if !matches!(model.screen(), Screen::Servers | Screen::Server(..)) {
        let Some(pool) = export::pool(model) else {
            model.notice = Some(no_pool(model));
            return Vec::new();
        };
        return form::open(model, Form::resize(&model.status, &pool));
    }
    let chosen = chosen(model);
    let status = std::sync::Arc::clone(&model.status);
    let rows: Vec<_> = chosen
        .iter()
        .filter_map(|name| status.server(name))
        .collect();
    let pools: BTreeSet<&PoolName> = rows.iter().filter_map(|row| row.pool.as_ref()).collect();
    let odd = rows
        .iter()
        .find(|row| row.pool.is_none() && !row.is_spare());
    if let Some(odd) = odd {
        model.notice = Some(format!("{} is unavailable: {}", odd.name, odd.state));
        return Vec::new();
    }
    match pools.into_iter().collect::<Vec<_>>()[..] {
        [] if rows.is_empty() => {
            model.notice = Some("select a server or mark some".to_owned());
            Vec::new()
        }
        [] => {
            let menu = Menu::choose_pool(&status, &chosen);
            model.stack.push(Screen::Menu(Box::new(menu)));
            Vec::new()
        }
        // The cursor only determines the pool and initial focus. Only marks add or remove servers.
        [pool] if !is_marked(model) => {
            let mut dialog = Form::resize(&status, pool);
            let worker = rows.iter().find(|row| dialog.workers.contains(&row.name));
            if let Some(row) = worker {
                dialog.cursor = FormFocus::Server(row.name.clone());
            }
            form::open(model, dialog)
        }
        [pool] => {
            let controls = |row: &&ServerRow| row.role == Some(Role::ControlPlane);
            if let Some(row) = rows.iter().copied().find(controls) {
                let name = &row.name;
                model.notice = Some(format!(
                    "{name} is a control plane: only workers can be removed"
                ));
                return Vec::new();
            }
            form::open(model, Form::resize(&status, pool).with(&chosen, &status))
        }
        _ => {
            model.notice = Some("marks of more than one pool: resize one at a time".to_owned());
            Vec::new()
        }
    }
}

fn is_marked(model: &Model) -> bool {
    matches!(model.screen(), Screen::Servers) && !model.servers.marks.is_empty()
}

fn no_pool(model: &Model) -> String {
    match model.target() {
        Some(AlertTarget::Server(name)) => format!("{name} is in no pool: nothing to resize"),
        Some(AlertTarget::Run(id)) => {
            format!("the pool of run {id} does not exist: nothing to resize")
        }
        Some(AlertTarget::Pool(name)) => {
            format!("{name} no longer exists: nothing to resize")
        }
        Some(AlertTarget::Fleet) => "no pool is selected: nothing to resize".to_owned(),
        None if model.status.pools.is_empty() => "there is no pool yet: `A` creates one".to_owned(),
        None => "nothing is selected: move to select".to_owned(),
    }
}

/// Rebuilds the open menu after a status update.
pub fn arrived(model: &mut Model) {
    if !matches!(model.screen(), Screen::Menu(menu) if menu.follows) {
        return;
    }
    let Some(Screen::Menu(old)) = model.stack.pop() else {
        return;
    };
    let (menu, gone) = old.renewed(Menu::of(model), model.now);
    model.stack.push(Screen::Menu(Box::new(menu)));
    if gone && let Some(item) = old.chosen() {
        model.notice = Some(format!("`{}` is not possible any more", item.label));
    }
}

/// Opens the selected item's dialog, or arms its command for confirmation.
pub fn choose(model: &mut Model) -> Vec<Effect> {
    let status = std::sync::Arc::clone(&model.status);
    let now = model.now;
    let Some(Screen::Menu(menu)) = model.stack.last_mut() else {
        return Vec::new();
    };
    if menu.ignores_input(now) {
        return Vec::new();
    }
    let Some(item) = menu.chosen().cloned() else {
        return Vec::new();
    };
    match item.does {
        MenuAction::Ask(_) => {
            menu.armed = true;
            // Restart the type-ahead guard.
            menu.changed = now;
            Vec::new()
        }
        MenuAction::Resize(pool, chosen) => {
            model.stack.pop();
            form::open(model, Form::resize(&status, &pool).with(&chosen, &status))
        }
        MenuAction::Create(chosen) => {
            model.stack.pop();
            form::open(model, Form::create(&status).with(&chosen, &status))
        }
        MenuAction::Preview(request) => {
            model.stack.pop();
            preview::open(model, *request)
        }
        MenuAction::Question(topic) => {
            model.stack.pop();
            prompt::open(model, topic)
        }
    }
}

/// Submits the armed item.
pub fn agree(model: &mut Model) -> Vec<Effect> {
    let Some(Screen::Menu(menu)) = model.stack.last() else {
        return Vec::new();
    };
    if menu.ignores_input(model.now) {
        return Vec::new();
    }
    let item = menu.chosen().cloned();
    let (Some(item), true) = (item, menu.armed) else {
        model.notice = Some("choose with Enter first".to_owned());
        return Vec::new();
    };
    let MenuAction::Ask(what) = item.does else {
        return Vec::new();
    };
    model.stack.pop();
    // Drop the explanation, which the menu already showed.
    let about = item.label.split(": ").next().unwrap_or_default();
    submit::ask(model, what, about)
}

/// Moves the cursor and disarms the menu.
pub fn step(menu: &mut Menu, by: isize) {
    menu.armed = false;
    let last = menu.items.len().saturating_sub(1);
    // If the selected item disappeared, start at the top rather than at its replacement.
    let to = menu
        .cursor
        .map_or(0, |at| at.saturating_add_signed(by).min(last));
    menu.cursor = Some(to);
}
