//! Applies the health model to every plan: the quorum check, and the faults that affect the run.

use std::collections::BTreeSet;

use pooldeck_model::{
    Diagnostic, ErrorKind, Pool, ServerName,
    cluster::etcd::{EtcdAlarm, EtcdStatus, Voters},
    health::{Fault, FaultKind},
};

use crate::{
    plan::{Action, PlanContext, PlanError, RunsOn, WarningKind, draft::Draft, format},
    steps::Outage,
};

/// How many faults a preview lists besides those that affect the run.
const LISTED_FAULTS: usize = 3;

/// Checks that etcd keeps quorum while each step that stops a member runs, and makes those steps
/// check it again before they start.
///
/// A pool with fewer than three control planes cannot keep quorum, so the operator confirms the
/// downtime instead. The same applies while etcd rejects writes.
///
/// # Errors
/// If a larger pool would lose quorum, or etcd's state is unknown.
pub(crate) fn check_quorum<R>(
    draft: &mut Draft<R>,
    context: &PlanContext<'_>,
) -> Result<(), PlanError> {
    let Some(pool) = existing_pool(draft, context) else {
        return Ok(());
    };
    let stops_member = |step: &crate::plan::Step| {
        step.action.spec().outage == Outage::Etcd && pool.is_control_plane(&step.target)
    };
    let stopping = draft.steps.iter().filter(|step| stops_member(step));
    let stopped: BTreeSet<_> = stopping.map(|step| step.target.clone()).collect();
    let Some(first) = stopped.first() else {
        return Ok(());
    };
    let etcd = context.health(pool).etcd().map_err(|cause| {
        let message = format!("cannot restart {first}: the state of etcd is unknown");
        let hint = format!("see `pooldeck pool show {}`", pool.name);
        Diagnostic::new(ErrorKind::Unavailable, message)
            .with_cause(cause)
            .with_hint(hint)
    })?;
    let (ready, total) = draft.summary.quorum.before;
    draft.summary.quorum.lowest = (ready.saturating_sub(1), total);
    let Some(mut etcd) = etcd.cloned() else {
        if total == 1 {
            confirm_downtime(draft, pool, first, "the only control plane");
        }
        return Ok(());
    };
    let removals = draft
        .steps
        .iter()
        .filter(|it| it.action == Action::RemoveStaleMember);
    let removed: Vec<_> = removals
        .filter_map(|it| it.env.get("POOLDECK_MEMBER"))
        .collect();
    etcd.members
        .retain(|it| !removed.contains(&&it.id.to_string()));
    // During an alarm, the operator may confirm a loss of quorum. A pool that also has a failed
    // control plane could otherwise be neither repaired nor changed.
    let is_unusable = etcd.has_alarm(EtcdAlarm::NoSpace);
    let remaining = stopped
        .iter()
        .map(|name| (voters_without(context, pool, &etcd, name), name));
    let Some((voters, name)) = remaining.min_by_key(|(voters, _)| voters.healthy) else {
        return Ok(());
    };
    if voters.has_quorum() {
        draft.summary.keeps_quorum = true;
        for step in draft.steps.iter_mut().filter(|step| stops_member(step)) {
            step.policy.requires_quorum = true;
        }
    } else if total == 1 && voters.total == 1 {
        confirm_downtime(draft, pool, name, "the only control plane");
    } else if total == 2 && voters.total == 2 || is_unusable {
        confirm_downtime(draft, pool, name, "which etcd needs for quorum");
    } else {
        return Err(quorum_error(pool, &etcd, name, voters).into());
    }
    Ok(())
}

/// Counts the voters without `server` and the control planes in maintenance, which may stop at any time.
pub(crate) fn voters_without(
    context: &PlanContext<'_>,
    pool: &Pool,
    etcd: &EtcdStatus,
    server: &ServerName,
) -> Voters {
    let maintained = context.fleet.maintenance_windows.keys();
    let maintained = maintained.filter(|name| pool.is_control_plane(name));
    etcd.voters_without(pool, &maintained.chain([server]).collect::<Vec<_>>())
}

/// Explains why `server` must not be stopped: only `remaining` would be healthy without it.
pub fn quorum_error(
    pool: &Pool,
    etcd: &EtcdStatus,
    server: &ServerName,
    remaining: Voters,
) -> Diagnostic {
    let message = format!("etcd would lose quorum without {server}: {remaining} would be healthy");
    let error = Diagnostic::new(ErrorKind::FailedPrecondition, message);
    match etcd.describe_unhealthy(pool) {
        cause if cause.is_empty() => {
            error.with_hint("compare `etcdctl member list` with the pool's control planes")
        }
        cause => error.with_cause(cause).with_hint(etcd.quorum_hint(pool)),
    }
}

