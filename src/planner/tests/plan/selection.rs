//! The ranking of selections, compared with brute force on servers that run pods.
//!
//! The ranking is written again here from "Server selection" in `docs/reference/pools.md`.

use std::sync::Arc;

use pooldeck_fixtures::planning::{
    TestFleet, deployment, fleet_of, now, resize, resources, server,
};
use pooldeck_model::{
    Bytes, Capacity,
    cluster::{
        pods::{EvictablePods, NamedPod},
        scheduling::Selector,
    },
};
use pooldeck_planner::{
    ops::{Plan, plan_again},
    plan::{
        MemberChange, PlanContext, compare::regressions, pods::risk::RemovalCosts,
        sizing::workers::removal_order,
    },
};
use proptest::{collection::vec, prelude::*, sample::select};

/// Cores and installed GiB.
type Size = (u64, u64);

const MODELS: [Size; 6] = [(4, 16), (8, 32), (16, 64), (24, 256), (32, 128), (32, 512)];

/// A server and what runs on it. The pods are small, so they fit on any node that they may use.
#[derive(Debug, Clone, Copy, Default)]
struct Server {
    size: Size,
    /// Pods of a Deployment that can run anywhere.
    pods: u64,
    /// One of those pods has data in an `emptyDir`.
    has_data: bool,
    /// The server has a label, and one more pod that requires this label.
    is_labelled: bool,
}

const fn running(size: Size, pods: u64) -> Server {
    Server {
        size,
        pods,
        has_data: false,
        is_labelled: false,
    }
}

/// Returns the pool `web` with the `workers`, and the `spares`. Together they are numbered from `s0`.
fn fleet(workers: &[Server], spares: &[Size]) -> TestFleet {
    let mut fixture = fleet_of([server("c99")]);
    let sizes = workers.iter().map(|worker| &worker.size).chain(spares);
    for (number, (cores, gib)) in sizes.enumerate() {
        fixture.add(server(&format!("s{number}")).size(u32::try_from(*cores).unwrap(), *gib));
    }
    let names: Vec<_> = (0..workers.len())
        .map(|number| format!("s{number}"))
        .collect();
    let names: Vec<_> = names.iter().map(String::as_str).collect();

    let mut fixture = fixture.pool("web", "c99", &names);
    fixture.fleet.pools.get_mut("web").unwrap().desired.memory = None;
    place_pods(&mut fixture, workers);
    fixture
}

/// Replaces the pods of the pool with those of `workers`. Any other worker is empty.
fn place_pods(fixture: &mut TestFleet, workers: &[Server]) {
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    let anywhere = deployment("shop/app", resources(1, 0));
    let mut pinned = deployment("shop/pinned", resources(1, 0));
    pinned.node_selector = Selector::equal([("disk", "ssd")]);
    cluster.templates = Arc::new(vec![anywhere, pinned]);

    for (name, node) in &mut cluster.nodes {
        // The pod on the control plane keeps the Deployment up, whichever workers leave.
        let number = name
            .strip_prefix('s')
            .map(|number| number.parse::<usize>().unwrap());
        let worker = match number {
            Some(number) => workers.get(number).copied().unwrap_or_default(),
            None => running((0, 0), 1),
        };

        node.placed.clear();
        for _ in 0..worker.pods {
            node.place(0);
        }
        if worker.is_labelled {
            node.labels.insert("disk".to_owned(), "ssd".to_owned());
            node.place(1);
        }
        let with_data = worker.has_data.then(|| NamedPod {
            name: format!("shop/app-{name}"),
            local_data: true,
            ..NamedPod::default()
        });
        node.evictable = Some(Arc::new(EvictablePods {
            named: with_data.into_iter().collect(),
            ..EvictablePods::default()
        }));
    }
}

fn change_cores(fixture: &TestFleet, change: &str) -> Option<Plan> {
    fixture.plan(&resize("web", change, "").into()).ok()
}

fn numbers(changes: &[MemberChange]) -> Vec<usize> {
    let names = changes.iter().map(|change| change.server.as_str());
    names.map(|name| name[1..].parse().unwrap()).collect()
}

fn subsets(count: usize) -> impl Iterator<Item = Vec<usize>> {
    (1..1_u32 << count).map(move |bits| {
        (0..count)
            .filter(|index| bits & (1 << index) != 0)
            .collect()
    })
}

fn total(sizes: impl IntoIterator<Item = Size>) -> Size {
    let sizes = sizes.into_iter();
    sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1))
}

