//! A map of all servers by zone, at the highest level of detail that fits.
//!
//! Every server has a tile with its name and CPU load. If they do not fit, it shows counts by zone.

use std::ops::RangeInclusive;

use pooldeck_model::usage::Resource;
use pooldeck_status::{
    Health, ServerRow,
    fleet_map::{FleetMap, MapServer},
    format,
};
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    style::Style,
    text::{Line, Span},
    widgets::Widget,
};

use super::{cells, gauge, render_lines, take_bottom, text::truncate, zone_table};
use crate::Theme;

const MAX_LABEL_WIDTH: usize = 11;
const MAX_LEGEND_ROWS: u16 = 4;
/// With more servers than this, screens give the map a larger panel.
pub const LARGE_FLEET: usize = 100;
/// The cells of a card beside its name and gauge: the symbol, `CPU`, the amounts and the gaps.
const CARD_TEXT_WIDTH: usize = 24;
/// CPU load in equal steps. A full block would touch the row above.
const LOAD_SYMBOLS: [&str; 7] = ["▁", "▂", "▃", "▄", "▅", "▆", "▇"];

/// The levels of detail, in the order in which they are tried.
const DETAILS: [Detail; 4] = [
    Detail::SpacedCard,
    Detail::Card,
    Detail::Gauge,
    Detail::Name,
];

/// How much of each server is shown.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Detail {
    /// The symbol, the CPU load in one cell, and the name.
    Name,
    /// The name and a CPU gauge.
    Gauge,
    /// The name, and a row each for CPU and memory with their amounts.
    Card,
    /// A card above a blank row.
    SpacedCard,
}

impl Detail {
    /// Returns the widths that a server's tile can have, including the gap after it.
    const fn widths(self, name_width: usize) -> RangeInclusive<usize> {
        match self {
            Self::Name => name_width + 4..=name_width + 10,
            Self::Gauge => name_width + 10..=name_width + 40,
            Self::Card | Self::SpacedCard => {
                let text = name_width + CARD_TEXT_WIDTH;
                text + 9..=text + 48
            }
        }
    }

    const fn height(self) -> usize {
        match self {
            Self::Name | Self::Gauge => 1,
            Self::Card => 2,
            Self::SpacedCard => 3,
        }
    }
}

/// An arrangement in which every server has its own tile.
#[derive(Clone, Copy)]
struct Grid {
    detail: Detail,
    tile_width: usize,
    per_row: usize,
    /// Many small zones are placed side by side, in columns of this width.
    column_width: usize,
    /// The lines in one such column.
    column_height: usize,
    /// Whether a blank row follows each zone.
    separates_zones: bool,
}

/// The map and its legend, without a border.
pub struct FleetMapView<'a> {
    theme: &'a Theme,
    map: &'a FleetMap,
    /// The symbol of each pool.
    letters: Vec<char>,
    name_width: usize,
    /// The source of the cards' amounts. If it is empty, no cards are drawn.
    rows: &'a [ServerRow],
}

impl<'a> FleetMapView<'a> {
    /// Assigns each pool an unused letter, from its name if possible.
    pub fn new(theme: &'a Theme, map: &'a FleetMap) -> Self {
        let mut letters = Vec::new();
        for name in &map.pools {
            // `o` and `X` stand for spare and down on ASCII terminals.
            let mut candidates = name
                .chars()
                .chain('a'..='z')
                .filter(|letter| letter.is_ascii_lowercase() && !"ox".contains(*letter));
            let initial = candidates.clone().next().unwrap_or('p');
            letters.push(
                candidates
                    .find(|letter| !letters.contains(letter))
                    .unwrap_or(initial),
            );
        }

        Self {
            theme,
            map,
            letters,
            name_width: map
                .servers()
                .map(|server| server.name.len())
                .max()
                .unwrap_or(0),
            rows: &[],
        }
    }

    /// Shows the cores and memory of each server, from `rows`, if there is room.
    pub fn with_amounts(self, rows: &'a [ServerRow]) -> Self {
        Self { rows, ..self }
    }

