//! The page of one pool: resources, nodes, events, and certificate and backup age.

use pooldeck_model::{
    BackupStatus, PoolName, ServerName,
    cluster::cluster_health::WarningEvent,
    health::Explanation,
    usage::{Resource, UsageScope},
};
use pooldeck_status::{
    AlertKind, AlertTarget, Health, PoolRow, PoolState, ResourceTotals, addons::AddonState,
    automation, certificate_expiries, details, format, server_query::ServerSort, target,
};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
    style::Style,
    text::{Line, Span},
};

use super::{
    KeyHint, RECENT_RUNS, Screen, WIDE, addons, or_dash, percent_or_dash, runs,
    server::{self, ServerPage},
    servers,
    text_page::TextPage,
    usage::{ChartDetail, UsagePanels, requested_percent},
};
use crate::{
    Subscription,
    actions::Target,
    context::Context,
    keymap::Command,
    widgets::{
        PANEL_MARGIN, columns, gauge,
        input::Filter,
        panel, render_lines, render_panel, render_text_panel,
        table::{Column, KeyedTable},
        take_top,
        text::Paragraphs,
    },
};

pub struct PoolPage {
    name: PoolName,
    nodes: KeyedTable<ServerName>,
    filter: Filter,
}

impl Screen for PoolPage {
    fn title(&self) -> String {
        self.name.to_string()
    }

    fn hints(&self, _: &Context) -> Vec<KeyHint> {
        vec![
            (Command::Open, "node"),
            (Command::Resize, "resize"),
            (Command::Actions, "actions"),
            (Command::Log, "logs"),
            (Command::Shell, "shell"),
            (Command::Details, "settings"),
            (Command::Usage, "usage"),
            (Command::Events, "events"),
            (Command::Kubeconfig, "kubeconfig"),
            (Command::Kubectl, "kubectl"),
            (Command::Filter, "filter"),
        ]
    }

    fn target(&self, _: &Context) -> Target {
        Target::Pool(self.name.clone(), self.nodes.selected().cloned())
    }

    fn subscription(&self, _: &Context) -> Subscription {
        Subscription::history([UsageScope::Pool(self.name.clone())])
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        let mut members: Vec<_> = ctx
            .status
            .servers
            .iter()
            .filter(|row| row.pool.as_ref() == Some(&self.name))
            .filter(|row| servers::matches(ctx, &self.filter, row))
            .collect();

        // Nodes that need attention come first. Within each half, control planes precede workers.
        ServerSort::Name.sort(&mut members);
        members.sort_by_key(|row| (row.health < Health::Degraded, row.role));
        self.nodes
            .set_rows(members.into_iter().map(|row| row.name.clone()));
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.nodes.selected()) {
            (Command::Open, Some(name)) => ctx.push(ServerPage::new(name.clone())),
            (Command::Events, _) => ctx.push(events_page(self.name.clone())),
            _ => return self.nodes.on_command(command),
        }
        true
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        self.nodes.click(position)?.then_some(Command::Open)
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let Some(row) = ctx.status.pool(&self.name) else {
            return render_lines(
                [format!(" The pool {} no longer exists.", self.name).into()],
                area,
                buf,
            );
        };

        let total = area.height;
        render_lines([summary(ctx, row)], take_top(&mut area, 1), buf);
        render_size_reasons(ctx, &self.name, &mut area, buf);

        // The charts take a third of the page, and more if the table of nodes is short.
        let chart_height = if total < 20 {
            4
        } else {
            (total / 3).max((total * 2 / 3).saturating_sub(self.nodes.height()))
        };
        charts(row, ChartDetail::WithTotals).render(ctx, take_top(&mut area, chart_height), buf);

        let height = self
            .nodes
            .height()
            .min(area.height.saturating_sub((total / 5).max(3)));
        self.render_nodes(ctx, take_top(&mut area, height), buf);

        if area.width >= WIDE {
            let [left, right] = columns(area);
            area = left;
            let mut text = Paragraphs::new(theme, right.width - PANEL_MARGIN);
            details(ctx, &self.name, &mut text);
            render_text_panel(panel(theme, "Details"), text.lines, right, buf);
        }
        self.render_events(ctx, area, buf);
    }
}

impl PoolPage {
    pub fn new(name: PoolName) -> Self {
        Self {
            name,
            nodes: KeyedTable::default(),
            filter: Filter::default(),
        }
    }

