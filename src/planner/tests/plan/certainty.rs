//! Certain and likely predictions, and how a shrink uses them.

use std::sync::Arc;

use pooldeck_fixtures::planning::{
    TestFleet, deployment, fleet_of, name, now, resize, resources, server,
};
use pooldeck_model::cluster::{
    pods::{EvictablePods, NamedPod},
    scheduling::{AffinityTerm, PodTemplate, Selector},
};
use pooldeck_planner::plan::{
    PlanContext,
    kube_scheduler::{Cluster, NodeFate, Reason},
    pods::{PodRequirement, scale_down_blocker},
};
use proptest::prelude::*;

/// The cores and GiB that a pod requests.
type Pod = (u64, u64);

/// Builds a pool of the workers w1, w2 and so on, from their cores and pods. They have 4 GiB for each
/// core, and each pod is its own workload.
fn pool_of(workers: &[(u32, &[Pod])]) -> TestFleet {
    let names: Vec<_> = (1..=workers.len())
        .map(|number| format!("w{number}"))
        .collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();
    let mut fixture = fleet_of([server("c99")]);
    for (name, (cores, _)) in names.iter().zip(workers) {
        fixture.add(server(name).size(*cores, u64::from(*cores) * 4));
    }
    let mut fixture = fixture.pool("web", "c99", &names);

    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    let templates = Arc::make_mut(&mut cluster.templates);
    for (name, (_, pods)) in names.iter().zip(workers) {
        let node = cluster.nodes.get_mut(*name).unwrap();
        node.labels.insert("host".to_owned(), (*name).to_owned());
        node.placed.clear();
        for (cores, gib) in *pods {
            node.place(templates.len());
            let path = format!("shop/app{}", templates.len());
            templates.push(deployment(&path, resources(cores * 1000, *gib)));
        }
    }
    fixture
}

/// Returns the templates in the order of the pods in [`pool_of`].
fn templates(fixture: &mut TestFleet) -> &mut [PodTemplate] {
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    &mut Arc::make_mut(&mut cluster.templates)[1..]
}

fn reasons(fixture: &TestFleet, nodes: &[&str]) -> Vec<Option<Reason>> {
    let forecast =
        Cluster::new(&fixture.observed.pools["web"], &[]).drain(nodes, NodeFate::Deleted);
    forecast
        .predictions
        .into_values()
        .map(|prediction| prediction.reason)
        .collect()
}

fn leaving(fixture: &TestFleet, cores: &str) -> Vec<String> {
    let plan = fixture.plan(&resize("web", cores, "").into()).unwrap();
    plan.policy
        .leaving
        .iter()
        .map(ToString::to_string)
        .collect()
}

/// The first pod of w1 needs w2. The second could take its place, but the scheduler prefers w3.
fn likely_pool() -> TestFleet {
    let mut fixture = pool_of(&[(8, &[(2, 1), (2, 1)]), (16, &[(13, 1)]), (16, &[])]);
    templates(&mut fixture)[0].node_selector = Selector::equal([("host", "w2")]);
    fixture
}

#[test]
fn pod_that_fits_in_every_trial_is_likely() {
    let mut fixture = likely_pool();
    assert_eq!(reasons(&fixture, &["w1"]), [Some(Reason::Likely), None]);

    // It finds a node, so it has no reason to preempt.
    templates(&mut fixture)[0].priority = 10;
    assert_eq!(reasons(&fixture, &["w1"]), vec![Some(Reason::Likely); 2]);
}

#[test]
fn likely_is_not_enough_for_automation() {
    let fixture = likely_pool();
    let context = PlanContext {
        fleet: &fixture.fleet,
        observed: &fixture.observed,
        now: now(),
        site: &fixture.site,
        simulates_drains: true,
    };
    let pool = &fixture.fleet.pools["web"];
    let blocker = scale_down_blocker(&context, pool, &name("w1"), PodRequirement::MustReschedule);
    assert!(blocker.unwrap().contains("might not reschedule"));
}

#[test]
fn large_pod_is_uncertain_if_small_ones_can_spread_first() {
    let fixture = pool_of(&[(16, &[(7, 1), (2, 1), (2, 1)]), (8, &[]), (8, &[])]);
    assert_eq!(reasons(&fixture, &["w1"])[0], Some(Reason::PlacementOrder));
}

#[test]
fn no_pod_is_likely_if_any_of_them_may_be_the_loser() {
    let fixture = pool_of(&[(32, &[(1, 1); 17]), (16, &[])]);
    assert_eq!(
        reasons(&fixture, &["w1"]),
        vec![Some(Reason::PlacementOrder); 17]
    );
}

#[test]
fn trials_apply_anti_affinity_between_evicted_pods() {
    let mut fixture = pool_of(&[(8, &[(1, 1)]), (8, &[(1, 1)]), (8, &[])]);
    let pods = templates(&mut fixture);
    pods[0].labels.insert("app".to_owned(), "db".to_owned());
    pods[1].anti_affinity.push(AffinityTerm {
        selector: Some(Selector::equal([("app", "db")])),
        namespaces: Vec::new(),
        other_namespaces: Some(true),
        topology_key: "host".to_owned(),
    });
    assert_eq!(
        reasons(&fixture, &["w1", "w2"]),
        vec![Some(Reason::PlacementOrder); 2]
    );
}

