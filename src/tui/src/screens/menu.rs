//! The action menu, and the search for pools, servers, runs and their actions.

use std::collections::BTreeSet;

use pooldeck_model::{ServerName, name::natural_cmp};
use pooldeck_status::{AlertTarget, FleetStatus};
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
    remedies, shell_commands, vocabulary,
    widgets::{
        Direction, caption, cells,
        input::Filter,
        panel, popup, render_lines,
        table::{Column, KeyedTable},
    },
};

/// How many servers a partial name may match before the search omits their actions.
const MAX_NAMED_SERVERS: usize = 10;

/// The keys of the actions that a pool's menu lists before its groups.
const COMMON: [Command; 5] = [
    Command::Resize,
    Command::Details,
    Command::Kubeconfig,
    Command::Upgrade,
    Command::Backup,
];

/// The width of a group's name in its row, which is that of the longest.
const GROUP_WIDTH: usize = 12;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Row {
    /// An index into the menu's items.
    Item(usize),
    /// Opens the items of a group.
    Group(Group),
}

/// Which items a menu lists while it has no filter. A filter and the keys reach all of them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Level {
    All,
    /// The responses, the common actions and a row for each group.
    Summary,
    Group(Group),
}

type Load = dyn FnOnce(&Context) -> Vec<Action>;

/// A list of screens to open. It does not follow the fleet while it is open; the screens check the
/// current state themselves.
pub struct Menu {
    title: Line<'static>,
    items: Vec<Action>,
    /// Creates the items when the menu is first shown.
    load: Option<Box<Load>>,
    search: Option<Search>,
    level: Level,
    table: KeyedTable<Row>,
    filter: Filter,
}

/// Tracks the actions that a query has added. Building those of every server would take too long.
struct Search {
    /// The number of items that do not depend on the query. They come first.
    fixed: usize,
    query: String,
    has_pool_actions: bool,
    /// The query whose results are listed, if the typed one has none.
    correction: Option<String>,
}

