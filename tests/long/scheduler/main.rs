//! Compares predictions with scenarios that `record` ran on the real kube-scheduler.
//!
//! Run it with `cargo xtask scheduler`.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::collections::BTreeMap;

use jiff::Timestamp;
use pooldeck_external::k8s::snapshot::from_objects;
use pooldeck_planner::plan::kube_scheduler::{Cluster, NodeFate, Reason};
use serde::Deserialize;
use serde_json::Value;

/// Each constraint, and the kind of object and the field that hold it. A constraint decides a
/// scenario if a correct, definite prediction becomes a wrong one without that field.
const CONSTRAINTS: [(&str, &str, &str); 16] = [
    ("requests", "Pod", "/spec/containers/1/resources"),
    ("init containers", "Pod", "/spec/initContainers"),
    ("sidecars", "Pod", "/spec/initContainers/0/restartPolicy"),
    (
        "GPUs",
        "Pod",
        "/spec/containers/0/resources/*/nvidia.com~1gpu",
    ),
    ("pod count", "Node", "/status/allocatable/pods"),
    ("nodeName", "Pod", "/metadata/managedFields"),
    ("nodeSelector", "Pod", "/spec/nodeSelector"),
    ("node affinity", "Pod", "/spec/affinity/nodeAffinity"),
    ("taints", "Node", "/spec/taints"),
    ("tolerations", "Pod", "/spec/tolerations"),
    ("pod affinity", "Pod", "/spec/affinity/podAffinity"),
    ("pod anti-affinity", "Pod", "/spec/affinity/podAntiAffinity"),
    ("topology spread", "Pod", "/spec/topologySpreadConstraints"),
    ("host ports", "Pod", "/spec/containers/0/ports"),
    (
        "volume node affinity",
        "PersistentVolume",
        "/spec/nodeAffinity",
    ),
    ("DaemonSet overhead", "DaemonSet", "/kind"),
];

#[derive(Clone, Deserialize)]
struct Scenario {
    seed: u32,
    /// Whether the cluster was generated to be nearly full.
    tight: bool,
    objects: Vec<Value>,
    joining: Vec<Value>,
    drained: Vec<String>,
    deleted: bool,
    /// Pod counts by workload.
    evicted: BTreeMap<String, u32>,
    scheduled: BTreeMap<String, u32>,
    pending: BTreeMap<String, u32>,
}

/// Pod counts for one workload.
#[derive(Debug, Default)]
struct Comparison {
    pods: u32,
    at_least: u32,
    at_most: u32,
    /// The uncertain pods that are predicted as likely to reschedule.
    likely: u32,
    actual: u32,
}

impl Comparison {
    fn optimistic(&self) -> u32 {
        self.at_least.saturating_sub(self.actual)
    }

    fn wrong(&self) -> u32 {
        self.optimistic() + self.actual.saturating_sub(self.at_most)
    }

    fn likely_but_pending(&self) -> u32 {
        (self.at_least + self.likely)
            .saturating_sub(self.actual)
            .min(self.likely)
    }

    fn uncertain(&self) -> u32 {
        self.at_most - self.at_least
    }
}

impl Scenario {
    fn compare(&self) -> BTreeMap<String, Comparison> {
        let all = [&self.objects[..], &self.joining].concat();
        let mut status = from_objects(&all, Timestamp::UNIX_EPOCH).unwrap();
        let names = self
            .joining
            .iter()
            .map(|it| it["metadata"]["name"].as_str().unwrap());
        let joining: Vec<_> = names
            .map(|it| status.nodes.remove_entry(it).unwrap())
            .collect();
        let drained: Vec<_> = self.drained.iter().map(String::as_str).collect();
        let fate = if self.deleted {
            NodeFate::Deleted
        } else {
            NodeFate::Cordoned
        };
        let mut found: BTreeMap<String, Comparison> = BTreeMap::new();
        for (id, prediction) in Cluster::new(&status, &joining)
            .drain(&drained, fate)
            .predictions
        {
            let name = &status.templates[id].workload.name;
            let sum = found.entry(name.clone()).or_default();
            sum.pods += prediction.pods;
            sum.at_least += prediction.rescheduled;
            sum.at_most += prediction.pods - prediction.unschedulable;
            if prediction.reason == Some(Reason::Likely) {
                sum.likely += prediction.pods - prediction.rescheduled;
            }
            sum.actual = self.scheduled.get(name).map_or(0, |it| sum.pods.min(*it));
        }
        assert!(
            found
                .iter()
                .map(|(name, it)| (name, &it.pods))
                .eq(&self.evicted),
            "seed {}: {found:?}",
            self.seed
        );
        found
    }

