//! What a shutdown does to pods: grace periods, killed containers, and pods that do not start again.

use pooldeck_model::{Bytes, Diagnostic, RunId, cluster::termination::Termination};
use pooldeck_planner::plan::pods::WorkloadResult;
use pooldeck_sim::cluster::PodController;
use pooldeck_state::run::Outcome;
use pooldeck_status::workloads::WorkloadTable;

use crate::support::site::{TestSite, describe_run};

/// Adds a bare pod to a worker of `web`, and returns its name. It exits `exit_seconds` after its stop signal.
fn add_pod(
    site: &TestSite,
    workload: &str,
    worker: usize,
    termination: Termination,
    exit_seconds: u32,
) -> String {
    let node = site.workers("web")[worker].to_string();
    let name = site.sim.cluster("web", |cluster| {
        cluster
            .terminations
            .insert(workload.to_owned(), termination);
        cluster
            .exit_seconds
            .insert(workload.to_owned(), exit_seconds);
        let pod = cluster.add_pod(workload, PodController::None, 0, Bytes(0));
        pod.node = Some(node);
        pod.name.clone()
    });
    name.unwrap()
}

const fn grace(grace_seconds: u32) -> Termination {
    Termination {
        grace_seconds,
        never_restarts: false,
        has_files_in_memory: false,
    }
}

async fn shut_down(site: &TestSite, options: &[(&str, &str)]) -> RunId {
    let arguments = [&[("pool", "web")], options].concat();
    site.start(site.request("pool shutdown", &arguments)).await
}

async fn expect_degraded(site: &TestSite, run: RunId) -> Diagnostic {
    match site.wait_for_outcome(run).await {
        Outcome::Degraded(error) => error,
        _ => panic!("{}", describe_run(&site.run(run))),
    }
}

/// Returns the workloads that the run's preview lists, each with its worst result.
fn predicted(site: &TestSite, run: RunId) -> Vec<(String, WorkloadResult)> {
    let run = site.run(run);
    let workloads = run.plan().summary.pods.listed_workloads();
    workloads
        .map(|impact| (impact.workload.to_string(), impact.result()))
        .collect()
}

#[tokio::test(start_paused = true)]
async fn pods_get_their_whole_grace_period_without_a_deadline() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    let database = add_pod(&site, "db/pg", 0, grace(900), 850);
    add_pod(&site, "rook-ceph/osd", 1, grace(700), 650);
    site.captain();

    let run = shut_down(&site, &[]).await;
    assert_eq!(predicted(&site, run), []);
    let cautions = site.run(run).plan().summary.cautions.join("\n");
    assert!(
        cautions.contains(&format!("up to 15m for {database}")),
        "{cautions}"
    );
    site.expect_success(run).await;
}

#[tokio::test(start_paused = true)]
async fn killed_containers_of_every_server_and_stage_degrade_the_run() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    let pods = [("db/pg", 0), ("db/redis", 1), ("rook-ceph/osd", 1)]
        .map(|(workload, worker)| add_pod(&site, workload, worker, grace(20), u32::MAX));
    site.captain();

    let error = expect_degraded(&site, shut_down(&site, &[]).await).await;
    let cause = error.cause.unwrap();
    let named: Vec<_> = cause
        .lines()
        .filter_map(|line| line.split(':').next())
        .collect();
    assert_eq!(named, pods);
    assert_eq!(site.sim.powered_off().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn preview_names_the_pods_whose_grace_period_exceeds_the_deadline() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    let slow = add_pod(&site, "db/pg", 0, grace(900), 850);
    add_pod(&site, "db/redis", 1, grace(120), 100);
    site.captain();

    let run = shut_down(&site, &[("deadline", "20m")]).await;
    assert_eq!(
        predicted(&site, run),
        [(slow.clone(), WorkloadResult::MayBeKilled)]
    );
    let error = expect_degraded(&site, run).await;
    assert_eq!(
        error.cause.unwrap(),
        format!("{slow}: container pg was killed")
    );
}

#[tokio::test(start_paused = true)]
async fn storage_gets_the_default_grace_period_with_the_options_for_a_ups() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    add_pod(&site, "rook-ceph/osd", 0, grace(30), 28);
    site.captain();

    let run = shut_down(&site, &[("deadline", "5m"), ("no_backup", "")]).await;

    // Only the control plane, which is powered off last, has less time.
    let proxy = "kube-system/kube-proxy".to_owned();
    assert_eq!(
        predicted(&site, run),
        [(proxy, WorkloadResult::MayBeKilled)]
    );
    let plan = site.run(run).plan().clone();
    let impact = plan.summary.pods.listed_workloads().next().unwrap();
    assert_eq!(impact.pods_with(WorkloadResult::MayBeKilled), 1);
    site.expect_success(run).await;
}

#[tokio::test(start_paused = true)]
async fn preview_and_start_name_a_pod_that_does_not_return() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    let never = Termination {
        never_restarts: true,
        ..Termination::default()
    };
    let lost = add_pod(&site, "ml/train", 0, never, 0);
    add_pod(&site, "ml/notebook", 1, Termination::default(), 0);
    site.captain();

    let run = shut_down(&site, &[]).await;
    let table = WorkloadTable::predicted(site.run(run).plan());
    let rows: Vec<_> = table
        .rows
        .iter()
        .map(|row| (row.mark, &*row.name, &*row.result))
        .collect();
    assert_eq!(
        rows,
        [("✕", &*lost, "Cannot start: it has `restartPolicy: Never`")]
    );
    site.expect_success(run).await;

    let start = site
        .start(site.request("pool start", &[("pool", "web")]))
        .await;
    let error = expect_degraded(&site, start).await;
    assert_eq!(
        error.message,
        format!("{} did not recover", lost.replace('/', "/Pod/"))
    );
}

#[tokio::test(start_paused = true)]
async fn preview_names_every_workload_that_keeps_files_in_memory() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    let in_memory = Termination {
        has_files_in_memory: true,
        ..Termination::default()
    };
    let names: Vec<_> = (1..=5)
        .map(|number| add_pod(&site, &format!("shop/cache{number}"), 0, in_memory, 0))
        .collect();
    site.captain();

    let request = site.request("pool shutdown", &[("pool", "web")]);
    let cautions = site.plan(&request).await.unwrap().summary.cautions;
    let caution = cautions.iter().find(|text| text.contains("medium: Memory"));
    for name in names {
        assert!(caution.unwrap().contains(&name), "{name}: {cautions:?}");
    }
}
