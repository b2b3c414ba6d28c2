//! Predicts which evictions a `PodDisruptionBudget` (PDB) would block.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_cluster::objects::Budget;
use pooldeck_model::cluster::pods;

use super::pods::{CachedPod, label_value};

/// How many of a pod's overlapping PDBs are named.
const MAX_NAMED_PER_POD: usize = 4;

/// Returns the PDBs that match at least one pod and require at least one to be healthy.
pub(super) fn active(budgets: &BTreeMap<String, Budget>) -> BTreeMap<String, pods::BudgetStatus> {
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
    budgets: &'a BTreeMap<String, Budget>,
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
        [(name, only)] if !info.readiness.is_healthy(now) && only.exempts_unhealthy_pods() => {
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
    budgets: &'a BTreeMap<String, Budget>,
) -> impl Iterator<Item = (&'a String, &'a Budget)> {
    // `0` is the character after `/`.
    let in_namespace = budgets.range(format!("{namespace}/")..format!("{namespace}0"));
    in_namespace.filter(move |(_, pdb)| pdb.selects(|key| label_value(labels, key)))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::k8s::pods::summarize_pod;

    fn make_pdb(selector: &Value, allowed: u32, policy: &str) -> Budget {
        let all = json!({
            "metadata": {"name": "b"},
            "spec": {"selector": selector, "unhealthyPodEvictionPolicy": policy},
            "status": {"disruptionsAllowed": allowed, "currentHealthy": 1, "desiredHealthy": 2, "expectedPods": 2}
        });
        Budget::of(&serde_json::from_value(all).unwrap())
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
                make_pdb(&selector, 0, "").selects(|key| label_value(labels, key)),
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
            "ownerReferences": [{"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "pg", "controller": true}]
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
