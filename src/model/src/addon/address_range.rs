//! Ranges of IPv4 addresses for LoadBalancer Services.

use std::{fmt, net::Ipv4Addr, str::FromStr};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::Diagnostic;

/// "This network", loopback, and multicast with everything above it (RFC 6890).
const SPECIAL_NETWORKS: [Ipv4Net; 3] = [
    Ipv4Net::new_assert(Ipv4Addr::UNSPECIFIED, 8),
    Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8),
    Ipv4Net::new_assert(Ipv4Addr::new(224, 0, 0, 0), 3),
];

/// An inclusive range. Parses `10.0.0.200-10.0.0.220`, `10.0.0.192/28` or a single address, and
/// always displays in the first form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct AddressRange {
    pub first: Ipv4Addr,
    pub last: Ipv4Addr,
}

impl AddressRange {
    pub fn contains(&self, address: Ipv4Addr) -> bool {
        (self.first..=self.last).contains(&address)
    }

    pub fn overlaps(&self, other: &Self) -> bool {
        self.first <= other.last && other.first <= self.last
    }

    /// Parses any of the three notations, without validating the addresses.
    fn parse_notation(text: &str) -> Option<Self> {
        // `10.0.0.200/24` is more likely an interface address than a request for the subnet.
        if let Ok(network) = text.parse::<Ipv4Net>()
            && network == network.trunc()
        {
            return Some(network.into());
        }

        let (first, last) = text.split_once('-').unwrap_or((text, text));
        Some(Self {
            first: first.parse().ok()?,
            last: last.parse().ok()?,
        })
    }

    fn has_special_addresses(self) -> bool {
        SPECIAL_NETWORKS
            .into_iter()
            .any(|network| self.overlaps(&network.into()))
    }
}

impl From<Ipv4Net> for AddressRange {
    fn from(network: Ipv4Net) -> Self {
        Self {
            first: network.network(),
            last: network.broadcast(),
        }
    }
}

impl FromStr for AddressRange {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        match Self::parse_notation(text) {
            Some(range) if range.first <= range.last && !range.has_special_addresses() => Ok(range),
            _ => Err(Diagnostic::invalid_input(
                format!("invalid address range `{text}`"),
                "write unicast IPv4 addresses as 10.0.0.200-10.0.0.220 or 10.0.0.192/28",
            )),
        }
    }
}

impl TryFrom<String> for AddressRange {
    type Error = Diagnostic;

    fn try_from(text: String) -> Result<Self, Diagnostic> {
        text.parse()
    }
}

impl From<AddressRange> for String {
    fn from(range: AddressRange) -> Self {
        range.to_string()
    }
}

impl fmt::Display for AddressRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.first, self.last)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_ranges_networks_and_addresses() {
        for (text, expected) in [
            ("10.0.0.1-10.0.1.5", Some("10.0.0.1-10.0.1.5")),
            ("10.0.0.16/28", Some("10.0.0.16-10.0.0.31")),
            ("10.0.0.7", Some("10.0.0.7-10.0.0.7")),
            ("10.0.0.200/24", None),
            ("10.0.0.9-10.0.0.1", None),
            ("10.0.0.200-220", None),
            ("0.0.0.0/0", None),
            ("126.0.0.1-128.0.0.1", None),
        ] {
            let parsed = text.parse::<AddressRange>().ok().map(String::from);
            assert_eq!(parsed.as_deref(), expected, "{text}");
        }
    }
}
