//! Predictions for the pods on servers that have yet to join.

use std::sync::Arc;

use pooldeck_fixtures::planning::{TestFleet, deployment, fleet_of, name, now, resources, server};
use pooldeck_model::{
    Bytes, Capacity,
    cluster::scheduling::{PendingPods, Unmodelled},
};
use pooldeck_planner::plan::{
    PlanContext,
    pods::{PodImpact, scale_up},
};

fn web() -> TestFleet {
    let tainted = server("s04").taint("team=a:NoSchedule");
    fleet_of([server("s01"), server("s02"), server("s03"), tainted]).pool("web", "s01", &["s02"])
}

fn context(fixture: &TestFleet) -> PlanContext<'_> {
    PlanContext {
        fleet: &fixture.fleet,
        observed: &fixture.observed,
        now: now(),
        site: &fixture.site,
        simulates_drains: true,
    }
}

#[test]
fn tainted_node_is_not_charged_for_daemon_sets_that_it_rejects() {
    let mut fixture = web();
    fixture.observed.pools.get_mut("web").unwrap().daemon_sets = vec![0];

    let requested = ["s03", "s04"].map(|spare| {
        let joining = [(&name(spare), Capacity::new(8, Bytes::gib(32)))];
        let impact = PodImpact::of(
            &context(&fixture),
            &fixture.fleet.pools["web"],
            &[],
            &[],
            &joining,
        );
        impact.rescheduling.unwrap().after.requested.millicores
    });
    assert_eq!(requested, [3000, 2500]);
}

#[test]
fn scale_up_names_the_reason_why_a_spare_does_not_join() {
    for (unmodelled, cores, gpus, reason) in [
        (None, 32, 2, "the pod requests no GPU"),
        (Some(Unmodelled::UnboundVolume), 8, 0, "insufficient CPU"),
    ] {
        let mut fixture = web();
        let cluster = fixture.observed.pools.get_mut("web").unwrap();
        let mut pod = deployment("shop/large", resources(20_000, 1));
        pod.unmodelled = unmodelled;
        Arc::make_mut(&mut cluster.templates).push(pod);
        cluster.pending_pods.insert(
            1,
            PendingPods {
                count: 1,
                unschedulable: 1,
                ..PendingPods::default()
            },
        );

        let spares = [(
            &name("s03"),
            Capacity::new(cores, Bytes::gib(32)).with_gpus(gpus),
        )];
        let found = scale_up(
            &context(&fixture),
            &fixture.fleet.pools["web"],
            &spares,
            1,
            Capacity::UNLIMITED,
        );
        assert_eq!((found.helpable, found.misfits), (0, 1));
        assert!(found.reason.as_ref().unwrap().contains(reason), "{found:?}");
    }
}
