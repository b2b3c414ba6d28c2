//! What each kind of resize writes to a pool's desired size. Every worker has 8 cores and 32 GiB installed.

use jiff::SignedDuration;
use pooldeck_model::{
    Bytes, Capacity,
    pool::target::{ResizeCause, Target},
};
use pooldeck_planner::{
    ops::{Move, Replace, Request, Resize},
    plan::lint::lint,
};

use super::fixtures::{TestFleet, fleet_of, name, now, pool, resize, server};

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

fn with_loan() -> TestFleet {
    let loan = Move {
        until: Some(now() + SignedDuration::from_hours(1)),
        ..Move::one(name("s02"), pool("web"), pool("lab"))
    };
    after(&fleet(), loan)
}

fn desired(fleet: &TestFleet, pool: &str) -> Capacity {
    fleet.fleet.pools[pool].desired
}

fn target(fleet: &TestFleet, pool: &str) -> Capacity {
    Target::of(&fleet.fleet, &fleet.fleet.pools[pool], now()).size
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
            (by_name("web", &["s10"], &[], ResizeCause::Operator), 4),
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
        (&raised, "32", 3),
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
fn repeating_the_desired_size_during_a_loan_changes_nothing() {
    for (pool, cores) in [("web", "24"), ("lab", "16")] {
        let request = Resize {
            shrink: true,
            ..resize(pool, cores, "")
        };
        assert!(
            with_loan().plan(&request.into()).unwrap().is_empty(),
            "{pool}"
        );
    }
}

#[test]
fn resize_during_a_loan_does_not_keep_the_loan() {
    let fleet = with_loan();
    assert_eq!(
        (desired(&fleet, "web"), target(&fleet, "web")),
        (workers(3), workers(2))
    );
    assert_eq!(
        (desired(&fleet, "lab"), target(&fleet, "lab")),
        (workers(2), workers(3))
    );

    for (request, count) in [
        (resize("web", "+8", ""), 4),
        (resize("web", "-8", ""), 2),
        (resize("lab", "+8", ""), 3),
        (resize("lab", "32", ""), 3),
        (resize("lab", "-8", ""), 1),
        (by_name("lab", &[], &["s02"], ResizeCause::Operator), 2),
        (by_name("lab", &["s10"], &["s02"], ResizeCause::Operator), 2),
    ] {
        let resized = after(&fleet, request.clone());
        assert_eq!(
            desired(&resized, request.pool.as_str()),
            workers(count),
            "{request:?}"
        );
    }
}

#[test]
fn request_for_the_temporary_size_says_that_it_stays_temporary() {
    let plan = with_loan().plan(&resize("lab", "24", "").into()).unwrap();
    let cautions = plan.summary.cautions.concat();
    assert!(
        cautions.contains("lab still returns to 16 cores"),
        "{cautions}"
    );
}

#[test]
fn borrower_keeps_a_worker_of_its_own() {
    let error = with_loan()
        .plan(&resize("lab", "-16", "").into())
        .unwrap_err();
    assert!(
        error.to_string().contains("only borrowed workers"),
        "{error}"
    );
}

#[test]
fn move_counts_only_the_workers_that_change_their_owner() {
    let mut request = Move::one(name("s02"), pool("lab"), pool("web"));
    request.servers.insert(name("s06"), pool("lab"));

    let fleet = after(&with_loan(), request);

    assert_eq!(
        (desired(&fleet, "web"), desired(&fleet, "lab")),
        (workers(4), workers(1))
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
