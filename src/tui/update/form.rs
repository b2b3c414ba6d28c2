//! Input handling for the create and resize dialog.

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};

use super::{navigation, preview};
use crate::{
    model::{Capacity, ServerName},
    plan::{CONTROL_PLANES, Plan},
    tui::{
        effect::Effect,
        form::{Form, FormFocus, PlanAttempt},
        keymap::UiCommand,
        model::{Model, Screen},
    },
};

fn form(model: &mut Model) -> Option<&mut Form> {
    match model.stack.last_mut() {
        Some(Screen::Form(form)) => Some(form),
        _ => None,
    }
}

/// Refreshes the rows and deselects unavailable servers. Resets the dialog if the pool's workers
/// changed, since the input was based on the old size.
pub fn arrived(model: &mut Model) {
    let status = std::sync::Arc::clone(&model.status);
    let Some(it) = form(model) else { return };
    if let Some(pool) = it.pool.clone() {
        let fresh = Form::resize(&status, &pool);
        if fresh.workers != it.workers {
            *it = fresh;
            model.notice = Some(format!("{pool} has changed: review it and try again"));
            return;
        }
    }
    it.order(&status);
    let there = |name: &ServerName| it.rows.contains(name);
    let gone: Vec<ServerName> = it.ticked.iter().filter(|it| !there(it)).cloned().collect();
    for name in &gone {
        it.ticked.remove(name);
    }
    if !gone.is_empty() {
        let names: Vec<&str> = gone.iter().map(ServerName::as_str).collect();
        model.notice = Some(format!(
            "deselected, no longer available: {}",
            names.join(" ")
        ));
    }
}

pub fn open(model: &mut Model, form: Form) -> Vec<Effect> {
    model.stack.push(Screen::Form(Box::new(form)));
    Vec::new()
}

/// Moves between fields and servers.
pub fn step(form: &mut Form, by: isize) {
    let focus_targets = form.focus_targets();
    let at = focus_targets
        .iter()
        .position(|spot| *spot == form.cursor)
        .unwrap_or(0);
    let to = at.saturating_add_signed(by).min(focus_targets.len() - 1);
    form.cursor = focus_targets[to].clone();
}

/// Cycles the focus through the fields and the server list.
pub fn next(form: &mut Form, forward: bool) {
    let first = form.rows.first().cloned().map(FormFocus::Server);
    let ring: Vec<FormFocus> = form.fields().into_iter().chain(first).collect();
    let at = match &form.cursor {
        FormFocus::Server(_) => ring.len() - 1,
        spot => ring.iter().position(|it| it == spot).unwrap_or(0),
    };
    let step = if forward { 1 } else { ring.len() - 1 };
    form.cursor = ring[(at + step) % ring.len()].clone();
}

/// Handles text input. Returns `None` if the key was not consumed.
pub fn type_key(model: &mut Model, key: &KeyEvent) -> Option<Vec<Effect>> {
    let form = form(model)?;
    // Let shortcuts such as Ctrl-C through.
    if key.modifiers.contains(KeyModifiers::CONTROL) {
        return None;
    }
    if let (FormFocus::ControlPlanes, KeyCode::Char(c)) = (&form.cursor, key.code) {
        let wanted = c.to_digit(10).and_then(|digit| u8::try_from(digit).ok())?;
        if CONTROL_PLANES.contains(&wanted) {
            form.control_planes = wanted;
        }
        return Some(question(model));
    }
    // A digit typed in the server list starts a new CPU count.
    if let (FormFocus::Server(_), KeyCode::Char('0'..='9')) = (&form.cursor, key.code) {
        form.cursor = FormFocus::Cores;
        form.cores.clear();
    }
    let numbers = matches!(form.cursor, FormFocus::Cores | FormFocus::Memory);
    let text = match form.cursor {
        FormFocus::Name => &mut form.name,
        FormFocus::Cores => &mut form.cores,
        FormFocus::Memory => &mut form.memory,
        // Consume a stray Backspace, which would close the dialog and lose the selection.
        FormFocus::ControlPlanes | FormFocus::Server(_) => {
            return (key.code == KeyCode::Backspace).then(Vec::new);
        }
    };
    match key.code {
        // More than six digits is certainly a typo.
        KeyCode::Char(c) if numbers && c.is_ascii_digit() && text.len() < 6 => text.push(c),
        KeyCode::Char(c) if !numbers && !c.is_control() && text.len() < 63 => text.push(c),
        KeyCode::Backspace if numbers && text.is_empty() => return Some(Vec::new()),
        KeyCode::Backspace => drop(text.pop()),
        _ => return None,
    }
    Some(if numbers { ask(model) } else { Vec::new() })
}

pub fn perform(model: &mut Model, command: UiCommand) -> Vec<Effect> {
    match command {
        UiCommand::Mark => toggle(model),
        UiCommand::More => return change(model, true),
        UiCommand::Less => return change(model, false),
        UiCommand::Suggest => return suggest(model),
        _ => (),
    }
    Vec::new()
}

