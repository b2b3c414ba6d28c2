//! `pool destroy`: removes every member and returns the servers to the spare state.

use crate::{
    model::{BackupStatus, Pool, Role, ServerName},
    plan::{
        Destroy, IfBlocked, PlanContext, PlanError, Request, RunPolicy, ServerGroup, builder,
        draft::Draft, format, pods::PodImpact, removal,
    },
};

pub(crate) fn destroy(context: &PlanContext<'_>, request: &Destroy) -> Result<Draft, PlanError> {
    let pool = context.pool(&request.pool)?;
    if !request.without_drain {
        context.cluster(pool)?;
    }
    let steps = builder::destroy(pool, !request.without_drain);
    let names: Vec<ServerName> = pool.members.keys().cloned().collect();
    let mut draft = Draft::for_pool(Request::Destroy(request.clone()), pool.clone(), steps);
    draft.policy = policy(pool, request);
    draft.outgoing(&names, |_, _| "the pool ends".to_owned());
    let single = pool.with_role(Role::ControlPlane).count() == 1;
    for it in &mut draft.summary.outgoing {
        if request.without_drain {
            "undone until the first kubelet of the pool is stopped; from then on the whole pool ends"
                .clone_into(&mut it.rollback);
        } else if it.role == Role::ControlPlane {
            let line = if single {
                "undone until its kubelet is stopped; from then on it is finished"
            } else {
                "undone until a control plane's kubelet is stopped; from then on all are finished"
            };
            line.clone_into(&mut it.rollback);
        }
    }
    let summary = &mut draft.summary;
    let servers = format::count(names.len(), "server");
    summary.title = format!("destroy {}: {servers}", pool.name);
    summary.before = pool.capacity();
    summary.desired_before = pool.desired;
    summary.quorum.before = context.healthy(pool);
    summary.pods = PodImpact::of(context, pool, &names, &names, &[]);
    // No node remains, so there is nothing to reschedule.
    summary.pods.rescheduling = None;
    summary.lost = vec![
        format!(
            "everything that the cluster of {} knows: its etcd is deleted",
            pool.name
        ),
        format!("the local data of its pods on {servers}"),
    ];
    summary.notes.push(describe_contents(context, pool));
    summary
        .notes
        .extend(removal::maintenance_notes(context, &names));
    if request.without_drain {
        summary
            .lost
            .push("whatever its pods are doing now: they are stopped, not asked".to_owned());
        summary.notes.push(
            "a server that cannot be reached owes its cleaning: it is leftovers until it is seen again and proved clean".to_owned(),
        );
    } else {
        let workers = pool.with_role(Role::Worker).map(|(name, _)| name);
        let lost = workers.filter(|name| context.observed.is_lost(&pool.name, name));
        let only_worker = pool.with_role(Role::Worker).count() == 1;
        summary.blocked.extend(lost.map(|name| {
            let first = if only_worker {
                String::new()
            } else {
                let pool = &pool.name;
                format!("give it up first with `pooldeck pool resize {pool} --remove {name}`, or ")
            };
            format!(
                "{name} is out of reach and not Ready: its drain cannot end; {first}end the pool with `--without-drain`"
            )
        }));
        let workers = pool.with_role(Role::Worker).map(|(name, _)| name);
        summary
            .blocked
            .extend(removal::stalled_drains(context, pool, workers));
        summary.blocked.extend(budget_warnings(context, pool));
        let names = format::list(pool.with_role(Role::ControlPlane).map(|(name, _)| name), 3);
        let control_planes = if single {
            format!("the control plane {names} goes last")
        } else {
            format!("the control planes {names} go last, together")
        };
        summary
            .notes
            .push(format!("{control_planes}, when every worker has left"));
    }
    draft.require_name(&pool.name, format!("everything in {} is lost", pool.name));
    Ok(draft)
}

/// Describes the number of running pods and the latest backup.
fn describe_contents(context: &PlanContext<'_>, pool: &Pool) -> String {
    let cluster = context.observed.pools.get(&pool.name);
    let cluster = cluster.filter(|it| it.error.is_none());
    let nodes = cluster.into_iter().flat_map(|it| it.nodes.values());
    let pods = match nodes.map(|node| node.pods as usize).sum() {
        0 => "how many pods run there is not known".to_owned(),
        pods => format!(
            "{} run there, the cluster's own among them",
            format::count(pods, "pod")
        ),
    };
    let backup = match context.observed.last_backup(pool) {
        BackupStatus::Unknown => "whether there is a backup is not known".to_owned(),
        BackupStatus::Never { .. } => "there is no backup".to_owned(),
        BackupStatus::Taken { at, .. } => {
            format!("the last backup is of {}", at.strftime("%-d %b %H:%M UTC"))
        }
    };
    format!("{pods}; {backup}")
}

/// Warns about PodDisruptionBudgets, which cannot be satisfied once the last worker is drained.
fn budget_warnings(context: &PlanContext<'_>, pool: &Pool) -> Vec<String> {
    let Some(cluster) = context.observed.pools.get(&pool.name) else {
        return Vec::new();
    };
    let outcome = removal::blocked_drain_outcome(IfBlocked::Back);
    // The control plane is kept if any worker remains.
    let outcome =
        format!("a drain that a disruption budget holds up {outcome}; the pool then stays");
    let Some(budget_warnings) = &cluster.budgets else {
        return vec![outcome];
    };
    // kubeadm's CoreDNS tolerates the control-plane taint, so its budget can still be met.
    let needs_worker = |name: &&String| !(name.starts_with("kube-system/") && name.contains("dns"));
    let names: Vec<&String> = budget_warnings.keys().filter(needs_worker).collect();
    if names.is_empty() {
        return Vec::new();
    }
    let names = format::list(names, 3);
    let first = format!(
        "no worker stays for pods that disruption budgets want to be ready: {names}; delete those budgets first, or end the pool with `--without-drain`"
    );
    vec![first, outcome]
}

fn policy(pool: &Pool, request: &Destroy) -> RunPolicy {
    if request.without_drain {
        // No Node is deleted, so a pool that survived would keep dead nodes.
        RunPolicy {
            decisive: pool.members.keys().cloned().collect(),
            works_without_api: true,
            ..RunPolicy::default()
        }
    } else {
        // A worker that stays needs its control planes, and no worker can stay without them.
        RunPolicy {
            groups: vec![ServerGroup::all(pool.members.keys())],
            decisive: builder::control_planes(pool).into_iter().collect(),
            ..RunPolicy::default()
        }
    }
}