/// Returns the difference in cores, or zero if it is within `percent` of the `amount`.
const fn miss(cores: u64, amount: u64, percent: u64) -> u64 {
    let difference = cores.abs_diff(amount);
    if difference * 100 <= amount * percent {
        0
    } else {
        difference
    }
}

/// Returns the waste in 32nds of a core: 32 GiB count as one core, and a server as four.
const fn waste((cores, gib): Size, servers: usize, amount: u64) -> u64 {
    32 * cores.abs_diff(amount) + gib + 128 * servers as u64
}

/// Ranks the removal of the `leaving` workers, or returns `None` if it does not meet the request.
fn rank_removal(workers: &[Server], leaving: &[usize], amount: u64) -> Option<[u64; 5]> {
    let removed: Vec<_> = leaving.iter().map(|index| workers[*index]).collect();
    let mut staying = workers.to_vec();
    for index in leaving.iter().rev() {
        staying.remove(*index);
    }

    let size = total(removed.iter().map(|worker| worker.size));
    let left_over = amount.checked_sub(size.0)?;
    let needs_all = staying.iter().all(|worker| worker.size.0 > left_over);
    if staying.is_empty() || !needs_all || miss(size.0, amount, 25) > 0 {
        return None;
    }

    let count = |has: fn(&Server) -> bool| removed.iter().copied().filter(has).count() as u64;
    let labelled = count(|worker| worker.is_labelled);
    let has_room = staying.iter().any(|worker| worker.is_labelled);
    let pods = labelled + removed.iter().map(|worker| worker.pods).sum::<u64>();
    Some([
        if has_room { 0 } else { labelled },
        count(|worker| worker.has_data),
        miss(size.0, amount, 5),
        pods.min(1),
        waste(size, leaving.len(), amount) + 2 * 32 * pods,
    ])
}

/// Ranks the addition of the `joining` spares, or returns `None` if it does not meet the request.
fn rank_addition(spares: &[Size], joining: &[usize], amount: u64) -> Option<[u64; 2]> {
    let size = total(joining.iter().map(|index| spares[*index]));
    (size.0 >= amount).then(|| [miss(size.0, amount, 25), waste(size, joining.len(), amount)])
}

#[test]
fn shrink_takes_the_emptier_of_two_twins_and_says_so() {
    let fixture = fleet(
        &[
            running((24, 256), 1),
            running((24, 256), 10),
            running((16, 64), 0),
        ],
        &[],
    );

    let summary = change_cores(&fixture, "-24").unwrap().summary;

    assert_eq!(numbers(&summary.outgoing), [0]);
    assert_eq!(
        summary.effects[0],
        "selected for the fewest evictions: 1 pod, against 10 with s1"
    );
}

#[test]
fn previewed_worker_still_leaves_after_its_twin_has_become_emptier() {
    let twins = |first, second| fleet(&[running((16, 64), first), running((16, 64), second)], &[]);
    let previewed = change_cores(&twins(2, 3), "-16").unwrap();
    let later = twins(4, 3);
    let context = PlanContext {
        fleet: &later.fleet,
        observed: &later.observed,
        now: now(),
        site: &later.site,
        simulates_drains: true,
    };

    let fresh = plan_again(&context, &previewed.request, &previewed.policy.leaving).unwrap();

    assert_eq!(regressions(&previewed, &fresh), [""; 0]);
    assert_eq!(
        numbers(&change_cores(&later, "-16").unwrap().summary.outgoing),
        [1]
    );
}

#[test]
fn automation_starts_with_a_worker_that_the_command_selects() {
    let fixture = fleet(
        &[
            running((32, 128), 9),
            running((16, 64), 0),
            running((16, 64), 0),
            running((24, 256), 9),
        ],
        &[],
    );
    let pool = &fixture.fleet.pools["web"];
    let context = PlanContext {
        fleet: &fixture.fleet,
        observed: &fixture.observed,
        now: now(),
        site: &fixture.site,
        simulates_drains: true,
    };
    let costs = RemovalCosts::of(&context, pool);
    let workers: Vec<_> = pool.workload_nodes().map(|(name, _)| name).collect();

    let order = removal_order(
        &context,
        pool,
        &costs,
        Capacity::new(32, Bytes(0)),
        &workers,
    );

    let leaving = change_cores(&fixture, "-32").unwrap().policy.leaving;
    assert!(leaving.iter().eq(order[..2].iter().copied()), "{order:?}");
}

