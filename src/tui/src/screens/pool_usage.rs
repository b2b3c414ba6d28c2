//! The usage page of a pool: resources by namespace or label, images, nodes and start-up times.

use pooldeck_model::{
    Diagnostic, PoolName,
    cluster::pool_usage::{Grouping, Metric, OTHER, StartupTimes, UNLABELLED, UsageSample, step},
    shell,
    usage::UsageScope,
};
use pooldeck_status::{
    Health, format,
    pool_usage::{GroupRow, TOTAL, UsageReport, UsageSection, amount_text, bucket_label},
    usage_csv,
};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
    style::Style,
    text::{Line, Span},
    widgets::Widget,
};

use super::{
    KeyHint, Screen, WIDE, or_dash,
    pods::{PodScope, PodsPage, UsageOrder},
    time_axis::TimeAxis,
};
use crate::{
    Effect, Subscription, Theme,
    actions::Target,
    context::Context,
    keymap::Command,
    widgets::{
        amount_chart::AmountChart,
        caption, cells,
        chart::{LINE_SYMBOL, plot_area},
        columns, gauge, panel, render_lines, render_panel,
        table::{Column, KeyedTable},
        take_bottom, take_top,
        text::Paragraphs,
    },
};

/// A tab of the page.
struct View {
    name: &'static str,
    section: UsageSection,
    grouping: Grouping,
}

impl View {
    const fn new(name: &'static str, section: UsageSection, grouping: Grouping) -> Self {
        Self {
            name,
            section,
            grouping,
        }
    }
}

const VIEWS: [View; 5] = [
    View::new("Namespaces", UsageSection::Resources, Grouping::Namespace),
    View::new("Label", UsageSection::Resources, Grouping::Label),
    View::new("Images", UsageSection::Images, Grouping::Namespace),
    View::new("Nodes", UsageSection::Nodes, Grouping::Namespace),
    View::new("Start-up", UsageSection::Startup, Grouping::Namespace),
];

/// The start-up histogram with its borders.
const HISTOGRAM_HEIGHT: u16 = 9;

/// From this height, a wide page shows the other sections below the resources.
const TALL: u16 = 32;

pub struct PoolUsagePage {
    name: PoolName,
    /// An index into [`VIEWS`].
    view: usize,
    /// The order of the groups. `None` puts the largest share of any resource first.
    order: Option<UsageOrder>,
    /// `None` until the store has been read.
    report: Option<UsageReport>,
    /// The rows of the current view, by name.
    table: KeyedTable<String>,
}

impl PoolUsagePage {
    pub fn new(name: PoolName) -> Self {
        Self {
            name,
            view: 0,
            order: None,
            report: None,
            table: KeyedTable::default(),
        }
    }

    const fn section(&self) -> UsageSection {
        VIEWS[self.view].section
    }

    fn show_view(&mut self, ctx: &mut Context, view: usize) {
        self.view = view % VIEWS.len();
        self.table = KeyedTable::default();
        self.refresh(ctx);
    }

    /// Returns the selection of pods behind the selected row, or `None` if the row is not a group of pods.
    fn selected_pods(&self) -> Option<PodScope> {
        let name = self.table.selected()?.clone();
        match self.section() {
            // The sample does not say which groups are part of the remainder.
            UsageSection::Resources if name == TOTAL || name == OTHER => Some(PodScope::All),
            UsageSection::Resources => Some(PodScope::Group(VIEWS[self.view].grouping, name)),
            UsageSection::Nodes => Some(PodScope::Node(name)),
            UsageSection::Images | UsageSection::Startup => None,
        }
    }

    fn view_bar(&self, theme: &Theme, label: &str) -> Line<'static> {
        let names = VIEWS
            .iter()
            .enumerate()
            .map(|(index, View { name, grouping, .. })| {
                let text = match grouping {
                    Grouping::Namespace => format!(" {name} "),
                    Grouping::Label => format!(" {name} {} ", format::short(label, 16)),
                };
                let is_shown = index == self.view;
                Span::styled(text, if is_shown { theme.cursor } else { theme.dim })
            });
        names.collect()
    }
}

impl Screen for PoolUsagePage {
    fn title(&self) -> String {
        format!("Usage of {}", self.name)
    }

