//! The page of one server: usage, what is wrong and what to do, probe results and events.

use pooldeck_model::{
    PreflightFinding, ServerName, ServerState,
    usage::{Resource, UsageScope},
};
use pooldeck_status::{
    AlertTarget, Health, ResourceTotals, ServerRow, Total, details, format, last_failure_on,
    runbook,
};
use ratatui::{buffer::Buffer, layout::Rect, style::Style, text::Line};

use super::{
    KeyHint, RECENT_RUNS, Screen, WIDE, or_dash,
    pods::{PodScope, PodsPage},
    pool, runs, servers,
    usage::{ChartDetail, UsagePanels},
};
use crate::{
    Subscription,
    actions::Target,
    context::Context,
    keymap::Command,
    widgets::{
        PANEL_MARGIN, columns, render_lines, take_top,
        text::{Paragraphs, ScrollView},
    },
};

pub struct ServerPage {
    name: ServerName,
    /// The left and right column. A narrow terminal has only the first.
    scroll: [ScrollView; 2],
}

impl ServerPage {
    pub fn new(name: ServerName) -> Self {
        Self {
            name,
            scroll: Default::default(),
        }
    }
}

impl Screen for ServerPage {
    fn title(&self) -> String {
        self.name.to_string()
    }

    fn hints(&self, ctx: &Context) -> Vec<KeyHint> {
        let pool = self.target(ctx).pool(&ctx.status);
        let mut hints = vec![(Command::Log, "logs"), (Command::Shell, "shell")];
        if pool.is_some() {
            hints.push((Command::Open, "pods"));
        }
        hints.extend([
            (Command::Actions, "actions"),
            (Command::Up, ""),
            (Command::Down, "scroll"),
            (Command::Range, "time range"),
        ]);
        hints
    }

    fn target(&self, _: &Context) -> Target {
        Target::server(&self.name)
    }

    fn subscription(&self, _: &Context) -> Subscription {
        Subscription::history([UsageScope::Server(self.name.clone())])
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        if command == Command::Open
            && let Some(pool) = self.target(ctx).pool(&ctx.status)
        {
            ctx.push(PodsPage::new(pool, PodScope::Node(self.name.to_string())));
            return true;
        }
        self.scroll
            .iter_mut()
            .all(|column| column.on_command(command))
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let Some(row) = ctx.status.server(&self.name) else {
            let state = ctx.status.snapshot.vms.get(&self.name).map_or_else(
                || "no longer in the inventory".to_owned(),
                |vm| format!("a VM that is not in the fleet ({})", vm.phase),
            );
            return render_lines([format!(" {} is {state}.", self.name).into()], area, buf);
        };

        let height = if area.height < 20 {
            4
        } else {
            area.height * 2 / 5
        };
        render_lines([summary(ctx, row)], take_top(&mut area, 1), buf);
        charts(ctx, row, ChartDetail::WithTotals).render(ctx, take_top(&mut area, height), buf);

        let is_wide = area.width >= WIDE;
        let column_width = if is_wide { area.width / 2 } else { area.width };
        let mut text = Paragraphs::new(theme, column_width - PANEL_MARGIN);

        diagnosis(ctx, row, &mut text);
        let diagnosis = text.section("Needs attention");
        details(ctx, row, &mut text);
        let details = text.section("Details");

        if let Some(name) = &row.pool {
            let object = format!("node {}", row.name);
            pool::events(ctx, name, &mut text, |event| event.object == object);
        }
        text.lines.extend(
            ctx.status
                .runs_on(&row.name)
                .take(RECENT_RUNS)
                .map(|run| runs::summary_line(ctx, run)),
        );
        if text.lines.is_empty() {
            text.styled("No run has involved this server.", theme.dim);
        }
        let events = text.section("Events");

        if is_wide {
            let [left, right] = columns(area);
            self.scroll[0].render(theme, vec![diagnosis, events], left, buf);
            self.scroll[1].render(theme, vec![details], right, buf);
        } else {
            self.scroll[0].render(theme, vec![diagnosis, details, events], area, buf);
        }
    }
}

