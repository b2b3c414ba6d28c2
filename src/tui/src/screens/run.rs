//! The page of one run: progress, servers by phase, what blocks it and the choices, and the log.

use pooldeck_model::{RunId, ServerName};
use pooldeck_state::{
    run::{BlockedDrain, Outcome, PRUNED, Run},
    status::{
        Health, drill, events, format,
        progress::{PhaseState, RunProgress, ServerProgress},
        run_activity, run_health,
        workloads::WorkloadTable,
    },
};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
    style::Style,
    text::{Line, Span},
};

use super::{KeyHint, Screen, review::workload_table, runs, text_page::TextPage};
use crate::{
    Subscription,
    actions::{self, Target},
    context::Context,
    keymap::Command,
    widgets::{
        PANEL_MARGIN, caption, cells, gauge,
        input::Filter,
        panel, render_lines, render_panel,
        table::{Column, KeyedTable},
        take_top,
        text::Paragraphs,
    },
};

pub struct RunPage {
    id: RunId,
    servers: KeyedTable<ServerName>,
    /// The cursor follows the most relevant server until the user moves it.
    follow: bool,
    /// Whether the run was open at the last refresh. If so, the page moves on to its next run.
    was_open: bool,
}

impl Screen for RunPage {
    fn title(&self) -> String {
        format!("Run {}", self.id)
    }

    fn hints(&self, ctx: &Context) -> Vec<KeyHint> {
        let mut hints = vec![
            (Command::Up, ""),
            (Command::Down, "server"),
            (Command::Log, "full log"),
        ];
        if let Some(run) = ctx.status.run(self.id).filter(|run| run.is_open()) {
            hints.push(if run.paused.is_some() {
                (Command::Retry, "resume")
            } else {
                (Command::Pause, "pause")
            });
            hints.extend(
                run.rollback
                    .is_none()
                    .then_some((Command::Cancel, "cancel")),
            );
            hints.push((Command::Actions, "actions"));
        }
        hints
    }

    fn target(&self, _: &Context) -> Target {
        Target::Run(self.id, self.servers.selected().cloned())
    }

    fn subscription(&self, ctx: &Context) -> Subscription {
        let selected = ctx.status.run(self.id).zip(self.servers.selected());
        let steps = selected
            .into_iter()
            .flat_map(|(run, server)| run.steps_on(server));
        Subscription {
            output: steps.map(|(step, _)| (self.id, step.id)).collect(),
            ..Subscription::default()
        }
    }

