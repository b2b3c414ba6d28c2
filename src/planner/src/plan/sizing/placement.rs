//! Decides which servers can join a pool, and which can be its control planes.

use std::{collections::BTreeSet, net::Ipv4Addr};

use pooldeck_model::{
    Bytes, Capacity, Pool, PoolName, Role, ServerName, pool::labels::PoolScheduling,
};

use super::{
    candidates::{Candidate, Exclusion, Survey},
    select::WorkerOption,
};
use crate::plan::{
    NearMatch, PlanError,
    config::{cidr, repos},
    context::{self, PlanContext},
    error::Shortage,
    format,
    procedures::endpoint,
    script::env::CONTROL_PLANE_DISK,
};

/// Excludes candidates that `pool` may not use because a scoped token had root on them.
pub(crate) fn retain_trusted(context: &PlanContext<'_>, pool: &PoolName, survey: &mut Survey<'_>) {
    survey.exclude(|it| {
        let tenancy = context.fleet.tenancies.get(it.name())?;
        tenancy.objection(it.name(), it.capacity, pool)
    });
}

/// Excludes candidates that an existing pool may not use, or whose architecture, network or runtime
/// is incompatible with it.
pub fn retain_compatible(context: &PlanContext<'_>, pool: &Pool, survey: &mut Survey<'_>) {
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

/// Returns why the candidate does not match the selector for `role`.
pub(crate) fn selector_mismatch(
    scheduling: &PoolScheduling,
    role: Role,
    candidate: &Candidate<'_>,
) -> Option<String> {
    let selector = scheduling.selector_for(role);
    (!selector.matches(candidate.server, Some(candidate.facts)))
        .then(|| format!("does not match the selector `{selector}`"))
}

/// Returns why the candidate cannot be a worker. `may_have_gpus` is set if the request needs GPUs or
/// names the server.
pub fn worker_objection(
    scheduling: &PoolScheduling,
    candidate: &Candidate<'_>,
    may_have_gpus: bool,
) -> Option<String> {
    selector_mismatch(scheduling, Role::Worker, candidate).or_else(|| {
        let gpus = candidate
            .capacity
            .format_gpus()
            .filter(|_| !may_have_gpus)?;
        Some(format!("has {gpus}, which the request does not need"))
    })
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

pub(crate) fn contains(chosen: &[&Candidate<'_>], candidate: &Candidate<'_>) -> bool {
    chosen.iter().any(|other| other.name() == candidate.name())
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
    size: impl Fn(&Candidate<'_>) -> u128,
) -> Option<Vec<&'b Candidate<'a>>> {
    let mut chosen = named.to_vec();
    while chosen.len() < count {
        let preferred = eligible.get(..count - named.len())?.iter();
        let largest = MAX_OVERSIZE_FOR_ZONE * preferred.map(|candidate| size(candidate)).max()?;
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

pub(crate) fn worker_option<'a>(candidate: &Candidate<'a>) -> WorkerOption<'a> {
    WorkerOption {
        name: &candidate.server.name,
        capacity: candidate.capacity,
        zone: candidate.server.zone.as_deref(),
        member: false,
        is_restricted: candidate.is_restricted,
        unschedulable: false,
        disrupted_pods: 0,
    }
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
        .and_then(|it| it.devices.gpu_model());
    (candidate.facts.devices.gpu_model().zip(wanted)).is_none_or(|(own, wanted)| own == wanted)
}
