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
        rank::Rank,
        surplus,
        worker_option::WorkerOption,
        workers::{self, WorkerQuery},
    },
};

/// What all members of a pool share: architecture and repositories.
pub(super) type PlacementGroup<'a> = (&'a str, &'a Repos);

/// Returns the candidate's group. Repositories in the request override those of the inventory.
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

    let mut named = survey
        .candidates
        .iter()
        .filter(|candidate| request.names(candidate.name()));
    if let Some(first) = named.next() {
        let group = group_of(first, request);
        if let Some(outlier) = named.find(|candidate| group_of(candidate, request) != group) {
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
    let actual = &other.facts.arch;
    let expected = &first.facts.arch;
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
            .filter(|spare| named.contains(spare.name()))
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

    // Neither exclusion applies to named servers.
    survey.exclude(|spare| {
        if request.names(spare.name()) {
            return None;
        }
        request
            .only
            .mismatch_reason(spare.server, Some(spare.facts))
    });
    survey.exclude(|spare| {
        let objection = worker_objection(request, spare)?;
        if request.names(spare.name()) || suits_control_plane(request, spare) {
            return None;
        }
        Some(objection)
    });
    Ok(())
}

/// Returns why the candidate cannot be a worker of the new pool.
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
    /// How many of the workers were not named.
    selected: usize,
    rank: Rank,
    /// Says in one line why those were selected.
    pub reason: Option<String>,
    pub near_match: Option<NearMatch>,
    /// Says why the workers are much larger than requested, if they are.
    pub surplus: Option<String>,
    pub version: Version,
    pub repos: ResolvedRepos,
    pub sources: Repos,
}

impl Placement<'_> {
    /// Prefers a placement that is not oversized, then the better selection.
    pub fn is_better_than(&self, other: &Self) -> bool {
        let key = |placement: &Self| {
            (
                placement.surplus.is_some(),
                placement.rank,
                placement.selected,
            )
        };
        key(self) < key(other)
    }

    /// Checks that at least one control plane has only taints that CoreDNS tolerates.
    ///
    /// CoreDNS cannot start on a new worker, which keeps its startup taint until it passes a smoke
    /// test that itself needs DNS.
    pub fn require_dns_node(&self) -> Result<(), PlanError> {
        let mut reasons = Vec::new();
        for candidate in &self.control_planes {
            let Some(taint) = candidate.server.taint_against_dns() else {
                return Ok(());
            };
            reasons.push(format!("{} has the taint `{taint}`", candidate.name()));
        }

        Err(PlanError::precondition(
            format!(
                "CoreDNS cannot start on any control plane: {}",
                reasons.join(", ")
            ),
            "remove `pooldeck_taints` from one control plane in the inventory, or choose an untainted server",
        ))
    }
}

/// Returns the Kubernetes version that the request names, or else the inventory, or else the default.
fn version_for(
    context: &PlanContext<'_>,
    request: &Create,
    sources: &Repos,
) -> Result<Version, PlanError> {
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
    context: &PlanContext<'a>,
    request: &Create,
    (_, sources): PlacementGroup<'a>,
    candidates: Vec<Candidate<'a>>,
    excluded: &mut Vec<Exclusion>,
) -> Result<Placement<'a>, PlanError> {
    let version = version_for(context, request, sources)?;
    let repos = ResolvedRepos::of(sources, &version)?;
    let compatible = filter_by_version(request, &version, sources, candidates, excluded)?;

    let vip = request.endpoint.vip;
    let named = named_control_planes(&request.control_plane_servers, &compatible, vip)?;
    let mut eligible: Vec<&Candidate<'a>> = compatible
        .iter()
        .filter(|spare| {
            !request.names(spare.name())
                && can_be_control_plane(spare, vip)
                && suits_control_plane(request, spare)
        })
        .collect();
    eligible.sort_unstable_by_key(|&spare| {
        (specialization(spare), placement::control_plane_rank(spare))
    });

    // If no server qualifies, the cause may be a virtual IP in the wrong subnet.
    if let Some(vip) = vip
        && named.is_empty()
        && eligible.is_empty()
        && let Some(first) = compatible
            .iter()
            .find(|spare| !request.names(spare.name()) && can_be_control_plane(spare, None))
    {
        let subnet = endpoint::subnet(first.facts, first.address.into());
        return Err(endpoint::outside_subnet(vip, first.name(), subnet));
    }

    let count = usize::from(request.control_planes);
    let Some(smallest) = spread_over_zones(&named, &eligible, count, &[]) else {
        let available = named.len() + eligible.len();
        return Err(too_few_control_planes(request, available, compatible.len()));
    };

    let runs_workloads = request.scheduling.schedule_on_control_planes;
    let pod_capacity = request.pod_capacity(context, sources);
    let mut best: Option<Placement<'a>> = None;
    let mut closest = WorkerShortfall::default();
    let mut tried: Vec<Capacity> = Vec::new();

    // Each attempt passes over one more of the smallest servers, which can then be a worker.
    let attempts = if named.len() == count {
        1
    } else {
        eligible.len()
    };
    for skipped in 0..attempts {
        let Some(chosen) = spread_over_zones(&named, &eligible[skipped..], count, &[]) else {
            break;
        };

        // Control planes that run workloads can improve on an earlier attempt only by being larger.
        // Others can only by being smaller, which leaves more for the workers.
        let reserved: Capacity = chosen.iter().map(|spare| spare.capacity).sum();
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

        let rest = worker_candidates(request, &compatible, &chosen);
        let (selection, surplus) =
            match select_workers(context, request, &pod_capacity, &chosen, &rest) {
                Ok(selection) => selection,
                Err(shortfall) => {
                    closest.near_match = closest.near_match.or(shortfall.near_match);
                    closest.most_pods = closest.most_pods.max(shortfall.most_pods);
                    continue;
                }
            };

        let added_workers = selection.moved;
        if best
            .as_ref()
            .is_none_or(|best| added_workers < best.selected)
        {
            let is_worker = |spare: &&Candidate<'a>| {
                selection
                    .workers
                    .iter()
                    .any(|worker| worker.name == spare.name())
            };
            best = Some(Placement {
                smallest: skipped == 0,
                workers: rest.into_iter().filter(is_worker).cloned().collect(),
                control_planes: chosen.into_iter().cloned().collect(),
                selected: added_workers,
                rank: selection.rank,
                reason: selection.reason,
                near_match: selection.near_match,
                surplus,
                version: version.clone(),
                repos: repos.clone(),
                sources: sources.clone(),
            });
        }

        // Keep searching only while larger control planes could make a worker unnecessary.
        if !runs_workloads || added_workers == 0 {
            break;
        }
    }

    best.ok_or_else(|| too_few_workers(request, &compatible, &smallest, excluded, closest))
}

