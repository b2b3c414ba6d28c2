//! Allocates and validates pod and service CIDRs.
//!
//! A pool's CIDRs must not overlap any network used by a spare, another pool or the captain's host.
//! Root on another pool's server can report any route, so those are only avoided where possible.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use pooldeck_model::{Facts, Fleet, Observed, Pool, ServerName};

use crate::plan::{PlanError, Site, format};

/// Prefix length of a node's pod CIDR: the controller manager's default.
pub(crate) const NODE_PREFIX: u8 = 24;
/// kube-apiserver rejects a larger service CIDR.
const LARGEST_SERVICES: u8 = 12;
const SMALLEST_SERVICES: u8 = 24;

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
}

impl UsedNetwork {
    fn trusted(net: Ipv4Net, owner: String) -> Self {
        Self {
            net,
            owner,
            is_untrusted: false,
        }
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
        // Keep clear of an explicit service CIDR.
        let owner = "this pool's service CIDR".to_owned();
        used.extend(services.map(|net| UsedNetwork::trusted(net, owner)));
        let free = first_free("pod", &[244..=255, 128..=243], &used)?;
        used.truncate(used.len() - usize::from(services.is_some()));
        free
    };
    used.push(UsedNetwork::trusted(
        pods,
        "this pool's pod CIDR".to_owned(),
    ));
    let services = match services {
        Some(net) => check("service", net, &used)?,
        None => first_free("service", &[96..=127, 64..=95], &used)?,
    };
    Ok((pods, services))
}

/// Returns a caution for each CIDR of a new pool that overlaps a route of another pool's server.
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
                "the {what} CIDR {net} overlaps {owner}; this pool's pods cannot reach that network"
            ))
        })
        .collect()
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

/// Parses a CIDR or a single address. Returns `None` for the default route, and for the two halves
/// with which a VPN client overrides it.
fn parse_network(text: &str) -> Option<Ipv4Net> {
    let host = || Some(Ipv4Net::from(text.parse::<Ipv4Addr>().ok()?));
    let net = text.parse::<Ipv4Net>().ok().or_else(host)?;
    (net.prefix_len() > 1).then(|| net.trunc())
}

fn used_networks(
    fleet: &Fleet,
    observed: &Observed,
    site: &Site,
    members: &[&ServerName],
) -> Vec<UsedNetwork> {
    let of = |text: &String, owner: &dyn Fn() -> String| {
        Some(UsedNetwork::trusted(parse_network(text)?, owner()))
    };
    let captain = site
        .networks
        .iter()
        .filter_map(|text| of(text, &|| format!("{text} on the captain's host")));
    let pools = fleet.pools.values().flat_map(|pool| {
        let used =
            |net, what| UsedNetwork::trusted(net, format!("{what} CIDR of pool \"{}\"", pool.name));
        let nodes = pool.members.iter();
        let nodes = nodes.filter_map(move |(name, member)| {
            of(&member.address.to_string(), &|| {
                format!("the address of {name}")
            })
        });
        [
            used(pool.pod_cidr, "pod"),
            used(pool.service_cidr, "service"),
        ]
        .into_iter()
        .chain(nodes)
    });
    let servers = observed.servers.iter().flat_map(|(name, status)| {
        let is_untrusted = !members.contains(&name) && !fleet.owners(name).is_empty();
        let routes = status
            .facts
            .iter()
            .flat_map(|facts| facts.routes.iter().chain(&facts.addresses));
        let routes = routes.filter_map(move |text| of(text, &|| format!("{text} on {name}")));
        routes.map(move |route| UsedNetwork {
            is_untrusted,
            ..route
        })
    });
    captain.chain(pools).chain(servers).collect()
}

/// Returns a network that overlaps `net`, preferably a trusted one.
fn overlap(net: Ipv4Net, used: &[UsedNetwork]) -> Option<&UsedNetwork> {
    let overlapping = used
        .iter()
        .filter(|other| other.net.contains(&net) || net.contains(&other.net));
    overlapping.min_by_key(|other| other.is_untrusted)
}

fn check(what: &str, net: Ipv4Net, used: &[UsedNetwork]) -> Result<Ipv4Net, PlanError> {
    if net.trunc() != net {
        return Err(invalid_cidr(
            what,
            net,
            &format!("host bits are set (network: {})", net.trunc()),
        ));
    }
    if let Some((_, reason)) = SPECIAL
        .iter()
        .find(|(special, _)| special.contains(&net) || net.contains(special))
    {
        return Err(invalid_cidr(what, net, reason));
    }
    match overlap(net, used).filter(|other| !other.is_untrusted) {
        Some(other) => Err(invalid_cidr(
            what,
            net,
            &format!("overlaps {} ({})", other.net, other.owner),
        )),
        None => Ok(net),
    }
}

fn first_free(
    what: &str,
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
    let mut candidates = tens
        .chain(others)
        .filter_map(|first| Ipv4Net::new(first, 16).ok());
    candidates
        .clone()
        .find(|net| overlap(*net, used).is_none())
        .or_else(|| {
            candidates.find(|net| overlap(*net, used).is_some_and(|other| other.is_untrusted))
        })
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
