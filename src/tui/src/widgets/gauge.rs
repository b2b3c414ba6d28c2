//! One-line gauges. They are text, unlike ratatui's, so that they fit in table cells.

use pooldeck_model::usage::{Ratio, Resource};
use pooldeck_status::format;
use ratatui::{
    style::Style,
    text::{Line, Span},
};

use super::cells;
use crate::Theme;

/// A bar beside a figure is omitted if it would be shorter than this.
pub const MIN_BAR_WIDTH: u16 = 3;

/// Returns `■■■■····`. The bar is empty only at 0% and full only from 100%.
pub fn bar(theme: &Theme, percent: u64, width: u16, style: Style) -> Line<'static> {
    let width = usize::from(width);
    let filled = match usize::try_from(percent) {
        Ok(0) => 0,
        Ok(percent @ ..100) => ((percent * width + 50) / 100)
            .max(1)
            .min(width.saturating_sub(1)),
        _ => width,
    };

    Line::from(vec![
        Span::styled("■".repeat(filled), style),
        theme.muted("·".repeat(width - filled)),
    ])
}

/// Returns ` 52% ■■■■····` in `width` cells, coloured by load. An unknown value has no bar.
pub fn percent(theme: &Theme, percent: Option<u64>, width: u16) -> Line<'static> {
    let Some(percent) = percent else {
        return theme
            .muted(format!("{:1$}", "   -", usize::from(width)))
            .into();
    };

    let bar_width = width.saturating_sub(5);
    if bar_width < MIN_BAR_WIDTH {
        return Span::styled(format!("{percent:>3}%"), theme.load(percent)).into();
    }

    let mut line = bar(theme, percent, bar_width, theme.load(percent));
    line.spans.insert(0, format!("{percent:>3}% ").into());
    line
}

/// Like [`percent`], with `*` after the percentage of a partial total.
pub fn usage(theme: &Theme, ratio: Option<Ratio>, width: u16) -> Line<'static> {
    let mut line = percent(theme, ratio.map(|ratio| ratio.percent().into()), width);
    if let Some(ratio) = ratio
        && ratio.partial
    {
        line.spans[0].content = format!("{:>3}%*", ratio.percent()).into();
    }
    line
}

/// Formats the used and total cores or GiB: `51/56`. If the usage is unknown, the total is
/// `capacity`: `-/56`. The same holds if only some servers report it: `12*/56`.
pub fn used_of_total(resource: Resource, ratio: Option<Ratio>, capacity: Option<u64>) -> String {
    match (ratio, capacity) {
        (Some(ratio), Some(total)) if ratio.partial => {
            format!(
                "{}*/{}",
                amount(resource, ratio.used),
                amount(resource, total)
            )
        }
        (Some(Ratio { used, total, .. }), _) => {
            format!("{}/{}", amount(resource, used), amount(resource, total))
        }
        (None, Some(total)) => format!("-/{}", amount(resource, total)),
        (None, None) => "-".to_owned(),
    }
}

/// Formats a capacity before and after a resize: `128→160`.
pub fn change(resource: Resource, current: u64, planned: u64) -> String {
    format!(
        "{}→{}",
        amount(resource, current),
        amount(resource, planned)
    )
}

/// Like [`used_of_total`], for a pool that a run may be resizing to `planned`: `72/128→160`. If that
/// is wider than `width`, the used amount is omitted.
pub fn pool_amounts(
    resource: Resource,
    ratio: Option<Ratio>,
    capacity: Option<u64>,
    planned: Option<u64>,
    width: u16,
) -> String {
    let amounts = used_of_total(resource, ratio, capacity);
    let Some(planned) = planned else {
        return amounts;
    };

    let full = format!("{amounts}→{}", amount(resource, planned));
    if capacity.is_some() && full.chars().count() <= width.into() {
        return full;
    }
    change(resource, capacity.unwrap_or(0), planned)
}

/// Returns the short name of a resource and the unit of its [`amount`].
pub const fn name_and_unit(resource: Resource) -> (&'static str, &'static str) {
    match resource {
        Resource::Cpu => ("CPU", "cores"),
        Resource::Memory => ("MEM", "GiB"),
        Resource::Disk => ("DISK", "GiB"),
    }
}

/// Returns `■■■· 3/4` for the requested and installed GPUs, or `-` if the requests are unknown.
pub fn gpus(theme: &Theme, ratio: Option<Ratio>, width: u16) -> Line<'static> {
    let Some(ratio) = ratio else {
        return theme.muted("-").into();
    };

    let mark = if ratio.partial { "*" } else { "" };
    let figures = format!("{}/{}{mark}", ratio.used, ratio.total);
    let width = width.saturating_sub(cells(figures.len() + 1).max(6));
    if width < MIN_BAR_WIDTH {
        return figures.into();
    }

    let mut line = bar(theme, ratio.percent().into(), width, theme.accent);
    line.push_span(format!(" {figures:>5}"));
    line
}

/// Formats millicores as cores and bytes as GiB, without the unit: `1.5`, `104`, `12k`.
pub fn amount(resource: Resource, value: u64) -> String {
    let unit = if matches!(resource, Resource::Cpu) {
        1000
    } else {
        1 << 30
    };
    if value / unit < 10_000 {
        format::amount(value, unit)
    } else {
        format!("{}k", format::amount(value, unit * 1000))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extremes_and_unknown_are_distinguishable() {
        let text = |value| percent(&Theme::MONO, value, 9).to_string();
        assert_eq!(text(None), "   -     ");
        assert_eq!(text(Some(0)), "  0% ····");
        assert_eq!(text(Some(1)), "  1% ■···");
        assert_eq!(text(Some(99)), " 99% ■■■·");
        assert_eq!(text(Some(140)), "140% ■■■■");
    }
}