fn confirm_downtime<R>(draft: &mut Draft<R>, pool: &Pool, server: &ServerName, role: &str) {
    let message =
        format!("API downtime while {server}, {role}, restarts; pods on other nodes keep running");
    draft.summary.warn(WarningKind::Disruption, server, message);
    draft.require_name(&pool.name, "the Kubernetes API will be down".to_owned());
}

/// Adds the pool's faults to the preview.
///
/// # Errors
/// If the run has to write to the cluster, and etcd rejects writes.
pub(crate) fn account_for_faults<R>(
    draft: &mut Draft<R>,
    context: &PlanContext<'_>,
) -> Result<(), PlanError> {
    let Some(pool) = existing_pool(draft, context).filter(|_| !draft.steps.is_empty()) else {
        return Ok(());
    };
    let uses_api = draft
        .steps
        .iter()
        .any(|it| it.action.runs_on() == RunsOn::ControlPlane);
    if !uses_api || draft.policy.works_without_api {
        return Ok(());
    }
    let health = context.health(pool);
    let mut faults = health.faults();
    if let Some(fault) = faults.iter().find(|it| it.kind == FaultKind::EtcdAlarm) {
        let message = format!("cannot change pool \"{}\": {}", pool.name, fault.cause);
        return Err(PlanError::precondition(message, fault.hint()));
    }
    if draft.policy.leaving.len() == pool.members.len() {
        return Ok(());
    }
    // The operation describes its own servers, and nodes that are down.
    let targets: BTreeSet<_> = draft.steps.iter().map(|it| it.target.clone()).collect();
    faults.retain(|fault| {
        fault.is_persistent(context.now)
            && !matches!(fault.kind, FaultKind::NotReady | FaultKind::NodeMissing)
            && fault.server.as_ref().is_none_or(|name| {
                !targets.contains(name) && context.fleet.maintenance(name, context.now).is_none()
            })
    });
    let cluster = context.observed.pools.get(&pool.name);
    let mut webhooks = cluster
        .into_iter()
        .flat_map(|it| it.broken_webhooks.iter().flatten());
    let rejects_pods = webhooks.any(|it| it.rejects_pods);
    let stops_pods = |fault: &Fault| match fault.kind {
        FaultKind::Webhook => rejects_pods,
        kind => matches!(
            kind,
            FaultKind::PodNetwork | FaultKind::ApiEndpoint | FaultKind::CniMissing
        ),
    };
    let starts_pods =
        draft.steps.iter().any(crate::plan::Step::evicts) || !draft.policy.joining.is_empty();
    let (blocking, other): (Vec<_>, Vec<_>) =
        faults.iter().partition(|it| starts_pods && stops_pods(it));
    let summary = &mut draft.summary;
    if let Some(fault) = blocking.first() {
        summary.pods_may_not_start = true;
        let message = format!("new pods may not start: {fault}");
        summary.warn(WarningKind::Disruption, &fault.kind, message);
    }
    for fault in other.iter().take(LISTED_FAULTS) {
        match fault.kind {
            FaultKind::HealthUnknown => summary.unknown.push(fault.to_string()),
            _ => summary.cautions.push(fault.to_string()),
        }
    }
    if let Some(count @ 1..) = other.len().checked_sub(LISTED_FAULTS) {
        let more = format::count(count, "more fault");
        summary
            .cautions
            .push(format!("{more}; see `pooldeck pool show {}`", pool.name));
    }
    Ok(())
}

/// Returns the hosts of the etcd members that belong to servers pending cleanup. A change of the
/// control planes removes them, because etcd accepts no new member beside one that is down.
///
/// # Errors
/// If etcd has any other member besides the control planes. Only `pool repair` removes those.
pub(crate) fn abandoned_members<'a>(
    context: &PlanContext<'a>,
    pool: &'a Pool,
) -> Result<Vec<&'a str>, PlanError> {
    let health = context.health(pool);
    let etcd = health.etcd().ok().flatten();
    let extra: Vec<_> = etcd
        .into_iter()
        .flat_map(|it| it.extra_members(pool))
        .collect();
    let is_foreign = extra
        .iter()
        .any(|member| health.former_control_plane(member).is_none());
    let mut faults = health.pool_faults().into_iter();
    match faults.find(|it| is_foreign && it.kind == FaultKind::EtcdExtraMember) {
        Some(fault) => Err(PlanError::precondition(
            format!("cannot change the control planes: {}", fault.cause),
            fault.hint(),
        )),
        None => Ok(extra.iter().map(|it| it.host.as_str()).collect()),
    }
}

/// Returns the stored record of the plan's pool, which has no joining members.
fn existing_pool<'a, R>(draft: &Draft<R>, context: &PlanContext<'a>) -> Option<&'a Pool> {
    context.fleet.pools.get(&draft.pool.as_ref()?.name)
}
