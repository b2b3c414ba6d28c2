//! What the pods and volume claims of a pool request and use, by namespace or by a label.
//!
//! For the utilization of whole servers, see [`usage`](crate::usage).

mod group;
mod history;
mod sample;
mod startup;

use jiff::SignedDuration;
use schemars::JsonSchema;
use serde::Serialize;

pub use self::{
    group::{Amounts, GroupUsage, Groups, MAX_GROUPS, Metric, OTHER, UNLABELLED, largest_first},
    history::{HistoryPoint, POINTS, point_index, step},
    sample::{
        ClaimRecord, ImageUse, NodePods, PodRecord, PodUsage, UsageSample, metrics_not_installed,
    },
    startup::{PodStartup, StartupBucket, StartupTimes},
};
use crate::{Diagnostic, PoolName, pool::labels::is_label_key, usage::HistoryRange};

/// The label that groups usage unless a pool names another.
pub const DEFAULT_LABEL: &str = "team";

/// The sampling interval of a pool: half of the finest resolution of the usage history.
pub const SAMPLE_INTERVAL: SignedDuration = SignedDuration::from_secs(30);

/// How pods and claims are grouped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Grouping {
    Namespace,
    /// The value of the pool's usage label
    Label,
}

/// What the store holds about one pool for one range.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PoolUsage {
    pub pool: PoolName,
    pub range: HistoryRange,
    /// The last sample, however old it is.
    pub latest: Option<UsageSample>,
    /// In no particular order. Some may be older than the range.
    pub points: Vec<HistoryPoint>,
}

/// Validates a label key, `[PREFIX/]NAME`. See "Labels and Selectors" in the Kubernetes
/// documentation.
pub fn parse_label_key(key: &str) -> Result<String, Diagnostic> {
    if !is_label_key(key) {
        return Err(Diagnostic::invalid_input(
            format!("invalid label key `{key}`"),
            "use a key such as team or example.com/owner",
        ));
    }
    Ok(key.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn label_keys_follow_kubernetes_syntax() {
        for key in ["team", "Cost_Center.2", "app.kubernetes.io/part-of"] {
            assert!(parse_label_key(key).is_ok(), "{key}");
        }
        for key in ["", "team=a", "/team", "a/b/c", "_team", "Example.com/a"] {
            assert!(parse_label_key(key).is_err(), "{key}");
        }
    }
}
