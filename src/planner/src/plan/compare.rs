//! Compares a confirmed plan with a freshly computed one.
//!
//! The captain plans again at confirmation and rejects the run if the result is worse than the
//! preview.

use std::collections::BTreeSet;

use pooldeck_model::{Pool, Role, ServerName};

use super::{Confirmation, MemberChange, Plan, PlanRequest, PlanSummary, Warning, WarningKind};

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
        &old.summary.incoming,
        &new.summary.incoming,
        &new.summary,
        &mut found,
    );
    member_changes(
        "leave",
        &old.summary.outgoing,
        &new.summary.outgoing,
        &new.summary,
        &mut found,
    );
    if let (Some(old), Some(new)) = (&old.next, &new.next) {
        found.extend(regressions(old, new));
    }

    generations(old, new, &mut found);
    identity(old, new, &mut found);
    capacity(old, new, &mut found);
    quorum(old, new, &mut found);
    warnings(old, new, &mut found);
    // Destroying a pool accepts the loss of all pods, including those created after the preview.
    if !new.destroys_pool() {
        new.summary.pods.regressions(&old.summary.pods, &mut found);
        new.summary
            .pods
            .broken_promises(&old.summary.pods, &mut found);
    }
    settings(old, new, &mut found);

    if old.summary.confirm == Confirmation::Yes
        && let Confirmation::TypeName { reason, .. } = &new.summary.confirm
    {
        found.push(format!("typed confirmation is now required: {reason}"));
    }
    found
}

/// Reports that fewer control planes would be healthy at the worst point of the run.
fn quorum<R>(old: &Plan<R>, new: &Plan<R>, found: &mut Vec<String>) {
    let (old_healthy, old_total) = old.summary.quorum.lowest;
    let (healthy, total) = new.summary.quorum.lowest;
    if healthy < old_healthy {
        found.push(format!(
            "{healthy} of {total} control planes would be healthy, not {old_healthy} of {old_total}"
        ));
    }
}

/// Reports pool settings that differ from the previewed ones.
fn settings<R: PlanRequest>(old: &Plan<R>, new: &Plan<R>, found: &mut Vec<String>) {
    for (what, read) in SETTINGS {
        if let Some(before) = old.pool.as_ref().map(read)
            && let Some(after) = new.pool.as_ref().map(read)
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
}

fn servers_with_roles(changes: &[MemberChange]) -> BTreeSet<(ServerName, Role)> {
    changes
        .iter()
        .map(|change| (change.server.clone(), change.role))
        .collect()
}

/// Reports differences between two lists of joining or leaving servers. `summary` is that of the new
/// plan, and may say why a server is no longer selected.
fn member_changes(
    direction: &str,
    old: &[MemberChange],
    new: &[MemberChange],
    summary: &PlanSummary,
    found: &mut Vec<String>,
) {
    let old = servers_with_roles(old);
    let new = servers_with_roles(new);

    for (server, role) in old.difference(&new) {
        let reason = summary
            .excluded
            .iter()
            .find(|excluded| excluded.server == *server)
            .map_or_else(String::new, |excluded| format!(" ({})", excluded.reason));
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

/// Reports each resource of which the pool would have less than previewed.
fn capacity<R: PlanRequest>(old: &Plan<R>, new: &Plan<R>, found: &mut Vec<String>) {
    let before = old.summary.after;
    let after = new.summary.after;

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
