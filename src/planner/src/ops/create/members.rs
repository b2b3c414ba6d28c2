//! Selects the first members of a new pool.

use std::collections::BTreeMap;

use pooldeck_model::{Capacity, Repos, Role};
use semver::Version;

use super::Create;
use crate::plan::{
    NearMatch, PlanContext, PlanError,
    config::repos::{self, ResolvedRepos},
    format,
    pods::PodCapacity,
    procedures::endpoint,
    sizing::{
        candidates::{Candidate, Exclusion, Survey},
        placement::{
            self, can_be_control_plane, contains, control_plane_hint, named_control_planes,
            selector_mismatch, shortage, spread_over_zones, worker_option,
        },
        select::{CapacityWeights, SelectionRank, WorkerOption},
        workers::{self, WorkerQuery},
    },
};

/// What all members of a pool share: architecture and repositories.
pub(super) type PlacementGroup<'a> = (&'a str, &'a Repos);

/// Repositories in the request override those of the inventory.
pub(super) fn group_of<'a>(candidate: &Candidate<'a>, request: &'a Create) -> PlacementGroup<'a> {
    let sources = request
        .sources
        .as_deref()
        .unwrap_or(&candidate.server.repos);
    (candidate.facts.arch.as_str(), sources)
}

/// Groups the candidates. Named servers must all be in one group, and only that group is returned.
pub(super) fn group_candidates<'a>(
    request: &'a Create,
    survey: &Survey<'a>,
) -> Result<BTreeMap<PlacementGroup<'a>, Vec<Candidate<'a>>>, PlanError> {
    let mut groups: BTreeMap<PlacementGroup<'a>, Vec<Candidate<'a>>> = BTreeMap::new();
    for candidate in &survey.candidates {
        groups
            .entry(group_of(candidate, request))
            .or_default()
            .push(candidate.clone());
    }
    let mut picked = survey
        .candidates
        .iter()
        .filter(|candidate| request.names(candidate.name()));
    if let Some(first) = picked.next() {
        let group = group_of(first, request);
        if let Some(outlier) = picked.find(|candidate| group_of(candidate, request) != group) {
            return Err(PlanError::cannot(
                "add",
                outlier.name(),
                describe_mismatch(first, outlier),
                "choose servers with the same architecture and repositories",
            ));
        }
        groups.retain(|other, _| *other == group);
    }
    Ok(groups)
}

/// Explains why two servers cannot share a pool.
pub(super) fn describe_mismatch(first: &Candidate<'_>, other: &Candidate<'_>) -> String {
    let (actual, expected) = (&other.facts.arch, &first.facts.arch);
    if actual == expected {
        format!("`pooldeck_kubernetes` differs from {}", first.name())
    } else {
        format!(
            "architecture {actual} differs from {} ({expected})",
            first.name()
        )
    }
}

/// Excludes the candidates that suit neither role. Fails if a selector matches no server, or a named
/// server does not match the selector of its role.
pub(super) fn retain_selected(
    context: &PlanContext<'_>,
    request: &Create,
    survey: &mut Survey<'_>,
) -> Result<(), PlanError> {
    for (role, named) in [
        (Role::Worker, &request.servers),
        (Role::ControlPlane, &request.control_plane_servers),
    ] {
        request
            .scheduling
            .selector_for(role)
            .require_match(context.fleet, context.observed)?;
        for candidate in survey
            .candidates
            .iter()
            .filter(|it| named.contains(it.name()))
        {
            if let Some(reason) = selector_mismatch(&request.scheduling, role, candidate) {
                let hint = "choose another server, or change the selector";
                return Err(PlanError::cannot(
                    "add",
                    candidate.name(),
                    format!("it {reason}"),
                    hint,
                ));
            }
        }
    }
    survey.exclude(|spare| {
        request
            .only
            .mismatch_reason(spare.server, Some(spare.facts))
            .filter(|_| !request.names(spare.name()))
    });
    survey.exclude(|it| {
        worker_objection(request, it)
            .filter(|_| !request.names(it.name()) && !suits_control_plane(request, it))
    });
    Ok(())
}

fn worker_objection(request: &Create, candidate: &Candidate<'_>) -> Option<String> {
    let may_have_gpus = request.needs_gpus() || request.names(candidate.name());
    placement::worker_objection(&request.scheduling, candidate, may_have_gpus)
}

/// Returns whether the request allows selecting the candidate as a control plane.
fn suits_control_plane(request: &Create, candidate: &Candidate<'_>) -> bool {
    let uses_gpus = request.scheduling.schedule_on_control_planes && request.needs_gpus();
    selector_mismatch(&request.scheduling, Role::ControlPlane, candidate).is_none()
        && (candidate.capacity.gpus == 0 || uses_gpus)
}

/// Returns the candidate's GPUs and whether it is tainted. Either makes it a worse control plane.
fn specialization(candidate: &Candidate<'_>) -> (u32, bool) {
    (
        candidate.capacity.gpus,
        candidate.server.taint_against_dns().is_some(),
    )
}

