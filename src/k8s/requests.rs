//! Computes a pod's CPU and memory requests the way the scheduler does.

use std::collections::BTreeMap;

use k8s_openapi::{
    api::core::v1::{Container, PodSpec, ResourceRequirements},
    apimachinery::pkg::api::resource::Quantity,
};

use crate::model::quantity::parse_milli;
use crate::model::{Bytes, pods::Resources};

/// CPU in millicores and memory in thousandths of a byte.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ResourceRequests {
    cpu: u128,
    memory: u128,
}

impl ResourceRequests {
    /// Converts to the planner's units.
    pub fn need(self) -> Resources {
        Resources {
            millicores: self.millicores(),
            memory: self.bytes(),
        }
    }

    pub(super) fn plus(self, other: Self) -> Self {
        Self {
            cpu: self.cpu + other.cpu,
            memory: self.memory + other.memory,
        }
    }

    fn max(self, other: Self) -> Self {
        Self {
            cpu: self.cpu.max(other.cpu),
            memory: self.memory.max(other.memory),
        }
    }

    /// Reads `cpu` and `memory` from a resource list. Missing values are zero.
    pub(super) fn from_quantities(quantities: &BTreeMap<String, Quantity>) -> Self {
        let quantity = |key| {
            let quantity = quantities.get(key);
            quantity
                .and_then(|quantity| parse_milli(&quantity.0))
                .unwrap_or(0)
        };
        Self {
            cpu: quantity("cpu"),
            memory: quantity("memory"),
        }
    }

    /// The larger of the steady state (containers and sidecars) and the peak during initialization,
    /// plus overhead. Pod-level requests override the containers'.
    ///
    /// Source: `PodRequests` in k8s.io/component-helpers/resource.
    pub(super) fn for_pod(spec: &PodSpec) -> Self {
        let mut running = Self::default();
        let mut starting = Self::default();
        for container in spec.init_containers.iter().flatten() {
            let request = requests(container);
            if container.restart_policy.as_deref() == Some("Always") {
                running = running.plus(request);
                starting = starting.max(running);
            } else {
                starting = starting.max(running.plus(request));
            }
        }
        for container in &spec.containers {
            running = running.plus(requests(container));
        }
        let mut total = running.max(starting);
        let pod_level = spec.resources.as_ref();
        if let Some(pod_level) = pod_level.and_then(|pod_level| pod_level.requests.as_ref()) {
            let Self { cpu, memory } = Self::from_quantities(pod_level);
            total.cpu = if pod_level.contains_key("cpu") {
                cpu
            } else {
                total.cpu
            };
            total.memory = if pod_level.contains_key("memory") {
                memory
            } else {
                total.memory
            };
        }
        total.plus(
            spec.overhead
                .as_ref()
                .map(Self::from_quantities)
                .unwrap_or_default(),
        )
    }

    pub(super) fn millicores(self) -> u64 {
        u64::try_from(self.cpu).unwrap_or(u64::MAX)
    }

    /// Whole bytes, rounded up.
    pub(super) fn bytes(self) -> Bytes {
        Bytes(u64::try_from(self.memory.div_ceil(1000)).unwrap_or(u64::MAX))
    }
}

fn requests(container: &Container) -> ResourceRequests {
    let requests = |resources: &ResourceRequirements| {
        resources
            .requests
            .as_ref()
            .map(ResourceRequests::from_quantities)
    };
    container
        .resources
        .as_ref()
        .and_then(requests)
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const MI: u128 = 1_048_576_000;

    fn container(cpu: &str, memory: &str) -> serde_json::Value {
        json!({"name": "c", "resources": {"requests": {"cpu": cpu, "memory": memory}}})
    }

    fn sidecar(cpu: &str, memory: &str) -> serde_json::Value {
        let mut sidecar = container(cpu, memory);
        sidecar["restartPolicy"] = json!("Always");
        sidecar
    }

    fn pod_requests(spec: &serde_json::Value) -> ResourceRequests {
        ResourceRequests::for_pod(&serde_json::from_value(spec.clone()).unwrap())
    }

    #[test]
    fn uses_larger_of_container_sum_and_init_peak() {
        let both = pod_requests(
            &json!({"containers": [container("100m", "64Mi"), container("1", "1Mi")]}),
        );
        assert_eq!(
            both,
            ResourceRequests {
                cpu: 1100,
                memory: 65 * MI
            }
        );
        let start = pod_requests(&json!({
            "initContainers": [container("2", "1Mi"), container("50m", "512Mi")],
            "containers": [container("100m", "64Mi")]
        }));
        assert_eq!(
            start,
            ResourceRequests {
                cpu: 2000,
                memory: 512 * MI
            }
        );
    }

    #[test]
    fn sidecars_count_during_and_after_init() {
        let pod = pod_requests(&json!({
            "initContainers": [sidecar("200m", "10Mi"), container("1", "1Mi")],
            "containers": [container("500m", "1Mi")],
            "overhead": {"cpu": "10m", "memory": "1Mi"}
        }));
        assert_eq!(
            pod,
            ResourceRequests {
                cpu: 1210,
                memory: 12 * MI
            }
        );
    }

    #[test]
    fn pod_level_requests_override_containers() {
        let spec =
            json!({"containers": [container("3", "5Mi")], "resources": {"requests": {"cpu": "1"}}});
        assert_eq!(
            pod_requests(&spec),
            ResourceRequests {
                cpu: 1000,
                memory: 5 * MI
            }
        );
    }
}
