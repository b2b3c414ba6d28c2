//! The overview tab: pools, usage charts, the fleet map, runs and alerts.

use std::cmp::Reverse;

use pooldeck_model::{
    PoolName, ServerName,
    name::natural_cmp,
    usage::{Ratio, Resource, UsageScope},
};
use pooldeck_status::{
    AlertCounts, Health, PoolRow, automation, fleet_map::FleetMap, format, progress::RunProgress,
    run_activity, run_health,
};
use ratatui::{
    buffer::Buffer,
    layout::{Constraint, Layout, Position, Rect},
    text::{Line, Span},
    widgets::Widget,
};

use super::{
    KeyHint, Screen, WIDE, or_dash, percent_or_dash,
    pool::{self, PoolPage},
    runs,
    servers::ServerList,
    usage::{ChartDetail, UsagePanels, requested_percent},
};
use crate::{
    Subscription,
    actions::Target,
    context::Context,
    keymap::Command,
    widgets::{
        PANEL_MARGIN, caption, cells,
        chart::sparkline,
        fleet_map::{FleetMapView, LARGE_FLEET},
        gauge,
        input::Filter,
        panel, render_lines, render_panel, render_text_panel,
        table::{Column, KeyedTable},
        take_bottom, take_top,
        text::Paragraphs,
    },
};

/// Limits the histories that are read for the trend column, and the list of busy servers.
const MAX_LISTED: usize = 40;
/// The rows that a long list of pools leaves for the map and the alerts.
const MIN_LOWER_HEIGHT: u16 = 7;
/// Fits `▲ Degraded ◐` and the usual activities, such as `◐ Shrinking`.
const MIN_STATUS_WIDTH: usize = 12;

#[derive(Default)]
pub struct Overview {
    /// The last row, `None`, stands for the whole fleet.
    pools: KeyedTable<Option<PoolName>>,
    filter: Filter,
    map: FleetMap,
    busiest: KeyedTable<ServerName>,
}

impl Screen for Overview {
    fn hints(&self, ctx: &Context) -> Vec<KeyHint> {
        let actions = (Command::Actions, "actions");
        let mut hints = match self.selected() {
            Some(_) => vec![
                (Command::Open, "open"),
                (Command::Resize, "resize"),
                (Command::Usage, "usage"),
                (Command::NewPool, "new"),
                actions,
            ],
            None => vec![
                (Command::Open, "servers"),
                (Command::Usage, "usage"),
                (Command::NewPool, "new pool"),
                actions,
            ],
        };

        if !ctx.status.pools.is_empty() {
            hints.extend([
                (Command::Find, "find"),
                (Command::Filter, "filter"),
                (Command::Range, "time range"),
            ]);
        }
        hints
    }

    fn target(&self, _: &Context) -> Target {
        self.selected()
            .map_or(Target::Fleet, |name| Target::Pool(name.clone(), None))
    }

    fn remedies(&self, ctx: &Context) -> Vec<pooldeck_model::SuggestedCommand> {
        crate::remedies::for_target_or_worst_alert(ctx, &self.target(ctx))
    }

    fn subscription(&self, _: &Context) -> Subscription {
        let pools = self
            .pools
            .keys()
            .iter()
            .flatten()
            .take(MAX_LISTED)
            .chain(self.selected());

        Subscription::history(
            pools
                .cloned()
                .map(UsageScope::Pool)
                .chain([UsageScope::Fleet]),
        )
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        let status = &ctx.status;
        let pools = status
            .pools
            .iter()
            .filter(|row| self.filter.matches(&[row.name.as_str(), &row.label()]));
        let mut pools: Vec<_> = pools.map(|row| row.name.clone()).collect();
        pools.sort_by(|a, b| natural_cmp(a.as_str(), b.as_str()));
        let fleet = (!status.pools.is_empty()).then_some(None);
        self.pools
            .set_rows(pools.into_iter().map(Some).chain(fleet));
        self.map = FleetMap::new(status);

        let enabled = status
            .servers
            .iter()
            .filter(|row| row.health != Health::Disabled);
        let mut busy: Vec<_> = enabled
            .filter_map(|row| Some((Reverse(row.usage.cpu?.percent()), &row.name)))
            .collect();
        busy.sort_by_key(|(cpu, _)| *cpu);

        self.busiest.set_rows(
            busy.into_iter()
                .take(MAX_LISTED)
                .map(|(_, name)| name.clone()),
        );
        self.busiest.on_command(Command::Top);
        self.busiest.focused = false;
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.selected()) {
            (Command::Open, Some(name)) => ctx.push(PoolPage::new(name.clone())),
            (Command::Open, None) => ctx.push(ServerList::default()),
            _ => return self.pools.on_command(command),
        }
        true
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        self.pools.click(position)?.then_some(Command::Open)
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        if ctx.status.pools.is_empty() {
            let lines = getting_started(ctx, area.width - PANEL_MARGIN);
            let top = take_top(&mut area, cells(lines.len()) + 2);
            render_text_panel(panel(theme, "Get started"), lines, top, buf);
        } else {
            // The pools scroll only once they have taken the place of the charts.
            let most = area.height.saturating_sub(MIN_LOWER_HEIGHT).max(7);
            let height = self.pools.height().min(most);
            self.render_pools(ctx, take_top(&mut area, height), buf);
        }

