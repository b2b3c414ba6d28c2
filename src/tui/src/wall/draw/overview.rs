//! The main screen: a grid of pool tiles above the fleet map, alerts and runs.

use pooldeck_status::{Health, format};
use ratatui::{
    buffer::Buffer,
    layout::{
        Constraint::{Fill, Length},
        Layout, Rect,
    },
    style::Style,
    text::Line,
    widgets::Widget,
};

use super::{
    BORDER_ROWS,
    font::Font,
    health_panel, render_large,
    tile::{self, Tile},
};
use crate::{
    wall::{
        WallModel, WallView, schedule,
        view::{WallAlert, WallRun},
    },
    widgets::{
        PANEL_MARGIN, caption, cells,
        fleet_map::{FleetMapView, LARGE_FLEET},
        gauge, panel, render_lines, render_panel, take_bottom, take_top,
        text::Paragraphs,
    },
};

const MIN_PANEL_HEIGHT: u16 = 7;
/// Height in rows of an alert in the largest block letters, including its message.
const ALERT_HEIGHT: u16 = 6;
/// Height in rows of an alert in the smallest block letters, including its message.
const MIN_ALERT_HEIGHT: u16 = 4;
/// The approximate width of a server on the map, with its name and gauge.
const MAP_SERVER_WIDTH: u16 = 24;

/// Draws the screen. Returns a page label if the pools need several pages.
pub fn render(
    model: &WallModel,
    view: &WallView,
    mut area: Rect,
    buf: &mut Buffer,
) -> Option<String> {
    // The lower panels are omitted if they would leave no room for a row of tiles.
    if area.height >= tile::MIN_SIZE.height + MIN_PANEL_HEIGHT {
        let map_tenths = if view.servers > LARGE_FLEET { 5 } else { 4 };
        let map_width = area.width * map_tenths / 10;
        let height = panel_height(view, map_width, area);
        let [map, mut activity] = take_bottom(&mut area, height)
            .layout(&Layout::horizontal([Length(map_width), Fill(1)]));
        render_map(model, view, map, buf);

        render_runs(model, view, &mut activity, buf);
        render_alerts(model, view, activity, buf);
    }

    render_pools(model, view, area, buf)
}

/// Returns the height that the lower panels need, reduced if that saves the pools from paging.
fn panel_height(view: &WallView, map_width: u16, area: Rect) -> u16 {
    let per_row = usize::from((map_width - PANEL_MARGIN) / MAP_SERVER_WIDTH).max(1);
    let map: usize = view
        .map
        .zones
        .values()
        .map(|servers| servers.len().div_ceil(per_row))
        .sum();
    let map = map.max(view.map.counts.len());
    // Independent of the alerts and runs, so that they do not move the tiles.
    let activity = usize::from(ALERT_HEIGHT) * 2;

    let most = (area.height * 3 / 8).max(MIN_PANEL_HEIGHT);
    let least = (area.height / 5).max(MIN_PANEL_HEIGHT);
    let wanted = (cells(map.max(activity)) + 5).clamp(least, most);

    let tile_rows = cells(view.pools.len()).div_ceil(area.width / tile::MIN_SIZE.width);
    // Try tiles with one extra row first, which gives them room for their trends.
    for tile_height in [tile::MIN_SIZE.height + 1, tile::MIN_SIZE.height] {
        let remaining = area
            .height
            .saturating_sub(tile_rows.saturating_mul(tile_height));
        if remaining >= least {
            return remaining.min(wanted);
        }
    }

    // The pools need several pages anyway.
    wanted
}

