//! The row of CPU, memory and disk charts on the overview, pool and server pages.

use pooldeck_model::usage::{Ratio, Resource, UsageScope, Utilization};
use pooldeck_state::status::{ResourceTotals, Total};
use ratatui::{
    buffer::Buffer,
    layout::{Margin, Rect},
    text::{Line, Span},
    widgets::Widget,
};

use super::{WIDE, or_dash, time_axis::TimeAxis};
use crate::{
    Theme,
    context::Context,
    keymap::Command,
    widgets::{
        caption,
        chart::{Chart, plot_area},
        columns, gauge, panel, render_lines, render_panel, take_top,
    },
};

/// The charts of one fleet, pool or server.
pub struct UsagePanels {
    pub scope: UsageScope,
    pub usage: Utilization,
    /// The CPU and memory totals that Kubernetes reports, if they apply.
    pub totals: Option<[ResourceTotals; 2]>,
    /// Show the totals above the charts.
    pub detailed: bool,
}

impl UsagePanels {
    pub fn render(&self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let areas = if area.width >= WIDE {
            columns::<3>(area).to_vec()
        } else {
            columns::<2>(area).to_vec()
        };
        let resources = [
            (Resource::Cpu, "CPU", "cores"),
            (Resource::Memory, "Memory", "GiB"),
            (Resource::Disk, "Disk", "GiB"),
        ];
        let (theme, axis) = (ctx.theme(), TimeAxis::new(ctx, &self.scope));
        let border = |area: Rect| area.rows().next_back().unwrap_or_default();
        for (index, (area, (resource, name, unit))) in areas.into_iter().zip(resources).enumerate()
        {
            let ratio = self.usage.get(resource);
            let totals = self.totals.as_ref().and_then(|it| it.get(index));
            let subject = match &self.scope {
                _ if self.detailed => String::new(),
                UsageScope::Fleet => "Fleet: ".to_owned(),
                UsageScope::Pool(name) => format!("{name}: "),
                UsageScope::Server(name) => format!("{name}: "),
            };
            let series = ctx.series(&self.scope, resource);
            let percent = |it: Option<u64>| it.map_or("unknown".to_owned(), |it| format!("{it}%"));
            let mut title = Line::from(format!("{subject}{name} "));
            if let Some(time) = axis.cursor_time() {
                title.push_span(percent(axis.read(&series, ctx.range.step())));
                title.push_span(Span::styled(format!(" at {time}"), theme.accent));
            } else {
                title.push_span(percent(ratio.map(|it| it.percent().into())));
                let requested = totals
                    .and_then(requested_percent)
                    .map(|it| Span::raw(format!(", requested {it}%")));
                let space = usize::from(area.width).saturating_sub(title.width() + 4);
                title.extend(requested.filter(|it| it.width() <= space));
            }
            // The hints fit below the value axis, so that they leave the time axis free.
            let hint = match index {
                0 => Some((Command::Range, ctx.range.label())),
                1 => Some((Command::Earlier, "past")),
                _ => None,
            };
            let mut block = panel(theme, title);
            if let Some((command, label)) = hint {
                let key = Span::styled(ctx.key(command), theme.accent);
                block = block.title_bottom(caption(vec![key, theme.muted(format!(" {label}"))]));
            }
            let mut inner = render_panel(block, area, buf);
            if self.detailed {
                let lines = amounts(theme, (resource, unit), ratio, totals);
                render_lines(
                    lines,
                    take_top(&mut inner, 1 + u16::from(self.totals.is_some())),
                    buf,
                );
            }
            Chart {
                theme,
                series: &series,
                style: theme.resource(resource),
            }
            .render(inner, buf);
            axis.render_overlay(plot_area(inner), buf);
            axis.render_labels(plot_area(border(area).inner(Margin::new(2, 0))), buf);
        }
        axis.render_entry(border(area).inner(Margin::new(1, 0)), buf);
    }
}

/// Returns the used and requested amounts of a resource, in its `unit`.
fn amounts(
    theme: &Theme,
    (resource, unit): (Resource, &str),
    ratio: Option<Ratio>,
    totals: Option<&ResourceTotals>,
) -> Vec<Line<'static>> {
    let amount = |value: Option<u64>| or_dash(value.map(|it| gauge::amount(resource, it)));
    let total = |total: Option<Total>| amount(total.map(|it| it.value));
    let row = |label: &str, part: String, whole: String, basis: &str| {
        Line::from(vec![
            theme.muted(format!("{label:9}")),
            format!("{part:>5} / {whole} ").into(),
            theme.muted(basis),
        ])
    };
    let basis = if ratio.is_some_and(|it| it.partial) {
        "reporting"
    } else {
        "capacity"
    };
    let capacity = ratio
        .map(|it| it.total)
        .or_else(|| Some(totals?.capacity?.value));
    let mut lines = vec![row(
        "used",
        amount(ratio.map(|it| it.used)),
        amount(capacity),
        &format!("{unit} {basis}"),
    )];
    lines.extend(totals.map(|it| {
        row(
            "requested",
            total(it.requested),
            total(it.allocatable),
            "allocatable",
        )
    }));
    lines
}

/// Returns pod requests as a share of allocatable, rounded up like the planner's figure.
pub fn requested_percent(totals: &ResourceTotals) -> Option<u64> {
    let allocatable = totals.allocatable.filter(|it| it.value > 0)?;
    Some(
        totals
            .requested?
            .value
            .saturating_mul(100)
            .div_ceil(allocatable.value),
    )
}
