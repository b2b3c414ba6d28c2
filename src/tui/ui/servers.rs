//! Server list screen.

use ratatui::{
    Frame,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::{
    Appearance, server_groups,
    table::{Cells, Column, TableView, row},
};
use crate::{
    model::ServerName,
    status::{Health, ServerRow, format},
    tui::{
        keymap::UiCommand,
        model::{GroupBy, Model, SortBy},
    },
};

fn columns(longest: u16) -> [Column; 11] {
    [
        Column::name(" SERVER", longest + 1, 0),
        Column::name("POOL", 7, 1).growing(14),
        Column::text("ROLE", 7, 4),
        Column::text("STATE", 15, 0).growing(34),
        Column::number("CPUs", 4, 1),
        Column::number("LOAD", 5, 6),
        Column::number("GiB", 4, 1),
        Column::number("USED", 4, 7),
        Column::text("ZONE", 4, 5).growing(10),
        Column::text("OS", 8, 8).growing(12),
        Column::number("AGE", 3, 2),
    ]
}

pub fn draw(model: &Model, frame: &mut Frame, area: Rect) {
    let look = model.appearance;
    let columns = columns(model.status.name_width);
    let table = TableView::fit(&columns, area.width, 1);
    let strip = strip(model, area.width.into());
    let height = usize::from(area.height).saturating_sub(1 + strip.len());
    row(frame.buffer_mut(), area, 0, &table.heading(look), None);
    let shown = &model.servers.shown;
    let selected = model.servers.list.selected();
    let lines = server_groups::lines(&model.servers, height);
    let position = lines.position(shown.len());
    for (y, line) in (1..).zip(lines) {
        let at = match line {
            server_groups::GroupedRow::Head(words) => {
                let head = Line::styled(words, look.bold());
                row(frame.buffer_mut(), area, y, &head, None);
                continue;
            }
            server_groups::GroupedRow::Server(at) => at,
        };
        let name = &shown[at];
        let Some(server) = model.status.server(name) else {
            continue;
        };
        let marked = model.servers.marks.contains(name);
        let line = table.line(cells(model, server, marked));
        let here = selected == Some(name);
        row(
            frame.buffer_mut(),
            area,
            y,
            &line,
            here.then(|| look.cursor()),
        );
    }
    if shown.is_empty() {
        let none = Line::styled("no matching servers; Esc shows all", look.dim());
        row(frame.buffer_mut(), area, 1, &none, None);
    }
    let top = area
        .height
        .saturating_sub(u16::try_from(strip.len()).unwrap_or(0));
    for (y, line) in (top..).zip(&strip) {
        row(frame.buffer_mut(), area, y, line, None);
    }
    super::note(model, &position, area.height.saturating_sub(1), frame, area);
}

fn cells(model: &Model, server: &ServerRow, marked: bool) -> Cells {
    let look = model.appearance;
    let secondary = if server.health == Health::Disabled {
        look.dim()
    } else {
        Style::new()
    };
    let mark = if marked { "*" } else { " " };
    let unknown = || "-".to_owned();
    let capacity = server.capacity;
    let [load, used, age] = usage_cells(model, server, secondary);
    vec![
        (
            format!("{mark}{}", server.name),
            if marked { look.bold() } else { secondary },
        ),
        (
            // Unavailable servers are not spare; the state column gives the reason.
            match &server.pool {
                Some(pool) => pool.to_string(),
                None if server.is_spare() => "spare".to_owned(),
                None => String::new(),
            },
            secondary,
        ),
        (
            server.role.map(|role| role.to_string()).unwrap_or_default(),
            secondary,
        ),
        (state(model, server), look.health(server.health)),
        (
            capacity.map_or_else(unknown, |it| it.cores.to_string()),
            secondary,
        ),
        load,
        (
            capacity.map_or_else(unknown, |it| format::amount(it.memory.0, 1 << 30)),
            secondary,
        ),
        used,
        (server.zone.clone().unwrap_or_default(), secondary),
        (server.os.clone(), secondary),
        age,
    ]
}

/// Returns the LOAD, USED and AGE cells. Values are dimmed after two missed probes and shown as `-`
/// once expired.
pub fn usage_cells(model: &Model, server: &ServerRow, fresh: Style) -> [(String, Style); 3] {
    let two_intervals = model
        .status
        .snapshot
        .fleet
        .probe_interval(server.active_run().is_some())
        * 2;
    let old = format::age_if_stale(server.last_seen, model.now, two_intervals);
    let dim = model.appearance.dim();
    let style = if old.is_empty() { fresh } else { dim };
    let unknown = || "-".to_owned();
    let load = server.usage.cpu.map(|it| format::amount(it.used, 1000));
    let used = server
        .usage
        .memory
        .map(|used| format::amount(used.used, 1 << 30));
    [
        (load.unwrap_or_else(unknown), style),
        (used.unwrap_or_else(unknown), style),
        (old, dim),
    ]
}

pub fn state(model: &Model, server: &ServerRow) -> String {
    let since = server
        .since
        .filter(|_| server.health != Health::Disabled)
        .map(|since| format!(" {}", format::age(model.now.duration_since(since))))
        .unwrap_or_default();
    let until = server
        .maintenance
        .as_ref()
        .filter(|_| server.health == Health::Maintenance)
        .map(|it| format::moment(it.note.until, model.now, &model.zone))
        .map(|until| format!(" until {until}"));
    let how = until.unwrap_or(since);
    format!("{} {}{how}", server.health.symbol(), server.condition)
}

/// Maximum lines of marked server names.
const NAMED: usize = 3;

/// Renders marks, hidden marks and the sort order below the list.
fn strip(model: &Model, width: usize) -> Vec<Line<'static>> {
    let (look, servers) = (model.appearance, &model.servers);
    let mut lines = Vec::new();
    let hidden = model.hidden_marks();
    if !servers.marks.is_empty() {
        let hw = model.status.capacity(&servers.marks);
        let names: Vec<&str> = servers.marks.iter().map(ServerName::as_str).collect();
        let head = format!("marked {}: ", names.len());
        let space = width.saturating_sub(head.len());
        for (n, message) in format::names(&names, space, NAMED).into_iter().enumerate() {
            let front = if n == 0 { head.as_str() } else { "" };
            let front = format!("{front:wide$}", wide = head.len());
            let front = Span::styled(front, look.bold());
            lines.push(Line::from(vec![front, Span::raw(message)]));
        }
        let gib = format::amount(hw.memory.0, 1 << 30);
        let sum = format!("   {}, {gib} GiB in all", hw.cpus());
        let sum = Span::styled(sum, look.dim());
        // Append the total to the last line if it fits.
        match lines.last_mut() {
            Some(last) if last.width() + sum.width() <= width => last.push_span(sum),
            _ => lines.push(Line::from(sum)),
        }
    }
    if !hidden.is_empty() {
        let names: Vec<&str> = hidden.iter().take(6).map(|name| name.as_str()).collect();
        lines.push(Line::from(vec![
            Span::styled(
                format!(
                    "{} hidden by the filter: ",
                    format::count(hidden.len(), "mark")
                ),
                look.warn(),
            ),
            Span::raw(format!(
                "{}   {} show, {} clear them",
                names.join(" "),
                model.keys.word(UiCommand::ShowHidden),
                model.keys.word(UiCommand::ClearHidden)
            )),
        ]));
    }
    lines.push(order(look, model));
    lines
}

fn order(look: Appearance, model: &Model) -> Line<'static> {
    let by = match model.servers.sort {
        SortBy::Name => "name",
        SortBy::State => "state, worst first",
        SortBy::Cpus => "CPUs",
        SortBy::Memory => "memory",
        SortBy::Load => "load",
    };
    let group = match model.servers.group {
        GroupBy::Pool => "by pool, ",
        GroupBy::Zone => "by zone, ",
        GroupBy::None => "",
    };
    let reversed = if model.servers.reversed {
        ", reversed"
    } else {
        ""
    };
    let (shown, all) = (model.servers.shown.len(), model.status.servers.len());
    let filter = match &*model.servers.filter {
        "" => String::new(),
        text => format!("   {shown} of {all} (filter: {})", format::cut(text, 20)),
    };
    let held = if model.servers.held {
        format!(
            "   order frozen, {} unfreezes",
            model.keys.word(UiCommand::Hold)
        )
    } else if model.servers.resort_due {
        "   order frozen while marks exist".to_owned()
    } else {
        String::new()
    };
    let message = format!("{group}by {by}{reversed}{filter}{held}");
    Line::styled(message, look.dim())
}