        let is_large = area.width >= WIDE && area.height >= 26;
        if area.height >= 12 {
            let height = if is_large && ctx.status.enabled > LARGE_FLEET {
                area.height / 4
            } else if is_large {
                area.height / 3
            } else {
                area.height * 7 / 15
            };
            self.charts(ctx)
                .render(ctx, take_top(&mut area, height), buf);
        }

        // A large terminal has separate panels for alerts, runs and busy servers. A small one
        // combines runs and alerts beside the map.
        let shares = if is_large { [2, 1] } else { [3, 4] };
        let [mut left, mut right] = area.layout(&Layout::horizontal(shares.map(Constraint::Fill)));
        if is_large {
            // The map gets the rows that the alerts and the open runs do not need.
            let alerts = ctx.status.alert_counts().unacknowledged;
            let needed = cells(alerts.max(2 * ctx.status.open_runs().count())) + 2;
            let height = needed.clamp((area.height * 2 / 5).min(11), area.height * 2 / 3);
            render_alerts_and_events(ctx, take_bottom(&mut left, height), buf);
            render_runs(ctx, take_bottom(&mut right, height), buf);
            self.render_busiest(ctx, right, buf);
        } else {
            render_activity(ctx, right, buf);
        }

        let inner = render_panel(panel(theme, fleet_title(ctx)), left, buf);
        FleetMapView::new(theme, &self.map)
            .with_amounts(&ctx.status.servers)
            .render(inner, buf);
    }
}

impl Overview {
    fn selected(&self) -> Option<&PoolName> {
        self.pools.selected()?.as_ref()
    }

    /// Returns the charts of the selected pool, or else those of the fleet.
    fn charts(&self, ctx: &Context) -> UsagePanels {
        match self.selected().and_then(|name| ctx.status.pool(name)) {
            Some(row) => pool::charts(row, ChartDetail::Compact),
            None => UsagePanels {
                scope: UsageScope::Fleet,
                usage: ctx.status.usage,
                totals: None,
                detail: ChartDetail::Compact,
            },
        }
    }

    fn render_pools(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let status = &ctx.status;
        let columns = pool_columns(ctx, area.width);

        let spares = caption(theme.muted(describe_spares(ctx)));
        let note = caption(theme.muted("* reporting servers only")).right_aligned();
        let has_room = spares.width() + note.width() + 2 <= area.width.into();
        let mut block = panel(theme, "Pools").title_bottom(spares);
        if has_room && status.usage.cpu.is_some_and(|cpu| cpu.partial) {
            block = block.title_bottom(note);
        }

        self.pools
            .render(theme, block, &columns, area, buf, |name, widths| {
                Some(pool_cells(ctx, name.as_ref(), widths))
            });
    }

    fn render_busiest(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let columns = [
            Column::text("SERVER", ctx.status.name_width),
            Column::text("POOL", 7).from(1),
            Column::text(" CPU", 10).stretch(30),
            Column::text(" MEMORY", 10).stretch(30),
        ];

        self.busiest.render(
            theme,
            panel(theme, "Busiest servers"),
            &columns,
            area,
            buf,
            |name, widths| {
                let row = ctx.status.server(name)?;
                let percent = |ratio: Option<Ratio>, width| {
                    gauge::percent(theme, ratio.map(|ratio| ratio.percent().into()), width)
                };
                Some(vec![
                    name.to_string().into(),
                    theme.muted(or_dash(row.pool.as_ref())).into(),
                    percent(row.usage.cpu, widths[2]),
                    percent(row.usage.memory, widths[3]),
                ])
            },
        );
    }
}

/// Sums up the spares: `7 spares: 96 cores, 534 GiB; 1 more with 4 GPUs`.
fn describe_spares(ctx: &Context) -> String {
    let [general, with_gpus] = ctx.status.spares_by_kind();
    let count = format::count(general.count, "spare");
    let text = format!("{count}: {}", super::servers::size(general.capacity));
    match with_gpus.capacity.format_gpus() {
        Some(gpus) => format!("{text}; {} more with {gpus}", with_gpus.count),
        None => text,
    }
}

