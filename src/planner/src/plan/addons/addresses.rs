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
    pools.find(|pool| reserved(pool).any(|it| it.contains(address)))
}

fn reserved(pool: &Pool) -> impl Iterator<Item = &AddressRange> {
    let addons = pool.addons.values();
    addons.flat_map(InstalledAddon::reserved_addresses)
}

fn ranges(pool: &Pool) -> impl Iterator<Item = &AddressRange> {
    pool.addons.values().flat_map(|it| &it.addresses)
}

/// Checks the addresses of `installations`, which `pool` already includes.
pub(super) fn check(
    context: &PlanContext<'_>,
    pool: &Pool,
    installations: &[Installation],
) -> Result<(), PlanError> {
    let new = || installations.iter().map(|it| &it.rendered);
    let mut taken = None;
    for range in new().flat_map(|it| &it.record.addresses) {
        let taken = taken.get_or_insert_with(|| taken_addresses(context, pool));
        let repeated = ranges(pool).filter(|it| it.overlaps(range)).nth(1);
        let conflict = taken.iter().find(|(it, _)| it.overlaps(range));
        let conflict = conflict.map(|(_, user)| user.clone());
        if let Some(user) = conflict.or(repeated.map(|_| "another range of this pool".to_owned())) {
            return Err(PlanError::invalid(
                format!("the addresses {range} overlap with {user}"),
                "choose unused addresses in the nodes' subnet",
            ));
        }
    }
    for installation in installations {
        for address in &installation.rendered.fixed_addresses {
            if ranges(pool).next().is_some() && !ranges(pool).any(|it| it.contains(*address)) {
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

/// Returns every known address that the Services of `pool` must not have, with its user.
fn taken_addresses(context: &PlanContext<'_>, pool: &Pool) -> Vec<(AddressRange, String)> {
    let mut taken = Vec::new();
    let mut add = |address: Option<IpAddr>, user: &str| {
        if let Some(IpAddr::V4(address)) = address {
            taken.push((Ipv4Net::from(address).into(), format!("{user} ({address})")));
        }
    };
    let interface = |text: &String| text.parse::<Ipv4Net>().ok().map(|it| it.addr().into());
    let others = || {
        context
            .fleet
            .pools
            .values()
            .filter(|it| it.name != pool.name)
    };
    for pool in others().chain([pool]) {
        let user = format!("the API endpoint of pool \"{}\"", pool.name);
        add(pool.api().host.parse().ok(), &user);
        for (name, member) in &pool.members {
            add(Some(member.address), name.as_str());
        }
    }
    for (name, server) in &context.fleet.servers {
        add(server.node_address, name.as_str());
        add(server.access.host.parse().ok(), name.as_str());
        // With kube-proxy in IPVS mode, the pool's nodes have its Services' addresses themselves.
        let facts = context.facts(name).into_iter();
        for address in facts.flat_map(|it| &it.addresses) {
            if !(address.ends_with("/32") && pool.members.contains_key(name)) {
                add(interface(address), name.as_str());
            }
        }
    }
    for network in &context.site.networks {
        add(
            interface(network),
            "the captain's host or one of its networks",
        );
    }
    for other in others() {
        let user = |range| format!("{range} of pool \"{}\"", other.name);
        taken.extend(reserved(other).map(|it| (*it, user(it))));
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
    let new = installations.iter();
    let new: Vec<_> = new.flat_map(|it| &it.rendered.record.addresses).collect();
    if new.is_empty() {
        return;
    }
    let members = pool.members.iter();
    let subnets: Vec<Ipv4Net> = members
        .filter_map(|(name, it)| endpoint::subnet(context.facts(name)?, it.address))
        .collect();
    for range in new {
        let holds = |it: &Ipv4Net| it.contains(&range.first) && it.contains(&range.last);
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
    let observed = cluster.and_then(|it| it.addons.as_ref());
    for (address, service) in observed.iter().flat_map(|it| &it.service_addresses) {
        if !ranges(pool).any(|it| it.contains(*address)) {
            let message = format!("the address {address} of the Service {service}");
            summary.warn(WarningKind::ServiceLoss, service, message);
        }
    }
}
