//! Decides which servers can join a pool, and which can be its control planes.

use std::{collections::BTreeSet, net::Ipv4Addr};

use pooldeck_model::{
    Bytes, Capacity, Pool, PoolName, Role, ServerName, pool::labels::PoolScheduling, shell,
};

use super::{
    candidates::{Candidate, Exclusion, Survey},
    rank,
    worker_option::WorkerOption,
};
use crate::plan::{
    NearMatch, PlanError,
    checks::stored_data,
    config::{cidr, repos},
    context::{self, PlanContext},
    error::Shortage,
    format,
    procedures::endpoint,
    script::env::CONTROL_PLANE_DISK,
};

/// Excludes candidates that `pool` may not use because a scoped token had root on them, and those
/// with another pool's data unless they are `named`.
pub(crate) fn retain_trusted(
    context: &PlanContext<'_>,
    pool: &PoolName,
    named: &BTreeSet<ServerName>,
    survey: &mut Survey<'_>,
) {
    survey.exclude(|candidate| {
        let tenancy = context.fleet.tenancies.get(candidate.name())?;
        tenancy.objection(candidate.name(), candidate.capacity, pool)
    });

    survey.exclude(|candidate| {
        if named.contains(candidate.name()) {
            return None;
        }
        stored_data::selection_obstacle(context, candidate.name(), pool)
    });
}

/// Returns the CPU architecture that a server needs to join `pool`, such as `x86_64`, or `None` if no
/// member has reported one.
///
/// An adopted pool can have members of several architectures. Its first control plane decides.
pub(crate) fn architecture<'a>(context: &PlanContext<'a>, pool: &Pool) -> Option<&'a str> {
    // A pool that is being restored may have only workers.
    let control_planes = pool.with_role(Role::ControlPlane).map(|(name, _)| name);
    control_planes
        .chain(pool.members.keys())
        .filter_map(|name| context.facts(name))
        .map(|facts| facts.arch.as_str())
        .find(|arch| !arch.is_empty())
}

/// Excludes candidates that an existing pool may not use, or whose architecture, network or runtime
/// is incompatible with it.
pub fn retain_compatible(context: &PlanContext<'_>, pool: &Pool, survey: &mut Survey<'_>) {
    retain_compatible_with(context, pool, &BTreeSet::new(), survey);
}

/// Like [`retain_compatible`], for a request that names servers. Those may have another pool's data.
pub(crate) fn retain_compatible_with(
    context: &PlanContext<'_>,
    pool: &Pool,
    named: &BTreeSet<ServerName>,
    survey: &mut Survey<'_>,
) {
    retain_trusted(context, &pool.name, named, survey);

    if pool.members.is_empty() {
        return;
    }

    let arch = architecture(context, pool);
    let version =
        context::current_version(context, pool, &[]).unwrap_or_else(|_| pool.version.clone());
    let version = repos::parse_version(&version).ok();

    survey.exclude(|candidate| {
        if let Some(arch) = arch
            && arch != candidate.facts.arch
        {
            return Some(format!(
                "architecture {} differs from {} ({arch})",
                candidate.facts.arch, pool.name
            ));
        }
        if let Some(conflict) = cidr::conflict(pool, candidate.facts) {
            return Some(conflict.message);
        }
        let reason = repos::incompatibility(version.as_ref()?, &pool.repos, candidate.facts)?;
        Some(format!(
            "{reason} and run {}",
            shell!("pooldeck pool set-sources {}", pool.name)
        ))
    });
}

/// Returns why the candidate does not match the selector for `role`.
pub(crate) fn selector_mismatch(
    scheduling: &PoolScheduling,
    role: Role,
    candidate: &Candidate<'_>,
) -> Option<String> {
    let selector = scheduling.selector_for(role);
    if selector.matches(candidate.server, Some(candidate.facts)) {
        return None;
    }
    Some(format!("does not match the selector `{selector}`"))
}

