//! `server maintain` and `server return`: drain a member that stays in its pool, and uncordon it
//! afterwards.
//!
//! Only one worker per pool can be in maintenance, and another must be schedulable. A control plane
//! can be if etcd keeps quorum without it.

use jiff::Timestamp;
use pooldeck_model::{
    Capacity, Hint, Maintenance, Pool, PoolName, Role, ServerName,
    cluster::etcd::REDUNDANT_CONTROL_PLANES, hint, shell, suggest,
};
use serde::{Deserialize, Serialize};

use super::{Draft, Operation, Request};
use crate::plan::{
    IfBlocked, OnFailure, PlanError, StateChange, Step, WarningKind, builder,
    checks::{health, removal},
    command::CommandLine,
    context::PlanContext,
    format::list,
    pods::{self, PodImpact},
};

/// Drains a member for maintenance.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Maintain {
    pub pool: PoolName,
    pub server: ServerName,
    /// When the maintenance is expected to end. The member is not uncordoned automatically.
    pub until: Timestamp,
    pub reason: String,
}

impl Operation for Maintain {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        maintain(context, self)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("server maintain", &self.server)
            .option("until", [self.until])
            .option("reason", [&self.reason])
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn server(&self) -> Option<&ServerName> {
        Some(&self.server)
    }
}

/// Ends the maintenance of a member.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Return {
    pub pool: PoolName,
    pub server: ServerName,
}

impl Operation for Return {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        end_maintenance(context, self)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("server return", &self.server)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn server(&self) -> Option<&ServerName> {
        Some(&self.server)
    }
}

fn maintain(context: &PlanContext<'_>, request: &Maintain) -> Result<Draft, PlanError> {
    let pool = context.pool(&request.pool)?;
    let name = &request.server;
    let capacity = check_drainable(context, pool, name)?;

    let drained = [name.clone()];
    let pods = PodImpact::temporary(context, pool, &[drained.to_vec()]);
    let mut draft = Draft::for_pool(
        Request::Maintain(request.clone()),
        pool.clone(),
        maintenance_steps(pool, request, &pods.accepted_losses()),
    );
    draft.baseline(context, pool);
    draft.note_rollback("cancelling uncordons the node; evicted pods do not move back");

    let summary = &mut draft.summary;
    summary.title = format!("start maintenance of {name} in {}", pool.name);
    summary.after = pool.capacity().saturating_sub(capacity);
    summary.pods = pods;
    summary.unknown = pods::unknown(context, pool, &drained);
    let until = request.until.strftime("%-d %b %H:%M UTC");
    summary.notes = vec![format!("until {until}: {}", request.reason)];
    summary.effects = vec![format!(
        "{name} stays cordoned until you run {}",
        shell!("pooldeck server return {}", name)
    )];

    removal::warn_stalled_drains(summary, context, pool, &drained);
    removal::note_if_blocked(summary, IfBlocked::Revert);

    // Unlike a reboot, maintenance keeps a workload that needs this server down after the run.
    let down = list(summary.pods.down_until_return(), 2);
    let reason = if down.is_empty() {
        removal::confirmation_reason(pool, 1, capacity)
    } else {
        Some(format!("{down} will be down until {name} returns"))
    };
    removal::require_name_if_risky(&mut draft, pool, reason);

    if pool.is_control_plane(name) {
        let summary = &mut draft.summary;
        let (ready, total) = summary.quorum.before;
        summary.keeps_quorum = true;
        summary.quorum.lowest = (ready.saturating_sub(1), total);
        let message = format!(
            "while {name} is off, etcd tolerates one failure less, and auto-heal does not replace it"
        );
        summary.warn(WarningKind::Disruption, name, message);
        draft.require_name(
            &pool.name,
            format!("the control plane {name} is taken out of service"),
        );
    }
    Ok(draft)
}

fn end_maintenance(context: &PlanContext<'_>, request: &Return) -> Result<Draft, PlanError> {
    let pool = context.pool(&request.pool)?;
    let name = &request.server;
    let capacity = workload_capacity(pool, name, "return")?;
    let cluster = context.cluster(pool)?;
    let reject = |reason: String, hint: Hint| PlanError::cannot("return", name, reason, hint);

    let record = context.fleet.maintenance_windows.get(name);
    let Some(Maintenance {
        note,
        run: Some(run),
    }) = record
    else {
        return Err(reject(
            "it is not in maintenance".to_owned(),
            format!(
                "if it was cordoned manually, run {}",
                shell!("kubectl uncordon {}", name)
            )
            .into(),
        ));
    };

    if !cluster
        .nodes
        .get(name.as_str())
        .is_some_and(|node| node.ready)
    {
        return Err(reject(
            "the node is NotReady".to_owned(),
            hint!(
                "power it on and wait for kubelet, or run {}",
                suggest!("pool resize", "{} --remove {name}", pool.name)
            ),
        ));
    }

    let mut draft = Draft::for_pool(
        Request::Return(request.clone()),
        pool.clone(),
        builder::end_maintenance(context, pool, name, *run),
    );
    draft.baseline(context, pool);

    let summary = &mut draft.summary;
    summary.title = format!("end maintenance of {name} in {}", pool.name);
    summary.before = pool.capacity().saturating_sub(capacity);
    summary.notes = vec![
        format!("maintenance started by {}: {}", note.by, note.reason),
        format!("removes the cordon set by run {run}; running pods are not rebalanced"),
    ];
    Ok(draft)
}

