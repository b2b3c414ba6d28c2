//! Drains blocked by a `PodDisruptionBudget`, and operator answers to waiting runs.

use std::time::Duration;

use pooldeck::{
    fleet::{Bytes, Role, RunId, ServerName, ScriptVerb},
    plan::{Action, IfBlocked, Request},
    run::{Outcome, Run, StepState},
    sim::{
        cluster::{SimCluster, PodController, SimPod},
        fault::ScriptFault,
    },
    store::record::CommandKind,
};

use crate::{
    crash::remove_worker,
    site::{TestSite, describe_run},
    strikes::{clear_stop, set_stop},
};

#[tokio::test(start_paused = true)]
async fn blocked_drain_reverts_removal_without_forcing() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    site.rack
        .deploy("web", "db/hold", 12, Some(12), (10, Bytes(1 << 20)));
    let run = site.start(remove_worker(&site, "web")).await;
    let outcome = site.wait_for_outcome(run).await;
    assert!(
        matches!(outcome, Outcome::SucceededWithout(_)),
        "{outcome:?}: {}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    let (cordoned, protected) = site
        .rack
        .cluster("web", |cluster| {
            let cordoned = cluster
                .nodes
                .values()
                .filter(|node| node.cordoned.is_some())
                .count();
            (
                cordoned,
                cluster
                    .pods
                    .iter()
                    .filter(|pod| pod.workload == "db/hold")
                    .count(),
            )
        })
        .unwrap();
    assert_eq!((cordoned, protected), (0, 12));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn drain_evicts_only_unmanaged_pods_listed_in_preview() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    for late in [true, false] {
        let Request::Resize(params) = remove_worker(&site, "web") else {
            unreachable!()
        };
        let server = params.remove.first().unwrap().to_string();
        let add_unmanaged_pod = |name: &str| {
            let put = |cluster: &mut SimCluster| {
                cluster.add_pod(name, PodController::None, 0, Bytes(0)).node = Some(server.clone());
            };
            site.rack.cluster("web", put).unwrap();
        };
        add_unmanaged_pod("debug/read");
        tokio::time::sleep(Duration::from_secs(5)).await;
        // This pod appears after the preview, so its loss was not confirmed.
        let add_late_pod = async {
            let is_schedulable = |cluster: &mut SimCluster| cluster.nodes[&server].cordoned.is_none();
            while late && site.rack.cluster("web", is_schedulable).unwrap() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            if late {
                add_unmanaged_pod("debug/late");
            }
        };
        let (run, ()) = tokio::join!(site.start(Request::Resize(params)), add_late_pod);
        let outcome = site.wait_for_outcome(run).await;
        let stays = matches!(outcome, Outcome::SucceededWithout(_));
        assert_eq!(stays, late, "{outcome:?}: {}", describe_run(&site.run(run)));
        let left = |cluster: &mut SimCluster| {
            let of = |set| cluster.pods.iter().filter(|pod| pod.workload == set).count();
            // The first run evicts nothing. The second preview lists both pods, so both are
            // evicted.
            [of("debug/read"), of("debug/late")]
        };
        let wanted = if late { [1, 1] } else { [0, 0] };
        assert_eq!(site.rack.cluster("web", left).unwrap(), wanted);
        site.assert_consistent();
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cordon_undo_is_verified() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let control_plane = site.pool("web").unwrap();
    let control_plane = control_plane
        .with_role(Role::ControlPlane)
        .next()
        .unwrap()
        .0
        .clone();
    site.rack
        .inject_fault(&control_plane, "cordon", ScriptVerb::Undo, ScriptFault::FalseSuccess, 1);
    let (run, server) = start_blocked_drain(&site, IfBlocked::Back).await;
    let outcome = site.wait_for_outcome(run).await;
    let cordoned = |cluster: &mut SimCluster| cluster.nodes[server.as_str()].cordoned.is_some();
    let cordoned = site.rack.cluster("web", cordoned).unwrap();
    let reported = matches!(&outcome, Outcome::Stuck(reason) if reason.contains("cordon"));
    assert_eq!(cordoned, reported, "{outcome:?}: {}", describe_run(&site.run(run)));
    captain.abort();
}

/// Starts removing a worker whose pods a PDB protects.
pub async fn start_blocked_drain(site: &TestSite, policy: IfBlocked) -> (RunId, ServerName) {
    site.rack
        .deploy("web", "db/hold", 12, Some(12), (10, Bytes(1 << 20)));
    let Request::Resize(mut params) = remove_worker(site, "web") else {
        unreachable!()
    };
    params.if_blocked = policy;
    let server = params.remove.first().unwrap().clone();
    (site.start(Request::Resize(params)).await, server)
}

#[tokio::test(start_paused = true)]
async fn blocked_drain_waits_for_operator_to_resume() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Wait).await;
    let reason = site.wait_until_awaiting_operator(run, &server).await;
    assert!(reason.contains("`pooldeck run resume"), "{reason}");
    // A successful probe must not resume the drain.
    tokio::time::sleep(Duration::from_mins(30)).await;
    assert!(site.run(run).waiting.contains_key(&server));
    site.rack
        .cluster("web", |cluster| cluster.budgets.remove("db/hold"));
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&site.run(run)));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cancel_reverts_drain_awaiting_operator() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Wait).await;
    site.wait_until_awaiting_operator(run, &server).await;
    site.submit(CommandKind::Cancel(run)).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    assert!(site.pool("web").unwrap().members.contains_key(&server));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cancel_reverts_blocked_drain_promptly() {
    // The blocking PDB is reported some time after the drain starts; cancel before and after that.
    for known in [true, false] {
        cancel_during_drain(known).await;
    }
}

