//! Rendering of the wall. Stale values are always marked as such.

mod banner;
mod bars;
pub mod font;
pub mod grid;
mod list;
mod overview;
mod tile;

use ratatui::{Frame, buffer::Buffer, layout::Rect, style::Modifier, text::Line};

use super::{
    model::{Freshness, WallModel},
    schedule,
};
use crate::tui::{self, Appearance, MIN_SIZE, theme};

/// Draws one frame.
pub fn view(model: &WallModel, frame: &mut Frame) {
    let area = frame.area();
    if area.width < MIN_SIZE.width || area.height < MIN_SIZE.height {
        tui::too_small(area, frame);
        return;
    }
    let buffer = frame.buffer_mut();
    let area = shifted(model, area);
    let (top, bottom) = (row(area, 0), row(area, area.height - 1));
    let body = Rect {
        y: area.y + 1,
        height: area.height - 2,
        ..area
    };
    let freshness = model.freshness();
    let page = match freshness {
        Freshness::Current => overview::draw(model, buffer, body),
        _ => banner::draw(model, freshness, buffer, body),
    };
    let (clock, foot) = if schedule::clock_is_below(model.now) {
        (bottom, top)
    } else {
        (top, bottom)
    };
    bars::header(model, freshness, buffer, clock);
    bars::footer(model, &page, buffer, foot);
    if model.dim && schedule::is_night(model.now, &model.zone) {
        darken(buffer, model.appearance);
    }
    if model.appearance.ascii {
        theme::to_ascii(buffer);
    }
}

/// Returns the drawing area, offset by up to one cell to prevent burn-in.
fn shifted(model: &WallModel, area: Rect) -> Rect {
    let (x, y) = schedule::origin(model.now);
    Rect {
        x: area.x + x,
        y: area.y + y,
        width: area.width - 1,
        height: area.height - 1,
    }
}

const fn row(area: Rect, y: u16) -> Rect {
    Rect {
        y: area.y + y,
        height: 1,
        ..area
    }
}

/// Draws `line` on row `y` of `area`, if that row exists.
fn draw_line(buffer: &mut Buffer, area: Rect, y: u16, line: &Line<'_>) {
    if y < area.height {
        buffer.set_line(area.x, area.y + y, line, area.width);
    }
}

/// Dims everything except alarms.
fn darken(buffer: &mut Buffer, appearance: Appearance) {
    let alarm = appearance.theme.down;
    for cell in &mut buffer.content {
        let is_alarm = alarm.fg.is_none_or(|colour| cell.fg == colour)
            && cell.modifier.contains(alarm.add_modifier);
        if !is_alarm {
            cell.modifier.insert(Modifier::DIM);
        }
    }
}
