//! The servers tab: every inventory host, with sorting, filtering and multiple selection.

use std::collections::BTreeSet;

use pooldeck_model::{
    Capacity, ServerName, ServerState,
    usage::{Resource, UsageScope},
};
use pooldeck_status::{
    FleetStatus, Health, Readiness, ServerCondition, ServerRow, format,
    onboarding::onboarding_row,
    server_query::{ServerSelector, ServerSort},
};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
    text::{Line, Span},
};

use super::{
    KeyHint, Screen, TALL, WIDE, or_dash,
    server::{self, ServerPage},
    usage::{ChartDetail, MIN_CHART_HEIGHT},
};
use crate::{
    Subscription,
    actions::Target,
    context::Context,
    keymap::Command,
    widgets::{
        caption, cells, gauge,
        input::Filter,
        panel,
        table::{Column, KeyedTable},
        take_bottom,
    },
};

/// The keys that a table of servers can be sorted by, each with the index of its column.
pub struct SortColumns(pub &'static [(ServerSort, usize)]);

impl SortColumns {
    /// Returns the key after `current` that has a visible column in `table`, wrapping around.
    pub fn next(&self, current: ServerSort, table: &KeyedTable<ServerName>) -> ServerSort {
        let mut following = self.0.iter().skip_while(|(key, _)| *key != current).skip(1);
        following
            .find(|(_, column)| !table.hides_column(*column))
            .map_or_else(ServerSort::default, |(key, _)| *key)
    }

    /// Marks the heading of the column of `current`.
    pub fn mark(&self, current: ServerSort, columns: &mut [Column]) {
        if let Some((_, column)) = self.0.iter().find(|(key, _)| *key == current) {
            columns[*column].mark_sorted(current.is_ascending());
        }
    }
}

const SORT_COLUMNS: SortColumns = SortColumns(&[
    (ServerSort::Status, 1),
    (ServerSort::Name, 0),
    (ServerSort::Cores, 5),
    (ServerSort::Memory, 6),
    (ServerSort::Gpus, 7),
    (ServerSort::CpuUsed, 8),
    (ServerSort::MemoryUsed, 9),
    (ServerSort::DiskUsed, 10),
    (ServerSort::Zone, 4),
]);

#[derive(Default)]
pub struct ServerList {
    table: KeyedTable<ServerName>,
    filter: Filter,
    sort: ServerSort,
    /// Marked servers stay listed under any filter, so that an action never includes hidden ones.
    marks: BTreeSet<ServerName>,
}

impl Screen for ServerList {
    fn title(&self) -> String {
        "Servers".to_owned()
    }

    fn hints(&self, ctx: &Context) -> Vec<KeyHint> {
        let mut hints = vec![(Command::Open, "open"), (Command::Mark, "select")];
        let first = self
            .marks
            .first()
            .or(self.table.selected())
            .and_then(|name| ctx.status.server(name));
        if first.is_some_and(|row| row.health == Health::Disabled) {
            hints.push((Command::Enable, "enable"));
        }

        hints.extend([
            (Command::Actions, "actions"),
            (Command::Sort, "sort"),
            (Command::Filter, "filter"),
            (Command::Log, "logs"),
            (Command::Shell, "shell"),
            (Command::MarkAll, "select all"),
        ]);
        hints
    }

    fn target(&self, _: &Context) -> Target {
        if !self.marks.is_empty() {
            return Target::Servers(self.marks.clone());
        }
        match self.table.selected() {
            Some(name) => Target::server(name),
            None => Target::Fleet,
        }
    }

    fn subscription(&self, _: &Context) -> Subscription {
        Subscription::history(self.table.selected().cloned().map(UsageScope::Server))
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        self.marks.retain(|name| ctx.status.server(name).is_some());

        let mut rows: Vec<_> = ctx
            .status
            .servers
            .iter()
            .filter(|row| matches(ctx, &self.filter, row) || self.marks.contains(&row.name))
            .collect();
        self.sort.sort(&mut rows);
        self.table
            .set_rows(rows.into_iter().map(|row| row.name.clone()));
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.table.selected()) {
            (Command::Open, Some(name)) => ctx.push(ServerPage::new(name.clone())),
            (Command::Mark, Some(name)) => {
                if !self.marks.remove(name) {
                    self.marks.insert(name.clone());
                }
                self.table.on_command(Command::Down);
            }
            (Command::MarkAll, _) => self.marks = self.table.keys().iter().cloned().collect(),
            (Command::Back, _) if !self.marks.is_empty() => self.marks.clear(),
            (Command::Sort, _) => {
                self.sort = SORT_COLUMNS.next(self.sort, &self.table);
                self.refresh(ctx);
                self.table.on_command(Command::Top);
            }
            _ => return self.table.on_command(command),
        }
        true
    }

    fn on_applied(&mut self) {
        self.marks.clear();
    }

    fn on_click(&mut self, _: &mut Context, position: Position) -> Option<Command> {
        self.table.click(position)?.then_some(Command::Open)
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let selected = self
            .table
            .selected()
            .and_then(|name| ctx.status.server(name));

        // The charts get the rows that the table leaves. A tall terminal always has some for them.
        let unused = area.height.saturating_sub(self.table.height());
        let min_height = if area.height >= TALL { 10 } else { 0 };
        let height = unused.clamp(min_height, 16);
        if let Some(row) = selected
            && height >= MIN_CHART_HEIGHT
        {
            let charts = server::charts(ctx, row, ChartDetail::Compact);
            charts.render(ctx, take_bottom(&mut area, height), buf);
        }

        let footer = self.footer(ctx, selected, area.width);
        self.render_table(ctx, footer, area, buf);
    }
}

