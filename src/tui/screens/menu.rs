//! The action menu, and the search for pools, servers and runs.

use ratatui::{
    buffer::Buffer,
    layout::Rect,
    text::{Line, Span},
};

use super::{
    Hint, Screen, ScreenKind,
    pool::{self, PoolPage},
    run::RunPage,
    runs,
    server::ServerPage,
};
use crate::tui::{
    actions::{Action, Target},
    context::Context,
    keymap::Command,
    widgets::{
        cells,
        input::Filter,
        panel, popup,
        table::{Column, KeyedTable},
    },
};

/// A list of screens to open. It does not change while it is open; the screens check the current
/// state themselves.
pub struct Menu {
    title: Line<'static>,
    items: Vec<Action>,
    /// Indexes into `items`.
    table: KeyedTable<usize>,
    filter: Filter,
}

impl Menu {
    pub fn new(title: Line<'static>, items: Vec<Action>) -> Self {
        Self {
            title,
            items,
            table: KeyedTable::default(),
            filter: Filter::default(),
        }
    }

    pub fn actions(ctx: &Context, target: &Target) -> Self {
        let mut title = Line::from(format!("Actions: {}", target.name()));
        title.extend(pool::env_tag(ctx, target.pool(&ctx.status).as_ref()));
        Self::new(title, target.actions(ctx))
    }

    pub fn find(ctx: &Context, target: &Target) -> Self {
        let status = &ctx.status;
        let pools = status
            .pools
            .iter()
            .map(|it| Action::new(format!("Pool {}", it.name), PoolPage::new(it.name.clone())));
        let servers = status.servers.iter().map(|it| {
            Action::new(
                format!("Server {}", it.name),
                ServerPage::new(it.name.clone()),
            )
        });
        let runs = status.snapshot.runs.values().rev();
        let runs = runs.map(|it| {
            Action::new(
                format!("Run {}: {}", it.id(), runs::title(it)),
                RunPage::new(it.id()),
            )
        });
        Self {
            title: "Find".into(),
            items: pools
                .chain(servers)
                .chain(target.actions(ctx))
                .chain(runs)
                .collect(),
            table: KeyedTable::default(),
            filter: Filter {
                editing: true,
                ..Filter::default()
            },
        }
    }
}

impl Screen for Menu {
    fn kind(&self) -> ScreenKind {
        ScreenKind::Popup
    }

    fn hints(&self, _: &Context) -> Vec<Hint> {
        let mut hints = vec![
            (Command::Up, ""),
            (Command::Down, "move"),
            (Command::Open, "open"),
        ];
        hints.extend((!self.filter.editing).then_some((Command::Filter, "filter")));
        hints
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, _: &mut Context) {
        self.table.set_rows(
            (0..self.items.len()).filter(|index| self.filter.matches(&[&self.items[*index].label])),
        );
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        let chosen = match command {
            Command::Open => self.table.selected().copied(),
            _ => self
                .items
                .iter()
                .position(|item| item.shortcut == Some(command)),
        };
        let Some(index) = chosen else {
            return self.table.on_command(command);
        };
        ctx.pop();
        ctx.open(self.items.swap_remove(index).screen);
        true
    }

    fn view(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let mut title = self.title.clone();
        if self.filter.editing {
            title.push_span(" ");
            title.extend(self.filter.input.line(theme, 20, true, ""));
        }
        let longest = self
            .items
            .iter()
            .map(|item| item.label.len())
            .max()
            .unwrap_or(0);
        let area = popup(
            area,
            cells(longest + 9).max(52),
            cells(self.items.len()).min(16) + 2,
            buf,
        );
        let columns = [Column::text("", 20).grow(200), Column::number("", 3)];
        self.table.render(
            theme,
            panel(theme, title).border_style(theme.accent),
            &columns,
            area,
            buf,
            |index, _| {
                let item = self.items.get(*index)?;
                let key = item
                    .shortcut
                    .map(|command| ctx.key(command))
                    .unwrap_or_default();
                Some(vec![
                    item.label.clone().into(),
                    Span::styled(key, theme.accent).into(),
                ])
            },
        );
    }
}
