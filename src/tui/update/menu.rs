//! Input handling for the action menu.

use std::collections::BTreeSet;

use super::{export, form, preview, prompt, submit};
use crate::{
    model::{PoolName, Role, ServerName},
    status::{ProblemTarget, ServerRow},
    tui::{
        effect::Effect,
        form::{Form, FormFocus},
        keymap::UiCommand,
        menu::{Menu, MenuAction},
        model::{Model, Screen},
    },
};

/// The servers that an action is about: the marked ones, else the one under the cursor.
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

/// What nobody sees is not acted on.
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

/// Opens what the item with this label leads to: its dialog or its preview, or the menu at an item that wants its `y`. Another one
/// would do another thing, so without it nothing opens.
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

/// `A`: opens the menu.
pub fn open(model: &mut Model) -> Vec<Effect> {
    if hidden(model) {
        return Vec::new();
    }
    let menu = Menu::of(model);
    model.stack.push(Screen::Menu(Box::new(menu)));
    Vec::new()
}

/// `R`: opens the resize dialog of the pool that is meant: that of the problem or the run under the cursor, too.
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
            let menu = Menu::where_to(&status, &chosen);
            model.stack.push(Screen::Menu(Box::new(menu)));
            Vec::new()
        }
        // One server that is looked at says which pool, and where the dialog begins; marks in sight say which servers come and go.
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

/// Servers were chosen by marks, and those are in sight.
fn is_marked(model: &Model) -> bool {
    matches!(model.screen(), Screen::Servers) && !model.servers.marks.is_empty()
}

/// Why there is no pool to resize.
fn no_pool(model: &Model) -> String {
    match model.target() {
        Some(ProblemTarget::Server(name)) => format!("{name} is in no pool: nothing to resize"),
        Some(ProblemTarget::Run(id)) => {
            format!("the pool of run {id} is not there: nothing to resize")
        }
        Some(ProblemTarget::Pool(name)) => {
            format!("{name} is not there any more: nothing to resize")
        }
        Some(ProblemTarget::Fleet) => "no pool is selected: nothing to resize".to_owned(),
        None if model.status.pools.is_empty() => "there is no pool yet: `A` makes one".to_owned(),
        None => "nothing is selected: move to select".to_owned(),
    }
}

/// A new reading: what the menu offers is what can be done now.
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

/// Enter: opens a dialog at once; what would change something waits for `y`.
pub fn choose(model: &mut Model) -> Vec<Effect> {
    let status = std::sync::Arc::clone(&model.status);
    let now = model.now;
    let Some(Screen::Menu(menu)) = model.stack.last_mut() else {
        return Vec::new();
    };
    if menu.is_deaf(now) {
        return Vec::new();
    }
    let Some(item) = menu.chosen().cloned() else {
        return Vec::new();
    };
    match item.does {
        MenuAction::Ask(_) => {
            menu.armed = true;
            // The `y` answers what was seen, not what was typed ahead.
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

/// `y`: only what was chosen with Enter before.
pub fn agree(model: &mut Model) -> Vec<Effect> {
    let Some(Screen::Menu(menu)) = model.stack.last() else {
        return Vec::new();
    };
    if menu.is_deaf(model.now) {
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
    // What comes of it was said in the menu.
    let about = item.label.split(": ").next().unwrap_or_default();
    submit::ask(model, what, about)
}

/// Moves in the menu; what was chosen is not chosen any more.
pub fn step(menu: &mut Menu, by: isize) {
    menu.armed = false;
    let last = menu.items.len().saturating_sub(1);
    // From what is gone the first move goes to the top: no row slides under a hand.
    let to = menu
        .cursor
        .map_or(0, |at| at.saturating_add_signed(by).min(last));
    menu.cursor = Some(to);
}
