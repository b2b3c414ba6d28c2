//! Allocates and validates pod, service and node CIDRs.
//!
//! A pool's CIDRs must not overlap any network used by a server, another pool or the captain's
//! host.

use std::{collections::BTreeSet, net::Ipv4Addr};

use ipnet::Ipv4Net;

use super::{PlanError, Site, candidates::Candidate, format};
use crate::model::{Facts, Fleet, Member, Observed, Pool, Role};

/// Prefix length of a node's pod CIDR: 254 addresses, above kubelet's default of 110 pods.
pub(crate) const NODE_PREFIX: u8 = 24;
/// kube-apiserver rejects a larger service CIDR.
const LARGEST_SERVICES: u8 = 12;
const SMALLEST_SERVICES: u8 = 24;

/// Special-purpose address blocks (RFC 6890).
const SPECIAL: [(Ipv4Net, &str); 5] = [
    (special([0, 0, 0, 0], 8), "0.0.0.0/8 is no network"),
    (
        special([127, 0, 0, 0], 8),
        "127.0.0.0/8 is each server's own",
    ),
    (
        special([169, 254, 0, 0], 16),
        "169.254.0.0/16 is for links alone",
    ),
    (special([224, 0, 0, 0], 4), "224.0.0.0/4 is multicast"),
    (special([240, 0, 0, 0], 4), "240.0.0.0/4 is reserved"),
];

const fn special(first: [u8; 4], prefix: u8) -> Ipv4Net {
    let [a, b, c, d] = first;
    Ipv4Net::new_assert(Ipv4Addr::new(a, b, c, d), prefix)
}

/// A network in use, with a description of its owner.
struct UsedNetwork {
    net: Ipv4Net,
    owner: String,
}

/// Returns the pod and service CIDRs of a new pool, picking a free /16 for any that is not given.
///
/// # Errors
/// If a given CIDR overlaps a network in use or has an unusable size, or if none is free.
pub(crate) fn choose(
    fleet: &Fleet,
    observed: &Observed,
    site: &Site,
    pods: Option<Ipv4Net>,
    services: Option<Ipv4Net>,
) -> Result<(Ipv4Net, Ipv4Net), PlanError> {
    let mut used = used_networks(fleet, observed, site);
    // Validate explicit CIDRs before picking defaults around them.
    if let Some(net) = services {
        if !(LARGEST_SERVICES..=SMALLEST_SERVICES).contains(&net.prefix_len()) {
            return Err(invalid_cidr(
                "services",
                net,
                "it must be between /12 and /24",
            ));
        }
        check("services", net, &used)?;
    }
    let pods = if let Some(net) = pods {
        if net.prefix_len() >= NODE_PREFIX {
            return Err(invalid_cidr(
                "pods",
                net,
                "it has no room for two nodes, which get a /24 each",
            ));
        }
        check("pods", net, &used)?
    } else {
        // Keep clear of an explicit service CIDR.
        let owner = "the services of the same pool".to_owned();
        used.extend(services.map(|net| UsedNetwork { net, owner }));
        let free = first_free("pods", "--pod-cidr", &[244..=255, 128..=243], &used)?;
        used.truncate(used.len() - usize::from(services.is_some()));
        free
    };
    used.push(UsedNetwork {
        net: pods,
        owner: "the pods of the same pool".to_owned(),
    });
    let services = match services {
        Some(net) => check("services", net, &used)?,
        None => first_free("services", "--service-cidr", &[96..=127, 64..=95], &used)?,
    };
    Ok((pods, services))
}

/// Returns a network of the server that overlaps the pool's CIDRs and would become unreachable
/// after joining.
pub(crate) fn conflicting_network<'a>(pool: &Pool, facts: &'a Facts) -> Option<&'a str> {
    let own = facts.routes.iter().chain(&facts.addresses);
    let mut conflicts = own.filter(|text| {
        let net = parse_network(text);
        let pool_cidrs = [pool.pod_cidr, pool.service_cidr];
        net.is_some_and(|net| {
            pool_cidrs
                .iter()
                .any(|it| it.contains(&net) || net.contains(it))
        })
    });
    conflicts.next().map(String::as_str)
}

/// Parses a CIDR or a single address. Returns `None` for the default route.
fn parse_network(text: &str) -> Option<Ipv4Net> {
    let host = || Some(Ipv4Net::from(text.parse::<Ipv4Addr>().ok()?));
    let net = text.parse::<Ipv4Net>().ok().or_else(host)?;
    (net.prefix_len() > 0).then(|| net.trunc())
}

