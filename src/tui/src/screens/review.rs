//! The review of a plan, with its risks first. Only the displayed plan can be confirmed.

use std::sync::Arc;

use crossterm::event::Event;
use pooldeck_model::{Diagnostic, ErrorKind, Hint, SuggestedCommand, usage::UsageScope};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::{Confirmation, IfBlocked, command::with_program, compare},
};
use pooldeck_state::{
    status::{
        Health, format,
        review::{Change, PlanReview},
        workloads::WorkloadTable,
    },
    store::command::CommandKind,
};
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::{KeyHint, Screen, ScreenKind, WIDE, or_dash, pool, servers};
use crate::{
    Effect, Msg, Subscription, Theme,
    context::Context,
    keymap::Command,
    planning::Planning,
    widgets::{
        PANEL_MARGIN, cells, columns,
        field::FieldNames,
        gauge,
        input::TextInput,
        panel, render_lines, render_panel, take_bottom,
        text::{Paragraphs, ScrollView, Section},
    },
};

pub struct Review {
    request: Request,
    planning: Planning,
    /// Later plans are only compared with this one; they never replace it unasked.
    plan: Option<(Arc<Plan>, PlanReview)>,
    /// Why there is no plan, or why it can no longer be applied.
    error: Option<Diagnostic>,
    typed: TextInput,
    /// Whether letters go to the confirmation field, if there is one.
    typing: bool,
    scroll: [ScrollView; 2],
    /// Whether the captain was asked for the inspection that the request needs, if it needs one.
    inspection_requested: bool,
    /// Whether a remedy for the error was applied. The status may not show its effect yet.
    is_remedied: bool,
    /// The fields of the form that opened this review.
    names: FieldNames,
}

impl Screen for Review {
    fn title(&self) -> String {
        "Review".to_owned()
    }

    fn kind(&self) -> ScreenKind {
        ScreenKind::Form
    }

    fn hints(&self, ctx: &Context) -> Vec<KeyHint> {
        let mut hints = Vec::new();
        if self.is_typing(ctx) {
            hints.extend([(Command::Open, "apply"), (Command::Next, "more options")]);
        } else if self.applicable().is_some() {
            let apply = self
                .required_name()
                .map_or((Command::Confirm, "apply"), |_| {
                    (Command::Next, "type the name")
                });
            hints.extend((!ctx.settings.read_only).then_some(apply));
            hints.extend(self.hold(ctx).map(|_| (Command::Fix, "keep until")));
            hints.push((Command::Copy, "copy as command"));
            hints.extend(
                self.drain_policy()
                    .map(|_| (Command::DrainPolicy, "if blocked")),
            );
        } else if self.may_succeed_later() {
            hints.push((Command::Retry, "plan again"));
        }
        if self.scroll.iter().any(ScrollView::can_scroll) {
            hints.push((Command::Down, "scroll"));
        }
        hints
    }

    fn remedies(&self, ctx: &Context) -> Vec<SuggestedCommand> {
        let cannot_shrink = self
            .plan
            .as_ref()
            .and_then(|(plan, _)| plan.summary.cannot_shrink.as_ref());
        let errors = self.error.iter().chain(cannot_shrink);
        errors
            .flat_map(Diagnostic::remedies)
            .cloned()
            .chain(self.hold(ctx))
            .collect()
    }

    fn subscription(&self, _: &Context) -> Subscription {
        Subscription::history(self.request.pool().cloned().map(UsageScope::Pool))
    }

    fn refresh(&mut self, ctx: &mut Context) {
        if let Some(server) = self.request.inspects()
            && !ctx.settings.read_only
            && !std::mem::replace(&mut self.inspection_requested, true)
        {
            ctx.emit(Effect::Submit(
                CommandKind::Check(vec![server.clone()]).into(),
            ));
        }
        if self.keeps_planning() {
            self.planning.request(ctx, Some(self.request.clone()));
        }
    }

    fn on_result(&mut self, ctx: &mut Context, msg: &Msg) {
        // Once submitted, the captain decides. Its own run would make the plan look outdated.
        let Some(result) = self
            .planning
            .receive(ctx, msg)
            .filter(|_| ctx.pending.is_none() && self.keeps_planning())
        else {
            return;
        };
        match (result, &self.plan) {
            (Err(error), _) if self.error.as_ref() == Some(&error) => return,
            (Err(error), _) => self.error = Some(error),
            (Ok(plan), None) => {
                self.error = None;
                self.plan = Some((
                    Arc::clone(&plan),
                    PlanReview::new(&plan, &ctx.status.step_times),
                ));
            }
            (Ok(plan), Some((shown, _))) => {
                let regressions = compare::regressions(shown, &plan);
                if regressions.is_empty() {
                    return;
                }
                self.error = Some(
                    Diagnostic::new(ErrorKind::Conflict, "the fleet has changed")
                        .with_cause(regressions.join("; ")),
                );
            }
        }
        self.scroll = Default::default();
        ctx.restart_guard();
    }

