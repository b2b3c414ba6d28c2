//! `ip`. An interface exists if it has a directory in `/sys/class/net`.

use std::net::Ipv4Addr;

use super::ADDRESS;
use crate::harness::{Call, Reply, Root};

/// The IPv4 addresses and routes of a host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Network {
    /// Each interface with an address in CIDR notation.
    pub addresses: Vec<(String, String)>,
    /// The lines of `ip route show`.
    pub routes: Vec<String>,
}

impl Network {
    /// Returns a network in which `eth0` has [`ADDRESS`] and the default route.
    pub(super) fn install(root: &Root) -> Self {
        let mut network = Self {
            addresses: Vec::new(),
            routes: vec!["default via 192.0.2.1 dev eth0".to_owned()],
        };
        network.add_address("eth0", &format!("{ADDRESS}/24"), root);
        network
    }

    /// Adds an address, and creates its interface.
    pub fn add_address(&mut self, link: &str, cidr: &str, root: &Root) {
        root.create_dir(&format!("/sys/class/net/{link}"));
        self.addresses.push((link.to_owned(), cidr.to_owned()));
    }

    pub(super) fn reply(&mut self, call: &Call, root: &Root) -> Option<Reply> {
        let exists = |link: &str| root.exists(&format!("/sys/class/net/{link}"));
        let selects =
            |option, cidr: &str| (call.option(option)).is_none_or(|prefix| contains(prefix, cidr));
        let device = call.option("dev");
        Some(match call.operands(&["dev", "to", "root"])[..] {
            _ if device.is_some_and(|link| !exists(link)) => Reply::error("Device does not exist."),
            ["addr", "show"] => {
                let shown = self.addresses.iter().filter(|(link, cidr)| {
                    device.is_none_or(|wanted| wanted == link) && selects("to", cidr)
                });
                Reply::lines(
                    shown.map(|(link, cidr)| format!("2: {link}    inet {cidr} scope global")),
                )
            }
            ["link", "delete", link] if exists(link) => {
                root.remove(&format!("/sys/class/net/{link}"));
                root.remove(&format!("/sys/class/net/cni0/brif/{link}"));
                self.addresses.retain(|(own, _)| own != link);
                self.remove_routes(&format!("dev {link}"));
                Reply::ok()
            }
            ["link", "delete", _] => Reply::error("Cannot find device"),
            ["route", "show"] => {
                Reply::lines(self.routes.iter().filter(|route| selects("root", route)))
            }
            ["route", "get", to] => Reply::lines([format!("{to} dev eth0 src {ADDRESS} uid 0")]),
            ["route", "delete", ref route @ ..] => {
                Reply::status(self.remove_routes(&route.join(" ")))
            }
            ["route", "flush", "proto", protocol] => {
                self.remove_routes(&format!("proto {protocol}"));
                Reply::ok()
            }
            _ => return None,
        })
    }

    /// Removes the routes that contain `words`, and returns whether there was one.
    fn remove_routes(&mut self, words: &str) -> bool {
        let count = self.routes.len();
        let words = format!(" {words} ");
        (self.routes).retain(|route| !format!(" {route} ").contains(&words));
        self.routes.len() < count
    }
}

/// Whether `text` starts with an address in `prefix`, which is an address or a CIDR.
fn contains(prefix: &str, text: &str) -> bool {
    let length = prefix.split_once('/').map_or("32", |(_, length)| length);
    let host_bits = 32 - length.parse::<u32>().unwrap();
    let network = |text: &str| {
        let address: Ipv4Addr = text.split(['/', ' ']).next()?.parse().ok()?;
        Some(u64::from(address.to_bits()) >> host_bits)
    };
    network(text).is_some_and(|own| Some(own) == network(prefix))
}
