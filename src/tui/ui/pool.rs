//! Pool detail screen.

use std::collections::BTreeSet;

use ratatui::{
    Frame,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::{
    backups, pool_events, servers,
    table::{Cells, Column, TableView, position, row},
    zones,
};
use crate::{
    model::{ClusterStatus, Pool, PoolName, Role, ServerName},
    status::{Health, PoolRow, ResourceTotals, ServerRow, certificate_expiries, format, is_recent},
    tui::{
        list::{List, window},
        model::Model,
    },
};

/// Minimum height for showing the backup and CIDR rows.
const COMPACT_HEIGHT: u16 = 18;

fn columns(longest: u16) -> [Column; 11] {
    [
        Column::name("SERVER", longest, 0),
        Column::text("ROLE", 7, 2),
        Column::text("STATE", 15, 0).growing(34),
        Column::number("CPUs", 4, 1),
        Column::number("LOAD", 5, 5),
        Column::number("GiB", 4, 1),
        Column::number("USED", 4, 6),
        Column::number("PODS", 4, 3),
        Column::text("KUBELET", 9, 4),
        Column::text("ZONE", 4, 7).growing(10),
        Column::number("AGE", 3, 4),
    ]
}

pub fn draw(
    model: &Model,
    name: &PoolName,
    members: &List<ServerName>,
    frame: &mut Frame,
    area: Rect,
) {
    let pool = model.status.snapshot.fleet.pools.get(name);
    let (Some(pool), Some(found)) = (pool, model.status.pool(name)) else {
        let gone = Line::raw(format!("Pool {name} no longer exists."));
        row(frame.buffer_mut(), area, 0, &gone, None);
        return;
    };
    let head = head(model, pool, found, area.height < COMPACT_HEIGHT);
    for (y, line) in (0..area.height).zip(&head) {
        row(frame.buffer_mut(), area, y, line, None);
    }
    let used = u16::try_from(head.len() + 1).unwrap_or(area.height);
    let rest = Rect {
        y: area.y + used.min(area.height),
        height: area.height.saturating_sub(used),
        ..area
    };
    // Reserve up to half the remaining height for members and give the rest to events.
    let wanted = u16::try_from(pool.members.len() + 1).unwrap_or(rest.height);
    let members_need = wanted.min((rest.height / 2).max(5)).min(rest.height);
    let below = pool_events::news(model, pool, rest.height - members_need, area.width);
    let below_height = u16::try_from(below.len()).unwrap_or(0);
    let of_list = Rect {
        height: rest.height.saturating_sub(below_height),
        ..rest
    };
    list(model, found, members, frame, of_list);
    for (y, line) in (of_list.height..).zip(&below) {
        row(frame.buffer_mut(), rest, y, line, None);
    }
}

fn list(model: &Model, pool: &PoolRow, members: &List<ServerName>, frame: &mut Frame, area: Rect) {
    let names = model.members(&pool.name);
    let cluster = model.status.snapshot.observed.pools.get(&pool.name);
    let height = usize::from(area.height).saturating_sub(1);
    let first = window(members.row(&names), height, names.len());
    let shown = names.iter().skip(first).take(height);
    let servers: Vec<&ServerRow> = shown.filter_map(|name| model.status.server(name)).collect();
    let cells: Vec<Cells> = servers
        .iter()
        .map(|it| member(model, it, cluster))
        .collect();
    let table = TableView::fit_numbers(&columns(model.status.name_width), &cells, area.width, 1);
    row(
        frame.buffer_mut(),
        area,
        0,
        &table.heading(model.appearance),
        None,
    );
    for (y, (server, cells)) in (1..).zip(servers.into_iter().zip(cells)) {
        let here = members.selected() == Some(&server.name);
        let cursor = here.then(|| model.appearance.cursor());
        row(frame.buffer_mut(), area, y, &table.line(cells), cursor);
    }
    // On the empty line above the heading.
    let above = Rect {
        y: area.y.saturating_sub(1),
        height: 1,
        ..area
    };
    let shown = position(first, height, names.len());
    super::note(model, &shown, 0, frame, above);
}

fn member(model: &Model, server: &ServerRow, cluster: Option<&ClusterStatus>) -> Cells {
    let look = model.appearance;
    let node = cluster.and_then(|cluster| cluster.nodes.get(server.name.as_str()));
    let unknown = || "-".to_owned();
    let number = |text: Option<String>| (text.unwrap_or_else(unknown), Style::new());
    let gib = |bytes: crate::model::Bytes| format::amount(bytes.0, 1 << 30);
    let [load, used, age] = servers::usage_cells(model, server, Style::new());
    let pods = node.filter(|_| cluster.is_some_and(|it| counts(model, it)));
    vec![
        (server.name.to_string(), Style::new()),
        number(server.role.map(|role| role.to_string())),
        (servers::state(model, server), look.health(server.health)),
        number(server.capacity.map(|it| it.cores.to_string())),
        load,
        number(server.capacity.map(|it| gib(it.memory))),
        used,
        (
            pods.map_or_else(unknown, |node| node.pods.to_string()),
            if cluster.is_some_and(|it| it.error.is_some()) {
                look.dim()
            } else {
                Style::new()
            },
        ),
        number(node.map(|node| node.version.clone())),
        (server.zone.clone().unwrap_or_default(), look.dim()),
        age,
    ]
}

/// Returns whether pod counts are recent enough to display.
fn counts(model: &Model, cluster: &ClusterStatus) -> bool {
    cluster.last_seen.is_some_and(|at| is_recent(at, model.now))
}

fn head(model: &Model, pool: &Pool, row: &PoolRow, small: bool) -> Vec<Line<'static>> {
    let look = model.appearance;
    let fact = |label: &str, value: String| {
        Line::from(vec![
            Span::styled(format!("{label:<10}"), look.dim()),
            Span::raw(value),
        ])
    };
    let mut first = vec![
        Span::styled(format!("{:<10}", pool.name.as_str()), look.bold()),
        Span::styled(
            format!("{} {}", row.health.symbol(), row.state),
            look.health(row.health),
        ),
    ];
    if let Some(env) = &row.env {
        first.push(Span::styled(format!("   {env}"), look.warn()));
    }
    let protected = if pool.protected {
        "   protected"
    } else {
        "   not protected"
    };
    first.push(Span::styled(protected, look.dim()));
    let (asked, up) = (pool.desired.constraints(), |up: Option<usize>| {
        up.map_or_else(|| "-".to_owned(), |up| up.to_string())
    });
    let any = || "any".to_owned();
    let mut lines = vec![
        Line::from(first),
        fact(
            "CPUs",
            format!(
                "{}   desired {}",
                totals(row.usage.cpu, &row.cpus, format::cpus),
                asked.0.map_or_else(any, |cores| cores.to_string())
            ),
        ),
        fact(
            "GiB",
            format!(
                "{}   desired {}",
                totals(row.usage.memory, &row.memory, format::gib),
                asked.1.map_or_else(any, |it| format::amount(it.0, 1 << 30))
            ),
        ),
        fact(
            "nodes",
            format!(
                "Ready: {} of {} control planes, {} of {} workers{}",
                up(row.control_planes_ready),
                row.control_planes,
                up(row.workers_ready),
                row.workers,
                zones(model, pool)
            ),
        ),
        fact("cluster", cluster(model, pool)),
        certificates(model, pool),
    ];
    if !small {
        lines.push(fact("backup", backups::words(model, &row.backup)));
        let ranges = format!("pods {}, services {}", pool.pod_cidr, pool.service_cidr);
        lines.push(fact("CIDRs", ranges));
    }
    if let Some(run) = model.status.open_run_of(&pool.name) {
        let (done, all) = run.step_counts();
        lines.push(fact(
            "run",
            format!(
                "{}: {}, {done} of {all} steps, by {}",
                run.id(),
                run.plan().summary.title,
                run.record.by
            ),
        ));
    }
    lines
}

