//! Drains that stop because a replacement fails or a gate closes.

use pooldeck_model::{Bytes, RunId, ScriptVerb, ServerName};
use pooldeck_planner::ops::Resize;
use pooldeck_sim::{ScriptFault, cluster::PodController};
use pooldeck_state::{
    run::{AnswerRequest, Outcome, Reply, StepState},
    store::command::{CommandKind, CommandResult},
};

use super::{
    patching::configure,
    results::{POOL, reboot, remove_image, set_gate, site_with_replicas},
};
use crate::support::{automation::sleep_minutes, site::TestSite};

/// Returns a site whose first worker has both pods of `shop/page`.
async fn start() -> (TestSite, Vec<ServerName>) {
    let (site, workers) = site_with_replicas(2);
    site.captain();
    sleep_minutes(1).await;
    (site, workers)
}

async fn remove(site: &TestSite, servers: &[ServerName]) -> RunId {
    let request = Resize {
        remove: servers.iter().cloned().collect(),
        ..Resize::unchanged(POOL.parse().unwrap())
    };
    site.start(request.into()).await
}

/// Waits until the run needs an operator, and asserts that the pool has all its workers in service.
async fn await_stop(site: &TestSite, run: RunId, ready_pods: usize) {
    site.wait_until("the drain stops", |snapshot| {
        snapshot.runs[&run].needs_operator().then_some(())
    })
    .await;
    let now = site.sim.clock.now();
    site.sim.cluster(POOL, |cluster| {
        assert!(cluster.nodes.values().all(|node| node.cordoned().is_none()));
        assert_eq!(cluster.ready_count("shop/page", now).0, ready_pods);
    });
    assert_eq!(site.workers(POOL).len(), 3);
}

async fn answer(site: &TestSite, run: RunId, server: &ServerName, reply: Reply) {
    let typed = site.run(run).force_confirmation(server, true);
    let server = server.clone();
    site.submit(CommandKind::Decide(AnswerRequest { run, server, reply }).typed(Some(typed)))
        .await;
}

async fn force(site: &TestSite, run: RunId, server: &ServerName) {
    let keys = site.run(run).blocked_drain(server).unwrap().overrides();
    answer(site, run, server, Reply::Force(keys)).await;
}

