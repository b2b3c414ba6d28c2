//! Header and footer.

use ratatui::{
    Frame,
    layout::{Constraint, Layout, Rect},
    text::{Line, Span},
};

use super::table::put;
use crate::{
    status::{Health, format},
    tui::{
        keymap::{self, UiCommand},
        model::{Model, Screen},
        update::done,
    },
};

/// Number of trailing footer keys (back and help) that are never dropped.
const PINNED_KEYS: usize = 2;

/// Splits `area` into header, body and footer. The footer grows so notices never cover the body.
pub fn areas(model: &Model, area: Rect) -> [Rect; 3] {
    let below = notice(model, area.width).len().max(1);
    Layout::vertical([
        Constraint::Length(1),
        Constraint::Min(0),
        Constraint::Length(u16::try_from(below).unwrap_or(1)),
    ])
    .areas(area)
}

/// Returns the breadcrumb.
fn place(model: &Model) -> String {
    match model.screen() {
        Screen::Pools => "Pools".to_owned(),
        Screen::Pool(name, _) => format!("Pools › {name}"),
        Screen::Servers => "Servers".to_owned(),
        Screen::Server(name, _) => format!("Servers › {name}"),
        Screen::Runs => "Runs".to_owned(),
        Screen::Run(id, _) => format!("Runs › {id}"),
        Screen::Alerts => "Alerts".to_owned(),
        Screen::History => "History".to_owned(),
        Screen::Log(id, ..) => format!("Runs › {id} › log"),
        Screen::Help(..) => "Keys".to_owned(),
        Screen::Form(form) if form.pool.is_some() => "Resize".to_owned(),
        Screen::Form(_) => "New pool".to_owned(),
        Screen::Preview(_) => "Preview".to_owned(),
        Screen::Menu(_) | Screen::Question(_) => "Actions".to_owned(),
        Screen::Palette(_) => "Find".to_owned(),
        Screen::Enable => "Enable".to_owned(),
        Screen::SetupTasks(_) => "Enable › to do".to_owned(),
        Screen::Lines(_) => "Enable › lines".to_owned(),
    }
}

fn counts(model: &Model) -> String {
    let all = model.status.servers.len();
    match model.screen() {
        Screen::Servers if model.servers.shown.len() < all => {
            format!("{} of {all} shown", model.servers.shown.len())
        }
        Screen::Pools | Screen::Servers => {
            let offered = model.status.enabled;
            format!("{offered} of {all} enabled")
        }
        Screen::Enable if model.status.enabled == 0 && model.status.pools.is_empty() => {
            "no servers enabled yet".to_owned()
        }
        Screen::Enable => format!("{} of {all} enabled", model.status.enabled),
        _ => String::new(),
    }
}

const READ_ONLY: &str = "read only ";

/// Draws the header. Narrow terminals lose the fleet name and alarm details before the breadcrumb,
/// and always keep the read-only badge.
pub fn header(model: &Model, frame: &mut Frame, area: Rect) {
    let look = model.appearance;
    let badge = if model.read_only { READ_ONLY } else { "" };
    let (width, place) = (usize::from(area.width), place(model));
    let least = badge.len() + place.chars().count() + 1;
    let mut right = captain(model, "");
    for more in ["stale ", "the data below is stale "] {
        let longer = captain(model, more);
        if longer.width() + least <= width {
            right = longer;
        }
    }
    let space = width.saturating_sub(right.width()).max(badge.len());
    let mut left = vec![Span::styled(badge, look.warn())];
    let name = model.status.snapshot.inventory.name().unwrap_or("pooldeck");
    let name = format!("{} › ", format::short(name, 16));
    if name.chars().count() + least <= space {
        left.push(Span::styled(name, look.dim()));
    }
    left.push(Span::styled(place, look.bold()));
    let counts = counts(model);
    let used: usize = left.iter().map(Span::width).sum();
    if !counts.is_empty() && used + counts.len() + 4 < space {
        left.push(Span::raw("   "));
        left.push(Span::raw(counts));
    }
    let space = u16::try_from(space).unwrap_or(area.width).min(area.width);
    let buffer = frame.buffer_mut();
    let left = Line::from(left);
    put(buffer, (area.x, area.y), &left, space.saturating_sub(1));
    put(buffer, (area.x + space, area.y), &right, area.width - space);
}

/// Renders the captain status and clock. `means` is appended to warnings.
fn captain(model: &Model, means: &str) -> Line<'static> {
    let look = model.appearance;
    let clock = if model.slow {
        "slow link".to_owned()
    } else {
        format::clock(model.now, &model.zone)
    };
    let status_line = |what: &str, style| {
        let colon = if means.is_empty() { "" } else { ":" };
        let text = format!("{what}{colon} {means}");
        Line::from(vec![Span::styled(text, style), Span::raw(clock.clone())])
    };
    let alarm = |what: &str| status_line(what, look.alarm());
    if model.read_error.is_some() {
        return alarm("STORE READ ERROR");
    }
    if model.write_error.is_some() {
        return alarm("STORE WRITE ERROR");
    }
    if model.is_autostarting() {
        return status_line("starting a captain", look.warn());
    }
    let seen = &model.status.snapshot.captain;
    match (model.status.no_captain_since(model.now), seen) {
        (None, Some(captain)) => Line::from(vec![
            Span::styled("captain ", look.dim()),
            Span::raw(captain.host.clone()),
            Span::raw(" "),
            Span::styled(Health::Ok.symbol(), look.health(Health::Ok)),
            Span::styled(oldest(model), look.dim()),
            Span::raw(format!("  {clock}")),
        ]),
        (Some(Some(since)), _) => {
            let since = format::moment(since, model.now, &model.zone);
            alarm(&format!("NO CAPTAIN since {since}"))
        }
        _ => alarm("NO CAPTAIN yet"),
    }
}

