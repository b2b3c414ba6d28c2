//! Sizes as people state them, on servers that report less memory than they have installed.

use pooldeck_model::{Bytes, Diagnostic};
use pooldeck_planner::{
    ops::{Plan, Request, Resize},
    plan::MemberChange,
};
use proptest::prelude::*;

use super::fixtures::{TestFleet, create, fleet_of, resize, server};

/// A server's cores and installed GiB.
type Model = (u32, u64);

const SMALL: Model = (16, 64);
const MEDIUM: Model = (32, 128);
const LARGE: Model = (64, 512);
const MODELS: [Model; 8] = [
    (4, 16),
    (8, 32),
    (12, 48),
    SMALL,
    (24, 256),
    MEDIUM,
    (40, 192),
    LARGE,
];

/// Returns a fleet with a control plane, the `workers` of the pool `web`, if any, and the `spares`.
/// The workers and spares are numbered from `s0`.
fn fleet(workers: &[Model], spares: &[Model]) -> TestFleet {
    let mut fixture = fleet_of([server("c999").size(2, 4)]);
    for (number, (cores, gib)) in (0..).zip(workers.iter().chain(spares)) {
        // The kernel keeps 1/64, and the firmware a different amount on each server.
        let usable = (gib << 30) / 64 * 63 - ((150 + number * 37 % 400) << 20);
        fixture.add(
            server(&format!("s{number}"))
                .size(*cores, *gib)
                .memory(usable),
        );
    }

    if workers.is_empty() {
        return fixture;
    }
    let names: Vec<_> = (0..workers.len())
        .map(|number| format!("s{number}"))
        .collect();
    fixture.pool(
        "web",
        "c999",
        &names.iter().map(String::as_str).collect::<Vec<_>>(),
    )
}

fn shrink_to(cores: &str, memory: &str) -> Request {
    Resize {
        shrink: true,
        ..resize("web", cores, memory)
    }
    .into()
}

fn change(fixture: &TestFleet, cores: &str, memory: &str) -> Result<Plan, Diagnostic> {
    Ok(fixture.plan(&resize("web", cores, memory).into())?)
}

#[test]
fn round_memory_is_met_by_servers_with_that_much_installed() {
    for spares in [
        &[MEDIUM, MEDIUM][..],
        &[SMALL, SMALL, (24, 256)],
        &[SMALL, SMALL, LARGE],
    ] {
        let summary = fleet(&[], spares)
            .plan(&create("web", 32, 128).into())
            .unwrap()
            .summary;

        assert_eq!(summary.after.cores, 32, "{spares:?}");
        assert!(summary.after.memory < Bytes::gib(128));
        assert!(
            summary.effects[0].starts_with("128 GiB installed, 125."),
            "{:?}",
            summary.effects
        );
        assert_eq!(summary.near_match, None);
    }
}

#[test]
fn memory_change_moves_the_servers_that_it_describes() {
    let fixture = fleet(&[MEDIUM; 3], &[MEDIUM; 2]);
    for (memory, cores) in [
        ("-128GiB", 64),
        ("-125GiB", 64),
        ("-128GB", 64),
        ("-256GiB", 32),
        ("+128GiB", 128),
    ] {
        assert_eq!(
            change(&fixture, "", memory).unwrap().summary.after.cores,
            cores,
            "{memory}"
        );
    }
}

#[test]
fn usable_total_of_a_large_pool_changes_nothing() {
    let fixture = fleet(&[SMALL; 60], &[]);
    let shown = format!(
        "{:.0}GiB",
        fixture.fleet.pools["web"].capacity().memory.as_gib()
    );
    assert!(fixture.plan(&shrink_to("", &shown)).unwrap().is_empty());
}

#[test]
fn pool_that_was_sized_by_cores_shrinks_to_a_memory_total() {
    let spares = fleet(&[], &[SMALL; 4]);
    let created = spares.plan(&create("web", 64, 0).into()).unwrap();
    let fixture = spares.apply(&created);

    let plan = fixture.plan(&shrink_to("", "128GiB")).unwrap();
    assert_eq!(plan.summary.after.cores, 32);
    assert!(
        fixture
            .apply(&plan)
            .plan(&shrink_to("", "128GiB"))
            .unwrap()
            .is_empty()
    );
}

#[test]
fn impossible_change_offers_the_nearest_sizes() {
    let fixture = fleet(&[SMALL; 4], &[SMALL]);
    let errors = [
        ("-1", ""),
        ("-24", ""),
        ("", "-96GiB"),
        ("-1000", ""),
        ("-16", "256GiB"),
        ("+40", ""),
    ]
    .map(|(cores, memory)| change(&fixture, cores, memory).unwrap_err().to_string());
    insta::assert_snapshot!(errors.join("\n\n"));
}

#[test]
fn decrease_never_succeeds_by_adding_that_resource() {
    let error = change(&fleet(&[SMALL; 3], &[SMALL]), "-16", "+64GiB").unwrap_err();
    assert!(
        error.message.starts_with("cannot remove 16 cores"),
        "{error}"
    );
}

#[test]
fn size_never_selects_the_last_healthy_worker() {
    let mut fixture = fleet(&[MEDIUM, (24, 256)], &[]);
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.nodes.get_mut("s0").unwrap().ready = false;

    let error = change(&fixture, "-30", "").unwrap_err();
    assert!(error.message.ends_with("accept no pods: s0"), "{error}");
    assert_eq!(change(&fixture, "-32", "").unwrap().summary.after.cores, 24);
}

#[test]
fn large_mixed_pool_is_offered_its_smallest_size() {
    let error = change(&fleet(&MODELS.repeat(10), &[]), "-9000", "-90TiB").unwrap_err();
    assert!(
        error
            .to_string()
            .contains("smallest size is 4 cores and 16 GiB"),
        "{error}"
    );
}

