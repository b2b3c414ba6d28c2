//! Shows what happens to each pool if the selected zones and servers fail.

use std::sync::Arc;

use pooldeck_model::{Diagnostic, ServerName, usage::Resource};
use pooldeck_status::{
    Health, format,
    what_if::{Failure, SCOPE_WARNING, WhatIf, ZoneCapacity},
};
use ratatui::{
    buffer::Buffer,
    layout::{Constraint, Layout, Position, Rect},
    text::{Line, Span},
};

use super::{KeyHint, Screen, WIDE, or_dash, review::workload_table, servers};
use crate::{
    Msg,
    context::Context,
    keymap::Command,
    planning::Planning,
    widgets::{
        PANEL_MARGIN, caption, gauge,
        input::Filter,
        panel,
        table::{Column, KeyedTable},
        take_top,
        text::{Paragraphs, ScrollView, Section},
    },
};

/// The table that has the cursor.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Focus {
    #[default]
    Zones,
    Servers,
}

#[derive(Default)]
pub struct WhatIfPage {
    marked: Failure,
    capacity: Vec<ZoneCapacity>,
    /// The table of zones. The row with the key `None` sums the servers without a zone, and cannot be marked.
    zones: KeyedTable<Option<String>>,
    servers: KeyedTable<ServerName>,
    filter: Filter,
    focus: Focus,
    /// The failure whose result is shown or awaited.
    shown: Failure,
    planning: Planning<Failure>,
    result: Option<(Failure, Result<Arc<WhatIf>, Diagnostic>)>,
    scroll: ScrollView,
}

impl WhatIfPage {
    /// Opens the page with `servers` marked as failed.
    pub fn new(servers: Vec<ServerName>) -> Self {
        let mut page = Self::default();
        if !servers.is_empty() {
            page.focus = Focus::Servers;
        }
        page.marked.servers = servers;
        page
    }

    fn has_zones(&self) -> bool {
        self.capacity.iter().any(|row| row.zone.is_some())
    }

    /// Requests the result for the marked rows, or for the row under the cursor if none is marked.
    fn predict(&mut self, ctx: &mut Context) {
        let mut failure = self.marked.clone();
        if failure == Failure::default() {
            match self.focus {
                Focus::Zones => failure
                    .zones
                    .extend(self.zones.selected().cloned().flatten()),
                Focus::Servers => failure.servers.extend(self.servers.selected().cloned()),
            }
        }

        self.shown = failure.clone();
        if self.planning.request(ctx, Some(failure)) {
            self.scroll = ScrollView::default();
        }
    }

    fn view_zones(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let columns = [
            Column::text("    ZONE", 10).grow(24),
            Column::number("SERVERS", 7).from(56),
            Column::number("SPARE", 11),
            Column::number("IN POOLS", 11),
        ];

        let unit = caption(theme.muted("free cores (c) and GiB (G)")).right_aligned();
        self.zones.focused = self.focus == Focus::Zones;
        let block = panel(theme, "Zones").title_bottom(unit);

        self.zones
            .render(theme, block, &columns, area, buf, |zone, _| {
                let row = self.capacity.iter().find(|row| row.zone == *zone)?;
                Some(vec![
                    match zone {
                        Some(zone) => checkbox(ctx, zone, self.marked.zones.contains(zone)),
                        None => theme.muted("    none").into(),
                    },
                    row.servers.to_string().into(),
                    amounts(u64::from(row.spare.cores) * 1000, row.spare.memory.0).into(),
                    or_dash(
                        row.unrequested
                            .map(|free| amounts(free.millicores, free.memory.0)),
                    )
                    .into(),
                ])
            });
    }

    fn view_servers(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let columns = [
            Column::text("    NAME", ctx.status.name_width + 4),
            Column::text("POOL", 6).grow(16),
            Column::text("ROLE", 7),
            Column::text("ZONE", 5).grow(12).from(1),
        ];

        self.servers.focused = self.focus == Focus::Servers;
        let block = panel(theme, "Servers");
        self.servers
            .render(theme, block, &columns, area, buf, |name, _| {
                let row = ctx.status.server(name)?;
                let is_marked = self.marked.servers.contains(name)
                    || row.zone.iter().any(|zone| self.marked.zones.contains(zone));
                Some(vec![
                    checkbox(ctx, name.as_str(), is_marked),
                    match &row.pool {
                        Some(pool) => pool.to_string().into(),
                        None => theme
                            .muted(if row.is_spare() { "spare" } else { "-" })
                            .into(),
                    },
                    row.role
                        .map_or_else(String::new, |role| role.to_string())
                        .into(),
                    or_dash(row.zone.as_ref()).into(),
                ])
            });
    }

    /// Returns a summary of the prediction, the details of each pool in it, and what each pool
    /// survives.
    fn sections(&self, ctx: &Context, width: u16) -> Vec<Section> {
        let theme = ctx.theme();
        let mut text = Paragraphs::new(theme, width.saturating_sub(PANEL_MARGIN));

        let (failure, result) = match &self.result {
            Some((failure, Ok(result))) if *failure != Failure::default() => (failure, result),
            other => {
                match other {
                    Some((_, Err(error))) => text.error(Health::Down, error),
                    Some(_) => text.plain("Select a zone or a server."),
                    None => text.plain("Simulating…"),
                }
                return vec![text.section("What if")];
            }
        };

        for pool in &result.pools {
            text.finding(pool.health(), &pool.title());
        }
        for (health, finding) in result.findings() {
            text.finding(health, &finding);
        }
        if ctx.settings.scoped {
            text.finding(Health::Degraded, &format::sentence(SCOPE_WARNING));
        }
        let servers = format::count(result.failed.len(), "server");
        let mut sections = vec![text.section(format!("If {} ({servers})", failure.describe()))];

        for pool in &result.pools {
            for (health, finding) in pool.findings() {
                text.finding(health, &finding);
            }
            workload_table(theme, &pool.workloads(), &mut text);
            sections.push(text.section(pool.pool.to_string()));
        }

        for row in &ctx.status.pools {
            text.field(row.name.as_str(), &row.describe_resilience());
        }
        sections.push(text.section("Each pool's API survives"));
        sections
    }
}