/// Returns the columns of the pool table. The used and total amounts always have their full width,
/// and the bars get what is left.
fn pool_columns(ctx: &Context, panel_width: u16) -> [Column<'static>; 14] {
    let status = &ctx.status;
    let pools = || status.pools.iter();

    let names = pools().map(|row| pool::name_with_env(ctx, &row.name).width());
    let name_width = cells(names.max().unwrap_or(0));

    // In a narrow table, a run must not take cells from the gauges. It shortens the cells instead.
    let limit = if panel_width >= WIDE { u16::MAX } else { 0 };
    let badges = pools().map(|row| status_cell(ctx, row, limit).width());
    let badge_width = cells(badges.fold(MIN_STATUS_WIDTH, usize::max));

    let nodes = pools().map(|row| pool::ready_nodes(row).len());
    let gpus = pools().filter_map(|row| row.gpus);
    let gpu_width = gpus
        .map(|gpus| gauge::gpus(ctx.theme(), gpus.requested_ratio(), 0).width())
        .max();

    // The minimum keeps the columns still while a small amount gains or loses a digit.
    let [cores_width, memory_width] = [Resource::Cpu, Resource::Memory].map(|resource| {
        let rows = pools().map(Some).chain([None]);
        cells(
            rows.map(|row| amounts(ctx, row, resource, limit).chars().count())
                .fold(7, usize::max),
        )
    });

    [
        Column::text("NAME", name_width.clamp(5, 16)).grow(name_width),
        Column::text("STATUS", badge_width.min(16)).grow(badge_width),
        Column::number("NODES", cells(nodes.fold(5, usize::max))).from(1),
        Column::text(" CPU", 5).grow(10).stretch(50),
        Column::text("CORES", cores_width),
        Column::text(" MEM", 5).grow(10).stretch(50),
        Column::text("GiB", memory_width),
        Column::number("GPU REQ", cells(gpu_width.unwrap_or(0)).max(7))
            .stretch(if panel_width >= WIDE { 14 } else { 0 })
            .from(80)
            .only_if(gpu_width.is_some()),
        Column::text("CPU TREND", 12).stretch(40).from(WIDE),
        Column::text("DISK", 5).from(130),
        Column::number("CPU REQ", 7).from(140),
        Column::number("MEM REQ", 7).from(140),
        Column::number("PODS", 5).from(100),
        Column::text("BACKUP", 8).from(150),
    ]
}

/// Formats the used and total amount of a pool, or that of the fleet if `row` is `None`.
fn amounts(ctx: &Context, row: Option<&PoolRow>, resource: Resource, width: u16) -> String {
    let usage = row.map_or(ctx.status.usage, |row| row.usage).get(resource);
    let totals = row.map(|row| row.totals(resource)).unwrap_or_default();
    let capacity = totals.capacity.map(|total| total.value);
    gauge::pool_amounts(resource, usage, capacity, totals.planned, width)
}

/// Returns the pool's badge. If that is wider than `width`, an activity that follows the state is
/// reduced to its symbol.
fn status_cell(ctx: &Context, row: &PoolRow, width: u16) -> Line<'static> {
    let mut badge = pool::badge(ctx, row);
    if badge.width() > width.into()
        && let (Some(activity), [_, label]) = (row.activity, &mut badge.spans[..])
    {
        label.content = format!(" {}", activity.health.symbol()).into();
    }
    badge
}

/// Returns a pool's name and environment tag. A long name loses its middle, so that similar names
/// stay distinct.
fn name_cell(ctx: &Context, name: &PoolName, width: u16) -> Line<'static> {
    let width = usize::from(width);
    let tag = pool::env_tag(ctx, Some(name));
    let tag_width = tag.as_ref().map_or(0, Span::width).min(width / 3);

    let mut line = Line::from(format::short(name.as_str(), width - tag_width));
    line.extend(tag);
    line
}

