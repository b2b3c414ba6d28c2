//! The action menu, and the search for pools, servers, runs and their actions.

use std::collections::BTreeSet;

use pooldeck_model::{ServerName, name::natural_cmp};
use pooldeck_state::status::FleetStatus;
use ratatui::{
    buffer::Buffer,
    layout::{Margin, Position, Rect},
    text::{Line, Span},
};

use super::{
    KeyHint, Screen, ScreenKind,
    pool::{self, PoolPage},
    run::RunPage,
    runs,
    server::ServerPage,
};
use crate::{
    actions::{Action, Group, Target},
    context::Context,
    keymap::Command,
    remedies, vocabulary,
    widgets::{
        caption, cells,
        input::Filter,
        panel, popup, render_lines,
        table::{Column, KeyedTable},
    },
};

/// How many servers a partial name may match before the search omits their actions.
const MAX_NAMED_SERVERS: usize = 10;

type Load = dyn FnOnce(&Context) -> Vec<Action>;

/// A list of screens to open. It does not follow the fleet while it is open; the screens check the
/// current state themselves.
pub struct Menu {
    title: Line<'static>,
    items: Vec<Action>,
    /// Creates the items when the menu is first shown.
    load: Option<Box<Load>>,
    search: Option<Search>,
    /// Indexes into `items`.
    table: KeyedTable<usize>,
    filter: Filter,
}

/// Tracks the actions that a query has added. Building those of every server would take too long.
struct Search {
    /// The number of items that do not depend on the query. They come first.
    fixed: usize,
    query: String,
    has_pool_actions: bool,
}

impl Menu {
    pub fn new(title: Line<'static>, items: Vec<Action>) -> Self {
        Self {
            title,
            items,
            load: None,
            search: None,
            table: KeyedTable::default(),
            filter: Filter::default(),
        }
    }

    /// Returns a menu whose items are created only if it is opened.
    pub fn lazy(title: &'static str, load: impl FnOnce(&Context) -> Vec<Action> + 'static) -> Self {
        Self {
            load: Some(Box::new(load)),
            ..Self::new(title.into(), Vec::new())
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
        let mut items: Vec<_> = pools.chain(servers).collect();
        items.sort_by(|a, b| natural_cmp(&a.label, &b.label));
        items.extend(target.actions(ctx));
        items.extend(status.snapshot.runs.values().rev().map(|it| {
            let label = format!("Run {}: {}", it.id(), runs::title(it));
            Action::new(label, RunPage::new(it.id())).group(Group::Runs)
        }));
        Self {
            search: Some(Search {
                fixed: items.len(),
                query: String::new(),
                has_pool_actions: false,
            }),
            filter: Filter {
                editing: true,
                ..Filter::default()
            },
            ..Self::new("Find".into(), items)
        }
    }

    /// Adds the actions of all pools, and those of the servers that the query names.
    fn extend_search(&mut self, ctx: &Context) {
        let query = self.filter.input.value();
        let Some(search) = self.search.as_mut().filter(|it| it.query != query) else {
            return;
        };
        query.clone_into(&mut search.query);
        self.items.truncate(search.fixed);
        if !search.has_pool_actions {
            let pools = ctx.status.pools.iter();
            let targets = pools.map(|it| Target::Pool(it.name.clone(), None));
            let alerting = ctx.status.alerts.iter().filter(|alert| {
                matches!(alert.target, pooldeck_state::status::AlertTarget::Server(_))
            });
            let alerting = alerting.take(MAX_NAMED_SERVERS).map(Target::from);
            add_actions(
                ctx,
                &mut self.items,
                targets.chain([Target::Fleet]).chain(alerting),
            );
            (search.fixed, search.has_pool_actions) = (self.items.len(), true);
        }
        let servers = named_servers(&ctx.status, &query.to_lowercase());
        add_actions(
            ctx,
            &mut self.items,
            servers.into_iter().map(Target::server),
        );
        for command in vocabulary::commands(&ctx.status, &query.to_lowercase()) {
            self.items
                .extend(remedies::action(ctx, &command).map(|action| Action {
                    label: format!("pooldeck {command}"),
                    ..action.group(Group::Commands)
                }));
        }
    }

    /// Returns the group of the item in a row, if the menu shows groups.
    fn group(&self, row: usize) -> Option<Group> {
        let item = self.items.get(*self.table.keys().get(row)?)?;
        item.group.filter(|_| self.search.is_none())
    }

    /// Returns the items that start a group.
    fn group_starts(&self) -> Vec<usize> {
        let rows = self.table.keys().iter().enumerate();
        let starts = rows.filter(|(row, _)| {
            self.group(*row) != row.checked_sub(1).and_then(|above| self.group(above))
        });
        starts.map(|(_, item)| *item).collect()
    }
}

/// The order of search results, before the quality of their match.
#[derive(PartialEq, Eq, PartialOrd, Ord, Clone, Copy)]
enum Tier {
    /// The run of a query such as `run 11`.
    Named,
    Other,
    Run,
}

/// Returns the sort key of a search result, or `None` if the item does not match. Commands of the CLI follow the
/// actions that match as well, and runs come last.
fn rank(item: &Action, query: &str) -> Option<(Tier, vocabulary::Match)> {
    let found = vocabulary::matches(&item.label, query)?;
    let is_command = item.group == Some(Group::Commands);
    let is_named_run = item.label.to_lowercase().starts_with(&format!("{query}:"));
    if is_named_run {
        return Some((Tier::Named, found));
    }
    Some((
        if item.group == Some(Group::Runs) {
            Tier::Run
        } else {
            Tier::Other
        },
        if is_command {
            found.max(vocabulary::Match::Synonym)
        } else {
            found
        },
    ))
}

/// Appends the actions of `targets` that `items` lacks. They get no key, because a key acts on the
/// selection.
fn add_actions(ctx: &Context, items: &mut Vec<Action>, targets: impl Iterator<Item = Target>) {
    let actions = items.iter().filter(|it| it.group.is_some());
    let mut labels: BTreeSet<_> = actions.map(|it| it.label.clone()).collect();
    let actions = targets.flat_map(|it| it.actions(ctx));
    let new = actions.filter(|it| labels.insert(it.label.clone()));
    items.extend(new.map(|it| Action {
        shortcut: None,
        ..it
    }));
}

/// Returns the servers whose name is a word of `query`, or one of a few that contain such a word.
fn named_servers<'a>(status: &'a FleetStatus, query: &str) -> BTreeSet<&'a ServerName> {
    let mut named = BTreeSet::new();
    for word in query.split_whitespace() {
        let names = status.servers.iter().map(|it| &it.name);
        let mut matching: Vec<_> = names.filter(|it| it.as_str().contains(word)).collect();
        if matching.len() > MAX_NAMED_SERVERS || word.len() < 2 {
            matching.retain(|it| it.as_str() == word);
        }
        named.extend(matching);
    }
    named
}

