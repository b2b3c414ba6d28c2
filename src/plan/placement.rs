//! Decides which servers can share a pool, and picks the first members of a new one.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
};

use semver::Version;

use super::{
    Create, NearMatch, PlanError,
    candidates::{Candidate, Exclusion, Survey},
    cidr, context,
    context::PlanContext,
    endpoint,
    env::CONTROL_PLANE_DISK,
    error::Shortage,
    format, repos,
    repos::ResolvedRepos,
    select::{CapacityWeights, SelectionRank, WorkerOption},
    workers,
    workers::WorkerQuery,
};
use crate::model::{Bytes, Capacity, Pool, PoolName, Repos, Role, ServerName, release};

/// What all members of a pool share: architecture and repositories.
pub(crate) type PlacementGroup<'a> = (&'a str, &'a Repos);

/// Repositories in the request override those of the inventory.
pub(crate) fn group_of<'a>(candidate: &Candidate<'a>, request: &'a Create) -> PlacementGroup<'a> {
    let sources = request
        .sources
        .as_deref()
        .unwrap_or(&candidate.server.repos);
    (candidate.facts.arch.as_str(), sources)
}

/// Groups the candidates. Named servers must all be in one group, and only that group is returned.
pub(crate) fn group_candidates<'a>(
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
pub(crate) fn describe_mismatch(first: &Candidate<'_>, other: &Candidate<'_>) -> String {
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

/// Excludes candidates that `pool` may not use because a scoped token had root on them.
pub(crate) fn retain_trusted(context: &PlanContext<'_>, pool: &PoolName, survey: &mut Survey<'_>) {
    survey.exclude(|it| {
        let tenancy = context.fleet.tenancies.get(it.name())?;
        tenancy.objection(it.name(), it.capacity, pool)
    });
}

/// Excludes candidates that an existing pool may not use, or whose architecture, network or runtime
/// is incompatible with it.
pub(crate) fn retain_compatible(context: &PlanContext<'_>, pool: &Pool, survey: &mut Survey<'_>) {
    retain_trusted(context, &pool.name, survey);
    // A pool that is being restored may have only workers.
    let control_plane = pool.with_role(Role::ControlPlane).next();
    let Some((name, _)) = control_plane.or(pool.members.first_key_value()) else {
        return;
    };
    let facts = context
        .observed
        .servers
        .get(name)
        .and_then(|status| status.facts.as_ref());
    let arch = facts
        .map(|facts| facts.arch.as_str())
        .filter(|arch| !arch.is_empty());
    let version =
        context::current_version(context, pool, &[]).unwrap_or_else(|_| pool.version.clone());
    let version = repos::parse_version(&version).ok();
    let incompatibility = |candidate: &Candidate<'_>| {
        if let Some(arch) = arch.filter(|arch| *arch != candidate.facts.arch) {
            return Some(format!(
                "architecture {} differs from {} ({arch})",
                candidate.facts.arch, pool.name
            ));
        }
        if let Some(net) = cidr::conflicting_network(pool, candidate.facts) {
            return Some(format!("network {net} overlaps the CIDRs of {}", pool.name));
        }
        version
            .as_ref()
            .and_then(|version| repos::incompatibility(version, &pool.repos, candidate.facts))
            .map(|reason| format!("{reason} and run `pooldeck pool set-sources {}`", pool.name))
    };
    survey.exclude(incompatibility);
}

/// kubeadm's minimum: 2 CPUs and 1700 MB, which is what the kernel leaves of 2 GiB.
const MIN_CONTROL_PLANE: Capacity = Capacity::new(2, Bytes(1_700 << 20));

const CONTROL_PLANE_NEEDS: &str = "2 CPUs, 2 GiB of memory and 6 GiB of free disk";

/// A control plane may be this many times larger than necessary if that adds a zone.
const MAX_OVERSIZE_FOR_ZONE: u128 = 2;

/// The initial members and settings of a new pool.
pub(crate) struct Placement<'a> {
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
pub(crate) fn place<'a>(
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

