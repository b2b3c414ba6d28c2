//! A chart of cores or GiB over time, with a scale that fits its values.

use pooldeck_model::cluster::pool_usage::Metric;
use pooldeck_status::pool_usage::amount_text;
use ratatui::{buffer::Buffer, layout::Rect, style::Style, widgets::Widget};

use super::chart::Chart;
use crate::Theme;

/// One series as a filled area and another as a line. Both are oldest first, and `None` is a gap.
pub struct AmountChart<'a> {
    pub theme: &'a Theme,
    /// Selects the unit of the axis.
    pub metric: Metric,
    pub area: &'a [Option<u64>],
    pub line: &'a [Option<u64>],
    pub style: Style,
}

impl Widget for AmountChart<'_> {
    fn render(self, area: Rect, buf: &mut Buffer) {
        let peak = self.area.iter().chain(self.line).flatten().max();
        let top = axis_top(peak.copied().unwrap_or(0), self.metric.unit());
        let label = peak.map_or_else(String::new, |_| axis_label(self.metric, top));

        let chart = Chart {
            theme: self.theme,
            area: &percentages(self.area, top),
            line: &percentages(self.line, top),
            style: self.style,
        };
        chart.render_with_axis(&label, "", area, buf);
    }
}

/// Rounds up to a number with one significant digit, or to 1.5 or 2.5 times a power of ten.
fn axis_top(peak: u64, unit: u64) -> u64 {
    let hundredths = (u128::from(peak) * 100).div_ceil(unit.into()).max(10);
    let magnitude = 10_u128.pow(hundredths.ilog10() - 1);
    let steps = [10, 15, 20, 25, 30, 40, 50, 60, 80, 100].map(|step| step * magnitude);
    let top = steps.into_iter().find(|step| *step >= hundredths);

    let top = (top.unwrap_or(hundredths) * u128::from(unit)).div_ceil(100);
    top.try_into().unwrap_or(u64::MAX)
}

fn axis_label(metric: Metric, top: u64) -> String {
    match top / metric.unit() {
        units @ 10_000.. => format!("{}k", units / 1000),
        _ => amount_text(metric, Some(top)),
    }
}

/// Converts each value to a percentage of `top`.
fn percentages(series: &[Option<u64>], top: u64) -> Vec<Option<u8>> {
    let percent = |value| u8::try_from(u128::from(value) * 100 / u128::from(top)).ok();
    series.iter().map(|point| point.and_then(percent)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn axis_ends_at_a_round_number_above_the_peak() {
        for (peak, top) in [(0, 100), (101, 150), (8000, 8000), (61_000, 80_000)] {
            assert_eq!(axis_top(peak, 1000), top);
        }
        assert_eq!(axis_top(u64::MAX, 1 << 30), u64::MAX);
    }
}
