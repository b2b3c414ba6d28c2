//! Home screen: pools, spare capacity, alerts and runs.

use ratatui::{
    Frame,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::{
    Appearance, home_lists, onboarding,
    table::{Cells, Column, TableView, position, row},
};
use crate::{
    status::{MAX_NAMED, PoolRow, ResourceTotals, Total, format},
    tui::{
        list::window,
        model::{HomeSection, Model},
        trend::Trend,
    },
};

const COLUMNS: [Column; 16] = [
    Column::name("POOL", 8, 0).growing(24),
    Column::name("ENV", 4, 4),
    Column::text("STATE", 12, 0),
    Column::number("CTRL", 4, 5),
    Column::number("WORK", 5, 1),
    Column::number("used", 4, 2),
    Column::number("req", 4, 6),
    Column::number("max", 4, 7),
    Column::number("hw", 4, 1),
    // Dropped before the sparkline, which is more informative.
    Column::text("█used▓req░max", 14, 10),
    Column::text("5 minutes", 10, 9),
    Column::number("used", 4, 2),
    Column::number("req", 5, 6),
    Column::number("max", 5, 7),
    Column::number("hw", 5, 1),
    Column::text("█used▓req░max", 14, 8),
];

pub fn draw(model: &Model, frame: &mut Frame, area: Rect) {
    if model.status.servers.is_empty() {
        onboarding::no_inventory(model, frame, area);
        return;
    }
    let intro = if model.status.pools.is_empty() {
        onboarding::no_pool(model, area)
    } else {
        Vec::new()
    };
    let taken = u16::try_from(intro.len()).unwrap_or(area.height);
    let space = home_lists::share(model, area.height.saturating_sub(taken));
    let look = model.appearance;
    let names = model.pool_names();
    let selected = model.home.pools.row(&names);
    let first = window(selected, space.pools, names.len());
    let pools = model.status.pools.iter().skip(first).take(space.pools);
    let mut rows: Vec<Cells> = pools.clone().map(|pool| cells(model, pool)).collect();
    rows.push(spare(model));
    let table = TableView::fit_numbers(&COLUMNS, &rows, area.width, 1);
    let mut y = 0;
    let mut put = |frame: &mut Frame, line: &Line<'_>, cursor: Option<Style>| {
        row(frame.buffer_mut(), area, y, line, cursor);
        y += 1;
    };
    let groups = [("CPUs", 5..11), ("memory GiB", 11..16)];
    put(frame, &table.gather(&groups, look), None);
    put(frame, &table.heading(look), None);
    for (pool, cells) in pools.zip(&mut rows) {
        let here = model.home.section == HomeSection::Pools
            && model.home.pools.selected() == Some(&pool.name);
        let line = table.line(std::mem::take(cells));
        put(frame, &line, here.then(|| look.cursor()));
    }
    for line in rows
        .pop()
        .map(|spare| table.line(spare))
        .into_iter()
        .chain(not_usable(model, area.width))
        .chain(maintenance(model, area.width))
    {
        put(frame, &line, None);
    }
    if space.legend {
        let legend = "used: now   req: requested   max: allocatable   hw: capacity   ! tight";
        put(frame, &Line::styled(legend, look.dim()), None);
    }
    // Use the empty space to the left of the group headings.
    let shown = position(first, space.pools, names.len());
    frame
        .buffer_mut()
        .set_string(area.x, area.y, shown, look.dim());
    let rest = Rect {
        y: area.y + y,
        height: area.height.saturating_sub(y),
        ..area
    };
    super::lines(model, &intro, 0, frame, rest);
    home_lists::draw(model, &space, frame, below(rest, taken));
}

const fn below(area: Rect, rows: u16) -> Rect {
    Rect {
        y: area.y + rows,
        height: area.height.saturating_sub(rows),
        ..area
    }
}