    fn refresh(&mut self, ctx: &mut Context) {
        if self.was_open
            && let Some(next) = ctx.status.run(self.id).and_then(|run| run.next)
        {
            self.id = next;
        }
        let Some(run) = ctx.status.run(self.id) else {
            return;
        };
        self.was_open = run.is_open();
        let servers = RunProgress::new(run, ctx.now).servers;
        self.servers
            .set_rows(servers.iter().map(|it| it.name.clone()));
        let unreachable = ctx.status.unreachable_in(run);
        let relevance = |server: &&ServerProgress| {
            let has = |state| {
                server
                    .cells
                    .iter()
                    .flatten()
                    .any(|cell| cell.state == state)
            };
            let is_blocked = run.blocked_drain(&server.name).is_some() || has(PhaseState::Waiting);
            (
                is_blocked,
                server.error.is_some() || unreachable.contains_key(&server.name),
                has(PhaseState::Running),
                self.servers.selected() == Some(&server.name),
            )
        };
        if let Some(server) = servers
            .iter()
            .rev()
            .max_by_key(relevance)
            .filter(|_| self.follow)
        {
            self.servers.select(&server.name);
        }
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        if let (Command::Log | Command::Open, Some(name)) =
            (command, self.servers.selected().cloned())
        {
            let id = self.id;
            let page = TextPage::new("Log", move |ctx, text, filter| {
                let Some(run) = ctx.status.run(id) else {
                    return Vec::new();
                };
                log(ctx, run, &name, filter, text);
                let log = text.section(format!("Log: {name}"));
                explain(
                    ctx,
                    run,
                    RunProgress::new(run, ctx.now)
                        .servers
                        .iter()
                        .find(|it| it.name == name),
                    text,
                );
                vec![log, text.section("Status")]
            });
            ctx.push(page.following(self.subscription(ctx)));
            return true;
        }
        let moved = self.servers.on_command(command);
        self.follow &= !moved;
        moved
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        let was_selected = self.servers.click(position)?;
        self.follow = false;
        was_selected.then_some(Command::Open)
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let Some(run) = ctx.status.run(self.id) else {
            return;
        };
        let progress = RunProgress::new(run, ctx.now);
        render_progress(ctx, run, &progress, take_top(&mut area, 3), buf);

        let selected = progress
            .servers
            .iter()
            .find(|it| Some(&it.name) == self.servers.selected());
        let mut text = Paragraphs::new(theme, area.width - PANEL_MARGIN);
        explain(ctx, run, selected, &mut text);
        let choices = if text.lines.is_empty() {
            Vec::new()
        } else {
            choices(ctx, run, self.servers.selected(), text.width)
        };
        let mut status = text.limit(
            usize::from(area.height)
                .saturating_sub(6 + choices.len())
                .max(1),
        );
        status.extend(choices);
        let status_height = if status.is_empty() {
            0
        } else {
            cells(status.len()) + 2
        };

        let rest = area.height.saturating_sub(status_height);
        let height = if rest < 8 {
            rest
        } else {
            self.servers.height().min(rest * 2 / 3)
        };
        self.render_phases(ctx, &progress, take_top(&mut area, height), buf);
        let title = if run.is_open() {
            "Needs attention"
        } else {
            "Result"
        };
        let block = panel(theme, title).border_style(theme.degraded);
        render_lines(
            status,
            render_panel(block, take_top(&mut area, status_height), buf),
            buf,
        );

        render_drill(ctx, run, &mut area, buf);

        let mut text = Paragraphs::new(theme, area.width - PANEL_MARGIN);
        workload_table(theme, &WorkloadTable::compared(run, ctx.now), &mut text);
        if !text.lines.is_empty() && area.height >= 5 {
            let lines = text.limit(usize::from(area.height - 5).max(3));
            let top = take_top(&mut area, cells(lines.len()) + 2);
            render_lines(
                lines,
                render_panel(panel(theme, "Workloads"), top, buf),
                buf,
            );
        }

        if let Some(server) = selected {
            let inner = render_panel(panel(theme, format!("Log: {}", server.name)), area, buf);
            let mut text = Paragraphs::new(theme, u16::MAX);
            log(ctx, run, &server.name, &Filter::default(), &mut text);
            let hidden = text.lines.len().saturating_sub(inner.height.into());
            render_lines(text.lines.into_iter().skip(hidden), inner, buf);
        }
    }
}

impl RunPage {
    pub fn new(id: RunId) -> Self {
        Self {
            id,
            servers: KeyedTable::default(),
            follow: true,
            was_open: false,
        }
    }

    /// Returns a page without a cursor, to be drawn inside another screen.
    pub fn embedded(ctx: &mut Context, id: RunId) -> Self {
        let mut page = Self::new(id);
        page.servers.focused = false;
        page.refresh(ctx);
        page
    }

    fn render_phases(
        &mut self,
        ctx: &Context,
        progress: &RunProgress,
        area: Rect,
        buf: &mut Buffer,
    ) {
        let theme = ctx.theme();
        let titles: Vec<String> = progress
            .phases
            .iter()
            .map(|phase| phase.label().to_uppercase())
            .collect();
        let mut columns = vec![Column::text("SERVER", ctx.status.name_width)];
        columns.extend(titles.iter().map(|title| Column::text(title, 1).grow(14)));
        self.servers.render(
            theme,
            panel(theme, "Servers"),
            &columns,
            area,
            buf,
            |name, widths| {
                let server = progress.servers.iter().find(|it| it.name == *name)?;
                let phases = server.cells.iter().zip(&widths[1..]).map(|(cell, width)| {
                    let Some(cell) = cell else {
                        return Line::default();
                    };
                    let detail = match cell.state {
                        PhaseState::Pending => return theme.muted(cell.state.symbol()).into(),
                        PhaseState::Running | PhaseState::Done => {
                            cell.elapsed.map(format::elapsed).unwrap_or_default()
                        }
                        state => state.label().to_owned(),
                    };
                    let mut line = Line::from(Span::styled(
                        cell.state.symbol(),
                        theme.health(cell.state.health()),
                    ));
                    line.extend(
                        (detail.len() + 2 <= (*width).into()).then(|| format!(" {detail}").into()),
                    );
                    line
                });
                Some(
                    [name.to_string().into()]
                        .into_iter()
                        .chain(phases)
                        .collect(),
                )
            },
        );
    }
}

