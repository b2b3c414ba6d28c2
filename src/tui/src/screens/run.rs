//! The page of one run: progress, servers by phase, what blocks it and the choices, and the log.

use jiff::Timestamp;
use pooldeck_model::{RunId, ServerName, shell};
use pooldeck_state::run::{BlockedDrain, Outcome, PRUNED, Run};
use pooldeck_status::{
    Health, drill, events, format,
    progress::{PhaseCell, PhaseState, RunProgress, ServerProgress},
    run_activity, run_health, run_state,
    workloads::WorkloadTable,
};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
    style::Style,
    text::{Line, Span},
};

use super::{KeyHint, Screen, review::workload_table, runs, text_page::TextPage};
use crate::{
    Subscription, Theme,
    actions::{self, Target},
    context::Context,
    keymap::Command,
    widgets::{
        PANEL_MARGIN, caption, cells, gauge,
        input::Filter,
        panel, render_lines, render_panel, render_text_panel,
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

/// Ranks the servers for the cursor to follow. Earlier fields take precedence.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
#[expect(clippy::struct_excessive_bools, reason = "a sort key")]
struct Relevance {
    is_blocked: bool,
    has_failed: bool,
    is_running: bool,
    /// Keeps the cursor from moving between servers that are otherwise equal.
    is_selected: bool,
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
            if run.rollback.is_none() {
                hints.push((Command::Cancel, "cancel"));
            }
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
            .set_rows(servers.iter().map(|server| server.name.clone()));
        let unreachable = ctx.status.unreachable_in(run);

        // `max_by_key` returns the last of equal items, so reversing prefers the first row.
        let most_relevant = servers.iter().rev().max_by_key(|server| Relevance {
            is_blocked: run.blocked_drain(&server.name).is_some()
                || has_phase(server, PhaseState::Waiting),
            has_failed: server.error.is_some() || unreachable.contains_key(&server.name),
            is_running: has_phase(server, PhaseState::Running),
            is_selected: self.servers.selected() == Some(&server.name),
        });
        if self.follow
            && let Some(server) = most_relevant
        {
            self.servers.select(&server.name);
        }
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        if matches!(command, Command::Log | Command::Open)
            && let Some(name) = self.servers.selected()
        {
            let page = log_page(self.id, name.clone());
            ctx.push(page.following(self.subscription(ctx)));
            return true;
        }

        let moved = self.servers.on_command(command);
        if moved {
            self.follow = false;
        }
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

        // The status is drawn below the table but measured first, so that a run with many servers
        // cannot push it off the screen.
        let selected = progress
            .servers
            .iter()
            .find(|server| Some(&server.name) == self.servers.selected());
        let status = self.status_lines(ctx, run, selected, area);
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
        render_text_panel(block, status, take_top(&mut area, status_height), buf);

        render_drill(ctx, run, &mut area, buf);
        render_workloads(ctx, run, &mut area, buf);
        if let Some(server) = selected {
            render_log_tail(ctx, run, &server.name, area, buf);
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

    /// Returns what needs attention, followed by the keys that resolve it. Empty if nothing does.
    fn status_lines(
        &self,
        ctx: &Context,
        run: &Run,
        selected: Option<&ServerProgress>,
        area: Rect,
    ) -> Vec<Line<'static>> {
        let mut text = Paragraphs::new(ctx.theme(), area.width - PANEL_MARGIN);
        explain(ctx, run, selected, &mut text);
        if text.lines.is_empty() {
            return Vec::new();
        }

        // Only the explanation is shortened, so that the choices stay visible.
        let choices = choices(ctx, run, self.servers.selected(), text.width);
        let mut status = text.limit(
            usize::from(area.height)
                .saturating_sub(6 + choices.len())
                .max(1),
        );
        status.extend(choices);
        status
    }

    /// Draws a table with a row for each server and a column for each phase.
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

        // If the headings do not fit, each row names its current phase instead.
        let headings: usize = titles.iter().map(|title| title.len() + 1).sum();
        let is_compact = ctx.status.name_width + cells(headings) + PANEL_MARGIN + 1 > area.width;
        let mut columns = vec![Column::text("SERVER", ctx.status.name_width)];
        if is_compact {
            let phases = progress
                .servers
                .iter()
                .map(|server| server.cells.iter().flatten().count());
            columns.push(Column::text(
                "PROGRESS",
                cells(phases.fold(4, usize::max) * 2),
            ));
            columns.push(Column::text("PHASE", 24));
        } else {
            let column = |title| Column::text(title, cells(str::len(title))).grow(14);
            columns.extend(titles.iter().map(String::as_str).map(column));
        }

        self.servers.render(
            theme,
            panel(theme, "Servers"),
            &columns,
            area,
            buf,
            |name, widths| {
                let server = progress
                    .servers
                    .iter()
                    .find(|server| server.name == *name)?;
                let mut row = vec![name.to_string().into()];
                if is_compact {
                    row.extend(compact_phases(theme, progress, server));
                } else {
                    for (cell, width) in server.cells.iter().zip(&widths[1..]) {
                        row.push(phase_line(theme, cell.as_ref(), *width));
                    }
                }
                Some(row)
            },
        );
    }
}

fn has_phase(server: &ServerProgress, state: PhaseState) -> bool {
    server
        .cells
        .iter()
        .flatten()
        .any(|cell| cell.state == state)
}

/// Returns a symbol for each of a server's phases, and the name and state of its current one.
fn compact_phases(
    theme: &Theme,
    progress: &RunProgress,
    server: &ServerProgress,
) -> [Line<'static>; 2] {
    let mut symbols = Line::default();
    let mut current = Line::default();
    let mut is_settled = false;

    for (phase, cell) in progress.phases.iter().zip(&server.cells) {
        let Some(cell) = cell else { continue };
        symbols.extend(phase_line(theme, Some(cell), 1));
        symbols.push_span(" ");

        // The current phase is the first that has started and is not done, or else the last done.
        if !is_settled && cell.state != PhaseState::Pending {
            is_settled = cell.state != PhaseState::Done;
            current = phase_line(theme, Some(cell), u16::MAX);
            current
                .spans
                .insert(1, format!(" {}", phase.label()).into());
        }
    }
    [symbols, current]
}

/// Returns the symbol of a server's phase, followed by its duration or state if that fits.
fn phase_line(theme: &Theme, cell: Option<&PhaseCell>, width: u16) -> Line<'static> {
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
    if detail.len() + 2 <= width.into() {
        line.push_span(format!(" {detail}"));
    }
    line
}

