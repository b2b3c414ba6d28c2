//! The alerts tab: conditions that need attention, with the next action for the selected one.

use pooldeck_model::usage::UsageScope;
use pooldeck_state::{run::Run, store::metadata::AlertId};
use pooldeck_status::{Alert, AlertTarget, Health, format};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
    style::Style,
    text::Span,
};

use super::{
    KeyHint, Screen, or_dash,
    pool::{self, PoolPage},
    run::RunPage,
    server::{self, ServerPage},
    usage::{ChartDetail, MIN_CHART_HEIGHT},
};
use crate::{
    Subscription,
    actions::Target,
    context::Context,
    keymap::Command,
    widgets::{
        PANEL_MARGIN, cells,
        input::Filter,
        panel, render_text_panel,
        table::{Column, KeyedTable},
        take_bottom,
        text::Paragraphs,
    },
};

#[derive(Default)]
pub struct AlertList {
    table: KeyedTable<AlertId>,
    filter: Filter,
}

impl AlertList {
    fn selected<'a>(&self, ctx: &'a Context) -> Option<&'a Alert> {
        ctx.status.alert(self.table.selected()?)
    }

    /// Returns an alert's message, the next action and any acknowledgement.
    fn describe<'a>(&self, ctx: &'a Context, alert: &Alert, width: u16) -> Paragraphs<'a> {
        let theme = ctx.theme();
        let mut text = Paragraphs::new(theme, width);
        text.finding(alert.health, &format::sentence(&alert.message));
        let hint = crate::remedies::with_keys(ctx, &self.target(ctx), &alert.hint);
        text.hanging(theme.muted("→ "), &hint, Style::new());

        if let Some(remedy) = self.remedies(ctx).first()
            && !ctx.settings.read_only
        {
            let key = Span::styled(ctx.key(Command::Fix) + " ", theme.accent);
            text.hanging(key, &format!("reviews {remedy}"), theme.strong);
        }

        if let Some(note) = &alert.acknowledged {
            text.styled(
                &format!(
                    "Acknowledged by {} until {}: {}",
                    note.by,
                    ctx.time(note.until),
                    note.reason
                ),
                theme.dim,
            );
        }
        text
    }

    /// Draws the selected alert and the charts of its subject, in rows taken from the end of `area`.
    fn render_details(&self, ctx: &Context, alert: &Alert, area: &mut Rect, buf: &mut Buffer) {
        let text = self.describe(ctx, alert, area.width - PANEL_MARGIN);
        let lines = text.limit(usize::from(area.height / 2));
        let height = cells(lines.len()).max(3) + 2;

        // The charts get only the rows that neither the text nor the table needs.
        let unused = area
            .height
            .saturating_sub(height + self.table.height())
            .min(area.height / 2);
        let charts = match &alert.target {
            AlertTarget::Pool(name) => ctx
                .status
                .pool(name)
                .map(|row| pool::charts(row, ChartDetail::Compact)),
            AlertTarget::Server(name) => ctx
                .status
                .server(name)
                .map(|row| server::charts(ctx, row, ChartDetail::Compact)),
            _ => None,
        };

        if let Some(charts) = charts
            && unused >= MIN_CHART_HEIGHT
        {
            charts.render(ctx, take_bottom(area, unused), buf);
        }

        let block = panel(ctx.theme(), alert.id.to_string());
        render_text_panel(block, lines, take_bottom(area, height), buf);
    }
}

/// Says why an alert is no longer listed. A run suppresses some alerts before it has fixed anything.
fn describe_removal(ctx: &Context, id: &AlertId) -> String {
    let fleet = &ctx.status.snapshot.fleet;
    let run = match fleet.pools.get(id.subject()) {
        Some(pool) => ctx.status.open_run_of(&pool.name).map(Run::id),
        None => fleet.busy.get(id.subject()).copied(),
    };

    match run {
        Some(run) => format!("The alert {id} is gone for now. Run {run} may still affect it."),
        None => format!("The alert {id} has cleared."),
    }
}

impl Screen for AlertList {
    fn hints(&self, ctx: &Context) -> Vec<KeyHint> {
        if self.table.selected().is_none() {
            return vec![(Command::Filter, "filter")];
        }

        let has_server = self.selected(ctx).is_some_and(|alert| {
            crate::logs::subject(ctx, &Target::Alert(alert.id.clone())).is_some()
        });
        let mut hints = vec![
            (Command::Open, "details"),
            (Command::Acknowledge, "acknowledge"),
            (Command::Actions, "actions"),
            (Command::Filter, "filter"),
            (Command::Copy, "copy"),
        ];

        if has_server {
            hints.insert(0, (Command::Log, "logs"));
            hints.insert(4, (Command::Shell, "shell"));
        }
        hints
    }

    fn target(&self, _: &Context) -> Target {
        self.table
            .selected()
            .cloned()
            .map_or(Target::Fleet, Target::Alert)
    }

    fn subscription(&self, ctx: &Context) -> Subscription {
        Subscription::history(self.selected(ctx).and_then(|alert| match &alert.target {
            AlertTarget::Pool(name) => Some(UsageScope::Pool(name.clone())),
            AlertTarget::Server(name) => Some(UsageScope::Server(name.clone())),
            _ => None,
        }))
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        let alerts = ctx.status.alerts.iter().filter(|alert| {
            self.filter
                .matches(&[alert.id.as_str(), &alert.message, alert.severity().as_str()])
        });

        let selected = self.table.selected().cloned();
        self.table.set_rows(alerts.map(|alert| alert.id.clone()));
        if self.table.selected().is_none() {
            self.table.on_command(Command::Top);
        }

        // The notice explains why the cursor moved. Every action names its alert before it applies.
        if let Some(id) = selected
            && ctx.status.alert(&id).is_none()
        {
            let notice = describe_removal(ctx, &id);
            ctx.notify(Health::Ok, &notice);
        }
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (
            command,
            self.selected(ctx).map(|alert| alert.target.clone()),
        ) {
            (Command::Open, Some(AlertTarget::Pool(name))) => ctx.push(PoolPage::new(name)),
            (Command::Open, Some(AlertTarget::Server(name))) => ctx.push(ServerPage::new(name)),
            (Command::Open, Some(AlertTarget::Run(id))) => ctx.push(RunPage::new(id)),
            _ => return self.table.on_command(command),
        }
        true
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        self.table.click(position)?.then_some(Command::Open)
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        if let Some(alert) = self.selected(ctx) {
            self.render_details(ctx, alert, &mut area, buf);
        }

        let columns = [
            Column::text("SUBJECT", ctx.status.name_width.max(8)),
            Column::text("SEVERITY", 10),
            Column::text("SINCE", 12).from(100),
            Column::text("ALERT", 20).grow(500),
        ];

        self.table.render(
            theme,
            panel(theme, "Alerts"),
            &columns,
            area,
            buf,
            |id, _| {
                let alert = ctx.status.alert(id)?;
                let (severity, style) = match alert.acknowledged {
                    Some(_) => (theme.muted("✓ silenced"), theme.dim),
                    None => (
                        theme.badge(alert.health, alert.severity().as_str()),
                        Style::new(),
                    ),
                };

                Some(vec![
                    alert.subject.clone().into(),
                    severity.into(),
                    or_dash(alert.since.map(|at| ctx.time(at))).into(),
                    Span::styled(format::sentence(format::first_line(&alert.message)), style)
                        .into(),
                ])
            },
        );
    }
}
