//! Selection tests, including a comparison with brute force.

use std::collections::BTreeSet;

use pooldeck_model::{Bytes, Capacity, ServerName};
use proptest::prelude::*;

use super::{
    CapacityWeights, SelectionGoal, SelectionRank, WorkerOption, allowed, greedy, rank, search,
    select, total,
};

/// Cores, memory, zone and membership of a generated server.
type GeneratedServer = (u32, u64, u8, bool);

fn servers(limit: usize) -> impl Strategy<Value = Vec<GeneratedServer>> {
    // Few sizes, so that many sets are equally good and the later criteria decide.
    let server = (1_u32..6, 1_u64..6, 0_u8..3, any::<bool>());
    proptest::collection::vec(server, 1..=limit)
}

fn names(count: usize) -> Vec<ServerName> {
    let name = |n: usize| format!("s{n:02}").parse().unwrap();
    (0..count).map(name).collect()
}

fn choices<'a>(generated: &[GeneratedServer], names: &'a [ServerName]) -> Vec<WorkerOption<'a>> {
    const ZONES: [Option<&str>; 3] = [None, Some("a"), Some("b")];
    let choice =
        |(n, (name, (cores, gib, zone, member))): (usize, (&'a ServerName, &GeneratedServer))| {
            WorkerOption {
                name,
                capacity: Capacity::new(cores * 4, Bytes::gib(gib * 8)),
                usable: Capacity::new(cores * 4, Bytes::gib(gib * 8)),
                zone: ZONES[usize::from(*zone)],
                member: *member,
                unschedulable: false,
                // Give some members disrupted pods to exercise that criterion.
                disrupted_pods: usize::from(*member) * (n * 7 % 3),
                is_restricted: false,
            }
        };
    names
        .iter()
        .zip(generated)
        .enumerate()
        .map(choice)
        .collect()
}

fn brute_force<'a>(
    goal: &SelectionGoal<'_, 'a>,
    movable: &[WorkerOption<'a>],
) -> Option<SelectionRank<'a>> {
    let sets = (0_u32..1 << movable.len()).map(|bits| {
        let taken = |index: &usize| bits & (1 << index) != 0;
        (0..movable.len())
            .filter(taken)
            .collect::<BTreeSet<usize>>()
    });
    let weights = CapacityWeights::of(goal.desired);
    let good = sets.filter(|moves| allowed(goal, movable, moves));
    good.map(|moves| rank(goal, movable, &moves, weights)).min()
}

