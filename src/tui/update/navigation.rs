//! Navigation between screens.

use std::collections::HashMap;

use crate::{
    model::{PoolName, RunId},
    status,
    status::AlertTarget,
    tui::{
        effect::Effect,
        list::List,
        model::{Model, Screen},
    },
};

/// Switches to a top-level screen.
pub fn root(model: &mut Model, screen: Screen) -> Vec<Effect> {
    let asks = model.stack.iter().any(asks);
    let mut effects = if asks && model.status.no_captain_since(model.now).is_some() {
        super::submit::withdraw(model)
    } else {
        Vec::new()
    };
    model.stack = match screen {
        Screen::Pools => vec![Screen::Pools],
        other => vec![Screen::Pools, other],
    };
    (model.typing, model.filters) = (None, HashMap::new());
    model.servers.list.refocus(&model.servers.shown);
    model.runs = List::default();
    if let Some(run) = first_run(model) {
        model.runs.select(run);
    }
    model.home.alerts.refocus(&model.alert_keys());
    // History always opens at the newest entry.
    model.history = List::default();
    model.history.refocus(&model.history_keys());
    effects.push(Effect::Follow(None));
    effects
}

/// Returns whether the screen has a pending command.
const fn asks(screen: &Screen) -> bool {
    match screen {
        Screen::Preview(preview) => preview.asked,
        Screen::Question(question) => question.asked,
        _ => false,
    }
}

/// Returns the first run that needs an operator, or else the first run.
fn first_run(model: &Model) -> Option<RunId> {
    let waits = |id: &&RunId| {
        let open = model.status.run(**id).filter(|run| run.is_open());
        open.is_some_and(|run| run.is_stuck() || run.blocked_drains().next().is_some())
    };
    let rows = model.run_rows();
    rows.iter().find(waits).or(rows.first()).copied()
}

/// Goes back, or quits from the home screen.
pub fn close(model: &mut Model) -> Vec<Effect> {
    if model.stack.len() > 1 {
        back(model)
    } else {
        vec![Effect::Quit]
    }
}

/// Goes back one level. Never quits, because Esc is often pressed repeatedly.
pub fn back(model: &mut Model) -> Vec<Effect> {
    if super::filter::clear(model) {
        return Vec::new();
    }
    let asks = asks(model.screen());
    // Without a captain the result may never arrive, so leaving must be possible.
    let answers = model.status.no_captain_since(model.now).is_none();
    if model.waiting.is_some() && asks && answers {
        // Leaving would not stop the command. The user can cancel the resulting run.
        model.notice = Some("waiting for the captain".to_owned());
        return Vec::new();
    }
    if let Some(Screen::Menu(menu)) = model.stack.last_mut()
        && menu.armed
        && menu.items.len() > 1
    {
        menu.armed = false;
        return Vec::new();
    }
    if model.stack.len() > 1 {
        let left = model.stack.pop();
        super::preview::restart_input_guard(model);
        if asks {
            return super::submit::withdraw(model);
        }
        if let (Some(Screen::Run(..)), Some(Screen::Run(run, _))) = (&left, model.stack.last()) {
            model.follows = Some(*run);
        }
        // The closed screen may have followed another run, so resubscribe to this one.
        return match (left, model.stack.last()) {
            (_, Some(Screen::Run(run, steps))) => {
                vec![Effect::Follow(steps.selected().map(|step| (*run, *step)))]
            }
            (_, Some(Screen::Log(run, step, _))) => vec![Effect::Follow(Some((*run, *step)))],
            (Some(Screen::Run(..)), _) => vec![Effect::Follow(None)],
            // The suggestion may be out of date.
            (Some(Screen::Preview(_)), Some(Screen::Form(form)))
                if !form.manual && form.ticket.is_some() =>
            {
                super::form::question(model)
            }
            _ => Vec::new(),
        };
    }
    model.notice = Some("this is the home screen: q quits".to_owned());
    Vec::new()
}

pub fn open(model: &mut Model) -> Vec<Effect> {
    if model.is_typing() {
        super::filter::keep(model);
        return Vec::new();
    }
    match model.screen() {
        Screen::Pools | Screen::Alerts | Screen::History => {
            let target = model.target();
            show(model, target)
        }
        Screen::Pool(_, members) => {
            if let Some(name) = members.selected().cloned() {
                model.stack.push(Screen::Server(name, 0));
            }
            Vec::new()
        }
        Screen::Servers => {
            if let Some(name) = model.servers.list.selected().cloned() {
                model.stack.push(Screen::Server(name, 0));
            }
            Vec::new()
        }
        Screen::Runs => match model.runs.selected().copied() {
            Some(id) => show_run(model, id),
            None => Vec::new(),
        },
        Screen::Palette(_) => super::palette::perform(model),
        Screen::Enable => {
            if let Some(name) = model.offer.list.selected().cloned() {
                model.stack.push(Screen::Server(name, 0));
            }
            Vec::new()
        }
        Screen::Form(_) => super::form::enter(model),
        Screen::Menu(_) => super::menu::choose(model),
        Screen::Question(_) => super::prompt::enter(model),
        // Enter moves from the field to Cancel and then closes the preview. It never confirms.
        Screen::Preview(preview) if preview.is_in_field() => {
            super::cursor::next(model, true);
            Vec::new()
        }
        Screen::Preview(_) => back(model),
        Screen::Run(..) => {
            super::log::open(model);
            Vec::new()
        }
        Screen::Server(..)
        | Screen::Log(..)
        | Screen::Help(..)
        | Screen::SetupTasks(_)
        | Screen::Lines(_) => Vec::new(),
    }
}

fn show(model: &mut Model, target: Option<AlertTarget>) -> Vec<Effect> {
    match target {
        Some(AlertTarget::Pool(pool)) => {
            show_pool(model, pool);
            Vec::new()
        }
        Some(AlertTarget::Server(server)) => {
            model.stack.push(Screen::Server(server, 0));
            Vec::new()
        }
        Some(AlertTarget::Run(run)) => show_run(model, run),
        Some(AlertTarget::Fleet) | None => Vec::new(),
    }
}

pub fn show_pool(model: &mut Model, pool: PoolName) {
    let mut members = List::default();
    members.refocus(&model.members(&pool));
    model.stack.push(Screen::Pool(pool, members));
}

/// Opens a run at its active step and follows the output, unless the run is already displayed.
pub fn show_run(model: &mut Model, id: RunId) -> Vec<Effect> {
    if matches!(model.screen(), Screen::Run(shown, _) if *shown == id) {
        return Vec::new();
    }
    let Some(run) = model.status.run(id) else {
        return Vec::new();
    };
    let mut steps = List::default();
    let step = status::current_step(run).or_else(|| run.plan().steps.first().map(|step| step.id));
    if let Some(step) = step {
        steps.select(step);
    }
    model.stack.push(Screen::Run(id, steps));
    model.follows = Some(id);
    vec![Effect::Follow(step.map(|step| (id, step)))]
}

/// Keeps the active step selected until the user moves the cursor.
pub fn follow(model: &mut Model) -> Vec<Effect> {
    let Some(Screen::Run(id, steps)) = model.stack.last_mut() else {
        return Vec::new();
    };
    let run = model.status.run(*id).filter(|_| model.follows == Some(*id));
    let before = steps.selected().copied();
    match run.and_then(|run| status::step_to_follow(run, before)) {
        Some(step) if Some(step) != before => {
            steps.select(step);
            vec![Effect::Follow(Some((*id, step)))]
        }
        _ => Vec::new(),
    }
}