#[tokio::test(start_paused = true)]
async fn failing_replacement_leaves_a_replica_and_every_choice_works() {
    for removes in [true, false] {
        for choice in ["resume", "force", "skip", "cancel"] {
            let (site, workers) = start().await;
            let server = &workers[0];
            remove_image(&site);
            let run = if removes {
                remove(&site, &workers[..1]).await
            } else {
                site.start(reboot(&workers[..1])).await
            };
            await_stop(&site, run, 1).await;
            let reason = site.run(run).waiting[server].to_string();
            assert!(reason.contains("cannot pull its image"), "{reason}");

            match choice {
                "resume" => {
                    site.submit(CommandKind::Resume(run)).await;
                    await_stop(&site, run, 1).await;
                    site.sim
                        .cluster(POOL, |cluster| cluster.missing_images.clear());
                    site.submit(CommandKind::Resume(run)).await;
                }
                "force" => force(&site, run, server).await,
                "skip" => answer(&site, run, server, Reply::Skip).await,
                _ => drop(site.submit(CommandKind::Cancel(run)).await),
            }

            let outcome = site.wait_for_outcome(run).await;
            assert!(
                matches!(
                    (choice, &outcome),
                    ("resume", Outcome::Succeeded)
                        | ("force", Outcome::Degraded(_))
                        | ("skip", Outcome::SucceededWithout(_))
                        | ("cancel", Outcome::Cancelled)
                ),
                "{choice}: {outcome:?}"
            );
            assert_eq!(
                site.workers(POOL).contains(server),
                !(removes && outcome.is_complete())
            );
            site.assert_consistent();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn servers_that_await_their_turn_are_uncordoned_across_a_captain_crash() {
    let (site, workers) = site_with_replicas(2);
    site.sim.inject_fault(
        &site.control_planes(POOL)[0],
        "cordon",
        ScriptVerb::Undo,
        ScriptFault::Slow(20),
        2,
    );
    let captain = site.captain();
    sleep_minutes(1).await;
    remove_image(&site);
    let run = remove(&site, &workers[..2]).await;
    site.wait_until("the uncordon starts", |snapshot| {
        let mut steps = snapshot.runs[&run].steps.iter();
        steps
            .any(|step| step.state == StepState::Undoing)
            .then_some(())
    })
    .await;
    captain.abort();
    site.captain();
    await_stop(&site, run, 1).await;

    site.sim
        .cluster(POOL, |cluster| cluster.missing_images.clear());
    sleep_minutes(1).await;
    site.submit(CommandKind::Resume(run)).await;
    site.expect_success(run).await;
    assert_eq!(site.workers(POOL), workers[2..]);
}

#[tokio::test(start_paused = true)]
async fn nodes_that_are_drained_together_keep_one_replica() {
    let (site, workers) = start().await;
    configure(&site, |settings| settings.workload_gate = Some(false)).await;
    site.sim.cluster(POOL, |cluster| {
        let pod = cluster
            .pods
            .iter_mut()
            .find(|pod| pod.workload == "shop/page");
        pod.unwrap().node = Some(workers[1].to_string());
    });
    remove_image(&site);
    let run = remove(&site, &workers[..2]).await;
    await_stop(&site, run, 1).await;
}

#[tokio::test(start_paused = true)]
async fn gate_that_the_drain_closes_keeps_the_server_until_it_is_forced() {
    let (site, workers) = start().await;
    set_gate(&site, "cm/storage --for jsonpath={.data.health}=ok").await;
    configure(&site, |settings| {
        settings.gate_timeout = Some("2m".parse().unwrap());
    })
    .await;
    let run = remove(&site, &workers[..1]).await;
    site.wait_until("the cordon", |snapshot| {
        (!snapshot.runs[&run].cordoned().is_empty()).then_some(())
    })
    .await;
    let now = site.sim.clock.now();
    site.sim.cluster(POOL, |cluster| {
        cluster.closed_gates.insert("storage".to_owned(), now)
    });
    await_stop(&site, run, 2).await;

    force(&site, run, &workers[0]).await;
    let outcome = site.wait_for_outcome(run).await;
    assert!(
        matches!(&outcome, Outcome::Degraded(error) if error.cause.as_deref() == Some("cm/storage (degraded, not ok)")),
        "{outcome:?}"
    );
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn continued_drain_waits_for_a_pod_that_started_meanwhile() {
    let (site, workers) = start().await;
    configure(&site, |settings| {
        settings.wait_for = Some(vec!["app=train".to_owned()]);
    })
    .await;
    remove_image(&site);
    let run = remove(&site, &workers[..1]).await;
    await_stop(&site, run, 1).await;

    site.sim.cluster(POOL, |cluster| {
        let pod = cluster.add_pod("ml/train", PodController::Deployment, 100, Bytes(0));
        pod.node = Some(workers[0].to_string());
    });
    force(&site, run, &workers[0]).await;
    sleep_minutes(2).await;

    site.sim.cluster(POOL, |cluster| {
        let pod = cluster.pods.iter().find(|pod| pod.workload == "ml/train");
        assert_eq!(pod.unwrap().node, Some(workers[0].to_string()));
    });
}

#[tokio::test(start_paused = true)]
async fn continuing_needs_the_name_if_the_server_has_gained_replicas() {
    let (site, workers) = start().await;
    remove_image(&site);
    let run = remove(&site, &workers[..1]).await;
    await_stop(&site, run, 1).await;

    let server = workers[0].clone();
    site.sim
        .machine(&server, |host| host.faults.longhorn_replicas = true);

    let answer = AnswerRequest {
        run,
        server,
        reply: Reply::Wait,
    };
    let result = site.submit(CommandKind::Decide(answer)).await;
    assert!(matches!(result, CommandResult::Rejected(_)), "{result:?}");
}

#[tokio::test(start_paused = true)]
async fn record_of_a_stopped_drain_stays_until_the_run_is_cancelled() {
    let (site, workers) = start().await;
    let records = || {
        site.sim.cluster(POOL, |cluster| {
            let names = cluster.config_maps.keys();
            names
                .filter(|name| name.starts_with("pooldeck-drain-"))
                .count()
        })
    };
    remove_image(&site);
    let run = remove(&site, &workers[..1]).await;
    await_stop(&site, run, 1).await;
    // This is longer than the timeout of the undo.
    sleep_minutes(10).await;
    assert_eq!(records(), Some(1));

    site.submit(CommandKind::Cancel(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    assert_eq!(records(), Some(0));
    site.assert_consistent();
}
