//! The review of a plan, with its worst risk and its totals first. Only the displayed plan can be confirmed.
//!
//! The screen plans again whenever the fleet status changes, but keeps showing the first plan. If a
//! later plan is worse, an error blocks the confirmation until the operator asks for a new plan.
//! Only a plan that still lacks the checks of its workloads is replaced, as they arrive.

use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

use crossterm::event::Event;
use pooldeck_model::{
    AutomationMode, Diagnostic, ErrorKind, Hint, SuggestedCommand, usage::UsageScope,
};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::{Confirmation, IfBlocked, command::with_program, compare},
};
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::{
    Health, format,
    review::{Change, Finding, MemberGroup, PlanReview, RequestedShare, RequestedShares},
    workloads::{WorkloadRow, WorkloadTable},
};
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::{
    KeyHint, Screen, ScreenKind, WIDE, percent_or_dash, pool, servers, usage::ChartDetail,
};
use crate::{
    Effect, Msg, Subscription, Theme,
    context::Context,
    keymap::Command,
    planning::Planning,
    widgets::{
        PANEL_MARGIN, caption, cells, columns,
        field::FieldNames,
        gauge,
        input::TextInput,
        panel, render_text_panel, take_bottom, take_top,
        text::{Paragraphs, ScrollView, Section},
    },
};

const ERROR_TITLE: &str = "Cannot apply";
const CHANGE_LABEL_WIDTH: usize = 17;
const FIGURE_GAP: &str = "   ";
const MAX_DETAILS: usize = 200;
const CHART_HEIGHT: u16 = 14;
const MIN_HEIGHT_FOR_CHARTS: u16 = 34;

pub struct Review {
    request: Request,
    planning: Planning,
    /// Once this is complete, later plans are only compared with it.
    plan: Option<(Arc<Plan>, PlanReview)>,
    /// Why there is no plan, or why it can no longer be applied.
    error: Option<Diagnostic>,
    typed: TextInput,
    /// Whether letters go to the confirmation field, if there is one.
    typing: bool,
    /// The left and right column. A narrow terminal has only the first.
    scroll: [ScrollView; 2],
    /// Whether the captain was asked for the inspection that the request needs, if it needs one.
    inspection_requested: bool,
    /// Whether a remedy for the error was applied. The status may not show its effect yet.
    is_remedied: bool,
    /// The fields of the form that opened this review.
    names: FieldNames,
}

/// Returns whether `new` removes other workers from the same pool, as it may whenever a pod starts or ends.
fn only_selects_others(shown: &Plan, new: &Plan) -> bool {
    let generation = |plan: &Plan| plan.pool.as_ref().map(|pool| pool.generation);
    shown.policy.leaving != new.policy.leaving
        && shown.policy.joining == new.policy.joining
        && generation(shown) == generation(new)
}