/// Draws the current page of the grid of tiles. Returns a page label if there are several pages.
fn render_pools(
    model: &WallModel,
    view: &WallView,
    area: Rect,
    buf: &mut Buffer,
) -> Option<String> {
    let mut tiles: Vec<_> = view
        .pools
        .iter()
        .map(|pool| Tile::pool(model, pool))
        .collect();
    if tiles.is_empty() {
        tiles.push(Tile::fleet(model, view));
    }

    let width = usize::from(area.width);
    let height = usize::from(area.height);
    let max_columns = usize::from(area.width / tile::MIN_SIZE.width);
    let max_rows = usize::from(area.height / tile::MIN_SIZE.height);
    let per_page = tiles.len().min(max_columns * max_rows);

    // Choose the number of rows that gives the largest tiles. A tile should be about three times
    // as wide as high, in cells, so it is measured by the side that falls short of that shape.
    let min_rows = per_page.div_ceil(max_columns).max(1);
    let rows = (min_rows..=max_rows).max_by_key(|&rows| {
        let tile_width = width / per_page.div_ceil(rows);
        let tile_height = height / rows;
        tile_width.min(tile_height * 3 - 1)
    })?;

    // While any pool is down, only the pages with such a pool rotate.
    let pages = tiles.len().div_ceil(per_page);
    let pinned: Vec<_> = view
        .pools
        .chunks(per_page)
        .enumerate()
        .filter(|(_, pools)| pools.iter().any(|pool| pool.health == Health::Down))
        .map(|(page, _)| page)
        .collect();
    let page = schedule::page(model.now, model.page_seconds, pages, &pinned);

    // The last page overlaps the previous one, so that it is full.
    let first = (page * per_page).min(tiles.len() - per_page);
    render_grid(&tiles[first..first + per_page], rows, area, buf);

    if pages <= 1 {
        return None;
    }
    let suffix = if pinned.is_empty() { "" } else { " pinned" };
    Some(format!("page {}/{pages}{suffix}", page + 1))
}

