//! Computes kubelet's `systemReserved` and `kubeReserved`. By default kubelet reserves nothing, so
//! pods could starve the node.

use pooldeck_model::{
    Bytes, Capacity, Repos, cluster::pods::Resources, units::quantity::parse_milli,
};
use serde_json::{Value, json};

const MIB: u64 = 1 << 20;

/// kubelet's default hard eviction threshold for `memory.available`.
const EVICTION_THRESHOLD_MIB: u64 = 100;

/// The resources of a node that pods cannot use.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reservation {
    /// For sshd, journald and the rest of the system.
    system: ReservedShare,
    /// For kubelet and containerd.
    kube: ReservedShare,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct ReservedShare {
    millicores: u64,
    mib: u64,
}

impl Reservation {
    /// Scales the reservation to the node's size.
    ///
    /// Memory is 5% each, at least 128 MiB (idle usage). It is capped at 2 GiB for the system and 4
    /// GiB for kubelet, because a node runs at most 110 pods.
    ///
    /// CPU is 100m for the system. kubelet gets 60m of the first core, 10m of the second, 5m of the
    /// next two and 2.5m of each further core, as on GKE and EKS.
    pub fn of(capacity: Capacity) -> Self {
        let cores = u64::from(capacity.cores);
        let further = cores.saturating_sub(4);
        let kube = [60, 10, 5, 5]
            .iter()
            .take(cores.min(4) as usize)
            .sum::<u64>()
            + further * 5 / 2;

        let twentieth = capacity.memory.0 / MIB / 20;
        Self {
            system: ReservedShare {
                millicores: 100,
                mib: twentieth.clamp(128, 2048),
            },
            kube: ReservedShare {
                millicores: kube,
                mib: twentieth.clamp(128, 4096),
            },
        }
    }

    /// Replaces the amounts that the kubelet overrides set.
    pub fn with_overrides(self, repos: &Repos) -> Self {
        let overrides = &repos.kubelet_configuration.0;
        Self {
            system: self.system.with_overrides(&overrides["systemReserved"]),
            kube: self.kube.with_overrides(&overrides["kubeReserved"]),
        }
    }

    /// Returns `capacity` minus the reservation and kubelet's 100 MiB eviction threshold.
    pub fn allocatable(self, capacity: Capacity) -> Resources {
        let all = Resources {
            millicores: u64::from(capacity.cores) * 1000,
            memory: capacity.memory,
        };
        all.saturating_sub(Resources {
            millicores: self.system.millicores + self.kube.millicores,
            memory: Bytes((self.system.mib + self.kube.mib + EVICTION_THRESHOLD_MIB) * MIB),
        })
    }

    /// Returns a merge patch for the node's `KubeletConfiguration`.
    pub fn patch(self) -> Value {
        json!({
            "systemReserved": self.system.json(),
            "kubeReserved": self.kube.json(),
        })
    }

    pub fn describe(self) -> String {
        format!(
            "{} for the system, {} for kubelet",
            self.system.describe(),
            self.kube.describe()
        )
    }
}

impl ReservedShare {
    fn with_overrides(self, overrides: &Value) -> Self {
        Self {
            millicores: parse_amount(&overrides["cpu"], 1).unwrap_or(self.millicores),
            mib: parse_amount(&overrides["memory"], 1000 * MIB).unwrap_or(self.mib),
        }
    }

    fn describe(self) -> String {
        format!("{}m CPU and {} MiB", self.millicores, self.mib)
    }

    fn json(self) -> Value {
        json!({
            "cpu": format!("{}m", self.millicores),
            "memory": format!("{}Mi", self.mib),
        })
    }
}

/// Parses a Kubernetes quantity, rounded up to whole units of `milli_per_unit` thousandths. Returns
/// `None` if it is invalid or the result does not fit in 32 bits.
fn parse_amount(quantity: &Value, milli_per_unit: u64) -> Option<u64> {
    let milli = parse_milli(quantity.as_str()?)?;
    let units = u32::try_from(milli.div_ceil(milli_per_unit.into())).ok()?;
    Some(units.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reservation_scales_with_node_size_up_to_a_cap() {
        let of = |cores, gib| Reservation::of(Capacity::new(cores, Bytes::gib(gib))).describe();
        assert_eq!(
            of(1, 2),
            "100m CPU and 128 MiB for the system, 60m CPU and 128 MiB for kubelet"
        );
        assert_eq!(
            of(8, 32),
            "100m CPU and 1638 MiB for the system, 90m CPU and 1638 MiB for kubelet"
        );
        assert_eq!(
            of(128, 1024),
            "100m CPU and 2048 MiB for the system, 390m CPU and 4096 MiB for kubelet"
        );
    }
}