impl ServerList {
    /// Returns the total size of the marked servers, or else a note on the one under the cursor.
    fn footer(&self, ctx: &Context, selected: Option<&ServerRow>, width: u16) -> Span<'static> {
        let theme = ctx.theme();
        if let Some(error) = filter_error(ctx, &self.filter, width) {
            return error;
        }
        if self.marks.is_empty() {
            let note = selected.map(|row| note(ctx, row)).unwrap_or_default();
            return theme.muted(format::cut(&note, usize::from(width) - 4));
        }

        let total = size(ctx.status.capacity(&self.marks));
        Span::styled(
            format!("{} selected: {total}", self.marks.len()),
            theme.accent,
        )
    }

    fn render_table(&mut self, ctx: &Context, footer: Span<'static>, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let status = &ctx.status;
        let count = match (self.table.keys().len(), status.servers.len()) {
            (shown, all) if shown < all => format!("{shown} of {all} servers"),
            (_, all) => format::count(all, "server"),
        };
        let block = panel(theme, format!("{count} by {}", self.sort)).title_bottom(caption(footer));

        let pools = status.pools.iter().map(|row| row.name.as_str().len());
        let mut columns = [
            Column::text(
                "NAME",
                status.name_width + if self.marks.is_empty() { 0 } else { 2 },
            ),
            Column::text("STATUS", 15),
            Column::text("POOL", cells(pools.max().unwrap_or(0)).clamp(4, 16)),
            Column::text("ROLE", 7).from(100),
            Column::text("ZONE", 6).from(76),
            Column::number("CORES", 5).from(70),
            Column::number("GiB", 4).from(70),
            Column::number("GPU", 3).from(70).only_if(status.has_gpus()),
            Column::text(" CPU", 9).stretch(18),
            Column::text(" MEMORY", 9).stretch(18),
            Column::text(" DISK", 12).from(110),
            Column::number("PODS", 4).from(100),
            Column::text("NOTE", 12).grow(120).from(WIDE + 10),
        ];
        SORT_COLUMNS.mark(self.sort, &mut columns);

        self.table
            .render(theme, block, &columns, area, buf, |name, widths| {
                let row = status.server(name)?;
                let name = if self.marks.contains(name) {
                    Span::styled(format!("✓ {name}"), theme.accent)
                } else if self.marks.is_empty() {
                    name.to_string().into()
                } else {
                    format!("  {name}").into()
                };

                let [cores, memory, gpus] = size_cells(row);
                Some(vec![
                    name.into(),
                    badge(ctx, row).into(),
                    row.pool_label().to_owned().into(),
                    theme.muted(row.role_label()).into(),
                    or_dash(row.zone.as_ref()).into(),
                    cores,
                    memory,
                    gpus,
                    usage(ctx, row, Resource::Cpu, widths[8]),
                    usage(ctx, row, Resource::Memory, widths[9]),
                    usage(ctx, row, Resource::Disk, widths[10]),
                    or_dash(status.node(row, ctx.now).map(|node| node.pods)).into(),
                    theme.muted(note(ctx, row)).into(),
                ])
            });
    }
}

