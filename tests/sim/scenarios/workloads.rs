//! Predicted against actual results of a drain.

use std::time::Duration;

use pooldeck_model::{Bytes, Role, RunId};
use pooldeck_planner::ops::Resize;
use pooldeck_sim::{ApiFault, cluster::PodController};
use pooldeck_state::run::Outcome;
use pooldeck_status::workloads::WorkloadTable;

use crate::support::site::TestSite;

/// Removes the only worker that can run `shop/db`. The API has `fault` while the run is open.
async fn remove_database_host(site: &TestSite, fault: Option<ApiFault>) -> RunId {
    let pool = site.pool("web").unwrap();
    let (worker, _) = pool.with_role(Role::Worker).next().unwrap();
    site.sim.cluster("web", |cluster| {
        cluster
            .nodes
            .get_mut(worker.as_str())
            .unwrap()
            .labels
            .insert("disk".to_owned(), "ssd".to_owned());
        cluster
            .add_pod("shop/db", PodController::Deployment, 100, Bytes(0))
            .node_selector = Some(("disk", "ssd"));
    });
    let request = Resize {
        remove: [worker.clone()].into(),
        ..Resize::unchanged(pool.name.clone())
    };
    let run = site.start(request.into()).await;
    site.sim.set_api_fault("web", fault);
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    site.sim.set_api_fault("web", None);
    run
}

fn result(site: &TestSite, run: RunId, workload: &str) -> String {
    let rows = WorkloadTable::compared(&site.run(run), site.sim.clock.now()).rows;
    let row = rows.iter().find(|it| it.name == workload).unwrap();
    row.result.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[tokio::test(start_paused = true)]
async fn actual_result_is_recorded_across_a_restart() {
    let site = TestSite::small();
    let first = site.captain();
    let run = remove_database_host(&site, Some(ApiFault::StaleWatch)).await;
    let ended = site.run(run).last_event_at;
    first.abort();
    let _second = site.captain();
    site.wait_until("pods settled", |it| it.runs[&run].actual_pods.clone())
        .await;
    assert_eq!(result(&site, run, "shop/db"), "1 unschedulable 1 Pending");
    for (predicted, actual) in site.run(run).workload_results() {
        assert!(
            actual.unwrap().scheduled >= predicted.rescheduled(),
            "{predicted:?}"
        );
    }
    assert_eq!(site.run(run).last_event_at, ended);
}

#[tokio::test(start_paused = true)]
async fn actual_result_is_unknown_without_a_timely_observation() {
    let site = TestSite::small();
    let first = site.captain();
    let run = remove_database_host(&site, Some(ApiFault::StaleWatch)).await;
    first.abort();
    site.idle_for(Duration::from_mins(6)).await;
    let (_second, restarted) = (site.captain(), site.sim.clock.now());
    site.wait_until("cluster observed", |it| {
        it.observed.pools["web"]
            .last_seen
            .filter(|at| *at > restarted)
    })
    .await;
    assert_eq!(
        result(&site, run, "shop/db"),
        "1 unschedulable not observed"
    );
}

#[tokio::test(start_paused = true)]
async fn result_that_matches_the_prediction_is_recorded_when_the_run_ends() {
    let site = TestSite::small().at_production_rates();
    site.captain();
    let run = remove_database_host(&site, None).await;
    // A quiet cluster sends no further update for several seconds.
    site.sim.set_api_fault("web", Some(ApiFault::StaleWatch));

    site.wait_until("pods settled", |snapshot| {
        snapshot.runs[&run].actual_pods.clone()
    })
    .await;
    let delay = site
        .sim
        .clock
        .now()
        .duration_since(site.run(run).last_event_at);
    assert!(delay.as_secs() < 3, "{delay}");
    assert_eq!(result(&site, run, "shop/db"), "1 unschedulable 1 Pending");
}