/// Draws the run's drill report, if it has one, at the top of `area`.
fn render_drill(ctx: &Context, run: &Run, area: &mut Rect, buf: &mut Buffer) {
    let Some(report) = &drill::report(run) else {
        return;
    };
    let mut text = Paragraphs::new(ctx.theme(), area.width - PANEL_MARGIN);
    for (label, value) in drill::fields(report) {
        text.field(label, &value);
    }
    let top = take_top(area, cells(text.lines.len()) + 2);
    let inner = render_panel(panel(ctx.theme(), "Drill report"), top, buf);
    render_lines(text.lines, inner, buf);
}

fn render_progress(ctx: &Context, run: &Run, progress: &RunProgress, area: Rect, buf: &mut Buffer) {
    let theme = ctx.theme();
    let started = format!(
        "started {} by {}",
        ctx.time(run.record.accepted),
        run.record.by
    );
    let block = panel(theme, runs::title(run))
        .title(caption(runs::badge(ctx, run, runs::state_label(run))).right_aligned())
        .title_bottom(caption(theme.muted(started)).right_aligned());
    let inner = render_panel(block, area, buf);
    let elapsed = format::elapsed(progress.elapsed);
    let timing = match runs::time_left(ctx, run) {
        _ if !run.is_open() => format!("took {elapsed}"),
        Some(left) => format!("{elapsed} elapsed, {left}"),
        None if run_health(run) == Health::Changing => format!("{elapsed} elapsed, ETA unknown"),
        None => format!("{elapsed} elapsed"),
    };
    let mut line = gauge::bar(
        theme,
        progress.percent.into(),
        inner.width.saturating_sub(35),
        theme.health(run_health(run)),
    );
    line.extend([
        theme.bold(format!("{:>4}%  ", progress.percent)),
        timing.into(),
    ]);
    render_lines([line], inner, buf);
}

/// Explains why the run or the selected server failed or is not progressing.
fn explain(ctx: &Context, run: &Run, selected: Option<&ServerProgress>, text: &mut Paragraphs) {
    let (theme, snapshot) = (ctx.theme(), &ctx.status.snapshot);
    let drain = selected.and_then(|it| run.blocked_drain(&it.name));
    let error = selected.and_then(|it| Some((&it.name, it.error.as_ref()?)));
    if let Some(drain) = &drain {
        blocked_drain(ctx, run, drain, text);
    } else if let Some((name, error)) = error {
        let mut error = error.clone().context(name);
        error.hint = error.hint.map(|hint| hint.map_text(|text| ctx.hint(text)));
        text.error(Health::Down, &error);
    }
    for (name, error) in ctx.status.unreachable_in(run) {
        if drain.is_some() || selected.is_none_or(|it| it.name != *name || it.error.is_none()) {
            text.finding(
                Health::Down,
                &format!("The run needs {name}, but {}", error.message()),
            );
        }
    }
    let is_explained = !text.lines.is_empty();
    for (server, cause) in run.unresolved_causes() {
        text.finding(Health::Down, &format!("On {server}, {cause}"));
    }
    if run
        .outcome
        .as_ref()
        .is_some_and(|outcome| !outcome.is_complete())
        && !run.is_pruned()
    {
        let policy = &run.plan().policy;
        text.field(
            "Added",
            &actions::names(policy.joining.iter().filter(|it| run.has_joined(it))),
        );
        text.field(
            "Removed",
            &actions::names(policy.leaving.iter().filter(|it| run.has_left(it))),
        );
    }
    match &run.outcome {
        _ if run.is_pruned() => text.styled(&format::sentence(PRUNED), theme.dim),
        Some(Outcome::Failed(error) | Outcome::Stuck(error)) if !is_explained => {
            text.error(Health::Down, error);
        }
        Some(Outcome::Degraded(error)) => {
            text.error(Health::Degraded, error);
            if let Some(hint) = run.follow_up() {
                text.finding(Health::Changing, &format::sentence(&hint));
            }
        }
        Some(Outcome::SucceededWithout(servers)) => {
            text.finding(
                Health::Degraded,
                &format!("The change was not applied to {}.", actions::names(servers)),
            );
        }
        Some(_) => {
            if let Some(hint) = run.follow_up() {
                text.finding(Health::Changing, &format::sentence(&hint));
            }
        }
        None => {
            if let Some(stop) = snapshot.stop_of(run) {
                text.finding(
                    Health::Degraded,
                    &ctx.hint(&format!(
                        "{} stopped all runs. Continue with `pooldeck resume`.",
                        stop.by
                    )),
                );
            } else if let Some((by, reason)) = &run.paused {
                text.finding(Health::Maintenance, &format!("Paused by {by}: {reason}"));
                if run.has_timed_out() {
                    text.styled("Resume to keep waiting, or cancel to roll back.", theme.dim);
                }
            } else if let Some(reason) = snapshot
                .captain
                .as_ref()
                .and_then(|it| it.blocked_reason.as_ref())
            {
                text.finding(
                    Health::Degraded,
                    &format!("Suspended until this clears: {reason}"),
                );
            } else if run_health(run) == Health::Degraded && !is_explained {
                text.finding(Health::Degraded, &run_activity(snapshot, run));
            }
        }
    }
    if let Some(proposal) = &run.proposed {
        text.finding(Health::Degraded, &ctx.hint(&proposal.to_string()));
    }
    if let Some(hint) = events::support_hint(run) {
        text.styled(&ctx.hint(&format::sentence(hint)), theme.dim);
    }
    if matches!(run.outcome, Some(Outcome::Stuck(_))) || run.is_open() && ctx.is_stale() {
        text.styled(
            &ctx.hint(&format!(
                "To finish by hand, see `pooldeck run manual {}`.",
                run.id()
            )),
            theme.dim,
        );
    }
}