async fn cancel_during_drain(known: bool) {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Back).await;
    let drains = |run: &Run| {
        let mut steps = run.progress();
        steps.any(|(step, it)| step.action == Action::Drain && it.state == StepState::Running)
    };
    while !drains(&site.run(run)) || known && site.run(run).blocked_drain(&server).is_none() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    site.submit(CommandKind::Cancel(run)).await;
    let cancelled_at = site.rack.clock.now();
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    // The current attempt ends 20 seconds after its last progress.
    let elapsed = site.rack.clock.now().duration_since(cancelled_at);
    assert!(elapsed.as_secs() < 40, "{elapsed}: {}", describe_run(&site.run(run)));
    assert!(site.pool("web").unwrap().members.contains_key(&server));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn blocked_drain_proposes_another_server() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Another).await;
    // Leave protected pods only on this server.
    site.rack.cluster("web", |cluster| {
        let here = |pod: &SimPod| pod.node.as_deref() == Some(server.as_str());
        cluster.pods.retain(|pod| pod.workload != "db/hold" || here(pod));
        let left = cluster.pods.iter().filter(|pod| pod.workload == "db/hold");
        cluster.budgets.insert("db/hold".to_owned(), left.count());
    });
    let outcome = site.wait_for_outcome(run).await;
    assert!(
        matches!(outcome, Outcome::SucceededWithout(_)),
        "{outcome:?}"
    );
    let message = site.run(run).proposed.unwrap();
    let other = site.pool("web").unwrap();
    let other = other
        .members
        .keys()
        .find(|name| message.starts_with(&format!("{name} would do instead of {server}")));
    let command = format!(
        "hint: `pooldeck pool resize web --remove {} --if-blocked another`",
        other.unwrap_or_else(|| panic!("{message}"))
    );
    assert!(message.ends_with(&command), "{message}");
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn no_alternative_is_proposed_when_all_are_blocked() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Another).await;
    site.wait_for_outcome(run).await;
    let message = site.run(run).proposed.unwrap();
    let reason = format!("no other server would do instead of {server}: db/hold-");
    assert!(message.starts_with(&reason), "{message}");
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn emergency_stop_does_not_count_toward_drain_timeout() {
    let site = TestSite::new(18, 3);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Back).await;
    tokio::time::sleep(Duration::from_mins(2)).await;
    set_stop(&site);
    tokio::time::sleep(Duration::from_mins(20)).await;
    clear_stop(&site);
    tokio::time::sleep(Duration::from_mins(5)).await;
    assert!(site.run(run).is_open(), "{}", describe_run(&site.run(run)));
    site.rack
        .cluster("web", |cluster| cluster.budgets.remove("db/hold"));
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert!(!site.pool("web").unwrap().members.contains_key(&server));
    captain.abort();
}