/// Returns whether `new` no longer lacks a check of a workload that `shown` lacks.
fn completes(shown: &Plan, new: &Plan) -> bool {
    if !shown
        .summary
        .pods
        .unchecked()
        .is_subset(&new.summary.pods.unchecked())
    {
        return true;
    }
    match (&shown.next, &new.next) {
        (Some(shown), Some(new)) => completes(shown, new),
        _ => false,
    }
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
            if !ctx.settings.read_only {
                hints.push(if self.required_name().is_some() {
                    (Command::Next, "type the name")
                } else {
                    (Command::Confirm, "apply")
                });
            }
            if self.with_end_time(ctx).is_some() {
                hints.push((Command::Fix, "keep until"));
            }
            hints.push((Command::Copy, "copy as command"));
            if self.drain_policy().is_some() {
                hints.push((Command::DrainPolicy, "if blocked"));
            }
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
            .chain(self.with_end_time(ctx))
            .collect()
    }

    fn subscription(&self, _: &Context) -> Subscription {
        Subscription::history(self.request.pool().cloned().map(UsageScope::Pool))
    }

    fn refresh(&mut self, ctx: &mut Context) {
        if let Some(server) = self.request.inspects()
            && !ctx.settings.read_only
            && !self.inspection_requested
        {
            self.inspection_requested = true;
            ctx.emit(Effect::Submit(
                CommandKind::Check(vec![server.clone()]).into(),
            ));
        }

        if self.keeps_planning() {
            self.planning.request(ctx, Some(self.request.clone()));
        }
    }

    fn on_result(&mut self, ctx: &mut Context, msg: &Msg) {
        let Some(result) = self.planning.receive(ctx, msg) else {
            return;
        };

        // Once submitted, the captain decides. Its own run would make the plan look outdated.
        if ctx.pending.is_some() || !self.keeps_planning() {
            return;
        }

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
            (Ok(plan), Some((shown, _))) if completes(shown, &plan) => {
                let is_worse = !compare::regressions(shown, &plan).is_empty();
                let review = PlanReview::new(&plan, &ctx.status.step_times);
                self.plan = Some((plan, review));
                if !is_worse {
                    return;
                }
                self.typed = TextInput::default();
            }
            // The captain checks the shown workers again when the plan is confirmed.
            (Ok(plan), Some((shown, _))) if only_selects_others(shown, &plan) => return,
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

        // The content has changed: show it from the top, and ignore confirmations already in
        // flight.
        self.scroll = Default::default();
        ctx.restart_guard();
    }

    fn on_text(&mut self, ctx: &mut Context, event: &Event) -> bool {
        // The name must be typed, not pasted. Uppercase letters remain available as commands.
        self.is_typing(ctx)
            && !matches!(event, Event::Paste(_))
            && self
                .typed
                .edit_with(event, |character| !character.is_uppercase())
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.applicable()) {
            (Command::Open | Command::Confirm, Some(_)) => self.confirm(ctx, command),
            (Command::Confirm, None) if self.error.is_some() => {
                let next = self.next_action(ctx);
                ctx.warn(&format!("Not applied. {next}"));
            }
            (Command::Copy, Some(plan)) => {
                _ = ctx.emit(Effect::Copy(with_program(
                    &ctx.settings.program,
                    &plan.command_line(),
                )));
            }
            (Command::Next | Command::Previous, _) => self.typing = !self.typing,
            (Command::Retry, _) => self.replan(ctx),
            (Command::DrainPolicy, Some(_)) => self.cycle_drain_policy(ctx),
            _ => {
                return self
                    .scroll
                    .iter_mut()
                    .all(|column| column.on_command(command));
            }
        }
        true
    }

    fn awaits_remedy(&self) -> bool {
        self.error.is_some() && self.plan.is_none()
    }

    fn on_applied(&mut self) {
        self.error = None;
        self.is_remedied = true;
    }

    fn on_rejected(&mut self, _: &mut Context, error: Diagnostic) {
        self.error = Some(error);
        self.scroll = Default::default();
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        self.render_confirmation(ctx, &mut area, buf);

        if area.height >= MIN_HEIGHT_FOR_CHARTS
            && let Some(name) = self.request.pool()
            && let Some(row) = ctx.status.pool(name)
        {
            let charts = pool::charts(row, ChartDetail::Compact);
            charts.render(ctx, take_bottom(&mut area, CHART_HEIGHT), buf);
        }

        let mut error = Paragraphs::new(theme, area.width - PANEL_MARGIN);
        if let Some(diagnostic) = &self.error {
            error.error(Health::Down, &self.names.error(diagnostic));
        }
        let Some((first, review)) = &self.plan else {
            return self.scroll[0].render(theme, vec![error.section(ERROR_TITLE)], area, buf);
        };

        // The reason why a plan is blocked stays in view while the plan scrolls.
        if self.error.is_some() {
            let lines = error.limit(area.height.saturating_sub(2).into());
            let top = take_top(&mut area, cells(lines.len()) + 2);
            render_text_panel(panel(theme, ERROR_TITLE), lines, top, buf);
        }

        let is_wide = area.width >= WIDE;
        let column_width = if is_wide { area.width / 2 } else { area.width };
        let mut text = Paragraphs::new(theme, column_width - PANEL_MARGIN);

        // The summary comes first, then the risks of all plans, their changes, and their checks and
        // steps.
        let plans: Vec<_> = std::iter::once((&**first, review))
            .chain(review.following(first))
            .collect();
        let mut effects = vec![self.summary_section(theme, &plans, &mut text)];
        let mut steps = Vec::new();
        let riskiest = worst_risk(&plans).map(|(index, _)| index);
        for (index, &(plan, review)) in plans.iter().enumerate() {
            let summarized = usize::from(riskiest == Some(index));
            let risks = &review.risks[summarized..];
            let mut sections = self.risk_sections(theme, risks, &review.workloads, &mut text);
            if first.next.is_some() {
                for section in &mut sections {
                    section.title.push_span(format!(": {}", plan.summary.title));
                }
            }
            effects.extend(sections);
        }
        for &(plan, review) in &plans {
            let [changes, checks] = effect_sections(ctx, plan, review, &mut text);
            effects.push(changes);
            steps.push(checks);
            steps.extend(self.step_sections(theme, review, &mut text));
        }

        if is_wide {
            let [left, right] = columns(area);
            self.scroll[1].render(theme, steps, right, buf);
            self.scroll[0].render(theme, effects, left, buf);
        } else {
            effects.extend(steps);
            self.scroll[0].render(theme, effects, area, buf);
        }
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

    /// Submits the displayed plan, or says what the operator must do to confirm it.
    fn confirm(&mut self, ctx: &mut Context, command: Command) {
        let Some(plan) = self.applicable() else {
            return;
        };
        if ctx.settings.read_only {
            return ctx.warn("This dashboard is read-only.");
        }

        match self.required_name() {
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
        }
    }

    /// Plans again with the next policy for a blocked drain, if the operator can choose one.
    fn cycle_drain_policy(&mut self, ctx: &mut Context) {
        if let Some(policy) = self.drain_policy()
            && let Request::Resize(resize) = &mut self.request
        {
            resize.if_blocked = match policy {
                IfBlocked::Revert => IfBlocked::Wait,
                IfBlocked::Wait => IfBlocked::Suggest,
                IfBlocked::Suggest => IfBlocked::Revert,
            };
            self.replan(ctx);

            // Letters stay commands, so that the operator can cycle on to the next policy.
            self.typing = false;
        }
    }

    /// Discards the plan, the error and the typed confirmation, and requests a new plan.
    fn replan(&mut self, ctx: &mut Context) {
        *self = Self {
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
    fn with_end_time(&self, ctx: &Context) -> Option<SuggestedCommand> {
        let Request::Resize(resize) = &self.applicable()?.request else {
            return None;
        };

        let pool = ctx.status.snapshot.fleet.pools.get(&resize.pool)?;
        if resize.keep_until.is_some() || pool.settings.automation.autoscale != AutomationMode::Auto
        {
            return None;
        }

        let mut command = Hint::from(&self.request).remedies().first()?.clone();
        command
            .arguments
            .extend(["--keep-until", "TIME"].map(str::to_owned));
        Some(command)
    }

    /// Returns whether the screen still requests and accepts plans.
    ///
    /// An error is final, unless the result of an inspection or a remedy may still replace it.
    fn keeps_planning(&self) -> bool {
        self.error.is_none()
            || self.plan.is_none() && (self.inspection_requested || self.is_remedied)
    }

    /// Returns the displayed plan, if it changes something and no error blocks it.
    fn applicable(&self) -> Option<&Plan> {
        let (plan, _) = self.plan.as_ref()?;
        if self.error.is_some() || plan.is_empty() {
            return None;
        }
        Some(plan)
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

    /// Draws the confirmation panel in rows taken from the end of `area`.
    fn render_confirmation(&self, ctx: &Context, area: &mut Rect, buf: &mut Buffer) {
        let mut title = Line::from("Confirm");
        if let Request::Move(request) = &self.request
            && let Some(source) = self.request.pool()
        {
            // The name to type is that of the source.
            title.push_span(format!(" move from {source}"));
            title.extend(pool::env_tag(ctx, Some(source)));
            title.push_span(format!(" to {}", request.to));
            title.extend(pool::env_tag(ctx, Some(&request.to)));
        } else {
            title.extend(pool::env_tag(ctx, self.request.pool()));
        }

        let (prompt, style) = self.prompt(ctx, area.width - PANEL_MARGIN);
        let below = take_bottom(area, cells(prompt.len()) + 2);
        let free = usize::from(area.width).saturating_sub(title.width() + 8);
        let mut block = panel(ctx.theme(), title).border_style(style);

        // Many risks can push the change itself off the screen.
        if let Some(plan) = self.applicable() {
            let change = format::cut(&format::sentence(&plan.summary.title), free);
            block = block.title(caption(change).right_aligned());
        }
        render_text_panel(block, prompt, below, buf);
    }

    /// Returns the content and border style of the confirmation panel.
    fn prompt(&self, ctx: &Context, width: u16) -> (Vec<Line<'static>>, Style) {
        let theme = ctx.theme();
        let line = match self.applicable().map(|plan| &plan.summary.confirm) {
            None => self.next_action(ctx),
            Some(_) if ctx.settings.read_only => "This dashboard is read-only.".into(),
            Some(Confirmation::Yes) => press(
                ctx,
                Command::Confirm,
                " to apply. The run continues if you quit.",
            ),
            Some(Confirmation::TypeName { name, reason }) => {
                return (self.name_prompt(theme, name, reason, width), theme.degraded);
            }
        };
        (vec![line], theme.accent)
    }

    /// Says what the operator can do while there is no plan to apply.
    fn next_action(&self, ctx: &Context) -> Line<'static> {
        let theme = ctx.theme();
        if !ctx.settings.read_only
            && let Some(remedy) = self.remedies(ctx).first()
        {
            let mut line = press(ctx, Command::Fix, " to review ");
            line.push_span(theme.bold(remedy.to_string()));
            return line;
        }

        if !self.may_succeed_later() {
            return press(ctx, Command::Back, " to change the request.");
        }

        match &self.error {
            Some(error) if error.kind == ErrorKind::FailedPrecondition => {
                let mut line = press(ctx, Command::Back, " to change the request, or ");
                line.extend([
                    Span::styled(ctx.key(Command::Retry), theme.accent),
                    " once the cause is fixed.".into(),
                ]);
                line
            }
            Some(_) => press(ctx, Command::Retry, " to plan again."),
            None if self.plan.is_none() => theme.muted("Planning…").into(),
            None => "There is nothing to change.".into(),
        }
    }

    /// Returns the reason for a typed confirmation, and the field to type `name` into.
    fn name_prompt(
        &self,
        theme: &Theme,
        name: &str,
        reason: &str,
        width: u16,
    ) -> Vec<Line<'static>> {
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
        lines
    }

    /// Returns the worst risk of all `plans`, and the totals of each.
    ///
    /// Its height does not depend on the number of servers or workloads, so that it is visible
    /// beside the confirmation.
    fn summary_section(
        &self,
        theme: &Theme,
        plans: &[(&Plan, &PlanReview)],
        text: &mut Paragraphs,
    ) -> Section {
        let pool_prefix = |plan: &Plan| match &plan.pool {
            Some(pool) if plans.len() > 1 => format!("{}: ", pool.name),
            _ => String::new(),
        };

        if let Some((index, risk)) = worst_risk(plans) {
            let (plan, _) = plans[index];
            text.finding(
                risk.health,
                &(pool_prefix(plan) + &self.names.text(&risk.text)),
            );
        }
        for (plan, _) in plans {
            if let Some(reason) = &plan.summary.cannot_shrink {
                text.error(Health::Degraded, reason);
            }
        }
        if text.lines.is_empty() && self.applicable().is_some() {
            text.finding(Health::Ok, "No risks found");
        }

        for (plan, review) in plans {
            if !review.temporary {
                describe_totals(theme, pool_prefix(plan), &review.changes, text);
            }
            if let Some(size) = &plan.summary.pods.certain_size {
                text.hanging(theme.muted("· "), &size.describe(), Style::new());
            }
        }
        text.section("Summary")
    }

    /// Returns the `risks`, and the workloads that are not certain to keep running.
    fn risk_sections(
        &self,
        theme: &Theme,
        risks: &[Finding],
        workloads: &WorkloadTable,
        text: &mut Paragraphs,
    ) -> [Section; 2] {
        for risk in risks {
            text.finding(risk.health, &self.names.text(&risk.text));
        }
        let risks = text.section("Other risks");

        let mut at_risk = workloads.clone();
        at_risk.rows.retain(WorkloadRow::is_at_risk);
        workload_table(theme, &at_risk, text);
        [risks, text.section("Workloads at risk")]
    }

    /// Returns the phases of a plan with what happens on failure, and its details.
    fn step_sections(
        &self,
        theme: &Theme,
        review: &PlanReview,
        text: &mut Paragraphs,
    ) -> [Section; 2] {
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
        let steps = text.section(review.estimate.map_or("Steps".to_owned(), |estimate| {
            format!("Steps, about {}", estimate.describe())
        }));

        for detail in review.details.iter().take(MAX_DETAILS) {
            text.hanging(theme.muted("· "), detail, theme.dim);
        }
        [steps, text.section("Details")]
    }
}

/// Returns the worst risk of all `plans`, with the index of its plan. It is that plan's first risk.
fn worst_risk<'a>(plans: &[(&Plan, &'a PlanReview)]) -> Option<(usize, &'a Finding)> {
    plans
        .iter()
        .enumerate()
        .filter_map(|(index, (_, review))| Some((index, review.risks.first()?)))
        .min_by_key(|(_, risk)| Reverse(risk.health))
}

