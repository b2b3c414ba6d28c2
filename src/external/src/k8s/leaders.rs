//! Finds the control-plane components that have no leader.
//!
//! A scheduler or controller manager that cannot log in to the API server can stay Ready, because it
//! looks like a standby. Only its Lease shows that no replica is working.

use std::{collections::BTreeMap, time::Duration};

use jiff::Timestamp;
use k8s_openapi::api::{coordination::v1::Lease, core::v1::Pod};
use kube::{Api, Client, api::ListParams};
use pooldeck_model::cluster::cluster_health::ElectedComponent;
use tokio::time::{Instant, timeout};

const CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Remembers when each Lease last changed. Like the candidates of an election, it measures that with
/// its own clock, so a wrong clock on a control plane does not matter.
#[derive(Default)]
pub(super) struct Leaders {
    renewals: BTreeMap<ElectedComponent, Renewal>,
}

struct Renewal {
    /// The Lease's `renewTime`.
    time: Timestamp,
    first_seen: Instant,
}

impl Leaders {
    /// Returns the components whose Lease has expired. It omits those that cannot be checked.
    pub(super) async fn find_leaderless(&mut self, client: &Client) -> Vec<ElectedComponent> {
        let mut leaderless = Vec::new();
        for component in ElectedComponent::ALL {
            let check = timeout(CHECK_TIMEOUT, self.is_leaderless(client, component));
            if check.await == Ok(Some(true)) {
                leaderless.push(component);
            }
        }
        leaderless
    }

    async fn is_leaderless(
        &mut self,
        client: &Client,
        component: ElectedComponent,
    ) -> Option<bool> {
        // This reads from etcd, because the cache of an API server that is cut off never changes.
        let leases = Api::<Lease>::namespaced(client.clone(), "kube-system");
        let lease = leases.get(&component.to_string()).await.ok()?.spec?;
        let time = lease.renew_time?.0;
        let duration = Duration::from_secs(u64::try_from(lease.lease_duration_seconds?).ok()?);

        let last = self.renewals.get(&component);
        let Some(unchanged) = last.filter(|renewal| renewal.time == time) else {
            let first_seen = Instant::now();
            self.renewals
                .insert(component, Renewal { time, first_seen });
            return Some(false);
        };
        if unchanged.first_seen.elapsed() <= duration {
            return Some(false);
        }

        // The last Lease stays behind when an operator turns the election off or moves it.
        uses_default_lease(client, component).await
    }
}

/// Returns whether no pod of the component has a flag that disables the election or names another Lease.
async fn uses_default_lease(client: &Client, component: ElectedComponent) -> Option<bool> {
    let parameters = ListParams::default().labels(&format!("component={component}"));
    let pods = Api::<Pod>::namespaced(client.clone(), "kube-system")
        .list(&parameters.match_any())
        .await
        .ok()?;

    // The prefix also matches `--leader-elect-resource-namespace`.
    let is_overridden = pods
        .iter()
        .filter_map(|pod| pod.spec.as_ref())
        .flat_map(|spec| &spec.containers)
        .flat_map(|container| container.command.iter().chain(&container.args).flatten())
        .any(|argument| {
            argument == "--leader-elect=false"
                || argument.starts_with("--leader-elect-resource-name")
        });
    Some(!is_overridden)
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use tokio::time::sleep;

    use super::*;
    use crate::k8s::test_client::{list_of, serving};

    const LEASE: &str = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases/kube-scheduler";
    const PODS: &str = "/api/v1/namespaces/kube-system/pods";

    /// Returns a cluster whose scheduler has `flag`, and has a wrong clock.
    fn cluster(renewed_minute: u8, flag: &str) -> Client {
        let time = format!("2001-01-01T00:{renewed_minute:02}:00.000000Z");
        let lease = json!({"spec": {"renewTime": time, "leaseDurationSeconds": 15}});
        let container = json!({"name": "kube-scheduler", "command": ["kube-scheduler", flag]});
        let pod = json!({"spec": {"containers": [container]}});
        serving(vec![(LEASE, lease), (PODS, list_of(&[pod]))])
    }

    #[tokio::test(start_paused = true)]
    async fn component_is_leaderless_until_its_lease_is_renewed() {
        let mut leaders = Leaders::default();
        for (seconds, renewed_minute, expected) in [
            (0, 0, vec![]),
            (10, 0, vec![]),
            (10, 0, vec![ElectedComponent::Scheduler]),
            (10, 1, vec![]),
            (60, 2, vec![]),
        ] {
            sleep(Duration::from_secs(seconds)).await;
            let client = cluster(renewed_minute, "--leader-elect=true");
            assert_eq!(leaders.find_leaderless(&client).await, expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unused_lease_is_ignored() {
        for flag in ["--leader-elect=false", "--leader-elect-resource-name=other"] {
            let mut leaders = Leaders::default();
            let client = cluster(0, flag);
            leaders.find_leaderless(&client).await;

            sleep(Duration::from_mins(1)).await;

            assert!(leaders.find_leaderless(&client).await.is_empty(), "{flag}");
        }
    }
}