/// Returns the cells of a pool's row, or those of the fleet's row if `name` is `None`.
fn pool_cells(ctx: &Context, name: Option<&PoolName>, widths: &[u16]) -> Vec<Line<'static>> {
    let theme = ctx.theme();
    let status = &ctx.status;
    let row = name.and_then(|name| status.pool(name));
    let usage = row.map_or(status.usage, |row| row.usage);
    let scope = name.cloned().map_or(UsageScope::Fleet, UsageScope::Pool);

    let mut line: Vec<Line> = match row {
        Some(row) => vec![
            name_cell(ctx, &row.name, widths[0]),
            status_cell(ctx, row, widths[1]),
            pool::ready_nodes(row).into(),
        ],
        None => vec![
            theme.muted("Fleet").into(),
            theme.muted("all enabled").into(),
            theme.muted(status.enabled.to_string()).into(),
        ],
    };

    line.extend([
        gauge::usage(theme, usage.cpu, widths[3]),
        amounts(ctx, row, Resource::Cpu, widths[4]).into(),
        gauge::usage(theme, usage.memory, widths[5]),
        amounts(ctx, row, Resource::Memory, widths[6]).into(),
        row.and_then(|row| row.gpus)
            .map(|gpus| gauge::gpus(theme, gpus.requested_ratio(), widths[7]))
            .unwrap_or_default(),
        sparkline(&ctx.series(&scope, Resource::Cpu), widths[8], theme.cpu),
        gauge::usage(theme, usage.disk, widths[9]),
    ]);

    if let Some(row) = row {
        line.extend(
            pool::totals(row).map(|totals| percent_or_dash(requested_percent(&totals)).into()),
        );
        line.extend([
            or_dash(pool::pod_count(ctx, &row.name)).into(),
            pool::backup_age(ctx, row).into(),
        ]);
    }
    line
}

fn render_alerts_and_events(ctx: &Context, area: Rect, buf: &mut Buffer) {
    let inner = render_panel(panel(ctx.theme(), "Alerts and events"), area, buf);
    let mut lines = alert_lines(ctx, inner);
    lines.extend(event_lines(ctx));
    render_lines(lines, inner, buf);
}

fn render_runs(ctx: &Context, area: Rect, buf: &mut Buffer) {
    let inner = render_panel(panel(ctx.theme(), "Runs"), area, buf);
    let mut lines = open_run_lines(ctx, inner);
    lines.extend(finished_run_lines(ctx, inner));
    render_lines(lines, inner, buf);
}

/// Draws open runs, alerts and finished runs in one panel.
fn render_activity(ctx: &Context, area: Rect, buf: &mut Buffer) {
    let inner = render_panel(panel(ctx.theme(), "Activity"), area, buf);

    // The open runs leave two rows for alerts.
    let height = inner.height.saturating_sub(2);
    let mut lines = open_run_lines(ctx, Rect { height, ..inner });

    let height = inner.height.saturating_sub(cells(lines.len()));
    lines.extend(alert_lines(ctx, Rect { height, ..inner }));

    lines.extend(finished_run_lines(ctx, inner));
    render_lines(lines, inner, buf);
}

/// Counts the enabled servers, which the map shows, and the others, which the Servers tab also lists.
fn fleet_title(ctx: &Context) -> String {
    let enabled = ctx.status.enabled;
    let all = ctx.status.servers.len();
    if enabled < all {
        format!("Fleet: {enabled} of {all} enabled")
    } else {
        format!("Fleet: {}", format::count(all, "server"))
    }
}

/// Explains the next step for a fleet without pools.
fn getting_started(ctx: &Context, width: u16) -> Vec<Line<'static>> {
    let status = &ctx.status;
    let mut text = Paragraphs::new(ctx.theme(), width);
    let strong = ctx.theme().strong;

    if status.servers.is_empty() && ctx.is_captain_starting() {
        text.styled("Reading the inventory…", strong);
        text.plain("");
    } else if status.servers.is_empty() {
        let next = "Run `pooldeck init HOST...`, pass an Ansible inventory with `--inventory PATH`, or try `pooldeck demo`.";
        text.styled("No servers yet.", strong);
        text.plain(next);
    } else if status.enabled == 0 {
        let servers = ctx.key(Command::Servers);
        let mark = ctx.key(Command::Mark);
        let enable = ctx.key(Command::Enable);
        let next = format!(
            "Press {servers}, select servers with {mark}, then press {enable} to enable them."
        );
        text.styled("No servers are enabled, so pooldeck changes none.", strong);
        text.plain(&next);
    } else {
        let spares = status.spare.count;
        let state = format!("No pools yet. {}.", describe_spares(ctx));
        text.styled(&state, strong);

        let next = if spares < 2 {
            format!(
                "A pool needs at least two. Press {} to see why servers are unavailable.",
                ctx.key(Command::Servers)
            )
        } else {
            format!(
                "Press {} to create a pool. Nothing changes until you confirm.",
                ctx.key(Command::NewPool)
            )
        };
        text.plain(&next);
    }

    for error in &status.snapshot.inventory.errors {
        text.finding(Health::Down, error);
    }
    text.limit(10)
}

