//! A map of all servers by zone, at the highest level of detail that fits.
//!
//! A server is a labelled tile, a symbol, or one of several behind a symbol. In the last case the
//! least healthy one is drawn, so a failure is visible at any scale.

use std::cmp::Reverse;

use pooldeck_state::status::{
    Health,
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

use super::{cells, gauge, render_lines, take_bottom};
use crate::Theme;

const MAX_LABEL_WIDTH: usize = 11;
const MAX_LEGEND_ROWS: u16 = 4;

/// The levels of detail, in the order in which they are tried.
const DETAILS: [Detail; 6] = [
    Detail::Gauge(21),
    Detail::Gauge(16),
    Detail::Gauge(11),
    Detail::Name,
    Detail::SpacedSymbol,
    Detail::Symbol,
];

/// How much of each server is shown.
#[derive(Clone, Copy, PartialEq)]
enum Detail {
    /// The name and a CPU gauge of this width.
    Gauge(u16),
    Name,
    SpacedSymbol,
    Symbol,
}

/// Neighbouring zones that share a label, because the map has too few rows for all zones.
struct ZoneGroup<'a> {
    label: String,
    servers: Vec<&'a MapServer>,
}

/// The map and its legend, without a border.
pub struct FleetMapView<'a> {
    theme: &'a Theme,
    map: &'a FleetMap,
    /// The symbol of each pool.
    letters: Vec<char>,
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
        }
    }

    /// Returns the pool's letter for a healthy member, and a symbol for the state of any other
    /// server.
    fn symbol(&self, server: &MapServer) -> Span<'static> {
        let pool = server
            .pool
            .and_then(|index| Some((index, self.letters.get(index)?)));
        match (server.health, pool) {
            (Health::Ok, Some((index, letter))) => {
                let letter = if server.control_plane {
                    letter.to_ascii_uppercase()
                } else {
                    *letter
                };
                Span::styled(letter.to_string(), self.theme.pool(index))
            }
            (Health::Ok, None) => "○".into(),
            (Health::Down, _) => Span::styled(Health::Down.symbol(), self.theme.down.reversed()),
            (health, _) => Span::styled(health.symbol(), self.theme.health(health)),
        }
    }

    fn tile(&self, server: &MapServer, detail: Detail, name_width: usize) -> Line<'static> {
        let mut line = Line::from(self.symbol(server));
        if matches!(detail, Detail::Gauge(_) | Detail::Name) {
            let style = if server.health == Health::Ok {
                Style::new()
            } else {
                self.theme.health(server.health)
            };
            line.push_span(Span::styled(
                format!(" {:name_width$} ", server.name),
                style,
            ));
        }

        if let Detail::Gauge(width) = detail {
            line.extend(gauge::percent(self.theme, server.cpu.map(u64::from), width));
            line.push_span("  ");
        }

        if detail != Detail::Symbol {
            line.push_span(" ");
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

    /// Draws every server, or draws nothing and returns `None` if they do not fit. Many small zones
    /// are placed side by side.
    fn render_detailed(&self, detail: Detail, area: Rect, buf: &mut Buffer) -> Option<()> {
        let zones = &self.map.zones;
        let height = usize::from(area.height);
        let label_width = label_width(zones.keys());
        let name_width = self.map.servers().map(|server| server.name.len()).max()?;
        let tile_width = self
            .tile(self.map.servers().next()?, detail, name_width)
            .width();

        let columns = zones.len().div_ceil(height);
        let column_width = (usize::from(area.width) + 1) / columns;
        let per_row = column_width.checked_sub(label_width + 2)? / tile_width;
        if per_row == 0 {
            return None;
        }

        let rows = |zone: &Vec<MapServer>| zone.len().div_ceil(per_row);
        let spare_rows = (height * columns).checked_sub(zones.values().map(rows).sum())?;

        let mut lines = Vec::new();
        for (zone, servers) in self.map.sorted_zones() {
            for (index, servers) in servers.chunks(per_row).enumerate() {
                let mut line = self.label(if index == 0 { zone } else { "" }, label_width);
                line.extend(
                    servers
                        .iter()
                        .flat_map(|server| self.tile(server, detail, name_width)),
                );
                lines.push(line);
            }

            // Zones are separated only if there is a spare row for each of them.
            if spare_rows >= zones.len() && rows(servers) > 1 {
                lines.push(Line::default());
            }
        }

        for (index, lines) in lines.chunks(height).enumerate() {
            let column = Rect {
                x: area.x + cells(index * column_width),
                width: cells(column_width - 1),
                ..area
            };
            render_lines(lines.iter().cloned(), column, buf);
        }
        Some(())
    }

    /// Merges neighbouring zones into at most `max_groups` groups, each sorted by pool.
    fn zone_groups(&self, max_groups: usize) -> Vec<ZoneGroup<'a>> {
        let zones = self.map.sorted_zones();
        zones
            .chunks(zones.len().div_ceil(max_groups))
            .map(|zones| {
                let label = match zones {
                    [(first, _), .., (last, _)] => format!("{first}…{last}"),
                    _ => zones[0].0.clone(),
                };
                let mut servers: Vec<_> = zones.iter().flat_map(|(_, servers)| *servers).collect();
                servers.sort_by_key(|server| (server.pool.is_none(), server.pool));
                ZoneGroup { label, servers }
            })
            .collect()
    }

    /// Merges neighbouring zones and servers until they fit. Returns the servers per symbol.
    fn render_merged(&self, area: Rect, buf: &mut Buffer) -> usize {
        let height = usize::from(area.height);
        let groups = self.zone_groups(height);
        let label_width = label_width(groups.iter().map(|group| &group.label));
        let per_row = usize::from(area.width)
            .saturating_sub(label_width + 1)
            .max(1);

        // Each symbol stands for as few servers as the height allows.
        let scale = (1..=self.map.servers().count())
            .find(|scale| {
                let rows = groups
                    .iter()
                    .map(|group| group.servers.len().div_ceil(per_row * scale));
                rows.sum::<usize>() <= height
            })
            .unwrap_or(1);

        let mut lines = Vec::new();
        for ZoneGroup { label, servers } in &groups {
            for (index, row) in servers.chunks(per_row * scale).enumerate() {
                let mut line = self.label(if index == 0 { label } else { "" }, label_width);
                line.extend(
                    row.chunks(scale)
                        .filter_map(|cell| self.merged_symbol(cell)),
                );
                lines.push(line);
            }
        }

        render_lines(lines, area, buf);
        scale
    }

    /// Returns the symbol of the least healthy of `servers`.
    fn merged_symbol(&self, servers: &[&MapServer]) -> Option<Span<'static>> {
        // A server that is merely unavailable is not worth hiding its neighbours for.
        let worst = servers
            .iter()
            .min_by_key(|server| Reverse(server.health.max(Health::Unavailable)))?;
        Some(self.symbol(worst))
    }

    /// Explains the symbols that occur, most important first.
    fn legend(&self, note: Option<String>, width: u16) -> Vec<Line<'static>> {
        let mut entries = Vec::new();
        if let Some(note) = note {
            entries.push(self.legend_entry(Span::default(), note));
        }
        entries.extend(self.state_entries(&[
            (Health::Down, "down"),
            (Health::Degraded, "degraded"),
            (Health::Ok, "spare"),
        ]));
        for (index, (name, letter)) in self.map.pools.iter().zip(&self.letters).enumerate() {
            let symbol = Span::styled(letter.to_string(), self.theme.pool(index));
            entries.push(self.legend_entry(symbol, format!(" {name}")));
        }
        entries.extend(self.state_entries(&[
            (Health::Unknown, "unknown"),
            (Health::Changing, "changing"),
            (Health::Unavailable, "unavailable"),
            (Health::Maintenance, "maintenance"),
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
    fn render(self, area: Rect, buf: &mut Buffer) {
        if area.is_empty() || self.map.zones.is_empty() {
            return;
        }

        // The legend shrinks to one row before any servers are merged.
        let legend = self.legend(None, area.width);
        let legend_rows = cells(legend.len())
            .min(area.height / 2)
            .min(MAX_LEGEND_ROWS);
        for rows in (legend_rows.min(1)..=legend_rows).rev() {
            let mut map = area;
            let below = take_bottom(&mut map, rows);
            for detail in DETAILS {
                if self.render_detailed(detail, map, buf).is_some() {
                    return render_lines(legend, below, buf);
                }
            }
        }

        let mut map = area;
        let below = take_bottom(&mut map, legend_rows.min(1));
        let scale = self.render_merged(map, buf);
        let note = (scale > 1).then(|| format!("{scale} servers per cell"));
        render_lines(self.legend(note, area.width), below, buf);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_failed_server_is_visible_at_any_scale() {
        for (servers, zones) in [
            (6, 1),
            (24, 2),
            (200, 10),
            (1000, 3),
            (1000, 80),
            (10_000, 900),
        ] {
            for failed in [0, servers / 2, servers - 1] {
                let mut map = FleetMap {
                    pools: vec!["web".to_owned()],
                    ..FleetMap::default()
                };
                for index in 0..servers {
                    map.zones
                        .entry(format!("r{}", index % zones))
                        .or_default()
                        .push(MapServer {
                            name: format!("s{index}"),
                            health: if index == failed {
                                Health::Down
                            } else {
                                Health::Ok
                            },
                            pool: Some(0),
                            control_plane: false,
                            cpu: None,
                        });
                }
                for (width, height) in [(22, 1), (22, 3), (30, 6), (90, 12)] {
                    let mut buf = Buffer::empty(Rect::new(0, 0, width, height));
                    FleetMapView::new(&Theme::MONO, &map).render(buf.area, &mut buf);
                    let text: String = buf
                        .content
                        .iter()
                        .map(ratatui::buffer::Cell::symbol)
                        .collect();
                    assert_eq!(
                        text.replace("✕ down", "").matches('✕').count(),
                        1,
                        "{buf:?}"
                    );
                }
            }
        }
    }
}
