//! The normal screen: a tile per pool, followed by alerts and open runs.

use ratatui::{buffer::Buffer, layout::Rect, text::Line};

use super::{bars::Page, draw_line, grid, grid::TileGrid, list, tile};
use crate::{
    status::Health,
    wall::{model::WallModel, schedule},
};

const MIN_LIST_ROWS: u16 = 3;

/// Lays out the tiles above a list of `list_rows` rows.
///
/// The list shrinks first when the tiles do not fit on one page. At least one row of tiles is
/// always shown.
fn layout(tiles: usize, list_rows: u16, area: Rect) -> TileGrid {
    let above = |below: u16| {
        let rows = area.height.saturating_sub(list_rows.min(below) + 1);
        TileGrid::fit(
            tiles,
            area.width,
            rows.max(grid::height(1)).min(area.height),
        )
    };
    let with_long_list = above(MIN_LIST_ROWS.max(area.height * 2 / 5));
    let with_short_list = above(MIN_LIST_ROWS);
    if with_long_list.tiles_per_page() < tiles
        && with_long_list.tiles_per_page() < with_short_list.tiles_per_page()
    {
        with_short_list
    } else {
        with_long_list
    }
}

/// Draws the current page and returns its pagination state.
pub fn draw(model: &WallModel, buffer: &mut Buffer, area: Rect) -> Page {
    let Some(view) = &model.view else {
        return Page::SINGLE;
    };
    let items = list::items(model, view, area.width);
    let list_rows: usize = items.iter().map(|item| item.lines.len()).sum();
    let list_rows = u16::try_from(list_rows).unwrap_or(u16::MAX);
    let grid = layout(view.pools.len(), list_rows, area);
    let used = if view.pools.is_empty() {
        1
    } else {
        grid.total_height()
    };
    let below = Rect {
        y: area.y + used + 1,
        height: area.height.saturating_sub(used + 1),
        ..area
    };
    let tile_pages = view.pools.len().div_ceil(grid.tiles_per_page()).max(1);
    let list_pages = list::pages(&items, usize::from(below.height));
    let pages = tile_pages.max(list_pages.len());
    let down = view.pools.iter().filter(|it| it.health == Health::Down);
    let alarms = items.iter().rposition(|item| item.alarm);
    let alarms = alarms.map_or(0, |index| {
        1 + list_pages
            .iter()
            .take_while(|page| page.end <= index)
            .count()
    });
    let pinned = down.count().div_ceil(grid.tiles_per_page()).max(alarms);
    let index = schedule::page(model.now, model.page_seconds, pages, pinned);

    let first = index % tile_pages * grid.tiles_per_page();
    let last = (first + grid.tiles_per_page()).min(view.pools.len());
    tile::draw(model, &view.pools[first..last], grid, buffer, area);
    if view.pools.is_empty() {
        draw_line(
            buffer,
            area,
            0,
            &Line::styled("no pool yet", model.appearance.theme.dim),
        );
    }
    let shown = &items[list_pages[index % list_pages.len()].clone()];
    let lines = shown.iter().flat_map(|item| &item.lines);
    for (y, line) in (0..below.height).zip(lines) {
        draw_line(buffer, below, y, line);
    }
    Page {
        index,
        count: pages,
        pinned: pinned > 0 && pages > 1,
        shows_error: false,
    }
}