    /// `*` in the JSON pointer stands for `requests` and `limits`.
    fn without(&self, kind: &str, pointer: &str) -> Self {
        let mut copy = self.clone();
        let (parent, key) = pointer.rsplit_once('/').unwrap();
        for object in copy.objects.iter_mut().filter(|it| it["kind"] == kind) {
            for list in ["requests", "limits"] {
                if let Some(Value::Object(fields)) = object.pointer_mut(&parent.replace('*', list))
                {
                    fields.remove(&key.replace("~1", "/"));
                }
            }
        }
        copy
    }
}

/// Requires that every certain pod was scheduled, and 95% of a meaningful number of likely ones.
#[expect(clippy::print_stdout, reason = "the figures are the suite's report")]
fn check_likely(name: &str, workloads: &[&Comparison]) {
    const MIN_LIKELY_PODS: u32 = 40;

    let sum = |count: fn(&Comparison) -> u32| workloads.iter().copied().map(count).sum::<u32>();
    let pods = sum(|workload| workload.pods);
    let certain = sum(|workload| workload.at_least);
    let likely = sum(|workload| workload.likely);
    let scheduled = likely - sum(Comparison::likely_but_pending);
    let uncertain = sum(Comparison::uncertain) - likely;
    let pending = pods - sum(|workload| workload.actual);
    println!("{name}: {pods} pods, {certain} certain, {likely} likely, {uncertain} uncertain");
    println!(
        "{name}: {scheduled} of {likely} likely pods scheduled; {pending} pods Pending in all"
    );

    assert_eq!(sum(Comparison::optimistic), 0, "a certain pod is Pending");
    assert!(likely >= MIN_LIKELY_PODS, "too few pods are likely");
    assert!(
        scheduled * 100 >= likely * 95,
        "under 95% of the likely pods are scheduled"
    );
}

#[test]
fn predictions_match_kube_scheduler() {
    let path = std::env::var("POOLDECK_SCENARIOS").expect("run `cargo xtask scheduler`");
    let (mut all, mut scenarios, mut with_pending) = (Vec::new(), 0, 0);
    let mut tight = Vec::new();
    let mut decided = CONSTRAINTS.map(|(name, ..)| (name, 0));
    for line in std::fs::read_to_string(path).unwrap().lines() {
        let scenario: Scenario = serde_json::from_str(line).unwrap();
        let found = scenario.compare();
        for (name, it) in found
            .iter()
            .filter(|(_, it)| it.wrong() + it.uncertain() > 0)
        {
            let verdict = if it.wrong() > 0 {
                "WRONG"
            } else if it.likely_but_pending() > 0 {
                "LIKELY BUT PENDING"
            } else if it.likely > 0 {
                "likely"
            } else {
                "uncertain"
            };
            println!("{verdict}: seed {}, {name}: {it:?}", scenario.seed);
        }

        // These are made to be uncertain, so they do not count towards the limit on uncertain pods.
        if scenario.tight {
            tight.extend(found.into_values());
            continue;
        }

        for ((_, kind, pointer), (_, count)) in CONSTRAINTS.iter().zip(&mut decided) {
            let ablated = scenario.without(kind, pointer).compare();
            *count +=
                u32::from(found.iter().any(|(name, it)| {
                    it.wrong() + it.uncertain() == 0 && ablated[name].wrong() > 0
                }));
        }
        scenarios += 1;
        with_pending += u32::from(
            found
                .iter()
                .any(|(name, it)| it.actual < it.pods && scenario.pending.contains_key(name)),
        );
        all.extend(found.into_values());
    }
    let sum = |count: fn(&Comparison) -> u32| all.iter().map(count).sum::<u32>();
    let (pods, uncertain) = (sum(|it| it.pods), sum(Comparison::uncertain));
    let (wrong, optimistic) = (sum(Comparison::wrong), sum(Comparison::optimistic));
    println!("{scenarios} scenarios, of which {with_pending} leave an evicted pod Pending");
    println!(
        "{pods} evicted pods: {uncertain} uncertain, {wrong} wrong, {optimistic} wrongly predicted to reschedule"
    );
    println!("scenarios decided by each constraint: {decided:?}");
    check_likely("tight clusters", &tight.iter().collect::<Vec<_>>());
    check_likely(
        "all clusters",
        &all.iter().chain(&tight).collect::<Vec<_>>(),
    );
    assert!(wrong * 100 <= pods - uncertain, "agreement is below 99%");
    assert!(uncertain * 10 <= pods, "more than 10% are uncertain");
    assert!(
        with_pending * 10 >= scenarios * 3,
        "fewer than 30% leave a pod Pending"
    );
    assert!(
        decided.iter().all(|(_, count)| *count >= 5),
        "a constraint decides too few scenarios"
    );
}