/// Returns why the candidate cannot be a worker. `may_have_gpus` is set if the request needs GPUs or
/// names the server.
pub fn worker_objection(
    scheduling: &PoolScheduling,
    candidate: &Candidate<'_>,
    may_have_gpus: bool,
) -> Option<String> {
    if let Some(mismatch) = selector_mismatch(scheduling, Role::Worker, candidate) {
        return Some(mismatch);
    }
    if !may_have_gpus && let Some(gpus) = candidate.capacity.format_gpus() {
        return Some(format!("has {gpus}, which the request does not need"));
    }
    None
}

/// The smallest control plane that kubeadm accepts. A 2 GiB server reports about 1700 MB.
const MIN_CONTROL_PLANE: Capacity = Capacity::new(2, Bytes(1_700 << 20));

const CONTROL_PLANE_NEEDS: &str = "2 cores, 2 GiB of memory and 6 GiB of free disk";

/// A control plane may be this many times larger than necessary if that adds a zone.
const MAX_OVERSIZE_FOR_ZONE: u128 = 2;

/// Returns the candidates in `names`. Fails if one is too small or cannot hold the virtual IP.
pub(crate) fn named_control_planes<'b, 'a>(
    names: &BTreeSet<ServerName>,
    candidates: &'b [Candidate<'a>],
    vip: Option<Ipv4Addr>,
) -> Result<Vec<&'b Candidate<'a>>, PlanError> {
    let named: Vec<_> = candidates
        .iter()
        .filter(|candidate| names.contains(candidate.name()))
        .collect();
    let Some(unfit) = named
        .iter()
        .find(|candidate| !can_be_control_plane(candidate, vip))
    else {
        return Ok(named);
    };

    // If it qualifies without the virtual IP, its subnet is the problem and not its size.
    if let Some(vip) = vip
        && can_be_control_plane(unfit, None)
    {
        let subnet = endpoint::subnet(unfit.facts, unfit.address.into());
        return Err(endpoint::outside_subnet(vip, unfit.name(), subnet));
    }

    let actual = if unfit.capacity.covers(MIN_CONTROL_PLANE) {
        format!("{} of free disk", unfit.facts.disk_free)
    } else {
        format::size(unfit.capacity)
    };
    Err(PlanError::precondition(
        format!(
            "{} is too small for a control plane: it has {actual}",
            unfit.name()
        ),
        format!("choose a server with {CONTROL_PLANE_NEEDS}"),
    ))
}

/// Returns whether the candidate is large enough for a control plane and can hold the virtual IP.
/// An unknown disk size does not disqualify the server.
pub(crate) fn can_be_control_plane(candidate: &Candidate<'_>, vip: Option<Ipv4Addr>) -> bool {
    let has_disk =
        candidate.facts.disk_total.0 == 0 || candidate.facts.disk_free.0 >= CONTROL_PLANE_DISK;
    if !has_disk || !candidate.capacity.covers(MIN_CONTROL_PLANE) {
        return false;
    }

    vip.is_none_or(|vip| {
        let subnet = endpoint::subnet(candidate.facts, candidate.address.into());
        endpoint::can_hold(subnet, vip)
    })
}

pub(crate) fn control_plane_hint(vip: Option<Ipv4Addr>) -> String {
    let subnet = vip.map(|vip| format!(" in the subnet of the virtual IP {vip}"));
    format!(
        "enable more servers with {CONTROL_PLANE_NEEDS}{}",
        subnet.unwrap_or_default()
    )
}

pub(crate) fn contains(chosen: &[&Candidate<'_>], candidate: &Candidate<'_>) -> bool {
    chosen.iter().any(|other| other.name() == candidate.name())
}

/// Orders the candidates for a control plane: those with solid-state storage first, because etcd
/// syncs every write, and then by size.
pub(crate) fn control_plane_rank<'c>(candidate: &'c Candidate<'_>) -> (bool, u128, &'c ServerName) {
    (
        !candidate.facts.devices.has_ssd_for_etcd,
        rank::score(candidate.capacity),
        candidate.name(),
    )
}

