//! Allocates and validates pod and service CIDRs.
//!
//! A pool's CIDRs must not overlap any network used by a spare, another pool or the captain's host.
//! A broader route, such as one for all of 10.0.0.0/8, is only avoided: the pool's routes take precedence.
//! Root on another pool's server can report any route, so those are only avoided where possible.

use std::{net::Ipv4Addr, ops::RangeInclusive};

use ipnet::Ipv4Net;
use pooldeck_model::{Facts, Fleet, Observed, Pool, PreflightFinding, ServerName};

use crate::plan::{PlanError, Site, format};

/// Prefix length of a node's pod CIDR: the controller manager's default.
pub(crate) const NODE_PREFIX: u8 = 24;

/// kube-apiserver rejects a larger service CIDR.
const LARGEST_SERVICES: u8 = 12;
const SMALLEST_SERVICES: u8 = 24;

/// The second octets of the default pod CIDRs, `10.N.0.0/16`, in order of preference.
const POD_OCTETS: [RangeInclusive<u8>; 2] = [244..=255, 128..=243];

/// Like [`POD_OCTETS`], for service CIDRs.
const SERVICE_OCTETS: [RangeInclusive<u8>; 2] = [96..=127, 64..=95];

/// Special-purpose address blocks (RFC 6890).
const SPECIAL: [(Ipv4Net, &str); 5] = [
    (special([0, 0, 0, 0], 8), "0.0.0.0/8 is reserved"),
    (special([127, 0, 0, 0], 8), "127.0.0.0/8 is loopback"),
    (
        special([169, 254, 0, 0], 16),
        "169.254.0.0/16 is link-local",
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
    /// The server that reports it is controlled by another pool or by a token.
    is_untrusted: bool,
    /// It is the destination of a route, and not an address or a subnet of the server itself.
    is_route: bool,
}

impl UsedNetwork {
    fn trusted(net: Ipv4Net, owner: String) -> Self {
        Self {
            net,
            owner,
            is_untrusted: false,
            is_route: false,
        }
    }

    /// Returns whether a pool may not use `cidr` because of this network.
    fn forbids(&self, cidr: Ipv4Net) -> bool {
        let is_summary = self.is_route && is_broader(self.net, cidr);
        overlaps(self.net, cidr) && !self.is_untrusted && !is_summary
    }
}

/// Returns the pod and service CIDRs of a new pool with these `members`, picking a free /16 for any that is not given.
///
/// # Errors
/// If a given CIDR overlaps a network in use or has an unusable size, or if none is free.
pub(crate) fn choose(
    fleet: &Fleet,
    observed: &Observed,
    site: &Site,
    members: &[&ServerName],
    pods: Option<Ipv4Net>,
    services: Option<Ipv4Net>,
) -> Result<(Ipv4Net, Ipv4Net), PlanError> {
    let mut used = used_networks(fleet, observed, site, members);

    // Validate explicit CIDRs before picking defaults around them.
    if let Some(net) = services {
        if !(LARGEST_SERVICES..=SMALLEST_SERVICES).contains(&net.prefix_len()) {
            return Err(invalid_cidr(
                "service",
                net,
                "the prefix must be between /12 and /24",
            ));
        }
        check("service", net, &used)?;
    }

    let pods = if let Some(net) = pods {
        if net.prefix_len() >= NODE_PREFIX {
            return Err(invalid_cidr(
                "pod",
                net,
                "too small for two nodes with a /24 each",
            ));
        }
        check("pod", net, &used)?
    } else {
        // Keep clear of an explicit service CIDR. It is dropped from the list afterwards, or it would
        // overlap itself in the check below.
        let others = used.len();
        if let Some(net) = services {
            used.push(UsedNetwork::trusted(
                net,
                "this pool's service CIDR".to_owned(),
            ));
        }
        let free = first_free("pod", &POD_OCTETS, &used)?;
        used.truncate(others);
        free
    };

    // The service CIDR must also avoid the pod CIDR, so an explicit one is checked again.
    used.push(UsedNetwork::trusted(
        pods,
        "this pool's pod CIDR".to_owned(),
    ));
    let services = match services {
        Some(net) => check("service", net, &used)?,
        None => first_free("service", &SERVICE_OCTETS, &used)?,
    };
    Ok((pods, services))
}

/// Returns a caution for each CIDR of a new pool that overlaps a broader route, or a network of another pool's
/// server.
pub(crate) fn cautions(
    fleet: &Fleet,
    observed: &Observed,
    site: &Site,
    pool: &Pool,
) -> Vec<String> {
    let used = used_networks(
        fleet,
        observed,
        site,
        &pool.members.keys().collect::<Vec<_>>(),
    );

    let cidrs = [("pod", pool.pod_cidr), ("service", pool.service_cidr)].into_iter();
    cidrs
        .filter_map(|(what, net)| {
            let owner = &overlap(net, &used)?.owner;
            Some(format!(
                "the {what} CIDR {net} overlaps {owner}; this pool cannot reach other hosts in {net}"
            ))
        })
        .collect()
}

/// Returns a warning for each pool that a spare cannot join because of its addresses or routes.
pub fn findings(fleet: &Fleet, facts: &Facts) -> Vec<PreflightFinding> {
    let pools = fleet.pools.values();
    pools.filter_map(|pool| conflict(pool, facts)).collect()
}

/// Describes an address or route of the server that competes with the pool's CIDRs.
pub(crate) fn conflict(pool: &Pool, facts: &Facts) -> Option<PreflightFinding> {
    for (text, network) in networks_of(facts) {
        for (what, cidr) in [("pod", pool.pod_cidr), ("service", pool.service_cidr)] {
            if !network.forbids(cidr) {
                continue;
            }

            let (kind, change) = if network.is_route {
                ("route", "remove that route")
            } else {
                ("address", "move that interface to another subnet")
            };
            let name = &pool.name;
            let message = format!("its {kind} {text} overlaps the {what} CIDR {cidr} of {name}");
            let remedy = format!("{change} before it joins {name}, or use it in another pool");
            return Some(PreflightFinding::warning("cidr-overlap", &message, &remedy));
        }
    }
    None
}

/// Returns the addresses and then the routes of a server, each with its text and without an owner.
fn networks_of(facts: &Facts) -> impl Iterator<Item = (&String, UsedNetwork)> {
    let addresses = facts.addresses.iter().map(|text| (text, false));
    let routes = facts.routes.iter().map(|text| (text, true));
    addresses.chain(routes).filter_map(|(text, is_route)| {
        let network = UsedNetwork {
            is_route,
            ..UsedNetwork::trusted(parse_network(text)?, String::new())
        };
        Some((text, network))
    })
}

/// Returns whether `route` has `cidr` as a part. The kernel prefers the longer prefixes of the pod network,
/// and kube-proxy translates a Service's address before it is routed.
fn is_broader(route: Ipv4Net, cidr: Ipv4Net) -> bool {
    route.contains(&cidr) && route != cidr
}

/// Returns whether two CIDRs share an address, in which case one contains the other.
fn overlaps(a: Ipv4Net, b: Ipv4Net) -> bool {
    a.contains(&b) || b.contains(&a)
}

/// Parses a CIDR or a single address. Returns `None` for the default route, and for the two halves
/// with which a VPN client overrides it.
fn parse_network(text: &str) -> Option<Ipv4Net> {
    let net = match text.parse::<Ipv4Net>() {
        Ok(net) => net,
        Err(_) => Ipv4Net::from(text.parse::<Ipv4Addr>().ok()?),
    };
    (net.prefix_len() > 1).then(|| net.trunc())
}

/// Lists the networks of the captain's host, the pools and the probed servers. `members` are the
/// servers of the new pool, whose routes are always trusted.
fn used_networks(
    fleet: &Fleet,
    observed: &Observed,
    site: &Site,
    members: &[&ServerName],
) -> Vec<UsedNetwork> {
    let mut used = Vec::new();
    for text in &site.networks {
        if let Some(net) = parse_network(text) {
            used.push(UsedNetwork {
                is_route: true,
                ..UsedNetwork::trusted(net, format!("{text} on the captain's host"))
            });
        }
    }

    for pool in fleet.pools.values() {
        for (net, what) in [(pool.pod_cidr, "pod"), (pool.service_cidr, "service")] {
            let owner = format!("{what} CIDR of pool \"{}\"", pool.name);
            used.push(UsedNetwork::trusted(net, owner));
        }
        for (name, member) in &pool.members {
            if let Some(net) = parse_network(&member.address.to_string()) {
                used.push(UsedNetwork::trusted(net, format!("the address of {name}")));
            }
        }
    }

    for (name, status) in &observed.servers {
        let Some(facts) = &status.facts else { continue };
        let is_untrusted = !members.contains(&name) && !fleet.owners(name).is_empty();
        used.extend(networks_of(facts).map(|(text, network)| UsedNetwork {
            owner: format!("{text} on {name}"),
            is_untrusted,
            ..network
        }));
    }
    used
}

/// Returns a network that overlaps `net`, preferably a trusted one.
fn overlap(net: Ipv4Net, used: &[UsedNetwork]) -> Option<&UsedNetwork> {
    used.iter()
        .filter(|other| overlaps(other.net, net))
        .min_by_key(|other| other.is_untrusted)
}

/// Returns `net` unless it has host bits, or overlaps a special-purpose block, or a used network forbids it.
fn check(what: &str, net: Ipv4Net, used: &[UsedNetwork]) -> Result<Ipv4Net, PlanError> {
    if net.trunc() != net {
        return Err(invalid_cidr(
            what,
            net,
            &format!("host bits are set (network: {})", net.trunc()),
        ));
    }

    if let Some((_, reason)) = SPECIAL.iter().find(|(special, _)| overlaps(*special, net)) {
        return Err(invalid_cidr(what, net, reason));
    }

    match used.iter().find(|other| other.forbids(net)) {
        Some(other) => Err(invalid_cidr(
            what,
            net,
            &format!("overlaps {} ({})", other.net, other.owner),
        )),
        None => Ok(net),
    }
}

/// Returns the first default /16 that overlaps nothing, or else the first that no network forbids.
fn first_free(
    what: &str,
    second_octets: &[RangeInclusive<u8>],
    used: &[UsedNetwork],
) -> Result<Ipv4Net, PlanError> {
    let tens = second_octets
        .iter()
        .cloned()
        .flatten()
        .map(|second| Ipv4Addr::new(10, second, 0, 0));
    // Fall back to 172.16.0.0/12 for sites that route all of 10.0.0.0/8.
    let others = (16..=31).map(|second| Ipv4Addr::new(172, second, 0, 0));
    let mut candidates = tens
        .chain(others)
        .filter_map(|first| Ipv4Net::new(first, 16).ok());

    if let Some(free) = candidates.clone().find(|net| overlap(*net, used).is_none()) {
        return Ok(free);
    }
    candidates
        .find(|net| !used.iter().any(|other| other.forbids(*net)))
        .ok_or_else(|| {
            PlanError::precondition(
                format!("no free {what} CIDR: every default /16 overlaps a network in use"),
                format!("choose one with `--{what}-cidr`"),
            )
        })
}

fn invalid_cidr(what: &str, net: Ipv4Net, reason: &str) -> PlanError {
    PlanError::invalid(
        format!("invalid {what} CIDR {net}: {reason}"),
        format!("change `--{what}-cidr`, or omit it to use a free range"),
    )
}

/// Checks that the controller manager can allocate a node CIDR to every member.
pub(crate) fn check_capacity(pool: &Pool) -> Result<(), PlanError> {
    let limit = 1_usize << NODE_PREFIX.saturating_sub(pool.pod_cidr.prefix_len());
    if pool.members.len() <= limit {
        return Ok(());
    }

    Err(PlanError::precondition(
        format!(
            "pod CIDR {} of pool \"{}\" is exhausted at {}",
            pool.pod_cidr,
            pool.name,
            format::count(limit, "node")
        ),
        "create a pool with a larger `--pod-cidr`",
    ))
}
