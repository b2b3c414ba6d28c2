//! Blocked drains, and operator answers to waiting runs.

use std::time::Duration;

use pooldeck_cluster::api::{Refusal, RefusedBy};
use pooldeck_fixtures::sampling::sample;
use pooldeck_model::{
    Bytes, ConnectErrorKind, Role, RunId, ScriptVerb, ServerName, cluster::termination::Termination,
};
use pooldeck_planner::{
    ops::Request,
    plan::{Action, IfBlocked},
};
use pooldeck_sim::{
    cluster::{Obstacles, PodController, SimCluster, SimPod},
    fault::ScriptFault,
};
use pooldeck_state::{
    run::{AnswerRequest, Outcome, Reply, Run, StepState},
    store::command::{CommandKind, CommandResult},
};

use crate::{
    crash::{remove_worker, scenario::Scenario},
    seeds::faults::{clear_stop, set_stop},
    support::site::{TestSite, describe_run, joining_server, reboot, resize},
};

#[tokio::test(start_paused = true)]
async fn blocked_drain_reverts_removal_without_forcing() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    site.sim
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
        .sim
        .cluster("web", |cluster| {
            let cordoned = cluster
                .nodes
                .values()
                .filter(|node| node.unschedulable)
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
    let site = TestSite::with_pools(&["web"], 0);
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
            site.sim.cluster("web", put).unwrap();
        };
        add_unmanaged_pod("debug/read");
        tokio::time::sleep(Duration::from_secs(5)).await;
        // This pod appears after the preview, so its loss was not confirmed.
        let add_late_pod = async {
            let is_schedulable =
                |cluster: &mut SimCluster| cluster.nodes[&server].cordoned().is_none();
            while late && site.sim.cluster("web", is_schedulable).unwrap() {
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
            let of = |set| {
                cluster
                    .pods
                    .iter()
                    .filter(|pod| pod.workload == set)
                    .count()
            };
            // The first run evicts nothing. The second preview lists both pods, so both are
            // evicted.
            [of("debug/read"), of("debug/late")]
        };
        let wanted = if late { [1, 1] } else { [0, 0] };
        assert_eq!(site.sim.cluster("web", left).unwrap(), wanted);
        site.assert_consistent();
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cordon_undo_is_verified() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let control_plane = site.pool("web").unwrap();
    let control_plane = control_plane
        .with_role(Role::ControlPlane)
        .next()
        .unwrap()
        .0
        .clone();
    site.sim.inject_fault(
        &control_plane,
        "cordon",
        ScriptVerb::Undo,
        ScriptFault::FalseSuccess,
        1,
    );
    let (run, server) = start_blocked_drain(&site, IfBlocked::Revert).await;
    let outcome = site.wait_for_outcome(run).await;
    let cordoned = |cluster: &mut SimCluster| cluster.nodes[server.as_str()].unschedulable;
    let cordoned = site.sim.cluster("web", cordoned).unwrap();
    let reported =
        matches!(&outcome, Outcome::Stuck(reason) if reason.to_string().contains("cordon"));
    assert_eq!(
        cordoned,
        reported,
        "{outcome:?}: {}",
        describe_run(&site.run(run))
    );
    captain.abort();
}

/// Starts removing a worker whose pods a PDB protects.
pub async fn start_blocked_drain(site: &TestSite, policy: IfBlocked) -> (RunId, ServerName) {
    site.sim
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
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Wait).await;
    let reason = site.wait_until_awaiting_operator(run, &server).await;
    assert!(reason.contains("`pooldeck run resume"), "{reason}");
    // A successful probe must not resume the drain.
    site.idle_for(Duration::from_mins(30)).await;
    assert!(site.run(run).waiting.contains_key(&server));
    site.sim
        .cluster("web", |cluster| cluster.budgets.remove("db/hold"));
    site.submit(CommandKind::Resume(run)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cancel_reverts_drain_awaiting_operator() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Wait).await;
    site.wait_until_awaiting_operator(run, &server).await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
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
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Revert).await;
    let drains = |run: &Run| {
        let mut steps = run.progress();
        steps.any(|(step, it)| step.action == Action::Drain && it.state == StepState::Running)
    };
    while !drains(&site.run(run)) || known && site.run(run).blocked_drain(&server).is_none() {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    let cancelled_at = site.sim.clock.now();
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);

    let elapsed = site.sim.clock.now().duration_since(cancelled_at);
    assert!(
        elapsed.as_secs() < 3,
        "{elapsed}: {}",
        describe_run(&site.run(run))
    );
    assert!(site.pool("web").unwrap().members.contains_key(&server));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn blocked_drain_proposes_another_server() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Suggest).await;
    // Leave protected pods only on this server.
    site.sim.cluster("web", |cluster| {
        let here = |pod: &SimPod| pod.node.as_deref() == Some(server.as_str());
        cluster
            .pods
            .retain(|pod| pod.workload != "db/hold" || here(pod));
        let left = cluster.pods.iter().filter(|pod| pod.workload == "db/hold");
        cluster.budgets.insert("db/hold".to_owned(), left.count());
    });
    let outcome = site.wait_for_outcome(run).await;
    assert!(
        matches!(outcome, Outcome::SucceededWithout(_)),
        "{outcome:?}"
    );
    let message = site.run(run).proposed.unwrap().to_string();
    let other = site.pool("web").unwrap();
    let other = other
        .members
        .keys()
        .find(|name| message.starts_with(&format!("{name} can be removed instead of {server}")));
    let command = format!(
        "hint: run `pooldeck pool resize web --remove {} --if-blocked suggest`",
        other.unwrap_or_else(|| panic!("{message}"))
    );
    assert!(message.ends_with(&command), "{message}");
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn no_alternative_is_proposed_when_all_are_blocked() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Suggest).await;
    site.wait_for_outcome(run).await;
    let message = site.run(run).proposed.unwrap().to_string();
    let reason = format!("no other server can be removed instead of {server}\ncause: db/hold-");
    assert!(message.starts_with(&reason), "{message}");
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn emergency_stop_does_not_count_toward_drain_timeout() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = start_blocked_drain(&site, IfBlocked::Revert).await;
    site.idle_for(Duration::from_mins(2)).await;
    set_stop(&site);
    site.idle_for(Duration::from_mins(20)).await;
    clear_stop(&site);
    site.idle_for(Duration::from_mins(5)).await;
    assert!(site.run(run).is_open(), "{}", describe_run(&site.run(run)));
    site.sim
        .cluster("web", |cluster| cluster.budgets.remove("db/hold"));
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert!(!site.pool("web").unwrap().members.contains_key(&server));
    captain.abort();
}

