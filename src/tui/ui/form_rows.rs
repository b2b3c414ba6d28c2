//! Server rows in the resize dialog.

use ratatui::style::Style;

use super::table::{Cells, Column};
use crate::{
    model::{Role, ServerName},
    status::{Health, ServerRow, format},
    tui::{
        form::{Form, PlanAttempt},
        model::Model,
    },
};

pub fn columns(longest: u16) -> [Column; 6] {
    [
        Column::name("    SERVER", longest + 4, 0),
        Column::text("NOW", 7, 1),
        Column::number("CPUs", 4, 0),
        Column::number("GiB", 4, 0),
        Column::text("ZONE", 5, 2),
        Column::text("WHY", 20, 0).growing(150),
    ]
}

pub fn cells(model: &Model, form: &Form, name: &ServerName) -> Cells {
    let look = model.appearance;
    let Some(server) = model.status.server(name) else {
        return vec![(name.to_string(), look.dim()); 6];
    };
    let member = form.workers.contains(name);
    let can = member || server.is_spare();
    let control = controls(form).any(|it| it == name);
    let mark = match (can, form.ticked.contains(name)) {
        _ if control => "[c]".to_owned(),
        (true, true) => "[x]".to_owned(),
        (true, false) => "[ ]".to_owned(),
        (false, _) => format!(" {} ", server.health.symbol()),
    };
    let changes = can && member != form.ticked.contains(name) || control;
    let style = match (can, changes) {
        (false, _) => look.dim(),
        (true, true) => look.bold(),
        (true, false) => Style::new(),
    };
    let size = server.capacity;
    let unknown = || "-".to_owned();
    vec![
        (format!("{mark} {name}"), style),
        (
            match &server.pool {
                Some(pool) => pool.to_string(),
                None if can => "spare".to_owned(),
                None => String::new(),
            },
            look.dim(),
        ),
        (size.map_or_else(unknown, |it| it.cores.to_string()), style),
        (
            size.map_or_else(unknown, |it| format::amount(it.memory.0, 1 << 30)),
            style,
        ),
        (server.zone.clone().unwrap_or_default(), style),
        (why(form, server, member), look.dim()),
    ]
}

fn controls(form: &Form) -> impl Iterator<Item = &ServerName> {
    let plan = match &form.plan_attempt {
        PlanAttempt::Plan(plan) if !form.manual => Some(plan),
        _ => None,
    };
    plan.into_iter()
        .flat_map(|plan| &plan.summary.incoming)
        .filter(|it| it.role == Role::ControlPlane)
        .map(|it| &it.server)
}

fn why(form: &Form, server: &ServerRow, member: bool) -> String {
    if let PlanAttempt::Plan(plan) = &form.plan_attempt
        && !form.manual
    {
        let effects = &plan.summary;
        let moved = effects.incoming.iter().chain(&effects.outgoing);
        let chosen = moved
            .filter(|it| it.server == server.name)
            .map(|it| &it.reason);
        let left = effects
            .excluded
            .iter()
            .filter(|it| it.server == server.name)
            .map(|it| &it.reason);
        if let Some(reason) = chosen.chain(left).next() {
            return reason.clone();
        }
    }
    let ticked = form.ticked.contains(&server.name);
    match (member, ticked) {
        // Point out workers that remain but are unhealthy or in maintenance.
        (true, true) if server.health != Health::Ok => server.condition.to_string(),
        (true, true) => String::new(),
        (true, false) => "leaves the pool".to_owned(),
        (false, true) => "added manually".to_owned(),
        (false, false) if server.is_spare() => String::new(),
        (false, false) => server.state.to_string(),
    }
}
