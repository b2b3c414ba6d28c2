//! Full-screen outage shown when the data is missing or stale, with the last known values dimmed
//! below it.

use jiff::Timestamp;
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    text::{Line, Span},
};

use super::{bars::Page, draw_line, font, tile};
use crate::{
    status::format,
    wall::{
        model::{Freshness, WallModel},
        view::{Utilization, WallPool},
    },
};

const MAX_SCALE: u16 = 6;

pub fn draw(model: &WallModel, freshness: Freshness, buffer: &mut Buffer, area: Rect) -> Page {
    let (headline, since, explanation) = banner_text(freshness);
    let since = since.map_or_else(
        || "YET".to_owned(),
        |at| {
            let at = at.checked_add(model.clock_offset).unwrap_or(at);
            let moment = format::moment(at, model.now, &model.zone);
            format!("SINCE {}", moment.to_uppercase())
        },
    );
    let pools = model.view.iter().flat_map(|view| &view.pools);
    let pools: Vec<&WallPool> = pools.filter(|pool| !model.is_expired(pool)).collect();
    let wrapped = |text: &str| format::wrap(text, usize::from(area.width.max(1)));
    let error = model
        .error
        .as_ref()
        .map(ToString::to_string)
        .unwrap_or_default();
    let error_lines: Vec<String> = error.lines().flat_map(wrapped).collect();
    let below = 2 + error_lines.len() + pools.len().min(usize::from(area.height / 4));
    let below = u16::try_from(below).unwrap_or(u16::MAX);
    let caption = wrapped(&format!(
        "{headline} {}: {explanation}",
        since.to_lowercase()
    ));
    // Include the time in the large text only if the explanation still fits below. The error can
    // move to the footer.
    let caption_rows = u16::try_from(caption.len()).unwrap_or(u16::MAX);
    let height_of = |(scale, lines): &(u16, Vec<String>)| {
        u16::try_from(lines.len()).unwrap_or(u16::MAX) * (font::ROWS + 1) * scale
    };
    let with_time = fit_text(&format!("{headline} {since}"), area, below);
    let fits = height_of(&with_time).saturating_add(caption_rows) <= area.height;
    let chosen = if fits {
        with_time
    } else {
        fit_text(headline, area, below)
    };
    let banner_rows = height_of(&chosen);
    let (scale, lines) = chosen;
    let mut y = u16::from(banner_rows + below < area.height);
    for line in &lines {
        let at = Rect {
            y: area.y + y,
            height: area.height.saturating_sub(y),
            ..area
        };
        font::write(
            buffer,
            at.intersection(area),
            line,
            scale,
            model.appearance.theme.down,
        );
        y += (font::ROWS + 1) * scale;
    }
    for line in caption {
        draw_line(
            buffer,
            area,
            y,
            &Line::styled(line, model.appearance.theme.down),
        );
        y += 1;
    }
    for line in error_lines {
        draw_line(buffer, area, y, &Line::raw(line));
        y += 1;
    }
    let page = Page {
        shows_error: y <= area.height,
        ..Page::SINGLE
    };
    for (n, pool) in pools.iter().enumerate() {
        let remaining = pools.len() - n;
        if y + 1 == area.height && remaining > 1 {
            let more = format!("and {}", format::count(remaining, "more pool"));
            draw_line(
                buffer,
                area,
                y,
                &Line::styled(more, model.appearance.theme.dim),
            );
            break;
        }
        draw_line(buffer, area, y, &last_known(model, pool));
        y += 1;
    }
    page
}

/// Returns the headline, the start of the outage and an explanation.
fn banner_text(freshness: Freshness) -> (&'static str, Option<Timestamp>, &'static str) {
    match freshness {
        Freshness::NoView(since) => ("NO VIEW", since, "no fleet data is available"),
        Freshness::StaleView(at) => (
            "STALE VIEW",
            Some(at),
            "the captain is down or cannot write the view; the data below is stale",
        ),
        Freshness::NoCaptain(since) => ("NO CAPTAIN", since, "the data below is stale"),
        Freshness::StalePools(at) => ("STALE POOLS", Some(at), "the captain cannot reach any pool"),
        Freshness::Current => ("", None, ""),
    }
}

/// Returns the largest scale at which the text fits above `below` reserved rows, and the wrapped
/// lines.
fn fit_text(content: &str, area: Rect, below: u16) -> (u16, Vec<String>) {
    let wrap_at = |scale: u16| {
        let letters = (area.width + scale) / (font::COLUMNS * scale);
        (scale, format::wrap(content, usize::from(letters.max(1))))
    };
    let available_rows = area.height.saturating_sub(below + 1);
    let fits = |(scale, lines): &(u16, Vec<String>)| {
        let rows = u16::try_from(lines.len()).unwrap_or(u16::MAX);
        let words_intact = lines.iter().all(|line| {
            line.split(' ')
                .all(|word| content.split(' ').any(|it| it == word))
        });
        words_intact && rows.saturating_mul((font::ROWS + 1) * scale) <= available_rows
    };
    let mut layouts = (1..=MAX_SCALE).rev().map(wrap_at);
    layouts.find(fits).unwrap_or_else(|| wrap_at(1))
}

fn last_known(model: &WallModel, pool: &WallPool) -> Line<'static> {
    let percent = |usage: Utilization| {
        let mark = if usage.partial { "?" } else { "" };
        let percent = usage.percent().map(|percent| format!("{percent}{mark}"));
        percent.unwrap_or_else(|| "-".to_owned())
    };
    let (cpu, memory) = (percent(pool.cpu_milli), percent(pool.memory_bytes));
    let name = format::cut(&pool.name, 16);
    let mut spans = vec![Span::raw(format!(
        "{name:<16} CPU {cpu:>4} %   memory {memory:>4} %   "
    ))];
    spans.extend(tile::state_line(model, pool));
    Line::from(spans).style(model.appearance.theme.dim)
}
