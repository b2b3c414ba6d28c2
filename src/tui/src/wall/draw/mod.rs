//! Draws the status bar, the banner and the effects that apply to the whole screen.

mod font;
mod overview;
mod tile;

use jiff::Timestamp;
use pooldeck_status::{Health, format};
use ratatui::{
    Frame,
    buffer::Buffer,
    layout::Rect,
    style::{Color, Modifier, Style},
    symbols::border,
    text::{Line, Span},
    widgets::{Block, Widget},
};

use self::font::Font;
use super::{
    model::{Freshness, WallModel},
    schedule,
};
use crate::{
    MIN_SIZE, Theme,
    theme::to_ascii,
    too_small,
    widgets::{
        PANEL_MARGIN, cells, chart::count_dots, panel, render_lines, render_panel, take_bottom,
        take_top, text::Paragraphs,
    },
};

/// The rows that a panel's top and bottom borders take.
const BORDER_ROWS: u16 = 2;

/// Draws one frame.
pub fn view(model: &WallModel, frame: &mut Frame) {
    let screen = frame.area();
    if screen.width < MIN_SIZE.width || screen.height < MIN_SIZE.height {
        return too_small(screen, frame);
    }

    let theme = model.theme();
    let buf = frame.buffer_mut();

    // One column and one row stay free, so that the content can shift to prevent burn-in.
    let (x, y) = schedule::origin(model.now);
    let mut area = Rect::new(x, y, screen.width - 1, screen.height - 1);
    let take = if schedule::clock_is_below(model.now) {
        take_bottom
    } else {
        take_top
    };
    let bar = take(&mut area, 1);

    // Stale data cannot show that a stop is still set, so an outage takes precedence.
    let outage = outage(model);
    let is_stale = outage.is_some();
    let banner = outage.or_else(|| emergency_stop(model));
    if let Some(banner) = &banner {
        render_banner(model, banner, &mut area, buf);
    } else if let Some(error) = &model.error {
        render_lines(
            [theme.badge(Health::Degraded, &error.summary()).into()],
            take(&mut area, 1),
            buf,
        );
    }

    let page = model
        .recent_view()
        .and_then(|view| overview::render(model, view, area, buf));
    if is_stale {
        fade(theme, area, buf);
    }
    render_status_bar(model, banner.map(|banner| banner.headline), page, bar, buf);

    if model.dim && schedule::is_night(model.now, &model.zone) {
        dim_except_failures(theme, buf);
    }
    if model.appearance.ascii {
        to_ascii(buf);
    } else if model.console {
        to_console(buf);
    }
}

/// Dims every cell that is not in the style of a failure.
fn dim_except_failures(theme: &Theme, buf: &mut Buffer) {
    for cell in &mut buf.content {
        let shows_failure =
            Some(cell.fg) == theme.down.fg && cell.modifier.contains(theme.down.add_modifier);
        if !shows_failure {
            cell.modifier.insert(Modifier::DIM);
        }
    }
}

/// The text of the banner about missing or stale data, or about an emergency stop.
struct Banner {
    /// Short enough for block letters.
    headline: &'static str,
    detail: String,
}

/// Returns a headline and an explanation, unless the data is current.
fn outage(model: &WallModel) -> Option<Banner> {
    let (headline, since, cause) = match model.freshness() {
        Freshness::Current => return None,
        Freshness::NoView(since) => ("NO VIEW", since, "no fleet data is available"),
        Freshness::StaleView(at) => (
            "STALE VIEW",
            Some(at),
            "the captain is down or cannot write the view",
        ),
        Freshness::NoCaptain(since) => ("NO CAPTAIN", since, "the data is stale"),
        Freshness::StalePools(at) => ("STALE POOLS", Some(at), "the captain cannot reach any pool"),
    };

    let since = since.map_or("yet".to_owned(), |at| format_since(model, at));
    Some(Banner {
        headline,
        detail: format!("{headline} {since}: {cause}"),
    })
}

/// Returns a headline and an explanation during an emergency stop.
fn emergency_stop(model: &WallModel) -> Option<Banner> {
    let stop = model.view.as_ref()?.stop.as_ref()?;
    let headline = "EMERGENCY STOP";
    let since = format_since(model, stop.at);
    Some(Banner {
        headline,
        detail: format!("{headline} by {} {since}: {}", stop.by, stop.effect()),
    })
}

/// Formats a time of the publisher's clock by the local one: `since 12:41`.
fn format_since(model: &WallModel, at: Timestamp) -> String {
    let at = at.checked_add(model.clock_offset).unwrap_or(at);
    format!("since {}", format::moment(at, model.now, &model.zone))
}