#[test]
fn shrink_by_cores_evicts_one_more_pod_to_keep_much_memory() {
    let workers = [
        running((24, 256), 2),
        running((24, 256), 2),
        running((16, 64), 2),
        running((32, 128), 3),
    ];

    let summary = change_cores(&fleet(&workers, &[]), "-48").unwrap().summary;

    assert_eq!(numbers(&summary.outgoing), [2, 3]);
    assert!(summary.effects[0].starts_with("selected for the least waste"));
}

#[test]
fn shrink_drains_two_empty_workers_instead_of_one_with_data() {
    let mut workers = [running((16, 64), 0); 5];
    workers[0] = Server {
        has_data: true,
        ..running((32, 128), 1)
    };

    let summary = change_cores(&fleet(&workers, &[]), "-32").unwrap().summary;

    assert_eq!(numbers(&summary.outgoing), [3, 4]);
}

#[test]
fn shrink_avoids_an_outage_before_it_counts_evictions() {
    let mut fixture = fleet(
        &[
            running((16, 64), 5),
            running((16, 64), 0),
            running((32, 128), 0),
        ],
        &[],
    );
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    let mut database = deployment("shop/db", resources(1, 0));
    "StatefulSet".clone_into(&mut database.workload.kind);
    Arc::make_mut(&mut cluster.templates).push(database);
    cluster.nodes.get_mut("s1").unwrap().place(2);

    let summary = change_cores(&fixture, "-16").unwrap().summary;

    assert_eq!(numbers(&summary.outgoing), [0]);
    assert!(summary.effects[0].starts_with("selected for the least harm"));
}

#[test]
fn large_mixed_pool_shrinks_by_exactly_its_empty_workers() {
    let workers: Vec<_> = (0..240_u64)
        .zip(MODELS.iter().cycle())
        .map(|(number, size)| running(*size, u64::from(number % 5 != 0)))
        .collect();
    let empty = workers.iter().filter(|worker| worker.pods == 0);
    let cores = total(empty.map(|worker| worker.size)).0;

    let plan = change_cores(&fleet(&workers, &[]), &format!("-{cores}")).unwrap();

    let leaving = numbers(&plan.summary.outgoing);
    assert_eq!(leaving.len(), 48);
    assert!(leaving.iter().all(|index| workers[*index].pods == 0));
}

fn workers(count: std::ops::Range<usize>) -> impl Strategy<Value = Vec<Server>> {
    let chance = proptest::bool::weighted;
    let worker = (select(&MODELS[..]), 0_u64..6, chance(0.2), chance(0.3));
    let worker = worker.prop_map(|(size, pods, has_data, is_labelled)| Server {
        size,
        pods,
        has_data: has_data && pods > 0,
        is_labelled,
    });
    vec(worker, count)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn shrink_equals_the_brute_force_optimum(workers in workers(2..9), amount in 1_u64..100) {
        let best = subsets(workers.len())
            .filter_map(|leaving| rank_removal(&workers, &leaving, amount))
            .min();

        let plan = change_cores(&fleet(&workers, &[]), &format!("-{amount}"));
        let found = plan.map(|plan| rank_removal(&workers, &numbers(&plan.summary.outgoing), amount));
        prop_assert_eq!(found, best.map(Some));
    }

    #[test]
    fn growth_equals_the_brute_force_optimum(
        workers in workers(1..3),
        spares in vec(select(&MODELS[..]), 1..10),
        amount in 1_u64..130,
    ) {
        let best = subsets(spares.len())
            .filter_map(|joining| rank_addition(&spares, &joining, amount))
            .min();

        let plan = change_cores(&fleet(&workers, &spares), &format!("+{amount}"));
        let found = plan.map(|plan| {
            let joining = numbers(&plan.summary.incoming).into_iter().map(|number| number - workers.len());
            rank_addition(&spares, &joining.collect::<Vec<_>>(), amount)
        });
        prop_assert_eq!(found, best.map(Some));
    }

    #[test]
    fn shrink_by_what_was_added_evicts_no_pod(
        workers in workers(1..7),
        spares in vec(select(&MODELS[..]), 1..7),
        amount in 1_u64..80,
    ) {
        let fixture = fleet(&workers, &spares);
        let Some(growth) = change_cores(&fixture, &format!("+{amount}")) else { return Ok(()) };
        let added = growth.summary.after.cores - growth.summary.before.cores;
        let mut fixture = fixture.apply(&growth);
        place_pods(&mut fixture, &workers);

        let shrink = change_cores(&fixture, &format!("-{added}")).unwrap();
        for worker in numbers(&shrink.summary.outgoing).iter().filter_map(|index| workers.get(*index)) {
            prop_assert!(worker.pods == 0 && !worker.is_labelled, "{:?}", shrink.summary.outgoing);
        }
    }
}
