//! Predicts which evictions a `PodDisruptionBudget` (PDB) would block.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use pooldeck_model::cluster::{pods, scheduling::Selector};

use super::{
    constraints,
    pods::{CachedPod, is_custom_resource, label_value},
};

/// How many of a pod's overlapping PDBs are named.
const MAX_NAMED_PER_POD: usize = 4;

/// The fields of a PDB that affect eviction.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct CachedPdb {
    selector: Option<Selector>,
    allows_disruption: bool,
    /// `unhealthyPodEvictionPolicy: AlwaysAllow`.
    always_evict_unhealthy: bool,
    counts: pods::BudgetStatus,
    /// A custom resource owns it.
    pub has_operator: bool,
}

pub(super) fn summarize_pdb(pdb: &PodDisruptionBudget) -> CachedPdb {
    let spec = pdb.spec.as_ref();
    let status = pdb.status.as_ref();
    let policy = spec.and_then(|spec| spec.unhealthy_pod_eviction_policy.as_deref());

    CachedPdb {
        selector: spec
            .and_then(|spec| spec.selector.as_ref())
            .map(constraints::selector),
        allows_disruption: status.is_some_and(|status| status.disruptions_allowed > 0),
        has_operator: pdb
            .metadata
            .owner_references
            .iter()
            .flatten()
            .any(is_custom_resource),
        always_evict_unhealthy: policy == Some("AlwaysAllow"),
        counts: pods::BudgetStatus {
            ready: status.map_or(0, |status| non_negative(status.current_healthy)),
            required: status.map_or(0, |status| non_negative(status.desired_healthy)),
            total: status.map_or(0, |status| non_negative(status.expected_pods)),
        },
    }
}

fn non_negative(count: i32) -> u32 {
    u32::try_from(count).unwrap_or(0)
}

/// Returns the PDBs that match at least one pod and require at least one to be healthy.
pub(super) fn active(
    budgets: &BTreeMap<String, CachedPdb>,
) -> BTreeMap<String, pods::BudgetStatus> {
    budgets
        .iter()
        .filter(|(_, pdb)| pdb.counts.required > 0 && pdb.counts.total > 0)
        .map(|(name, pdb)| (name.clone(), pdb.counts))
        .collect()
}

/// How the eviction API treats a pod.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Eviction<'a> {
    /// No PDB covers the pod, or its PDB allows a disruption.
    Allowed,
    /// The pod is evicted without using a disruption of this PDB.
    Exempt(&'a str),
    Blocked(Vec<String>),
}

/// Predicts the eviction of the pod `name` (`NAMESPACE/NAME`).
///
/// Source: kubernetes/pkg/registry/core/pod/storage/eviction.go.
pub(super) fn predict<'a>(
    name: &str,
    pod: &CachedPod,
    budgets: &'a BTreeMap<String, CachedPdb>,
    now: Timestamp,
) -> Eviction<'a> {
    let (Some((namespace, _)), Some(info)) = (name.split_once('/'), &pod.eviction) else {
        return Eviction::Allowed;
    };

    let all: Vec<_> = covering(namespace, &pod.labels, budgets)
        .take(MAX_NAMED_PER_POD)
        .collect();
    match all[..] {
        [] => Eviction::Allowed,
        // The API ignores PDBs for these pods, however many match.
        [(name, _), ..] if info.pending || pod.terminating => Eviction::Exempt(name),
        // This precedes the next arm, because such a pod uses no disruption even if one is allowed.
        [(name, only)] if !info.is_healthy(now) && only.exempts_unhealthy_pods() => {
            Eviction::Exempt(name)
        }
        [(_, only)] if only.allows_disruption => Eviction::Allowed,
        // Either the only PDB allows no disruption, or several match. The API never evicts a running
        // pod that matches more than one.
        _ => Eviction::Blocked(all.into_iter().map(|(name, _)| name.clone()).collect()),
    }
}

/// Returns the PDBs that select a pod.
pub(super) fn covering<'a>(
    namespace: &str,
    labels: &str,
    budgets: &'a BTreeMap<String, CachedPdb>,
) -> impl Iterator<Item = (&'a String, &'a CachedPdb)> {
    // `0` is the character after `/`.
    let in_namespace = budgets.range(format!("{namespace}/")..format!("{namespace}0"));
    in_namespace.filter(move |(_, pdb)| pdb.selects(labels))
}

impl CachedPdb {
    /// Returns whether unhealthy pods can be evicted without using a disruption.
    ///
    /// The default policy, `IfHealthyBudget`, exempts them only while enough other pods are healthy.
    const fn exempts_unhealthy_pods(&self) -> bool {
        let pods::BudgetStatus {
            ready, required, ..
        } = self.counts;
        self.always_evict_unhealthy || (ready >= required && required > 0)
    }

