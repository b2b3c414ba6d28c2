//! `pool resize`: adds and removes workers, by capacity or by name.
//!
//! Workers are removed only if the request names them or lowers a total. Control planes are never
//! removed.

use super::{
    PlanError, Request, Resize, Step,
    candidates::Survey,
    draft::Draft,
    leaving,
    members::allocate_node_cidr,
    pick,
    pods::PodImpact,
    reasons, room,
    select::{self, WorkerOption, CapacityWeights},
    settings::{self, ResolvedRepos},
    steps::{self, missed::sync_routes},
    totals::{self, ResizeTotals},
    version, words,
    workers::WorkerSelection,
    world::PlanContext,
};
use crate::fleet::{Capacity, Pool, Role, ServerName};

/// The membership change that a resize resolves to.
struct Resolution<'a> {
    /// The pool before the change.
    pool: &'a Pool,
    request: &'a Resize,
    totals: Option<ResizeTotals>,
    /// All workers after the change.
    workers: Vec<WorkerOption<'a>>,
    incoming: Vec<ServerName>,
    outgoing: Vec<ServerName>,
}

pub(super) fn resize(context: &PlanContext<'_>, request: &Resize) -> Result<Draft, PlanError> {
    let pool = context.pool(&request.pool)?;
    context.cluster(pool)?;
    let mut survey = context.survey();
    room::retain_compatible(context, pool, &mut survey);
    pick::check_names(context, pool, request, &survey)?;
    let WorkerSelection { workers, near_match, .. } = pick::select_workers(context, pool, request, &survey)?;
    let resolution = resolve(pool, request, workers)?;
    let next = resolution.pool_during_run(context, &survey)?;
    let repos = ResolvedRepos::of(&pool.repos, &settings::parse_version(&next.version)?)?;
    let lost: Vec<ServerName> = resolution
        .outgoing
        .iter()
        .filter(|name| context.observed.is_lost(&pool.name, name))
        .cloned()
        .collect();
    let joining = resolution.workers.iter().filter(|it| !it.member);
    let joining: Vec<Capacity> = joining.map(|it| it.capacity).collect();
    let pods = PodImpact::of(context, pool, &resolution.outgoing, &lost, &joining);
    let steps = resolution.steps(context, &next, &repos, &lost, &pods);
    let desired = resolution
        .totals
        .as_ref()
        .map_or(next.desired, |totals| totals.desired);
    let mut draft = Draft::for_pool(Request::Resize(request.clone()), next, steps);
    draft.incoming(&resolution.incoming, |name, _| {
        if request.add.contains(name) {
            "picked by hand".to_owned()
        } else {
            reasons::reason_to_add(&resolution.workers, name, desired)
        }
    });
    draft.outgoing(&resolution.outgoing, |name, _| {
        if request.remove.contains(name) {
            "picked by hand".to_owned()
        } else {
            reasons::reason_to_remove(&resolution.workers, resolution.outgoing.len())
        }
    });
    let summary = &mut draft.summary;
    summary.title = if resolution.keeps_membership() && !draft.steps.is_empty() {
        let targets = draft.steps.iter().map(|step| &step.target);
        format!("tell {} the routes of {}", words::list(targets, 3), pool.name)
    } else {
        title(pool, &resolution.incoming, &resolution.outgoing)
    };
    summary.before = pool.capacity();
    summary.after = select::total(&resolution.workers);
    summary.desired = desired;
    summary.desired_before = pool.desired;
    summary.quorum.before = context.healthy(pool);
    summary.quorum.lowest = summary.quorum.before;
    summary.quorum.after = summary.quorum.before;
    summary.near_match = near_match;
    draft.note_survey(&survey);
    // Adding or removing servers by name also changes the desired capacity.
    if resolution.totals.is_none() && !resolution.keeps_membership() && desired != pool.desired {
        let (now, before) = (desired.format_desired(), pool.desired.format_desired());
        let note = format!(
            "from then on {} is asked for {now}, no more for {before}",
            pool.name
        );
        draft.summary.notes.push(note);
    }
    if !resolution.incoming.is_empty() {
        draft.note_repos(&repos);
        draft.note_reservations();
    }
    if resolution.outgoing.is_empty() {
        draft.summary.cannot_shrink = resolution.explain_no_shrink();
    } else {
        draft.summary.pods = pods;
        leaving::summarize(&mut draft, context, pool, request.if_blocked, &lost);
    }
    Ok(draft)
}