    /// Draws the open run, the first explained fault, the alerts, the automatic actions that are due
    /// and the Kubernetes warnings.
    fn render_events(&self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let inner = render_panel(panel(theme, "Events"), area, buf);
        // A low panel shows one line per event.
        let width = if inner.height < 6 {
            u16::MAX
        } else {
            inner.width
        };
        let mut text = Paragraphs::new(theme, width);

        if let Some(run) = ctx.status.open_run_of(&self.name) {
            text.line(runs::summary_line(ctx, run));
        }

        let explained = ctx
            .status
            .servers
            .iter()
            .filter_map(|row| row.fault.as_ref())
            .find(|fault| fault.pool == self.name && fault.explanation == Explanation::Found);
        if let Some(fault) = explained {
            text.finding(Health::Degraded, &fault.to_string());
        }

        let target = AlertTarget::Pool(self.name.clone());
        for alert in ctx
            .status
            .alerts
            .iter()
            .filter(|alert| alert.target == target)
        {
            text.finding(alert.health, &format::sentence(&alert.message));
        }

        for decision in automation::decisions(&ctx.status.snapshot, ctx.now) {
            if decision.pool == self.name && decision.verdict.due.is_some() {
                let message = format!(
                    "{}: {}",
                    decision.automation,
                    automation::explain(&decision.verdict, ctx.now)
                );
                text.finding(Health::Changing, &format::sentence(&message));
            }
        }

        events(ctx, &self.name, &mut text, |_| true);
        render_lines(text.lines, inner, buf);
    }

    fn render_nodes(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let columns = [
            Column::text("NAME", ctx.status.name_width),
            Column::text("ROLE", 7).from(1),
            Column::text("STATUS", 15),
            Column::text("ZONE", 6).from(100),
            Column::text(" CPU", 8).stretch(30),
            Column::text("CORES", 7).from(70),
            Column::text(" MEMORY", 8).stretch(30),
            Column::text("GiB", 9).from(70),
            Column::text(" DISK", 12).from(WIDE),
            Column::number("CPU REQ", 7).from(140),
            Column::number("MEM REQ", 7).from(140),
            Column::number("PODS", 4),
            Column::text("VERSION", 9).from(150),
        ];

        self.nodes.render(
            theme,
            panel(theme, nodes_title(ctx, &self.name)),
            &columns,
            area,
            buf,
            |name, widths| {
                let row = ctx.status.server(name)?;
                let node = ctx.status.node(row, ctx.now);
                let [cpu, memory] = server::totals(ctx, row)
                    .map(|totals| percent_or_dash(requested_percent(&totals)));

                Some(vec![
                    name.to_string().into(),
                    theme.muted(row.role_label()).into(),
                    servers::badge(ctx, row).into(),
                    or_dash(row.zone.as_ref()).into(),
                    servers::usage(ctx, row, Resource::Cpu, widths[4]),
                    gauge::used_of_total(Resource::Cpu, row.usage.cpu, None).into(),
                    servers::usage(ctx, row, Resource::Memory, widths[6]),
                    gauge::used_of_total(Resource::Memory, row.usage.memory, None).into(),
                    gauge::usage(theme, row.usage.disk, widths[8]),
                    cpu.into(),
                    memory.into(),
                    or_dash(node.map(|node| node.pods)).into(),
                    theme.muted(or_dash(node.map(|node| &node.version))).into(),
                ])
            },
        );
    }
}

/// Counts the pool's nodes by role, and marks a production pool's only control plane as a risk.
fn nodes_title(ctx: &Context, name: &PoolName) -> Line<'static> {
    let Some(row) = ctx.status.pool(name) else {
        return "Nodes".into();
    };

    let count = format::count(row.control_planes, "control plane");
    let is_production = ctx.status.snapshot.fleet.pools[name].is_production();
    let control_planes = if is_production && row.control_planes == 1 {
        Span::styled(format!("only {count}"), ctx.theme().degraded)
    } else {
        count.into()
    };

    let workers = format!(", {}", format::count(row.workers, "worker"));
    Line::from(vec!["Nodes: ".into(), control_planes, workers.into()])
}

/// Returns the pool's name, followed by its environment tag.
pub fn name_with_env(ctx: &Context, name: &PoolName) -> Line<'static> {
    let mut line = Line::from(name.to_string());
    line.extend(env_tag(ctx, Some(name)));
    line
}

