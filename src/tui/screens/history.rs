//! The history tab: who did what, and how each run ended.

use ratatui::{buffer::Buffer, layout::Rect};

use super::{Hint, Screen, run::RunPage, text_page::TextPage};
use crate::{
    status::{Health, HistoryKey, format},
    tui::{
        context::Context,
        keymap::Command,
        widgets::{
            input::Filter,
            panel,
            table::{Column, KeyedTable},
        },
    },
};

#[derive(Default)]
pub struct HistoryList {
    table: KeyedTable<HistoryKey>,
    filter: Filter,
}

impl Screen for HistoryList {
    fn hints(&self, _: &Context) -> Vec<Hint> {
        vec![(Command::Open, "details"), (Command::Filter, "filter")]
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        let entries = ctx
            .status
            .history
            .iter()
            .filter(|it| self.filter.matches(&[&it.by, &it.description]));
        self.table.set_rows(entries.map(|it| it.key.clone()));
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        let selected = ctx
            .status
            .history
            .iter()
            .find(|it| Some(&it.key) == self.table.selected());
        let (Command::Open, Some(entry)) = (command, selected.cloned()) else {
            return self.table.on_command(command);
        };
        match entry.key.run() {
            Some(id) => ctx.push(RunPage::new(id)),
            None => ctx.push(TextPage::new("Entry", move |ctx, text, _| {
                text.plain(&format::sentence(&entry.description));
                vec![text.section(format!("{} by {}", ctx.time(entry.at), entry.by))]
            })),
        }
        true
    }

    fn view(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let columns = [
            Column::text("TIME", 12),
            Column::text("BY", 10).grow(24),
            Column::number("RUN", 4).from(76),
            Column::text("EVENT", 40).grow(500),
        ];
        self.table.render(
            theme,
            panel(theme, "History"),
            &columns,
            area,
            buf,
            |key, _| {
                let entry = ctx.status.history.iter().find(|it| it.key == *key)?;
                Some(vec![
                    ctx.time(entry.at).into(),
                    theme.muted(&entry.by).into(),
                    key.run()
                        .map(|id| id.to_string())
                        .unwrap_or_default()
                        .into(),
                    vec![
                        theme.badge(entry.health.unwrap_or(Health::Disabled), ""),
                        format::sentence(&entry.description).into(),
                    ]
                    .into(),
                ])
            },
        );
    }
}
