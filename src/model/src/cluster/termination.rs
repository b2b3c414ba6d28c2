//! How the pods of a pool stop in a shutdown, and which of their containers did not stop cleanly.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The parts of a pod's spec that decide how it stops, and whether it starts again.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default)]
pub struct Termination {
    /// `terminationGracePeriodSeconds`.
    pub grace_seconds: u32,
    /// `restartPolicy: Never`.
    pub never_restarts: bool,
    /// The pod keeps files in an `emptyDir` with `medium: Memory`, which a shutdown empties.
    pub has_files_in_memory: bool,
}

/// Kubernetes' defaults.
impl Default for Termination {
    fn default() -> Self {
        Self {
            grace_seconds: 30,
            never_restarts: false,
            has_files_in_memory: false,
        }
    }
}

/// Returns whether the pods of `namespace` may provide the cluster's network, storage or control
/// plane. A shutdown stops those last. `assets/steps/lib/shutdown-lib.sh` has the same rule.
pub fn is_service_namespace(namespace: &str) -> bool {
    let prefixes = ["kube-", "rook-", "piraeus-", "tigera-"];
    namespace == "openebs"
        || namespace.ends_with("-system")
        || prefixes.iter().any(|prefix| namespace.starts_with(prefix))
}

/// The result of a step that stops the containers of one server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UncleanStops {
    pub containers: Vec<UncleanStop>,
    /// How many more did not fit into the result.
    pub unlisted: u32,
}

/// A container that may have lost data when it was stopped. A node reports it, so the names are for
/// display only.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct UncleanStop {
    /// `NAMESPACE/NAME`.
    pub pod: String,
    pub container: String,
    pub cause: UncleanCause,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum UncleanCause {
    /// It was still running at the end of its grace period.
    Killed,
    /// Its preStop hook failed or timed out.
    HookFailed,
}

/// Formats as `db/pg-0: container postgres was killed`.
impl fmt::Display for UncleanStop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pod = self.pod.escape_debug();
        let container = self.container.escape_debug();
        match self.cause {
            UncleanCause::Killed => write!(f, "{pod}: container {container} was killed"),
            UncleanCause::HookFailed => {
                write!(f, "{pod}: the preStop hook of container {container} failed")
            }
        }
    }
}