/// Starts removing a worker of `web` and waits until the PDBs of `sets` block its drain.
async fn drain_until_blocked(site: &TestSite, sets: &[&str]) -> (RunId, ServerName) {
    for set in sets {
        site.sim
            .deploy("web", set, 12, Some(12), (10, Bytes(1 << 20)));
    }
    let request = remove_worker(site, "web");
    let Request::Resize(params) = &request else {
        unreachable!()
    };
    let server = params.remove.first().unwrap().clone();
    let run = site.start(request).await;
    site.wait_until("blocked", |snapshot| {
        snapshot.runs[&run].blocked_drain(&server).map(|_| ())
    })
    .await;
    (run, server)
}

fn answer_command(
    run: RunId,
    server: &ServerName,
    reply: Reply,
    typed: Option<&str>,
) -> pooldeck_state::store::command::Submission {
    CommandKind::Decide(AnswerRequest {
        run,
        server: server.clone(),
        reply,
    })
    .typed(typed.map(str::to_owned))
}

fn force(
    run: RunId,
    server: &ServerName,
    typed: Option<&str>,
) -> pooldeck_state::store::command::Submission {
    answer_command(
        run,
        server,
        Reply::Force(["pdb:db/hold".to_owned()].into()),
        typed,
    )
}

async fn expect_rejection(
    site: &TestSite,
    command: impl Into<pooldeck_state::store::command::Submission>,
) -> String {
    match site.submit(command).await {
        CommandResult::Rejected(reason) => reason.to_string(),
        other => panic!("{other:?}"),
    }
}