/// Draws the banner. Takes the top of `area`, or all of it if no recent values can be shown below.
fn render_banner(model: &WallModel, banner: &Banner, area: &mut Rect, buf: &mut Buffer) {
    let theme = model.theme();
    let mut text = Paragraphs::new(theme, area.width - PANEL_MARGIN);
    text.styled(&banner.detail, theme.down);
    if let Some(error) = &model.error {
        text.error(Health::Degraded, error);
    }

    let rows = cells(text.lines.len());
    let headline_rows = (area.height / 4).max(7);
    let mut height = headline_rows + rows + BORDER_ROWS;
    if model.recent_view().is_none() || height + tile::MIN_SIZE.height > area.height {
        height = area.height;
    }

    let mut inner = render_panel(
        health_panel(model, Health::Down, ""),
        take_top(area, height),
        buf,
    );
    render_lines(text.lines, take_bottom(&mut inner, rows), buf);
    render_large(model, banner.headline, theme.down, inner, buf);
}

/// Draws the title and the `banner` headline or alert summary on the left, and the `page` label or
/// the captain's host with the clock on the right.
fn render_status_bar(
    model: &WallModel,
    banner: Option<&str>,
    page: Option<String>,
    mut area: Rect,
    buf: &mut Buffer,
) {
    let theme = model.theme();
    let view = model.view.as_ref();

    let (health, summary) = match (banner, view) {
        (None, Some(view)) => model.alert_summary(view),
        _ => (Health::Down, banner.unwrap_or_default().to_owned()),
    };
    let title = view
        .and_then(|view| view.title.as_deref())
        .unwrap_or("pooldeck");
    let title = format::cut(title, usize::from(area.width / 4));
    let left = Line::from(vec![
        theme.bold(format!(" {title}  ")),
        theme.badge(health, &summary),
    ]);

    let note = if let Some(page) = page {
        page
    } else if banner.is_none()
        && let Some(captain) = view.and_then(|view| view.captain.as_ref())
    {
        format!("captain {}", format::cut(&captain.host, 12))
    } else {
        String::new()
    };
    let clock = format::clock(model.now, &model.zone);
    let right = Line::from(vec![Span::raw(note), theme.bold(format!("  {clock} "))]);

    if health == Health::Down {
        buf.set_style(area, theme.down.reversed());
    }

    // The left side gets the remaining columns, so that it never covers the clock.
    let width = cells(right.width());
    right.right_aligned().render(area, buf);
    area.width = area.width.saturating_sub(width + 1);
    render_lines([left], area, buf);
}

/// Returns a panel whose frame is solid for a failure, so that it stands out without colour.
fn health_panel(
    model: &WallModel,
    health: Health,
    title: impl Into<Line<'static>>,
) -> Block<'static> {
    let theme = model.theme();
    let block = panel(theme, title);
    if health < Health::Degraded {
        return block;
    }

    let frame = if model.has_half_blocks() {
        border::PROPORTIONAL_TALL
    } else {
        border::FULL
    };
    block.border_set(frame).border_style(theme.health(health))
}

/// Draws `text` in the largest block letters that fit, or else as ordinary text.
fn render_large(model: &WallModel, text: &str, style: Style, mut area: Rect, buf: &mut Buffer) {
    if let Some(font) = Font::fit(text, area.width, area.height, model.has_half_blocks()) {
        return font.render(text, style, area, buf);
    }

    let margin = area.height / 2;
    take_top(&mut area, margin);
    render_lines(
        [Line::styled(text.to_owned(), style.bold()).centered()],
        area,
        buf,
    );
}

/// Greys out stale values.
fn fade(theme: &Theme, area: Rect, buf: &mut Buffer) {
    buf.set_style(
        area,
        Style::new().fg(Color::Reset).not_bold().patch(theme.dim),
    );
}

/// Replaces the symbols that Linux console fonts lack. They have at most 512 glyphs.
fn to_console(buf: &mut Buffer) {
    // Start from ASCII, and then use a better symbol wherever the console has one.
    let original = buf.content.clone();
    to_ascii(buf);

    for (cell, original) in buf.content.iter_mut().zip(&original) {
        cell.set_symbol(match original.symbol() {
            "╭" => "┌",
            "╮" => "┐",
            "╰" => "└",
            "╯" => "┘",
            "▂" | "▃" => "░",
            "▄" | "▅" => "▒",
            "▆" | "▇" => "█",
            symbol @ ("─" | "│" | "┤" | "█" | "░" | "■" | "·") => symbol,
            symbol => match count_dots(symbol) {
                Some(..=3) => "░",
                Some(4..=6) => "▒",
                Some(_) => "█",
                None => continue,
            },
        });
    }
}
