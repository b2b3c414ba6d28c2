//! `pool create`: selects control planes and workers from one placement group and bootstraps a
//! cluster.

use std::collections::BTreeMap;

use crate::{
    model::{Bytes, Capacity, Pool, Role, ServerName},
    plan::{
        Create, PlanError, Request, ServerGroup, builder,
        candidates::{Exclusion, Survey},
        cidr,
        cidr::allocate_node_cidr,
        context::PlanContext,
        draft::Draft,
        format, placement,
        placement::{Placement, worker_option},
        repos, workers,
    },
};

/// Supported control-plane counts. An even count adds no etcd fault tolerance.
pub const CONTROL_PLANES: [u8; 3] = [1, 3, 5];

pub(crate) fn create(context: &PlanContext<'_>, request: &Create) -> Result<Draft, PlanError> {
    if context.fleet.pools.contains_key(&request.pool) {
        return Err(PlanError::NameTaken(request.pool.clone()));
    }
    if !CONTROL_PLANES.contains(&request.control_planes) {
        return Err(PlanError::ControlPlanes(request.control_planes));
    }
    if request.desired == Capacity::default() && request.servers.is_empty() {
        return Err(PlanError::NoWorkers {
            hint: "ask for `--cores`, `--memory` or both, or name servers with `--server`"
                .to_owned(),
        });
    }
    let mut survey = context.survey();
    for name in &request.servers {
        context.require_spare(&survey, name)?;
    }
    let placement = best_placement(context, request, &mut survey)?;
    // All members share the placement group of the first control plane.
    let first = placement.control_planes.first();
    for (candidate, first) in survey.candidates.iter().zip(first.into_iter().cycle()) {
        if placement::group_of(candidate, request) != placement::group_of(first, request) {
            let reason = placement::describe_mismatch(first, candidate);
            survey
                .excluded
                .push(Exclusion::ineligible(candidate.name(), reason));
        }
    }
    finish(context, request, placement, &survey)
}

/// Returns the best placement of any group: fewest servers, then closest to the desired capacity.
fn best_placement<'a>(
    context: &PlanContext<'a>,
    request: &'a Create,
    survey: &mut Survey<'a>,
) -> Result<Placement<'a>, PlanError> {
    let groups = placement::group_candidates(request, survey)?;
    let mut best: Option<Placement<'a>> = None;
    let mut failure = None;
    for (group, candidates) in groups {
        match placement::place(context, request, group, candidates, &mut survey.excluded) {
            Ok(placement) if best.as_ref().is_none_or(|best| placement.rank < best.rank) => {
                best = Some(placement);
            }
            Ok(_) => {}
            Err(error) => failure = Some(more_useful(failure, error)),
        }
    }
    best.ok_or_else(|| {
        failure.unwrap_or_else(|| placement::shortage(request.desired, [], &survey.excluded, None))
    })
}

/// Picks the more useful error. Of two shortages, that is the one with more capacity available.
fn more_useful(current: Option<PlanError>, other: PlanError) -> PlanError {
    let available = |error: &PlanError| match error {
        PlanError::Shortage(shortage) => (shortage.available.cores, shortage.available.memory),
        _ => (0, Bytes(0)),
    };
    match current {
        Some(current) if available(&current) >= available(&other) => current,
        _ => other,
    }
}

fn finish(
    context: &PlanContext<'_>,
    request: &Create,
    placement: Placement<'_>,
    survey: &Survey<'_>,
) -> Result<Draft, PlanError> {
    let hardware: Capacity = placement.workers.iter().map(|it| it.capacity).sum();
    let (pool, incoming) = new_pool(context, request, &placement, hardware)?;
    let desired = pool.desired;
    let steps = builder::change(&builder::MembershipChange {
        pool: &pool,
        fleet: context.fleet,
        repos: &placement.repos,
        incoming: &incoming,
        outgoing: &[],
        lost: &[],
        unavailable: &[],
        accepted_losses: "",
    });
    let workers: Vec<_> = placement.workers.iter().map(worker_option).collect();
    let all = request.control_planes;
    let reason = |name: &ServerName, role: Role| match role {
        Role::ControlPlane => {
            let which = if all == 1 {
                "the smallest that is fit for a control plane"
            } else {
                "of the smallest that are fit for a control plane, spread over zones"
            };
            let enough = " and leaves enough for the workers";
            format!("{which}{}", if placement.smallest { "" } else { enough })
        }
        Role::Worker if request.servers.contains(name) => "picked by hand".to_owned(),
        Role::Worker => workers::reason_to_add(&workers, name, desired),
    };
    let with_role = |role| pool.with_role(role).map(|(name, _)| name);
    let groups = vec![
        ServerGroup::all(with_role(Role::ControlPlane)),
        ServerGroup::at_least(1, with_role(Role::Worker)),
    ];
    let mut draft = Draft::for_pool(Request::Create(request.clone()), pool, steps);
    draft.policy.groups = groups;
    draft.incoming(&incoming, reason);
    let summary = &mut draft.summary;
    let count = format::count(placement.workers.len(), "worker");
    let planes = format::count(all.into(), "control plane");
    summary.title = format!("create {}: {planes} and {count}", request.pool);
    summary.desired = desired;
    summary.after = hardware;
    (summary.quorum.lowest, summary.quorum.after) = ((0, all), (all, all));
    summary.near_match = placement.near_match;
    summary.unknown.extend(repos::untested(&placement.version));
    draft.note_pool(&placement.repos);
    let protected = "it is protected from the beginning: whatever takes servers away from it wants its name typed";
    draft.summary.notes.push(protected.to_owned());
    draft.note_survey(survey);
    Ok(draft)
}

/// Builds the pool record and lists its servers, control planes first.
fn new_pool(
    context: &PlanContext<'_>,
    request: &Create,
    placement: &Placement<'_>,
    hardware: Capacity,
) -> Result<(Pool, Vec<ServerName>), PlanError> {
    let (pods, services) = (request.pod_cidr, request.service_cidr);
    let (pod_cidr, service_cidr) = cidr::choose(
        context.fleet,
        context.observed,
        context.site,
        pods,
        services,
    )?;
    let mut desired = request.desired;
    // If only servers were named, their total becomes the desired capacity.
    if !request.servers.is_empty() && desired == Capacity::default() {
        desired = hardware;
    }
    let mut pool = Pool {
        retired_cidr_indexes: std::collections::BTreeSet::new(),
        name: request.pool.clone(),
        desired,
        version: format!("v{}", placement.version),
        pod_cidr,
        service_cidr,
        repos: placement.sources.clone(),
        env: None,
        protected: true,
        generation: 0,
        members: BTreeMap::new(),
    };
    let control_planes = placement.control_planes.iter();
    let control_planes = control_planes.map(|it| (it, Role::ControlPlane));
    let all = control_planes.chain(placement.workers.iter().map(|it| (it, Role::Worker)));
    let mut names = Vec::new();
    for (it, role) in all {
        let member = allocate_node_cidr(context.fleet, &pool, it, role)?;
        pool.members.insert(it.name().clone(), member);
        names.push(it.name().clone());
    }
    Ok((pool, names))
}
