//! Draws the picker: the fields at the top, and the servers or add-ons beside the effect.

use pooldeck_model::{Capacity, ServerName, usage::Resource};
use pooldeck_status::{Health, ServerRow, format, server_query::ServerSort};
use ratatui::{
    buffer::Buffer,
    layout::{Constraint, Layout, Rect},
    style::Style,
    text::{Line, Span},
};

use super::{CapacityChange, Focus, GIB, Picker, spare_subnet};
use crate::{
    Theme,
    context::Context,
    screens::{
        TALL, or_dash, pool,
        servers::{self, SortColumns},
        usage::ChartDetail,
    },
    widgets::{
        caption, cells, choice::Choice, input::TextInput, panel, render_lines, render_panel,
        table::Column, take_bottom, take_top,
    },
};

/// Below this width, the fields have abbreviated labels.
const NARROW: u16 = 80;

pub(super) const SORT_COLUMNS: SortColumns = SortColumns(&[
    (ServerSort::Status, 5),
    (ServerSort::Cores, 1),
    (ServerSort::Memory, 2),
    (ServerSort::Gpus, 3),
    (ServerSort::Zone, 4),
    (ServerSort::CpuUsed, 6),
    (ServerSort::MemoryUsed, 7),
    (ServerSort::Name, 0),
]);

/// What the selection means for a listed server.
#[derive(Clone, Copy)]
enum Mark {
    PickedControlPlane,
    PlannedControlPlane,
    Removed,
    Added,
    /// A worker that stays in the pool.
    Kept,
    /// A server that stays outside the pool.
    Unused,
}

impl Picker {
    pub(super) fn render(&mut self, ctx: &Context, mut area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let is_tall = area.height >= TALL;
        let form_height = if self.pool.is_some() { 3 } else { 6 };
        self.render_target(ctx, take_top(&mut area, form_height), buf);

        if is_tall
            && let Some(name) = &self.pool
            && let Some(row) = ctx.status.pool(name)
        {
            pool::charts(row, ChartDetail::Compact).render(ctx, take_bottom(&mut area, 12), buf);
        }

        let effect_width = (area.width * 2 / 5).max(if area.width < 76 { 30 } else { 36 });
        let [left, right] = area.layout(&Layout::horizontal([
            Constraint::Fill(1),
            Constraint::Length(effect_width),
        ]));
        if self.focus == Focus::Addons {
            self.addons.render(theme, left, buf);
        } else {
            self.render_servers(ctx, left, buf);
        }

        self.render_effect(ctx, right, buf);
    }

    /// Returns a field's label, marked if the field is invalid, and its input.
    fn labelled(
        &self,
        theme: &Theme,
        focus: Focus,
        label: &str,
        input: impl Fn(bool) -> Line<'static>,
    ) -> Vec<Span<'static>> {
        let focused = self.focus == focus && !self.filter.editing;
        let is_invalid = self.errors.iter().any(|invalid| invalid.field == focus);
        let style = if is_invalid {
            theme.down
        } else if focused {
            theme.accent
        } else {
            Style::new()
        };

