//! Computes a pod's requests the way the scheduler does.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{Container, PodSpec},
    apimachinery::pkg::api::resource::Quantity,
};
use pooldeck_model::{Bytes, cluster::pods::Resources, units::quantity::parse_milli};

/// CPU and memory, and the other non-zero resources in whole units.
type Amounts = (Resources, BTreeMap<String, u64>);

/// Thousandths of a unit, by resource name.
#[derive(Clone, Default)]
struct MilliAmounts<'a>(BTreeMap<&'a str, u128>);

impl<'a> MilliAmounts<'a> {
    /// Parses the valid quantities. A later entry replaces an earlier one with the same name.
    fn parse(quantities: impl Iterator<Item = (&'a String, &'a Quantity)>) -> Self {
        Self(
            quantities
                .filter_map(|(name, quantity)| Some((name.as_str(), parse_milli(&quantity.0)?)))
                .collect(),
        )
    }

    /// Returns the requests of a container.
    ///
    /// Requests default to limits. The API server applies that to pods, but not to their templates.
    fn of(container: &'a Container) -> Self {
        Self::parse(
            container
                .resources
                .iter()
                .flat_map(|resources| resources.limits.iter().chain(&resources.requests))
                .flatten(),
        )
    }

    fn merge(mut self, other: &Self, combine: fn(u128, u128) -> u128) -> Self {
        for (name, amount) in &other.0 {
            let own = self.0.entry(name).or_default();
            *own = combine(*own, *amount);
        }
        self
    }

    fn plus(self, other: &Self) -> Self {
        self.merge(other, u128::saturating_add)
    }

    /// Rounds CPU up to millicores, and everything else to whole units.
    fn round_up(mut self) -> Amounts {
        let cpu = self.0.remove("cpu").unwrap_or(0);
        let memory = self.0.remove("memory").unwrap_or(0);
        let standard = Resources {
            millicores: u64::try_from(cpu).unwrap_or(u64::MAX),
            memory: Bytes(whole_units(memory)),
        };

        let extended = self
            .0
            .into_iter()
            .filter(|(name, amount)| *amount > 0 && *name != "pods")
            .map(|(name, amount)| (name.to_owned(), whole_units(amount)))
            .collect();
        (standard, extended)
    }
}

fn whole_units(thousandths: u128) -> u64 {
    u64::try_from(thousandths.div_ceil(1000)).unwrap_or(u64::MAX)
}

/// Converts a node's allocatable resources, except for its pod count.
pub(super) fn from_quantities(quantities: &BTreeMap<String, Quantity>) -> Amounts {
    MilliAmounts::parse(quantities.iter()).round_up()
}

/// Returns a pod's requests: the larger of the steady state (containers and sidecars) and the peak
/// during initialization, plus overhead. Pod-level requests override the containers'.
///
/// Source: `PodRequests` in k8s.io/component-helpers/resource.
pub(super) fn for_pod(spec: &PodSpec) -> Amounts {
    let mut running = MilliAmounts::default();
    let mut starting = MilliAmounts::default();

    // Init containers run one at a time, alongside the sidecars that precede them.
    for container in spec.init_containers.iter().flatten() {
        let current = MilliAmounts::of(container).plus(&running);
        starting = starting.merge(&current, u128::max);
        if is_sidecar(container) {
            running = current;
        }
    }

    for container in &spec.containers {
        running = running.plus(&MilliAmounts::of(container));
    }

    let pod_level = spec
        .resources
        .iter()
        .flat_map(|resources| &resources.requests)
        .flatten();
    running
        .merge(&starting, u128::max)
        .merge(&MilliAmounts::parse(pod_level), |_, pod| pod)
        .plus(&MilliAmounts::parse(spec.overhead.iter().flatten()))
        .round_up()
}

pub(super) fn is_sidecar(init_container: &Container) -> bool {
    init_container.restart_policy.as_deref() == Some("Always")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const MI: u64 = 1 << 20;

    fn container(cpu: &str, memory: &str) -> serde_json::Value {
        json!({"name": "c", "resources": {"requests": {"cpu": cpu, "memory": memory}}})
    }

    fn sidecar(cpu: &str, memory: &str) -> serde_json::Value {
        let mut sidecar = container(cpu, memory);
        sidecar["restartPolicy"] = json!("Always");
        sidecar
    }

    fn pod_requests(spec: &serde_json::Value) -> Resources {
        for_pod(&serde_json::from_value(spec.clone()).unwrap()).0
    }

    #[test]
    fn uses_larger_of_container_sum_and_init_peak() {
        let both = pod_requests(
            &json!({"containers": [container("100m", "64Mi"), container("1", "1Mi")]}),
        );
        assert_eq!(both, (1100, Bytes(65 * MI)).into());
        let start = pod_requests(&json!({
            "initContainers": [container("2", "1Mi"), container("50m", "512Mi")],
            "containers": [container("100m", "64Mi")]
        }));
        assert_eq!(start, (2000, Bytes(512 * MI)).into());
    }

    #[test]
    fn sidecars_count_during_and_after_init() {
        let pod = pod_requests(&json!({
            "initContainers": [sidecar("200m", "10Mi"), container("1", "1Mi")],
            "containers": [container("500m", "1Mi")],
            "overhead": {"cpu": "10m", "memory": "1Mi"}
        }));
        assert_eq!(pod, (1210, Bytes(12 * MI)).into());
    }

    #[test]
    fn pod_level_requests_override_containers() {
        let spec =
            json!({"containers": [container("3", "5Mi")], "resources": {"requests": {"cpu": "1"}}});
        assert_eq!(pod_requests(&spec), (1000, Bytes(5 * MI)).into());
    }
}
