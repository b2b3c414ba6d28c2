//! Server detail screen.

use ratatui::{
    Frame,
    layout::Rect,
    style::Style,
    text::{Line, Span},
};

use super::{server_diagnosis, server_facts::facts_of, servers};
use crate::{
    model::{Maintenance, Server, ServerName, ServerState, connect::ConnectStage},
    status::{Health, ServerRow, format},
    tui::model::Model,
};

pub fn draw(
    model: &Model,
    name: &ServerName,
    scroll: usize,
    frame: &mut Frame,
    area: Rect,
) -> usize {
    let body = content(model, name, area.width);
    super::lines(model, &body, scroll, frame, area)
}

/// Width of the label column.
const LABEL: usize = 12;

pub fn fact(model: &Model, label: &str, value: impl Into<String>) -> Line<'static> {
    Line::from(vec![
        Span::styled(format!("{label:<LABEL$}"), model.appearance.dim()),
        Span::raw(value.into()),
    ])
}

fn content(model: &Model, name: &ServerName, width: u16) -> Vec<Line<'static>> {
    let look = model.appearance;
    let Some(row) = model.status.server(name) else {
        return vec![Line::raw(format!("{name} is no longer in the fleet."))];
    };
    let mut body = vec![Line::from(vec![
        Span::styled(format!("{:<12}", name.as_str()), look.bold()),
        Span::styled(servers::state(model, row), look.health(row.health)),
    ])];
    body.push(fact(model, "role", role_summary(model, row)));
    if let Some(Maintenance { note, .. }) = &row.maintenance {
        let until = format::moment(note.until, model.now, &model.zone);
        let over = if note.is_active(model.now) {
            ""
        } else {
            ", expired"
        };
        let text = format!("until {until}{over}, by {}: {}", note.by, note.reason);
        body.push(fact(model, "maintenance", text));
    }
    if let Some(run) = row.active_run() {
        body.push(fact(model, "run", format!("in use by {run}")));
    }
    body.extend(connectivity(model, row));
    body.extend(server_diagnosis::wrong(model, row, width));
    body.extend(server_diagnosis::history(model, row, width));
    body.push(Line::default());
    if let Some(server) = model.status.snapshot.fleet.servers.get(name) {
        body.extend(inventory_settings(model, server));
    }
    let seen = model.status.snapshot.observed.servers.get(name);
    if let Some(facts) = seen.and_then(|seen| seen.facts.as_ref()) {
        let beside = usize::from(width).saturating_sub(LABEL);
        for (mut label, value) in facts_of(facts) {
            for line in format::wrap(&value, beside) {
                body.push(fact(model, std::mem::take(&mut label), line));
            }
        }
    }
    if let Some(usage) = seen.and_then(|seen| seen.usage) {
        let up = jiff::SignedDuration::from_secs(i64::try_from(usage.uptime).unwrap_or(i64::MAX));
        let [(load, _), (used, style), (age, _)] = servers::usage_cells(model, row, Style::new());
        let ago = if age.is_empty() {
            age
        } else {
            format!("   {age} ago")
        };
        let up = format::age(up);
        let mut line = fact(
            model,
            "usage",
            format!("load {load}, {used} GiB in use, up {up}{ago}"),
        );
        line.spans[1].style = style;
        body.push(line);
    }
    body
}

fn role_summary(model: &Model, row: &ServerRow) -> String {
    let fleet = &model.status.snapshot.fleet;
    let role = row
        .role
        .map(|role| format!(", as {}", role.as_str()))
        .unwrap_or_default();
    let cleanup = fleet
        .pending_cleanups
        .get(&row.name)
        .filter(|_| row.pool.is_some());
    let cleanup = cleanup
        .map(|cleanup| format!("; cleanup pending from {}", cleanup.pool))
        .unwrap_or_default();
    // Maintenance details have their own row, in the local time zone.
    let standing = match &row.state {
        it @ ServerState::Maintenance(_) => it.label().to_owned(),
        it => it.to_string(),
    };
    format!("{standing}{role}{cleanup}")
}