    /// Matches labels formatted as `app=pg,tier=db,`. An empty selector matches all pods and a
    /// missing one matches none.
    fn selects(&self, labels: &str) -> bool {
        self.selector
            .as_ref()
            .is_some_and(|selector| selector.matches_with(|key| label_value(labels, key)))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::k8s::pods::summarize_pod;

    fn make_pdb(selector: &Value, allowed: u32, policy: &str) -> CachedPdb {
        let all = json!({
            "metadata": {"name": "b"},
            "spec": {"selector": selector, "unhealthyPodEvictionPolicy": policy},
            "status": {"disruptionsAllowed": allowed, "currentHealthy": 1, "desiredHealthy": 2, "expectedPods": 2}
        });
        summarize_pdb(&serde_json::from_value(all).unwrap())
    }

    #[test]
    fn selector_matches_like_kubernetes() {
        let expression = |operator: &str, values: &[&str]| json!({"matchExpressions": [{"key": "app", "operator": operator, "values": values}]});
        for (selector, labels, expected) in [
            (json!({}), "", true),
            (Value::Null, "app=pg,", false),
            (
                json!({"matchLabels": {"app": "pg"}}),
                "app=pg,tier=db,",
                true,
            ),
            (
                json!({"matchLabels": {"app": "pg", "tier": "web"}}),
                "app=pg,tier=db,",
                false,
            ),
            (expression("In", &["pg", "my"]), "app=my,", true),
            (expression("In", &["pg"]), "", false),
            (expression("NotIn", &["pg"]), "", true),
            (expression("NotIn", &["pg"]), "app=pg,", false),
            (expression("Exists", &[]), "app=,", true),
            (expression("DoesNotExist", &[]), "app=,", false),
        ] {
            assert_eq!(
                make_pdb(&selector, 0, "").selects(labels),
                expected,
                "{selector} {labels}"
            );
        }
    }

    #[test]
    fn predicts_the_eviction_api() {
        let now: Timestamp = "2026-11-21T12:00:00Z".parse().unwrap();
        let pod = |phase: &str, ready: &str| json!({"metadata": {}, "status": {"phase": phase, "conditions": [{"type": "Ready", "status": ready}]}});
        let restarted = |at: &str| {
            let mut pod = pod("Running", "True");
            pod["status"]["containerStatuses"] = json!([{
                "state": {"running": {"startedAt": at}},
                "lastState": {"terminated": {"startedAt": "2026-11-21T11:00:00Z", "finishedAt": "2026-11-21T11:00:01Z"}}
            }]);
            pod
        };
        let (ready, crashed) = (pod("Running", "True"), pod("Running", "False"));
        let pending = pod("Pending", "False");
        let between_crashes = restarted("2026-11-21T11:59:58Z");
        let recovered = restarted("2026-11-21T11:00:10Z");
        let mut terminating = ready.clone();
        terminating["metadata"] = json!({
            "deletionTimestamp": now,
            "ownerReferences": [{"kind": "StatefulSet", "controller": true}]
        });

        let all = json!({});
        let (strict, open) = (make_pdb(&all, 0, ""), make_pdb(&all, 1, ""));
        let lenient = make_pdb(&all, 0, "AlwaysAllow");
        let mut healthy = make_pdb(&all, 0, "IfHealthyBudget");
        healthy.counts.ready = 2;
        let blocked = |names: &[&str]| {
            Eviction::Blocked(names.iter().map(|name| (*name).to_owned()).collect())
        };
        for (pod, budgets, expected) in [
            (&ready, vec![], Eviction::Allowed),
            (&ready, vec![&open], Eviction::Allowed),
            (&ready, vec![&strict], blocked(&["db/a"])),
            (&ready, vec![&lenient], blocked(&["db/a"])),
            (&ready, vec![&open, &open], blocked(&["db/a", "db/b"])),
            (&crashed, vec![&strict], blocked(&["db/a"])),
            (&crashed, vec![&healthy], Eviction::Exempt("db/a")),
            (&crashed, vec![&lenient], Eviction::Exempt("db/a")),
            (
                &crashed,
                vec![&lenient, &lenient],
                blocked(&["db/a", "db/b"]),
            ),
            (&between_crashes, vec![&lenient], Eviction::Exempt("db/a")),
            (&recovered, vec![&lenient], blocked(&["db/a"])),
            (&pending, vec![&strict, &strict], Eviction::Exempt("db/a")),
            (&terminating, vec![&strict], Eviction::Exempt("db/a")),
        ] {
            let budgets = [&strict].into_iter().chain(budgets).cloned();
            let names = ["db-2/a", "db/a", "db/b"].map(str::to_owned);
            let budgets = names.into_iter().zip(budgets).collect();
            let cached = summarize_pod(&serde_json::from_value(pod.clone()).unwrap());
            assert_eq!(
                predict("db/pg-1", &cached, &budgets, now),
                expected,
                "{pod} {budgets:?}"
            );
        }
    }
}