/// Returns the page with a server's full log and its status in the run.
fn log_page(id: RunId, name: ServerName) -> TextPage {
    TextPage::new("Log", move |ctx, text, filter| {
        let Some(run) = ctx.status.run(id) else {
            return Vec::new();
        };
        log(ctx, run, &name, filter, text);
        let log = text.section(format!("Log: {name}"));

        let progress = RunProgress::new(run, ctx.now);
        let server = progress.servers.iter().find(|server| server.name == name);
        explain(ctx, run, server, text);
        vec![log, text.section("Status")]
    })
}

/// Draws the run's effect on workloads at the top of `area`, if there is any and it fits.
fn render_workloads(ctx: &Context, run: &Run, area: &mut Rect, buf: &mut Buffer) {
    let theme = ctx.theme();
    let mut text = Paragraphs::new(theme, area.width - PANEL_MARGIN);
    workload_table(theme, &WorkloadTable::compared(run, ctx.now), &mut text);

    if !text.lines.is_empty() && area.height >= 5 {
        let lines = text.limit(usize::from(area.height - 5).max(3));
        let top = take_top(area, cells(lines.len()) + 2);
        render_text_panel(panel(theme, "Workloads"), lines, top, buf);
    }
}

/// Draws the last lines of a server's log, without wrapping them.
fn render_log_tail(ctx: &Context, run: &Run, server: &ServerName, area: Rect, buf: &mut Buffer) {
    let theme = ctx.theme();
    let inner = render_panel(panel(theme, format!("Log: {server}")), area, buf);
    let mut text = Paragraphs::new(theme, u16::MAX);
    log(ctx, run, server, &Filter::default(), &mut text);

    let hidden = text.lines.len().saturating_sub(inner.height.into());
    render_lines(text.lines.into_iter().skip(hidden), inner, buf);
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
        .title(caption(runs::badge(ctx, run, run_state(&ctx.status.snapshot, run))).right_aligned())
        .title_bottom(caption(theme.muted(started)).right_aligned());
    let inner = render_panel(block, area, buf);

    let elapsed = format::elapsed(progress.elapsed);
    let timing = match runs::time_left(ctx, run) {
        _ if !run.is_open() => format!("took {elapsed}"),
        Some(left) => format!("{elapsed} elapsed, {left}"),
        None if run_health(&ctx.status.snapshot, run) == Health::Changing => {
            format!("{elapsed} elapsed, ETA unknown")
        }
        None => format!("{elapsed} elapsed"),
    };

    let mut line = gauge::bar(
        theme,
        progress.percent.into(),
        inner.width.saturating_sub(35),
        theme.health(run_health(&ctx.status.snapshot, run)),
    );
    line.extend([
        theme.bold(format!("{:>4}%  ", progress.percent)),
        timing.into(),
    ]);
    render_lines([line], inner, buf);
}