    fn on_text(&mut self, ctx: &mut Context, event: &Event) -> bool {
        self.is_typing(ctx)
            && !matches!(event, Event::Paste(_))
            && self.typed.edit_with(event, |it| !it.is_uppercase())
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.applicable()) {
            (Command::Open | Command::Confirm, Some(plan)) => match self.required_name() {
                _ if ctx.settings.read_only => ctx.warn("This dashboard is read-only."),
                Some(name) if name != self.typed.value() => {
                    ctx.warn(&format!("Type {name} to confirm."));
                    self.typing = true;
                }
                // Enter opened this screen, so a repeated Enter must not be enough.
                None if command == Command::Open => {
                    ctx.warn(&format!("Press {} to apply.", ctx.key(Command::Confirm)));
                }
                name => ctx.confirm(Effect::Submit(
                    CommandKind::Confirm(Box::new(plan.clone())).typed(name.map(str::to_owned)),
                )),
            },
            (Command::Copy, Some(plan)) => {
                _ = ctx.emit(Effect::Copy(with_program(
                    &ctx.settings.program,
                    &plan.command_line(),
                )));
            }
            (Command::Next | Command::Previous, _) => self.typing = !self.typing,
            (Command::Retry, _) => self.replan(ctx, true),
            (Command::DrainPolicy, Some(_)) => {
                if let (Some(policy), Request::Resize(resize)) =
                    (self.drain_policy(), &mut self.request)
                {
                    resize.if_blocked = match policy {
                        IfBlocked::Revert => IfBlocked::Wait,
                        IfBlocked::Wait => IfBlocked::Suggest,
                        IfBlocked::Suggest => IfBlocked::Revert,
                    };
                    self.replan(ctx, false);
                }
            }
            _ => return self.scroll.iter_mut().all(|it| it.on_command(command)),
        }
        true
    }

    fn awaits_remedy(&self) -> bool {
        self.error.is_some() && self.plan.is_none()
    }

    fn on_applied(&mut self) {
        (self.error, self.is_remedied) = (None, true);
    }

    fn on_rejected(&mut self, _: &mut Context, error: Diagnostic) {
        self.error = Some(error);
        self.scroll = Default::default();
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let (prompt, style) = self.prompt(ctx, area.width - PANEL_MARGIN);
        let below = take_bottom(&mut area, cells(prompt.len()) + 2);
        let mut title = Line::from("Confirm");
        title.extend(pool::env_tag(ctx, self.request.pool()));
        if let Request::Move(request) = &self.request
            && let Some(tag) = pool::env_tag(ctx, Some(&request.to))
        {
            title.extend([format!(" to {}", request.to).into(), tag]);
        }
        render_lines(
            prompt,
            render_panel(panel(theme, title).border_style(style), below, buf),
            buf,
        );

        if let Some(row) = self
            .request
            .pool()
            .and_then(|name| ctx.status.pool(name))
            .filter(|_| area.height >= 34)
        {
            pool::charts(row, false).render(ctx, take_bottom(&mut area, 14), buf);
        }
        let is_wide = area.width >= WIDE && self.plan.is_some();
        let mut text = Paragraphs::new(
            theme,
            area.width / if is_wide { 2 } else { 1 } - PANEL_MARGIN,
        );
        if let Some(error) = &self.error {
            text.error(Health::Down, &self.names.error(error));
        }
        let mut sections = vec![text.section("Cannot apply")];
        if let Some((plan, review)) = &self.plan {
            sections.extend(self.sections(ctx, plan, review, &mut text));
        }
        let mut left_sections = sections.len().saturating_sub(2);
        for (next, review) in self
            .plan
            .iter()
            .flat_map(|(plan, review)| review.following(plan))
        {
            // The effects of all plans come before the steps and details of any.
            let mut effects = Vec::from(self.sections(ctx, next, review, &mut text));
            sections.extend(effects.split_off(effects.len() - 2));
            let at = left_sections;
            left_sections += effects.len();
            sections.splice(at..at, effects);
        }
        if is_wide {
            let right;
            [area, right] = columns(area);
            self.scroll[1].render(theme, sections.split_off(left_sections), right, buf);
        }
        self.scroll[0].render(theme, sections, area, buf);
    }
}

impl Review {
    pub fn new(request: impl Into<Request>) -> Self {
        Self {
            request: request.into(),
            planning: Planning::default(),
            plan: None,
            error: None,
            typed: TextInput::default(),
            typing: true,
            scroll: Default::default(),
            inspection_requested: false,
            is_remedied: false,
            names: FieldNames::default(),
        }
    }

