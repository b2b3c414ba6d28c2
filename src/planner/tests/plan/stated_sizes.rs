//! Sizes as people state them, on servers that report less memory than they have installed.

use pooldeck_fixtures::planning::{TestFleet, create, fleet_of, resize, server};
use pooldeck_model::{Bytes, Diagnostic};
use pooldeck_planner::ops::{Plan, Request, Resize};
use proptest::prelude::*;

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
            summary.effects[1] == format!("128 GiB installed, {} usable", summary.after.memory),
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

fn servers() -> impl Strategy<Value = Vec<Model>> {
    prop::collection::vec(prop::sample::select(&MODELS[..]), 2..9)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn rejected_shrink_offers_sizes_that_work(
        workers in servers(),
        amount in prop_oneof![
            (1_u32..100).prop_map(|cores| format!("-{cores}")),
            (1_u64..12).prop_map(|step| format!("-{}GiB", step * 16)),
        ],
    ) {
        let fixture = fleet(&workers, &[]);
        let is_memory = amount.ends_with("GiB");
        let shrink = |text: &str| if is_memory { change(&fixture, "", text) } else { change(&fixture, text, "") };

        let Err(error) = shrink(&amount) else { return Ok(()) };
        prop_assert!(!error.remedies().is_empty(), "{}", error);
        for offer in error.remedies() {
            let text = offer.arguments.last().unwrap().rsplit('=').next().unwrap();
            prop_assert!(!shrink(text).unwrap().is_empty(), "{}", offer);
        }
    }
}
