//! TCP probes with Bash's `/dev/tcp`, and name resolution with `getent`.

use super::{ADDRESS, System};
use crate::harness::{Call, Reply, Root};

/// Returns the host's own address for the loopback address, and any other one unchanged.
pub(super) fn resolve(address: &str) -> &str {
    if address == "127.0.0.1" {
        ADDRESS
    } else {
        address
    }
}

/// Implements `bash [--norc] -c ': </dev/tcp/ADDRESS/PORT'`.
pub(super) fn probe(call: &Call, system: &System) -> Option<Reply> {
    let target = call.option("-c")?.strip_prefix(": </dev/tcp/")?;
    let (address, port) = target.split_once('/')?;
    let address = resolve(address);
    let is_etcd = ["2379", "2380"].contains(&port) && system.etcd.is_running(address);
    let is_open = is_etcd || system.listening.contains(&format!("{address}:{port}"));
    Some(if is_open {
        Reply::ok()
    } else {
        Reply::error("bash: connect: Connection refused")
    })
}

/// Implements `getent ahostsv4 NAME` with `/etc/hosts`.
pub(super) fn look_up(call: &Call, root: &Root) -> Option<Reply> {
    let ["ahostsv4", name] = call.operands(&[])[..] else {
        return None;
    };
    let hosts = root.read("/etc/hosts").unwrap_or_default();
    let entries = hosts.lines().filter_map(|line| line.split_once(' '));
    let found: Vec<_> = entries
        .filter(|(address, own)| [*address, *own].contains(&name))
        .map(|(address, _)| format!("{address} STREAM {name}\n"))
        .collect();
    Some(Reply::exit(
        if found.is_empty() { 2 } else { 0 },
        found.concat(),
    ))
}