        let mut spans = vec![Span::styled(format!("{label} "), style)];
        spans.extend(input(focused));
        spans.push("  ".into());
        spans
    }

    fn text_field(
        &self,
        theme: &Theme,
        focus: Focus,
        label: &str,
        input: &TextInput,
        width: usize,
        placeholder: &str,
    ) -> Vec<Span<'static>> {
        self.labelled(theme, focus, label, |focused| {
            input.line(theme, width, focused, placeholder)
        })
    }

    fn choice_field(
        &self,
        theme: &Theme,
        focus: Focus,
        label: &str,
        value: &str,
    ) -> Vec<Span<'static>> {
        self.labelled(theme, focus, label, |focused| {
            Choice::one([value]).line(theme, focused, "none")
        })
    }

    /// Draws the fields: only the sizes for a resize, and all of them for a new pool.
    fn render_target(&self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let CapacityChange { before, after } = self.capacity(&ctx.status);
        let size = self.size_fields(ctx, after, area.width);
        let lines = if self.pool.is_some() {
            let now = theme.muted(format!("now {}", servers::size(before)));
            vec![[size, vec![now]].concat()]
        } else {
            let name = self.text_field(theme, Focus::Name, "Name", &self.name, 16, "");
            vec![
                [name, size].concat(),
                self.cluster_fields(theme, area.width),
                self.choice_field(theme, Focus::Addons, "Add-ons", &self.addons.summary()),
                self.scheduling_fields(theme, area.width),
            ]
        };

        let mut title = Line::from("Target");
        title.extend(pool::env_tag(ctx, self.pool.as_ref()));
        let help = match self.focus {
            Focus::Cores if self.pool.is_some() => {
                Some("Type a total, or a change such as +32 or -16.".to_owned())
            }
            Focus::Memory if self.pool.is_some() => {
                Some("Type a total such as 1TiB, or a change such as +100.".to_owned())
            }
            Focus::Endpoint => spare_subnet(&ctx.status)
                .map(|subnet| format!("{subnet} A VIP is an unused address there.")),
            _ => None,
        };

        let block =
            panel(theme, title).title_bottom(caption(theme.muted(help.unwrap_or_default())));
        let inner = render_panel(block, area, buf);
        render_lines(lines.into_iter().map(Line::from), inner, buf);
    }

    /// Returns the size fields. A blank one shows `selected`, the size of the current selection.
    fn size_fields(
        &self,
        ctx: &Context,
        selected: Capacity,
        panel_width: u16,
    ) -> Vec<Span<'static>> {
        let theme = ctx.theme();
        let (cores, memory) = match selected.cores {
            0 => (String::new(), String::new()),
            cores => (cores.to_string(), format::amount(selected.memory.0, GIB)),
        };
        let label = if panel_width < NARROW {
            "GiB"
        } else {
            "Memory GiB"
        };

        // A field grows with its text, because scrolling would hide the sign.
        let field = |focus, label, input: &TextInput, min_width: usize, placeholder: &str| {
            let width = min_width.max(input.value().chars().count() + 1);
            self.text_field(theme, focus, label, input, width, placeholder)
        };

        let mut fields = field(Focus::Cores, "Cores", &self.cores, 5, &cores);
        fields.extend(field(Focus::Memory, label, &self.memory, 5, &memory));
        if ctx.status.has_gpus() {
            let gpus = selected.gpus.to_string();
            fields.extend(field(Focus::Gpus, "GPUs", &self.gpus, 3, &gpus));
        }
        fields
    }

    fn cluster_fields(&self, theme: &Theme, panel_width: u16) -> Vec<Span<'static>> {
        let (label, width) = if panel_width < NARROW {
            ("CPs", 16)
        } else {
            ("Control planes", 21)
        };

        [
            self.choice_field(
                theme,
                Focus::ControlPlanes,
                label,
                &self.control_plane_count.to_string(),
            ),
            self.text_field(
                theme,
                Focus::Endpoint,
                "Endpoint",
                &self.endpoint,
                width,
                "VIP or HOST:PORT",
            ),
            self.choice_field(theme, Focus::Cni, "CNI", &self.cni.to_string()),
        ]
        .concat()
    }

    fn scheduling_fields(&self, theme: &Theme, panel_width: u16) -> Vec<Span<'static>> {
        let width = usize::from(panel_width).saturating_sub(17).min(100);
        let answer = if self.schedule_on_control_planes {
            "yes"
        } else {
            "no"
        };
        let label = if panel_width < NARROW {
            "Pods on CPs"
        } else {
            "Pods on control planes"
        };

        [
            self.text_field(
                theme,
                Focus::Selector,
                "Selector",
                &self.selector,
                width.saturating_sub(label.len() + 11),
                "KEY=VALUE,...",
            ),
            self.choice_field(theme, Focus::RunsWorkloads, label, answer),
        ]
        .concat()
    }

    /// Returns a warning if the filter hides selected servers, or else a note on the one under the
    /// cursor.
    fn servers_footer(&self, ctx: &Context, panel_width: u16) -> Span<'static> {
        if let Some(error) = servers::filter_error(ctx, &self.filter, panel_width) {
            return error;
        }

        let theme = ctx.theme();
        let hidden = self
            .changes
            .iter()
            .chain(&self.control_planes)
            .filter(|name| !self.is_listed(name))
            .count();
        if hidden > 0 {
            return Span::styled(
                format!("{hidden} selected but hidden by the filter"),
                theme.degraded,
            );
        }

        if self.focus == Focus::Servers
            && let Some(name) = self.table.selected()
            && let Some(row) = ctx.status.server(name)
        {
            let note = servers::note(ctx, row);
            return theme.muted(format::cut(&note, usize::from(panel_width) - 4));
        }
        theme.muted("")
    }

    fn render_servers(&mut self, ctx: &Context, area: Rect, buf: &mut Buffer) {
        let theme = ctx.theme();
        let status = &ctx.status;
        let zone_width = status.zone_width;
        let mut columns = [
            Column::text("    NAME", status.name_width + 4),
            Column::number("CPU", 3),
            Column::number("GiB", 4).from(1),
            Column::number("GPU", 3).only_if(status.has_gpus()),
            Column::text("ZONE", cells(zone_width).clamp(4, 8)).only_if(zone_width > 0),
            Column::text("STATUS", 9).grow(15),
            Column::text(" CPU USED", 12).grow(20).from(64),
            Column::text(" MEMORY", 12).grow(20).from(80),
        ];
        SORT_COLUMNS.mark(self.sort, &mut columns);

        self.table.focused = self.focus == Focus::Servers;
        let block =
            panel(theme, "Servers").title_bottom(caption(self.servers_footer(ctx, area.width)));
        let automatic: Vec<ServerName> = self
            .planned_control_planes()
            .map(|member| member.server.clone())
            .collect();

        self.table
            .render(theme, block, &columns, area, buf, |name, widths| {
                let mark = if self.control_planes.contains(name) {
                    Mark::PickedControlPlane
                } else if automatic.contains(name) {
                    Mark::PlannedControlPlane
                } else {
                    match (self.workers.contains(name), self.changes.contains(name)) {
                        (true, true) => Mark::Removed,
                        (true, false) => Mark::Kept,
                        (false, true) => Mark::Added,
                        (false, false) => Mark::Unused,
                    }
                };
                Some(server_cells(ctx, status.server(name)?, mark, widths))
            });
    }
}

