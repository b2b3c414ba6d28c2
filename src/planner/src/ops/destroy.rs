//! `pool destroy`: removes every member and returns the servers to the spare state.

use std::collections::BTreeSet;

use pooldeck_model::{
    BackupStatus, ClusterStatus, Diagnostic, Pool, PoolName, Role, ServerName,
    cluster::scheduling::Workload, hint, shell, suggest,
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, Request};
use crate::plan::{
    IfBlocked, PlanContext, PlanError, PlanSummary, RunPolicy, ServerGroup, WarningKind, builder,
    checks::removal, command::CommandLine, format, pods::PodImpact,
};

/// Destroys a pool.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Destroy {
    /// Pool name
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// Do not evict pods first (required if the API server is unreachable)
    #[arg(long)]
    pub without_drain: bool,
}

impl Operation for Destroy {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        destroy(context, self)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("pool destroy", &self.pool).flag("without-drain", self.without_drain)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "destroying"
    }
}

fn destroy(context: &PlanContext<'_>, request: &Destroy) -> Result<Draft, PlanError> {
    let pool = context.pool(&request.pool)?;
    if !request.without_drain {
        context.cluster(pool).map_err(|error| {
            Diagnostic::from(error).with_hint(hint!(
                "to delete the pool and all its data anyway, run {}",
                suggest!("pool destroy", "{} --without-drain", pool.name)
            ))
        })?;
    }

    let steps = if request.without_drain {
        builder::destroy_without_drain(pool)
    } else {
        builder::destroy(pool)
    };
    let names: Vec<ServerName> = pool.members.keys().cloned().collect();
    let mut draft = Draft::for_pool(Request::Destroy(request.clone()), pool.clone(), steps);
    draft.policy = policy(pool, request);
    draft.outgoing(&names, |_, _| "pool is destroyed".to_owned());
    if request.without_drain {
        draft.note_rollback("can be cancelled until the first kubelet is stopped");
    } else {
        draft.note_rollback("can be cancelled without loss until the first drain starts");
    }

    let summary = &mut draft.summary;
    let servers = format::count(names.len(), "server");
    summary.title = format!("destroy {}: {servers}", pool.name);
    summary.before = pool.capacity();
    summary.quorum.before = context.healthy(pool).into();
    summary.pods = PodImpact::losses(context, pool, &names, &names);

    let message = "all workloads, etcd data and emptyDir volumes";
    summary.warn(WarningKind::DataLoss, &pool.name, message);
    summary.cautions.push(describe_contents(context, pool));
    summary
        .notes
        .push("disks are not wiped: files in hostPath volumes stay on the servers".to_owned());
    summary
        .cautions
        .extend(removal::maintenance_notes(context, &names));

    if request.without_drain {
        let message = "running pods, which are stopped without graceful termination";
        summary.warn(WarningKind::ServiceLoss, &pool.name, message);
        summary.notes.push(removal::CLEANED_LATER.to_owned());
    } else {
        warn_undrainable_workers(summary, context, pool);
        warn_budgets(summary, context, pool);
        let names = format::list(&draft.control_planes, 3);
        summary
            .notes
            .push(format!("the control plane ({names}) is removed last"));
    }

    draft.require_name(
        &pool.name,
        format!("destroying {} cannot be undone", pool.name),
    );
    Ok(draft)
}

/// Describes the number of running pods and the latest backup.
fn describe_contents(context: &PlanContext<'_>, pool: &Pool) -> String {
    let cluster = context
        .observed
        .pools
        .get(&pool.name)
        .filter(|cluster| cluster.error.is_none());
    let nodes = cluster
        .into_iter()
        .flat_map(|cluster| cluster.nodes.values());
    let pods = match nodes.map(|node| node.pods as usize).sum() {
        0 => "pod count unknown".to_owned(),
        pods => format!(
            "{} running, including system pods",
            format::count(pods, "pod")
        ),
    };

    let backup = match context.observed.last_backup(pool) {
        BackupStatus::Unknown => "backup status unknown".to_owned(),
        BackupStatus::Never { .. } => "no backup".to_owned(),
        BackupStatus::Taken { at, .. } => {
            let at = at.strftime("%-d %b %H:%M UTC");
            let name = &pool.name;
            format!(
                "last backup {at} ({} shows whether it still exists)",
                shell!("pooldeck pool list-backups {}", name)
            )
        }
    };
    format!("{pods}; {backup}")
}

/// Warns about the workers whose drain cannot finish, because they are NotReady.
fn warn_undrainable_workers(summary: &mut PlanSummary, context: &PlanContext<'_>, pool: &Pool) {
    let workers: Vec<_> = pool.with_role(Role::Worker).map(|(name, _)| name).collect();
    for name in &workers {
        if !context.observed.is_lost(&pool.name, name) {
            continue;
        }

        // A resize cannot remove the last worker.
        let alternative = match workers.len() {
            1 => String::new(),
            _ => format!(
                ", or first run {}",
                shell!("pooldeck pool resize {} --remove {}", pool.name, name)
            ),
        };
        let message = format!(
            "{name} is unreachable and NotReady, so the run will wait for it; use `--without-drain`{alternative}"
        );
        summary.warn(WarningKind::Blocked, name, message);
    }

    removal::warn_stalled_drains(summary, context, pool, workers);
}

/// Warns about PodDisruptionBudgets, which cannot be satisfied once the last worker is drained.
fn warn_budgets(summary: &mut PlanSummary, context: &PlanContext<'_>, pool: &Pool) {
    let Some(cluster) = context.observed.pools.get(&pool.name) else {
        return;
    };

    let outcome = removal::blocked_drain_outcome(IfBlocked::Revert);
    let outcome = format!("{outcome}, and the pool is not destroyed");
    let Some(budgets) = &cluster.budgets else {
        let message = format!("cannot list PodDisruptionBudgets; {outcome}");
        summary.warn(WarningKind::Blocked, &pool.name, message);
        return;
    };

    // kubeadm's CoreDNS tolerates the control-plane taint, so its budget can still be met.
    let names: Vec<String> = budgets
        .keys()
        .filter(|name| !is_coredns_budget(cluster, name))
        .cloned()
        .collect();
    if !names.is_empty() {
        let message = format!(
            "PodDisruptionBudgets cannot be met without workers: {}; delete them first, or use `--without-drain`",
            format::list(&names, 3)
        );
        summary.warn(WarningKind::Blocked, &names.join(" "), message);
        summary.notes.push(outcome);
    }
}

/// Returns whether the PodDisruptionBudget `NAMESPACE/NAME` selects CoreDNS pods and no others.
///
/// kubeadm creates no such budget, so it can have any name.
fn is_coredns_budget(cluster: &ClusterStatus, budget: &str) -> bool {
    let workloads: BTreeSet<&Workload> = cluster
        .templates
        .iter()
        .filter(|template| template.budget.as_deref() == Some(budget))
        .map(|template| &template.workload)
        .collect();

    let coredns = Workload::new("Deployment", "kube-system/coredns");
    workloads == BTreeSet::from([&coredns])
}

/// Returns the policy that says from which point the pool can no longer be kept.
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
