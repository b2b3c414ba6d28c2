//! Protects the servers that hold data, and previews the data that stays on a server between pools.

use pooldeck_model::{
    ClusterStatus, PoolName, ServerName,
    cluster::pods::{LocalStorage, NamedPod},
    fleet::data_record::Leftover,
    host::stored_data::DataKind,
    shell,
};

use crate::plan::{Plan, PlanContext, WarningKind, draft::Draft, format, pods};

/// How many servers a preview names.
const LISTED_SERVERS: usize = 5;

/// Returns why only an operator may remove or power off a member, or `None` if it is known to have
/// no storage replicas, local volumes or pods with data in a `hostPath`.
pub fn removal_obstacle(
    context: &PlanContext<'_>,
    cluster: &ClusterStatus,
    server: &ServerName,
) -> Option<String> {
    let record = context.data(server);
    let replicas = record.replicas();
    if !replicas.is_empty() {
        return Some(format!("it holds {replicas}"));
    }

    if let Some(obstacle) = cluster_obstacle(cluster, server) {
        return Some(obstacle);
    }

    let reason = match pods::has_local_volumes(context, cluster, server) {
        Some(true) => "it has local PersistentVolumes",
        None => "its volumes are unknown",
        Some(false) if record.awaits_probe => "it has not been probed for storage replicas",
        Some(false) => return None,
    };
    Some(reason.to_owned())
}

/// Returns the part of [`removal_obstacle`] that the cluster shows without a probe of the server.
pub(crate) fn cluster_obstacle(cluster: &ClusterStatus, server: &ServerName) -> Option<String> {
    let node = cluster.nodes.get(server.as_str())?;
    let replicas = node.data.only(DataKind::is_replica);
    if !replicas.is_empty() {
        return Some(format!("it holds {replicas}"));
    }

    // Such a pod would start on another node with an empty directory, and look healthy.
    let pod = host_path_user(cluster, server)?;
    Some(format!("{} has data in a hostPath", pod.name))
}

/// Returns a pod on `server` that has data in a `hostPath`, and a controller that would replace it.
fn host_path_user<'a>(cluster: &'a ClusterStatus, server: &ServerName) -> Option<&'a NamedPod> {
    let pods = cluster.nodes.get(server.as_str())?.evictable.as_ref()?;
    pods.named
        .iter()
        .find(|pod| pod.owner.is_some() && pod.storage().contains(&LocalStorage::HostPath))
}

/// Returns why `pool` takes `server` only if an operator names it.
pub(crate) fn selection_obstacle(
    context: &PlanContext<'_>,
    server: &ServerName,
    pool: &PoolName,
) -> Option<String> {
    let owner = foreign_leftovers(context, server, pool).last()?.owner();
    Some(format!(
        "has data of {owner}; name it, or run {}",
        shell!("pooldeck server release {}", server)
    ))
}

fn foreign_leftovers(
    context: &PlanContext<'_>,
    server: &ServerName,
    pool: &PoolName,
) -> Vec<Leftover> {
    let mut leftovers = context.data(server).leftovers;
    leftovers.retain(|leftover| !leftover.belongs_to(pool));
    leftovers
}

/// Describes the data on the servers that leave or join the pool.
pub(crate) fn describe<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let Some(pool) = &draft.pool else { return };
    let name = pool.name.clone();

    // A pool that is destroyed has no server to evacuate to.
    if draft.policy.leaving.len() < pool.members.len() {
        confirm_replica_loss(draft, context, &name);
    }
    note_staying_data(draft, context);
    note_leftovers(draft, context, &name);
}

/// Warns of the storage replicas on leaving servers, and requires typed confirmation.
fn confirm_replica_loss<R>(draft: &mut Draft<R>, context: &PlanContext<'_>, pool: &PoolName) {
    let mut holders = Vec::new();
    for server in &draft.policy.leaving {
        let record = context.data(server);
        if record.awaits_probe {
            let text = format!("{server} has not been probed for storage replicas");
            draft.summary.unknown.push(text);
        }

        let replicas = record.replicas();
        if replicas.is_empty() {
            continue;
        }

        let advice = if context.observed.is_lost(pool, server) {
            "bring it back and evacuate it first, or check that other servers have a copy"
        } else {
            "evacuate it first"
        };
        let message = format!("access to {replicas} on {server}; {advice}");
        let subject = replica_subject(server);
        draft.summary.warn(WarningKind::DataLoss, &subject, message);
        holders.push(server);
    }

    if !holders.is_empty() {
        let holders = format::list(holders, LISTED_SERVERS);
        draft.require_name(
            pool,
            format!("the data on {holders} may have no other copy"),
        );
    }
}

fn replica_subject(server: &ServerName) -> String {
    format!("replicas on {server}")
}

/// Describes the replicas on a server that leaves in `plan`, if its preview did not warn of them.
pub fn unconfirmed_replicas<R>(
    context: &PlanContext<'_>,
    plan: &Plan<R>,
    server: &ServerName,
) -> Option<String> {
    let replicas = context.data(server).replicas();
    if replicas.is_empty() || !plan.policy.leaving.contains(server) {
        return None;
    }

    let mut warnings = plan.summary.warnings_of(WarningKind::DataLoss);
    if warnings.any(|warning| warning.subject == replica_subject(server)) {
        return None;
    }
    Some(format!("would be lost: access to {replicas} on {server}"))
}

/// Names the data that the cleanup of the leaving servers does not delete.
fn note_staying_data<R>(draft: &mut Draft<R>, context: &PlanContext<'_>) {
    let summary = &mut draft.summary;
    let mut holders = Vec::new();
    for server in &draft.policy.leaving {
        let held = context.data(server).held;
        if held.is_empty() {
            continue;
        }

        // The servers of a large pool must not bury the other risks.
        let text = format!("data stays on {server}: {held}");
        if holders.len() < LISTED_SERVERS {
            summary.cautions.push(text);
        } else {
            summary.notes.push(text);
        }
        holders.push(server);
    }

    let argument = match holders[..] {
        [] => return,
        [only] => only.as_str(),
        _ => "NAME",
    };
    summary.cautions.push(format!(
        "other pools do not select {} automatically until {}",
        format::list(holders, LISTED_SERVERS),
        shell!("pooldeck server release {}", argument)
    ));
}

/// Names the data that other pools left on the joining servers.
fn note_leftovers<R>(draft: &mut Draft<R>, context: &PlanContext<'_>, pool: &PoolName) {
    // Every token that covers the pool can preview its plans.
    let is_visible = |owner: &PoolName| {
        let mut scopes = context.fleet.read_scopes.iter();
        scopes.all(|scope| !scope.covers(pool) || scope.covers(owner))
    };

    for server in &draft.policy.joining {
        for mut leftover in foreign_leftovers(context, server, pool) {
            leftover.redact(is_visible);
            draft.summary.preview_cautions.push(format!(
                "{server} still has data of {}, which {pool} can read: {}",
                leftover.owner(),
                leftover.data
            ));
        }
    }
}
