//! A pool's choice of pod network.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::addon::AddonName;

/// Key of the `NoSchedule` taint that holds a new worker until it has passed the smoke test.
pub const STARTUP_TAINT: &str = "pooldeck/startup";

/// The CNI plugin that pooldeck installs. It is fixed when the pool is created.
#[derive(
    Debug,
    Clone,
    Copy,
    Default,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    JsonSchema,
    clap::ValueEnum,
    strum::Display,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Cni {
    /// Flannel with VXLAN
    #[default]
    Flannel,
    /// Calico with VXLAN; enforces NetworkPolicy (unverified)
    Calico,
    /// Cilium with VXLAN; enforces NetworkPolicy, needs Helm (unverified)
    Cilium,
    /// Install a CNI yourself after the pool is created
    None,
}

/// The Flannel release of a pool, which selects its default images. Only `pool upgrade`
/// changes it, so that a newer pooldeck does not upgrade Flannel during a repair or restore.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum FlannelRelease {
    /// Also the release of records and backups that name none.
    #[default]
    #[serde(rename = "v0.28.4")]
    V0_28_4,
    #[serde(rename = "v0.28.11")]
    V0_28_11,
}

impl FlannelRelease {
    /// The release of new pools.
    pub const LATEST: Self = Self::V0_28_11;

    /// Returns the container images of flanneld and of the Flannel CNI plugin, in that order. The tags
    /// come from `Documentation/kube-flannel.yml` in that Flannel release.
    pub fn images(self) -> [&'static str; 2] {
        match self {
            Self::V0_28_4 => [
                "ghcr.io/flannel-io/flannel:v0.28.4",
                "ghcr.io/flannel-io/flannel-cni-plugin:v1.9.1-flannel1",
            ],
            Self::V0_28_11 => [
                "ghcr.io/flannel-io/flannel:v0.28.11",
                "ghcr.io/flannel-io/flannel-cni-plugin:v1.10.0-flannel1",
            ],
        }
    }

    /// Returns the release with the tag of the daemon's `image`, or else the latest.
    pub fn of_image(image: &str) -> Self {
        if image.ends_with(":v0.28.4") {
            Self::V0_28_4
        } else {
            Self::LATEST
        }
    }
}

impl Cni {
    /// Returns the add-on that installs this CNI, if one does.
    pub fn addon(self) -> Option<AddonName> {
        match self {
            Self::Calico | Self::Cilium => self.to_string().parse().ok(),
            Self::Flannel | Self::None => None,
        }
    }
}
