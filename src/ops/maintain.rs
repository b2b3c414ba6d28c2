//! `server maintain` and `server return`: drain a worker that stays in its pool, and uncordon it
//! afterwards.
//!
//! Only one worker per pool can be in maintenance, and another must be schedulable.

use crate::{
    model::{Capacity, Maintenance, Pool, Role, ServerName},
    plan::{
        IfBlocked, Maintain, PlanError, Request, Return, builder, context::PlanContext,
        draft::Draft, pods, pods::PodImpact, removal,
    },
    steps::DRAIN_SECONDS,
};

const DRAINED: &str = "emptied";
const RETURNED: &str = "returned";

pub(crate) fn maintain(context: &PlanContext<'_>, request: &Maintain) -> Result<Draft, PlanError> {
    let (pool, name) = (context.pool(&request.pool)?, &request.server);
    let capacity = check_drainable(context, pool, name)?;
    let drained = [name.clone()];
    let pods = PodImpact {
        temporary: true,
        ..PodImpact::of(context, pool, &drained, &[], &[])
    };
    let mut draft = Draft::for_pool(
        Request::Maintain(request.clone()),
        pool.clone(),
        builder::maintain(pool, request, &pods.accepted_losses()),
    );
    let summary = &mut draft.summary;
    summary.title = format!("put {name} of {} into maintenance", pool.name);
    (summary.before, summary.after) = (pool.capacity(), pool.capacity().saturating_sub(capacity));
    unchanged(&mut draft, context, pool);
    let summary = &mut draft.summary;
    summary.pods = pods;
    summary.blocked = removal::stalled_drains(context, pool, drained.iter());
    let until = request.until.strftime("%-d %b %H:%M UTC");
    summary.notes = vec![
        format!("until {until}: {}", request.reason),
        format!(
            "{name} stays in {}; nobody but a person brings it back (`pooldeck server return {name}`), also when the time is over",
            pool.name
        ),
        format!(
            "cancelled, or blocked for {} min, it takes pods again; those that have moved stay where they are",
            DRAIN_SECONDS / 60
        ),
    ];
    summary.unknown = pods::unknown(context, pool, &drained);
    summary.pods.if_blocked = removal::blocked_drain_outcome(IfBlocked::Back);
    let large = removal::confirmation_reason(pool, [(name, capacity)].into_iter());
    removal::require_name_if_risky(&mut draft, pool, large.into_iter());
    Ok(draft)
}

pub(crate) fn end_maintenance(
    context: &PlanContext<'_>,
    request: &Return,
) -> Result<Draft, PlanError> {
    let (pool, name) = (context.pool(&request.pool)?, &request.server);
    let capacity = worker_capacity(pool, name, RETURNED)?;
    let cluster = context.cluster(pool)?;
    let refused = |reason: String, hint: String| refused(name, RETURNED, reason, hint);
    let record = context.fleet.maintenance_windows.get(name);
    let Some(Maintenance {
        note,
        run: Some(run),
    }) = record
    else {
        return Err(refused(
            "it is not in maintenance".to_owned(),
            format!(
                "`pooldeck server show {name}` says what it is; a cordon that a person set is lifted with kubectl"
            ),
        ));
    };
    if !cluster
        .nodes
        .get(name.as_str())
        .is_some_and(|node| node.ready)
    {
        return Err(refused(
            "its node is not Ready".to_owned(),
            format!(
                "switch it on and wait for its kubelet; `pooldeck pool resize {} --remove {name}` takes it out",
                pool.name
            ),
        ));
    }
    let mut draft = Draft::for_pool(
        Request::Return(request.clone()),
        pool.clone(),
        builder::end_maintenance(pool, name, *run),
    );
    let summary = &mut draft.summary;
    summary.title = format!("return {name} to {} from maintenance", pool.name);
    (summary.before, summary.after) = (pool.capacity().saturating_sub(capacity), pool.capacity());
    summary.notes = vec![
        format!("it was put aside by {}: {}", note.by, note.reason),
        format!("only the cordon of run {run} is lifted; pods come when something makes new ones"),
    ];
    unchanged(&mut draft, context, pool);
    Ok(draft)
}