    fn hints(&self, _: &Context) -> Vec<KeyHint> {
        let mut hints = Vec::new();
        if self.selected_pods().is_some() {
            hints.push((Command::Open, "pods"));
        }
        if self.section() == UsageSection::Resources {
            hints.push((Command::Sort, "sort"));
        }
        hints.extend([
            (Command::Next, "next view"),
            (Command::Range, "range"),
            (Command::Earlier, "past"),
            (Command::Copy, "copy CSV"),
            (Command::Actions, "actions"),
        ]);
        hints
    }

    fn target(&self, _: &Context) -> Target {
        Target::Pool(self.name.clone(), None)
    }

    /// The page shows none of the pool's alerts.
    fn remedies(&self, _: &Context) -> Vec<pooldeck_model::SuggestedCommand> {
        Vec::new()
    }

    fn subscription(&self, ctx: &Context) -> Subscription {
        Subscription {
            pool_usage: Some((self.name.clone(), ctx.range)),
            ..Subscription::default()
        }
    }

    fn refresh(&mut self, ctx: &mut Context) {
        self.report = report(ctx, &self.name, VIEWS[self.view].grouping);
        if let Some(report) = &mut self.report
            && let Some(order) = self.order
        {
            order.sort(
                &mut report.groups,
                |group| &group.name,
                |group, metric| group.current?.amounts.get(metric),
            );
        }

        let keys = match &self.report {
            Some(report) => keys(report, self.section()),
            None => Vec::new(),
        };
        self.table.set_rows(keys);

        // The charts need a row, and nothing here acts on the selection.
        if self.table.selected().is_none() {
            self.table.on_command(Command::Top);
        }
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, &self.report) {
            (Command::Next, _) => self.show_view(ctx, self.view + 1),
            (Command::Previous, _) => self.show_view(ctx, self.view + VIEWS.len() - 1),
            // Consumed, so that the key does not open this page a second time.
            (Command::Usage, _) => (),
            (Command::Open, _) => {
                if let Some(scope) = self.selected_pods() {
                    ctx.push(PodsPage::new(self.name.clone(), scope));
                }
            }
            (Command::Sort, _) if self.section() == UsageSection::Resources => {
                self.order = self
                    .order
                    .map_or(Some(UsageOrder::default()), UsageOrder::next);
                self.refresh(ctx);
            }
            (Command::Copy, Some(report)) => match usage_csv::export(report, self.section()) {
                Ok(text) => _ = ctx.emit(Effect::Copy(text)),
                Err(error) => ctx.warn(&format!("Failed to export the table: {error}")),
            },
            _ => return self.table.on_command(command),
        }
        true
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        self.table.click(position)?.then_some(Command::Open)
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let Some(report) = &self.report else {
            return render_lines([placeholder(ctx, &self.name)], area, buf);
        };

        let bar = self.view_bar(theme, &report.label);
        render_lines([bar], take_top(&mut area, 1), buf);

        let section = self.section();
        if section == UsageSection::Resources || report.sample.is_none() {
            let notes = notes(ctx, &self.name, report, area.width);
            let height = cells(notes.len());
            render_lines(notes, take_top(&mut area, height), buf);
        }

        let table = &mut self.table;
        match (section, &report.sample) {
            (UsageSection::Resources, sample) => {
                if let Some(sample) = sample
                    && area.width >= WIDE
                    && area.height >= TALL
                {
                    let bottom = take_bottom(&mut area, HISTOGRAM_HEIGHT);
                    render_summaries(theme, report, sample, bottom, buf);
                }

                let height = (area.height / 2).max(area.height.saturating_sub(table.height()));
                let row = table.selected().and_then(|name| find_row(report, name));
                let charts = take_top(&mut area, height);
                let axis = TimeAxis::new(ctx, &UsageScope::Pool(self.name.clone()));
                render_charts(
                    ctx,
                    &axis,
                    report,
                    row.unwrap_or(&report.total),
                    charts,
                    buf,
                );

                render_groups(theme, report, self.order, table, area, buf);
            }
            (_, None) => (),
            (UsageSection::Images, Some(sample)) => render_images(theme, sample, table, area, buf),
            (UsageSection::Nodes, Some(sample)) => render_nodes(theme, sample, table, area, buf),
            (UsageSection::Startup, Some(sample)) => {
                let times = sample.startup.as_ref();
                render_histogram(theme, times, take_top(&mut area, HISTOGRAM_HEIGHT), buf);
                render_slowest(theme, times, table, area, buf);
            }
        }
    }
}