/// The initial members and settings of a new pool.
pub(super) struct Placement<'a> {
    /// Sorted by name. The first runs `kubeadm init`.
    pub control_planes: Vec<Candidate<'a>>,
    /// False if smaller eligible servers were needed as workers.
    pub smallest: bool,
    pub workers: Vec<Candidate<'a>>,
    pub rank: SelectionRank<'a>,
    pub near_match: Option<NearMatch>,
    pub version: Version,
    pub repos: ResolvedRepos,
    pub sources: Repos,
}

impl Placement<'_> {
    /// Checks that at least one control plane has only taints that CoreDNS tolerates.
    ///
    /// CoreDNS cannot start on a new worker, which keeps its startup taint until it passes a smoke
    /// test that itself needs DNS.
    pub fn require_dns_node(&self) -> Result<(), PlanError> {
        let describe = |candidate: &Candidate<'_>| {
            let taint = candidate.server.taint_against_dns()?;
            Some(format!("{} has the taint `{taint}`", candidate.name()))
        };
        let reasons: Option<Vec<_>> = self.control_planes.iter().map(describe).collect();
        reasons.map_or(Ok(()), |reasons| {
            Err(PlanError::precondition(
                format!("CoreDNS cannot start on any control plane: {}", reasons.join(", ")),
                "remove `pooldeck_taints` from one control plane in the inventory, or choose an untainted server",
            ))
        })
    }
}

/// Returns the Kubernetes version that the request names, or else the inventory, or else the default.
fn version_for(
    context: &PlanContext<'_>,
    request: &Create,
    sources: &pooldeck_model::Repos,
) -> Result<semver::Version, PlanError> {
    let named = request.version.as_ref().or(sources.version.as_ref());
    let version = sources
        .releases
        .parse(named.unwrap_or(&context.site.version))?;
    sources.releases.require(&version)?;
    Ok(version)
}

/// Completes the named control planes with the smallest servers of a group that leave enough
/// capacity for the workers. Control planes that run workloads are larger if that saves a server.
pub(super) fn place<'a>(
    context: &PlanContext<'_>,
    request: &Create,
    (_, sources): PlacementGroup<'a>,
    candidates: Vec<Candidate<'a>>,
    excluded: &mut Vec<Exclusion>,
) -> Result<Placement<'a>, PlanError> {
    let version = version_for(context, request, sources)?;
    let repos = ResolvedRepos::of(sources, &version)?;
    let compatible = filter_by_version(request, &version, sources, candidates, excluded)?;
    let picked = |candidate: &Candidate<'_>| request.names(candidate.name());
    let vip = request.endpoint.vip;
    let named = named_control_planes(&request.control_plane_servers, &compatible, vip)?;
    let mut eligible: Vec<&Candidate<'a>> = compatible
        .iter()
        .filter(|it| {
            !picked(it) && can_be_control_plane(it, vip) && suits_control_plane(request, it)
        })
        .collect();
    let weights = CapacityWeights::of(Capacity::default());
    let size = |candidate: &Candidate<'_>| weights.score(candidate.capacity);
    eligible.sort_by_key(|spare| (specialization(spare), size(spare), spare.name()));
    let count = usize::from(request.control_planes);
    if let Some(vip) = vip
        && named.is_empty()
        && eligible.is_empty()
        && let Some(first) = compatible
            .iter()
            .find(|it| !picked(it) && can_be_control_plane(it, None))
    {
        let subnet = endpoint::subnet(first.facts, first.address.into());
        return Err(endpoint::outside_subnet(vip, first.name(), subnet));
    }
    let Some(smallest) = spread_over_zones(&named, &eligible, count, &[], size) else {
        let available = named.len() + eligible.len();
        return Err(too_few_control_planes(request, available, compatible.len()));
    };
    let runs_workloads = request.scheduling.schedule_on_control_planes;
    let (mut short, mut most_pods, mut best) = (None, 0, None::<Placement<'a>>);
    let pod_capacity = request.pod_capacity(context, sources);
    let mut tried: Vec<Capacity> = Vec::new();
    let choices = if named.len() == count {
        1
    } else {
        eligible.len()
    };
    let workers_besides = |chosen: &[&Candidate<'a>]| -> Vec<&Candidate<'a>> {
        let rest = compatible.iter().filter(|it| !contains(chosen, it));
        rest.filter(|it| worker_objection(request, it).is_none())
            .collect()
    };
    for from in 0..choices {
        let Some(chosen) = spread_over_zones(&named, &eligible[from..], count, &[], size) else {
            break;
        };
        // Without workloads, control planes at least as large as those of a failed attempt leave too
        // little as well.
        let reserved: Capacity = chosen.iter().map(|it| it.capacity).sum();
        let is_no_better = |earlier: &Capacity| {
            if runs_workloads {
                earlier.covers(reserved)
            } else {
                reserved.covers(*earlier)
            }
        };
        if tried.iter().any(is_no_better) {
            continue;
        }
        tried.push(reserved);
        let rest = workers_besides(&chosen);
        let control_planes = chosen.iter().filter(|_| runs_workloads);
        match select_workers(request, &pod_capacity, control_planes.copied(), &rest) {
            Ok(selection)
                if best
                    .as_ref()
                    .is_none_or(|it| selection.rank.moved < it.rank.moved) =>
            {
                let is_worker = |it: &&Candidate<'a>| {
                    selection
                        .workers
                        .iter()
                        .any(|worker| worker.name == it.name())
                };
                best = Some(Placement {
                    smallest: from == 0,
                    workers: rest.into_iter().filter(is_worker).cloned().collect(),
                    control_planes: chosen.into_iter().cloned().collect(),
                    rank: selection.rank,
                    near_match: selection.near_match,
                    version: version.clone(),
                    repos: repos.clone(),
                    sources: sources.clone(),
                });
            }
            Ok(_) => (),
            Err((near_match, pods)) => {
                (short, most_pods) = (short.or(near_match), most_pods.max(pods));
            }
        }
        if best
            .as_ref()
            .is_some_and(|it| !runs_workloads || it.rank.moved == 0)
        {
            break;
        }
    }
    best.ok_or_else(|| {
        let mut rest = workers_besides(&smallest);
        rest.retain(|it| request.servers.is_empty() || picked(it));
        let objections = compatible.iter().filter_map(|it| {
            Some(Exclusion::ineligible(
                it.name(),
                worker_objection(request, it)?,
            ))
        });
        let excluded: Vec<_> = excluded.iter().cloned().chain(objections).collect();
        let mut error = shortage(request.desired, rest, &excluded, short);
        if let PlanError::Shortage(shortage) = &mut error {
            shortage.fit = request.fit.map(|fit| (fit, most_pods));
            let usable = smallest
                .iter()
                .filter(|_| runs_workloads)
                .map(|it| Role::ControlPlane.usable(it.capacity));
            shortage.available = shortage.available + usable.sum();
        }
        error
    })
}

