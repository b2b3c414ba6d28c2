//! The runs tab: open runs first, then finished ones.

use pooldeck_model::RunId;
use pooldeck_state::run::Run;
use pooldeck_status::{Health, format, progress::RunProgress, run_health, run_state};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
    text::{Line, Span},
};

use super::{KeyHint, Screen, run::RunPage};
use crate::{
    Subscription,
    actions::Target,
    context::Context,
    keymap::Command,
    widgets::{
        gauge,
        input::Filter,
        panel,
        table::{Column, KeyedTable},
        take_bottom,
    },
};

/// The height from which the selected run's page is shown below the list.
const PREVIEW_HEIGHT: u16 = 13;

#[derive(Default)]
pub struct RunList {
    table: KeyedTable<RunId>,
    filter: Filter,
    preview: Option<RunPage>,
}

impl Screen for RunList {
    fn hints(&self, _: &Context) -> Vec<KeyHint> {
        vec![
            (Command::Open, "details"),
            (Command::Actions, "actions"),
            (Command::Filter, "filter"),
        ]
    }

    fn target(&self, ctx: &Context) -> Target {
        self.preview
            .as_ref()
            .map_or(Target::Fleet, |page| page.target(ctx))
    }

    fn subscription(&self, ctx: &Context) -> Subscription {
        self.preview
            .as_ref()
            .map(|page| page.subscription(ctx))
            .unwrap_or_default()
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        let runs = ctx
            .status
            .runs
            .iter()
            .filter_map(|id| ctx.status.run(*id))
            .filter(|run| {
                self.filter.matches(&[
                    &run.id().to_string(),
                    &title(run),
                    &run.record.by.to_string(),
                    run_state(&ctx.status.snapshot, run),
                ])
            });

        self.table.set_rows(runs.map(Run::id));
        self.preview = self.table.selected().map(|id| RunPage::embedded(ctx, *id));
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        if command == Command::Open
            && let Some(id) = self.table.selected()
        {
            ctx.push(RunPage::new(*id));
            return true;
        }

        let moved = self.table.on_command(command);
        self.refresh(ctx);
        moved
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        self.table.click(position)?.then_some(Command::Open)
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let below = area.height - self.table.height().min(area.height / 2);
        if below >= PREVIEW_HEIGHT
            && let Some(page) = &mut self.preview
        {
            page.view(ctx, take_bottom(&mut area, below), buf);
        }

        let columns = [
            Column::number("ID", 4),
            Column::text("OPERATION", 32).grow(60),
            Column::text("STATUS", 14).grow(21),
            Column::text("PROGRESS", 8).stretch(24).from(90),
            Column::text("STARTED", 12).from(80),
            Column::number("TIME", 6).from(66),
            Column::text("BY", 18).grow(30).from(110),
        ];

        self.table.render(
            theme,
            panel(theme, "Runs"),
            &columns,
            area,
            buf,
            |id, widths| {
                let run = ctx.status.run(*id)?;
                let progress = RunProgress::new(run, ctx.now);
                Some(vec![
                    id.to_string().into(),
                    title(run).into(),
                    badge(ctx, run, run_state(&ctx.status.snapshot, run)).into(),
                    gauge::bar(
                        theme,
                        progress.percent.into(),
                        widths[3],
                        theme.health(run_health(&ctx.status.snapshot, run)),
                    ),
                    ctx.time(run.record.accepted).into(),
                    format::elapsed(progress.elapsed).into(),
                    theme.muted(run.record.by.to_string()).into(),
                ])
            },
        );
    }
}

pub fn title(run: &Run) -> String {
    format::sentence(&run.plan().summary.title)
}

pub fn badge(ctx: &Context, run: &Run, label: &str) -> Span<'static> {
    let label = format::sentence(label);
    match run_health(&ctx.status.snapshot, run) {
        Health::Ok => Span::styled(format!("✓ {label}"), ctx.theme().ok),
        health => ctx.theme().badge(health, &label),
    }
}

/// Returns `~25s left`, if the run is progressing and its steps have been timed before.
pub fn time_left(ctx: &Context, run: &Run) -> Option<String> {
    if ctx.is_stale() {
        return None;
    }

    let estimate = ctx.status.time_remaining(run, ctx.now)?;
    Some(format!(
        "~{} left",
        format::elapsed((estimate.min + estimate.max) / 2)
    ))
}

/// Returns `✓ 08:51 Grow web by 2 servers`, with the state unless the run succeeded.
pub fn summary_line(ctx: &Context, run: &Run) -> Line<'static> {
    let state = if run_health(&ctx.status.snapshot, run) == Health::Ok {
        String::new()
    } else {
        format!("{}: ", run_state(&ctx.status.snapshot, run))
    };
    vec![
        badge(ctx, run, &state),
        ctx.theme()
            .muted(format!("{} {}", ctx.time(run.record.accepted), title(run))),
    ]
    .into()
}
