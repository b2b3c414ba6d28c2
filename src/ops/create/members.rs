//! Selects the first members of a new pool.

use std::collections::BTreeMap;

use semver::Version;

use super::Create;
use crate::{
    model::{Capacity, Repos, release},
    plan::{
        NearMatch, PlanContext, PlanError,
        candidates::{Candidate, Exclusion, Survey},
        endpoint, format,
        placement::{
            can_be_control_plane, contains, control_plane_hint, named_control_planes, shortage,
            spread_over_zones, worker_option,
        },
        repos::{self, ResolvedRepos},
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

/// Completes the named control planes with the smallest servers of a group that leave enough
/// capacity for the workers.
pub(super) fn place<'a>(
    context: &PlanContext<'_>,
    request: &Create,
    (_, sources): PlacementGroup<'a>,
    candidates: Vec<Candidate<'a>>,
    excluded: &mut Vec<Exclusion>,
) -> Result<Placement<'a>, PlanError> {
    let named = request.version.as_ref().or(sources.version.as_ref());
    let version = repos::parse_version(named.unwrap_or(&context.site.version))?;
    release::require_supported(&version)?;
    let repos = ResolvedRepos::of(sources, &version)?;
    let compatible = filter_by_version(request, &version, sources, candidates, excluded)?;
    let picked = |candidate: &Candidate<'_>| request.names(candidate.name());
    let vip = request.endpoint.vip;
    let named = named_control_planes(&request.control_plane_servers, &compatible, vip)?;
    let mut eligible: Vec<&Candidate<'a>> = compatible
        .iter()
        .filter(|candidate| !picked(candidate) && can_be_control_plane(candidate, vip))
        .collect();
    let weights = CapacityWeights::of(Capacity::default());
    eligible.sort_by_key(|candidate| (weights.score(candidate.capacity), candidate.name()));
    let size = |candidate: &Candidate<'_>| weights.score(candidate.capacity);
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
        return Err(too_few_control_planes(
            request,
            named.len() + eligible.len(),
            compatible.len(),
        ));
    };
    let mut short = None;
    let mut failed: Vec<Capacity> = Vec::new();
    let choices = if named.len() == count {
        1
    } else {
        eligible.len()
    };
    for from in 0..choices {
        let Some(chosen) = spread_over_zones(&named, &eligible[from..], count, &[], size) else {
            break;
        };
        // Control planes at least as large as those of a failed attempt leave too little as well.
        let reserved: Capacity = chosen.iter().map(|it| it.capacity).sum();
        if failed.iter().any(|it| reserved.covers(*it)) {
            continue;
        }
        failed.push(reserved);
        let rest: Vec<WorkerOption<'a>> = compatible
            .iter()
            .filter(|candidate| !contains(&chosen, candidate))
            .map(worker_option)
            .collect();
        match select_workers(request, rest) {
            Ok(selection) => {
                let is_worker = |candidate: &&Candidate<'a>| {
                    selection
                        .workers
                        .iter()
                        .any(|worker| worker.name == candidate.name())
                };
                return Ok(Placement {
                    smallest: from == 0,
                    workers: compatible.iter().filter(is_worker).cloned().collect(),
                    control_planes: chosen.into_iter().cloned().collect(),
                    rank: selection.rank,
                    near_match: selection.near_match,
                    version,
                    repos,
                    sources: sources.clone(),
                });
            }
            Err(near_match) => short = short.or(near_match),
        }
    }
    let rest = compatible.iter().filter(|candidate| {
        !contains(&smallest, candidate) && (request.servers.is_empty() || picked(candidate))
    });
    Err(shortage(request.desired, rest, excluded, short))
}

/// Uses the named workers, or selects them from `rest`.
fn select_workers<'a>(
    request: &Create,
    rest: Vec<WorkerOption<'a>>,
) -> Result<workers::WorkerSelection<'a>, Option<NearMatch>> {
    let (fixed, free) = if request.servers.is_empty() {
        (Vec::new(), rest)
    } else {
        let picked = rest
            .into_iter()
            .filter(|candidate| request.servers.contains(candidate.name));
        (picked.collect(), Vec::new())
    };
    workers::choose(&WorkerQuery {
        desired: request.desired,
        shrinks: false,
        fixed: &fixed,
        movable: &free,
        accept_less: request.accept_less,
    })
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
    PlanError::precondition(
        format!(
            "not enough servers for the control plane: {needed} needed, {eligible} eligible of {rest}{besides}"
        ),
        format!("{}{alternative}", control_plane_hint(request.endpoint.vip)),
    )
}