fn state_label(row: &ServerRow) -> &'static str {
    match row.condition {
        ServerCondition::Warm => "warm spare",
        _ => row.state_label(),
    }
}

pub fn badge(ctx: &Context, row: &ServerRow) -> Span<'static> {
    if row.condition == ServerCondition::Restricted {
        return "○ Restricted".into();
    }
    if row.is_spare() && row.health == Health::Ok {
        return "○ Spare".into();
    }
    ctx.theme()
        .badge(row.health, &format::sentence(state_label(row)))
}

/// Returns whether a server matches the filter, whose selectors are [`ServerSelector`]s.
pub fn matches(ctx: &Context, filter: &Filter, row: &ServerRow) -> bool {
    let fields = [
        row.name.as_str(),
        state_label(row),
        row.pool_label(),
        row.role_label(),
        row.zone_label(),
        &row.os,
    ];
    filter.matches_selectors(&fields, |selector: ServerSelector| {
        selector.matches(&ctx.status, row)
    })
}

/// Returns a footer that says why the filter is invalid, once it is no longer being typed.
pub fn filter_error(ctx: &Context, filter: &Filter, panel_width: u16) -> Option<Span<'static>> {
    if filter.editing {
        return None;
    }
    let error = filter.selector_error::<ServerSelector>()?;
    let text = format::cut(&error.message, usize::from(panel_width) - 4);
    Some(Span::styled(text, ctx.theme().down))
}

/// Returns a sentence that lists the subnets of the named servers, or `None` if none is known.
pub fn subnet<'a>(
    status: &FleetStatus,
    names: impl Iterator<Item = &'a ServerName>,
) -> Option<String> {
    let subnets: BTreeSet<_> = names
        .filter_map(|name| {
            let facts = status.snapshot.observed.facts(name)?;
            pooldeck_planner::plan::procedures::endpoint::subnet(facts, facts.ssh_address?)
        })
        .collect();

    let list = pooldeck_planner::plan::format::list(&subnets, 2);
    (!subnets.is_empty()).then(|| format!("The servers are in {list}."))
}

/// Returns a gauge, which is greyed out if the latest probe failed or is overdue.
pub fn usage(ctx: &Context, row: &ServerRow, resource: Resource, width: u16) -> Line<'static> {
    let gauge = gauge::usage(ctx.theme(), row.usage.get(resource), width);
    let failed = ctx
        .status
        .snapshot
        .observed
        .servers
        .get(&row.name)
        .is_some_and(|observed| observed.error.is_some());

    if failed || row.condition == ServerCondition::PendingProbe {
        ctx.theme().muted(gauge.to_string()).into()
    } else {
        gauge
    }
}

/// Explains in one line why a server is not an ordinary member or spare.
pub fn note(ctx: &Context, row: &ServerRow) -> String {
    let observed = ctx.status.snapshot.observed.servers.get(&row.name);
    if let Some(window) = &row.maintenance {
        format!(
            "until {}: {}",
            ctx.time(window.note.until),
            window.note.reason
        )
    } else if let Some(error) = observed.and_then(|observed| observed.error.as_ref()) {
        format!("{} (since {})", error.message(), ctx.time(error.since))
    } else if row.state == ServerState::Disabled {
        let check = onboarding_row(&ctx.status, row, ctx.now);
        if check.readiness == Readiness::Ready {
            "ready to enable".to_owned()
        } else {
            check.findings
        }
    } else {
        row.state.reason().unwrap_or_default().to_owned()
    }
}

/// Formats a capacity: `16 cores, 63 GiB`.
pub fn size(capacity: Capacity) -> String {
    format!(
        "{}, {} GiB{}",
        format::count(capacity.cores as usize, "core"),
        format::amount(capacity.memory.0, 1 << 30),
        capacity.gpu_suffix()
    )
}

/// Returns the cells for the CORES, GiB and GPU columns.
pub fn size_cells(row: &ServerRow) -> [Line<'static>; 3] {
    let memory = row
        .capacity
        .filter(|capacity| capacity.memory.0 > 0)
        .map(|capacity| format::amount(capacity.memory.0, 1 << 30));
    let cores = row
        .capacity
        .map(|capacity| capacity.cores)
        .filter(|cores| *cores > 0);

    [
        or_dash(cores).into(),
        or_dash(memory).into(),
        row.gpus()
            .map(|gpus| gpus.to_string())
            .unwrap_or_default()
            .into(),
    ]
}
