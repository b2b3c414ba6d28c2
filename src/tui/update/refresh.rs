//! Applies a new fleet status while preserving selections.

use std::sync::Arc;

use super::servers;
use crate::{
    model::PoolName,
    status::FleetStatus,
    tui::model::{Model, Screen},
};

pub fn apply_status(model: &mut Model, status: Arc<FleetStatus>) {
    let first_pool = model.status.pools.is_empty();
    let first_servers = model.status.servers.is_empty();
    let first_run = model.status.runs.is_empty();
    let first_alert = model.alert_keys().is_empty();
    let first_act = model.history_keys().is_empty();
    model.status = status;
    trends(model);
    let status = Arc::clone(&model.status);
    let gone: Vec<String> = model
        .servers
        .marks
        .iter()
        .filter(|mark| status.server(mark).is_none())
        .map(ToString::to_string)
        .collect();
    let marked =
        (!gone.is_empty()).then(|| format!("unmarked removed servers: {}", gone.join(" ")));
    if marked.is_some() {
        model
            .servers
            .marks
            .retain(|mark| status.server(mark).is_some());
        model.notice.clone_from(&marked);
    }
    servers::arrange(model, servers::ReorderCause::StatusUpdate);
    let (pools, alerts, open) = (model.pool_names(), model.alert_keys(), model.open_runs());
    settle_members(model);
    if first_servers && !status.servers.is_empty() {
        super::enable::open_if_new_fleet(model);
    }
    model.home.alerts.settle(&alerts);
    model.home.runs.settle(&open);
    model.runs.settle(&model.run_rows());
    model.history.settle(&model.history_keys());
    // Select the first row of lists that were empty.
    if first_pool {
        model.home.pools.refocus(&pools);
    }
    if first_run {
        model.runs.refocus(&model.run_rows());
    }
    if first_alert {
        model.home.alerts.refocus(&alerts);
    }
    if first_act {
        model.history.refocus(&model.history_keys());
    }
    let lost_pool = model.home.pools.settle(&pools);
    let lost_server = model.servers.list.settle(&model.servers.shown);
    let lost = match model.screen() {
        Screen::Pools => lost_pool,
        Screen::Servers => lost_server,
        _ => false,
    };
    if lost {
        let selected = "what was selected is gone: move to select again";
        let message = marked.map_or_else(String::new, |marked| format!("{marked}; "));
        model.notice = Some(message + selected);
    }
}

fn trends(model: &mut Model) {
    let pools = &model.status.pools;
    let there = |name: &PoolName| pools.iter().any(|row| row.name == *name);
    model.trends.retain(|name, _| there(name));
    for row in pools {
        let trend = model.trends.entry(row.name.clone()).or_default();
        trend.see(row.usage.cpu, model.now);
    }
}

/// Updates the member selection of every pool screen on the stack.
fn settle_members(model: &mut Model) {
    for at in 0..model.stack.len() {
        let Screen::Pool(pool, _) = &model.stack[at] else {
            continue;
        };
        let rows = model.members(pool);
        if let Screen::Pool(_, members) = &mut model.stack[at] {
            members.settle(&rows);
        }
    }
}