/// Derives the joining and leaving servers. Rejects an absolute size that removes workers without
/// `--shrink`.
fn resolve<'a>(
    pool: &'a Pool,
    request: &'a Resize,
    workers: Vec<WorkerOption<'a>>,
) -> Result<Resolution<'a>, PlanError> {
    if workers.is_empty() || totals::removes_everything(pool, request) {
        return Err(PlanError::NoWorkers {
            hint: format!("`pooldeck pool destroy {}` ends the pool", pool.name),
        });
    }
    let leaving = |name: &&ServerName| !workers.iter().any(|it| it.name == *name);
    let members = pool.with_role(Role::Worker).map(|(name, _)| name);
    let outgoing: Vec<ServerName> = members.filter(leaving).cloned().collect();
    let joining = workers.iter().filter(|it| !it.member);
    let incoming = joining.map(|it| it.name.clone()).collect();
    let totals = ResizeTotals::of(pool, request);
    let implicit_shrinks = totals.as_ref().map(|totals| &totals.implicit_shrinks);
    let removes_unnamed = outgoing.iter().any(|name| !request.remove.contains(name));
    if let Some(implicit_shrinks) = implicit_shrinks.filter(|implicit_shrinks| removes_unnamed && !request.shrink && !implicit_shrinks.is_empty()) {
        return Err(PlanError::WouldShrink(implicit_shrinks.clone()));
    }
    Ok(Resolution {
        pool,
        request,
        totals,
        workers,
        incoming,
        outgoing,
    })
}