#[test]
fn rival_cannot_take_cpu_on_one_node_and_memory_on_another() {
    let pods = [(4, 16), (4, 16), (1, 4), (1, 4), (1, 4)];
    let fixture = pool_of(&[(16, &pods), (8, &[]), (8, &[])]);
    assert_eq!(reasons(&fixture, &["w1"]), vec![None; 5]);
}

#[test]
fn shrink_prefers_two_certain_workers_to_a_likely_one_unless_they_lose_data() {
    let mut fixture = pool_of(&[
        (8, &[(2, 1), (2, 1)]),
        (16, &[(13, 1)]),
        (16, &[]),
        (4, &[]),
        (4, &[]),
    ]);
    templates(&mut fixture)[0].node_selector = Selector::equal([("host", "w2")]);
    assert_eq!(leaving(&fixture, "-8"), ["w4", "w5"]);

    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.nodes.get_mut("w4").unwrap().evictable = Some(Arc::new(EvictablePods {
        named: vec![NamedPod {
            name: "shop/notebook".to_owned(),
            local_data: true,
            ..NamedPod::default()
        }],
        ..EvictablePods::default()
    }));
    assert_eq!(leaving(&fixture, "-8"), ["w1"]);
}

#[test]
fn shrink_prefers_likely_to_uncertain() {
    let pods = [(2, 1), (2, 1)];
    let mut fixture = pool_of(&[(8, &pods), (16, &[(13, 1)]), (16, &[]), (8, &pods)]);
    for pod in [0, 3, 4] {
        templates(&mut fixture)[pod].node_selector = Selector::equal([("host", "w2")]);
    }
    // With a priority, the pods of w4 are not known to stay Pending.
    templates(&mut fixture)[3].priority = 10;
    assert_eq!(leaving(&fixture, "-8"), ["w1"]);
}

#[test]
fn uncertain_shrink_offers_the_nearest_certain_size() {
    let fixture = pool_of(&[(8, &[(1, 1); 5][..]); 6]);
    let offer = |cores, memory| {
        let plan = fixture.plan(&resize("web", cores, memory).into()).unwrap();
        plan.summary.pods.certain_size
    };

    let size = offer("-32", "").unwrap();
    assert_eq!(size.request, "pooldeck pool resize web --cores -16");
    assert_eq!(size.capacity.cores, 32);
    assert_eq!(
        offer("", "-128GiB").unwrap().request,
        "pooldeck pool resize web --memory -64GiB"
    );
    assert_eq!(offer("-16", ""), None);
}

/// Returns whether some placement of some of the `rivals` leaves no node with room for `pod`.
fn can_block(free: &mut [Pod], rivals: &[Pod], pod: Pod) -> bool {
    let fits = |pod: Pod, room: Pod| pod.0 <= room.0 && pod.1 <= room.1;
    let Some((rival, rest)) = rivals.split_first() else {
        return !free.iter().any(|room| fits(pod, *room));
    };

    for node in 0..free.len() {
        let room = free[node];
        if fits(*rival, room) {
            free[node] = (room.0 - rival.0, room.1 - rival.1);
            let is_blocked = can_block(free, rest, pod);
            free[node] = room;
            if is_blocked {
                return true;
            }
        }
    }
    can_block(free, rest, pod)
}

fn pods(count: std::ops::Range<usize>) -> impl Strategy<Value = Vec<Pod>> {
    proptest::collection::vec((0_u64..5, 0_u64..18), count)
}

proptest! {
    #[test]
    fn no_placement_blocks_a_certain_pod(evicted in pods(3..7), staying in pods(2..4)) {
        let mut workers = vec![(32, &evicted[..])];
        workers.extend(staying.chunks(1).map(|pods| (8, pods)));
        let mut free: Vec<_> = staying.iter().map(|(cores, gib)| (8 - cores, 32 - gib)).collect();

        for (index, reason) in reasons(&pool_of(&workers), &["w1"]).iter().enumerate() {
            let mut rivals = evicted.clone();
            let pod = rivals.remove(index);
            prop_assert!(reason.is_some() || !can_block(&mut free, &rivals, pod));
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn offered_size_gives_a_certain_plan(
        workers in proptest::collection::vec((12_u32..20, pods(2..4)), 5..7),
        cores in 36_u32..48,
    ) {
        let workers: Vec<_> = workers.iter().map(|(cores, pods)| (*cores, &pods[..])).collect();
        let fixture = pool_of(&workers);
        let shrink = |cores| fixture.plan(&resize("web", &format!("-{cores}"), "").into());

        // A request that no set of whole workers comes close to is rejected.
        let offered = shrink(cores).ok().and_then(|plan| plan.summary.pods.certain_size);
        let Some(size) = offered else { return Ok(()) };

        let plan = shrink(size.decrease.cores).unwrap();
        prop_assert_eq!(plan.summary.after, size.capacity);
        prop_assert!(!plan.is_empty());
        prop_assert!(plan.summary.pods.workloads().iter().all(|impact| impact.unschedulable + impact.uncertain == 0));
    }
}