/// Returns the candidates in `names`. Fails if one is too small or cannot hold the virtual IP.
pub(crate) fn named_control_planes<'b, 'a>(
    names: &BTreeSet<ServerName>,
    candidates: &'b [Candidate<'a>],
    vip: Option<Ipv4Addr>,
) -> Result<Vec<&'b Candidate<'a>>, PlanError> {
    let named: Vec<_> = candidates
        .iter()
        .filter(|it| names.contains(it.name()))
        .collect();
    let Some(small) = named.iter().find(|it| !can_be_control_plane(it, vip)) else {
        return Ok(named);
    };
    if let Some(vip) = vip.filter(|_| can_be_control_plane(small, None)) {
        let subnet = endpoint::subnet(small.facts, small.address.into());
        return Err(endpoint::outside_subnet(vip, small.name(), subnet));
    }
    let actual = if small.capacity.covers(MIN_CONTROL_PLANE) {
        format!("{} of free disk", small.facts.disk_free)
    } else {
        format::size(small.capacity)
    };
    Err(PlanError::precondition(
        format!(
            "{} is too small for a control plane: it has {actual}",
            small.name()
        ),
        format!("choose a server with {CONTROL_PLANE_NEEDS}"),
    ))
}

/// An unknown disk size does not disqualify the server.
pub(crate) fn can_be_control_plane(candidate: &Candidate<'_>, vip: Option<Ipv4Addr>) -> bool {
    let disk =
        candidate.facts.disk_total.0 == 0 || candidate.facts.disk_free.0 >= CONTROL_PLANE_DISK;
    let subnet = || endpoint::subnet(candidate.facts, candidate.address.into());
    disk && candidate.capacity.covers(MIN_CONTROL_PLANE)
        && vip.is_none_or(|vip| endpoint::can_hold(subnet(), vip))
}

pub(crate) fn control_plane_hint(vip: Option<Ipv4Addr>) -> String {
    let subnet = vip.map(|vip| format!(" in the subnet of the virtual IP {vip}"));
    format!(
        "enable more servers with {CONTROL_PLANE_NEEDS}{}",
        subnet.unwrap_or_default()
    )
}

fn contains(chosen: &[&Candidate<'_>], candidate: &Candidate<'_>) -> bool {
    chosen.iter().any(|other| other.name() == candidate.name())
}

/// Extends `named` to `count` servers from `eligible`, which is sorted by size. Prefers distinct
/// zones so that a zone failure keeps quorum. `occupied` has the zone of each existing control plane.
pub(crate) fn spread_over_zones<'b, 'a>(
    named: &[&'b Candidate<'a>],
    eligible: &[&'b Candidate<'a>],
    count: usize,
    occupied: &[&str],
    size: impl Fn(&Candidate<'_>) -> u128,
) -> Option<Vec<&'b Candidate<'a>>> {
    let mut chosen = named.to_vec();
    while chosen.len() < count {
        let largest = MAX_OVERSIZE_FOR_ZONE * size(eligible.get(count - named.len() - 1)?);
        let zone_count = |candidate: &&&Candidate<'_>| {
            let zone = &candidate.server.zone;
            let same = chosen.iter().filter(|other| other.server.zone == *zone);
            zone.as_deref().map_or(0, |zone| {
                same.count() + occupied.iter().filter(|it| **it == zone).count()
            })
        };
        let free = eligible
            .iter()
            .filter(|candidate| !contains(&chosen, candidate));
        let small = free.take_while(|candidate| size(candidate) <= largest);
        let next = small
            .clone()
            .find(|it| zone_count(it) == 0)
            .or_else(|| small.min_by_key(zone_count))?;
        chosen.push(next);
    }
    chosen.sort_by_key(|candidate| candidate.name());
    Some(chosen)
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

pub(crate) fn worker_option<'a>(candidate: &Candidate<'a>) -> WorkerOption<'a> {
    WorkerOption {
        name: &candidate.server.name,
        capacity: candidate.capacity,
        zone: candidate.server.zone.as_deref(),
        member: false,
        unschedulable: false,
        disrupted_pods: 0,
    }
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

pub(crate) fn shortage<'a>(
    desired: Capacity,
    rest: impl IntoIterator<Item = &'a Candidate<'a>>,
    excluded: &[Exclusion],
    near_match: Option<NearMatch>,
) -> PlanError {
    let rest: Vec<Capacity> = rest
        .into_iter()
        .map(|candidate| candidate.capacity)
        .collect();
    PlanError::Shortage(Box::new(Shortage {
        desired,
        servers: rest.len(),
        available: rest.into_iter().sum(),
        excluded: excluded.iter().map(Exclusion::describe).collect(),
        new_pool: true,
        near_match: near_match.map(|near_match| near_match.text),
    }))
}
