//! The settings of a pool that `pool set` changes without a run.

use serde::{Deserialize, Serialize};

use super::patching::PatchingSettings;
use crate::{AutomationSettings, BackupSettings, cluster::scheduling::is_default};

/// What an operator has chosen for a pool, and no server or cluster can report.
///
/// The store and the state backups hold these fields among those of the pool, so a new one needs a
/// default.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoolSettings {
    /// Environment tag shown next to the name, such as `PROD`.
    pub env: Option<String>,
    /// Whether removing servers requires typing the pool name. On by default.
    pub protected: bool,
    pub automation: AutomationSettings,
    #[serde(default, skip_serializing_if = "is_default")]
    pub patching: PatchingSettings,
    /// The backup schedule, if there is one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupSettings>,
    /// The label that groups usage, if it is not the default. See [`super::Pool::usage_label`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub usage_label: Option<String>,
}

impl PoolSettings {
    /// Returns the settings of a pool that is new to the store.
    pub fn initial(adopted: bool) -> Self {
        Self {
            env: None,
            protected: true,
            automation: AutomationSettings::initial(adopted),
            patching: PatchingSettings::default(),
            backups: None,
            usage_label: None,
        }
    }
}