impl Screen for Menu {
    fn kind(&self) -> ScreenKind {
        ScreenKind::Popup
    }

    fn hints(&self, _: &Context) -> Vec<KeyHint> {
        let mut hints = vec![
            (Command::Up, ""),
            (Command::Down, "move"),
            (Command::Open, "open"),
        ];
        hints.extend(self.group(0).map(|_| (Command::Next, "next group")));
        hints.extend((!self.filter.editing).then_some((Command::Filter, "filter")));
        hints
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        if let Some(load) = self.load.take() {
            self.items = load(ctx);
        }
        self.extend_search(ctx);
        let query = self.filter.input.value().to_lowercase();
        let mut rows: Vec<_> = self
            .items
            .iter()
            .enumerate()
            .filter_map(|(index, item)| Some((rank(item, &query)?, index)))
            .collect();
        let has_phrase =
            |(_, index): &(_, usize)| self.items[*index].label.to_lowercase().contains(&query);
        if self.search.is_some() {
            rows.sort_unstable();
        } else if rows.iter().any(has_phrase) {
            // The groups fix the order, so looser matches would push the wanted one down.
            rows.retain(has_phrase);
        }
        self.table
            .set_rows(rows.into_iter().map(|(_, index)| index));
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        let selected = self.table.selected().copied();
        let chosen = match command {
            Command::Open => selected,
            Command::Next | Command::Previous => {
                let starts = self.group_starts();
                let start = if command == Command::Next {
                    (starts.iter().find(|it| Some(**it) > selected)).or(starts.first())
                } else {
                    (starts.iter().rfind(|it| Some(**it) < selected)).or(starts.last())
                };
                if let Some(start) = start {
                    self.table.select_at_top(start);
                }
                return true;
            }
            _ => self
                .items
                .iter()
                .position(|item| item.shortcut == Some(command)),
        };
        let Some(index) = chosen else {
            return self.table.on_command(command);
        };
        ctx.pop();
        self.items.swap_remove(index).activate(ctx);
        true
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        self.table.click(position)?.then_some(Command::Open)
    }

    fn view(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let mut title = self.title.clone();
        if self.filter.editing {
            title.push_span(" ");
            title.extend(self.filter.input.line(theme, 24, true, ""));
        }
        let mut block = panel(theme, title).border_style(theme.accent);
        self.table.gutter = self.group(0).map_or(0, |_| Group::WIDTH + 2);
        let (width, rows) = if self.search.is_some() {
            let help = "Type an action and a pool or server: upgrade web";
            block = block.title_bottom(caption(theme.muted(help)));
            (68, 16)
        } else {
            let longest = self.items.iter().map(|item| item.label.len()).max();
            let width = cells(longest.unwrap_or(0) + 9) + self.table.gutter;
            (width.max(52), cells(self.items.len()))
        };
        let area = popup(area, width, rows + 2, buf);
        let columns = [Column::text("", 20).grow(200), Column::number("", 3)];
        self.table
            .render(theme, block, &columns, area, buf, |index, _| {
                let item = self.items.get(*index)?;
                let key = item.shortcut.map(|command| ctx.key(command));
                Some(vec![
                    item.label.clone().into(),
                    Span::styled(key.unwrap_or_default(), theme.accent).into(),
                ])
            });
        let mut above = None;
        let headings = self.table.visible_rows().map(|row| {
            let group = self.group(row);
            let is_new = std::mem::replace(&mut above, group) != group;
            let name = group.filter(|_| is_new).map(|it| it.to_string());
            Line::from(theme.bold(name.unwrap_or_default()))
        });
        render_lines(headings, area.inner(Margin::new(2, 1)), buf);
    }
}
