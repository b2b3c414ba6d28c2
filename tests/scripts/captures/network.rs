//! Output of `ip addr`, `ip route` and `ss`. The start of a file's name says which it is.

use ipnet::{IpNet, Ipv4Net};

use super::{Capture, replay};
use crate::harness::{Host, Reply};

/// Checks `usable as the node address: A, B`, for which the planner needs a prefix length.
fn addresses(capture: &Capture) -> Result<(), String> {
    // `ip -o` puts the index and the name of the interface before each address.
    let lines = capture.text.lines().map(|line| format!("2: eth0 {line}"));
    let mut host = Host::new();
    host.reply("ip addr", Reply::lines(lines));
    let found = host.probe("addresses").addresses;

    let networks = found.iter().filter_map(|text| text.parse::<Ipv4Net>().ok());
    let usable: Vec<_> = networks.map(|net| net.addr().to_string()).collect();
    let expected = capture
        .expected
        .strip_prefix("usable as the node address: ")
        .ok_or("that value is not supported")?;
    let mut expected = expected.split(", ");
    if expected.all(|address| usable.iter().any(|own| own == address)) {
        Ok(())
    } else {
        Err(format!("found {found:?}"))
    }
}

/// Checks `every prefix is read`.
fn routes(capture: &Capture) -> Result<(), String> {
    if !capture.expected.starts_with("every prefix is read") {
        return Err("that value is not supported".to_owned());
    }

    let mut host = Host::new();
    host.reply("ip route", Reply::out(&capture.text));
    let found = host.probe("routes").routes;

    let words = capture.text.split_whitespace();
    let mut prefixes = words.filter(|word| word.parse::<IpNet>().is_ok());
    match prefixes.find(|prefix| !found.iter().any(|route| route == prefix)) {
        Some(prefix) => Err(format!("{prefix} is not among {found:?}")),
        None => Ok(()),
    }
}

/// Checks `no listeners`, or `in use` followed by processes in backticks that must not count.
fn sockets(capture: &Capture) -> Result<(), String> {
    let mut host = Host::new();
    host.root().remove("/var/lib/pooldeck/claim");
    host.root().install_command("/usr/bin/ss");
    host.reply("ss", Reply::out(&capture.text));
    let facts = host.probe("listeners");

    let expected = &capture.expected;
    let is_expected = if expected.starts_with("in use") {
        let workloads: Vec<_> = facts.foreign_listeners().collect();
        let mut harmless = expected.split('`').skip(1).step_by(2);
        !workloads.is_empty() && !harmless.any(|name| workloads.contains(&name))
    } else {
        expected == "no listeners" && facts.listeners.is_empty()
    };
    if is_expected && facts.failed_check.is_none() {
        Ok(())
    } else {
        Err(format!("found {:?}", facts.listeners))
    }
}

#[test]
#[ignore = "needs recordings: `cargo xtask captures=DIRECTORY`"]
fn network() {
    replay("network", |capture| match &capture.name {
        name if name.starts_with("addr") => addresses(capture),
        name if name.starts_with("route") => routes(capture),
        name if name.starts_with("ss") => sockets(capture),
        _ => Err("its name must start with `addr`, `route` or `ss`".to_owned()),
    });
}