/// Checks that the member can be drained now and returns its capacity.
fn check_drainable(
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
) -> Result<Capacity, PlanError> {
    let capacity = workload_capacity(pool, name, "drain")?;
    context.cluster(pool)?;
    let reject = |reason: &str, hint: Hint| PlanError::cannot("drain", name, reason, hint);

    let fleet = context.fleet;
    if fleet
        .maintenance_windows
        .get(name)
        .is_some_and(|maintenance| maintenance.run.is_some())
    {
        return Err(reject(
            "it is already in maintenance",
            hint!(
                "end it with {}, or extend it with {}",
                suggest!("server return", "{name}"),
                suggest!("server maintain", "{name}")
            ),
        ));
    }

    if pool.is_control_plane(name) {
        require_quorum_without(context, pool, name)?;
        // The remaining checks are about workloads, which this control plane does not run.
        if capacity == Capacity::default() {
            return Ok(capacity);
        }
    }

    let others: Vec<&ServerName> = pool
        .workload_nodes()
        .map(|(other, _)| other)
        .filter(|other| *other != name)
        .collect();
    if let Some(other) = others
        .iter()
        .find(|other| fleet.maintenance_windows.contains_key(**other))
    {
        return Err(reject(
            &format!("{other} is in maintenance, and a pool allows one at a time"),
            hint!("run {} first", suggest!("server return", "{other}")),
        ));
    }
    if others.is_empty() {
        return Err(reject(
            "it is the only worker, so its pods cannot be rescheduled",
            hint!(
                "add a worker with {}",
                suggest!("pool resize", "{} --add SERVER", pool.name)
            ),
        ));
    }

    let nodes = context
        .observed
        .pools
        .get(&pool.name)
        .map(|cluster| &cluster.nodes);
    let node = |name: &ServerName| nodes.and_then(|nodes| nodes.get(name.as_str()));
    // Pods on a tainted node may tolerate another tainted node.
    let tainted = node(name).is_some_and(|node| node.tainted);
    let has_destination = others.iter().any(|other| {
        node(other).is_some_and(|node| node.is_schedulable() && (tainted || !node.tainted))
    });
    if !has_destination {
        return Err(reject(
            "no other worker is schedulable",
            format!(
                "check {}, or add a worker",
                shell!("pooldeck pool show {}", pool.name)
            )
            .into(),
        ));
    }

    if context.observed.is_lost(&pool.name, name) {
        return Err(reject(
            "it is unreachable and NotReady, so its pods cannot terminate",
            hint!(
                "restore it, or force-remove it with {}",
                suggest!("pool resize", "{} --remove {name}", pool.name)
            ),
        ));
    }
    Ok(capacity)
}

/// Returns the capacity that the member `name` offers to workloads.
fn workload_capacity(pool: &Pool, name: &ServerName, verb: &str) -> Result<Capacity, PlanError> {
    if !pool.members.contains_key(name) {
        let pool = &pool.name;
        let reason = format!("it is not a member of pool \"{pool}\"");
        return Err(PlanError::cannot(
            verb,
            name,
            reason,
            format!("see {}", shell!("pooldeck pool show {}", pool)),
        ));
    }

    let own = pool.workload_nodes().filter(|(node, _)| *node == name);
    Ok(own.map(|(_, capacity)| capacity).sum())
}

/// Fails unless etcd reports that it keeps quorum while the control plane `name` is off.
fn require_quorum_without(
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
) -> Result<(), PlanError> {
    let reject = |reason: String, hint: Hint| Err(PlanError::cannot("drain", name, reason, hint));
    let pool_name = &pool.name;
    if pool.with_role(Role::ControlPlane).count() < REDUNDANT_CONTROL_PLANES {
        return reject(
            format!("pool \"{pool_name}\" has no API server without this control plane"),
            hint!(
                "use three control planes, or reboot it with {}",
                suggest!("pool reboot", "{pool_name} --server {name}")
            ),
        );
    }

    let etcd = context
        .health(pool)
        .etcd()
        .and_then(|etcd| etcd.ok_or("it is external"));
    let etcd = match etcd {
        Ok(etcd) => etcd,
        Err(cause) => {
            return reject(
                format!("the state of etcd is unknown: {cause}"),
                format!("see {}", shell!("pooldeck pool show {}", pool_name)).into(),
            );
        }
    };

    let voters = health::voters_without(context, pool, etcd, name);
    if !voters.has_quorum() {
        return Err(health::quorum_error(pool, etcd, name, voters).into());
    }
    Ok(())
}

/// Returns the steps that drain a member and put it into maintenance.
fn maintenance_steps(pool: &Pool, request: &Maintain, accepted_losses: &str) -> Vec<Step> {
    let mut builder = builder::StepBuilder::new(OnFailure::RollBack);
    let drained = builder::drain(&mut builder, pool, &request.server, &[], accepted_losses);
    builder
        .policy(drained)
        .on_success
        .push(StateChange::StartMaintenance {
            until: request.until,
            reason: request.reason.clone(),
        });
    builder.steps
}
