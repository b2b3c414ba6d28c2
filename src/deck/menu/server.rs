
use std::collections::BTreeSet;

use super::{
    MenuAction, MenuItem, item,
    words::{self, maintenance, names},
};
use crate::{
    deck::world::{ServerRow, ProblemTarget, FleetStatus},
    fleet::{PoolName, Role, ServerName, ServerState, ConnectErrorKind},
    plan::{Clean, Request},
    store::record::CommandKind,
};

/// What can be done with these servers.
pub(super) fn servers(status: &FleetStatus, chosen: &BTreeSet<ServerName>) -> Vec<MenuItem> {
    let rows: Vec<&ServerRow> = chosen
        .iter()
        .filter_map(|name| status.server(name))
        .collect();
    let mut items = Vec::new();
    if !rows.is_empty() {
        let these = names(chosen);
        let all = chosen.iter().cloned().collect();
        items.push(item(
            format!("look at {these} now"),
            MenuAction::Ask(CommandKind::Check(all)),
        ));
    }
    let pools: BTreeSet<&PoolName> = rows.iter().filter_map(|row| row.pool.as_ref()).collect();
    let workers = rows.iter().all(|row| row.role == Some(Role::Worker));
    if let ([pool], true) = (&pools.into_iter().collect::<Vec<_>>()[..], workers) {
        items.push(item(
            format!("take {} out of {pool} …", names(chosen)),
            MenuAction::Resize((*pool).clone(), chosen.clone()),
        ));
    }
    if !rows.is_empty() && rows.iter().all(|row| row.is_spare()) {
        items.push(item("new pool of these …", MenuAction::Create(chosen.clone())));
    }
    if let [row] = rows[..] {
        items.extend(one_server(status, row));
    }
    items
}

fn one_server(status: &FleetStatus, row: &ServerRow) -> Vec<MenuItem> {
    let name = &row.name;
    let mut items = maintenance(row);
    items.extend(words::known(status, &ProblemTarget::Server(name.clone())));
    if matches!(row.state, ServerState::NeedsCleanup(_)) {
        let clean = Request::Clean(Clean {
            server: name.clone(),
        });
        items.push(item(
            format!("clean {name} …"),
            MenuAction::Preview(Box::new(clean)),
        ));
    }
    let trouble = status.snapshot.observed.servers.get(name);
    let Some(trouble) = trouble.and_then(|seen| seen.error.as_ref()) else {
        return items;
    };
    match trouble.kind {
        ConnectErrorKind::HostKeyUnknown => {
            items.push(item(
                format!(
                    "look at {name} again: its key was trusted with `pooldeck server trust {name}`"
                ),
                MenuAction::Ask(CommandKind::Trust(name.clone())),
            ));
        }
        ConnectErrorKind::MachineIdMismatch => items.push(item(
            format!("forget the machine that {name} was"),
            MenuAction::Ask(CommandKind::Forget(name.clone())),
        )),
        _ => (),
    }
    items
}
