//! Filtering, sorting and marking in the server list.

use std::cmp::Reverse;

use crate::{
    model::{ServerName, ServerState},
    status::ServerRow,
    tui::{
        keymap::UiCommand,
        model::{GroupBy, Model, Screen, SortBy},
    },
};

/// The filter that matches only marked servers.
pub const MARKED: &str = "*";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReorderCause {
    StatusUpdate,
    UserAction,
}

pub fn perform(model: &mut Model, command: UiCommand) {
    let servers = &mut model.servers;
    match command {
        UiCommand::Mark => toggle(model),
        UiCommand::MarkAll => servers.marks.extend(servers.shown.iter().cloned()),
        UiCommand::ClearMarks => {
            servers.marks.clear();
            arrange(model, ReorderCause::StatusUpdate);
            // With the `*` filter the list is now empty, so clear the selection.
            model.servers.list.settle(&model.servers.shown);
        }
        UiCommand::MarkTo => mark_to(model),
        UiCommand::ShowHidden => {
            servers.filter.clear();
            arrange(model, ReorderCause::UserAction);
        }
        UiCommand::ClearHidden => {
            let shown: std::collections::BTreeSet<_> = servers.shown.iter().collect();
            servers.marks.retain(|mark| shown.contains(mark));
        }
        UiCommand::Sort => {
            servers.sort = match servers.sort {
                SortBy::Name => SortBy::State,
                SortBy::State => SortBy::Cpus,
                SortBy::Cpus => SortBy::Memory,
                SortBy::Memory => SortBy::Load,
                SortBy::Load => SortBy::Name,
            };
            servers.reversed = false;
            arrange(model, ReorderCause::UserAction);
        }
        UiCommand::Reverse => {
            servers.reversed = !servers.reversed;
            arrange(model, ReorderCause::UserAction);
        }
        UiCommand::Hold => {
            servers.held = !servers.held;
            arrange(model, ReorderCause::StatusUpdate);
        }
        UiCommand::Group => {
            servers.group = match servers.group {
                GroupBy::Pool => GroupBy::Zone,
                GroupBy::Zone => GroupBy::None,
                GroupBy::None => GroupBy::Pool,
            };
            arrange(model, ReorderCause::UserAction);
        }
        _ => (),
    }
}

fn toggle(model: &mut Model) {
    let servers = &mut model.servers;
    let Some(name) = servers.list.selected().cloned() else {
        return;
    };
    if !servers.marks.remove(&name) {
        servers.last_mark = Some(name.clone());
        servers.marks.insert(name);
    }
    servers.list.step(&servers.shown, 1);
}

/// Marks the displayed range from the last mark to the cursor.
fn mark_to(model: &mut Model) {
    let servers = &mut model.servers;
    let at = |name: &Option<ServerName>| {
        let name = name.as_ref()?;
        servers.shown.iter().position(|it| it == name)
    };
    let from = at(&servers
        .last_mark
        .clone()
        .filter(|it| servers.marks.contains(it)));
    let (Some(from), Some(to)) = (from, at(&servers.list.selected().cloned())) else {
        let mark = model.keys.word(UiCommand::Mark);
        model.notice = Some(format!("a range begins at a mark: {mark} makes one"));
        return;
    };
    let range = &servers.shown[from.min(to)..=from.max(to)];
    servers.marks.extend(range.iter().cloned());
}

/// Filters and sorts the list. While the order is frozen, status updates only remove and append
/// rows.
pub fn arrange(model: &mut Model, reason: ReorderCause) {
    let frozen = reason == ReorderCause::StatusUpdate && is_held(model);
    let filter = model.servers.filter.to_lowercase();
    let mut rows: Vec<&ServerRow> = model
        .status
        .servers
        .iter()
        .filter(|row| match &*filter {
            "" => true,
            MARKED => model.servers.marks.contains(&row.name),
            filter => holds(row, filter),
        })
        .collect();
    let (group, sort) = (model.servers.group, model.servers.sort);
    rows.sort_by_cached_key(|row| (group_key(row, group), sort_key(row, sort)));
    if model.servers.reversed {
        // Reverse within each group.
        let groups = rows.chunk_by_mut(|a, b| group_key(a, group) == group_key(b, group));
        groups.for_each(<[_]>::reverse);
    }
    let wanted: Vec<_> = rows.iter().map(|row| row.name.clone()).collect();
    if frozen {
        let new: std::collections::BTreeSet<_> = wanted.iter().cloned().collect();
        let mut kept: Vec<_> = model.servers.shown.drain(..).collect();
        kept.retain(|name| new.contains(name));
        let old: std::collections::BTreeSet<_> = kept.iter().cloned().collect();
        kept.extend(wanted.iter().filter(|name| !old.contains(*name)).cloned());
        model.servers.resort_due = kept != wanted;
        model.servers.shown = kept;
    } else {
        model.servers.resort_due = false;
        model.servers.shown = wanted;
    }
    model.servers.heads = heads(model);
    if reason == ReorderCause::UserAction {
        model.servers.list.refocus(&model.servers.shown);
    }
}