/// Adds `prefix` and figures such as `Cores 104 → 88 -16`, as many on each line as fit.
fn describe_totals(theme: &Theme, prefix: String, changes: &[Change], text: &mut Paragraphs) {
    if changes.is_empty() {
        return;
    }

    let mut line = Line::from(vec!["  ".into(), prefix.into()]);
    let indent = line.width();
    for change in changes {
        let figure = Line::from(vec![
            theme.muted(format!("{} ", change.label)),
            format!("{} → ", change.before).into(),
            theme.bold(change.after.clone()),
            Span::styled(format!(" {}", change.delta), theme.changing),
        ]);

        if line.width() > indent {
            if line.width() + FIGURE_GAP.len() + figure.width() > text.width.into() {
                text.line(std::mem::replace(&mut line, " ".repeat(indent).into()));
            } else {
                line.push_span(FIGURE_GAP);
            }
        }
        line.extend(figure);
    }
    text.line(line);
}

/// Returns a plan's changes to the pool, and the workloads and checks that raise no concern.
fn effect_sections(
    ctx: &Context,
    plan: &Plan,
    review: &PlanReview,
    text: &mut Paragraphs,
) -> [Section; 2] {
    let theme = ctx.theme();

    describe_members(ctx, plan, text);
    describe_capacity(theme, review, text);
    if review.temporary && !review.effects.is_empty() {
        // The effects are lasting, so they must not appear to belong to the temporary figures.
        text.gap();
    }
    for effect in &review.effects {
        text.hanging(theme.muted("· "), effect, Style::new());
    }
    let changes = text.section(format::sentence(&plan.summary.title));

    let mut safe = review.workloads.clone();
    safe.rows.retain(|row| !row.is_at_risk());
    workload_table(theme, &safe, text);
    for check in &review.checks {
        text.finding(check.health, &check.text);
    }

    let title = match safe.rows.len() {
        0 => "Checks",
        count if count < review.workloads.rows.len() => "Other workloads",
        _ => "Workloads",
    };
    [changes, text.section(title)]
}

