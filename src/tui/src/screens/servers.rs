//! The servers tab: every inventory host, with sorting, filtering and multiple selection.

use std::{cmp::Reverse, collections::BTreeSet};

use pooldeck_model::{
    Capacity, PoolName, Role, ServerName, ServerState,
    name::natural_cmp,
    usage::{Ratio, Resource, UsageScope},
};
use pooldeck_state::status::{
    FleetStatus, Health, Readiness, ServerCondition, ServerRow, format, onboarding::onboarding_row,
};
use ratatui::{
    buffer::Buffer,
    layout::{Position, Rect},
    text::{Line, Span},
};

use super::{
    KeyHint, Screen, WIDE, or_dash,
    server::{self, ServerPage},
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

#[derive(Clone, Copy, Default, strum::Display, strum::FromRepr)]
#[strum(serialize_all = "lowercase")]
enum SortKey {
    /// Failures first, then by pool.
    #[default]
    Status,
    Name,
    #[strum(to_string = "CPU")]
    Cpu,
    Memory,
    Disk,
    Zone,
}

#[derive(Default)]
pub struct ServerList {
    table: KeyedTable<ServerName>,
    filter: Filter,
    sort: SortKey,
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
        hints.extend(
            first
                .filter(|row| row.health == Health::Disabled)
                .map(|_| (Command::Enable, "enable")),
        );
        hints.extend([
            (Command::Actions, "actions"),
            (Command::Filter, "filter"),
            (Command::Log, "logs"),
            (Command::Shell, "shell"),
            (Command::Sort, "sort"),
            (Command::MarkAll, "select all"),
        ]);
        hints
    }

    fn target(&self, _: &Context) -> Target {
        match self.table.selected() {
            _ if !self.marks.is_empty() => Target::Servers(self.marks.clone()),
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
        let rows = ctx.status.servers.iter();
        let mut rows: Vec<_> = rows
            .filter(|row| matches(ctx, &self.filter, row) || self.marks.contains(&row.name))
            .collect();
        sort_by_name(&mut rows);
        let load =
            |resource| move |row: &&ServerRow| Reverse(row.usage.get(resource).map(Ratio::percent));
        match self.sort {
            SortKey::Status => rows.sort_by_cached_key(|&row| {
                let group = (
                    row.health == Health::Disabled,
                    row.pool.is_none(),
                    !row.is_spare(),
                );
                (
                    Reverse(row.health.max(Health::Unknown)),
                    group,
                    row.pool.as_ref(),
                    row.role,
                )
            }),
            SortKey::Name => (),
            SortKey::Cpu => rows.sort_by_cached_key(load(Resource::Cpu)),
            SortKey::Memory => rows.sort_by_cached_key(load(Resource::Memory)),
            SortKey::Disk => rows.sort_by_cached_key(load(Resource::Disk)),
            SortKey::Zone => rows.sort_by(|a, b| natural_cmp(zone(a), zone(b))),
        }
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
                self.sort = SortKey::from_repr(self.sort as usize + 1).unwrap_or_default();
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
        let (theme, status) = (ctx.theme(), &ctx.status);
        let selected = self.table.selected().and_then(|name| status.server(name));
        let charts = area
            .height
            .saturating_sub(self.table.height())
            .min(16)
            .max(if area.height >= 36 { 10 } else { 0 });
        if let Some(row) = selected.filter(|_| charts >= 6) {
            server::charts(ctx, row, false).render(ctx, take_bottom(&mut area, charts), buf);
        }
        let count = match (self.table.keys().len(), status.servers.len()) {
            (shown, all) if shown < all => format!("{shown} of {all} servers"),
            (_, all) => format::count(all, "server"),
        };
        let footer = if self.marks.is_empty() {
            theme.muted(format::cut(
                &selected.map(|row| note(ctx, row)).unwrap_or_default(),
                usize::from(area.width) - 4,
            ))
        } else {
            Span::styled(
                format!(
                    "{} selected: {}",
                    self.marks.len(),
                    size(status.capacity(&self.marks))
                ),
                theme.accent,
            )
        };
        let block = panel(theme, format!("{count} by {}", self.sort)).title_bottom(caption(footer));
        let pools = status.pools.iter().map(|row| row.name.as_str().len());
        let columns = [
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
            Column::text(" CPU", 9).grow(18),
            Column::text(" MEMORY", 9).grow(18),
            Column::text(" DISK", 12).from(110),
            Column::number("PODS", 4).from(100),
            Column::text("NOTE", 12).grow(120).from(WIDE + 10),
        ];
        self.table
            .render(theme, block, &columns, area, buf, |name, widths| {
                let row = status.server(name)?;
                let name = match self.marks.contains(name) {
                    true => Span::styled(format!("✓ {name}"), theme.accent),
                    false if self.marks.is_empty() => name.to_string().into(),
                    false => format!("  {name}").into(),
                };
                let [cores, memory, gpus] = size_cells(row);
                Some(vec![
                    name.into(),
                    badge(ctx, row).into(),
                    row.pool
                        .as_ref()
                        .map(PoolName::to_string)
                        .unwrap_or_default()
                        .into(),
                    theme.muted(role(row)).into(),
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

pub fn role(row: &ServerRow) -> &'static str {
    row.role.map_or("", |role| {
        if role == Role::Worker {
            "worker"
        } else {
            "control"
        }
    })
}

fn zone(row: &ServerRow) -> &str {
    row.zone.as_deref().unwrap_or_default()
}

pub fn sort_by_name(rows: &mut [&ServerRow]) {
    rows.sort_by(|a, b| natural_cmp(a.name.as_str(), b.name.as_str()));
}

/// Returns whether a server matches the filter. A label selector can also use `zone`, `pool` and `role`.
pub fn matches(ctx: &Context, filter: &Filter, row: &ServerRow) -> bool {
    let pool = row.pool.as_ref().map_or("", PoolName::as_str);
    let labels = || {
        let snapshot = &ctx.status.snapshot;
        let columns = [("zone", zone(row)), ("pool", pool), ("role", role(row))];
        let columns = columns.into_iter().filter(|(_, value)| !value.is_empty());
        let server = snapshot.fleet.servers.get(&row.name);
        let own = server.map(|it| it.all_labels(snapshot.observed.facts(&row.name)));
        let columns = columns.map(|(key, value)| (key.to_owned(), value.to_owned()));
        columns.chain(own.unwrap_or_default()).collect()
    };
    let fields = [
        row.name.as_str(),
        state_label(row),
        pool,
        role(row),
        zone(row),
        &row.os,
    ];
    filter.matches_labelled(&fields, labels)
}

/// Returns a sentence that lists the subnets of the named servers, or `None` if none is known.
pub fn subnet<'a>(
    status: &FleetStatus,
    names: impl Iterator<Item = &'a ServerName>,
) -> Option<String> {
    let subnets = names.filter_map(|name| {
        let facts = status.snapshot.observed.facts(name)?;
        pooldeck_planner::plan::procedures::endpoint::subnet(facts, facts.ssh_address?)
    });
    let subnets: BTreeSet<_> = subnets.collect();
    let list = pooldeck_planner::plan::format::list(&subnets, 2);
    (!subnets.is_empty()).then(|| format!("The servers are in {list}."))
}

/// Returns a gauge, which is greyed out if the latest probe failed or is overdue.
pub fn usage(ctx: &Context, row: &ServerRow, resource: Resource, width: u16) -> Line<'static> {
    let gauge = gauge::usage(ctx.theme(), resource, row.usage.get(resource), width);
    let failed = ctx
        .status
        .snapshot
        .observed
        .servers
        .get(&row.name)
        .is_some_and(|it| it.error.is_some());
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
    } else if let Some(error) = observed.and_then(|it| it.error.as_ref()) {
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
        .filter(|it| it.memory.0 > 0)
        .map(|it| format::amount(it.memory.0, 1 << 30));
    [
        or_dash(row.capacity.map(|it| it.cores).filter(|it| *it > 0)).into(),
        or_dash(memory).into(),
        row.gpus()
            .map(|it| it.to_string())
            .unwrap_or_default()
            .into(),
    ]
}
