//! Predicts which evictions a `PodDisruptionBudget` (PDB) would block.

use std::collections::BTreeMap;

use k8s_openapi::api::policy::v1::PodDisruptionBudget;

use super::{
    constraints,
    pods::{EvictionInfo, label_pairs},
};
use crate::model::{pods, scheduling::Selector};

/// The fields of a PDB that affect eviction.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct CachedPdb {
    selector: Option<Selector>,
    allows_disruption: bool,
    /// `unhealthyPodEvictionPolicy: AlwaysAllow`.
    always_evict_unhealthy: bool,
    counts: pods::BudgetStatus,
}

pub(super) fn summarize_pdb(pdb: &PodDisruptionBudget) -> CachedPdb {
    let (spec, status) = (pdb.spec.as_ref(), pdb.status.as_ref());
    let count = |field: fn(&k8s_openapi::api::policy::v1::PodDisruptionBudgetStatus) -> i32| {
        status.map_or(0, |status| u32::try_from(field(status)).unwrap_or(0))
    };
    let policy = spec.and_then(|spec| spec.unhealthy_pod_eviction_policy.as_deref());
    CachedPdb {
        selector: spec
            .and_then(|spec| spec.selector.as_ref())
            .map(constraints::selector),
        allows_disruption: count(|status| status.disruptions_allowed) > 0,
        always_evict_unhealthy: policy == Some("AlwaysAllow"),
        counts: pods::BudgetStatus {
            ready: count(|status| status.current_healthy),
            required: count(|status| status.desired_healthy),
            total: count(|status| status.expected_pods),
        },
    }
}

/// PDBs that match at least one pod and require at least one to be healthy.
pub(super) fn active(
    budgets: &BTreeMap<String, CachedPdb>,
) -> BTreeMap<String, pods::BudgetStatus> {
    let is_active =
        |(_, pdb): &(&String, &CachedPdb)| pdb.counts.required > 0 && pdb.counts.total > 0;
    let selected = budgets.iter().filter(is_active);
    selected
        .map(|(name, pdb)| (name.clone(), pdb.counts))
        .collect()
}

/// The PDBs that would block evicting `pod` (`NAMESPACE/NAME`) now.
///
/// Source: kubernetes/pkg/registry/core/pod/storage/eviction.go.
pub(super) fn blocking_pdbs(
    pod: &str,
    labels: &str,
    eviction: &EvictionInfo,
    budgets: &BTreeMap<String, CachedPdb>,
) -> Vec<String> {
    let Some((namespace, _)) = pod.split_once('/').filter(|_| !eviction.pending) else {
        return Vec::new();
    };
    let all: Vec<_> = covering(namespace, labels, budgets).collect();
    match &all[..] {
        [(_, only)] if !only.blocks(eviction.ready) => Vec::new(),
        // The API never evicts a pod that matches more than one PDB.
        _ => all.into_iter().map(|(name, _)| name.clone()).collect(),
    }
}

/// The PDBs that select a pod.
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
    fn blocks(&self, ready: bool) -> bool {
        let pods::BudgetStatus {
            ready: count,
            required: desired,
            ..
        } = self.counts;
        let evictable_unhealthy =
            !ready && (self.always_evict_unhealthy || (count >= desired && desired > 0));
        !self.allows_disruption && !evictable_unhealthy
    }

    /// Matches labels formatted as `app=pg,tier=db,`. An empty selector matches all pods and a
    /// missing one matches none.
    fn selects(&self, labels: &str) -> bool {
        self.selector.as_ref().is_some_and(|it| {
            it.matches_with(|key| Some(label_pairs(labels).find(|(name, _)| *name == key)?.1))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn make_pdb(selector: &Value, allowed: u32, policy: &str) -> CachedPdb {
        let all = json!({
            "metadata": {"name": "b"},
            "spec": {"selector": selector, "unhealthyPodEvictionPolicy": policy},
            "status": {"disruptionsAllowed": allowed, "currentHealthy": 1, "desiredHealthy": 2, "expectedPods": 2}
        });
        summarize_pdb(&serde_json::from_value(all).unwrap())
    }

    fn pod(ready: bool) -> EvictionInfo {
        EvictionInfo {
            ready,
            ..EvictionInfo::default()
        }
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
    fn blocks_the_same_pods_as_the_eviction_api() {
        let all = json!({});
        let budgets = |list: Vec<(&str, CachedPdb)>| {
            let named = list.into_iter().map(|(name, it)| (name.to_owned(), it));
            named.collect::<BTreeMap<_, _>>()
        };
        let blocking = |budgets: &BTreeMap<String, CachedPdb>, pod: &EvictionInfo| {
            blocking_pdbs("db/pg-1", "", pod, budgets)
        };
        let strict = budgets(vec![
            ("db/pg", make_pdb(&all, 0, "")),
            ("db-2/pg", make_pdb(&all, 0, "")),
        ]);
        assert_eq!(blocking(&strict, &pod(true)), ["db/pg"]);
        assert_eq!(
            blocking(&strict, &pod(false)),
            ["db/pg"],
            "the PDB is already below its minimum"
        );
        let pending = EvictionInfo {
            pending: true,
            ..pod(false)
        };
        assert!(blocking(&strict, &pending).is_empty());
        let lax = budgets(vec![("db/pg", make_pdb(&all, 0, "AlwaysAllow"))]);
        assert!(blocking(&lax, &pod(false)).is_empty());
        let two = budgets(vec![
            ("db/a", make_pdb(&all, 1, "")),
            ("db/b", make_pdb(&all, 1, "")),
        ]);
        assert_eq!(blocking(&two, &pod(true)), ["db/a", "db/b"]);
        let single = budgets(vec![("db/a", make_pdb(&all, 1, ""))]);
        assert!(blocking(&single, &pod(true)).is_empty());
    }
}
