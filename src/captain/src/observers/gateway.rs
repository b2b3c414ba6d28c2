//! Checks whether the captain's default gateway is reachable, using the kernel's ARP table.
//!
//! The check never blocks and does not need root.

use std::{
    fs,
    net::{IpAddr, Ipv4Addr, UdpSocket},
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_state::store::heartbeat::GatewayStatus;

/// Long enough for the kernel to resolve a neighbour or give up.
const PROBE_INTERVAL: SignedDuration = SignedDuration::from_secs(5);
/// The discard service (RFC 863).
const DISCARD_PORT: u16 = 9;

/// Returns the gateway's address and whether it is reachable; `None` if there is none or it is
/// unknown.
pub type GatewayProbe = Arc<dyn Fn() -> Option<(IpAddr, bool)> + Send + Sync>;

/// Reads the gateway's ARP entry and triggers a refresh, which the next call will see.
pub fn probe_default_gateway() -> Option<(IpAddr, bool)> {
    let route = fs::read_to_string("/proc/net/route").ok()?;
    let address = default_route(&route)?;
    let neighbours = fs::read_to_string("/proc/net/arp").ok()?;

    // Sending any datagram makes the kernel revalidate the entry. No reply is needed.
    if let Ok(socket) = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)) {
        drop(socket.set_nonblocking(true));
        drop(socket.send_to(&[], (address, DISCARD_PORT)));
    }
    Some((address.into(), is_resolved(&neighbours, address)?))
}

/// Returns the updated status, probing at most once per `PROBE_INTERVAL`.
pub fn refresh(
    before: Option<GatewayStatus>,
    probe: &GatewayProbe,
    now: Timestamp,
) -> Option<GatewayStatus> {
    if before.is_some_and(|status| now.duration_since(status.last_attempt).abs() < PROBE_INTERVAL) {
        return before;
    }

    let Some((address, reachable)) = probe() else {
        // A missing route or ARP entry counts as a failed probe.
        return before.map(|status| GatewayStatus {
            last_attempt: now,
            ..status
        });
    };

    let last_seen = match before {
        _ if reachable => Some(now),
        Some(status) if status.address == address => status.last_seen,
        _ => None,
    };
    Some(GatewayStatus {
        address,
        last_attempt: now,
        last_seen,
    })
}

/// The gateway of the default route with the lowest metric.
fn default_route(table: &str) -> Option<Ipv4Addr> {
    let routes = table.lines().skip(1).filter_map(|line| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, destination, gateway, _, _, _, metric, mask, ..] = fields[..] else {
            return None;
        };

        // The kernel prints addresses in the machine's byte order.
        let gateway = u32::from_str_radix(gateway, 16).ok()?.to_ne_bytes();
        let is_default = destination == "00000000" && mask == "00000000" && gateway != [0; 4];
        is_default.then_some((metric.parse::<u32>().ok()?, Ipv4Addr::from(gateway)))
    });
    routes.min().map(|(_, gateway)| gateway)
}

/// Whether the ARP entry is complete; `None` if the table has no entry for `address`.
fn is_resolved(table: &str, address: Ipv4Addr) -> Option<bool> {
    /// `ATF_COM` in `linux/if_arp.h`.
    const COMPLETE: u32 = 2;

    let address = address.to_string();
    let mut lines = table.lines().skip(1).map(str::split_whitespace);
    let mut entry = lines.find_map(|mut fields| (fields.next()? == address).then_some(fields))?;
    let flags = entry.nth(1)?.trim_start_matches("0x");
    Some(u32::from_str_radix(flags, 16).ok()? & COMPLETE != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUTES: &str = "Iface Destination Gateway Flags RefCnt Use Metric Mask MTU Window IRTT
wlan0 00000000 FE00000A 0003 0 0 600 00000000 0 0 0
eth0 00000000 0100000A 0003 0 0 100 00000000 0 0 0
tun0 00000000 00000000 0001 0 0 50 00000000 0 0 0
eth0 0000000A 00000000 0001 0 0 100 00FFFFFF 0 0 0
";
    const NEIGHBOURS: &str =
        "IP address       HW type     Flags       HW address            Mask     Device
10.0.0.1         0x1         0x2         02:fc:00:00:00:05     *        eth0
10.0.0.7         0x1         0x0         00:00:00:00:00:00     *        eth0
";

    #[test]
    fn default_route_picks_lowest_metric() {
        let little = cfg!(target_endian = "little");
        assert!(!little || default_route(ROUTES) == Some(Ipv4Addr::new(10, 0, 0, 1)));
        let none = ROUTES.lines().next().unwrap();
        assert_eq!(default_route(none), None);
    }

    #[test]
    fn incomplete_arp_entry_is_unresolved() {
        let reachable = |last| is_resolved(NEIGHBOURS, Ipv4Addr::new(10, 0, 0, last));
        assert_eq!(
            (reachable(1), reachable(7), reachable(9)),
            (Some(true), Some(false), None)
        );
    }

    #[test]
    fn failed_probe_keeps_last_seen_time() {
        let at = |second| Timestamp::from_second(second).unwrap();
        let probe = |reachable: Option<bool>| -> GatewayProbe {
            Arc::new(move || Some(("10.0.0.1".parse().unwrap(), reachable?)))
        };
        let first = refresh(None, &probe(Some(true)), at(0));
        assert_eq!(first.unwrap().last_seen, Some(at(0)));
        assert_eq!(refresh(first, &probe(Some(false)), at(4)), first);
        for gone in [Some(false), None] {
            let later = refresh(first, &probe(gone), at(20)).unwrap();
            assert_eq!((later.last_seen, later.last_attempt), (Some(at(0)), at(20)));
            assert_eq!(later.unreachable_since(), Some(at(0)));
        }
        assert_eq!(refresh(None, &probe(None), at(0)), None);
    }
}