/// Returns a tag such as ` PROD`, which is shown wherever a change to the pool is confirmed.
pub fn env_tag(ctx: &Context, name: Option<&PoolName>) -> Option<Span<'static>> {
    let env = ctx.status.pool(name?)?.env.as_ref()?;
    Some(Span::styled(format!(" {env}"), ctx.theme().degraded))
}

/// Returns the activity of a healthy pool's run, or else its state followed by any activity. An idle,
/// healthy pool shows how many nodes are drained for maintenance.
pub fn badge(ctx: &Context, row: &PoolRow) -> Line<'static> {
    let theme = ctx.theme();
    if let Some(activity) = row.leading_activity() {
        return theme
            .badge(activity.health, &format::sentence(activity.label))
            .into();
    }

    let windows = ctx.status.snapshot.fleet.maintenance_windows.iter();
    let drained = windows
        .filter(|(_, window)| window.run.is_some())
        .filter_map(|(name, _)| ctx.status.server(name)?.pool.as_ref())
        .filter(|pool| **pool == row.name)
        .count();

    let state = match (row.state, drained) {
        (PoolState::Ok, count @ 1..) => {
            theme.badge(Health::Maintenance, &format!("{count} drained"))
        }
        // The full label does not fit the status column.
        (PoolState::AwaitingCni, _) => theme.badge(row.health, "Needs CNI"),
        (state, _) => theme.badge(row.health, &format::sentence(state.label())),
    };

    let mut line = Line::from(state);
    if let Some(activity) = row.activity {
        line.push_span(Span::styled(
            format!(", {}", activity.label),
            theme.health(activity.health),
        ));
    }
    line
}

/// Formats Ready and total nodes: `7/8`.
pub fn ready_nodes(row: &PoolRow) -> String {
    let ready = row
        .control_planes_ready
        .zip(row.workers_ready)
        .map(|(control_planes, workers)| control_planes + workers);
    format!("{}/{}", or_dash(ready), row.control_planes + row.workers)
}

pub fn pod_count(ctx: &Context, name: &PoolName) -> Option<u32> {
    let cluster = ctx.status.cluster(name, ctx.now)?;
    Some(cluster.nodes.values().map(|node| node.pods).sum())
}

/// Returns the CPU and memory totals, without those that an unreachable API server reported.
pub fn totals(row: &PoolRow) -> [ResourceTotals; 2] {
    [row.cpus, row.memory].map(|totals| {
        if row.api_unreachable {
            ResourceTotals {
                requested: None,
                allocatable: None,
                ..totals
            }
        } else {
            totals
        }
    })
}

pub(super) fn charts(row: &PoolRow, detail: ChartDetail) -> UsagePanels {
    UsagePanels {
        scope: UsageScope::Pool(row.name.clone()),
        usage: row.usage,
        totals: Some(totals(row)),
        detail,
    }
}

pub fn backup_age(ctx: &Context, row: &PoolRow) -> Span<'static> {
    let text = match &row.backup {
        BackupStatus::Unknown => "-".to_owned(),
        BackupStatus::Never { .. } => "never".to_owned(),
        BackupStatus::Taken { at, .. } => format!("{} ago", ctx.age(*at)),
    };
    Span::styled(text, alert_style(ctx, row, &AlertKind::Backup))
}

/// Returns the style of the pool's alert of this kind, if it has one.
fn alert_style(ctx: &Context, row: &PoolRow, kind: &AlertKind) -> Style {
    let alert = ctx
        .status
        .alerts
        .iter()
        .find(|alert| alert.kind == *kind && alert.subject == row.name.as_str());
    alert.map_or_else(Style::new, |alert| ctx.theme().health(alert.health))
}

