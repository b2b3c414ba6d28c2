//! `systemctl` and `journalctl`.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::json;

use super::{NODE, System};
use crate::harness::{Call, Reply};

/// The services of a host, by name without `.service`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Systemd {
    /// The running services, with the version that their package had when they started.
    pub active: BTreeMap<String, String>,
    pub enabled: BTreeSet<String>,
    /// What `journalctl` prints.
    pub journal: Vec<String>,
}

impl Systemd {
    pub fn is_active(&self, unit: &str) -> bool {
        self.active.contains_key(unit)
    }
}

pub(super) fn reply(call: &Call, system: &mut System) -> Option<Reply> {
    if call.program == "journalctl" {
        return Some(Reply::lines(&system.systemd.journal));
    }
    let operands = call.operands(&["-p"]);
    let (verb, units) = operands.split_first()?;
    let units = units.iter().map(|unit| unit.trim_end_matches(".service"));
    let mut success = true;
    for unit in units {
        let systemd = &mut system.systemd;
        match *verb {
            "show" => return Some(show(call, systemd.is_active(unit))),
            "is-active" => success &= systemd.is_active(unit),
            "is-enabled" if !call.has("-q") => {
                return Some(if systemd.enabled.contains(unit) {
                    Reply::lines(["enabled"])
                } else {
                    Reply::exit(1, "disabled\n")
                });
            }
            "is-enabled" => success &= systemd.enabled.contains(unit),
            "enable" => drop(systemd.enabled.insert(unit.to_owned())),
            "disable" => drop(systemd.enabled.remove(unit)),
            "start" | "restart" | "stop" | "mask" | "unmask" | "reset-failed" => {}
            _ => return None,
        }
        let is_now = |other| *verb == other && call.has("--now");
        if ["stop", "restart"].contains(verb) || is_now("disable") {
            systemd.active.remove(unit);
        }
        if (["start", "restart"].contains(verb) || is_now("enable")) && !systemd.is_active(unit) {
            start(unit, system);
        }
    }
    if *verb == "is-active" && !success {
        return Some(Reply::exit(3, ""));
    }
    Some(Reply::status(success))
}

/// Starts a service. A kubelet reports its own version and that of containerd on its Node.
pub(super) fn start(unit: &str, system: &mut System) {
    let version = system.packages.upstream_version(unit).unwrap_or_default();
    let active = &mut system.systemd.active;
    active.insert(unit.to_owned(), version.to_owned());
    if let (Some(kubelet), Some(containerd)) = (active.get("kubelet"), active.get("containerd"))
        && let Some(node) = system.cluster.get_mut("Node", NODE)
    {
        let info = &mut node["status"]["nodeInfo"];
        info["kubeletVersion"] = json!(format!("v{kubelet}"));
        info["containerRuntimeVersion"] = json!(format!("containerd://{containerd}"));
    }
}

fn show(call: &Call, is_active: bool) -> Reply {
    Reply::lines(call.options("-p").into_iter().map(|property| {
        let value = match (property, is_active) {
            ("MainPID", true) => "100",
            ("MainPID" | "NRestarts", _) => "0",
            ("SubState", true) => "running",
            ("SubState", false) => "dead",
            _ => "",
        };
        if call.has("--value") {
            value.to_owned()
        } else {
            format!("{property}={value}")
        }
    }))
}