fn blocked_drain(ctx: &Context, run: &Run, drain: &BlockedDrain<'_>, text: &mut Paragraphs) {
    let title = format!(
        "{}: drain blocked for {}",
        drain.server,
        ctx.age(drain.since)
    );
    text.line(ctx.theme().badge(Health::Degraded, &title));
    let pods = drain.pods.iter().map(ToString::to_string);
    let cluster = run
        .plan()
        .request
        .pool()
        .and_then(|pool| ctx.status.cluster(pool, ctx.now));
    let deadline = drain.until.map(|at| {
        format!(
            "Unless resolved by {}: {}",
            ctx.time(at),
            drain.timeout_effect()
        )
    });
    for line in pods
        .chain(cluster.and_then(|it| drain.unschedulable_replacement(it)))
        .chain(deadline)
    {
        text.hanging("  ".into(), &line, Style::new());
    }
}

/// Lists the keys that resolve a failure or blockage.
fn choices(
    ctx: &Context,
    run: &Run,
    server: Option<&ServerName>,
    width: u16,
) -> Vec<Line<'static>> {
    let mut lines: Vec<Line> = Vec::new();
    for action in actions::for_run(ctx, run, server) {
        let Some(command) = action.shortcut.filter(|it| *it != Command::Pause) else {
            continue;
        };
        let choice = Line::from(vec![
            Span::styled(format!("  {} ", ctx.key(command)), ctx.theme().accent),
            action.label.into(),
        ]);
        match lines
            .last_mut()
            .filter(|line| line.width() + choice.width() <= width.into())
        {
            Some(line) => line.extend(choice),
            None => lines.push(choice),
        }
    }
    lines
}

/// Merges the output of all steps on a server, with a heading for each attempt.
fn log(ctx: &Context, run: &Run, server: &ServerName, filter: &Filter, text: &mut Paragraphs) {
    let theme = ctx.theme();
    let mut entries = Vec::new();
    for (step, progress) in run.steps_on(server) {
        let description = format::sentence(step.action.spec().description);
        let retries = progress
            .attempt_times
            .iter()
            .skip(1)
            .map(|at| (*at, format!("Again: {description}")));
        let undo = progress
            .undo_started_at
            .map(|at| (at, format!("Undo: {description}")));
        let headings = progress
            .started_at
            .map(|at| (at, description.clone()))
            .into_iter()
            .chain(retries)
            .chain(undo);
        entries.extend(headings.map(|(at, heading)| (at, heading, theme.changing)));
        let output = ctx.output.get(&(run.id(), step.id)).into_iter().flatten();
        entries.extend(output.map(|line| (line.at, line.text.clone(), Style::new())));
    }
    entries.retain(|(_, line, _)| filter.matches(&[line]));
    entries.sort_by_key(|(at, ..)| *at);
    if entries.is_empty() {
        text.styled("No output.", theme.dim);
    }
    for (at, line, style) in entries {
        text.hanging(
            theme.muted(format::clock(at, &ctx.settings.zone) + " "),
            &line,
            style,
        );
    }
}
