//! Charts of utilization over time, drawn in braille dots. Missing data is a gap.

use ratatui::{
    buffer::Buffer,
    layout::Rect,
    style::{Color, Style},
    text::{Line, Span},
    widgets::{
        Widget,
        canvas::{Canvas, Points},
    },
};

use crate::Theme;

const AXIS_WIDTH: u16 = 5;
/// The dots of one braille cell.
const DOT_COLUMNS: u16 = 2;
const DOT_ROWS: u16 = 4;
/// The braille pattern without dots. Each of the lower eight bits adds one.
const BRAILLE_BLANK: u32 = 0x2800;
/// A sample of a chart's line, for a legend.
pub const LINE_SYMBOL: &str = "╌";

/// Returns the part of a chart's area that is to the right of its value axis.
pub fn plot_area(area: Rect) -> Rect {
    Rect {
        x: area.x + AXIS_WIDTH,
        width: area.width.saturating_sub(AXIS_WIDTH),
        ..area
    }
}

/// A filled area with a dashed line over it. Both series are percentages, oldest first, and are
/// stretched or averaged to the chart's width.
pub struct Chart<'a> {
    pub theme: &'a Theme,
    pub area: &'a [Option<u8>],
    /// Empty for a chart without a line.
    pub line: &'a [Option<u8>],
    /// The style of the area.
    pub style: Style,
}

impl Widget for Chart<'_> {
    fn render(self, area: Rect, buf: &mut Buffer) {
        self.render_with_axis("100%", "50", area, buf);
    }
}

impl Chart<'_> {
    /// Draws the chart with these labels at the top and in the middle of its axis.
    pub fn render_with_axis(self, top: &str, middle: &str, area: Rect, buf: &mut Buffer) {
        if area.width <= AXIS_WIDTH {
            return;
        }

        for (index, row) in (0..).zip(area.rows()) {
            let label = match index {
                0 => top,
                _ if index + 1 == area.height => "0",
                _ if area.height >= 5 && index == area.height / 2 => middle,
                _ => "",
            };
            self.theme.muted(format!("{label:>4}┤")).render(row, buf);
        }

        self.render_plot(plot_area(area), buf);
    }

    /// Draws the chart without its axis.
    pub fn render_plot(self, plot: Rect, buf: &mut Buffer) {
        if plot.is_empty() {
            return;
        }

        let (width, height) = (plot.width * DOT_COLUMNS, plot.height * DOT_ROWS);
        let tops = heights(self.area, width, height).into_iter();
        let columns = (0..width).zip(tops.zip(heights(self.line, width, height)));

        // A cell has only one colour, so the line is a groove where it crosses the area.
        let (mut filled, mut dashes) = (Vec::new(), Vec::new());
        for (x, (top, line)) in columns {
            let point = |dot: u16| (f64::from(x), f64::from(dot - 1));
            let top = top.unwrap_or(0);
            filled.extend(
                (1..=top)
                    .filter(|dot| *dot == top || Some(*dot) != line)
                    .map(point),
            );

            let is_dash = (x / DOT_COLUMNS).is_multiple_of(2);
            dashes.extend(line.filter(|line| is_dash && *line > top).map(point));
        }

        Canvas::default()
            .x_bounds([0.0, f64::from(width - 1)])
            .y_bounds([0.0, f64::from(height - 1)])
            .paint(|canvas| {
                for (coords, style) in [(&dashes, self.theme.strong), (&filled, self.style)] {
                    let color = style.fg.unwrap_or(Color::Reset);
                    canvas.draw(&Points { coords, color });
                }
            })
            .render(plot, buf);

        // An empty series has not been read yet.
        if !self.area.is_empty() && filled.is_empty() && dashes.is_empty() {
            let middle = Rect {
                y: plot.y + plot.height / 2,
                height: 1,
                ..plot
            };
            Line::from(self.theme.muted("no data"))
                .centered()
                .render(middle, buf);
        }
    }
}

/// Returns a chart that is one line high, for a table cell.
pub fn sparkline(series: &[Option<u8>], width: u16, style: Style) -> Line<'static> {
    // The dots of a cell's left and right column, filled from the bottom to each height.
    const LEFT: [u32; 5] = [0, 0x40, 0x44, 0x46, 0x47];
    const RIGHT: [u32; 5] = [0, 0x80, 0xa0, 0xb0, 0xb8];

    let heights = heights(series, width * DOT_COLUMNS, DOT_ROWS);
    let cells = heights.as_chunks().0.iter().map(|pair: &[Option<u16>; 2]| {
        let [left, right] = pair.map(|dots| usize::from(dots.unwrap_or(0)));
        match LEFT[left] | RIGHT[right] {
            0 => ' ',
            dots => char::from_u32(BRAILLE_BLANK + dots).unwrap_or(' '),
        }
    });
    Span::styled(cells.collect::<String>(), style).into()
}

/// Returns the number of dots in `symbol`, or `None` if it is not a braille pattern.
pub fn count_dots(symbol: &str) -> Option<u32> {
    let dots = u32::from(symbol.chars().next()?).checked_sub(BRAILLE_BLANK)?;
    (dots <= 0xff).then_some(dots.count_ones())
}

/// Returns the height of each of `width` columns, from 1 to `levels`. The minimum is 1, so that 0%
/// differs from a gap.
fn heights(series: &[Option<u8>], width: u16, levels: u16) -> Vec<Option<u16>> {
    let width = usize::from(width);
    (0..width)
        .map(|column| {
            // Each column takes at least one point, which stretches a short series.
            let start = column * series.len() / width;
            let end = ((column + 1) * series.len() / width).max(start + 1);

            let known = series.get(start..end)?.iter().flatten();
            let sum: usize = known
                .clone()
                .map(|percent| usize::from(*percent.min(&100)))
                .sum();
            let scaled = (sum * usize::from(levels)).checked_div(known.count())?;
            u16::try_from((scaled + 50) / 100)
                .ok()
                .map(|height| height.max(1))
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gaps_stay_blank_and_do_not_lower_the_average() {
        let series = [
            Some(0),
            Some(0),
            None,
            None,
            None,
            Some(100),
            Some(100),
            Some(0),
        ];
        let text = |width| sparkline(&series, width, Style::new()).to_string();
        assert_eq!(text(2), "⡀⣧");
        assert_eq!(text(8), "⣀⣀   ⣿⣿⣀");
    }

    #[test]
    fn line_is_a_groove_in_the_area_and_dashed_outside_it() {
        let mut buf = Buffer::empty(Rect::new(0, 0, 4, 2));
        let chart = Chart {
            theme: &Theme::MONO,
            area: &[Some(75), None],
            line: &[Some(50)],
            style: Style::new(),
        };
        chart.render_plot(buf.area, &mut buf);
        assert_eq!(buf, Buffer::with_lines(["⣤⣤  ", "⣶⣶⠉ "]));
    }
}