/// Returns a title and a progress bar for as many open runs as fit, and at least one.
fn open_run_lines(ctx: &Context, area: Rect) -> Vec<Line<'static>> {
    let theme = ctx.theme();
    let mut lines = Vec::new();
    for run in ctx
        .status
        .open_runs()
        .take(usize::from(area.height / 2).max(1))
    {
        let health = run_health(&ctx.status.snapshot, run);
        let percent = RunProgress::new(run, ctx.now).percent;
        let detail =
            runs::time_left(ctx, run).unwrap_or_else(|| run_activity(&ctx.status.snapshot, run));

        let mut progress = Line::from("  ");
        progress.extend(gauge::bar(
            theme,
            percent.into(),
            area.width * 2 / 5,
            theme.health(health),
        ));
        progress.extend([format!(" {percent}% ").into(), theme.muted(detail)]);

        lines.extend([
            vec![theme.badge(health, ""), runs::title(run).into()].into(),
            progress,
        ]);
    }
    lines
}

fn finished_run_lines(ctx: &Context, area: Rect) -> Vec<Line<'static>> {
    ctx.status
        .snapshot
        .runs
        .values()
        .rev()
        .filter(|run| !run.is_open())
        .take(area.height.into())
        .map(|run| runs::summary_line(ctx, run))
        .collect()
}

/// Lists unacknowledged alerts. They are wrapped if space allows.
fn alert_lines(ctx: &Context, area: Rect) -> Vec<Line<'static>> {
    let theme = ctx.theme();
    let AlertCounts {
        unacknowledged: count,
        acknowledged,
    } = ctx.status.alert_counts();
    if count == 0 {
        // Outdated data cannot show that all is well.
        if ctx.is_stale() {
            return Vec::new();
        }

        let suffix = if acknowledged > 0 {
            format!(" ({acknowledged} acknowledged)")
        } else {
            String::new()
        };
        let none = vec![
            Span::styled("✓ ", theme.ok),
            theme.muted(format!("No alerts{suffix}")),
        ];
        return vec![none.into()];
    }

    let rows = usize::from(area.height);
    let wrapped = format_alerts(ctx, count, rows, area.width);
    if wrapped.len() <= rows {
        wrapped
    } else {
        format_alerts(ctx, count, rows, u16::MAX)
    }
}

/// Formats the `count` unacknowledged alerts for a panel of `rows` rows, wrapped to `width`.
fn format_alerts(ctx: &Context, count: usize, rows: usize, width: u16) -> Vec<Line<'static>> {
    let theme = ctx.theme();
    let has_two_rows_each = count * 2 <= rows;
    let shown = if count > rows {
        rows.saturating_sub(1).max(1)
    } else {
        count
    };

    // The status lists unacknowledged alerts first.
    let mut text = Paragraphs::new(theme, width);
    for alert in &ctx.status.alerts[..shown] {
        text.finding(
            alert.health,
            &format!("{}: {}", alert.subject, format::first_line(&alert.message)),
        );

        let mut decisions = automation::decisions(&ctx.status.snapshot, ctx.now).iter();
        let heal = decisions.find(|decision| {
            decision
                .server
                .as_ref()
                .is_some_and(|name| name.as_str() == alert.subject)
        });
        if has_two_rows_each && let Some(due) = heal.and_then(|decision| decision.verdict.due) {
            text.line(theme.muted(format!(
                "  Auto-heal is due in {}",
                format::age(due.max(ctx.now).duration_since(ctx.now))
            )));
        }
    }

    if shown < count {
        text.line(theme.muted(format!(
            "  {} more: press {}",
            count - shown,
            ctx.key(Command::Alerts)
        )));
    }
    text.lines
}

/// Lists the newest Kubernetes warning events of all pools.
fn event_lines(ctx: &Context) -> Vec<Line<'static>> {
    let mut events = Vec::new();
    for row in &ctx.status.pools {
        let warnings = ctx
            .status
            .cluster(&row.name, ctx.now)
            .and_then(|cluster| cluster.warnings.as_ref());
        events.extend(
            warnings
                .into_iter()
                .flatten()
                .map(|event| (&row.name, event)),
        );
    }

    events.sort_by_key(|(_, event)| Reverse(event.last));
    let texts = events.into_iter().take(MAX_LISTED).map(|(pool, event)| {
        format!(
            "· {pool}: {} ago, {} {}: {}",
            ctx.age(event.last),
            event.reason,
            event.object,
            event.message
        )
    });
    texts.map(|text| ctx.theme().muted(text).into()).collect()
}
