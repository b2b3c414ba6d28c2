//! The latest unrequested restart of a platform component.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// An exit of a system container, containerd or the kubelet, after which it is started again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restart {
    /// The name of the container or the systemd service.
    pub component: String,
    /// `NAMESPACE/NAME`, or `None` for a service.
    pub pod: Option<String>,
    /// By the node's clock. It tells the restarts of one component apart.
    pub exited_at: Timestamp,
    /// `None` while it waits for its restart.
    pub started_at: Option<Timestamp>,
    /// The kernel has killed it for lack of memory.
    pub is_out_of_memory: bool,
}

impl Restart {
    /// Parses the probe's report of a service: `UNIT START`, with the start in Unix time.
    pub fn parse(line: &str) -> Option<Self> {
        let (unit, seconds) = line.split_once(' ')?;
        if !["containerd", "kubelet"].contains(&unit) {
            return None;
        }

        let at = Timestamp::from_second(seconds.parse().ok()?).ok()?;
        Some(Self {
            component: unit.to_owned(),
            pod: None,
            exited_at: at,
            started_at: Some(at),
            is_out_of_memory: false,
        })
    }
}
