//! The row of CPU, memory and disk charts on the overview, pool and server pages.

use ratatui::{
    buffer::Buffer,
    layout::Rect,
    text::{Line, Span},
    widgets::Widget,
};

use super::{WIDE, or_dash};
use crate::{
    model::usage::{Resource, UsageScope, Utilization},
    status::{ResourceTotals, Total},
    tui::{
        context::Context,
        keymap::Command,
        widgets::{
            caption, chart::Chart, columns, gauge, panel, render_lines, render_panel, take_top,
        },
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
        let theme = ctx.theme();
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
            let mut title = Line::from(format!(
                "{subject}{name} {}",
                ratio.map_or("unknown".to_owned(), |it| format!("{}%", it.percent()))
            ));
            let requested = totals
                .and_then(requested_percent)
                .map(|it| Span::raw(format!(", requested {it}%")));
            let space = usize::from(area.width).saturating_sub(title.width() + 4);
            title.extend(requested.filter(|it| it.width() <= space));
            let range = vec![
                Span::styled(ctx.key(Command::Range), theme.accent),
                theme.muted(format!(" last {}", ctx.range.label())),
            ];
            let mut inner = render_panel(
                panel(theme, title).title_bottom(caption(range).right_aligned()),
                area,
                buf,
            );
            if self.detailed {
                let amount =
                    |value: Option<u64>| or_dash(value.map(|it| gauge::amount(resource, it)));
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
                render_lines(
                    lines,
                    take_top(&mut inner, 1 + u16::from(self.totals.is_some())),
                    buf,
                );
            }
            Chart {
                theme,
                series: &ctx.series(&self.scope, resource),
                style: theme.resource(resource),
            }
            .render(inner, buf);
        }
    }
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