/// Returns the pool's report, or `None` until its usage has been read or if it no longer exists.
pub(super) fn report(ctx: &Context, name: &PoolName, grouping: Grouping) -> Option<UsageReport> {
    let pool = ctx.status.snapshot.fleet.pools.get(name)?;
    let usage = ctx
        .pool_usage
        .as_ref()
        .filter(|usage| usage.pool == *name)?;
    Some(UsageReport::new(
        usage,
        grouping,
        pool.usage_label(),
        ctx.now,
    ))
}

/// Returns the text to show when [`report`] returns `None`.
pub(super) fn placeholder(ctx: &Context, name: &PoolName) -> Line<'static> {
    match ctx.status.pool(name) {
        Some(_) => " Loading…".into(),
        None => format!(" The pool {name} no longer exists.").into(),
    }
}

/// Formats one of a report's problems and its remedy as a sentence.
pub(super) fn describe(ctx: &Context, problem: &Diagnostic) -> String {
    let hint = problem.hint.as_deref().unwrap_or_default();
    format::sentence(&format!("{}; {}", problem.summary(), ctx.hint(hint)))
}

/// Returns the names of a section's rows.
fn keys(report: &UsageReport, section: UsageSection) -> Vec<String> {
    match (section, &report.sample) {
        (UsageSection::Resources, _) => report.rows().map(|row| row.name.clone()).collect(),
        (_, None) => Vec::new(),
        (UsageSection::Images, Some(sample)) => sample
            .images
            .iter()
            .map(|image| image.image.clone())
            .collect(),
        (UsageSection::Nodes, Some(sample)) => {
            sample.nodes.iter().map(|node| node.node.clone()).collect()
        }
        (UsageSection::Startup, Some(sample)) => {
            let slowest = sample.startup.iter().flat_map(|times| &times.slowest);
            slowest.map(|slow| slow.pod.clone()).collect()
        }
    }
}

fn find_row<'a>(report: &'a UsageReport, name: &str) -> Option<&'a GroupRow> {
    report.rows().find(|row| row.name == name)
}

/// Says why values are unknown or ungrouped, and what to do about it.
fn notes(ctx: &Context, pool: &PoolName, report: &UsageReport, width: u16) -> Vec<Line<'static>> {
    let mut text = Paragraphs::new(ctx.theme(), width);
    for problem in report.problems() {
        text.finding(Health::Unknown, &describe(ctx, &problem));
    }

    if matches!(&report.groups[..], [only] if only.name == UNLABELLED) {
        let message = format!(
            "Nothing has the label {}; choose another with {}",
            report.label,
            shell!("pooldeck pool set {} --usage-label KEY", pool)
        );
        text.finding(Health::Unknown, &ctx.hint(&message));
    }
    text.limit(3)
}

/// The title, metrics and colour of one resource's chart.
struct ResourceChart {
    title: &'static str,
    used: Metric,
    requested: Metric,
    style: Style,
}

fn resource_charts(theme: &Theme) -> [ResourceChart; 3] {
    [
        ResourceChart {
            title: "CPU cores",
            used: Metric::CpuUsed,
            requested: Metric::CpuRequested,
            style: theme.cpu,
        },
        ResourceChart {
            title: "Memory GiB",
            used: Metric::MemoryUsed,
            requested: Metric::MemoryRequested,
            style: theme.memory,
        },
        ResourceChart {
            title: "Volumes GiB",
            used: Metric::StorageUsed,
            requested: Metric::StorageRequested,
            style: theme.disk,
        },
    ]
}

/// Formats a group's metric at the time cursor, or its current value if the cursor is hidden.
fn legend_value(
    axis: &TimeAxis<'_>,
    report: &UsageReport,
    row: &GroupRow,
    metric: Metric,
) -> String {
    match axis.cursor_time() {
        Some(_) => amount_text(metric, axis.read(&row.series(metric), step(report.range))),
        None => row.current_text(metric),
    }
}