fn pods_on(site: &TestSite, server: &ServerName, set: &str) -> usize {
    let on = |pod: &&pooldeck_sim::cluster::SimPod| {
        pod.workload == set && pod.node.as_deref() == Some(server.as_str())
    };
    site.sim
        .cluster("web", |cluster| cluster.pods.iter().filter(on).count())
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn blocked_drain_reports_pod_pdb_and_deadline() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = drain_until_blocked(&site, &["db/hold"]).await;
    let run = site.run(run);
    let blocked = run.blocked_drain(&server).unwrap();
    assert_eq!(blocked.on_timeout, IfBlocked::Revert);
    let pod = &blocked.pods[0];
    assert!(pod.pod.starts_with("db/hold-"), "{pod:?}");
    assert_eq!(pod.owner, "Deployment hold");
    assert_eq!(
        pod.cause.to_string(),
        "PDB db/hold allows no disruption (12 of 12 ready)"
    );
    let started = run.progress_of(blocked.step).unwrap().started_at.unwrap();
    let timeout = blocked.until.unwrap().duration_since(started);
    assert_eq!(timeout.as_secs(), 900);
    assert!(started < blocked.since && blocked.since < blocked.until.unwrap());
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn wait_answer_restarts_timeout_then_awaits_operator() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = drain_until_blocked(&site, &["db/hold"]).await;
    let first = site.run(run).blocked_drain(&server).unwrap().until.unwrap();
    site.idle_for(Duration::from_mins(10)).await;
    site.submit(answer_command(run, &server, Reply::Wait, None))
        .await;
    captain.abort();
    let captain = site.captain();
    let later = site.run(run).blocked_drain(&server).unwrap().until.unwrap();
    assert!(later.duration_since(first).as_mins() >= 9, "{later}");
    site.wait_until_awaiting_operator(run, &server).await;
    let now = site.sim.clock.now();
    assert!(first < now && site.run(run).is_open());
    // A second answer retries the drain, which succeeds once the PDB is gone.
    site.submit(answer_command(run, &server, Reply::Wait, None))
        .await;
    site.sim
        .cluster("web", |cluster| cluster.budgets.remove("db/hold"));
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn skip_answer_uncordons_and_keeps_server() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = drain_until_blocked(&site, &["db/hold"]).await;
    site.submit(answer_command(run, &server, Reply::Skip, None))
        .await;
    captain.abort();
    let captain = site.captain();
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::SucceededWithout(vec![server.clone()]));
    assert!(
        site.run(run).reverted[&server]
            .to_string()
            .contains("ops1@jump1")
    );
    assert!(site.pool("web").unwrap().members.contains_key(&server));
    let cordoned = site.sim.cluster("web", |cluster| {
        cluster.nodes[server.as_str()].unschedulable
    });
    assert_eq!(cordoned, Some(false));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn another_answer_proposes_alternative_server() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = drain_until_blocked(&site, &["db/hold"]).await;
    site.submit(answer_command(run, &server, Reply::Suggest, None))
        .await;
    captain.abort();
    let captain = site.captain();
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::SucceededWithout(vec![server.clone()]));
    let proposed = site.run(run).proposed.unwrap().to_string();
    assert!(
        proposed.contains(&format!("can be removed instead of {server}")),
        "{proposed}"
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn force_requires_typed_names_and_survives_restart() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = drain_until_blocked(&site, &["db/hold"]).await;

    let wanted = &format!("web {server}");
    for typed in [None, Some("web"), Some(server.as_str())] {
        let reason = expect_rejection(&site, force(run, &server, typed)).await;
        assert!(
            reason.contains(&format!("confirm it with `{wanted}`")),
            "{reason}"
        );
    }
    assert!(pods_on(&site, &server, "db/hold") > 0);
    site.submit(force(run, &server, Some(wanted))).await;
    // The current attempt started before the override, so nothing is evicted yet.
    assert!(pods_on(&site, &server, "db/hold") > 0);
    captain.abort();
    let captain = site.captain();
    assert_eq!(
        site.wait_for_outcome(run).await,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    let answers = site.run(run).answers;
    assert_eq!(answers.len(), 1);
    assert_eq!(answers[0].by, "ops1@jump1");
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn force_overrides_only_the_named_pdb() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = drain_until_blocked(&site, &["db/hold", "db/firm"]).await;
    let reason = answer_command(
        run,
        &server,
        Reply::Force(["pdb:db/none".to_owned()].into()),
        Some("db/none"),
    );
    let reason = expect_rejection(&site, reason).await;
    assert!(reason.contains("blocks no pod on"), "{reason}");

    let wanted = &format!("web {server}");
    let firm = pods_on(&site, &server, "db/firm");
    site.submit(force(run, &server, Some(wanted))).await;
    site.wait_until("blocked only by the other PDB", |snapshot| {
        let blocked = snapshot.runs[&run].blocked_drain(&server)?;
        let only = blocked.describe() == format!("{server} drain blocked by PDB db/firm");
        (only && pods_on(&site, &server, "db/hold") == 0).then_some(())
    })
    .await;
    assert_eq!(pods_on(&site, &server, "db/firm"), firm);
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::SucceededWithout(vec![server.clone()]));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn answer_just_before_deadline_takes_effect() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = drain_until_blocked(&site, &["db/hold"]).await;
    let until = site.run(run).blocked_drain(&server).unwrap().until.unwrap();
    let left = until.duration_since(site.sim.clock.now());
    let left = Duration::try_from(left).unwrap();
    site.idle_for(left.saturating_sub(Duration::from_secs(3)))
        .await;
    let wanted = &format!("web {server}");
    site.submit(force(run, &server, Some(wanted))).await;
    assert_eq!(
        site.wait_for_outcome(run).await,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn inapplicable_answers_are_rejected() {
    let site = TestSite::with_pools(&["web"], 0);
    let captain = site.captain();
    let (run, server) = drain_until_blocked(&site, &["db/hold"]).await;
    let remaining = site.pool("web").unwrap();
    let remaining = remaining.members.keys().find(|it| **it != server).unwrap();
    let reason = expect_rejection(&site, answer_command(run, remaining, Reply::Wait, None)).await;
    assert!(
        reason.contains(&format!("{remaining} has no blocked drain")),
        "{reason}"
    );
    let reason = expect_rejection(&site, answer_command(run, remaining, Reply::Skip, None)).await;
    assert!(
        reason.contains("is not adding, draining or removing"),
        "{reason}"
    );
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    let reason = expect_rejection(&site, force(run, &server, Some("db/hold"))).await;
    assert!(
        reason.contains("is already rolling back") || reason.contains("has already ended"),
        "{reason}"
    );
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn skip_answer_drops_joining_server_without_sudo() {
    let site = TestSite::small();
    let captain = site.captain();
    let run = site.start(resize("web", "+12")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.sim
        .set_connect_error(&server, Some(ConnectErrorKind::SudoRefused));
    site.wait_until("server waiting", |snapshot| {
        let run = &snapshot.runs[&run];
        run.waiting.contains_key(&server).then_some(())
    })
    .await;
    site.idle_for(Duration::from_mins(20)).await;
    assert!(
        site.run(run).is_open(),
        "the run must wait while sudo is denied"
    );
    site.submit(answer_command(run, &server, Reply::Skip, None))
        .await;
    captain.abort();
    let captain = site.captain();
    let outcome = site.wait_for_outcome(run).await;
    assert!(!site.pool("web").unwrap().members.contains_key(&server));
    assert!(
        matches!(&outcome, Outcome::SucceededWithout(all) if *all == [server.clone()]),
        "{outcome:?}"
    );
    assert!(site.run(run).skipped.contains_key(&server));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn skip_answer_drops_powered_off_joining_server() {
    let site = TestSite::small();
    let captain = site.captain();
    let run = site.start(resize("web", "+12")).await;
    let server = joining_server(&site.run(run), Role::Worker);
    site.wait_for_step(run, Action::Claim, &server, &StepState::Verified)
        .await;
    site.sim.power_off(&server);
    site.submit(answer_command(run, &server, Reply::Skip, None))
        .await;
    assert!(site.run(run).skipped.contains_key(&server));
    // The undo is retried until the step's timeout.
    site.idle_for(Duration::from_mins(20)).await;
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::SucceededWithout(vec![server.clone()]));
    let snapshot = site.snapshot();
    assert!(
        snapshot.records[&server].pending_cleanup.is_some(),
        "the server must be pending cleanup"
    );
    assert!(!snapshot.fleet.pools["web"].members.contains_key(&server));
    captain.abort();
}

/// Starts a pod on `server` whose eviction is blocked by a cause of this kind.
fn add_held_pod(site: &TestSite, server: &ServerName, cause: &str) {
    const WORKLOAD: &str = "db/held";

    let now = site.sim.clock.now();
    let refusal = |by| {
        let message = "no".to_owned();
        Some(Refusal { by, message })
    };
    site.sim.cluster("web", |cluster| {
        let mut obstacles = Obstacles::default();
        let pod = cluster.add_pod(WORKLOAD, PodController::Deployment, 10, Bytes(1 << 20));
        pod.node = Some(server.to_string());
        pod.ready_at = now;

        match cause {
            "multiple-pdbs" => {
                obstacles.has_second_budget = true;
                cluster.budgets.insert(WORKLOAD.to_owned(), 0);
            }
            "finalizers" => pod.finalizer = Some("example.org/cleanup"),
            "grace-period" => {
                let termination = Termination {
                    grace_seconds: 600,
                    ..Termination::default()
                };
                cluster
                    .terminations
                    .insert(WORKLOAD.to_owned(), termination);
                cluster.exit_seconds.insert(WORKLOAD.to_owned(), 600);
            }
            "stuck-terminating" => obstacles.never_stops = true,
            "webhook" => obstacles.eviction = refusal(RefusedBy::Webhook("a".to_owned())),
            "data-loss" => pod.owner = PodController::None,
            "recreated" => {
                pod.tolerates_cordon = true;
                pod.node_selector = Some(("disk", "ssd"));
                let labels = &mut cluster.nodes.get_mut(server.as_str()).unwrap().labels;
                labels.insert("disk".to_owned(), "ssd".to_owned());
            }
            "api-error" => obstacles.eviction = refusal(RefusedBy::Policy),
            "force-refused" => {
                obstacles.eviction = refusal(RefusedBy::Policy);
                obstacles.deletion = refusal(RefusedBy::Policy);
            }
            _ => (),
        }
        cluster.obstacles.insert(WORKLOAD.to_owned(), obstacles);
    });
    if cause == "kubelet-down" {
        site.sim.machine(server, |host| host.boot.kubelet = false);
    }
}

/// Waits until only causes of this kind block the drain, and returns the reply that forces them.
async fn await_cause(site: &TestSite, run: RunId, server: &ServerName, cause: &str) -> Reply {
    site.wait_until(cause, |snapshot| {
        let drain = snapshot.runs[&run].blocked_drain(server)?;
        let mut kinds = drain.pods.iter().map(|pod| pod.cause.kind());
        kinds
            .all(|kind| kind == cause)
            .then(|| Reply::Force(drain.overrides()))
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn every_answer_works_for_every_cause() {
    let causes = [
        "multiple-pdbs",
        "finalizers",
        "grace-period",
        "stuck-terminating",
        "kubelet-down",
        "webhook",
        "data-loss",
        "recreated",
        "api-error",
        "force-refused",
    ];
    for cause in sample(1, causes) {
        for answer in ["skip", "cancel", "force"] {
            let site = Scenario::Shrink.setup().await.at_default_rates();
            let captain = site.captain();
            let server = site.workers("web")[0].clone();

            // The pod appears after the preview, which would otherwise warn of it or ask for consent.
            let delay = ScriptFault::Slow(5);
            let pool = site.pool("web").unwrap();
            let (control_plane, _) = pool.with_role(Role::ControlPlane).next().unwrap();
            site.sim
                .inject_fault(control_plane, "cordon", ScriptVerb::Apply, delay, 1);
            let run = site.start(remove_worker(&site, "web")).await;
            add_held_pod(&site, &server, cause);

            let reply = |reply| answer_command(run, &server, reply, Some(&format!("web {server}")));
            if cause == "force-refused" {
                let force = await_cause(&site, run, &server, "api-error").await;
                site.submit(reply(force)).await;
            }
            let force = await_cause(&site, run, &server, cause).await;
            assert_eq!(
                site.submit(reply(Reply::Wait)).await,
                CommandResult::Run(run)
            );

            let (command, outcome) = match answer {
                "skip" => (
                    reply(Reply::Skip),
                    Outcome::SucceededWithout(vec![server.clone()]),
                ),
                "cancel" => (CommandKind::Cancel(run).into(), Outcome::Cancelled),
                _ => (reply(force), Outcome::Succeeded),
            };
            site.submit(command).await;
            assert_eq!(site.wait_for_outcome(run).await, outcome, "{cause}");
            assert_eq!(site.sim.cluster("web", has_cordon), Some(false));
            site.assert_consistent();
            captain.abort();
        }
    }
}

fn has_cordon(cluster: &mut SimCluster) -> bool {
    cluster.nodes.values().any(|node| node.unschedulable)
}

#[tokio::test(start_paused = true)]
async fn hung_drain_of_a_reboot_can_be_skipped_or_cancelled() {
    for skip in [true, false] {
        let site = Scenario::Reboot.setup().await;
        let captain = site.captain();
        let run = site.start(reboot("web", 1, false)).await;
        let pool = site.pool("web").unwrap();
        let [plane, worker] =
            [Role::ControlPlane, Role::Worker].map(|role| pool.with_role(role).next().unwrap().0);
        site.wait_for_step(run, Action::Drain, plane, &StepState::Verified)
            .await;
        site.sim
            .inject_fault(plane, "drain", ScriptVerb::Apply, ScriptFault::Hangs, 1);
        site.wait_for_step(run, Action::Drain, worker, &StepState::Running)
            .await;
        tokio::time::sleep(Duration::from_secs(30)).await;
        let (command, outcome) = if skip {
            (
                answer_command(run, worker, Reply::Skip, None),
                Outcome::SucceededWithout(vec![worker.clone()]),
            )
        } else {
            (CommandKind::Cancel(run).into(), Outcome::Cancelled)
        };
        let asked = site.sim.clock.now();
        site.submit(command).await;
        site.wait_for_step(run, Action::Cordon, worker, &StepState::Undone)
            .await;
        assert!(site.sim.clock.now().duration_since(asked).as_secs() < 3);
        assert_eq!(site.wait_for_outcome(run).await, outcome);
        assert_eq!(site.sim.cluster("web", has_cordon), Some(false));
        captain.abort();
    }
}