/// Explains why the run or the selected server failed or is not progressing.
fn explain(ctx: &Context, run: &Run, selected: Option<&ServerProgress>, text: &mut Paragraphs) {
    let theme = ctx.theme();
    explain_servers(ctx, run, selected, text);

    // The problem of a server is more specific than the run's own error or activity, and replaces it.
    let is_explained = !text.lines.is_empty();
    for (server, cause) in run.unresolved_causes() {
        text.finding(Health::Down, &format!("On {server}, {cause}"));
    }
    for warning in run.warnings() {
        text.finding(Health::Degraded, &warning);
    }
    list_partial_changes(run, text);

    match &run.outcome {
        _ if run.is_pruned() => text.styled(&format::sentence(PRUNED), theme.dim),
        Some(Outcome::Failed(error) | Outcome::Stuck(error)) if !is_explained => {
            text.error(Health::Down, error);
        }
        Some(Outcome::Degraded(error)) => {
            text.error(Health::Degraded, error);
            suggest_follow_up(ctx, run, text);
        }
        Some(Outcome::SucceededWithout(servers)) => {
            text.finding(
                Health::Degraded,
                &format!("The change was not applied to {}.", actions::names(servers)),
            );
        }
        Some(_) => suggest_follow_up(ctx, run, text),
        None => explain_wait(ctx, run, is_explained, text),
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
                "To finish by hand, see {}.",
                shell!("pooldeck run manual {}", run.id())
            )),
            theme.dim,
        );
    }
}

/// Adds the blocked drain or the error of the selected server, and the unreachable servers.
fn explain_servers(
    ctx: &Context,
    run: &Run,
    selected: Option<&ServerProgress>,
    text: &mut Paragraphs,
) {
    let drain = selected.and_then(|server| run.blocked_drain(&server.name));
    let error = selected.and_then(|server| Some((&server.name, server.error.as_ref()?)));
    if let Some(drain) = &drain {
        blocked_drain(ctx, run, drain, text);
    } else if let Some((name, error)) = error {
        let mut error = error.clone().context(name);
        error.hint = error.hint.map(|hint| hint.map_text(|text| ctx.hint(text)));
        text.error(Health::Down, &error);
    }

    for (name, cause) in ctx.status.unreachable_in(run) {
        let is_reported_above = drain.is_none() && error.is_some_and(|(failed, _)| failed == name);
        if !is_reported_above {
            text.finding(
                Health::Down,
                &format!("The run needs {name}, but {}", cause.message()),
            );
        }
    }
}

/// Lists the servers that joined or left, if the run ended without completing its plan.
fn list_partial_changes(run: &Run, text: &mut Paragraphs) {
    let Some(outcome) = &run.outcome else {
        return;
    };
    if outcome.is_complete() || run.is_pruned() {
        return;
    }

    let policy = &run.plan().policy;
    text.field(
        "Added",
        &actions::names(
            policy
                .joining
                .iter()
                .filter(|server| run.has_joined(server)),
        ),
    );
    text.field(
        "Removed",
        &actions::names(policy.leaving.iter().filter(|server| run.has_left(server))),
    );
}

fn suggest_follow_up(ctx: &Context, run: &Run, text: &mut Paragraphs) {
    if let Some(hint) = run.follow_up() {
        let hint = crate::remedies::with_keys(ctx, &Target::Run(run.id(), None), &hint);
        text.finding(Health::Changing, &format::sentence(&hint));
    }
}

