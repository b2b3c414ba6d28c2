//! `containerd`, `ctr` and `runc`.

use super::System;
use crate::harness::{Call, Reply, Root};

pub(super) fn reply(call: &Call, system: &mut System, root: &Root) -> Option<Reply> {
    let version = system.packages.upstream_version("containerd")?;
    Some(match call.program.as_str() {
        "runc" => Reply::lines(["runc version 1.3.0"]),
        "containerd" if call.has("--version") => {
            Reply::lines([format!("containerd containerd.io v{version} 0000000")])
        }
        "containerd" if call.matches("config dump") || call.matches("config migrate") => {
            let file = root.read(call.option("--config")?);
            let lines = file.as_deref().unwrap_or("version = 3").lines();
            Reply::lines(lines.filter(|line| !line.starts_with('#')))
        }
        "ctr" if !system.systemd.is_active("containerd") => {
            Reply::error("ctr: cannot access socket /run/containerd/containerd.sock")
        }
        "ctr" if call.matches("plugins ls") => Reply::lines(["io.containerd.grpc.v1 cri - ok"]),
        "ctr" => system.runtime.reply(call, root)?,
        _ => return None,
    })
}