fn cells(model: &Model, pool: &PoolRow) -> Cells {
    let look = model.appearance;
    // Bars change with every update and duplicate the numbers, so slow links omit them.
    let bar = |used, totals: &ResourceTotals| {
        if model.slow {
            String::new()
        } else {
            bar(used, totals)
        }
    };
    let plain = Style::new();
    let of = |up: Option<usize>, all: usize| {
        let up = up.map_or_else(|| "-".to_owned(), |up| up.to_string());
        format!("{up}/{all}")
    };
    let mut cells = vec![
        (pool.name.to_string(), look.bold()),
        (pool.env.clone().unwrap_or_default(), look.warn()),
        (
            format!("{} {}", pool.health.symbol(), pool.state),
            look.health(pool.health),
        ),
        (of(pool.control_planes_ready, pool.control_planes), plain),
        (of(pool.workers_ready, pool.workers), plain),
    ];
    let used = pool.usage.cpu.map(Total::used);
    let ResourceTotals {
        requested: req,
        allocatable: max,
        capacity: hw,
    } = pool.cpus;
    let last = if pool.api_unreachable {
        look.dim()
    } else {
        plain
    };
    let figures = [(used, plain), (req, last), (max, last), (hw, plain)];
    cells.extend(figures.map(|(figure, style)| (format::cpus(figure), style)));
    cells.push((bar(used, &pool.cpus), look.dim()));
    let trend = model.trends.get(&pool.name);
    let trend = trend.filter(|_| !model.slow);
    let trend = trend.map(Trend::cells).unwrap_or_default();
    cells.push((trend, look.dim()));
    let used = pool.usage.memory.map(Total::used);
    let ResourceTotals {
        requested: req,
        allocatable: max,
        capacity: hw,
    } = pool.memory;
    // Same thresholds as the wall. Usage above requests is normal: the system uses memory, and many
    // pods set no requests.
    cells.push(filled(look, used, max, 85, 95));
    cells.push(if pool.api_unreachable {
        (format::gib(req), last)
    } else {
        filled(look, req, max, 90, 100)
    });
    cells.extend([(max, last), (hw, plain)].map(|(figure, style)| (format::gib(figure), style)));
    cells.push((bar(used, &pool.memory), look.dim()));
    cells
}

/// Formats memory with a warning from `high` percent of `whole` and an alarm from `full` percent.
fn filled(
    look: Appearance,
    part: Option<Total>,
    whole: Option<Total>,
    high: u64,
    full: u64,
) -> (String, Style) {
    let amount = format::gib(part);
    let of = |(part, whole): (Total, Total)| (part.value * 100).checked_div(whole.value);
    match part.zip(whole).and_then(of) {
        Some(percent) if percent >= full => (format!("{amount}!"), look.alarm()),
        Some(percent) if percent >= high => (format!("{amount}!"), look.warn()),
        _ => (amount, Style::new()),
    }
}

/// Renders used, requested and allocatable as fractions of capacity.
fn bar(used: Option<Total>, totals: &ResourceTotals) -> String {
    const CELLS: u64 = 14;
    let Some(hw) = totals.capacity.filter(|hw| hw.value > 0) else {
        return String::new();
    };
    let cells = |figure: Option<Total>| {
        figure.map_or(0, |it| (it.value * CELLS).div_ceil(hw.value).min(CELLS))
    };
    let used = cells(used);
    let req = cells(totals.requested).saturating_sub(used);
    let max = cells(totals.allocatable).saturating_sub(used + req);
    let part = |symbol: &str, n: u64| symbol.repeat(usize::try_from(n).unwrap_or(0));
    format!("{}{}{}", part("█", used), part("▓", req), part("░", max))
}

fn spare(model: &Model) -> Cells {
    let (count, hw) = model.status.spare;
    let mut cells: Cells = vec![(String::new(), Style::new()); COLUMNS.len()];
    cells[0] = ("spare".to_owned(), model.appearance.dim());
    cells[2].0 = format::count(count, "server");
    for at in [5, 6, 7, 8, 11, 12, 13, 14] {
        "-".clone_into(&mut cells[at].0);
    }
    // Servers in an unknown state may be spare, so do not report zero capacity.
    if count > 0 || model.status.unknown_count() == 0 {
        cells[8].0 = hw.cores.to_string();
        cells[14].0 = format::amount(hw.memory.0, 1 << 30);
    }
    cells
}

fn not_usable(model: &Model, width: u16) -> Option<Line<'static>> {
    let (named, all) = &model.status.unusable;
    named_servers(model, "not usable", named, *all, width)
}

/// Lists servers in maintenance, which pool health does not reflect.
fn maintenance(model: &Model, width: u16) -> Option<Line<'static>> {
    let all = &model.status.in_maintenance;
    let entries = all.iter().take(MAX_NAMED).filter_map(|name| {
        let row = model.status.server(name)?;
        let until = row.maintenance.as_ref()?.note.until;
        let until = format::moment(until, model.now, &model.zone);
        let of = row.pool.as_ref().map(|pool| format!(" of {pool}"));
        Some(format!("{name}{} until {until}", of.unwrap_or_default()))
    });
    let entries: Vec<String> = entries.collect();
    named_servers(model, "maintenance", &entries, all.len(), width)
}

fn named_servers(
    model: &Model,
    label: &str,
    entries: &[String],
    all: usize,
    width: u16,
) -> Option<Line<'static>> {
    let label = format!("{label:<13}");
    let space = usize::from(width).saturating_sub(label.len());
    (!entries.is_empty()).then(|| {
        Line::from(vec![
            Span::styled(label, model.appearance.dim()),
            Span::raw(format::listed(entries, all, space)),
        ])
    })
}
