//! What each kind of resize writes to a pool's desired size. Every worker has 8 cores and 32 GiB installed.

use pooldeck_fixtures::planning::{TestFleet, fleet_of, name, now, pool, resize, server};
use pooldeck_model::{
    Bytes, Capacity,
    pool::target::{ResizeCause, Target},
};
use pooldeck_planner::{
    ops::{Move, Replace, Request, Resize},
    plan::lint::lint,
};

fn workers(count: u32) -> Capacity {
    Capacity::new(8 * count, Bytes::gib(32 * u64::from(count)))
}

/// Returns `web` with three workers, and `lab` with two.
fn fleet() -> TestFleet {
    fleet_of((1..=14).map(|n| server(&format!("s{n:02}")).memory(32_100 << 20)))
        .pool("web", "s01", &["s02", "s03", "s04"])
        .pool("lab", "s05", &["s06", "s07"])
}

/// Returns the fleet after all runs of `request`.
fn after(fleet: &TestFleet, request: impl Into<Request>) -> TestFleet {
    let first = fleet.plan(&request.into()).unwrap();
    assert_eq!(lint(&first), [""; 0]);

    let mut fleet = fleet.clone();
    for plan in std::iter::successors(Some(&first), |plan| plan.next.as_deref()) {
        let mut plan = plan.clone();
        plan.pool = plan.target_pool();
        fleet = fleet.apply(&plan);
    }
    fleet
}

fn by_name(pool: &str, add: &[&str], remove: &[&str], cause: ResizeCause) -> Resize {
    Resize {
        add: add.iter().copied().map(name).collect(),
        remove: remove.iter().copied().map(name).collect(),
        cause,
        ..resize(pool, "", "")
    }
}

fn desired(fleet: &TestFleet, pool: &str) -> Capacity {
    fleet.fleet.pools[pool].desired.minimum()
}

fn target(fleet: &TestFleet, pool: &str) -> Capacity {
    Target::of(&fleet.fleet.pools[pool], now()).size.minimum()
}

#[test]
fn resize_during_a_schedule_does_not_keep_the_scheduled_part() {
    let raised = after(
        &fleet(),
        by_name("web", &["s08", "s09"], &[], ResizeCause::Schedule),
    );
    let lowered = after(
        &fleet(),
        by_name("web", &[], &["s04"], ResizeCause::Schedule),
    );

    for fleet in [raised, lowered] {
        for (request, count) in [
            (resize("web", "+8", ""), 4),
            (resize("web", "", "+32GiB"), 4),
            (by_name("web", &["s10"], &["s02"], ResizeCause::Operator), 3),
        ] {
            let resized = after(&fleet, request.clone());
            assert_eq!(desired(&resized, "web"), workers(count), "{request:?}");
        }
    }
}

#[test]
fn shrink_during_a_schedule_takes_the_scheduled_part_first() {
    let raised = after(
        &fleet(),
        by_name("web", &["s08", "s09"], &[], ResizeCause::Schedule),
    );
    let lowered = after(
        &fleet(),
        by_name("web", &[], &["s04"], ResizeCause::Schedule),
    );

    for (fleet, cores, count) in [
        (&raised, "-8", 3),
        (&raised, "-24", 2),
        (&raised, "8", 1),
        (&lowered, "-8", 2),
    ] {
        let request = Resize {
            shrink: true,
            ..resize("web", cores, "")
        };
        assert_eq!(
            desired(&after(fleet, request), "web"),
            workers(count),
            "{cores}"
        );
    }
}

#[test]
fn size_that_moves_no_server_during_a_schedule_says_that_it_is_not_stored() {
    let raised = after(
        &fleet(),
        by_name("web", &["s08"], &[], ResizeCause::Schedule),
    );

    let plan = raised.plan(&resize("web", "32", "").into()).unwrap();
    let cautions = plan.summary.cautions.concat();
    assert!(
        cautions.contains("web still returns to 24 cores"),
        "{cautions}"
    );

    let restated = Resize {
        shrink: true,
        ..resize("web", "24", "")
    };
    assert!(raised.plan(&restated.into()).unwrap().is_empty());
}

#[test]
fn move_changes_both_pools_only_in_the_resources_that_they_name() {
    let mut fleet = fleet();
    fleet.fleet.pools.get_mut("lab").unwrap().desired.memory = None;

    let fleet = after(&fleet, Move::one(name("s02"), pool("web"), pool("lab")));

    assert_eq!(desired(&fleet, "web"), workers(2));
    assert_eq!(
        fleet.fleet.pools["lab"].desired.to_string(),
        "24 cores, any memory"
    );
}

#[test]
fn fit_does_not_name_another_resource() {
    let mut fleet = fleet();
    fleet.fleet.pools.get_mut("web").unwrap().desired.memory = None;
    let request = Resize {
        fit: Some("4x7,1GiB".parse().unwrap()),
        ..resize("web", "", "")
    };

    let desired = after(&fleet, request).fleet.pools["web"].desired;

    assert_eq!(desired.to_string(), "32 cores, any memory");
}

#[test]
fn resize_of_an_autoscaled_pool_does_not_name_another_resource() {
    let mut fleet = fleet();
    fleet.fleet.pools.get_mut("web").unwrap().desired.memory = None;
    let scaled = after(
        &fleet,
        by_name("web", &["s08"], &[], ResizeCause::Autoscale),
    );

    let fleet = after(&scaled, resize("web", "+8", ""));

    assert_eq!(
        fleet.fleet.pools["web"].desired.to_string(),
        "40 cores, any memory"
    );
}

#[test]
fn autoscaled_size_applies_until_an_operator_resizes() {
    let scaled = after(
        &fleet(),
        by_name("web", &["s08", "s09"], &[], ResizeCause::Autoscale),
    );
    assert_eq!(
        (desired(&scaled, "web"), target(&scaled, "web")),
        (workers(3), workers(5))
    );

    let back = Resize {
        shrink: true,
        ..resize("web", "24", "")
    };
    let resized = after(&scaled, back);
    assert_eq!(resized.fleet.pools["web"].installed_capacity(), workers(3));
    assert_eq!(target(&resized, "web"), workers(3));
}

#[test]
fn smaller_replacement_warns_and_keeps_the_desired_size() {
    let mut fleet = fleet();
    fleet.add(server("s20").size(4, 32));
    let request = Replace {
        with: [name("s20")].into(),
        ..Replace::new(pool("web"), name("s02"))
    };

    let cautions = fleet
        .plan(&request.clone().into())
        .unwrap()
        .summary
        .cautions;

    assert!(
        cautions.concat().contains("web is then 4 cores short"),
        "{cautions:?}"
    );
    assert_eq!(desired(&after(&fleet, request), "web"), workers(3));
}