/// Draws a chart of each resource for one group, with its usage as an area and its requests as a line.
fn render_charts(
    ctx: &Context,
    axis: &TimeAxis<'_>,
    report: &UsageReport,
    row: &GroupRow,
    area: Rect,
    buf: &mut Buffer,
) {
    let theme = ctx.theme();

    let requested = if area.width >= WIDE {
        "requested"
    } else {
        "req"
    };
    let period = axis.cursor_time().map_or_else(
        || theme.muted(report.range.label()),
        |time| Span::styled(time, theme.accent),
    );

    let mut labels = Rect::ZERO;
    for (area, resource) in columns::<3>(area).into_iter().zip(resource_charts(theme)) {
        let legend = vec![
            Span::styled("⣿ ", resource.style),
            legend_value(axis, report, row, resource.used).into(),
            theme.muted(" used "),
            format!(
                "{LINE_SYMBOL} {}",
                legend_value(axis, report, row, resource.requested)
            )
            .into(),
            theme.muted(format!(" {requested}")),
        ];
        let block = panel(theme, resource.title)
            .title(caption(period.clone()).right_aligned())
            .title_bottom(caption(legend));

        let chart = AmountChart {
            theme,
            metric: resource.used,
            area: &row.series(resource.used),
            line: &row.series(resource.requested),
            style: resource.style,
        };

        let mut inner = render_panel(block, area, buf);
        labels = take_bottom(&mut inner, 1);
        chart.render(inner, buf);
        axis.render_overlay(plot_area(inner), buf);
        axis.render_labels(plot_area(labels), buf);
    }

    // The timeline entry under the cursor covers the time labels of all three charts.
    let row = Rect {
        x: area.x + 1,
        width: area.width.saturating_sub(2),
        ..labels
    };
    axis.render_entry(row, buf);
}

/// Draws the table of namespaces or label values. The charts show its selected row.
fn render_groups(
    theme: &Theme,
    report: &UsageReport,
    order: Option<UsageOrder>,
    table: &mut KeyedTable<String>,
    area: Rect,
    buf: &mut Buffer,
) {
    let heading = format::short(&report.heading().to_uppercase(), 20);
    let average = format!("AVG {}", report.range.label());
    let columns = [
        Column::text(&heading, 14).grow(30),
        Column::number("PODS", 5),
        Column::number("CPU USED", 9),
        Column::number(&average, 7).from(100),
        Column::number("CPU REQ", 8),
        Column::text("SHARE", 10).stretch(24).from(WIDE),
        Column::number("GiB USED", 9),
        Column::number(&average, 7).from(100),
        Column::number("GiB REQ", 8),
        Column::text("SHARE", 10).stretch(24).from(WIDE),
        Column::number("PVC USED", 8).from(100),
        Column::number("PVC REQ", 8),
        Column::number("GPUs", 4).only_if(report.total.has_gpus()),
    ];

    let title = format!("Charts: {}", or_dash(table.selected()));
    let title = match order {
        Some(order) => format!("{title}; rows by {order}"),
        None => title,
    };
    let note =
        theme.muted("Pods only. The overview measures whole servers, with the OS and kubelet.");
    table.render(
        theme,
        panel(theme, title).title_bottom(caption(note)),
        &columns,
        area,
        buf,
        |name, widths| {
            Some(group_cells(
                theme,
                find_row(report, name)?,
                &report.total,
                widths,
            ))
        },
    );
}

/// Returns the cells of a group's row. The bars show its share of the requests in `total`.
fn group_cells(
    theme: &Theme,
    row: &GroupRow,
    total: &GroupRow,
    widths: &[u16],
) -> Vec<Line<'static>> {
    let average = |metric| theme.muted(amount_text(metric, row.average(metric))).into();
    let current = |group: &GroupRow, metric| group.current?.amounts.get(metric);
    let share = |metric, width, style| match (current(row, metric), current(total, metric)) {
        (Some(part), Some(whole)) => bar(theme, part, whole, width, style),
        _ => Line::default(),
    };

    vec![
        row.name.clone().into(),
        or_dash(row.current.map(|current| current.pods)).into(),
        row.current_text(Metric::CpuUsed).into(),
        average(Metric::CpuUsed),
        row.current_text(Metric::CpuRequested).into(),
        share(Metric::CpuRequested, widths[5], theme.cpu),
        row.current_text(Metric::MemoryUsed).into(),
        average(Metric::MemoryUsed),
        row.current_text(Metric::MemoryRequested).into(),
        share(Metric::MemoryRequested, widths[9], theme.memory),
        row.current_text(Metric::StorageUsed).into(),
        row.current_text(Metric::StorageRequested).into(),
        row.current_text(Metric::GpuRequested).into(),
    ]
}

/// Draws the images, nodes and start-up times side by side, without a cursor.
fn render_summaries(
    theme: &Theme,
    report: &UsageReport,
    sample: &UsageSample,
    area: Rect,
    buf: &mut Buffer,
) {
    let mut image_table = unfocused_table(report, UsageSection::Images);
    let mut node_table = unfocused_table(report, UsageSection::Nodes);

    let [images, nodes, startup] = columns(area);
    render_images(theme, sample, &mut image_table, images, buf);
    render_nodes(theme, sample, &mut node_table, nodes, buf);
    render_histogram(theme, sample.startup.as_ref(), startup, buf);
}

