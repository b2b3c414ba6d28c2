//! Planning, revalidation and confirmation of a preview.

use crossterm::event::{KeyCode, KeyEvent};
use jiff::Timestamp;

use super::submit;
use crate::{
    plan::{IfBlocked, Plan, Request, compare},
    store::command::CommandKind,
    tui::{
        effect::Effect,
        model::{Model, Screen},
        preview::Preview,
    },
};

/// Requests a plan and returns the ticket that identifies the result.
pub fn request_plan(model: &mut Model, request: Request) -> (u64, Vec<Effect>) {
    model.ticket += 1;
    let effect = Effect::Plan {
        ticket: model.ticket,
        request: Box::new(request),
    };
    (model.ticket, vec![effect])
}

pub fn open(model: &mut Model, request: Request) -> Vec<Effect> {
    let (ticket, effects) = request_plan(model, request.clone());
    let mut preview = Preview::new(request, ticket, model.now);
    // Read-only previews have no name field.
    preview.in_field = !model.read_only;
    model.stack.push(Screen::Preview(Box::new(preview)));
    effects
}

/// Displays a new plan.
pub fn planned(preview: &mut Preview, now: Timestamp, plan: Result<Box<Plan>, String>) {
    preview.differs = match (preview.ready(), &plan) {
        (Some(read), Ok(new)) => compare::regressions(read, new),
        _ => Vec::new(),
    };
    preview.stale.clear();
    preview.typed.clear();
    preview.plan = Some(plan);
    (preview.planned, preview.changed) = (now, now);
    // Changes are listed at the top.
    preview.scroll = 0;
}

/// Marks the preview stale if revalidation found regressions.
pub fn checked(preview: &mut Preview, now: Timestamp, plan: Result<Box<Plan>, String>) {
    preview.check = None;
    let Some(read) = preview.ready() else { return };
    let worse = match plan {
        Ok(plan) => compare::regressions(read, &plan),
        Err(reason) => reason.lines().map(str::to_owned).collect(),
    };
    // A stale or rejected plan stays so until the user replans.
    if preview.stale.is_empty() && !worse.is_empty() {
        preview.stale = worse;
        preview.changed = now;
        preview.typed.clear();
    }
}

/// Returns the topmost preview, even if another screen covers it.
fn newest(model: &mut Model) -> Option<&mut Preview> {
    model
        .stack
        .iter_mut()
        .rev()
        .find_map(|screen| match screen {
            Screen::Preview(preview) => Some(&mut **preview),
            _ => None,
        })
}

/// Revalidates the displayed plan after a status update.
pub fn revalidate(model: &mut Model) -> Vec<Effect> {
    let due = |it: &&mut Preview| it.check.is_none() && it.ready().is_some();
    let Some(request) = newest(model).filter(due).map(|it| it.request.clone()) else {
        return Vec::new();
    };
    let (ticket, effects) = request_plan(model, request);
    if let Some(preview) = newest(model) {
        preview.check = Some(ticket);
    }
    effects
}

/// Restarts the type-ahead guard when the preview is uncovered.
pub fn restart_input_guard(model: &mut Model) {
    let now = model.now;
    if let Some(Screen::Preview(preview)) = model.stack.last_mut() {
        preview.changed = now;
    }
}

/// Replans against the current status.
pub fn again(model: &mut Model) -> Vec<Effect> {
    let Screen::Preview(preview) = model.screen() else {
        return Vec::new();
    };
    let (ticket, effects) = request_plan(model, preview.request.clone());
    if let Some(Screen::Preview(preview)) = model.stack.last_mut() {
        preview.ticket = ticket;
        preview.check = None;
    }
    effects
}

/// Cycles the blocked-drain policy and replans, since the policy is part of the plan.
pub fn cycle_drain_policy(model: &mut Model) -> Vec<Effect> {
    let now = model.now;
    let Some(Screen::Preview(preview)) = model.stack.last_mut() else {
        return Vec::new();
    };
    // The key may be part of a name whose field has just disappeared.
    if preview.ignores_input(now) {
        return Vec::new();
    }
    let may = preview.has_drains() && !preview.asked;
    let Request::Resize(request) = &mut preview.request else {
        return Vec::new();
    };
    if !may {
        model.notice = Some("this plan drains no nodes".to_owned());
        return Vec::new();
    }
    request.if_blocked = match request.if_blocked {
        IfBlocked::Revert => IfBlocked::Wait,
        IfBlocked::Wait => IfBlocked::Suggest,
        IfBlocked::Suggest => IfBlocked::Revert,
    };
    preview.plan = None;
    again(model)
}

/// Submits exactly the plan that is displayed.
pub fn confirm(model: &mut Model) -> Vec<Effect> {
    let Screen::Preview(preview) = model.screen() else {
        return Vec::new();
    };
    let deaf = preview.ignores_input(model.now);
    let Some((plan, typed)) = preview.confirmed(model.now) else {
        if !deaf {
            let wanted = preview
                .required_name()
                .filter(|name| *name != preview.typed);
            let way = if preview.is_in_field() {
                ""
            } else {
                ", Tab goes to its field"
            };
            model.notice = Some(wanted.map_or_else(
                || "not confirmed".to_owned(),
                |name| format!("not confirmed: type {name} first{way}"),
            ));
        }
        return Vec::new();
    };
    let about = plan.summary.title.clone();
    let what = CommandKind::Confirm {
        plan: Box::new(plan.clone()),
        typed,
    };
    let effects = submit::ask(model, what, &about);
    if let (Some(Screen::Preview(preview)), false) = (model.stack.last_mut(), effects.is_empty()) {
        preview.asked = true;
    }
    effects
}

/// Toggles the focus between the name field and Cancel.
pub fn next_field(preview: &mut Preview) {
    if preview.required_name().is_some() {
        preview.in_field = !preview.in_field;
    }
}

pub fn type_key(model: &mut Model, key: &KeyEvent) {
    let now = model.now;
    let Some(Screen::Preview(preview)) = model.stack.last_mut() else {
        return;
    };
    if preview.ignores_input(now) {
        return;
    }
    match key.code {
        KeyCode::Char(c) => preview.typed.push(c),
        KeyCode::Backspace => drop(preview.typed.pop()),
        _ => (),
    }
}
