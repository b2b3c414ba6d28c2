//! Decides which servers can share a pool, and picks the first members of a new one.

use std::{collections::BTreeMap, net::IpAddr};

use ipnet::Ipv4Net;

use super::{
    Create, PlanError,
    candidates::{Candidate, Exclusion, Survey},
    ranges, settings, version,
    world::PlanContext,
};
use crate::fleet::{Pool, Role, Repos};

/// What all members of a pool share: architecture, layer-2 subnet and repositories.
pub(super) type PlacementGroup<'a> = (&'a str, Ipv4Net, &'a Repos);

/// Repositories in the request override those of the inventory.
pub(super) fn group_of<'a>(candidate: &Candidate<'a>, request: &'a Create) -> PlacementGroup<'a> {
    let sources = request.sources.as_ref().unwrap_or(&candidate.server.repos);
    (candidate.facts.arch.as_str(), candidate.subnet, sources)
}

/// Groups the candidates. Named servers must all be in one group, and only that group is returned.
pub(super) fn group_candidates<'a>(
    request: &'a Create,
    survey: &Survey<'a>,
) -> Result<BTreeMap<PlacementGroup<'a>, Vec<Candidate<'a>>>, PlanError> {
    let mut groups: BTreeMap<PlacementGroup<'a>, Vec<Candidate<'a>>> = BTreeMap::new();
    for candidate in &survey.candidates {
        groups.entry(group_of(candidate, request)).or_default().push(candidate.clone());
    }
    let mut picked = survey
        .candidates
        .iter()
        .filter(|candidate| request.servers.contains(candidate.name()));
    if let Some(first) = picked.next() {
        let group = group_of(first, request);
        if let Some(outlier) = picked.find(|candidate| group_of(candidate, request) != group) {
            return Err(PlanError::NotUsable {
                server: outlier.name().clone(),
                what: "taken",
                reason: describe_mismatch(first, outlier),
                hint: "a pool needs one architecture, one subnet and one set of sources".to_owned(),
            });
        }
        groups.retain(|other, _| *other == group);
    }
    Ok(groups)
}

/// Explains why two servers cannot share a pool.
pub(super) fn describe_mismatch(first: &Candidate<'_>, other: &Candidate<'_>) -> String {
    if first.facts.arch != other.facts.arch {
        let (actual, expected) = (&other.facts.arch, &first.facts.arch);
        format!("it is {actual}, `{}` is {expected}", first.name())
    } else if first.subnet != other.subnet {
        let (actual, expected) = (other.subnet, first.subnet);
        format!("it is on the subnet {actual}, `{}` on {expected}", first.name())
    } else {
        format!("its `pooldeck_kubernetes` is not that of `{}`", first.name())
    }
}

/// Excludes candidates whose architecture, network or runtime is incompatible with an existing
/// pool.
pub(super) fn retain_compatible(context: &PlanContext<'_>, pool: &Pool, survey: &mut Survey<'_>) {
    let Some((name, control_plane)) = pool.with_role(Role::ControlPlane).next() else {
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
    let version = version::current_version(context, pool, &[]).unwrap_or_else(|_| pool.version.clone());
    let version = settings::parse_version(&version).ok();
    let incompatibility = |candidate: &Candidate<'_>| {
        if let Some(arch) = arch.filter(|arch| *arch != candidate.facts.arch) {
            return Some(format!("it is {}, {} is {arch}", candidate.facts.arch, pool.name));
        }
        if !matches!(control_plane.address, IpAddr::V4(address) if candidate.subnet.contains(&address)) {
            let (actual, expected) = (candidate.subnet, control_plane.address);
            return Some(format!(
                "it is on the subnet {actual}, where the control plane {expected} is not"
            ));
        }
        if let Some(net) = ranges::conflicting_network(pool, candidate.facts) {
            return Some(format!(
                "its network {net} lies in the ranges of {}",
                pool.name
            ));
        }
        version
            .as_ref()
            .and_then(|version| settings::incompatibility(version, candidate.facts))
    };
    let all = std::mem::take(&mut survey.candidates);
    for candidate in all {
        match incompatibility(&candidate) {
            None => survey.candidates.push(candidate),
            Some(reason) => survey.excluded.push(Exclusion::ineligible(candidate.name(), reason)),
        }
    }
}