#[test]
fn result_that_is_far_from_the_request_is_explained() {
    let fixture = fleet(&[SMALL; 4], &[SMALL, LARGE]);
    let cautions = [
        ("+1", ""),
        ("+20", ""),
        ("84", ""),
        ("+8", "+512GiB"),
        ("-20", ""),
    ]
    .map(|(cores, memory)| {
        change(&fixture, cores, memory)
            .unwrap()
            .summary
            .cautions
            .join("; ")
    });
    insta::assert_snapshot!(cautions.join("\n"));

    assert!(
        change(&fixture, "+13", "")
            .unwrap()
            .summary
            .cautions
            .is_empty()
    );
}

/// Scores `servers` as an answer to `amount`, in which zero is unrequested. Lower is better: the fewest
/// servers within `percent`, or else the closest.
fn score(servers: &[Model], amount: Model, percent: u64) -> (u64, usize) {
    let (cores, gib) = total(servers);
    let mut pairs = vec![(u64::from(cores), u64::from(amount.0)), (gib, amount.1)];
    pairs.retain(|(_, requested)| *requested > 0);

    if pairs
        .iter()
        .all(|(actual, requested)| actual.abs_diff(*requested) * 100 <= requested * percent)
    {
        return (0, servers.len());
    }
    let deviations = pairs
        .iter()
        .map(|(actual, requested)| actual.abs_diff(*requested) * 1_000_000_000 / requested);
    (deviations.sum(), servers.len())
}

fn total(servers: &[Model]) -> Model {
    servers
        .iter()
        .fold((0, 0), |sum, server| (sum.0 + server.0, sum.1 + server.1))
}

/// Returns every way to split `servers` into some and the rest.
fn splits(servers: &[Model]) -> Vec<(Vec<Model>, Vec<Model>)> {
    let part = |bits: u32| {
        (0..servers.len())
            .filter(|index| bits & (1 << index) != 0)
            .map(|index| servers[index])
            .collect()
    };
    (1..1 << servers.len())
        .map(|bits| (part(bits), part(!bits)))
        .collect()
}

/// Looks up the models of the workers among `changes` by their numbers.
fn models(changes: &[MemberChange], all: &[Model]) -> Vec<Model> {
    let numbers = changes
        .iter()
        .filter_map(|change| change.server.as_str().strip_prefix('s'));
    numbers
        .map(|number| all[number.parse::<usize>().unwrap()])
        .collect()
}

fn servers() -> impl Strategy<Value = Vec<Model>> {
    prop::collection::vec(prop::sample::select(&MODELS[..]), 2..9)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn growth_equals_the_brute_force_optimum(
        spares in servers(),
        amount in prop_oneof![(1_u32..130, 0_u64..1), (0_u32..1, 1_u64..50), (1_u32..130, 1_u64..50)],
    ) {
        let (cores, gib) = (amount.0, amount.1 * 16);
        let best = splits(&spares)
            .into_iter()
            .filter(|(added, _)| total(added).0 >= cores && total(added).1 >= gib)
            .map(|(added, _)| score(&added, (cores, gib), 25))
            .min();

        let mut request = create("web", cores, gib);
        request.control_plane_servers.insert("c999".parse().unwrap());
        let created = fleet(&[], &spares).plan(&request.into()).ok();
        let found = created.map(|plan| score(&models(&plan.summary.incoming, &spares), (cores, gib), 25));
        prop_assert_eq!(found, best);

        let all = [&[SMALL][..], &spares].concat();
        let grown = change(&fleet(&[SMALL], &spares), &format!("+{cores}"), &format!("+{gib}GiB")).ok();
        let found = grown.map(|plan| score(&models(&plan.summary.incoming, &all), (cores, gib), 25));
        prop_assert_eq!(found, best);
    }

    #[test]
    fn shrink_equals_the_brute_force_optimum_or_offers_sizes_that_work(
        workers in servers(),
        amount in prop_oneof![(1_u32..100).prop_map(|cores| (cores, 0)), (1_u64..12).prop_map(|step| (0, step * 16))],
    ) {
        let mut fixture = fleet(&workers, &[]);
        for node in fixture.observed.pools.get_mut("web").unwrap().nodes.values_mut() {
            node.placed.clear();
            node.pods = 0;
            node.requested_millicores = 0;
            node.requested_memory = Bytes(0);
        }

        let size = |(cores, gib): Model| if amount.0 > 0 { u64::from(cores) } else { gib };
        let best = splits(&workers)
            .into_iter()
            .filter(|(removed, rest)| {
                let left_over = size(amount).checked_sub(size(total(removed)));
                let is_complete = |left| rest.iter().all(|worker| size(*worker) > left);
                !rest.is_empty() && left_over.is_some_and(is_complete) && score(removed, amount, 25).0 == 0
            })
            .map(|(removed, _)| score(&removed, amount, 5))
            .min();

        let shrink = |text: &str| if amount.0 > 0 { change(&fixture, text, "") } else { change(&fixture, "", text) };
        let unit = if amount.0 > 0 { "" } else { "GiB" };
        match shrink(&format!("-{}{unit}", size(amount))) {
            Ok(plan) => prop_assert_eq!(Some(score(&models(&plan.summary.outgoing, &workers), amount, 5)), best),
            Err(error) => {
                prop_assert_eq!(best, None, "{}", error);
                prop_assert!(!error.remedies().is_empty(), "{}", error);
                for offer in error.remedies() {
                    let text = offer.arguments.last().unwrap().rsplit('=').next().unwrap();
                    prop_assert!(!shrink(text).unwrap().is_empty(), "{}", offer);
                }
            }
        }
    }
}