/// Advances from the name field, or opens the preview or the blocking run.
pub fn enter(model: &mut Model) -> Vec<Effect> {
    let status = std::sync::Arc::clone(&model.status);
    let Some(form) = form(model) else {
        return Vec::new();
    };
    if form.cursor == FormFocus::Name {
        form.cursor = FormFocus::Cores;
        return Vec::new();
    }
    if let Some(run) = form.blocking_run(&status) {
        return navigation::show_run(model, run);
    }
    match form.request(&status) {
        Ok(request) => preview::open(model, request),
        Err(reason) => {
            model.notice = Some(reason);
            Vec::new()
        }
    }
}

fn toggle(model: &mut Model) {
    let status = std::sync::Arc::clone(&model.status);
    let Some(form) = form(model) else { return };
    let FormFocus::Server(name) = form.cursor.clone() else {
        model.notice = Some("Space ticks a server: go down to the list".to_owned());
        return;
    };
    let can = form.workers.contains(&name)
        || status
            .server(&name)
            .is_some_and(crate::status::ServerRow::is_spare);
    if !can {
        let reason = status.server(&name).map(|row| row.state.to_string());
        model.notice = Some(format!(
            "{name} is unavailable: {}",
            reason.unwrap_or_default()
        ));
        return;
    }
    if !form.ticked.remove(&name) {
        form.ticked.insert(name);
    }
    form.manual = true;
}

/// Handles `+` and `-`: adjusts the focused number or toggles the focused server.
fn change(model: &mut Model, more: bool) -> Vec<Effect> {
    let status = std::sync::Arc::clone(&model.status);
    let Some(form) = form(model) else {
        return Vec::new();
    };
    let (memory, name) = match form.cursor.clone() {
        FormFocus::Cores => (false, None),
        FormFocus::Memory => (true, None),
        FormFocus::Server(name) => (false, Some(name)),
        FormFocus::ControlPlanes => {
            let mut all = CONTROL_PLANES.into_iter();
            let next = if more {
                all.find(|it| *it > form.control_planes)
            } else {
                all.rfind(|it| *it < form.control_planes)
            };
            form.control_planes = next.unwrap_or(form.control_planes);
            return question(model);
        }
        FormFocus::Name => return Vec::new(),
    };
    if let Some(name) = name {
        if form.ticked.contains(&name) != more {
            toggle(model);
        }
        return Vec::new();
    }
    let (asked, there) = (form.asked(&status), form.selected_capacity(&status));
    // Grow from at least the selected capacity, so that each press adds a server.
    let from = match (form.manual, more) {
        (true, _) => there,
        (false, true) => {
            Capacity::new(asked.cores.max(there.cores), asked.memory.max(there.memory))
        }
        (false, false) => asked,
    };
    let step = form.one_server(&status, more);
    // Round so that one press adds or removes exactly one server.
    let (now, step) = match (memory, more) {
        (false, _) => (from.cores.into(), step.cores.into()),
        (true, true) => (from.memory.0 >> 30, step.memory.0 >> 30),
        (true, false) => (from.memory.0 >> 30, step.memory.0.div_ceil(1 << 30)),
    };
    let to = if more {
        now + step.max(1)
    } else {
        now.saturating_sub(step.max(1)).max(1)
    };
    let field = if memory {
        &mut form.memory
    } else {
        &mut form.cores
    };
    *field = to.to_string();
    ask(model)
}

/// Discards the manual selection and replans after a size change.
fn ask(model: &mut Model) -> Vec<Effect> {
    let status = std::sync::Arc::clone(&model.status);
    let Some(form) = form(model) else {
        return Vec::new();
    };
    form.manual = false;
    form.less = false;
    form.order(&status);
    question(model)
}

/// Requests a suggestion from the planner.
pub fn question(model: &mut Model) -> Vec<Effect> {
    let status = std::sync::Arc::clone(&model.status);
    let Some(it) = form(model) else {
        return Vec::new();
    };
    let Ok(request) = it.question(&status) else {
        (it.ticket, it.plan_attempt) = (None, PlanAttempt::None);
        it.ticked.clone_from(&it.workers);
        return Vec::new();
    };
    let (ticket, effects) = preview::request_plan(model, request);
    if let Some(form) = form(model) {
        form.ticket = Some(ticket);
        form.plan_attempt = PlanAttempt::Asked;
    }
    effects
}

/// Restores the planner's selection, or toggles the near match if there is one.
fn suggest(model: &mut Model) -> Vec<Effect> {
    let Some(form) = form(model) else {
        return Vec::new();
    };
    if form.manual {
        form.manual = false;
        return question(model);
    }
    let offer =
        matches!(&form.plan_attempt, PlanAttempt::Plan(plan) if plan.summary.near_match.is_some());
    if offer || form.less {
        form.less = !form.less;
        return question(model);
    }
    question(model)
}

/// Stores the plan and applies its selection unless the user has made a manual one.
pub fn planned(form: &mut Form, plan: Result<Box<Plan>, String>) {
    match plan {
        Ok(plan) => {
            form.plan_attempt = PlanAttempt::Plan(plan);
            if !form.manual {
                form.suggest();
            }
        }
        Err(reason) => form.plan_attempt = PlanAttempt::Refused(reason),
    }
}