/// Renders network, SSH and node status separately, since they fail independently.
fn connectivity(model: &Model, row: &ServerRow) -> Vec<Line<'static>> {
    let look = model.appearance;
    let seen = model.status.snapshot.observed.servers.get(&row.name);
    let error = seen.and_then(|seen| seen.error.as_ref());
    let ago = |at| format::age(model.now.duration_since(at));
    let line = |label: &str, health: Health, value: String| {
        Line::from(vec![
            Span::styled(format!("{label:<12}"), look.dim()),
            Span::styled(health.symbol(), look.health(health)),
            Span::raw(format!(" {value}")),
        ])
    };
    let (network, ssh) = match (error, seen.and_then(|seen| seen.last_seen)) {
        (None, None) => (
            (Health::Unknown, "-".to_owned()),
            (Health::Unknown, "not tried yet".to_owned()),
        ),
        (None, Some(at)) => (
            (Health::Ok, "reachable".to_owned()),
            (Health::Ok, format!("ok{}", format::ago(at, model.now))),
        ),
        (Some(error), last) => {
            let (reach, how) = error.stage();
            let last = last.map_or("never seen".to_owned(), |at| {
                format!("last seen {} ago", ago(at))
            });
            let since = ago(error.since);
            let network = match reach {
                ConnectStage::NoResponse => {
                    (Health::Degraded, format!("unreachable for {since}: {how}"))
                }
                ConnectStage::Host => (
                    Health::Ok,
                    "reachable, but the SSH port is closed".to_owned(),
                ),
                _ => (Health::Ok, "reachable".to_owned()),
            };
            let ssh = match reach {
                ConnectStage::NoResponse => (Health::Unknown, format!("-   {last}")),
                _ => (Health::Degraded, format!("{how} for {since}   {last}")),
            };
            (network, ssh)
        }
    };
    let mut body = vec![
        line("network", network.0, network.1),
        line("ssh", ssh.0, ssh.1),
    ];
    let (health, value) = node(model, row);
    if row.pool.is_some() {
        body.push(line("node", health, value));
    }
    body
}

/// Describes the Kubernetes node status and its age.
fn node(model: &Model, row: &ServerRow) -> (Health, String) {
    let observed = &model.status.snapshot.observed;
    let cluster = row.pool.as_ref().and_then(|pool| observed.pools.get(pool));
    let Some(cluster) = cluster.filter(|cluster| cluster.last_seen.is_some()) else {
        return (
            Health::Unknown,
            "-   the API server was never reached".to_owned(),
        );
    };
    let Some(node) = cluster.nodes.get(row.name.as_str()) else {
        return (Health::Degraded, "not registered in the cluster".to_owned());
    };
    let (health, ready) = match (&cluster.error, node.ready) {
        (Some(_), true) => (Health::Unknown, "was Ready"),
        (Some(_), false) => (Health::Unknown, "was NotReady"),
        (None, true) if node.cordoned => (Health::Degraded, "Ready, cordoned"),
        (None, true) => (Health::Ok, "Ready"),
        (None, false) => (Health::Degraded, "NotReady"),
    };
    let since = match node.not_ready_since {
        _ if node.ready => String::new(),
        Some(at) => format!(" for {}", format::age(model.now.duration_since(at))),
        None => " for -".to_owned(),
    };
    let amount = format::amount;
    let asked = format!(
        "req {} of {}, {} of {} GiB",
        amount(node.requested_millicores, 1000),
        format::count_formatted(&amount(node.allocatable_millicores, 1000), "CPU"),
        amount(node.requested_memory.0, 1 << 30),
        amount(node.allocatable_memory.0, 1 << 30),
    );
    let pods = format::count(node.pods as usize, "pod");
    let last_seen = cluster.last_seen;
    let last_seen = last_seen.map_or_else(String::new, |at| format::ago(at, model.now));
    (
        health,
        format!(
            "{ready}{since}   {pods}, {asked}{last_seen}   {}",
            node.version
        ),
    )
}

/// Renders the server's inventory settings.
fn inventory_settings(model: &Model, server: &Server) -> Vec<Line<'static>> {
    let access = &server.access;
    let user = access
        .user
        .as_deref()
        .map(|user| format!("{user}@"))
        .unwrap_or_default();
    let port = access
        .port
        .map(|port| format!(" port {port}"))
        .unwrap_or_default();
    let sudo = if access.sudo { ", sudo" } else { "" };
    let mut body = vec![fact(
        model,
        "address",
        format!("{user}{}{port}{sudo}", access.host),
    )];
    // Demo servers have no source location.
    let place = Some(server.location.to_string()).filter(|place| !place.is_empty());
    body.extend(place.map(|place| fact(model, "defined in", place)));
    body.extend(server.zone.clone().map(|zone| fact(model, "zone", zone)));
    body
}