/// Returns the start index and heading of each group.
fn heads(model: &Model) -> Vec<(usize, String)> {
    let mut heads: Vec<(usize, String)> = Vec::new();
    let mut last = None;
    for (at, name) in model.servers.shown.iter().enumerate() {
        let Some(row) = model.status.server(name) else {
            continue;
        };
        let key = group_key(row, model.servers.group);
        if last.as_ref() != Some(&key) {
            let word = match (model.servers.group, key.0, key.1.as_str()) {
                (GroupBy::None, ..) => return Vec::new(),
                (GroupBy::Zone, _, "") => "no zone".to_owned(),
                (GroupBy::Zone, _, zone) => format!("zone {zone}"),
                (GroupBy::Pool, 0, pool) => format!("pool {pool}"),
                (GroupBy::Pool, 1, _) => "in no pool".to_owned(),
                (GroupBy::Pool, ..) => "not enabled".to_owned(),
            };
            heads.push((at, word));
            last = Some(key);
        }
    }
    heads
}

/// Applies a deferred sort once the order is no longer frozen.
pub fn catch_up(model: &mut Model) {
    if model.servers.resort_due && !is_held(model) {
        arrange(model, ReorderCause::StatusUpdate);
    }
}

/// Returns whether the order is frozen explicitly, by marks, or by another screen.
fn is_held(model: &Model) -> bool {
    let servers = &model.servers;
    servers.held || !servers.marks.is_empty() || in_dialog(model)
}

fn in_dialog(model: &Model) -> bool {
    !matches!(model.screen(), Screen::Pools | Screen::Servers)
}

fn holds(row: &ServerRow, filter: &str) -> bool {
    let pool = row.pool.as_ref().map_or("", crate::model::PoolName::as_str);
    let zone = row.zone.as_deref().unwrap_or_default();
    let spare = if row.is_spare() { "spare" } else { "" };
    [
        row.name.as_str(),
        pool,
        zone,
        spare,
        &row.os,
        row.condition.label(),
    ]
    .iter()
    .any(|text| text.to_lowercase().contains(filter))
}

/// Orders pools by name, then unassigned servers, then disabled ones.
fn group_key(row: &ServerRow, group: GroupBy) -> (u8, String) {
    match (group, &row.pool, &row.state) {
        (GroupBy::None, ..) => (0, String::new()),
        (GroupBy::Zone, ..) => (0, row.zone.clone().unwrap_or_default()),
        (GroupBy::Pool, Some(pool), _) => (0, pool.to_string()),
        (GroupBy::Pool, None, ServerState::Disabled) => (2, String::new()),
        (GroupBy::Pool, None, _) => (1, String::new()),
    }
}

/// Sorts descending by the chosen metric, then by role and name.
fn sort_key(row: &ServerRow, sort: SortBy) -> (Reverse<u64>, Option<crate::model::Role>, String) {
    let capacity = row.capacity.unwrap_or_default();
    let first = match sort {
        SortBy::Name => 0,
        SortBy::State => row.health as u64,
        SortBy::Cpus => capacity.cores.into(),
        SortBy::Memory => capacity.memory.0,
        SortBy::Load => load_key(row.usage.cpu.map(|it| it.percent().into())),
    };
    (Reverse(first), row.role, row.name.to_string())
}

#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a load average is a small number that is not negative"
)]
fn load_key(load: Option<f64>) -> u64 {
    load.map_or(0, |load| (load.max(0.0) * 100.0) as u64 + 1)
}