    /// Makes errors and risks name a form's fields instead of CLI flags.
    pub fn naming(self, names: FieldNames) -> Self {
        Self { names, ..self }
    }

    fn replan(&mut self, ctx: &mut Context, typing: bool) {
        *self = Self {
            typing,
            names: self.names.clone(),
            ..Self::new(self.request.clone())
        };
        self.refresh(ctx);
    }

    /// Returns whether the same request can get a plan once the fleet has changed.
    fn may_succeed_later(&self) -> bool {
        let kind = self.error.as_ref().map(|error| error.kind);
        !matches!(
            kind,
            Some(ErrorKind::InvalidInput | ErrorKind::NotFound | ErrorKind::PermissionDenied)
        )
    }

    /// Returns the same request with an end time to fill in, if autoscaling could reverse it.
    fn hold(&self, ctx: &Context) -> Option<SuggestedCommand> {
        let (pool, option) = match &self.applicable()?.request {
            Request::Resize(resize) if resize.keep_until.is_none() => {
                (&resize.pool, "--keep-until")
            }
            Request::Move(request) if request.until.is_none() => (&request.to, "--until"),
            _ => return None,
        };
        ctx.status
            .snapshot
            .fleet
            .pools
            .get(pool)
            .filter(|pool| pool.automation.autoscale == pooldeck_model::AutomationMode::Auto)?;
        let mut command = Hint::from(&self.request).remedies().first()?.clone();
        command
            .arguments
            .extend([option, "TIME"].map(str::to_owned));
        Some(command)
    }

    /// An error is final, unless the result of an inspection or a remedy may still replace it.
    fn keeps_planning(&self) -> bool {
        self.error.is_none()
            || self.plan.is_none() && (self.inspection_requested || self.is_remedied)
    }

    fn applicable(&self) -> Option<&Plan> {
        self.plan
            .as_ref()
            .map(|(plan, _)| &**plan)
            .filter(|plan| self.error.is_none() && !plan.is_empty())
    }

    fn required_name(&self) -> Option<&str> {
        match &self.applicable()?.summary.confirm {
            Confirmation::TypeName { name, .. } => Some(name),
            Confirmation::Yes => None,
        }
    }

    fn is_typing(&self, ctx: &Context) -> bool {
        self.typing && !ctx.settings.read_only && self.required_name().is_some()
    }

    /// Returns what a blocked drain does, if the operator can choose it.
    fn drain_policy(&self) -> Option<IfBlocked> {
        let Request::Resize(resize) = &self.request else {
            return None;
        };
        (!self.applicable()?.summary.outgoing.is_empty()).then_some(resize.if_blocked)
    }