fn unfocused_table(report: &UsageReport, section: UsageSection) -> KeyedTable<String> {
    let mut table = KeyedTable::default();
    table.set_rows(keys(report, section));
    table.focused = false;
    table
}

fn render_images(
    theme: &Theme,
    sample: &UsageSample,
    table: &mut KeyedTable<String>,
    area: Rect,
    buf: &mut Buffer,
) {
    let columns = [
        Column::text("IMAGE", 30).grow(110),
        Column::number("NAMESPACES", 10).from(70),
        Column::number("PODS", 5),
        Column::text("", 30).from(WIDE),
    ];

    let most = sample.images.first().map_or(0, |image| image.pods);
    let block = panel(theme, format!("Images in use: {}", sample.image_count));
    table.render(theme, block, &columns, area, buf, |name, widths| {
        let image = sample.images.iter().find(|image| image.image == *name)?;
        Some(vec![
            format::short(name, widths[0].into()).into(),
            image.namespaces.to_string().into(),
            image.pods.to_string().into(),
            bar(theme, image.pods.into(), most.into(), widths[3], theme.cpu),
        ])
    });
}

fn render_nodes(
    theme: &Theme,
    sample: &UsageSample,
    table: &mut KeyedTable<String>,
    area: Rect,
    buf: &mut Buffer,
) {
    let longest = sample.nodes.iter().map(|node| node.node.len()).max();
    let columns = [
        Column::text("NODE", cells(longest.unwrap_or(0)).clamp(4, 30)),
        Column::number("PODS", 4),
        Column::number("LIMIT", 5),
        Column::text("", 8).stretch(80),
    ];

    let most = sample.nodes.first().map_or(0, |node| node.pods);
    let block = panel(theme, "Pods per node");
    table.render(theme, block, &columns, area, buf, |name, widths| {
        let node = sample.nodes.iter().find(|node| node.node == *name)?;
        Some(vec![
            name.clone().into(),
            node.pods.to_string().into(),
            theme.muted(or_dash(node.max_pods)).into(),
            bar(theme, node.pods.into(), most.into(), widths[3], theme.cpu),
        ])
    });
}

fn render_histogram(theme: &Theme, times: Option<&StartupTimes>, area: Rect, buf: &mut Buffer) {
    let block = panel(theme, "Pod start-up");
    let Some(times) = times else {
        let text = theme.muted("No running pod has a known start-up time.");
        return render_lines([text.into()], render_panel(block, area, buf), buf);
    };

    let summary = format!(
        "median {}s, p90 {}s, max {}s",
        times.median_seconds, times.p90_seconds, times.max_seconds
    );
    let inner = render_panel(block.title_bottom(caption(summary)), area, buf);

    let most = times
        .buckets
        .iter()
        .map(|bucket| bucket.pods)
        .max()
        .unwrap_or(0);
    let lines = times.buckets.iter().map(|bucket| {
        let label = format!("{:>7} {:>5} ", bucket_label(bucket), bucket.pods);
        let width = inner.width.saturating_sub(14).min(80);
        let mut line = bar(theme, bucket.pods as u64, most as u64, width, theme.cpu);
        line.spans.insert(0, label.into());
        line
    });
    render_lines(lines, inner, buf);
}

fn render_slowest(
    theme: &Theme,
    times: Option<&StartupTimes>,
    table: &mut KeyedTable<String>,
    area: Rect,
    buf: &mut Buffer,
) {
    let columns = [
        Column::number("START-UP", 8),
        Column::text("POD", 30).grow(120),
    ];

    let block = panel(theme, "Slowest pods");
    table.render(theme, block, &columns, area, buf, |name, _| {
        let pod = times?.slowest.iter().find(|slow| slow.pod == *name)?;
        Some(vec![
            format!("{}s", pod.seconds).into(),
            name.clone().into(),
        ])
    });
}

/// Returns a bar that is full when `part` equals `whole`.
fn bar(theme: &Theme, part: u64, whole: u64, width: u16, style: Style) -> Line<'static> {
    let percent = part.saturating_mul(100).div_ceil(whole.max(1));
    gauge::bar(theme, percent, width, style)
}
