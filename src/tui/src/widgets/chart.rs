//! Charts of utilization over time. The scale is always 0 to 100%, and missing data is a gap.

use ratatui::{
    buffer::Buffer,
    layout::Rect,
    style::Style,
    text::{Line, Span},
    widgets::{Sparkline, Widget},
};

use crate::Theme;

pub(super) const AXIS_WIDTH: u16 = 5;

/// Returns the part of a chart's area that is to the right of its value axis.
pub fn plot_area(area: Rect) -> Rect {
    Rect {
        x: area.x + AXIS_WIDTH,
        width: area.width.saturating_sub(AXIS_WIDTH),
        ..area
    }
}

/// A filled area chart with a percentage axis.
pub struct Chart<'a> {
    pub theme: &'a Theme,
    /// Percentages, oldest first. They are stretched or averaged to the chart's width.
    pub series: &'a [Option<u8>],
    pub style: Style,
}

impl Widget for Chart<'_> {
    fn render(self, area: Rect, buf: &mut Buffer) {
        if area.width <= AXIS_WIDTH || area.height == 0 {
            return;
        }

        for (index, row) in (0..).zip(area.rows()) {
            let label = match index {
                0 => "100%",
                _ if index + 1 == area.height => "0",
                _ if area.height >= 5 && index == area.height / 2 => "50",
                _ => "",
            };
            self.theme.muted(format!("{label:>4}┤")).render(row, buf);
        }

        self.render_plot(plot_area(area), buf);
    }
}

impl Chart<'_> {
    /// Draws the chart without its axis.
    pub fn render_plot(self, plot: Rect, buf: &mut Buffer) {
        if plot.is_empty() {
            return;
        }

        let bars = bar_heights(self.series, plot.width, plot.height);
        Sparkline::default()
            .data(&bars)
            .max(u64::from(plot.height) * 8)
            .style(self.style)
            .render(plot, buf);

        if !self.series.is_empty() && bars.iter().all(Option::is_none) {
            let middle = Rect {
                y: plot.y + plot.height / 2,
                height: 1,
                ..plot
            };
            Line::from(self.theme.muted("no data"))
                .style(Style::reset())
                .centered()
                .render(middle, buf);
        }
    }
}

/// Returns a chart that is one line high, for a table cell.
pub fn sparkline(series: &[Option<u8>], width: u16, style: Style) -> Line<'static> {
    const SYMBOLS_BY_EIGHTHS: &str = " ▁▂▃▄▅▆▇█";

    let text: String = bar_heights(series, width, 1)
        .into_iter()
        .filter_map(|height| usize::try_from(height.unwrap_or(0)).ok())
        .filter_map(|eighths| SYMBOLS_BY_EIGHTHS.chars().nth(eighths))
        .collect();
    Span::styled(text, style).into()
}

/// Returns the height of each column in eighths of a row. It is at least 1, so that 0% differs from
/// a gap.
pub(super) fn bar_heights(series: &[Option<u8>], width: u16, rows: u16) -> Vec<Option<u64>> {
    let width = usize::from(width);
    (0..width)
        .map(|column| {
            // Each column takes at least one point, which stretches a short series.
            let start = column * series.len() / width;
            let end = ((column + 1) * series.len() / width).max(start + 1);
            mean_height(series.get(start..end)?, rows)
        })
        .collect()
}

/// Returns the rounded mean of the known `percentages` in eighths of a row, if any is known.
fn mean_height(percentages: &[Option<u8>], rows: u16) -> Option<u64> {
    let known = percentages.iter().flatten();
    let sum: u64 = known
        .clone()
        .map(|percent| u64::from(*percent.min(&100)))
        .sum();
    let scaled = (sum * u64::from(rows) * 8).checked_div(known.count() as u64)?;
    Some(((scaled + 50) / 100).max(1))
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
        assert_eq!(text(4), "▁ █▄");
        assert_eq!(text(16), "▁▁▁▁      ████▁▁");
    }
}
