//! The Effect panel: how the selection changes the pool, and what the planner found.

use pooldeck_model::Diagnostic;
use pooldeck_planner::ops::Plan;
use pooldeck_status::{
    Health, PoolRow,
    review::{Change, Finding, PlanReview},
};
use ratatui::{
    buffer::Buffer,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::{CapacityChange, FieldError, Focus, Picker};
use crate::{
    Theme,
    actions::names,
    context::Context,
    keymap::Command,
    screens::{pool, review::change_line, usage::requested_percent},
    widgets::{
        field::FieldNames,
        gauge, panel,
        text::{Paragraphs, Section},
    },
};

const MIN_HEIGHT_FOR_GAUGES: u16 = 15;
const MIN_WIDTH_FOR_DELTAS: u16 = 30;
const MAX_DETAILS_PER_RISK: usize = 3;

impl Picker {
    /// Draws the panel. If its content does not fit, the title has the key that scrolls it.
    pub(super) fn render_effect(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let inner = panel(theme, "").inner(area);
        let lines = self.effect(ctx, inner);

        let mut title = Line::from("Effect");
        if self.focus == Focus::Effect {
            title = Span::styled("▶ Effect", theme.accent).into();
        } else if lines.len() > inner.height.into() && self.focus != Focus::Addons {
            // The table uses the page keys itself.
            let key = ctx.key(match self.focus {
                Focus::Servers => Command::Next,
                _ => Command::PageDown,
            });
            title.push_span(theme.muted(format!(" ({key}: more)")));
        }
        self.effect_scroll
            .render(theme, vec![Section { title, lines }], area, buf);
    }

    /// Returns the content of the panel.
    ///
    /// The totals follow the selection at once. The rest follows when the plan arrives.
    fn effect(&self, ctx: &Context, area: Rect) -> Vec<Line<'static>> {
        let theme = ctx.theme();
        let mut text = Paragraphs::new(theme, area.width);
        if !self.has_invalid_size() {
            self.describe_totals(ctx, &mut text);
        }

        if !self.errors.is_empty() {
            text.gap();
            for FieldError { field, error } in &self.errors {
                text.error(Health::Down, &error.clone().context(field.label()));
            }
            return text.lines;
        }

        let review = self
            .planned()
            .map(|plan| PlanReview::new(plan, &ctx.status.step_times));
        if area.height >= MIN_HEIGHT_FOR_GAUGES
            && !matches!(self.result, Some(Err(_)))
            && let Some(name) = &self.pool
            && let Some(row) = ctx.status.pool(name)
        {
            text.gap();
            self.describe_requests(theme, row, review.as_ref(), &mut text);
        }

        let fields = self.field_names(ctx, "in the review");
        text.gap();
        match &self.result {
            Some(Err(error)) => self.describe_error(ctx, error, &fields, &mut text),
            Some(Ok(_)) => (),
            None if self.has_target() || !self.changes.is_empty() => {
                text.styled("Checking…", theme.dim);
            }
            None => self.describe_start(ctx, &mut text),
        }

        if let Some(plan) = self.planned()
            && let Some(review) = &review
        {
            // The way to avoid the worst risk follows it directly, because the others may not fit.
            let (worst, others) = review.risks.split_at(review.risks.len().min(1));
            describe_risks(theme, worst, &fields, &mut text);
            self.describe_plan(ctx, plan, &mut text);
            describe_risks(theme, others, &fields, &mut text);
            describe_background(theme, plan, review, &mut text);
        }
        text.lines
    }

    /// Adds the cores, memory, GPUs and workers before and after the change.
    fn describe_totals(&self, ctx: &Context, text: &mut Paragraphs) {
        let CapacityChange { before, after } = self.capacity(&ctx.status);
        let workers = self.workers.len() + self.added().count() - self.removed().count();

        let mut changes = vec![
            Change::count("Cores", before.cores as usize, after.cores as usize),
            Change::memory(before.memory, after.memory),
        ];
        if before.gpus + after.gpus > 0 {
            changes.push(Change::count(
                "GPUs",
                before.gpus as usize,
                after.gpus as usize,
            ));
        }
        changes.push(Change::count("Workers", self.workers.len(), workers));

        for mut change in changes {
            if text.width < MIN_WIDTH_FOR_DELTAS {
                change.delta.clear();
            }
            text.line(change_line(ctx.theme(), &change, 8));
        }
    }

    /// Adds gauges of the pods' CPU and memory requests, now and after the change.
    fn describe_requests(
        &self,
        theme: &Theme,
        row: &PoolRow,
        review: Option<&PlanReview>,
        text: &mut Paragraphs,
    ) {
        for (index, label) in ["CPU requested", "Memory requested"]
            .into_iter()
            .enumerate()
        {
            let current = requested_percent(&pool::totals(row)[index]);
            let (now, after) = match review.and_then(|review| review.requested) {
                Some(planned) => {
                    let share = [planned.cpu, planned.memory][index];
                    (share.before, share.after)
                }
                None if self.changes.is_empty() => (current, current),
                None => (current, None),
            };

            text.line(label);
            for (label, percent) in [(" now   ", now), (" after ", after)] {
                let mut line = Line::from(theme.muted(label));
                line.extend(gauge::percent(theme, percent, text.width - 7));
                text.line(line);
            }
        }
    }

    /// Adds the planner's error. An offer to move workers, if there is one, replaces its hint.
    fn describe_error(
        &self,
        ctx: &Context,
        error: &Diagnostic,
        fields: &FieldNames,
        text: &mut Paragraphs,
    ) {
        let Some(offer) = &self.offer else {
            return text.error(Health::Down, &fields.error(error));
        };

        let key = Span::styled(ctx.key(Command::Open) + " ", ctx.theme().accent);
        text.hanging(
            key,
            &format!("first move {} here", names(offer.servers.keys())),
            Style::new(),
        );
        text.error(
            Health::Down,
            &Diagnostic {
                hint: None,
                ..error.clone()
            },
        );
    }

    /// Adds the instructions that are shown before a size or server is chosen.
    fn describe_start(&self, ctx: &Context, text: &mut Paragraphs) {
        let add = ctx.key(Command::Add);
        let remove = ctx.key(Command::Remove);
        let mark = ctx.key(Command::Mark);
        text.styled(
            &format!("Type a size, press {add} or {remove}, or pick servers with {mark}."),
            ctx.theme().dim,
        );

        let back = ctx.key(Command::Back);
        let find = ctx.key(Command::Find);
        text.styled(
            &format!("To size by pods or users, press {back} and search for `{find}fit`."),
            ctx.theme().dim,
        );

        if let Some(run) = self
            .pool
            .as_ref()
            .and_then(|name| ctx.status.open_run_of(name))
        {
            text.finding(
                Health::Degraded,
                &format!("Run {} must finish first.", run.id()),
            );
        }
    }

    /// Adds the placement of a new pool, and the alternatives that the best-fit key selects.
    fn describe_plan(&self, ctx: &Context, plan: &Plan, text: &mut Paragraphs) {
        let key = || Span::styled(ctx.key(Command::BestFit) + " ", ctx.theme().accent);
        if let Some(reason) = &plan.summary.cannot_shrink {
            text.error(Health::Degraded, reason);
        }

        if self.pool.is_none() {
            let servers: Vec<_> = self
                .planned_control_planes()
                .map(|member| member.server.clone())
                .collect();
            text.hanging(
                ctx.theme().muted("Control plane "),
                &names(&servers),
                Style::new(),
            );
            text.hanging(
                ctx.theme().muted("Worker zones  "),
                &ctx.status.describe_zones(self.added()),
                Style::new(),
            );
            text.gap();
        }

        if let Some(server) = &plan.summary.pods.safer_removal {
            text.hanging(
                key(),
                &format!("remove {server} instead: no risk"),
                Style::new(),
            );
        }
        if let Some(size) = &plan.summary.pods.certain_size {
            text.hanging(key(), &size.describe(), Style::new());
        } else if self.accept_less {
            text.hanging(key(), "Accepting up to 5% less", Style::new());
        } else if let Some(near) = &plan.summary.near_match {
            text.hanging(key(), &near.text, Style::new());
        }
    }
}

fn describe_risks(theme: &Theme, risks: &[Finding], fields: &FieldNames, text: &mut Paragraphs) {
    for risk in risks {
        text.finding(risk.health, &fields.text(&risk.text));
        for detail in risk.details.iter().take(MAX_DETAILS_PER_RISK) {
            text.hanging("  ".into(), detail, theme.dim);
        }
    }
}

/// Adds the passed checks and the plan's notes.
fn describe_background(theme: &Theme, plan: &Plan, review: &PlanReview, text: &mut Paragraphs) {
    for check in &review.checks {
        text.finding(check.health, &check.text);
    }
    for note in review.effects.iter().chain(&plan.summary.notes) {
        text.hanging(theme.muted("· "), note, theme.dim);
    }
}
