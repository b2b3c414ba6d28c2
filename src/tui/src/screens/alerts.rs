//! The alerts tab: conditions that need attention, with the next action for the selected one.

use pooldeck_model::usage::UsageScope;
use pooldeck_state::{
    status::{Alert, AlertTarget, Health, format},
    store::metadata::AlertId,
};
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
};
use crate::{
    Subscription,
    actions::Target,
    context::Context,
    keymap::Command,
    widgets::{
        PANEL_MARGIN, cells,
        input::Filter,
        panel, render_lines, render_panel,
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
        let alerts = ctx.status.alerts.iter().filter(|it| {
            self.filter
                .matches(&[it.id.as_str(), &it.message, it.severity().as_str()])
        });
        let selected = self.table.selected().cloned();
        self.table.set_rows(alerts.map(|it| it.id.clone()));
        if self.table.selected().is_none() {
            self.table.on_command(Command::Top);
        }
        // The notice explains why the cursor moved. Every action names its alert before it applies.
        if let Some(id) = selected.filter(|it| ctx.status.alert(it).is_none()) {
            ctx.notify(Health::Ok, &format!("The alert {id} has cleared."));
        }
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.selected(ctx).map(|it| it.target.clone())) {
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
            let mut text = Paragraphs::new(theme, area.width - PANEL_MARGIN);
            text.finding(alert.health, &format::sentence(&alert.message));
            text.hanging(theme.muted("→ "), &ctx.hint(&alert.hint), Style::new());
            if let Some(remedy) = self
                .remedies(ctx)
                .first()
                .filter(|_| !ctx.settings.read_only)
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
            let lines = text.limit(usize::from(area.height / 2));
            let height = cells(lines.len()).max(3) + 2;
            let unused = area
                .height
                .saturating_sub(height + self.table.height())
                .min(area.height / 2);
            let charts = match &alert.target {
                AlertTarget::Pool(name) => {
                    ctx.status.pool(name).map(|row| pool::charts(row, false))
                }
                AlertTarget::Server(name) => ctx
                    .status
                    .server(name)
                    .map(|row| server::charts(ctx, row, false)),
                _ => None,
            };
            if let Some(charts) = charts.filter(|_| unused >= 6) {
                charts.render(ctx, take_bottom(&mut area, unused), buf);
            }
            let below = take_bottom(&mut area, height);
            render_lines(
                lines,
                render_panel(panel(theme, alert.id.to_string()), below, buf),
                buf,
            );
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
