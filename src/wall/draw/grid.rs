//! Tile layout: the largest scale at which all tiles fit, or else pages of the smallest tiles.

use super::font;

const MAX_SCALE: u16 = 4;
/// Rows above a tile's digits: name, state and labels.
pub const HEADER_ROWS: u16 = 3;

/// Arrangement of the tiles on one page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TileGrid {
    /// Terminal cells per font pixel, in both directions.
    pub scale: u16,
    /// Tiles per row.
    pub columns: usize,
    /// Rows of tiles.
    pub rows: usize,
}

/// Width in cells of a three-digit number, including spacing.
pub const fn number_width(scale: u16) -> u16 {
    font::width(3, scale) + 2
}

/// Tile width in cells.
pub const fn width(scale: u16) -> u16 {
    2 * number_width(scale)
}

/// Tile height in cells.
pub const fn height(scale: u16) -> u16 {
    HEADER_ROWS + font::ROWS * scale
}

impl TileGrid {
    /// Fits `tiles` into `columns` by `rows` cells, with a blank line between tile rows.
    pub fn fit(tiles: usize, columns: u16, rows: u16) -> Self {
        let at_scale = |scale| Self {
            scale,
            columns: usize::from(columns / width(scale)),
            rows: usize::from((rows + 1) / (height(scale) + 1)),
        };
        let mut candidates = (1..=MAX_SCALE).rev().map(at_scale);
        let mut grid = candidates
            .find(|grid| grid.tiles_per_page() >= tiles.max(1))
            .unwrap_or_else(|| at_scale(1));
        grid.columns = grid.columns.max(1);
        grid.rows = grid.rows.clamp(1, tiles.div_ceil(grid.columns).max(1));
        grid
    }

    pub const fn tiles_per_page(&self) -> usize {
        self.columns * self.rows
    }

    /// Height of the grid in cells.
    pub fn total_height(&self) -> u16 {
        let rows = u16::try_from(self.rows).unwrap_or(u16::MAX);
        rows.saturating_mul(height(self.scale) + 1)
            .saturating_sub(1)
    }
}
