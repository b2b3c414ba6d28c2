//! The bounds of the scheduling simulation hold for random eviction and placement orders.

use std::sync::Arc;

use pooldeck_fixtures::planning::{deployment, resources};
use pooldeck_model::{
    Bytes, ClusterStatus, NodeStatus,
    cluster::scheduling::{AffinityTerm, PodTemplate, Selector, SpreadConstraint, Taint},
};
use pooldeck_planner::plan::kube_scheduler::{Cluster, NodeFate};
use pooldeck_sim::prng::Prng;

const APPS: [&str; 4] = ["a", "b", "c", "d"];
const DRAINED: &str = "n0";

fn index(prng: &mut Prng, length: usize) -> usize {
    prng.below(length as u64).try_into().unwrap()
}

fn template(prng: &mut Prng, app: &str) -> PodTemplate {
    let mut pod = deployment(
        &format!("test/{app}"),
        resources(prng.below(4) * 500, prng.below(3)),
    );
    pod.labels.insert("app".to_owned(), app.to_owned());
    for _ in 0..prng.below(3) {
        let target = if prng.chance(60) {
            app
        } else {
            APPS[index(prng, APPS.len())]
        };
        let term = AffinityTerm {
            selector: Some(Selector::equal([("app", target)])),
            namespaces: Vec::new(),
            other_namespaces: Some(true),
            topology_key: ["host", "zone"][index(prng, 2)].to_owned(),
        };
        match prng.below(5) {
            0 => pod.affinity.push(term),
            1 => pod.anti_affinity.push(term),
            2 => pod.node_selector = Selector::equal([("zone", "0")]),
            _ => pod.spread.push(SpreadConstraint {
                selector: term.selector,
                topology_key: term.topology_key,
                max_skew: 1 + u32::from(prng.chance(30)),
                min_domains: if prng.chance(20) { 3 } else { 1 },
                honors_affinity: prng.chance(70),
                honors_taints: prng.chance(30),
            }),
        }
    }
    pod
}

fn random_cluster(prng: &mut Prng) -> ClusterStatus {
    let mut status = ClusterStatus {
        templates: Arc::new(APPS.map(|it| template(prng, it)).into()),
        ..ClusterStatus::default()
    };
    for number in 0..prng.between(3, 6) {
        let mut node = NodeStatus {
            ready: true,
            allocatable_millicores: prng.between(2, 5) * 1000,
            allocatable_memory: Bytes::gib(prng.between(3, 8)),
            labels: [("host", number), ("zone", prng.below(3))]
                .map(|(key, value)| (key.to_owned(), value.to_string()))
                .into(),
            ..NodeStatus::default()
        };
        for _ in 0..if number == 0 { 6 } else { prng.below(3) } {
            node.place(index(prng, APPS.len()));
        }
        status.nodes.insert(format!("n{number}"), node);
    }
    status
}

/// Binds random pods of `queue` to random feasible nodes until none fits.
fn schedule(prng: &mut Prng, status: &mut ClusterStatus, queue: &mut Vec<usize>) {
    loop {
        let cluster = Cluster::new(status, &[]);
        let pairs = (0..queue.len())
            .flat_map(|pod| status.nodes.keys().map(move |node| (pod, node.clone())));
        let feasible: Vec<_> = pairs
            .filter(|(pod, node)| cluster.obstacle(queue[*pod], node).is_none())
            .collect();
        drop(cluster);
        let Some((pod, node)) = feasible.get(index(prng, feasible.len())) else {
            return;
        };
        status
            .nodes
            .get_mut(node)
            .unwrap()
            .place(queue.swap_remove(*pod));
    }
}

/// Returns the template of each pod that stays Pending.
fn drain(prng: &mut Prng, mut status: ClusterStatus, fate: NodeFate) -> Vec<usize> {
    let mut queue = Vec::new();
    while let Some(node) = status
        .nodes
        .get_mut(DRAINED)
        .filter(|it| !it.placed.is_empty())
    {
        node.taints = vec![Taint::no_schedule("node.kubernetes.io/unschedulable")];
        let evicted = index(prng, node.placed.len());
        queue.push(node.placed[evicted].0);
        node.placed[evicted].1 -= 1;
        node.placed.retain(|(_, count)| *count > 0);
        if node.placed.is_empty() || prng.chance(50) {
            schedule(prng, &mut status, &mut queue);
        }
    }
    if fate == NodeFate::Deleted {
        status.nodes.remove(DRAINED);
        schedule(prng, &mut status, &mut queue);
    }
    queue
}

#[test]
fn bounds_hold_for_random_orders() {
    let seeds = std::env::var("POOLDECK_SEEDS").map_or(200, |it| it.parse().unwrap());
    let (mut rescheduled, mut unschedulable) = (0, 0);
    for seed in 0..seeds {
        let prng = &mut Prng::new(seed);
        let status = random_cluster(prng);
        let fate = [NodeFate::Cordoned, NodeFate::Deleted][index(prng, 2)];
        let forecast = Cluster::new(&status, &[]).drain(&[DRAINED], fate);
        for _ in 0..4 {
            let pending = drain(prng, status.clone(), fate);
            assert!(
                pending.len() >= forecast.min_pending as usize,
                "seed {seed}: {forecast:?}"
            );
            for (id, it) in &forecast.predictions {
                let count: u32 = pending.iter().map(|other| u32::from(other == id)).sum();
                assert!(
                    (it.unschedulable..=it.pods - it.rescheduled).contains(&count),
                    "seed {seed}, {fate:?}: {count} of template {id} are Pending: {it:?}\n{}",
                    serde_json::json!(status)
                );
                rescheduled += u64::from(it.rescheduled);
                unschedulable += u64::from(it.unschedulable);
            }
        }
    }
    assert!(
        rescheduled > seeds && unschedulable > seeds,
        "the bounds are trivial"
    );
}
