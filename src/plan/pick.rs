
use super::{
    PlanError, Resize,
    candidates::{Exclusion, Survey},
    error::Shortage,
    select::{self, WorkerOption},
    team::worker_option,
    totals::ResizeTotals,
    workers::{self, WorkerQuery, WorkerSelection},
    world::PlanContext,
};
use crate::fleet::{Capacity, Pool, Role, ServerName};

/// Checks that servers named with `--add` are spare and those named with `--remove` are workers of
/// the pool.
pub(super) fn check_names(
    context: &PlanContext<'_>,
    pool: &Pool,
    request: &Resize,
    survey: &Survey<'_>,
) -> Result<(), PlanError> {
    for name in &request.add {
        if request.remove.contains(name) {
            return Err(PlanError::NotUsable {
                what: "taken",
                server: name.clone(),
                reason: "it is to be added and removed at once".to_owned(),
                hint: "name it once".to_owned(),
            });
        }
        if pool.members.contains_key(name) {
            continue;
        }
        if let Some(exclusion) = survey.excluded.iter().find(|exclusion| exclusion.server == *name) {
            return Err(PlanError::NotUsable {
                what: "taken",
                server: name.clone(),
                reason: exclusion.state.to_string(),
                hint: format!("`pooldeck server show {name}` says more; name another"),
            });
        }
        context.require_spare(survey, name)?;
    }
    for name in &request.remove {
        let reason = match pool.members.get(name).map(|member| member.role) {
            Some(Role::Worker) => continue,
            Some(Role::ControlPlane) if pool.with_role(Role::ControlPlane).count() == 1 => {
                "it is the control plane, and the only one\nhint: remove a worker, or destroy the pool"
            }
            Some(Role::ControlPlane) => {
                "it is a control plane, and none can take its place yet: one fewer would leave an even number, which bears no loss more\nhint: bring it back, or create a pool anew while a majority answers"
            }
            None => "it is not in it\nhint: `pooldeck pool show` lists its servers",
        };
        return Err(PlanError::NotRemovable {
            server: name.clone(),
            pool: pool.name.clone(),
            reason: reason.to_owned(),
        });
    }
    Ok(())
}

/// Selects the workers after the resize. Named servers always take precedence.
pub(super) fn select_workers<'a>(
    context: &PlanContext<'a>,
    pool: &'a Pool,
    request: &Resize,
    survey: &Survey<'a>,
) -> Result<WorkerSelection<'a>, PlanError> {
    let zone = |name: &ServerName| context.fleet.servers.get(name)?.zone.as_deref();
    let nodes = context.observed.pools.get(&pool.name);
    let unschedulable = |name: &ServerName| {
        let node = nodes.and_then(|cluster| cluster.nodes.get(name.as_str()));
        node.is_some_and(|node| !node.is_schedulable())
    };
    let disrupted_pods = |name: &ServerName| {
        let node = nodes.and_then(|cluster| cluster.nodes.get(name.as_str()));
        let leaving = node.and_then(|node| node.evictable.as_ref());
        let pods = leaving.into_iter().flat_map(|leaving| &leaving.named);
        let disrupted_pods = pods.filter(|pod| pod.loses_data() || !pod.blocked_by.is_empty());
        disrupted_pods.count()
    };
    let members = pool
        .with_role(Role::Worker)
        .filter(|(name, _)| !request.remove.contains(*name))
        .map(|(name, member)| WorkerOption {
            name,
            capacity: member.capacity,
            zone: zone(name),
            member: true,
            unschedulable: unschedulable(name),
            disrupted_pods: disrupted_pods(name),
        });
    let totals = ResizeTotals::of(pool, request);
    let shrinks = totals.as_ref().is_some_and(|totals| totals.shrinks);
    let all = members.chain(survey.candidates.iter().map(worker_option));
    let is_named = |it: &WorkerOption<'_>| request.add.contains(it.name);
    // A worker in maintenance is removed only by name.
    let in_maintenance = |it: &WorkerOption<'_>| context.fleet.maintenance(it.name, context.now).is_some();
    let (fixed, mut movable): (Vec<_>, Vec<_>) =
        all.partition(|it| is_named(it) || it.member && (!shrinks || in_maintenance(it)));
    if totals.is_none() {
        movable.clear();
    }
    let desired = totals.map_or_else(Capacity::default, |totals| totals.desired);
    let query = WorkerQuery {
        desired,
        shrinks,
        fixed: &fixed,
        movable: &movable,
        accept_less: request.accept_less,
    };
    workers::choose(&query).map_err(|near_match| {
        let all = fixed.iter().chain(&movable);
        PlanError::Shortage(Box::new(Shortage {
            desired,
            servers: all.clone().filter(|it| !it.member).count(),
            available: select::total(all),
            excluded: survey.excluded.iter().map(Exclusion::describe).collect(),
            qualifier: " with the workers of now",
            near_match: near_match.map(|near_match| near_match.text),
        }))
    })
}