/// Returns the CPU and memory totals of the server's node.
pub fn totals(ctx: &Context, row: &ServerRow) -> [ResourceTotals; 2] {
    let node = ctx.status.node(row, ctx.now);
    let capacity = row.capacity.unwrap_or_default();
    let millicores = u64::from(capacity.cores) * 1000;

    let cpu = ResourceTotals {
        requested: node.map(|node| Total::exact(node.requested_millicores)),
        allocatable: node.map(|node| Total::exact(node.allocatable_millicores)),
        capacity: (millicores > 0).then(|| Total::exact(millicores)),
        planned: None,
    };
    let memory = ResourceTotals {
        requested: node.map(|node| Total::exact(node.requested_memory.0)),
        allocatable: node.map(|node| Total::exact(node.allocatable_memory.0)),
        capacity: (capacity.memory.0 > 0).then(|| Total::exact(capacity.memory.0)),
        planned: None,
    };
    [cpu, memory]
}

pub(super) fn charts(ctx: &Context, row: &ServerRow, detail: ChartDetail) -> UsagePanels {
    let totals = row.pool.is_some().then(|| totals(ctx, row));
    UsagePanels {
        scope: UsageScope::Server(row.name.clone()),
        usage: row.usage,
        totals,
        detail,
    }
}

fn summary(ctx: &Context, row: &ServerRow) -> Line<'static> {
    let theme = ctx.theme();
    let mut line = Line::from(vec![" ".into(), servers::badge(ctx, row)]);

    if let Some((name, role)) = row.pool.as_ref().zip(row.role) {
        line.push_span(theme.muted(format!("  {role} in ")));
        line.extend(pool::name_with_env(ctx, name));
        line.extend([
            theme.muted("  pods "),
            or_dash(ctx.status.node(row, ctx.now).map(|node| node.pods)).into(),
        ]);
    }

    line.extend([
        theme.muted("  zone "),
        or_dash(row.zone.as_ref()).into(),
        theme.muted("  disk"),
    ]);
    line.extend(servers::usage(ctx, row, Resource::Disk, 14));
    line
}

/// Describes what is wrong with the server and what to try.
fn diagnosis(ctx: &Context, row: &ServerRow, text: &mut Paragraphs) {
    let snapshot = &ctx.status.snapshot;
    let observed = snapshot.observed.servers.get(&row.name);

    // The steps to try are collected along the way, and listed after all problems.
    let mut steps = runbook::for_server(&ctx.status, &row.name);
    let target = AlertTarget::Server(row.name.clone());
    for alert in ctx
        .status
        .alerts
        .iter()
        .filter(|alert| alert.target == target)
    {
        text.finding(alert.health, &format::sentence(&alert.message));

        // An alert's hint may repeat a step, and append what auto-heal will do.
        let repeated = steps
            .iter_mut()
            .find(|step| alert.hint.starts_with(step.as_str()));
        match repeated {
            Some(step) => step.clone_from(&alert.hint),
            None => steps.push(alert.hint.clone()),
        }
    }
    for line in row.fault.iter().flat_map(|fault| &fault.evidence) {
        text.hanging("  ".into(), line, ctx.theme().dim);
    }

    // The reason for the server's state is a fallback, for when no alert or failed preflight check
    // explains it.
    let findings = ctx.status.findings(row);
    let is_explained = !text.lines.is_empty()
        || matches!(row.state, ServerState::Ineligible(_))
            && findings.iter().any(PreflightFinding::is_error);
    if let Some(error) = observed.and_then(|observed| observed.error.as_ref()) {
        text.finding(Health::Degraded, &error.message());
    } else if !is_explained && let Some(reason) = row.state.reason() {
        text.finding(Health::Degraded, &format::sentence(reason));
    }

    for finding in findings {
        let health = if finding.is_error() {
            Health::Down
        } else {
            Health::Degraded
        };
        text.finding(health, &format::sentence(&finding.message));
        text.hanging(
            ctx.theme().muted("  → "),
            &ctx.hint(&finding.remedy),
            Style::new(),
        );
    }

    if let Some((run, action, reason)) = last_failure_on(&ctx.status, &row.name) {
        text.finding(
            Health::Degraded,
            &format!("The {} step failed in run {run}: {reason}", action.name()),
        );
        steps.extend(runbook::for_step(action));
    }

    let target = Target::Servers([row.name.clone()].into());
    for step in steps {
        let step = crate::remedies::with_keys(ctx, &target, &step);
        text.hanging(ctx.theme().muted("→ "), &step, Style::new());
    }
}

fn details(ctx: &Context, row: &ServerRow, text: &mut Paragraphs) {
    let snapshot = &ctx.status.snapshot;
    for (label, value) in details::server_state(&ctx.status, row, ctx.now) {
        text.field(label, &value);
    }

    if let Some(facts) = snapshot.observed.facts(&row.name) {
        for (label, value) in details::server_facts(snapshot.fleet.servers.get(&row.name), facts) {
            text.field(label, &value);
        }
    }
}