    /// Returns the content and border style of the confirmation panel.
    fn prompt(&self, ctx: &Context, width: u16) -> (Vec<Line<'static>>, Style) {
        let theme = ctx.theme();
        let press = |command, action: &'static str| {
            Line::from(vec![
                "Press ".into(),
                Span::styled(ctx.key(command), theme.accent),
                action.into(),
            ])
        };
        let line = match self.applicable().map(|plan| &plan.summary.confirm) {
            None if !ctx.settings.read_only
                && let Some(remedy) = self.remedies(ctx).first() =>
            {
                let mut line = press(Command::Fix, " to review ");
                line.push_span(theme.bold(remedy.to_string()));
                line
            }
            None if !self.may_succeed_later() => press(Command::Back, " to change the request."),
            None if self
                .error
                .as_ref()
                .is_some_and(|error| error.kind == ErrorKind::FailedPrecondition) =>
            {
                let mut line = press(Command::Back, " to change the request, or ");
                line.extend([
                    Span::styled(ctx.key(Command::Retry), theme.accent),
                    " once the cause is fixed.".into(),
                ]);
                line
            }
            None if self.error.is_some() => press(Command::Retry, " to plan again."),
            None if self.plan.is_none() => theme.muted("Planning…").into(),
            None => "There is nothing to change.".into(),
            Some(_) if ctx.settings.read_only => "This dashboard is read-only.".into(),
            Some(Confirmation::Yes) => press(
                Command::Confirm,
                " to apply. The run continues if you quit.",
            ),
            Some(Confirmation::TypeName { name, reason }) => {
                let mut text = Paragraphs::new(theme, width);
                text.styled(reason, theme.degraded);
                let mut lines = text.limit(3);
                let label = Line::from(vec![
                    "Type ".into(),
                    theme.bold(name),
                    " to confirm: ".into(),
                ]);
                let field = self
                    .typed
                    .line(theme, (name.len() + 2).clamp(12, 40), self.typing, "");
                if label.width() + field.width() <= width.into() {
                    lines.push(label.into_iter().chain(field).collect());
                } else {
                    lines.extend([label, field]);
                }
                return (lines, theme.degraded);
            }
        };
        (vec![line], theme.accent)
    }

    fn sections(
        &self,
        ctx: &Context,
        plan: &Plan,
        review: &PlanReview,
        text: &mut Paragraphs,
    ) -> [Section; 5] {
        let (theme, summary) = (ctx.theme(), &plan.summary);
        if let Some(reason) = &summary.cannot_shrink {
            text.error(Health::Degraded, reason);
        }
        for risk in &review.risks {
            text.finding(risk.health, &self.names.text(&risk.text));
        }
        let risks = text.section("Risks");

        for (sign, style, members) in [
            ("-", theme.down, &summary.outgoing),
            ("+", theme.ok, &summary.incoming),
        ] {
            for member in members {
                let zone = ctx
                    .status
                    .server(&member.server)
                    .and_then(|row| row.zone.as_ref());
                let zone = zone
                    .map(|zone| format!(", zone {zone}"))
                    .unwrap_or_default();
                text.line(vec![
                    Span::styled(format!("{sign} {}  ", member.server), style),
                    format!(
                        "{}, {}{zone}{}",
                        member.role,
                        servers::size(member.capacity),
                        member.origin_suffix()
                    )
                    .into(),
                ]);
            }
        }
        for effect in &review.effects {
            text.hanging(theme.muted("· "), effect, Style::new());
        }
        if review.temporary && (!review.changes.is_empty() || review.requested.is_some()) {
            text.styled("While servers are out of service:", theme.dim);
        }
        text.lines.extend(
            review
                .changes
                .iter()
                .map(|change| change_line(theme, change, 17)),
        );
        for (label, (before, after)) in ["CPU requested", "Memory requested"]
            .into_iter()
            .zip(review.requested.into_iter().flatten())
        {
            let percent = |value: Option<u64>| or_dash(value.map(|it| format!("{it}%")));
            let mut line = change_line(
                theme,
                &Change {
                    label,
                    before: percent(before),
                    after: percent(after),
                    delta: String::new(),
                },
                17,
            );
            let width = text.width.saturating_sub(cells(line.width())).min(40);
            line.extend(
                after
                    .map(|it| gauge::bar(theme, it, width, theme.load(it)))
                    .unwrap_or_default(),
            );
            text.line(line);
        }

        let changes = text.section(format::sentence(&summary.title));

        workload_table(theme, &review.workloads, text);
        for check in &review.checks {
            text.finding(check.health, &check.text);
        }
        let workloads = text.section(if review.workloads.rows.is_empty() {
            "Checks"
        } else {
            "Workloads"
        });

        let phases: Vec<&str> = review.phases.iter().map(|phase| phase.label()).collect();
        text.plain(&phases.join(" → "));
        let blocked = self.drain_policy().and_then(|policy| match policy {
            IfBlocked::Revert => None,
            IfBlocked::Wait => Some("A blocked drain waits for an operator."),
            IfBlocked::Suggest => Some("A blocked drain keeps its server and suggests another."),
        });
        for sentence in review.rollback.iter().map(String::as_str).chain(blocked) {
            text.styled(sentence, theme.dim);
        }
        let steps = text.section(review.estimate.map_or("Steps".to_owned(), |it| {
            format!("Steps, about {}", it.describe())
        }));

        for detail in review.details.iter().take(200) {
            text.hanging(theme.muted("· "), detail, theme.dim);
        }
        [risks, changes, workloads, steps, text.section("Details")]
    }
}

/// Adds the heading and rows of `table`, if it has any.
pub fn workload_table(theme: &Theme, table: &WorkloadTable, text: &mut Paragraphs) {
    const MAX_ROWS: usize = 200;
    text.lines
        .extend(table.heading().map(|it| Line::from(theme.muted(it))));
    for row in table.rows.iter().take(MAX_ROWS) {
        let mut prefix = Span::styled(table.prefix(row), theme.health(row.health));
        if prefix.width() > usize::from(text.width) * 2 / 3 {
            text.line(std::mem::replace(&mut prefix, "    ".into()));
        }
        text.hanging(prefix, &row.result, Style::new());
    }
    if table.rows.len() > MAX_ROWS {
        text.line(theme.muted(format!("  and {} more", table.rows.len() - MAX_ROWS)));
    }
}

/// Formats `Cores   104 → 88   -16`.
pub fn change_line(theme: &Theme, change: &Change, label_width: usize) -> Line<'static> {
    Line::from(vec![
        theme.muted(format!("{:label_width$}", change.label)),
        format!("{:>4} → ", change.before).into(),
        theme.bold(format!("{:8} ", change.after)),
        Span::styled(change.delta.clone(), theme.changing),
    ])
}