/// Returns the first line of the page: the pool's state, nodes, pods, backup, certificates and
/// add-ons.
fn summary(ctx: &Context, row: &PoolRow) -> Line<'static> {
    let theme = ctx.theme();
    let snapshot = &ctx.status.snapshot;
    let expiries = certificate_expiries(snapshot, &snapshot.fleet.pools[&row.name]);

    let mut line = Line::from(" ");
    line.extend(badge(ctx, row));
    line.extend(env_tag(ctx, Some(&row.name)));
    line.extend([
        theme.muted("  nodes "),
        ready_nodes(row).into(),
        theme.muted("  pods "),
        or_dash(pod_count(ctx, &row.name)).into(),
        theme.muted("  backup "),
        backup_age(ctx, row),
        theme.muted("  cert "),
        Span::styled(
            or_dash(expiries.first().map(|expiry| expiry.describe(ctx.now))),
            alert_style(ctx, row, &AlertKind::Certificate),
        ),
    ]);

    let addons = addons::enabled(ctx, &row.name);
    if let Some(worst) = addons.iter().map(|addon| addon.state.health()).max() {
        let healthy = addons
            .iter()
            .filter(|addon| addon.state == AddonState::Healthy)
            .count();
        let healthy = or_dash((worst != Health::Unknown).then_some(healthy));
        let style = if worst == Health::Ok {
            Style::new()
        } else {
            theme.health(worst)
        };
        line.extend([
            theme.muted("  add-ons "),
            Span::styled(format!("{healthy}/{}", addons.len()), style),
        ]);
    }
    line
}

/// Says why the pool's size is not the desired one, in the top lines of `area`.
fn render_size_reasons(ctx: &Context, name: &PoolName, area: &mut Rect, buf: &mut Buffer) {
    const MAX_LINES: u16 = 3;

    let fleet = &ctx.status.snapshot.fleet;
    let pool = &fleet.pools[name];
    let reasons = target::reasons(pool, ctx.now);
    if reasons.is_empty() {
        return;
    }

    let reasons: Vec<_> = reasons.iter().map(target::SizeReason::describe).collect();
    let message = format!("{}; {}", pool.desired, reasons.join("; "));
    let mut text = Paragraphs::new(ctx.theme(), area.width);
    text.hanging(ctx.theme().muted(" desired "), &message, Style::new());

    let height = u16::try_from(text.lines.len()).unwrap_or(MAX_LINES);
    render_lines(text.lines, take_top(area, height.min(MAX_LINES)), buf);
}

/// Lists the cluster's warning events that `wanted` accepts.
pub fn events(
    ctx: &Context,
    name: &PoolName,
    text: &mut Paragraphs,
    wanted: impl Fn(&WarningEvent) -> bool,
) {
    let theme = ctx.theme();
    let Some(warnings) = ctx
        .status
        .cluster(name, ctx.now)
        .and_then(|cluster| cluster.warnings.as_ref())
    else {
        return text.styled("Kubernetes events are unavailable.", theme.dim);
    };

    if !warnings.iter().any(&wanted) {
        text.styled("No warning events in the last hour.", theme.dim);
    }

    for event in warnings.iter().filter(|event| wanted(event)) {
        let count = if event.count > 1 {
            format!(" (x{})", event.count)
        } else {
            String::new()
        };
        let message = format!(
            "{}{count} {}: {}",
            event.reason, event.object, event.message
        );
        text.hanging(
            theme.muted(format!("{:>4} ", ctx.age(event.last))),
            &message,
            Style::new(),
        );
    }
}

fn events_page(name: PoolName) -> TextPage {
    TextPage::new("Events", move |ctx, text, filter| {
        events(ctx, &name, text, |event| {
            filter.matches(&[&event.reason, &event.object, &event.message])
        });
        vec![text.section("Warning events of the last hour")]
    })
}

/// Returns the page with the pool's version, endpoint, settings and recent runs.
pub fn details_page(name: PoolName) -> TextPage {
    TextPage::new("Details", move |ctx, text, filter| {
        details(ctx, &name, text);
        text.lines
            .retain(|line| filter.matches(&[&line.to_string()]));
        vec![text.section(format!("Details and settings of {name}"))]
    })
}

fn details(ctx: &Context, name: &PoolName, text: &mut Paragraphs) {
    let status = &ctx.status;
    let Some(pool) = status.snapshot.fleet.pools.get(name) else {
        return;
    };

    if let Some(row) = status.pool(name) {
        // A prediction is too slow for each frame, and has its own screen.
        let worst_for_pods = format!(
            "press {} on the overview to predict a failure",
            ctx.key(Command::WhatIf)
        );
        for (label, value) in
            details::pool_state(status, pool, row, Some(worst_for_pods), false, ctx.now)
        {
            text.field(label, &ctx.hint(&value));
        }
    }
    for (label, value) in details::pool_settings(&status.snapshot, pool, ctx.now) {
        text.field(label, &ctx.hint(&value));
    }

    text.gap();
    text.lines.extend(
        status
            .runs_of(name)
            .take(RECENT_RUNS)
            .map(|run| runs::summary_line(ctx, run)),
    );
}