/// Spreads `tiles` evenly over `rows` rows, each of which fills the width of `area`.
fn render_grid(tiles: &[Tile<'_>], rows: usize, area: Rect, buf: &mut Buffer) {
    let row_areas = Layout::vertical(vec![Fill(1); rows]).split(area);
    for (index, row_area) in row_areas.iter().enumerate() {
        let row = &tiles[index * tiles.len() / rows..(index + 1) * tiles.len() / rows];
        let areas = Layout::horizontal(vec![Fill(1); row.len()]).split(*row_area);
        for (tile, area) in row.iter().zip(areas.iter()) {
            tile.render(*area, buf);
        }
    }
}

/// Draws the fleet map, and highlights the servers that are down.
fn render_map(model: &WallModel, view: &WallView, area: Rect, buf: &mut Buffer) {
    let theme = model.theme();
    let note = format!("{} spare", view.spare);
    let block = panel(
        theme,
        format!("Fleet: {}", format::count(view.servers, "server")),
    )
    .title_bottom(caption(note).right_aligned());
    FleetMapView::new(theme, &view.map).render(render_panel(block, area, buf), buf);

    // From a distance, a thin cross is lost among hundreds of letters.
    for position in area.positions() {
        if buf[position].symbol() == Health::Down.symbol() {
            buf[position].set_style(Style::new().reversed());
        }
    }
}

/// Draws as many alerts as fit, and counts the rest. The first ones get a headline in block letters,
/// unless they are standing advice, which would teach viewers to ignore headlines.
fn render_alerts(model: &WallModel, view: &WallView, area: Rect, buf: &mut Buffer) {
    let theme = model.theme();
    let (health, summary) = model.alert_summary(view);

    // A solid frame for every warning would make critical alerts easy to miss.
    let frame = if health == Health::Down {
        health
    } else {
        Health::Ok
    };
    let mut block = health_panel(model, frame, "Alerts");
    if view.acknowledged > 0 {
        block = block.title_bottom(caption(format!("{} acknowledged", view.acknowledged)));
    }

    let mut inner = block.inner(area);
    if view.alerts.is_empty() {
        render_large(model, &summary, theme.health(health), inner, buf);
    }

    // If not all alerts fit in block letters, half of the panel lists the others in plain text.
    let fitting = inner.height / ALERT_HEIGHT;
    let (headlines, rows) = match cells(view.alerts.len()) {
        count @ 1.. if count <= fitting => (count, inner.height / count),
        _ if fitting < 2 => (1, MIN_ALERT_HEIGHT),
        _ => (fitting / 2, ALERT_HEIGHT),
    };

    let mut shown = 0;
    let (advice, problems): (Vec<_>, Vec<_>) =
        view.alerts.iter().partition(|alert| alert.is_advice);
    for alert in problems.into_iter().chain(advice) {
        if inner.is_empty() {
            break;
        }
        if shown < usize::from(headlines) && !alert.is_advice {
            render_headline(model, alert, rows, &mut inner, buf);
        }

        let mut text = Paragraphs::new(theme, inner.width);
        let subject = theme.badge(alert.health, &format!("{} ", alert.subject));
        text.hanging(subject.clone(), &alert.text, Style::new());
        // A message wraps only into rows that no other alert needs.
        let later_alerts = view.alerts.len() - shown - 1;
        if text.lines.len() + later_alerts > usize::from(inner.height) {
            text.lines = vec![Line::from(vec![subject, alert.text.clone().into()])];
        }

        let height = cells(text.lines.len());
        render_lines(text.lines, take_top(&mut inner, height), buf);
        shown += 1;
    }

    // The view's list is truncated, so the total comes from its counts.
    let total = view.critical.saturating_add(view.warnings);
    if let hidden @ 1.. = total.saturating_sub(shown) {
        block = block.title_bottom(caption(format!("{hidden} more")).right_aligned());
    }
    block.render(area, buf);
}

/// Draws an alert's subject and label in block letters, or only its subject if both do not fit.
/// Takes fewer than `rows` from the top of `area`, which leaves one for the message.
fn render_headline(
    model: &WallModel,
    alert: &WallAlert,
    rows: u16,
    area: &mut Rect,
    buf: &mut Buffer,
) {
    let height = rows.min(area.height).saturating_sub(1);
    let headlines = [
        format!("{} {}", alert.subject, alert.label),
        alert.subject.clone(),
    ];

    if let Some((text, font)) = first_fitting(model, headlines, area.width, height) {
        let style = model.theme().health(alert.health);
        font.render(&text, style, take_top(area, font.height()), buf);
    }
}

/// Draws the open runs in at most the lower half of `area`, and removes those rows from it. The oldest
/// run also gets a headline in block letters, if that leaves a row for every run.
fn render_runs(model: &WallModel, view: &WallView, area: &mut Rect, buf: &mut Buffer) {
    let Some(oldest) = view.runs.first() else {
        return;
    };

    let max_rows = area.height / 2 - BORDER_ROWS;
    let rows = cells(view.runs.len()).min(max_rows);
    let WallRun { title, percent, .. } = oldest;
    let texts = [
        format!("{title} {percent}%"),
        title.clone(),
        format!("{percent}%"),
    ];
    // It is never larger than the headline of an alert.
    let height = (max_rows - rows).min(MIN_ALERT_HEIGHT - 1);
    let headline = first_fitting(model, texts, area.width - PANEL_MARGIN, height);
    let headline_rows = headline.as_ref().map_or(0, |(_, font)| font.height());

    let block = panel(model.theme(), format!("Runs: {}", view.open_runs));
    let mut inner = render_panel(
        block,
        take_bottom(area, headline_rows + rows + BORDER_ROWS),
        buf,
    );
    if let Some((text, font)) = headline {
        let style = model.theme().health(oldest.health);
        font.render(&text, style, take_top(&mut inner, headline_rows), buf);
    }
    for (run, row) in view.runs.iter().zip(inner.rows()) {
        render_run(model, run, row, buf);
    }
}

/// Returns the first of `texts` that fits in block letters, with its font.
fn first_fitting(
    model: &WallModel,
    texts: impl IntoIterator<Item = String>,
    width: u16,
    height: u16,
) -> Option<(String, Font)> {
    texts.into_iter().find_map(|text| {
        let font = Font::fit(&text, width, height, model.has_half_blocks())?;
        Some((text, font))
    })
}

/// Draws one row with a run's title, activity and progress bar.
fn render_run(model: &WallModel, run: &WallRun, area: Rect, buf: &mut Buffer) {
    let theme = model.theme();
    let [label, progress] = area.layout(&Layout::horizontal([Fill(2), Fill(1)]).spacing(1));

    let detail = format!(
        "  {}, {}, {}",
        run.phase,
        format::age(model.age(run.since)),
        run.by
    );
    render_lines(
        [Line::from(vec![
            theme.badge(run.health, &run.title),
            theme.muted(detail),
        ])],
        label,
        buf,
    );

    let mut bar = Line::from(format!("{:>3}% ", run.percent));
    let width = progress.width.saturating_sub(cells(bar.width()));
    bar.extend(gauge::bar(
        theme,
        run.percent.into(),
        width,
        theme.health(run.health),
    ));
    bar.render(progress, buf);
}