/// Formats the age of the oldest observation, if it is stale.
fn oldest(model: &Model) -> String {
    let Some(at) = model.status.oldest else {
        return String::new();
    };
    match format::staleness(Some(at), model.now) {
        fresh if fresh.is_empty() => fresh,
        age => format!("  oldest {age}"),
    }
}

/// Maximum lines in a notice.
const MAX_NOTICE_LINES: usize = 4;

fn notice(model: &Model, width: u16) -> Vec<String> {
    let back = done(model).filter(|it| it.notice_visible).map(|_| {
        let key = model.keys.word(UiCommand::Undo);
        format!("   {key} to undo")
    });
    let back = back.unwrap_or_default();
    let words = model.notice.iter().map(|words| format!("{words}{back}"));
    let mut lines: Vec<String> = words
        .flat_map(|words| format::wrap(&words, width.into()))
        .collect();
    if lines.len() > MAX_NOTICE_LINES {
        lines.truncate(MAX_NOTICE_LINES);
        let last = format!("{} …", lines[MAX_NOTICE_LINES - 1]);
        lines[MAX_NOTICE_LINES - 1] = format::cut(&last, width.into());
    }
    lines
}

/// Draws the notice, the filter being edited, or key hints.
pub fn footer(model: &Model, frame: &mut Frame, area: Rect) {
    let look = model.appearance;
    let notice = notice(model, area.width);
    let lines = if !notice.is_empty() {
        let line = |words| Line::styled(words, look.focus());
        notice.into_iter().map(line).collect()
    } else if model.is_typing() {
        vec![Line::from(vec![
            Span::styled("/", look.focus()),
            Span::raw(model.filter().to_owned()),
            Span::styled("▏", look.focus()),
            Span::styled("   Enter keep  Esc back", look.dim()),
        ])]
    } else {
        vec![keys(model, usize::from(area.width))]
    };
    for (y, line) in (area.y..area.bottom()).zip(&lines) {
        put(frame.buffer_mut(), (area.x, y), line, area.width);
    }
}

/// Formats `12 of 118 (filter: web)`, so a filtered list is not mistaken for a complete one.
fn filtered(model: &Model) -> Option<String> {
    let (shown, all) = model.filter_counts()?;
    let text = format::cut(model.filter(), 20);
    Some(format!("{shown} of {all} (filter: {text})"))
}

/// Returns `(key, label)` hints in priority order.
fn key_hints(model: &Model) -> Vec<(String, String)> {
    let word = |command| model.keys.word(command);
    let keys = |all: &[(String, &str)]| {
        let own = |(key, word): &(String, &str)| (key.clone(), (*word).to_owned());
        all.iter().map(own).collect()
    };
    let of_place: Vec<(String, &str)> = keymap::footer(&model.keys, model.place()).collect();
    match model.screen() {
        Screen::Menu(menu) if menu.armed => keys(&[
            (word(UiCommand::Agree), "applies it"),
            (word(UiCommand::Back), "cancels"),
        ]),
        Screen::Question(it) if it.leads_to_preview() && it.field().is_none() => keys(&[
            (word(UiCommand::Open), "preview"),
            (word(UiCommand::Next), "first field"),
            (word(UiCommand::Back), "back"),
        ]),
        Screen::Preview(it) if it.is_in_field() => keys(&[
            (word(UiCommand::Confirm), "confirm"),
            (word(UiCommand::PageDown), "page"),
            (word(UiCommand::Next), "leave the field"),
            (word(UiCommand::Back), "back"),
        ]),
        Screen::Preview(it) if !it.has_drains() => {
            let held_up = word(UiCommand::Blocked);
            let others = of_place.iter().filter(|(key, _)| *key != held_up);
            keys(&others.cloned().collect::<Vec<_>>())
        }
        // Finished runs have no actions.
        Screen::Run(id, _) if model.status.run(*id).is_none_or(|run| !run.is_open()) => {
            let actions = word(UiCommand::Actions);
            let others = of_place.iter().filter(|(key, _)| *key != actions);
            keys(&others.cloned().collect::<Vec<_>>())
        }
        Screen::Form(form) => match form.blocking_run(&model.status) {
            None => keys(&of_place),
            Some(run) => {
                let open = word(UiCommand::Open);
                let relabel = |(key, label): (String, &str)| {
                    if key == open {
                        (key, format!("run {run}"))
                    } else {
                        (key, label.to_owned())
                    }
                };
                of_place.into_iter().map(relabel).collect()
            }
        },
        _ => keys(&of_place),
    }
}

fn keys(model: &Model, width: usize) -> Line<'static> {
    let mut spans = Vec::new();
    let mut keys = key_hints(model);
    // The server list displays its own filter status.
    let filtered = filtered(model).filter(|_| !matches!(model.screen(), Screen::Servers));
    let filtered = filtered.map(|text| Span::styled(format!("{text}  "), model.appearance.warn()));
    let width = width.saturating_sub(filtered.as_ref().map_or(0, Span::width));
    spans.extend(filtered);
    let enter = model.keys.word(UiCommand::Open);
    let need = |(key, word): &(String, String)| key.chars().count() + word.chars().count() + 3;
    // Drop hints from the right, but keep Enter, back and help.
    while keys.iter().map(need).sum::<usize>() > width + 2 {
        let others = keys.len().saturating_sub(PINNED_KEYS);
        let Some(at) = (0..others).rev().find(|at| keys[*at].0 != enter) else {
            break;
        };
        keys.remove(at);
    }
    for (key, word) in keys {
        spans.push(Span::styled(key, model.appearance.bold()));
        spans.push(Span::styled(format!(" {word}  "), model.appearance.dim()));
    }
    Line::from(spans)
}