/// Fills in the desired capacity and quorum, which maintenance does not change.
fn unchanged(draft: &mut Draft, context: &PlanContext<'_>, pool: &Pool) {
    let summary = &mut draft.summary;
    (summary.desired, summary.desired_before) = (pool.desired, pool.desired);
    let healthy = context.healthy(pool);
    summary.quorum = crate::plan::Quorum {
        before: healthy,
        lowest: healthy,
        after: healthy,
    };
}

/// Checks that the worker can be drained now and returns its capacity.
fn check_drainable(
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
) -> Result<Capacity, PlanError> {
    let capacity = worker_capacity(pool, name, DRAINED)?;
    context.cluster(pool)?;
    let refused = |reason: &str, hint: String| refused(name, DRAINED, reason.to_owned(), hint);
    let fleet = context.fleet;
    if fleet
        .maintenance_windows
        .get(name)
        .is_some_and(|it| it.run.is_some())
    {
        return Err(refused(
            "it is in maintenance already",
            format!(
                "`pooldeck server return {name}` ends it, `pooldeck server maintain {name}` prolongs it"
            ),
        ));
    }
    let others = pool.with_role(Role::Worker).map(|(other, _)| other);
    let others: Vec<&ServerName> = others.filter(|other| *other != name).collect();
    let in_maintenance = |other: &&&ServerName| fleet.maintenance_windows.contains_key(**other);
    if let Some(other) = others.iter().find(in_maintenance) {
        return Err(refused(
            &format!("{other} of {} is in maintenance: one at a time", pool.name),
            format!("`pooldeck server return {other}` first"),
        ));
    }
    if others.is_empty() {
        return Err(refused(
            "it is the only worker: its pods would have nowhere to go",
            format!(
                "add one first: `pooldeck pool resize {} --add SERVER`",
                pool.name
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
    let is_schedulable = |other: &&&ServerName| {
        node(other).is_some_and(|node| node.is_schedulable() && (tainted || !node.tainted))
    };
    if !others.iter().any(|other| is_schedulable(&other)) {
        return Err(refused(
            "no other worker takes pods now: its own would have nowhere to go",
            format!(
                "`pooldeck pool show {}` shows why, or add a server first",
                pool.name
            ),
        ));
    }
    if context.observed.is_lost(&pool.name, name) {
        return Err(refused(
            "it is out of reach and not Ready: its pods cannot be asked to end",
            format!(
                "bring it back, or give it up with `pooldeck pool resize {} --remove {name}`",
                pool.name
            ),
        ));
    }
    Ok(capacity)
}

/// Returns the capacity of `name`, which must be a worker of the pool.
fn worker_capacity(
    pool: &Pool,
    name: &ServerName,
    what: &'static str,
) -> Result<Capacity, PlanError> {
    match pool.members.get(name) {
        Some(member) if member.role == Role::Worker => Ok(member.capacity),
        Some(_) => Err(refused(
            name,
            what,
            if pool.with_role(Role::ControlPlane).count() == 1 {
                format!(
                    "it is the only control plane of {}: without it nobody moves pods",
                    pool.name
                )
            } else {
                format!(
                    "it is a control plane of {}, and only workers are",
                    pool.name
                )
            },
            "work on it while its pool may stand still, or make the pool anew elsewhere".to_owned(),
        )),
        None => Err(refused(
            name,
            what,
            format!("it is not in {}", pool.name),
            format!("`pooldeck pool show {}` lists its servers", pool.name),
        )),
    }
}

fn refused(name: &ServerName, what: &'static str, reason: String, hint: String) -> PlanError {
    PlanError::NotUsable {
        server: name.clone(),
        what,
        reason,
        hint,
    }
}