impl Menu {
    pub fn new(title: Line<'static>, items: Vec<Action>) -> Self {
        Self {
            title,
            items,
            load: None,
            search: None,
            level: Level::All,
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

        // A pool has over 50 actions, and its alerts inherit them.
        let is_pool = match target {
            Target::Alert(id) => ctx
                .status
                .alert(id)
                .is_some_and(|alert| matches!(alert.target, AlertTarget::Pool(_))),
            Target::Pool(name, _) => ctx.status.pool(name).is_some(),
            _ => false,
        };
        Self {
            level: if is_pool { Level::Summary } else { Level::All },
            ..Self::new(title, target.actions(ctx))
        }
    }

    /// Returns the search over all pools, servers and runs, and the actions of `target`.
    pub fn find(ctx: &Context, target: &Target) -> Self {
        let status = &ctx.status;
        let pools = status.pools.iter().map(|pool| {
            Action::new(
                format!("Pool {}", pool.name),
                PoolPage::new(pool.name.clone()),
            )
        });
        let servers = status.servers.iter().map(|server| {
            Action::new(
                format!("Server {}", server.name),
                ServerPage::new(server.name.clone()),
            )
        });
        let mut items: Vec<_> = pools.chain(servers).collect();
        items.sort_by(|a, b| natural_cmp(&a.label, &b.label));

        items.extend(target.actions(ctx));
        items.extend(shell_commands::actions());
        items.extend(status.snapshot.runs.values().rev().map(|run| {
            let label = format!("Run {}: {}", run.id(), runs::title(run));
            Action::new(label, RunPage::new(run.id())).group(Group::Runs)
        }));

        Self {
            search: Some(Search {
                fixed: items.len(),
                query: String::new(),
                has_pool_actions: false,
                correction: None,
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
        let Some(search) = &mut self.search else {
            return;
        };
        if search.query == query {
            return;
        }

        query.clone_into(&mut search.query);
        self.items.truncate(search.fixed);

        // These do not depend on the query, so they are built once and join the fixed items.
        if !search.has_pool_actions {
            let pools = ctx.status.pools.iter();
            let targets = pools.map(|pool| Target::Pool(pool.name.clone(), None));
            let alerting = ctx
                .status
                .alerts
                .iter()
                .filter(|alert| matches!(alert.target, AlertTarget::Server(_)));
            let alerting = alerting.take(MAX_NAMED_SERVERS).map(Target::from);
            add_actions(
                ctx,
                &mut self.items,
                targets.chain([Target::Fleet]).chain(alerting),
            );
            search.fixed = self.items.len();
            search.has_pool_actions = true;
        }

        let servers = named_servers(&ctx.status, &query.to_lowercase());
        add_actions(
            ctx,
            &mut self.items,
            servers.into_iter().map(Target::server),
        );

        for command in vocabulary::commands(&ctx.status, &query.to_lowercase()) {
            if let Some(action) = remedies::action(ctx, &command) {
                self.items.push(Action {
                    label: format!("pooldeck {command}"),
                    ..action.group(Group::Commands)
                });
            }
        }
    }

    fn visible_level(&self) -> Level {
        if self.filter.input.value().is_empty() {
            self.level
        } else {
            Level::All
        }
    }

    fn show(&mut self, ctx: &mut Context, level: Level) {
        self.level = level;
        self.refresh(ctx);
        self.table.on_command(Command::Top);
    }

    fn rows_where(&self, is_listed: impl Fn(&Action) -> bool) -> Vec<Row> {
        let indexes = (0..self.items.len()).filter(|index| is_listed(&self.items[*index]));
        indexes.map(Row::Item).collect()
    }

    /// Returns the rows of [`Level::Summary`].
    fn summary_rows(&self) -> Vec<Row> {
        let mut rows = self.rows_where(|item| {
            item.group == Some(Group::Respond)
                || item.shortcut.is_some_and(|key| COMMON.contains(&key))
        });

        let mut groups: BTreeSet<_> = self.items.iter().filter_map(|item| item.group).collect();
        groups.remove(&Group::Respond);
        rows.extend(groups.into_iter().map(Row::Group));
        rows
    }

    /// Returns the items that match the filter. A search without results tries a corrected spelling.
    fn filtered_rows(&mut self) -> Vec<Row> {
        let query = self.filter.input.value().to_lowercase();
        let mut rows = self.matching_rows(&query);

        let mut correction = None;
        if rows.is_empty() && self.search.is_some() {
            let labels = self.items.iter().map(|item| item.label.to_lowercase());
            let corrected = vocabulary::correct(&query, &labels.collect::<Vec<_>>());
            rows = self.matching_rows(&corrected);
            correction = (!rows.is_empty()).then_some(corrected);
        }
        if let Some(search) = &mut self.search {
            search.correction = correction;
        }
        rows
    }

    /// Returns the items that match `query`, which is in lower case.
    fn matching_rows(&self, query: &str) -> Vec<Row> {
        let mut rows: Vec<_> = self
            .items
            .iter()
            .enumerate()
            .filter_map(|(index, item)| Some((rank(item, query)?, index)))
            .collect();
        let has_phrase =
            |(_, index): &(_, usize)| self.items[*index].label.to_lowercase().contains(query);
        if self.search.is_some() {
            rows.sort_unstable();
        } else if rows.iter().any(has_phrase) {
            // The groups fix the order, so looser matches would push the wanted one down.
            rows.retain(has_phrase);
        }

        rows.into_iter()
            .map(|(_, index)| Row::Item(index))
            .collect()
    }

    /// Returns the heading under which a row is listed, if the menu shows headings.
    fn heading(&self, row: Row) -> Option<String> {
        if self.search.is_some() {
            return None;
        }
        let Row::Item(index) = row else {
            return Some("More".to_owned());
        };

        let group = self.items.get(index)?.group?;
        if self.visible_level() == Level::Summary && group != Group::Respond {
            return Some("Common".to_owned());
        }
        Some(group.to_string())
    }

    /// Splits the rows into those of each heading.
    fn sections(&self) -> Vec<&[Row]> {
        let rows = self.table.keys();
        rows.chunk_by(|above, below| self.heading(*above) == self.heading(*below))
            .collect()
    }

    /// Moves the cursor to the first row of the next heading in `direction`, wrapping around.
    fn select_section(&mut self, direction: Direction) {
        let sections = self.sections();
        let Some(selected) = self.table.selected() else {
            return;
        };
        let Some(current) = sections.iter().position(|rows| rows.contains(selected)) else {
            return;
        };

        let first = sections[direction.step(current, sections.len())][0];
        self.table.select_at_top(&first);
    }

    /// Returns a line for each visible row, which has its heading if the row above has another.
    fn visible_headings(&self, ctx: &Context) -> Vec<Line<'static>> {
        let mut lines = Vec::new();
        let mut above = None;
        for position in self.table.visible_rows() {
            let heading = self.heading(self.table.keys()[position]);
            let text = match &heading {
                Some(text) if heading != above => text.clone(),
                _ => String::new(),
            };
            lines.push(ctx.theme().bold(text).into());
            above = heading;
        }
        lines
    }
}

/// Returns the label and the key of a row.
fn row_cells(ctx: &Context, items: &[Action], row: Row) -> Option<Vec<Line<'static>>> {
    let theme = ctx.theme();
    let (label, key) = match row {
        Row::Item(index) => {
            let item = items.get(index)?;
            let key = item.shortcut.map(|command| ctx.key(command));
            (Line::from(item.label.clone()), key.unwrap_or_default())
        }
        Row::Group(group) => {
            let name = format!("{group:GROUP_WIDTH$}  ");
            (
                Line::from(vec![name.into(), theme.muted(group.summary())]),
                "›".to_owned(),
            )
        }
    };
    Some(vec![label, Span::styled(key, theme.accent).into()])
}

/// The order of search results, before the quality of their match.
#[derive(PartialEq, Eq, PartialOrd, Ord, Clone, Copy)]
enum Tier {
    /// An exact match, or the run of a query such as `run 11`.
    Named,
    Other,
    Run,
}

/// Returns the sort key of a search result, or `None` if the item does not match. Commands of the CLI follow the
/// actions that match as well, and runs come last.
fn rank(item: &Action, query: &str) -> Option<(Tier, vocabulary::Match)> {
    let found = vocabulary::matches(&item.label, query)?;
    let is_named_run = item.label.to_lowercase().starts_with(&format!("{query}:"));
    if is_named_run || item.label.to_lowercase() == query {
        return Some((Tier::Named, found));
    }

    Some(match item.group {
        Some(Group::Runs) => (Tier::Run, found),
        Some(Group::Commands) => (Tier::Other, found.max(vocabulary::Match::Synonym)),
        _ => (Tier::Other, found),
    })
}

/// Appends the actions of `targets` that `items` lacks. They get no key, because a key acts on the
/// selection.
fn add_actions(ctx: &Context, items: &mut Vec<Action>, targets: impl Iterator<Item = Target>) {
    let actions = items.iter().filter(|item| item.group.is_some());
    let mut labels: BTreeSet<_> = actions.map(|item| item.label.clone()).collect();

    for action in targets.flat_map(|target| target.actions(ctx)) {
        if labels.insert(action.label.clone()) {
            items.push(Action {
                shortcut: None,
                ..action
            });
        }
    }
}

/// Returns the servers whose name is a word of `query`, or one of a few that contain such a word.
fn named_servers<'a>(status: &'a FleetStatus, query: &str) -> BTreeSet<&'a ServerName> {
    let mut named = BTreeSet::new();
    for word in query.split_whitespace() {
        let names = status.servers.iter().map(|row| &row.name);
        let mut matching: Vec<_> = names.filter(|name| name.as_str().contains(word)).collect();
        if matching.len() > MAX_NAMED_SERVERS || word.len() < 2 {
            matching.retain(|name| name.as_str() == word);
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
        if self.sections().len() > 1 {
            hints.push((Command::Next, "next group"));
        }
        if !self.filter.editing {
            hints.push((Command::Filter, "filter"));
        }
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

        let rows = match self.visible_level() {
            Level::All => self.filtered_rows(),
            Level::Summary => self.summary_rows(),
            Level::Group(group) => self.rows_where(|item| item.group == Some(group)),
        };
        self.table.set_rows(rows);
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        let chosen = match command {
            Command::Open => match self.table.selected().copied() {
                Some(Row::Group(group)) => {
                    self.show(ctx, Level::Group(group));
                    return true;
                }
                Some(Row::Item(index)) => Some(index),
                None => None,
            },
            Command::Back if let Level::Group(group) = self.visible_level() => {
                self.show(ctx, Level::Summary);
                self.table.select(&Row::Group(group));
                return true;
            }
            Command::Next => {
                self.select_section(Direction::Forward);
                return true;
            }
            Command::Previous => {
                self.select_section(Direction::Backward);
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

        // The menu closes first, so that the screen which the action opens replaces it.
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

        let headings = self
            .table
            .keys()
            .iter()
            .filter_map(|row| self.heading(*row));
        let gutter = headings.map(|heading| heading.len() + 2).max();
        self.table.gutter = cells(gutter.unwrap_or(0));

        let (width, rows) = if let Some(search) = &self.search {
            let help = match &search.correction {
                Some(query) => Span::styled(format!("Did you mean: {query}"), theme.degraded),
                None => theme.muted("Type an action and a pool or server: upgrade web"),
            };
            block = block.title_bottom(caption(help));
            (68, 16)
        } else {
            let longest = self.items.iter().map(|item| item.label.len()).max();
            let width = cells(longest.unwrap_or(0) + 9) + self.table.gutter;

            // The height stays the same while a filter is typed.
            match self.level {
                Level::All => (width.max(52), cells(self.items.len())),
                Level::Group(_) if !self.filter.editing => {
                    (width.max(68), cells(self.table.keys().len()))
                }
                Level::Summary | Level::Group(_) => {
                    (width.max(68), cells(self.summary_rows().len()))
                }
            }
        };
        let area = popup(area, width, rows + 2, buf);

        let columns = [Column::text("", 20).grow(200), Column::number("", 3)];
        self.table
            .render(theme, block, &columns, area, buf, |row, _| {
                row_cells(ctx, &self.items, *row)
            });

        // The headings go in the table's gutter, once it has scrolled to the cursor.
        let headings = self.visible_headings(ctx);
        render_lines(headings, area.inner(Margin::new(2, 1)), buf);
    }
}
