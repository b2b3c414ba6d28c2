//! Compares a confirmed plan with a freshly computed one.
//!
//! The captain plans again at confirmation and rejects the run if the result is worse than the
//! preview.

use std::collections::BTreeSet;

use pooldeck_model::{Pool, ServerName};

use super::{Confirmation, MemberChange, Plan, PlanRequest, Warning, WarningKind};

type Setting = fn(&Pool) -> String;

/// Pool settings that must not change between preview and confirmation.
const SETTINGS: [(&str, Setting); 3] = [
    ("the version", |pool| pool.version.clone()),
    ("the pod CIDR", |pool| pool.pod_cidr.to_string()),
    ("the service CIDR", |pool| pool.service_cidr.to_string()),
];

/// Describes every way in which `new` is worse than `old`. Empty if `new` may run.
pub fn regressions<R: PlanRequest>(old: &Plan<R>, new: &Plan<R>) -> Vec<String> {
    let mut found = Vec::new();
    if old.request != new.request {
        found.push("the request has changed".to_owned());
    }
    member_changes(
        "join",
        [old, new].map(|it| &it.summary.incoming),
        new,
        &mut found,
    );
    member_changes(
        "leave",
        [old, new].map(|it| &it.summary.outgoing),
        new,
        &mut found,
    );
    if let (Some(old), Some(new)) = (&old.next, &new.next) {
        found.extend(regressions(old, new));
    }
    generations(old, new, &mut found);
    identity(old, new, &mut found);
    capacity(old, new, &mut found);
    let (before, after) = (old.summary.quorum.lowest, new.summary.quorum.lowest);
    if after.0 < before.0 {
        found.push(format!(
            "{} of {} control planes would be healthy, not {} of {}",
            after.0, after.1, before.0, before.1
        ));
    }
    warnings(old, new, &mut found);
    // Destroying a pool accepts the loss of all pods, including those created after the preview.
    if !new.destroys_pool() {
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
    if let (Some(old), Some(new)) = (old.target_pool(), new.target_pool()) {
        found.extend(old.repos.changes(&new.repos));
        if old.security != new.security {
            found.push("the security settings or the OIDC provider have changed".to_owned());
        }
        if old.addons != new.addons {
            found.push("an add-on or its definition has changed".to_owned());
        }
    }
    if let (Confirmation::Yes, Confirmation::TypeName { reason, .. }) =
        (&old.summary.confirm, &new.summary.confirm)
    {
        found.push(format!("typed confirmation is now required: {reason}"));
    }
    found
}

/// Reports differences between two lists of joining or leaving servers.
fn member_changes<R: PlanRequest>(
    direction: &str,
    [old, new]: [&Vec<MemberChange>; 2],
    plan: &Plan<R>,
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
            "{server} would no longer {direction} as {role}{reason}"
        ));
    }
    for (server, role) in new.difference(&old) {
        found.push(format!("{server} would {direction} as {role}"));
    }
}

/// Reports a pool or server that another run has changed since the preview.
fn generations<R: PlanRequest>(old: &Plan<R>, new: &Plan<R>, found: &mut Vec<String>) {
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
fn identity<R: PlanRequest>(old: &Plan<R>, new: &Plan<R>, found: &mut Vec<String>) {
    let (Some(old), Some(new)) = (&old.pool, &new.pool) else {
        return;
    };
    for (server, before) in &old.members {
        if new
            .members
            .get(server)
            .is_some_and(|after| after.machine != before.machine || after.address != before.address)
        {
            found.push(format!("{server} has a different machine ID or address"));
        }
    }
}

fn capacity<R: PlanRequest>(old: &Plan<R>, new: &Plan<R>, found: &mut Vec<String>) {
    let (before, after) = (old.summary.after, new.summary.after);
    if after.cores < before.cores {
        found.push(format!(
            "the pool would have {}, not {}",
            after.cpus(),
            before.cores
        ));
    }
    if after.gpus < before.gpus {
        found.push(format!(
            "the pool would have {} of its {} GPUs",
            after.gpus, before.gpus
        ));
    }
    if after.memory < before.memory {
        found.push(format!(
            "the pool would have {}, not {}",
            after.memory, before.memory
        ));
    }
}

/// Reports warnings that the operator has not seen.
fn warnings<R: PlanRequest>(old: &Plan<R>, new: &Plan<R>, found: &mut Vec<String>) {
    let confirmed: BTreeSet<_> = old.summary.warnings.iter().map(Warning::key).collect();
    for warning in &new.summary.warnings {
        if !confirmed.contains(&warning.key()) {
            let label = match warning.kind {
                WarningKind::Blocked => "would block the run",
                WarningKind::Disruption => "new warning",
                _ => "would be lost",
            };
            found.push(format!("{label}: {}", warning.message));
        }
    }
}