/// Returns `Press KEY`, followed by `action`.
fn press(ctx: &Context, command: Command, action: &'static str) -> Line<'static> {
    Line::from(vec![
        "Press ".into(),
        Span::styled(ctx.key(command), ctx.theme().accent),
        action.into(),
    ])
}

/// Adds the servers that leave or join the pool, with equal ones together.
fn describe_members(ctx: &Context, plan: &Plan, text: &mut Paragraphs) {
    let theme = ctx.theme();
    let summary = &plan.summary;

    for (sign, style, members) in [
        ("- ", theme.down, &summary.outgoing),
        ("+ ", theme.ok, &summary.incoming),
    ] {
        for group in MemberGroup::all(members, servers::size) {
            let zones: BTreeSet<_> = group
                .servers
                .iter()
                .map(|name| ctx.status.server(name)?.zone.as_ref())
                .collect();
            let zones = match Vec::from_iter(zones)[..] {
                [Some(zone)] => format!(", zone {zone}"),
                [None, ..] => String::new(),
                ref several => format!(", {} zones", several.len()),
            };
            text.hanging(
                Span::styled(sign, style),
                &format!("{group}{zones}"),
                Style::new(),
            );
        }
    }
}

/// Adds the pods' requests before and after the change, and the figures that the summary omits.
fn describe_capacity(theme: &Theme, review: &PlanReview, text: &mut Paragraphs) {
    let has_shares = review
        .requested
        .is_some_and(|shares| shares.labeled().next().is_some());
    if review.temporary && (!review.changes.is_empty() || has_shares) {
        text.styled("While servers are out of service:", theme.dim);
        for change in &review.changes {
            text.line(change_line(theme, change, CHANGE_LABEL_WIDTH));
        }
    }

    for (label, RequestedShare { before, after }) in review
        .requested
        .into_iter()
        .flat_map(RequestedShares::labeled)
    {
        let change = Change {
            label,
            before: percent_or_dash(before),
            after: percent_or_dash(after),
            delta: String::new(),
        };
        let mut line = change_line(theme, &change, CHANGE_LABEL_WIDTH);
        if let Some(percent) = after {
            let width = text.width.saturating_sub(cells(line.width())).min(40);
            line.extend(gauge::bar(theme, percent, width, theme.load(percent)));
        }
        text.line(line);
    }
}

/// Adds the heading and rows of `table`, if it has any.
pub fn workload_table(theme: &Theme, table: &WorkloadTable, text: &mut Paragraphs) {
    const MAX_ROWS: usize = 200;

    let columns = usize::from(text.width);
    text.lines.extend(
        table
            .heading(columns)
            .map(|heading| Line::from(theme.muted(heading))),
    );
    for row in table.rows.iter().take(MAX_ROWS) {
        let mut prefix = Span::styled(table.prefix(row, columns), theme.health(row.health));
        // A long prefix gets its own line, because it would leave the result too little width.
        if prefix.width() > columns * 2 / 3 {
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
