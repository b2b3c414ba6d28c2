//! The row of CPU and memory charts on the overview, pool and server pages.

use pooldeck_model::usage::{Ratio, Resource, UsageScope, Utilization};
use pooldeck_status::{ResourceTotals, Total};
use ratatui::{
    buffer::Buffer,
    layout::{
        Constraint::{Fill, Length},
        Layout, Margin, Rect,
    },
    text::{Line, Span},
    widgets::Widget,
};

use super::{or_dash, time_axis::TimeAxis};
use crate::{
    Theme,
    context::Context,
    keymap::Command,
    widgets::{
        caption,
        chart::{Chart, LINE_SYMBOL, plot_area},
        columns, gauge, panel, render_lines, render_panel, take_top,
    },
};

/// Optional charts are left out if fewer rows than this are free.
pub const MIN_CHART_HEIGHT: u16 = 6;
/// The width of a server's disk chart, which fits its amounts.
const DISK_WIDTH: u16 = 37;

/// What a panel shows besides its chart.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum ChartDetail {
    /// The name of the subject in the title, for a screen that is about something else.
    Compact,
    /// The used and requested amounts, for the subject's own page.
    WithTotals,
}

/// The charts of one fleet, pool or server.
pub struct UsagePanels {
    pub scope: UsageScope,
    pub usage: Utilization,
    /// The CPU and memory totals that Kubernetes reports, if they apply.
    pub totals: Option<[ResourceTotals; 2]>,
    pub detail: ChartDetail,
}

impl UsagePanels {
    /// Draws the CPU and memory charts side by side. Disk usage changes slowly, so it has a chart only
    /// on a server's own page, and only if that takes at most a quarter of `area`.
    pub fn render(&self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let is_server_page =
            self.detail == ChartDetail::WithTotals && matches!(self.scope, UsageScope::Server(_));
        let areas = if is_server_page && area.width / 4 >= DISK_WIDTH {
            area.layout_vec(&Layout::horizontal([Fill(1), Fill(1), Length(DISK_WIDTH)]))
        } else {
            columns::<2>(area).to_vec()
        };

        let axis = TimeAxis::new(ctx, &self.scope);
        let resources = [Resource::Cpu, Resource::Memory, Resource::Disk];
        for (area, resource) in areas.into_iter().zip(resources) {
            self.render_resource(ctx, &axis, resource, area, buf);
        }
        axis.render_entry(bottom_border(area).inner(Margin::new(1, 0)), buf);
    }

    /// Draws the panel of one resource, with the time labels in its bottom border.
    fn render_resource(
        &self,
        ctx: &Context,
        axis: &TimeAxis<'_>,
        resource: Resource,
        area: Rect,
        buf: &mut Buffer,
    ) {
        let theme = ctx.theme();
        let series = ctx.series(&self.scope, resource);
        let requests = self.scope.requests();
        let requests = requests.map_or_else(Vec::new, |scope| ctx.series(&scope, resource));
        let title = self.title(ctx, axis, resource, [&series, &requests], area.width);

        // The hints fit below the value axis, so that they leave the time axis free.
        let hint = match resource {
            Resource::Cpu => Some((Command::Range, ctx.range.label())),
            Resource::Memory => Some((Command::Earlier, "past")),
            Resource::Disk => None,
        };
        let mut block = panel(theme, title);
        if let Some((command, label)) = hint {
            let key = Span::styled(ctx.key(command), theme.accent);
            block = block.title_bottom(caption(vec![key, theme.muted(format!(" {label}"))]));
        }
        let mut inner = render_panel(block, area, buf);

        if self.detail == ChartDetail::WithTotals {
            // The disk has no requests but takes the same rows, so that the charts line up.
            let height = if self.totals.is_some() { 2 } else { 1 };
            let lines = amounts(
                theme,
                resource,
                self.usage.get(resource),
                self.totals_of(resource),
            );
            render_lines(lines, take_top(&mut inner, height), buf);
        }

        Chart {
            theme,
            area: &series,
            line: &requests,
            style: theme.resource(resource),
        }
        .render(inner, buf);
        axis.render_overlay(plot_area(inner), buf);
        axis.render_labels(plot_area(bottom_border(area).inner(Margin::new(2, 0))), buf);
    }