/// Uses the named workers, or selects them from `rest`. `control_planes` are those that run workloads.
///
/// The error has the near match, or the most pods that could fit.
fn select_workers<'s, 'a: 's>(
    request: &Create,
    pod_capacity: &PodCapacity<'_>,
    control_planes: impl Iterator<Item = &'s Candidate<'a>>,
    rest: &[&Candidate<'a>],
) -> Result<workers::WorkerSelection<'a>, (Option<NearMatch>, u32)> {
    let (mut fixed, mut free): (Vec<_>, Vec<_>) = rest
        .iter()
        .map(|it| worker_option(it))
        .partition(|it| request.servers.contains(it.name));
    if !request.servers.is_empty() {
        free.clear();
    }
    fixed.extend(control_planes.map(|it| WorkerOption {
        capacity: Role::ControlPlane.usable(it.capacity),
        ..worker_option(it)
    }));
    if let Some(fit) = request.fit {
        return workers::choose_to_fit(pod_capacity, fit, &fixed, &free)
            .map_err(|pods| (None, pods));
    }
    workers::choose(&WorkerQuery {
        desired: request.desired,
        shrinks: false,
        fixed: &fixed,
        movable: &free,
        accept_less: request.accept_less,
        base: pooldeck_model::Capacity::default(),
    })
    .map_err(|near_match| (near_match, 0))
}

/// Keeps the candidates that can run `version`. Fails if a named server cannot.
fn filter_by_version<'a>(
    request: &Create,
    version: &Version,
    sources: &Repos,
    candidates: Vec<Candidate<'a>>,
    excluded: &mut Vec<Exclusion>,
) -> Result<Vec<Candidate<'a>>, PlanError> {
    let mut filter_by_version = Vec::new();
    for candidate in candidates {
        match repos::incompatibility(version, sources, candidate.facts) {
            None => filter_by_version.push(candidate),
            Some(reason) if request.names(candidate.name()) => {
                return Err(PlanError::cannot(
                    "add",
                    candidate.name(),
                    reason,
                    "fix this, or choose another server",
                ));
            }
            Some(reason) => excluded.push(Exclusion::ineligible(candidate.name(), reason)),
        }
    }
    Ok(filter_by_version)
}

fn too_few_control_planes(request: &Create, eligible: usize, compatible: usize) -> PlanError {
    let rest = format::count(
        compatible.saturating_sub(request.servers.len()),
        "spare server",
    );
    let besides = if request.servers.is_empty() {
        ""
    } else {
        " besides the named workers"
    };
    let needed = request.control_planes;
    let alternative = if eligible > 0 {
        ", or use `--control-planes 1`"
    } else {
        ""
    };
    let selector = &request.scheduling.control_plane_selector;
    let matching = if selector.is_empty() {
        String::new()
    } else {
        format!(" that match `{selector}` (GPU servers must be named)")
    };
    PlanError::precondition(
        format!(
            "not enough servers for the control plane: {needed} needed, {eligible} eligible of {rest}{besides}"
        ),
        format!(
            "{}{matching}{alternative}",
            control_plane_hint(request.endpoint.vip)
        ),
    )
}