/// Returns the cells of a server's row, dimmed if the server cannot be picked.
fn server_cells(ctx: &Context, row: &ServerRow, mark: Mark, widths: &[u16]) -> Vec<Line<'static>> {
    let theme = ctx.theme();
    let (checkbox, label) = match mark {
        Mark::PickedControlPlane => ("[C]", Span::styled("+ control", theme.changing)),
        Mark::PlannedControlPlane => ("(C)", Span::styled("control", theme.changing)),
        Mark::Removed => ("[ ]", Span::styled("- remove", theme.down)),
        Mark::Added => ("[x]", Span::styled("+ add", theme.ok)),
        Mark::Kept if row.health == Health::Ok => {
            let node = ctx.status.node(row, ctx.now);
            let pods = node.map(|node| format::count(node.pods as usize, "pod"));
            ("[x]", or_dash(pods).into())
        }
        Mark::Kept => ("[x]", servers::badge(ctx, row)),
        Mark::Unused if row.is_spare() => ("[ ]", theme.muted(row.state_label())),
        Mark::Unused => ("   ", theme.muted(row.condition.label())),
    };

    let [cores, memory, gpus] = servers::size_cells(row);
    let line = [
        format!("{checkbox} {}", row.name).into(),
        cores,
        memory,
        gpus,
        or_dash(row.zone.as_ref()).into(),
        label.into(),
        servers::usage(ctx, row, Resource::Cpu, widths[6]),
        servers::usage(ctx, row, Resource::Memory, widths[7]),
    ];

    let style = if row.pool.is_some() || row.is_spare() {
        Style::new()
    } else {
        theme.dim
    };
    line.map(|cell| cell.style(style)).into()
}