    /// Returns a panel's title, with the usage and the requests at the time cursor, or else the current ones.
    fn title(
        &self,
        ctx: &Context,
        axis: &TimeAxis<'_>,
        resource: Resource,
        [series, requests]: [&[Option<u8>]; 2],
        width: u16,
    ) -> Line<'static> {
        let subject = self.subject();
        let name = match resource {
            Resource::Cpu => "CPU",
            Resource::Memory => "Memory",
            Resource::Disk => "Disk",
        };
        let mut title = Line::from(format!("{subject}{name} "));

        let requested = if let Some(time) = axis.cursor_time() {
            title.push_span(percent_or_unknown(axis.read(series, ctx.range.step())));
            title.push_span(Span::styled(format!(" at {time}"), ctx.theme().accent));
            axis.read(requests, ctx.range.step())
        } else {
            let used = self.usage.get(resource).map(|ratio| ratio.percent().into());
            title.push_span(percent_or_unknown(used));
            self.totals_of(resource).and_then(requested_percent)
        };

        // The figure and then the sample of its line are added as far as they fit.
        let figure = requested.map(|percent| format!(", requested {percent}%"));
        let has_line = figure.is_some() && requests.iter().any(Option::is_some);
        let sample = has_line.then(|| format!(" {LINE_SYMBOL}"));
        for part in figure.into_iter().chain(sample).map(Span::raw) {
            if title.width() + part.width() + 4 > width.into() {
                break;
            }
            title.push_span(part);
        }
        title
    }

    /// Returns the start of each title, such as `web: `.
    fn subject(&self) -> String {
        match &self.scope {
            _ if self.detail == ChartDetail::WithTotals => String::new(),
            UsageScope::Fleet => "Fleet: ".to_owned(),
            UsageScope::Pool(name) | UsageScope::Requests(name) => format!("{name}: "),
            UsageScope::Server(name) => format!("{name}: "),
        }
    }

    fn totals_of(&self, resource: Resource) -> Option<&ResourceTotals> {
        let [cpu, memory] = self.totals.as_ref()?;
        match resource {
            Resource::Cpu => Some(cpu),
            Resource::Memory => Some(memory),
            Resource::Disk => None,
        }
    }
}

fn bottom_border(area: Rect) -> Rect {
    area.rows().next_back().unwrap_or_default()
}

fn percent_or_unknown(percent: Option<u64>) -> String {
    percent.map_or("unknown".to_owned(), |percent| format!("{percent}%"))
}

/// Returns the used and requested amounts of a resource, in cores or GiB.
fn amounts(
    theme: &Theme,
    resource: Resource,
    ratio: Option<Ratio>,
    totals: Option<&ResourceTotals>,
) -> Vec<Line<'static>> {
    let amount = |value: Option<u64>| or_dash(value.map(|value| gauge::amount(resource, value)));
    let total = |total: Option<Total>| amount(total.map(|total| total.value));
    let (_, unit) = gauge::name_and_unit(resource);

    let basis = if ratio.is_some_and(|ratio| ratio.partial) {
        "reporting"
    } else {
        "capacity"
    };
    let capacity = ratio
        .map(|ratio| ratio.total)
        .or_else(|| Some(totals?.capacity?.value));
    let (whole, basis) = match totals
        .and_then(|totals| totals.planned.map(|planned| (totals.current(), planned)))
    {
        Some((current, planned)) => (gauge::change(resource, current, planned), unit.to_owned()),
        None => (amount(capacity), format!("{unit} {basis}")),
    };
    let used = amount(ratio.map(|ratio| ratio.used));
    let mut lines = vec![amount_line(theme, "used", &used, &whole, &basis)];

    if let Some(totals) = totals {
        lines.push(amount_line(
            theme,
            "requested",
            &total(totals.requested),
            &total(totals.allocatable),
            "allocatable",
        ));
    }
    lines
}

/// Formats `used   12 / 64 cores capacity`.
fn amount_line(theme: &Theme, label: &str, part: &str, whole: &str, basis: &str) -> Line<'static> {
    Line::from(vec![
        theme.muted(format!("{label:9}")),
        format!("{part:>5} / {whole} ").into(),
        theme.muted(basis),
    ])
}

/// Returns pod requests as a share of allocatable, rounded up like the planner's figure.
pub fn requested_percent(totals: &ResourceTotals) -> Option<u64> {
    let allocatable = totals.allocatable.filter(|total| total.value > 0)?;
    let requested = totals.requested?.value;
    Some(requested.saturating_mul(100).div_ceil(allocatable.value))
}
