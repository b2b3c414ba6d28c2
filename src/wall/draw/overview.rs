//! The main screen: a grid of pool tiles above the fleet map, alerts and runs.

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
    health_panel, render_large,
    tile::{self, Tile},
};
use crate::{
    status::{Health, format},
    tui::widgets::{
        PANEL_MARGIN, caption, cells, fleet_map::FleetMapView, gauge, panel, render_lines,
        render_panel, take_bottom, text::Paragraphs,
    },
    wall::{WallModel, WallView, schedule, view::WallRun},
};

const MIN_PANEL_HEIGHT: u16 = 7;
/// The approximate width of a server on the map, with its name and gauge.
const MAP_SERVER_WIDTH: u16 = 24;

/// Draws the screen. Returns a page label if the pools need several pages.
pub fn render(
    model: &WallModel,
    view: &WallView,
    mut area: Rect,
    buf: &mut Buffer,
) -> Option<String> {
    if area.height >= tile::MIN_SIZE.height + MIN_PANEL_HEIGHT {
        let map_width = area.width * if view.servers > 100 { 5 } else { 4 } / 10;
        let height = panel_height(view, map_width, area);
        let [map, mut activity] = take_bottom(&mut area, height)
            .layout(&Layout::horizontal([Length(map_width), Fill(1)]));
        render_map(model, view, map, buf);
        if !view.runs.is_empty() {
            let rows = cells(view.runs.len()).min(height / 2 - 2) + 2;
            let block = panel(model.theme(), format!("Runs: {}", view.open_runs));
            let inner = render_panel(block, take_bottom(&mut activity, rows), buf);
            for (run, row) in view.runs.iter().zip(inner.rows()) {
                render_run(model, run, row, buf);
            }
        }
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
        .map(|it| it.len().div_ceil(per_row))
        .sum();
    // Leaves room for one run, so that starting it does not move the tiles.
    let activity = view.alerts.len() + view.runs.len().max(1);
    let most = (area.height * 3 / 8).max(MIN_PANEL_HEIGHT);
    let least = (area.height / 5).max(MIN_PANEL_HEIGHT);
    let wanted = (cells(map.max(activity)) + 5).clamp(least, most);
    let tile_rows = cells(view.pools.len()).div_ceil(area.width / tile::MIN_SIZE.width);
    // One extra row gives a tile its trends.
    [tile::MIN_SIZE.height + 1, tile::MIN_SIZE.height]
        .into_iter()
        .map(|height| area.height.saturating_sub(tile_rows.saturating_mul(height)))
        .find(|left| *left >= least)
        .map_or(wanted, |left| left.min(wanted))
}

fn render_pools(
    model: &WallModel,
    view: &WallView,
    area: Rect,
    buf: &mut Buffer,
) -> Option<String> {
    let mut tiles: Vec<_> = view.pools.iter().map(|it| Tile::pool(model, it)).collect();
    if tiles.is_empty() {
        tiles.push(Tile::fleet(model, view));
    }
    let (width, height) = (usize::from(area.width), usize::from(area.height));
    let max_columns = usize::from(area.width / tile::MIN_SIZE.width);
    let max_rows = usize::from(area.height / tile::MIN_SIZE.height);
    let per_page = tiles.len().min(max_columns * max_rows);
    // Prefers the largest tiles that have about three columns per row.
    let rows = (per_page.div_ceil(max_columns).max(1)..=max_rows)
        .max_by_key(|rows| (width / per_page.div_ceil(*rows)).min(height / rows * 3 - 1))?;

    let pages = tiles.len().div_ceil(per_page);
    let down = view
        .pools
        .iter()
        .filter(|it| it.health == Health::Down)
        .count();
    let page = schedule::page(
        model.now,
        model.page_seconds,
        pages,
        down.div_ceil(per_page),
    );
    // The last page overlaps the previous one, so that it is full.
    let tiles = &tiles[(page * per_page).min(tiles.len() - per_page)..];
    for (index, row) in Layout::vertical(vec![Fill(1); rows])
        .split(area)
        .iter()
        .enumerate()
    {
        let tiles = &tiles[index * per_page / rows..(index + 1) * per_page / rows];
        let areas = Layout::horizontal(vec![Fill(1); tiles.len()]).split(*row);
        for (tile, area) in tiles.iter().zip(areas.iter()) {
            tile.render(*area, buf);
        }
    }
    (pages > 1).then(|| {
        format!(
            "page {}/{pages}{}",
            page + 1,
            if down > 0 { " pinned" } else { "" }
        )
    })
}

fn render_map(model: &WallModel, view: &WallView, area: Rect, buf: &mut Buffer) {
    let theme = model.theme();
    let note = match view.map.servers().count() {
        shown if shown < view.servers => format!("{} spare, {shown} shown", view.spare),
        _ => format!("{} spare", view.spare),
    };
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

fn render_alerts(model: &WallModel, view: &WallView, area: Rect, buf: &mut Buffer) {
    let theme = model.theme();
    let (health, summary) = model.alert_summary(view);
    let rows = usize::from(area.height - 2);
    let wrapped = |width| {
        let mut text = Paragraphs::new(theme, width);
        for alert in &view.alerts {
            text.hanging(
                theme.badge(alert.health, &format!("{} ", alert.subject)),
                &alert.text,
                Style::new(),
            );
        }
        text.lines
    };
    let mut lines = wrapped(area.width - PANEL_MARGIN);
    if lines.len() > rows {
        lines = wrapped(u16::MAX);
    }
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
    let total = view.critical.saturating_add(view.warnings);
    if let hidden @ 1.. = total.saturating_sub(view.alerts.len().min(rows)) {
        block = block.title_bottom(caption(format!("{hidden} more")).right_aligned());
    }
    let mut inner = render_panel(block, area, buf);
    let free = inner.height.saturating_sub(cells(lines.len()));
    if free >= 3 || lines.is_empty() {
        let mut below = take_bottom(&mut inner, free);
        if free > 3 {
            (below.y, below.height) = (below.y + 1, free - 1);
        }
        render_large(model, &summary, theme.health(health), below, buf);
    }
    render_lines(lines, inner, buf);
}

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
