//! Rendering of the dashboard, one module per screen.

mod alerts;
mod backups;
mod chrome;
mod confirm;
mod enable;
mod form;
mod form_notes;
mod form_rows;
mod help;
mod history;
mod home;
mod home_lists;
mod menu;
mod onboarding;
mod palette;
mod pool;
mod pool_events;
mod preview;
mod prompt;
mod run;
mod run_lines;
mod runs;
mod server;
mod server_diagnosis;
mod server_facts;
mod server_groups;
mod servers;
mod setup_tasks;
mod sizes;
pub mod table;
pub mod theme;
mod zones;

use ratatui::{
    Frame,
    layout::Rect,
    text::{Line, Span},
};

use self::run::log;
pub use self::theme::{Appearance, StyleRole, Theme, to_ascii};
use super::model::{Model, Screen};
use crate::model::PoolName;

/// Minimum terminal size as `(columns, rows)`.
pub const SMALLEST: (u16, u16) = (60, 16);

/// Draws a frame. For scrollable text, returns the maximum offset, which depends on line wrapping.
pub fn view(model: &Model, frame: &mut Frame) -> Option<usize> {
    let area = frame.area();
    let mut end = None;
    if area.width < SMALLEST.0 || area.height < SMALLEST.1 {
        too_small(area, frame);
    } else {
        let [top, body, bottom] = chrome::areas(model, area);
        chrome::header(model, frame, top);
        end = draw(model, model.screen(), frame, body);
        chrome::footer(model, frame, bottom);
    }
    if model.appearance.ascii {
        to_ascii(frame.buffer_mut());
    }
    end
}

fn draw(model: &Model, screen: &Screen, frame: &mut Frame, area: Rect) -> Option<usize> {
    // The server list has its own empty state, which keeps marks visible.
    if matches!(model.filter_counts(), Some((0, _))) && !matches!(screen, Screen::Servers) {
        let none = format!("No match for `{}`; Esc shows all.", model.filter());
        table::row(frame.buffer_mut(), area, 0, &Line::raw(none), None);
        return None;
    }
    match screen {
        Screen::Server(name, scroll) => {
            return Some(server::draw(model, name, *scroll, frame, area));
        }
        Screen::Help(place, scroll) => {
            return Some(help::draw(model, *place, *scroll, frame, area));
        }
        Screen::SetupTasks(scroll) => return Some(setup_tasks::draw(model, *scroll, frame, area)),
        Screen::Lines(it) => return Some(enable::lines(model, it, frame, area)),
        Screen::Preview(it) => return Some(preview::draw(model, it, frame, area)),
        Screen::Pools => home::draw(model, frame, area),
        Screen::Pool(name, members) => pool::draw(model, name, members, frame, area),
        Screen::Servers => servers::draw(model, frame, area),
        Screen::Runs => runs::draw(model, frame, area),
        Screen::Run(id, steps) => run::draw(model, *id, steps, frame, area),
        Screen::Alerts => alerts::draw(model, frame, area),
        Screen::History => history::draw(model, frame, area),
        Screen::Log(id, step, at) => log::draw(model, (*id, *step), *at, frame, area),
        Screen::Enable => enable::draw(model, frame, area),
        Screen::Form(it) => form::draw(model, it, frame, area),
        Screen::Menu(it) => {
            if let Some(below) = model.stack.iter().rev().nth(1) {
                draw(model, below, frame, area);
            }
            menu::draw(model, it, frame, area);
        }
        Screen::Palette(it) => {
            if let Some(below) = model.stack.iter().rev().nth(1) {
                draw(model, below, frame, area);
            }
            palette::draw(model, it, frame, area);
        }
        Screen::Question(it) => {
            if let Some(below) = model.stack.iter().rev().nth(1) {
                draw(model, below, frame, area);
            }
            prompt::draw(model, it, frame, area);
        }
    }
    None
}

/// Returns the pool's environment label, such as `PROD`.
fn env(model: &Model, pool: Option<&PoolName>) -> Option<Span<'static>> {
    let pool = model.status.snapshot.fleet.pools.get(pool?)?;
    let env = pool.env.as_ref()?;
    Some(Span::styled(format!("{env} "), model.appearance.warn()))
}

pub fn too_small(area: Rect, frame: &mut Frame) {
    let (width, height) = SMALLEST;
    let lines = [
        format!("pooldeck needs {width}x{height};"),
        format!("this is {}x{}.", area.width, area.height),
    ];
    for (y, line) in (0..area.height).zip(lines) {
        let at = Rect {
            y: area.y + y,
            height: 1,
            ..area
        };
        frame.render_widget(Line::from(line), at);
    }
}

/// Draws scrollable lines and returns the maximum offset. The position indicator shares the last
/// row if both fit.
fn lines(model: &Model, lines: &[Line<'_>], scroll: usize, frame: &mut Frame, area: Rect) -> usize {
    let all = lines.len();
    let mut height = usize::from(area.height);
    let first = |height: usize| scroll.min(all.saturating_sub(height));
    let last_row = lines.get(first(height) + height.saturating_sub(1));
    let taken = last_row.map_or(0, Line::width);
    let widest = format!(" {all}-{all} of {all} ").len();
    let space = usize::from(area.width).saturating_sub(widest);
    if all > height && taken > space {
        height = height.saturating_sub(1);
    }
    let from = first(height);
    let shown = lines.iter().skip(from).take(height);
    for (y, line) in (0..area.height).zip(shown) {
        let at = (area.x, area.y + y);
        table::put(frame.buffer_mut(), at, line, area.width);
    }
    if all > height {
        let shown = table::position(from, height, all);
        note(model, &shown, area.height.saturating_sub(1), frame, area);
    }
    all.saturating_sub(height)
}

/// Draws right-aligned text on row `y`.
fn note(model: &Model, words: &str, y: u16, frame: &mut Frame, area: Rect) {
    if words.is_empty() || y >= area.height {
        return;
    }
    let note = Span::styled(format!(" {words} "), model.appearance.dim());
    let width = u16::try_from(note.width()).unwrap_or(0).min(area.width);
    let x = area.right() - width;
    frame.buffer_mut().set_span(x, area.y + y, &note, width);
}
