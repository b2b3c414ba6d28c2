//! Keeps load-balancer addresses apart from servers, virtual IPs and other pools.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use pooldeck_model::{
    Fleet, Pool,
    addon::{AddressRange, InstalledAddon},
};

use super::Installation;
use crate::plan::{PlanContext, PlanError, PlanSummary, WarningKind, procedures::endpoint};

/// Returns the pool that has reserved `address` for its Services.
pub(crate) fn owner(fleet: &Fleet, address: Ipv4Addr) -> Option<&Pool> {
    let mut pools = fleet.pools.values();
    pools.find(|pool| reserved(pool).any(|range| range.contains(address)))
}

/// Returns the ranges that other pools must avoid. See [`InstalledAddon::reserved_addresses`].
fn reserved(pool: &Pool) -> impl Iterator<Item = &AddressRange> {
    let addons = pool.addons.values();
    addons.flat_map(InstalledAddon::reserved_addresses)
}

/// Returns the ranges that the pool's add-ons are configured with.
fn ranges(pool: &Pool) -> impl Iterator<Item = &AddressRange> {
    pool.addons.values().flat_map(|addon| &addon.addresses)
}

/// Checks the addresses of `installations`, which `pool` already includes.
pub(super) fn check(
    context: &PlanContext<'_>,
    pool: &Pool,
    installations: &[Installation],
) -> Result<(), PlanError> {
    // Listing the taken addresses visits every server, so it is done only if there is a range.
    let mut taken = None;
    for range in new_ranges(installations) {
        let taken = taken.get_or_insert_with(|| taken_addresses(context, pool));
        if let Some((_, user)) = taken.iter().find(|(other, _)| other.overlaps(range)) {
            return Err(overlap_error(*range, user));
        }
        // One of the matches is the range itself.
        if ranges(pool).filter(|other| other.overlaps(range)).count() > 1 {
            return Err(overlap_error(*range, "another range of this pool"));
        }
    }

    for installation in installations {
        for address in &installation.rendered.fixed_addresses {
            if ranges(pool).next().is_some() && !ranges(pool).any(|range| range.contains(*address))
            {
                return Err(PlanError::invalid(
                    format!(
                        "{address} for {} is not one of the pool's load-balancer addresses",
                        installation.name()
                    ),
                    "choose one of them, or add it to the load balancer's ranges",
                ));
            }
        }
    }
    Ok(())
}

fn new_ranges(installations: &[Installation]) -> impl Iterator<Item = &AddressRange> {
    installations
        .iter()
        .flat_map(|installation| &installation.rendered.record.addresses)
}

fn overlap_error(range: AddressRange, user: &str) -> PlanError {
    PlanError::invalid(
        format!("the addresses {range} overlap with {user}"),
        "choose unused addresses in the nodes' subnet",
    )
}

/// Returns `address` as a range of one, with its user. Returns `None` unless it is an IPv4 address.
fn taken_by(address: Option<IpAddr>, user: &str) -> Option<(AddressRange, String)> {
    let IpAddr::V4(address) = address? else {
        return None;
    };
    Some((Ipv4Net::from(address).into(), format!("{user} ({address})")))
}

/// Parses the address of an interface, such as `10.0.0.5/24`.
fn interface_address(text: &str) -> Option<IpAddr> {
    Some(text.parse::<Ipv4Net>().ok()?.addr().into())
}

/// Returns every known address that the Services of `pool` must not have, with its user.
fn taken_addresses(context: &PlanContext<'_>, pool: &Pool) -> Vec<(AddressRange, String)> {
    let mut taken = Vec::new();
    let others = context
        .fleet
        .pools
        .values()
        .filter(|other| other.name != pool.name);

    for pool in others.clone().chain([pool]) {
        let user = format!("the API endpoint of pool \"{}\"", pool.name);
        taken.extend(taken_by(pool.api().host.parse().ok(), &user));
        for (name, member) in &pool.members {
            taken.extend(taken_by(Some(member.address), name.as_str()));
        }
    }

    for (name, server) in &context.fleet.servers {
        taken.extend(taken_by(server.node_address, name.as_str()));
        taken.extend(taken_by(server.access.host.parse().ok(), name.as_str()));
        // With kube-proxy in IPVS mode, the pool's nodes have its Services' addresses themselves.
        let facts = context.facts(name).into_iter();
        for address in facts.flat_map(|facts| &facts.addresses) {
            if !(address.ends_with("/32") && pool.members.contains_key(name)) {
                taken.extend(taken_by(interface_address(address), name.as_str()));
            }
        }
    }

    for network in &context.site.networks {
        let user = "the captain's host or one of its networks";
        taken.extend(taken_by(interface_address(network), user));
    }

    for other in others {
        let user = |range| format!("{range} of pool \"{}\"", other.name);
        taken.extend(reserved(other).map(|range| (*range, user(range))));
    }

    for (network, kind) in [(pool.pod_cidr, "pod"), (pool.service_cidr, "service")] {
        taken.push((network.into(), format!("the {kind} CIDR {network}")));
    }
    taken
}

/// Warns about ranges that clients cannot reach through ARP, and Services that lose their address.
pub(super) fn describe(
    summary: &mut PlanSummary,
    context: &PlanContext<'_>,
    pool: &Pool,
    installations: &[Installation],
) {
    let new: Vec<_> = new_ranges(installations).collect();
    if new.is_empty() {
        return;
    }

    let subnets: Vec<Ipv4Net> = pool
        .members
        .iter()
        .filter_map(|(name, member)| endpoint::subnet(context.facts(name)?, member.address))
        .collect();
    for range in new {
        let holds =
            |subnet: &Ipv4Net| subnet.contains(&range.first) && subnet.contains(&range.last);
        if !subnets.iter().all(holds) {
            summary.unknown.push(format!(
                "{range} is not in the subnet of every node, so clients may not reach these addresses"
            ));
        }
    }

    summary.cautions.push(
        "keep the load-balancer addresses out of DHCP; hosts outside the inventory are not checked"
            .to_owned(),
    );

    let cluster = context.observed.pools.get(&pool.name);
    let observed = cluster.and_then(|cluster| cluster.addons.as_ref());
    for (address, service) in observed.iter().flat_map(|addons| &addons.service_addresses) {
        if !ranges(pool).any(|range| range.contains(*address)) {
            let message = format!("the address {address} of the Service {service}");
            summary.warn(WarningKind::ServiceLoss, service, message);
        }
    }
}