fn floor(all: &[WorkerOption<'_>], share: u64) -> Capacity {
    let sum = total(all);
    let part = |n: u64| n * share / 100;
    Capacity::new(
        u32::try_from(part(sum.cores.into())).unwrap(),
        Bytes(part(sum.memory.0)),
    )
}

#[test]
fn removes_worker_with_fewest_disrupted_pods() {
    let names = names(3);
    let choice = |(name, disrupted_pods)| WorkerOption {
        name,
        capacity: Capacity::new(8, Bytes::gib(32)),
        usable: Capacity::new(8, Bytes::gib(32)),
        zone: None,
        member: true,
        unschedulable: false,
        disrupted_pods,
        is_restricted: false,
    };
    let movable: Vec<WorkerOption<'_>> = names.iter().zip([0, 2, 1]).map(choice).collect();
    let desired = Capacity::new(16, Bytes::gib(64));
    let goal = SelectionGoal {
        desired,
        floor: desired,
        shrinks: true,
        fixed: &[],
    };
    assert_eq!(select(&goal, &movable), Some(BTreeSet::from([0])));
    let mut disrupted_pods = movable;
    disrupted_pods[0].disrupted_pods = 3;
    assert_eq!(select(&goal, &disrupted_pods), Some(BTreeSet::from([2])));
}

#[test]
fn removes_unschedulable_worker_first() {
    let names = names(3);
    let sizes = [(4, false), (4, true), (16, false)];
    let choice = |(name, (cores, unschedulable)): (_, &(u32, bool))| WorkerOption {
        name,
        capacity: Capacity::new(*cores, Bytes::gib(8)),
        usable: Capacity::new(*cores, Bytes::gib(8)),
        zone: None,
        member: true,
        unschedulable: *unschedulable,
        disrupted_pods: 0,
        is_restricted: false,
    };
    let removed = |sizes: &[(u32, bool)], left: u32| {
        let movable: Vec<WorkerOption<'_>> = names.iter().zip(sizes).map(choice).collect();
        let desired = Capacity::new(left, Bytes::gib(8));
        let goal = SelectionGoal {
            desired,
            floor: desired,
            shrinks: true,
            fixed: &[],
        };
        select(&goal, &movable).unwrap()
    };
    // Removing the larger worker would be an exact match, but it is the only schedulable one.
    assert_eq!(removed(&sizes[1..], 4), BTreeSet::from([0]));
    // Removing only the small worker would leave an unnecessary one.
    assert_eq!(removed(&sizes, 8), BTreeSet::from([2]));
}

#[test]
fn unrequested_dimension_only_breaks_ties() {
    let names = names(3);
    let of = |sizes: [(u32, u64); 3], desired: Capacity| {
        let choice = |(name, (cores, gib))| WorkerOption {
            name,
            capacity: Capacity::new(cores, Bytes::gib(gib)),
            usable: Capacity::new(cores, Bytes::gib(gib)),
            zone: None,
            member: false,
            unschedulable: false,
            disrupted_pods: 0,
            is_restricted: false,
        };
        let movable: Vec<WorkerOption<'_>> = names.iter().zip(sizes).map(choice).collect();
        let (floor, shrinks, fixed) = (desired, false, &[][..]);
        let goal = SelectionGoal {
            desired,
            floor,
            shrinks,
            fixed,
        };
        select(&goal, &movable)
    };
    let cpus = Capacity::new(40, Bytes(0));
    let sizes = [(16, 63), (24, 251), (32, 125)];
    assert_eq!(of(sizes, cpus), Some(BTreeSet::from([0, 1])));
    let memory = Capacity::new(0, Bytes::gib(60));
    let sizes = [(8, 125), (32, 63), (16, 63)];
    assert_eq!(
        of(sizes, memory),
        Some(BTreeSet::from([2])),
        "else the smaller"
    );
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn matches_brute_force_for_ten_servers(
        generated in servers(10),
        cores in 0_u64..=110,
        memory in 0_u64..=110,
        shrinks in any::<bool>(),
    ) {
        let names = names(generated.len());
        let all = choices(&generated, &names);
        let (fixed, movable): (Vec<_>, Vec<_>) = all.iter().partition(|server| server.member && !shrinks);
        let desired = Capacity::new(floor(&all, cores).cores, floor(&all, memory).memory);
        let goal = SelectionGoal { desired, floor: desired, shrinks, fixed: &fixed };
        let weights = CapacityWeights::of(desired);
        let found = select(&goal, &movable).map(|moves| rank(&goal, &movable, &moves, weights));
        prop_assert_eq!(found, brute_force(&goal, &movable));
    }

    #[test]
    fn search_never_worsens_valid_greedy_solution(
        generated in servers(40),
        share in 0_u64..=100,
        shrinks in any::<bool>(),
    ) {
        let names = names(generated.len());
        let all = choices(&generated, &names);
        let (fixed, movable): (Vec<_>, Vec<_>) = all.iter().partition(|server| server.member && !shrinks);
        let desired = floor(&all, share);
        let goal = SelectionGoal { desired, floor: desired, shrinks, fixed: &fixed };
        let weights = CapacityWeights::of(desired);
        let greedy = greedy::moves(&goal, &movable, weights);
        prop_assert!(allowed(&goal, &movable, &greedy));
        let best = search::improve(&goal, &movable, weights, greedy.clone());
        prop_assert!(allowed(&goal, &movable, &best));
        prop_assert!(rank(&goal, &movable, &best, weights) <= rank(&goal, &movable, &greedy, weights));
    }
}
