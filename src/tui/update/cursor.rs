//! Cursor movement in lists.

use super::{form, log, menu, palette, preview, prompt};
use crate::tui::{
    effect::Effect,
    model::{HomeSection, Model, Screen},
};

/// Returns the page size in rows.
pub fn page(model: &Model) -> isize {
    isize::from(i16::try_from(model.rows.saturating_sub(6).max(1)).unwrap_or(1))
}

/// Moves the focused list's cursor, or scrolls a text screen.
pub fn step(model: &mut Model, by: isize) -> Vec<Effect> {
    let (pools, alerts, open) = (model.pool_names(), model.alert_keys(), model.open_runs());
    let members = match model.screen() {
        Screen::Pool(pool, _) => model.members(pool),
        _ => Vec::new(),
    };
    let history_entries = match model.screen() {
        Screen::History => model.history_keys(),
        _ => Vec::new(),
    };
    let runs = match model.screen() {
        Screen::Runs => model.run_rows(),
        _ => Vec::new(),
    };
    let status = std::sync::Arc::clone(&model.status);
    let end = model.scrolls.unwrap_or(usize::MAX);
    match model.stack.last_mut() {
        Some(Screen::Pools) => match model.home.section {
            HomeSection::Pools => model.home.pools.step(&pools, by),
            HomeSection::Alerts => model.home.alerts.step(&alerts, by),
            HomeSection::Runs => model.home.runs.step(&open, by),
        },
        Some(Screen::Pool(_, list)) => list.step(&members, by),
        Some(Screen::Servers) => model.servers.list.step(&model.servers.shown, by),
        Some(Screen::Enable) => {
            let names = std::sync::Arc::clone(&model.offer.names);
            model.offer.list.step(&names, by);
        }
        Some(Screen::Lines(it)) => scroll(&mut it.scroll, by, end),
        Some(Screen::Runs) => model.runs.step(&runs, by),
        Some(Screen::Alerts) => model.home.alerts.step(&alerts, by),
        Some(Screen::History) => model.history.step(&history_entries, by),
        Some(Screen::Palette(it)) => palette::step(it, by),
        Some(Screen::Run(id, steps)) => {
            if let Some(run) = status.run(*id) {
                let rows: Vec<_> = run.plan().steps.iter().map(|step| step.id).collect();
                steps.step(&rows, by);
                model.follows = None;
                return vec![Effect::Follow(steps.selected().map(|step| (*id, *step)))];
            }
        }
        Some(Screen::Log(_, _, at)) => log::step(at, model.printed.as_ref(), by),
        Some(Screen::Form(it)) => form::step(it, by),
        Some(Screen::Menu(it)) => menu::step(it, by),
        Some(Screen::Question(_)) => prompt::step(model, by),
        Some(Screen::Preview(it)) => {
            scroll(&mut it.scroll, by, end);
        }
        Some(Screen::Server(_, at) | Screen::Help(_, at) | Screen::SetupTasks(at)) => {
            scroll(at, by, end);
        }
        None => (),
    }
    Vec::new()
}

/// Clamps before moving, because the End key may have left the offset out of range.
fn scroll(at: &mut usize, by: isize, end: usize) {
    *at = (*at).min(end).saturating_add_signed(by).min(end);
}

/// Focuses the next or previous list or field.
pub fn next(model: &mut Model, forward: bool) {
    match model.stack.last_mut() {
        Some(Screen::Pools) => section(model, forward),
        Some(Screen::Form(it)) => form::next(it, forward),
        Some(Screen::Preview(it)) if !model.read_only => preview::next_field(it),
        Some(Screen::Palette(_)) => palette::complete(model),
        Some(Screen::Question(_)) => prompt::next(model, forward),
        _ => (),
    }
}

/// Focuses the pool list if the focused home section has become empty.
pub fn stay(model: &mut Model) {
    if !has(model, model.home.section) {
        model.home.section = HomeSection::Pools;
    }
}

fn has(model: &Model, section: HomeSection) -> bool {
    match section {
        HomeSection::Pools => true,
        HomeSection::Alerts => !model.alert_keys().is_empty(),
        HomeSection::Runs => !model.open_runs().is_empty(),
    }
}

/// Focuses the next or previous non-empty home section.
fn section(model: &mut Model, forward: bool) {
    let (alerts, open) = (model.alert_keys(), model.open_runs());
    let ring = [HomeSection::Pools, HomeSection::Alerts, HomeSection::Runs];
    let at = ring
        .iter()
        .position(|it| *it == model.home.section)
        .unwrap_or(0);
    let step = if forward { 1 } else { 2 };
    let next = (1..=3)
        .map(|n| ring[(at + n * step) % 3])
        .find(|it| has(model, *it));
    model.home.section = next.unwrap_or_default();
    model.home.alerts.refocus(&alerts);
    model.home.runs.refocus(&open);
}