/// How close a failed selection of workers came to the request.
#[derive(Default)]
struct WorkerShortfall {
    near_match: Option<NearMatch>,
    /// With `--fit`, the most pods that could fit.
    most_pods: u32,
}

/// Returns the candidates that can be workers beside these control planes.
fn worker_candidates<'s, 'a>(
    request: &Create,
    compatible: &'s [Candidate<'a>],
    control_planes: &[&Candidate<'a>],
) -> Vec<&'s Candidate<'a>> {
    compatible
        .iter()
        .filter(|spare| !contains(control_planes, spare))
        .filter(|spare| worker_objection(request, spare).is_none())
        .collect()
}

/// Returns the error that says how much capacity is available with these control planes.
fn too_few_workers<'a>(
    request: &Create,
    compatible: &[Candidate<'a>],
    control_planes: &[&Candidate<'a>],
    excluded: &[Exclusion],
    closest: WorkerShortfall,
) -> PlanError {
    let mut rest = worker_candidates(request, compatible, control_planes);
    rest.retain(|spare| request.servers.is_empty() || request.names(spare.name()));

    let objections = compatible.iter().filter_map(|spare| {
        Some(Exclusion::ineligible(
            spare.name(),
            worker_objection(request, spare)?,
        ))
    });
    let excluded: Vec<_> = excluded.iter().cloned().chain(objections).collect();

    let mut error = shortage(request.desired, rest, &excluded, closest.near_match);
    if let PlanError::Shortage(shortage) = &mut error {
        shortage.fit = request.fit.map(|fit| (fit, closest.most_pods));
        if request.scheduling.schedule_on_control_planes {
            let usable = control_planes
                .iter()
                .map(|spare| Role::ControlPlane.usable(spare.capacity.installed()));
            shortage.available = shortage.available + usable.sum();
        }
    }
    error
}

/// Uses the named workers, or selects them from `rest`. The control planes count towards the
/// capacity if they run workloads.
///
/// Also returns the explanation of a selection that is much larger than requested.
fn select_workers<'a>(
    context: &PlanContext<'a>,
    request: &Create,
    pod_capacity: &PodCapacity<'_>,
    control_planes: &[&Candidate<'a>],
    rest: &[&Candidate<'a>],
) -> Result<(workers::WorkerSelection<'a>, Option<String>), WorkerShortfall> {
    let (mut fixed, mut free): (Vec<_>, Vec<_>) = rest
        .iter()
        .map(|spare| worker_option(context, None, spare))
        .partition(|worker| request.servers.contains(worker.name));
    if !request.servers.is_empty() {
        free.clear();
    }

    if request.scheduling.schedule_on_control_planes {
        fixed.extend(control_planes.iter().map(|spare| WorkerOption {
            capacity: Role::ControlPlane.usable(spare.capacity.installed()),
            usable: Role::ControlPlane.usable(spare.capacity),
            ..worker_option(context, None, spare)
        }));
    }

    if let Some(fit) = request.fit {
        let selection =
            workers::choose_to_fit(pod_capacity, fit, &fixed, &free).map_err(|most_pods| {
                WorkerShortfall {
                    near_match: None,
                    most_pods,
                }
            })?;
        return Ok((selection, None));
    }

    let query = WorkerQuery {
        fixed: &fixed,
        accept_less: request.accept_less,
        ..WorkerQuery::of_spares(request.desired, &free)
    };
    let selection = workers::choose(&query).map_err(|near_match| WorkerShortfall {
        near_match,
        most_pods: 0,
    })?;
    let surplus = surplus::explain(&query, &selection.workers);
    Ok((selection, surplus))
}

/// Keeps the candidates that can run `version`. Fails if a named server cannot.
fn filter_by_version<'a>(
    request: &Create,
    version: &Version,
    sources: &Repos,
    candidates: Vec<Candidate<'a>>,
    excluded: &mut Vec<Exclusion>,
) -> Result<Vec<Candidate<'a>>, PlanError> {
    let mut compatible = Vec::new();
    for candidate in candidates {
        match repos::incompatibility(version, sources, candidate.facts) {
            None => compatible.push(candidate),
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
    Ok(compatible)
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
