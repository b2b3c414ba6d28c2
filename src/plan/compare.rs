//! Compares a confirmed plan with a freshly computed one.
//!
//! The captain plans again at confirmation and rejects the run if the result is worse than the
//! preview.

use std::collections::BTreeSet;

use super::{Confirmation, MemberChange, Plan, Request};
use crate::model::{Pool, Repos, ServerName};

type Setting = fn(&Pool) -> String;

/// Pool settings that must not change between preview and confirmation.
const SETTINGS: [(&str, Setting); 4] = [
    ("the version", |pool| pool.version.clone()),
    ("the pods' range", |pool| pool.pod_cidr.to_string()),
    ("the services' range", |pool| pool.service_cidr.to_string()),
    ("where packages and images come from", |pool| {
        let of =
            |place: &Option<String>| place.clone().unwrap_or_else(|| "the community".to_owned());
        let Repos {
            packages, images, ..
        } = &pool.repos;
        format!("{} and {}", of(packages), of(images))
    }),
];

/// Describes every way in which `new` is worse than `old`. Empty if `new` may run.
pub fn regressions(old: &Plan, new: &Plan) -> Vec<String> {
    let mut found = Vec::new();
    if old.request != new.request {
        found.push("it is another request".to_owned());
    }
    moves(
        "in",
        [old, new].map(|it| &it.summary.incoming),
        new,
        &mut found,
    );
    moves(
        "out",
        [old, new].map(|it| &it.summary.outgoing),
        new,
        &mut found,
    );
    generations(old, new, &mut found);
    identity(old, new, &mut found);
    capacity(old, new, &mut found);
    let (before, after) = (old.summary.quorum.lowest, new.summary.quorum.lowest);
    if after.0 < before.0 {
        found.push(format!(
            "{} of {} control planes would be left, not {} of {}",
            after.0, after.1, before.0, before.1
        ));
    }
    new_entries(
        "would be lost",
        &old.summary.lost,
        &new.summary.lost,
        &mut found,
    );
    new_entries(
        "would hold it up",
        &old.summary.blocked,
        &new.summary.blocked,
        &mut found,
    );
    // Destroying a pool accepts the loss of all pods, including those created after the preview.
    if !matches!(new.request, Request::Destroy(_)) {
        new.summary.pods.regressions(&old.summary.pods, &mut found);
    }
    for (what, of) in SETTINGS {
        let values = [old, new].map(|plan| plan.pool.as_ref().map(of));
        if let [Some(before), Some(after)] = values
            && before != after
        {
            found.push(format!("{what} would be {after}, not {before}"));
        }
    }
    if let (Confirmation::Yes, Confirmation::TypeName { reason, .. }) =
        (&old.summary.confirm, &new.summary.confirm)
    {
        found.push(format!("the name has to be typed now: {reason}"));
    }
    found
}

/// Reports differences between two lists of joining or leaving servers.
fn moves(
    direction: &str,
    [old, new]: [&Vec<MemberChange>; 2],
    plan: &Plan,
    found: &mut Vec<String>,
) {
    let names = |moves: &[MemberChange]| -> BTreeSet<(ServerName, _)> {
        moves
            .iter()
            .map(|it| (it.server.clone(), it.role))
            .collect()
    };
    let (old, new) = (names(old), names(new));
    for (server, role) in old.difference(&new) {
        let mut excluded = plan.summary.excluded.iter();
        let reason = excluded.find(|it| it.server == *server);
        let reason = reason.map_or_else(String::new, |it| format!(" ({})", it.reason));
        found.push(format!(
            "{server} no longer moves {direction} as {role}{reason}"
        ));
    }
    for (server, role) in new.difference(&old) {
        found.push(format!("{server} would move {direction} as {role}"));
    }
}

/// Reports a pool or server that another run has changed since the preview.
fn generations(old: &Plan, new: &Plan, found: &mut Vec<String>) {
    if old.generations.pool != new.generations.pool {
        found.push("another run has changed the pool".to_owned());
    }
    for (server, before) in &old.generations.servers {
        if new
            .generations
            .servers
            .get(server)
            .is_some_and(|after| after != before)
        {
            found.push(format!("another run has used {server}"));
        }
    }
}

/// Reports members whose machine ID or address has changed.
fn identity(old: &Plan, new: &Plan, found: &mut Vec<String>) {
    let (Some(old), Some(new)) = (&old.pool, &new.pool) else {
        return;
    };
    for (server, before) in &old.members {
        if new
            .members
            .get(server)
            .is_some_and(|after| after.machine != before.machine || after.address != before.address)
        {
            found.push(format!(
                "{server} is another machine, or has another address"
            ));
        }
    }
}

fn capacity(old: &Plan, new: &Plan, found: &mut Vec<String>) {
    let (before, after) = (old.summary.after, new.summary.after);
    if after.cores < before.cores {
        found.push(format!(
            "the pool would have {}, not {}",
            after.cpus(),
            before.cores
        ));
    }
    if after.memory < before.memory {
        found.push(format!(
            "the pool would have {}, not {}",
            after.memory, before.memory
        ));
    }
}

fn new_entries(what: &str, old: &[String], new: &[String], found: &mut Vec<String>) {
    let old: BTreeSet<&String> = old.iter().collect();
    found.extend(
        new.iter()
            .filter(|text| !old.contains(text))
            .map(|text| format!("{what}: {text}")),
    );
}
