//! TCP probes with Bash's `/dev/tcp`.

use super::{ADDRESS, System};
use crate::harness::{Call, Reply};

/// Returns the host's own address for the loopback address, and any other one unchanged.
pub(super) fn resolve(address: &str) -> &str {
    if address == "127.0.0.1" {
        ADDRESS
    } else {
        address
    }
}

/// Implements `bash -c ': </dev/tcp/ADDRESS/PORT'`.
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