impl Resolution<'_> {
    /// Returns the pool record during the run, with both joining and leaving members.
    fn pool_during_run(&self, context: &PlanContext<'_>, survey: &Survey<'_>) -> Result<Pool, PlanError> {
        let mut next = self.pool.clone();
        if !self.keeps_membership() {
            next.version = version::current_version(context, self.pool, &self.outgoing)?;
        }
        let after = select::total(&self.workers);
        next.desired = if let Some(totals) = &self.totals {
            totals.stored
        } else if self.keeps_membership() {
            self.pool.desired
        } else {
            // Servers added by name raise the desired capacity; removals cap it at what remains.
            let desired = self.pool.desired + self.added();
            Capacity::new(desired.cores.min(after.cores), desired.memory.min(after.memory))
        };
        for name in &self.incoming {
            if let Some(it) = survey.candidates.iter().find(|it| it.name() == name) {
                let member = allocate_node_cidr(context.fleet, &next, it, Role::Worker)?;
                next.members.insert(name.clone(), member);
            }
        }
        Ok(next)
    }

    fn added(&self) -> Capacity {
        let joining = self.workers.iter().filter(|it| !it.member);
        select::total(joining)
    }

    fn steps(
        &self,
        context: &PlanContext<'_>,
        next: &Pool,
        repos: &ResolvedRepos,
        lost: &[ServerName],
        pods: &PodImpact,
    ) -> Vec<Step> {
        if self.keeps_membership() {
            return sync_routes(&self.stale_routes(context));
        }
        steps::change(&steps::MembershipChange {
            pool: next,
            fleet: context.fleet,
            repos,
            incoming: &self.incoming,
            outgoing: &self.outgoing,
            lost,
            unavailable: &self.unavailable(context),
            accepted_losses: &pods.accepted_losses(),
        })
    }

    /// Returns the remaining members that are in maintenance or lost. Their routes are synced when
    /// they return.
    fn unavailable(&self, context: &PlanContext<'_>) -> Vec<ServerName> {
        let remaining = self.pool.members.keys();
        let remaining = remaining.filter(|name| !self.outgoing.contains(name));
        let is_unavailable = |name: &&ServerName| {
            context.fleet.maintenance(name, context.now).is_some()
                || context.observed.is_lost(&self.pool.name, name)
        };
        remaining.filter(is_unavailable).cloned().collect()
    }

    fn keeps_membership(&self) -> bool {
        self.incoming.is_empty() && self.outgoing.is_empty()
    }

    /// Returns the enabled, reachable members whose routes are out of date.
    fn stale_routes(&self, context: &PlanContext<'_>) -> Vec<ServerName> {
        let is_available = |name: &ServerName| {
            let status = context.observed.servers.get(name);
            let in_service = context.fleet.maintenance(name, context.now).is_none();
            let server = context.fleet.servers.get(name);
            let is_enabled = server.is_some_and(|it| it.enabled);
            is_enabled && in_service && status.is_some_and(|status| status.error.is_none())
        };
        let members = self.pool.members.iter();
        let stale = members.filter(|(name, it)| it.stale_routes.is_some() && is_available(name));
        stale.map(|(name, _)| name.clone()).collect()
    }

    /// Explains why a request to shrink removes nothing, and suggests the worker that comes
    /// closest.
    fn explain_no_shrink(&self) -> Option<String> {
        let totals = self.totals.as_ref().filter(|totals| totals.shrinks)?;
        let (desired, all) = (totals.desired, select::total(&self.workers));
        let weights = CapacityWeights::of(desired);
        let missing = |it: &WorkerOption<'_>| desired.saturating_sub(all.saturating_sub(it.capacity));
        let members = self.workers.iter().filter(|it| it.member);
        let first = members.min_by_key(|it| (weights.score(missing(it)), it.name))?;
        let left = all.saturating_sub(first.capacity);
        let reasons = [
            (left.cores < desired.cores).then(|| words::cpus(desired.cores)),
            (left.memory < desired.memory).then(|| desired.memory.to_string()),
        ];
        let kept = reasons
            .into_iter()
            .flatten()
            .collect::<Vec<_>>()
            .join(" and ");
        let name = &self.pool.name;
        let hint = if self.pool.with_role(Role::Worker).count() == 1 {
            format!("`pooldeck pool destroy {name}` ends the pool")
        } else {
            let first = first.name;
            format!("`pooldeck pool resize {name} --remove {first}` lets it go all the same")
        };
        let omitted = self.omitted_dimension(left, desired);
        Some(format!(
            "no server can go: without {} the pool has {}, less than the {kept} that it is asked for{omitted}\nhint: {hint}",
            first.name,
            words::size(left)
        ))
    }

    /// Points out when the limiting dimension is one that the request did not mention.
    fn omitted_dimension(&self, left: Capacity, desired: Capacity) -> &'static str {
        match (self.request.cores, self.request.memory) {
            (_, None) if left.memory < desired.memory => {
                "; memory was not named, so it stays as it was asked"
            }
            (None, _) if left.cores < desired.cores => {
                "; CPUs were not named, so they stay as they were asked"
            }
            _ => "",
        }
    }
}

fn title(pool: &Pool, joining: &[ServerName], leaving: &[ServerName]) -> String {
    let name = &pool.name;
    // Name a single server, so that the run history identifies it.
    let by = |all: &[ServerName]| match all {
        [only] => format!("1 server ({only})"),
        all => words::count(all.len(), "server"),
    };
    match (joining, leaving) {
        ([], []) => format!("{name} stays as it is"),
        (all, []) => format!("grow {name} by {}", by(all)),
        ([], all) => format!("shrink {name} by {}", by(all)),
        ([added], [removed]) => format!("change {name}: {added} in, {removed} out"),
        (all, out) => {
            let joining = words::count(all.len(), "server");
            format!("change {name}: {joining} in, {} out", out.len())
        }
    }
}