    /// Returns the pool's letter for a healthy member, and a symbol for the state of any other
    /// server.
    fn symbol(&self, server: &MapServer) -> Span<'static> {
        let pool = server
            .pool
            .and_then(|index| self.map.pools.get(index).zip(self.letters.get(index)));
        match (server.health, pool) {
            (Health::Ok, Some((name, letter))) => {
                let letter = if server.control_plane {
                    letter.to_ascii_uppercase()
                } else {
                    *letter
                };
                Span::styled(letter.to_string(), self.theme.pool(name))
            }
            (Health::Ok, None) => "○".into(),
            (Health::Down, _) => Span::styled(Health::Down.symbol(), self.theme.down.reversed()),
            (health, _) => Span::styled(health.symbol(), self.theme.health(health)),
        }
    }

    /// Returns a member's CPU load as one cell. It is blank for other servers and an unknown load.
    fn load(&self, server: &MapServer) -> Span<'static> {
        let pool = server.pool.and_then(|index| self.map.pools.get(index));
        let (Some(pool), Some(percent)) = (pool, server.cpu) else {
            return " ".into();
        };

        // Red blocks for busy servers would hide the one that is down.
        let step = usize::from(percent.min(99)) * LOAD_SYMBOLS.len() / 100;
        Span::styled(LOAD_SYMBOLS[step], self.theme.pool(pool))
    }

    /// Returns a server's padded name between two spaces.
    fn name(&self, server: &MapServer) -> Span<'static> {
        let style = if server.health == Health::Ok {
            Style::new()
        } else {
            self.theme.health(server.health)
        };
        Span::styled(format!(" {:1$} ", server.name, self.name_width), style)
    }

    /// Returns the line at `index` of a server's tile, padded to the tile's width.
    fn tile_line(&self, server: &MapServer, grid: Grid, index: usize) -> Line<'static> {
        let width = grid.tile_width;
        let symbol = self.symbol(server);

        let mut line = Line::default();
        match (grid.detail, index) {
            (Detail::Name, _) => line.extend([symbol, self.load(server), self.name(server)]),
            (Detail::Gauge, _) => {
                line.extend([symbol, self.name(server)]);
                let gauge_width = cells(width.saturating_sub(line.width() + 2));
                line.extend(gauge::percent(
                    self.theme,
                    server.cpu.map(u64::from),
                    gauge_width,
                ));
            }
            (Detail::Card | Detail::SpacedCard, 0) => {
                line.extend([symbol, self.name(server)]);
                line.extend(self.card_usage(server, Resource::Cpu, width));
            }
            (Detail::Card | Detail::SpacedCard, 1) => {
                line.push_span(" ".repeat(self.name_width + 3));
                line.extend(self.card_usage(server, Resource::Memory, width));
            }
            (Detail::Card | Detail::SpacedCard, _) => {}
        }

        let mut line = truncate(line, width);
        line.push_span(" ".repeat(width.saturating_sub(line.width())));
        line
    }

    /// Returns `CPU  52% ■■■■···· 8.3/16 cores` for a card that is `card_width` wide.
    fn card_usage(
        &self,
        server: &MapServer,
        resource: Resource,
        card_width: usize,
    ) -> Line<'static> {
        let row = self
            .rows
            .iter()
            .find(|row| row.name.as_str() == server.name);
        let ratio = row.and_then(|row| row.usage.get(resource));
        let (name, unit) = gauge::name_and_unit(resource);
        let gauge_width = cells(card_width - self.name_width - CARD_TEXT_WIDTH);

        let mut line = Line::from(self.theme.muted(format!(" {name} ")));
        line.extend(gauge::usage(self.theme, ratio, gauge_width));
        if ratio.is_some() {
            let amounts = gauge::used_of_total(resource, ratio, None);
            line.push_span(self.theme.muted(format!(" {amounts} {unit}")));
        }
        line
    }

    /// Returns a zone label followed by a space, or nothing if no zone has a name.
    fn label(&self, name: &str, width: usize) -> Line<'static> {
        if width == 0 {
            return Line::default();
        }
        self.theme
            .muted(format!("{:width$} ", format::short(name, width)))
            .into()
    }

    /// Returns the grid with the widest tiles that fits in `area`, if any does.
    fn grid(&self, detail: Detail, area: Rect) -> Option<Grid> {
        let zones = &self.map.zones;
        let tile_rows = usize::from(area.height) / detail.height();
        if zones.is_empty() || tile_rows == 0 || (detail >= Detail::Card && self.rows.is_empty()) {
            return None;
        }

        let columns = zones.len().div_ceil(tile_rows);
        let column_width = (usize::from(area.width) + 1) / columns;
        let space = column_width.checked_sub(label_width(zones.keys()) + 2)?;
        let largest = zones.values().map(Vec::len).max()?;
        let widths = detail.widths(self.name_width);
        let fewest = (space / widths.end()).min(largest).max(1);
        let most = space / widths.start();

        // Rows of equal length look best, so the even splits of the largest zone are tried first.
        let rows_with = |per_row: usize| -> usize {
            zones
                .values()
                .map(|zone| zone.len().div_ceil(per_row))
                .sum()
        };
        let per_row = (1..=tile_rows)
            .rev()
            .map(|rows| largest.div_ceil(rows))
            .chain([most])
            .filter(|per_row| (fewest..=most).contains(per_row))
            .find(|per_row| rows_with(*per_row) <= tile_rows * columns)?;

        let spare_lines =
            usize::from(area.height).saturating_sub(rows_with(per_row) * detail.height());
        let separates_zones = spare_lines >= zones.len() && largest > per_row;
        Some(Grid {
            detail,
            tile_width: (space / per_row).min(*widths.end()),
            per_row,
            column_width,
            // A card must not be split between two columns.
            column_height: if columns == 1 {
                area.height.into()
            } else {
                tile_rows * detail.height()
            },
            separates_zones,
        })
    }

    /// Draws every server. Returns the height that they take.
    fn render_grid(&self, grid: Grid, area: Rect, buf: &mut Buffer) -> u16 {
        let label_width = label_width(self.map.zones.keys());

        let mut lines = Vec::new();
        for (zone, servers) in self.map.sorted_zones() {
            // Only the first line of a zone has its name.
            let mut label = zone.as_str();
            for row in servers.chunks(grid.per_row) {
                for index in 0..grid.detail.height() {
                    let mut line = self.label(std::mem::take(&mut label), label_width);
                    line.extend(
                        row.iter()
                            .flat_map(|server| self.tile_line(server, grid, index)),
                    );
                    lines.push(line);
                }
            }
            if grid.separates_zones {
                lines.push(Line::default());
            }
        }

        for (index, lines) in lines.chunks(grid.column_height).enumerate() {
            let column = Rect {
                x: area.x + cells(index * grid.column_width),
                width: cells(grid.column_width - 1),
                ..area
            };
            render_lines(lines.iter().cloned(), column, buf);
        }
        cells(lines.len().min(grid.column_height))
    }

    /// Explains the symbols that occur, most important first.
    fn legend(&self, detail: Detail, width: u16) -> Vec<Line<'static>> {
        let mut entries = Vec::new();
        entries
            .extend(self.state_entries(&[(Health::Down, "down"), (Health::Degraded, "degraded")]));
        if detail < Detail::Gauge && !self.letters.is_empty() {
            entries.push(self.legend_entry(self.theme.muted("▁▃▅"), " CPU".to_owned()));
        }
        entries.extend(self.state_entries(&[(Health::Ok, "spare")]));
        for (name, letter) in self.map.pools.iter().zip(&self.letters) {
            let symbol = Span::styled(letter.to_string(), self.theme.pool(name));
            entries.push(self.legend_entry(symbol, format!(" {name}")));
        }
        entries.extend(self.state_entries(&[
            (Health::Unknown, "unknown"),
            (Health::Changing, "changing"),
            (Health::Unavailable, "unavailable"),
            (Health::Maintenance, self.maintenance_label()),
        ]));
        if !self.letters.is_empty() {
            entries.push(self.legend_entry(Span::default(), "capital: control plane".to_owned()));
        }

        let mut lines: Vec<Line> = Vec::new();
        for entry in entries {
            if let Some(line) = lines.last_mut()
                && line.width() + 2 + entry.width() <= width.into()
            {
                line.push_span("  ");
                line.extend(entry);
            } else {
                lines.push(entry);
            }
        }
        lines
    }

    /// Names the states that occur among those that share the symbol for maintenance.
    fn maintenance_label(&self) -> &'static str {
        let mut servers = self.map.servers();
        let has_maintenance =
            servers.any(|server| server.health == Health::Maintenance && !server.shut_down);
        let has_shutdown = self.map.servers().any(|server| server.shut_down);
        match (has_maintenance, has_shutdown) {
            (true, true) => "maintenance or shut down",
            (false, true) => "shut down",
            (_, false) => "maintenance",
        }
    }

    /// Returns a legend entry for each of the labelled `states` whose symbol occurs.
    fn state_entries(&self, states: &[(Health, &str)]) -> Vec<Line<'static>> {
        let mut entries = Vec::new();
        for &(health, label) in states {
            // A healthy member is drawn as its pool's letter, which has its own entry.
            let example = self.map.servers().find(|server| {
                server.health == health && (health != Health::Ok || server.pool.is_none())
            });
            if let Some(example) = example {
                entries.push(self.legend_entry(self.symbol(example), format!(" {label}")));
            }
        }
        entries
    }

    fn legend_entry(&self, symbol: Span<'static>, label: String) -> Line<'static> {
        Line::from(vec![symbol, self.theme.muted(label)])
    }
}

fn label_width<'a>(labels: impl Iterator<Item = &'a String>) -> usize {
    labels
        .map(|label| label.chars().count())
        .max()
        .unwrap_or(0)
        .min(MAX_LABEL_WIDTH)
}

impl Widget for FleetMapView<'_> {
    fn render(self, mut area: Rect, buf: &mut Buffer) {
        if area.is_empty() || self.map.counts.is_empty() {
            return;
        }

        // The symbols are useless without their legend, so it keeps its rows.
        let legend_rows = cells(self.legend(Detail::Name, area.width).len()).min(MAX_LEGEND_ROWS);
        let mut map = area;
        take_bottom(&mut map, legend_rows);
        let Some(grid) = DETAILS
            .into_iter()
            .find_map(|detail| self.grid(detail, map))
        else {
            return zone_table::render(self.theme, self.map, area, buf);
        };

        // The legend can also use the rows that the servers leave.
        let free = area.height - self.render_grid(grid, map, buf);
        let legend = self.legend(grid.detail, area.width);
        let below = take_bottom(&mut area, cells(legend.len()).min(free));
        render_lines(legend, below, buf);
    }
}