fn used_networks(fleet: &Fleet, observed: &Observed, site: &Site) -> Vec<UsedNetwork> {
    let of = |text: &String, owner: &dyn Fn() -> String| {
        let net = parse_network(text)?;
        Some(UsedNetwork {
            net,
            owner: owner(),
        })
    };
    let captain = site
        .networks
        .iter()
        .filter_map(|text| of(text, &|| format!("the captain's own host (`{text}`)")));
    let pools = fleet.pools.values().flat_map(|pool| {
        let used = |net, what| UsedNetwork {
            net,
            owner: format!("the {what} of pool `{}`", pool.name),
        };
        [
            used(pool.pod_cidr, "pods"),
            used(pool.service_cidr, "services"),
        ]
    });
    let servers = observed.servers.iter().flat_map(|(name, status)| {
        let facts = status.facts.as_ref();
        facts.into_iter().flat_map(move |facts| {
            let routes = facts.routes.iter().chain(&facts.addresses);
            routes.filter_map(move |text| of(text, &|| format!("server `{name}` (`{text}`)")))
        })
    });
    captain.chain(pools).chain(servers).collect()
}

fn overlap(net: Ipv4Net, used: &[UsedNetwork]) -> Option<&UsedNetwork> {
    used.iter()
        .find(|other| other.net.contains(&net) || net.contains(&other.net))
}

fn check(what: &str, net: Ipv4Net, used: &[UsedNetwork]) -> Result<Ipv4Net, PlanError> {
    if net.trunc() != net {
        return Err(invalid_cidr(
            what,
            net,
            &format!("its first address is `{}`", net.trunc()),
        ));
    }
    if let Some((_, reason)) = SPECIAL
        .iter()
        .find(|(special, _)| special.contains(&net) || net.contains(special))
    {
        return Err(invalid_cidr(what, net, reason));
    }
    match overlap(net, used) {
        Some(other) => Err(invalid_cidr(
            what,
            net,
            &format!("it overlaps with `{}` of {}", other.net, other.owner),
        )),
        None => Ok(net),
    }
}

fn first_free(
    what: &str,
    option: &str,
    second_octets: &[std::ops::RangeInclusive<u8>],
    used: &[UsedNetwork],
) -> Result<Ipv4Net, PlanError> {
    let tens = second_octets
        .iter()
        .cloned()
        .flatten()
        .map(|second| Ipv4Addr::new(10, second, 0, 0));
    // Fall back to 172.16.0.0/12 for sites that route all of 10.0.0.0/8.
    let others = (16..=31).map(|second| Ipv4Addr::new(172, second, 0, 0));
    tens.chain(others)
        .filter_map(|first| Ipv4Net::new(first, 16).ok())
        .find(|net| overlap(*net, used).is_none())
        .ok_or_else(|| {
            PlanError::Setting(format!(
                "no range is free for {what}: every private /16 overlaps with a route in the fleet\nhint: name a smaller one with `{option}`"
            ))
        })
}

fn invalid_cidr(what: &str, net: Ipv4Net, reason: &str) -> PlanError {
    let option = if what == "pods" {
        "--pod-cidr"
    } else {
        "--service-cidr"
    };
    PlanError::Setting(format!(
        "`{net}` cannot be the range of {what}: {reason}\nhint: choose another with `{option}`, or leave it out and a free one is taken"
    ))
}

/// Builds the member record of a joining server, with the first free node CIDR.
///
/// The CIDR of a server that left without verified cleanup stays reserved, because its pods may
/// still be running.
pub(crate) fn allocate_node_cidr(
    fleet: &Fleet,
    pool: &Pool,
    candidate: &Candidate<'_>,
    role: Role,
) -> Result<Member, PlanError> {
    let pending = fleet
        .pending_cleanups
        .values()
        .filter(|cleanup| cleanup.pool == pool.name);
    let members = pool.members.values().map(|member| member.cidr_index);
    let used: BTreeSet<u16> = members
        .chain(pending.filter_map(|cleanup| cleanup.cidr_index))
        .chain(pool.retired_cidr_indexes.iter().copied())
        .collect();
    let cidr_index = (0..=u16::MAX)
        .find(|cidr_index| !used.contains(cidr_index) && pool.node_cidr(*cidr_index).is_some());
    let Some(cidr_index) = cidr_index else {
        return Err(PlanError::Setting(format!(
            "the range `{}` of the pods of `{}` has room for {} and no more\nhint: a pool that is to grow further needs a larger `--pod-cidr` when it is created",
            pool.pod_cidr,
            pool.name,
            format::count(pool.members.len(), "node")
        )));
    };
    Ok(Member {
        role,
        machine: candidate.machine.clone(),
        address: candidate.address.into(),
        cidr_index,
        capacity: candidate.capacity,
        stale_routes: None,
    })
}