/// Returns the words that follow "smallest eligible server" in a preview if its storage has ranked it first.
pub(crate) fn storage_reason(context: &PlanContext<'_>, name: &ServerName) -> &'static str {
    let has_ssd = |name| Some(context.facts(name)?.devices.has_ssd_for_etcd);

    // The storage is no reason in a fleet that has only SSDs.
    let mut servers = context.fleet.servers.keys();
    if has_ssd(name) == Some(true) && servers.any(|other| has_ssd(other) == Some(false)) {
        " with an SSD"
    } else {
        ""
    }
}

/// Selects `count` servers to become control planes. It takes every server that the operator
/// requested (`named`), and fills the remaining places from `eligible`.
///
/// `eligible` must be sorted with the most suitable server first. The selection prefers distinct
/// zones so that a zone failure keeps quorum. `occupied` has the zone of each existing control plane.
pub(crate) fn spread_over_zones<'b, 'a>(
    named: &[&'b Candidate<'a>],
    eligible: &[&'b Candidate<'a>],
    count: usize,
    occupied: &[&str],
) -> Option<Vec<&'b Candidate<'a>>> {
    let size = |candidate: &Candidate<'_>| rank::score(candidate.capacity);
    let mut chosen = named.to_vec();
    while chosen.len() < count {
        // The servers that would be chosen regardless of zones set the size limit.
        let preferred = eligible.get(..count - named.len())?.iter();
        let largest = MAX_OVERSIZE_FOR_ZONE * preferred.map(|candidate| size(candidate)).max()?;

        let free = eligible
            .iter()
            .filter(|candidate| !contains(&chosen, candidate));
        let small = free.filter(|candidate| size(candidate) <= largest);

        // An unused zone cannot be beaten, so the search stops at the first one.
        let next = small
            .clone()
            .find(|candidate| zone_count(candidate, &chosen, occupied) == 0)
            .or_else(|| small.min_by_key(|candidate| zone_count(candidate, &chosen, occupied)))?;
        chosen.push(next);
    }

    chosen.sort_unstable_by_key(|candidate| candidate.name());
    Some(chosen)
}

/// Counts the chosen and existing control planes in the candidate's zone. Zero if it has no zone.
fn zone_count(candidate: &Candidate<'_>, chosen: &[&Candidate<'_>], occupied: &[&str]) -> usize {
    let Some(zone) = candidate.server.zone.as_deref() else {
        return 0;
    };
    chosen
        .iter()
        .filter_map(|other| other.server.zone.as_deref())
        .chain(occupied.iter().copied())
        .filter(|other| *other == zone)
        .count()
}

pub(crate) fn worker_option<'a>(
    context: &PlanContext<'a>,
    pool: Option<&Pool>,
    candidate: &Candidate<'a>,
) -> WorkerOption<'a> {
    WorkerOption::spare(context, pool, &candidate.server.name, candidate.capacity)
}

/// Builds the error for a new pool whose remaining candidates (`rest`) cannot provide `desired`.
pub(crate) fn shortage<'a>(
    desired: Capacity,
    rest: impl IntoIterator<Item = &'a Candidate<'a>>,
    excluded: &[Exclusion],
    near_match: Option<NearMatch>,
) -> PlanError {
    let rest: Vec<Capacity> = rest
        .into_iter()
        .map(|candidate| candidate.capacity.installed())
        .collect();
    PlanError::Shortage(Box::new(Shortage {
        desired,
        base: Capacity::default(),
        servers: rest.len(),
        available: rest.into_iter().sum(),
        excluded: excluded.to_vec(),
        new_pool: true,
        fits_on_control_planes: false,
        fit: None,
        near_match: near_match.map(|near_match| near_match.text),
    }))
}

/// Returns whether any GPUs of the candidate have the model of those in `replaced`.
pub(crate) fn has_gpu_model_of(
    context: &PlanContext<'_>,
    replaced: &ServerName,
    candidate: &Candidate<'_>,
) -> bool {
    let wanted = context
        .facts(replaced)
        .and_then(|facts| facts.devices.gpu_model());
    match (candidate.facts.devices.gpu_model(), wanted) {
        (Some(own), Some(wanted)) => own == wanted,
        _ => true,
    }
}