/// Adds what holds up an open run. `is_explained` says that a server's problem is already shown.
fn explain_wait(ctx: &Context, run: &Run, is_explained: bool, text: &mut Paragraphs) {
    let theme = ctx.theme();
    let snapshot = &ctx.status.snapshot;

    if let Some(stop) = snapshot.stop_of(run) {
        text.finding(
            Health::Degraded,
            &format!(
                "{} stopped all runs. {}",
                stop.by,
                crate::chrome::how_to_resume(ctx)
            ),
        );
    } else if let Some(pause) = &run.paused {
        text.finding(
            Health::Maintenance,
            &format!("Paused by {}: {}", pause.by(), pause.reason),
        );
        if run.has_timed_out() {
            text.styled("Resume to keep waiting, or cancel to roll back.", theme.dim);
        }
    } else if let Some(reason) = snapshot
        .captain
        .as_ref()
        .and_then(|captain| captain.blocked_reason.as_ref())
    {
        text.finding(
            Health::Degraded,
            &format!("Suspended until this clears: {reason}"),
        );
    } else if run_health(&ctx.status.snapshot, run) == Health::Degraded && !is_explained {
        text.finding(Health::Degraded, &run_activity(snapshot, run));
    }
}

/// Adds the pods that block a drain, and what happens when it times out.
fn blocked_drain(ctx: &Context, run: &Run, drain: &BlockedDrain<'_>, text: &mut Paragraphs) {
    let title = format!(
        "{}: drain blocked for {}",
        drain.server,
        ctx.age(drain.since)
    );
    text.line(ctx.theme().badge(Health::Degraded, &title));

    let mut details: Vec<_> = drain.pods.iter().map(ToString::to_string).collect();
    if let Some(pool) = run.plan().request.pool()
        && let Some(cluster) = ctx.status.cluster(pool, ctx.now)
    {
        details.extend(drain.unschedulable_replacement(cluster));
    }
    if drain.is_uncordoned {
        details.push(format!(
            "The drain has stopped. {} is uncordoned and stays in its pool until you decide.",
            drain.server
        ));
    }
    if let Some(at) = drain.until {
        details.push(format!(
            "Unless resolved by {}: {}",
            ctx.time(at),
            drain.timeout_effect()
        ));
    }

    for line in details {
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
        let Some(command) = action.shortcut.filter(|command| *command != Command::Pause) else {
            continue;
        };
        let choice = Line::from(vec![
            Span::styled(format!("  {} ", ctx.key(command)), ctx.theme().accent),
            action.label.into(),
        ]);

        if let Some(line) = lines.last_mut()
            && line.width() + choice.width() <= width.into()
        {
            line.extend(choice);
        } else {
            lines.push(choice);
        }
    }
    lines
}

/// A heading or a line of output in a server's log.
struct LogEntry {
    at: Timestamp,
    line: String,
    style: Style,
}

/// Merges the output of all steps on a server, with a heading for each attempt.
fn log(ctx: &Context, run: &Run, server: &ServerName, filter: &Filter, text: &mut Paragraphs) {
    let theme = ctx.theme();
    let heading = |at, line| LogEntry {
        at,
        line,
        style: theme.changing,
    };

    let mut entries = Vec::new();
    for (step, progress) in run.steps_on(server) {
        let description = format::sentence(step.action.spec().description);
        if let Some(at) = progress.started_at {
            entries.push(heading(at, description.clone()));
        }
        for at in progress.attempt_times.iter().skip(1) {
            entries.push(heading(*at, format!("Again: {description}")));
        }
        if let Some(at) = progress.undo_started_at {
            entries.push(heading(at, format!("Undo: {description}")));
        }

        let output = ctx.output.get(&(run.id(), step.id)).into_iter().flatten();
        entries.extend(output.map(|line| LogEntry {
            at: line.at,
            line: line.text.clone(),
            style: Style::new(),
        }));
    }

    // The sort is stable, so a heading stays above its step's output with the same timestamp.
    entries.retain(|entry| filter.matches(&[&entry.line]));
    entries.sort_by_key(|entry| entry.at);

    if entries.is_empty() {
        text.styled("No output.", theme.dim);
    }
    for LogEntry { at, line, style } in entries {
        text.hanging(
            theme.muted(format::clock(at, &ctx.settings.zone) + " "),
            &line,
            style,
        );
    }
}