/// Renders the earliest certificate expiry of each control plane, or `-` if unknown.
fn certificates(model: &Model, pool: &Pool) -> Line<'static> {
    let all = certificate_expiries(&model.status.snapshot, pool);
    let mut spans = vec![Span::styled(
        format!("{:<10}", "certs"),
        model.appearance.dim(),
    )];
    for (at, ending) in all.iter().enumerate() {
        let health = ending.health(model.now);
        let style = match health {
            Health::Ok | Health::Unknown => Style::new(),
            health => model.appearance.health(health),
        };
        let gap = if at == 0 { "" } else { ", " };
        spans.push(Span::raw(format!("{gap}{} ", ending.server)));
        // A date keeps this line static. The alert list shows the days remaining.
        let day = ending.earliest.as_ref().map_or("-".to_owned(), |first| {
            let day = model.zone.to_datetime(first.expires);
            format!("expire {}", day.strftime("%-d %b %Y"))
        });
        spans.push(Span::styled(day, style));
    }
    Line::from(spans)
}

fn totals(
    usage: Option<crate::model::usage::Ratio>,
    totals: &ResourceTotals,
    shown: fn(Option<crate::status::Total>) -> String,
) -> String {
    let used = usage.map(crate::status::Total::used);
    let ResourceTotals {
        requested: req,
        allocatable: max,
        capacity: hw,
    } = *totals;
    let parts = [("used", used), ("req", req), ("max", max), ("hw", hw)];
    let parts = parts.map(|(word, figure)| format!("{word} {}", shown(figure)));
    parts.join("   ")
}

/// Formats worker counts as ` (zones a 3, b 3)`.
fn zones(model: &Model, pool: &Pool) -> String {
    let workers = pool.with_role(Role::Worker);
    let workers: BTreeSet<ServerName> = workers.map(|(name, _)| name.clone()).collect();
    match zones::words(&model.status, &workers, &workers) {
        none if none.is_empty() => none,
        zones => format!(" (zones {zones})"),
    }
}

/// Describes the version, API endpoint and reachability.
fn cluster(model: &Model, pool: &Pool) -> String {
    let what = format!("{}, API {}:6443", pool.version, pool.endpoint());
    let seen = model.status.snapshot.observed.pools.get(&pool.name);
    let Some(seen) = seen else {
        return format!("{what}, never reached");
    };
    let waits = match seen.pending {
        _ if !counts(model, seen) => String::new(),
        0 => String::new(),
        1 => "; 1 pod is Pending".to_owned(),
        n => format!("; {n} pods are Pending"),
    };
    match &seen.error {
        None => format!("{what}{waits}"),
        Some(reason) => {
            let age = |at| format::age(model.now.duration_since(at));
            let last = seen.last_seen.map_or_else(|| "-".to_owned(), age);
            format!(
                "{what}, unreachable for {last}: {}",
                format::sentence(reason)
            )
        }
    }
}
