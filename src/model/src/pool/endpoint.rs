//! The address at which a pool's nodes and clients reach its API servers.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr},
    str::FromStr,
};

use serde::{Deserialize, Serialize};

use crate::{
    Diagnostic,
    name::{MAX_DNS_NAME_LEN, is_label},
};

/// The port of kube-apiserver on every control plane.
pub const API_PORT: u16 = 6443;

/// The port of HAProxy, which shares its hosts with kube-apiserver.
pub const VIP_PORT: u16 = 8443;

/// How a pool's `controlPlaneEndpoint` is served.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Endpoint {
    /// `POOL.pooldeck.internal`, which each member's `/etc/hosts` resolves to all control planes.
    #[default]
    Hosts,
    /// A virtual IP that keepalived moves between the control planes, in front of HAProxy.
    Vip {
        address: Ipv4Addr,
        /// VRRP virtual router ID, from 1 to 255. Unique within the subnet.
        router_id: u8,
    },
    /// A load balancer that the operator maintains.
    External(HostPort),
    /// The only control plane of an adopted cluster that has no `controlPlaneEndpoint`.
    Direct(IpAddr),
}

impl Endpoint {
    /// Returns the virtual IP, if there is one.
    pub const fn vip(&self) -> Option<Ipv4Addr> {
        match self {
            Self::Vip { address, .. } => Some(*address),
            _ => None,
        }
    }

    /// Describes the kind of endpoint, such as `virtual IP`.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Hosts => "/etc/hosts on each node",
            Self::Vip { .. } => "virtual IP",
            Self::External(_) => "external load balancer",
            Self::Direct(_) => "control plane's own address",
        }
    }
}

/// A DNS name or IPv4 address with a TCP port, written `HOST:PORT`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostPort {
    /// Only lowercase letters, digits, `-` and `.`, so it is safe in scripts and configuration files.
    pub host: String,
    pub port: u16,
}

impl HostPort {
    /// Parses a `controlPlaneEndpoint`, in which the port is optional.
    pub fn from_kubeadm(text: &str) -> Result<Self, Diagnostic> {
        text.parse()
            .or_else(|_| format!("{text}:{API_PORT}").parse())
    }
}

impl FromStr for HostPort {
    type Err = Diagnostic;

    fn from_str(text: &str) -> Result<Self, Diagnostic> {
        if let Some((host, port)) = text.split_once(':')
            && is_host(host)
            && let Ok(port) = port.parse()
            && port != 0
        {
            let host = host.to_ascii_lowercase();
            return Ok(Self { host, port });
        }

        Err(Diagnostic::invalid_input(
            format!("invalid endpoint `{text}`"),
            "use HOST:PORT, such as api.example.com:6443",
        ))
    }
}

/// Returns whether `host` is an IPv4 address, or a DNS name in any case.
fn is_host(host: &str) -> bool {
    // A mistyped address, such as `10.0.0.300`, would otherwise pass as a name.
    if host.chars().all(|c| c.is_ascii_digit() || c == '.') {
        return host.parse::<Ipv4Addr>().is_ok();
    }

    host.len() <= MAX_DNS_NAME_LEN && host.to_ascii_lowercase().split('.').all(is_label)
}

impl TryFrom<String> for HostPort {
    type Error = Diagnostic;

    fn try_from(text: String) -> Result<Self, Diagnostic> {
        text.parse()
    }
}

impl From<HostPort> for String {
    fn from(endpoint: HostPort) -> Self {
        endpoint.to_string()
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_names_and_addresses_with_a_port() {
        let parse = |text: &str| text.parse::<HostPort>().map(String::from).ok();
        assert_eq!(parse("API.example:443").unwrap(), "api.example:443");
        assert_eq!(parse("10.0.0.9:6443").unwrap(), "10.0.0.9:6443");
        for text in [
            "lb",
            "lb:0",
            "lb:70000",
            ":1",
            "10.0.0.256:1",
            "https://lb:6443",
            "a b:1",
            "a..b:1",
            "[::1]:6443",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
