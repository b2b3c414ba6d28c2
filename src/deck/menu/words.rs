
use std::collections::BTreeSet;

use super::{MenuAction, MenuItem, item, pool, run, servers};
use crate::{
    deck::{
        model::Model,
        question::PromptTopic,
        world::{Problem, ServerRow, ProblemTarget, FleetStatus},
    },
    fleet::{PoolName, Role, ServerName},
    plan::{Request, Return},
    store::{note::MetadataUpdate, record::CommandKind},
};

/// So many servers are named in a title and in an item; more stand once, above the items.
pub(super) const FEW: usize = 6;

/// Servers as a title and an item name them.
pub(super) fn names(chosen: &BTreeSet<ServerName>) -> String {
    let names: Vec<&str> = chosen.iter().map(ServerName::as_str).collect();
    match names.len() {
        0..=FEW => names.join(" "),
        n => format!("these {n} servers"),
    }
}

/// Taking it away wants the pool's name typed.
pub(super) fn protection(status: &FleetStatus, name: &PoolName) -> MenuItem {
    let pool = status.snapshot.fleet.pools.get(name);
    if pool.is_some_and(|pool| pool.protected) {
        return item(
            format!("take the protection of {name} away …"),
            MenuAction::Question(PromptTopic::Unprotect(name.clone())),
        );
    }
    let on = CommandKind::Protect {
        pool: name.clone(),
        on: true,
        typed: None,
    };
    item(
        format!("protect {name}: who takes servers away types its name"),
        MenuAction::Ask(on),
    )
}

/// What can be said of the problem under the cursor, and what can be done about what it is about.
pub(super) fn problem(model: &Model) -> (String, Vec<MenuItem>) {
    let status = &model.status;
    let selected = model.home.problems.selected();
    let Some(problem) = selected.and_then(|(_, id)| status.problem(id)) else {
        return ("problems".to_owned(), Vec::new());
    };
    let id = &problem.id;
    let mut items = match &problem.target {
        ProblemTarget::Fleet => Vec::new(),
        ProblemTarget::Pool(name) => pool(status, name),
        ProblemTarget::Server(name) => servers(status, &BTreeSet::from([name.clone()])),
        ProblemTarget::Run(id) => run(status, *id, None),
    };
    // Whoever opens the menu on a problem means that one first.
    let own = acknowledgement(problem);
    items.retain(|item| *item != own);
    items.insert(0, own);
    (format!("problem {id}"), items)
}

/// What can be said of each problem of a pool or a server.
pub(super) fn known(status: &FleetStatus, target: &ProblemTarget) -> Vec<MenuItem> {
    let problems = status.problems.iter().filter(|it| it.target == *target);
    problems.map(acknowledgement).collect()
}

pub(super) fn acknowledgement(problem: &Problem) -> MenuItem {
    let id = &problem.id;
    if problem.acknowledged.is_some() {
        return item(
            format!("take the acknowledgement of {id} back: it counts again"),
            MenuAction::Ask(CommandKind::UpdateMetadata(MetadataUpdate::Unacknowledge(id.clone()))),
        );
    }
    item(
        format!("acknowledge {id} …"),
        MenuAction::Question(PromptTopic::Acknowledge {
            problem: id.clone(),
            severity: problem.severity(),
            text: problem.message.clone(),
        }),
    )
}

/// A server in no pool is left alone by a word, a pool's worker by a plan; what it was left alone for ends the same way.
pub fn maintenance(row: &ServerRow) -> Vec<MenuItem> {
    let name = &row.name;
    let begin = |label, topic| item(label, MenuAction::Question(topic));
    let prolong = || {
        let label = format!("prolong maintenance of {name} …");
        begin(label, PromptTopic::Maintain(name.clone()))
    };
    let label = format!("put {name} into maintenance …");
    let end = || {
        item(
            format!("end maintenance of {name}: it may be taken again"),
            MenuAction::Ask(CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(name.clone()))),
        )
    };
    let give_back = |pool: &PoolName| {
        let wish = Return {
            pool: pool.clone(),
            server: name.clone(),
        };
        item(
            format!("return {name} to {pool} …"),
            MenuAction::Preview(Box::new(Request::Return(wish))),
        )
    };
    if row.active_run().is_some() {
        return Vec::new();
    }
    match (&row.pool, row.role, &row.maintenance) {
        (Some(pool), Some(Role::Worker), Some(_)) => vec![give_back(pool), prolong()],
        (Some(pool), Some(Role::Worker), None) => {
            vec![begin(label, PromptTopic::Empty(pool.clone(), name.clone()))]
        }
        (None, _, Some(_)) if row.is_free() => vec![prolong(), end()],
        (None, _, None) if row.is_free() => vec![begin(label, PromptTopic::Maintain(name.clone()))],
        _ => Vec::new(),
    }
}