/// Formats CPU and memory as `94c 915G`. A slash would read as used and total.
fn amounts(millicores: u64, bytes: u64) -> String {
    let cores = gauge::amount(Resource::Cpu, millicores);
    format!("{cores}c {}G", gauge::amount(Resource::Memory, bytes))
}

fn checkbox(ctx: &Context, name: &str, is_marked: bool) -> Line<'static> {
    if is_marked {
        Span::styled(format!("[x] {name}"), ctx.theme().health(Health::Down)).into()
    } else {
        format!("[ ] {name}").into()
    }
}

fn toggle<T: Clone + PartialEq>(marked: &mut Vec<T>, row: Option<&T>) {
    match marked.iter().position(|other| Some(other) == row) {
        Some(index) => drop(marked.remove(index)),
        None => marked.extend(row.cloned()),
    }
}

impl Screen for WhatIfPage {
    fn title(&self) -> String {
        "What if".to_owned()
    }

    fn hints(&self, _: &Context) -> Vec<KeyHint> {
        let mut hints = vec![(Command::Mark, "select")];
        match self.focus {
            Focus::Zones => hints.push((Command::Next, "servers")),
            Focus::Servers if self.has_zones() => hints.push((Command::Next, "zones")),
            Focus::Servers => (),
        }
        if self.scroll.can_scroll() {
            hints.push((Command::PageDown, "scroll the result"));
        }
        hints.push((Command::Filter, "filter"));
        hints
    }

    fn filter(&mut self) -> Option<&mut Filter> {
        Some(&mut self.filter)
    }

    fn refresh(&mut self, ctx: &mut Context) {
        let status = &ctx.status;
        self.capacity = ZoneCapacity::of(status, status.servers.iter());
        self.zones
            .set_rows(self.capacity.iter().map(|row| row.zone.clone()));

        // Marked servers stay listed, so that the result never depends on hidden ones.
        let rows = status.servers.iter().filter(|row| {
            servers::matches(ctx, &self.filter, row) || self.marked.servers.contains(&row.name)
        });
        self.servers.set_rows(rows.map(|row| row.name.clone()));

        if self.filter.editing || self.focus == Focus::Zones && !self.has_zones() {
            self.focus = Focus::Servers;
        }
        self.predict(ctx);
    }

    fn on_command(&mut self, ctx: &mut Context, command: Command) -> bool {
        match (command, self.focus) {
            (Command::Next | Command::Previous, Focus::Zones) => self.focus = Focus::Servers,
            (Command::Next | Command::Previous, _) if self.has_zones() => self.focus = Focus::Zones,
            (Command::Mark | Command::Open, Focus::Zones) => {
                toggle(
                    &mut self.marked.zones,
                    self.zones.selected().and_then(Option::as_ref),
                );
            }
            (Command::Mark | Command::Open, Focus::Servers) => {
                toggle(&mut self.marked.servers, self.servers.selected());
            }
            // The page keys scroll the result, so they must not reach the tables.
            (Command::PageUp | Command::PageDown, _) => {
                return self.scroll.on_command(command);
            }
            (_, Focus::Zones) if self.zones.on_command(command) => (),
            (_, Focus::Servers) if self.servers.on_command(command) => (),
            _ => return false,
        }

        self.predict(ctx);
        true
    }

    fn on_result(&mut self, ctx: &mut Context, msg: &Msg) {
        if let Some(result) = self.planning.receive(ctx, msg) {
            ctx.urgent |= self
                .result
                .as_ref()
                .is_none_or(|(failure, _)| *failure != self.shown);
            self.result = Some((self.shown.clone(), result));
        }
    }

    fn on_click(&mut self, ctx: &mut Context, position: Position) -> Option<Command> {
        let (focus, was_selected) = match self.zones.click(position) {
            Some(was_selected) => (Focus::Zones, was_selected),
            None => (Focus::Servers, self.servers.click(position)?),
        };
        self.focus = focus;
        self.predict(ctx);
        was_selected.then_some(Command::Mark)
    }

    fn view(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let (zones, servers) = if area.width >= WIDE {
            let layout = Layout::horizontal([Constraint::Length(56), Constraint::Fill(1)]);
            let [mut left, right] = area.layout(&layout);
            area = right;
            let height = self.zones.height().min(left.height / 2);
            (take_top(&mut left, height), left)
        } else {
            let height = (area.height / 3).max(6);
            let [zones, servers] = crate::widgets::columns(take_top(&mut area, height));
            (zones, servers)
        };

        self.view_zones(ctx, zones, buf);
        self.view_servers(ctx, servers, buf);
        let sections = self.sections(ctx, area.width);
        self.scroll.render(ctx.theme(), sections, area, buf);
    }
}
