//! The manual procedure stored on each server of an open run.

use std::time::Duration;

use pooldeck_model::{Role, RunId, ScriptVerb, ServerName};
use pooldeck_planner::plan::Action;
use pooldeck_sim::{ScriptFault, host::SimDisk};
use pooldeck_state::{
    run::{Outcome, StepState, manual},
    store::command::CommandKind,
};

use crate::{
    crash::remove_worker,
    support::site::{TestSite, create, describe_run, destroy, joining_server, resize},
};

fn stored_procedures(site: &TestSite) -> Vec<(ServerName, String)> {
    let servers = site.snapshot().fleet.servers.into_keys();
    let text = |server: ServerName| {
        let text = site
            .sim
            .machine(&server, |it| it.disk.manual.text().map(str::to_owned));
        Some((server, text.flatten()?))
    };
    servers.filter_map(text).collect()
}

/// Asserts that exactly the run's servers have its procedure and that it contains no join token.
fn assert_procedures(site: &TestSite, run: RunId) {
    let held = manual::claimed_servers(&site.run(run));
    let texts = stored_procedures(site);
    let on: Vec<&ServerName> = texts.iter().map(|(server, _)| server).collect();
    assert_eq!(
        on,
        held.iter().collect::<Vec<_>>(),
        "{}",
        describe_run(&site.run(run))
    );
    for (server, text) in &texts {
        let header = format!("# pooldeck manual procedure (run {run}, ");
        assert!(text.starts_with(&header), "{server}: {text}");
        let words =
            text.split(|c: char| !(c.is_ascii_lowercase() || c.is_ascii_digit() || c == '.'));
        let is_token = |word: &&str| {
            word.len() == 23 && word.find('.') == Some(6) && word.rfind('.') == Some(6)
        };
        assert_eq!(
            words.filter(is_token).collect::<Vec<_>>(),
            Vec::<&str>::new()
        );
    }
}

async fn wait_for_upload() {
    tokio::time::sleep(Duration::from_secs(70)).await;
}

#[tokio::test(start_paused = true)]
async fn procedure_is_stored_during_run_and_removed_afterwards() {
    let site = TestSite::small();
    let captain = site.captain();
    // Inject the delays before the run starts, or prepare could begin without its delay.
    let plan = site.plan(&create("fresh", 8, 16)).await.unwrap();
    let control_plane = plan.control_planes[0].clone();
    for action in ["prepare", "init", "await-ready"] {
        site.sim.inject_fault(
            &control_plane,
            action,
            ScriptVerb::Apply,
            ScriptFault::Slow(100),
            1,
        );
    }
    let run = site.start(create("fresh", 8, 16)).await;
    for action in [Action::Prepare, Action::Init, Action::AwaitReady] {
        site.wait_for_step(run, action, &control_plane, &StepState::Running)
            .await;
        wait_for_upload().await;
        assert_procedures(&site, run);
    }
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    wait_for_upload().await;
    assert_eq!(stored_procedures(&site), []);
    for request in [remove_worker(&site, "web"), destroy("fresh")] {
        let run = site.start(request).await;
        let leaving = site.run(run).plan().summary.outgoing[0].server.clone();
        site.sim.inject_fault(
            &leaving,
            "reset",
            ScriptVerb::Apply,
            ScriptFault::Slow(100),
            1,
        );
        site.wait_for_step(run, Action::Reset, &leaving, &StepState::Running)
            .await;
        wait_for_upload().await;
        assert_procedures(&site, run);
        assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
        wait_for_upload().await;
        assert_eq!(stored_procedures(&site), []);
    }
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn paused_run_has_current_procedure_that_survives_crash() {
    let site = TestSite::small();
    let captain = site.captain();
    let run = site.start(resize("web", "+4")).await;
    let joining = joining_server(&site.run(run), Role::Worker);
    site.wait_for_step(run, Action::Claim, &joining, &StepState::Verified)
        .await;
    site.submit(CommandKind::Pause(run)).await;
    wait_for_upload().await;
    assert_procedures(&site, run);
    let version = manual::version(&site.run(run));
    let before = stored_procedures(&site);
    assert!(!before.is_empty());
    for (server, text) in &before {
        assert!(text.contains(&format!("({version})")), "{server}: {text}");
    }
    captain.abort();
    wait_for_upload().await;
    assert_eq!(stored_procedures(&site), before);
    let captain = site.captain();
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
    wait_for_upload().await;
    assert_eq!(stored_procedures(&site), []);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn server_pending_cleanup_keeps_cleanup_procedure() {
    let site = TestSite::small();
    let captain = site.captain();
    let run = site.start(remove_worker(&site, "web")).await;
    let leaving = site.run(run).plan().summary.outgoing[0].server.clone();
    site.sim.inject_fault(
        &leaving,
        "clean",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        99,
    );
    site.wait_for_outcome(run).await;
    for _ in 0..8 {
        wait_for_upload().await;
    }
    assert!(
        site.snapshot()
            .fleet
            .pending_cleanups
            .contains_key(&leaving)
    );
    let all = stored_procedures(&site);
    let [(server, text)] = all.as_slice() else {
        panic!("{all:?}");
    };
    assert_eq!(*server, leaving);
    assert!(text.contains("# To clean up servers:"), "{text}");
    captain.abort();
}

/// Simulates a manual teardown: deletes the nodes and everything on the servers except the claims.
fn wipe_manually(site: &TestSite, members: &[ServerName]) {
    site.sim.with(|world| {
        for server in members {
            for cluster in world.clusters.values_mut() {
                cluster.nodes.remove(server.as_str());
            }
            let machine = world.machines.get_mut(server).unwrap();
            let kept = std::mem::take(&mut machine.disk);
            machine.boot.kubelet = false;
            machine.disk = SimDisk {
                free: kept.free,
                claim: kept.claim,
                applied: kept.applied,
                epoch: kept.epoch,
                packages: kept.packages,
                ..SimDisk::default()
            };
        }
    });
}

#[tokio::test(start_paused = true)]
async fn manually_finished_destroy_completes_without_api() {
    let site = TestSite::small();
    let captain = site.captain();
    let members: Vec<ServerName> = site.pool("web").unwrap().members.into_keys().collect();
    let run = site.start(destroy("web")).await;
    let first = site.run(run).plan().steps[0].target.clone();
    site.wait_for_step(run, Action::Cordon, &first, &StepState::Verified)
        .await;
    captain.abort();
    wipe_manually(&site, &members);
    let captain = site.captain();
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    assert_eq!(site.pool("web"), None);
    assert!(members.iter().all(|it| site.sim.claim(it).is_none()));
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn manually_rolled_back_create_completes_without_api() {
    let site = TestSite::small();
    let captain = site.captain();
    let run = site.start(create("fresh", 8, 16)).await;
    let [control_plane, worker] =
        [Role::ControlPlane, Role::Worker].map(|it| joining_server(&site.run(run), it));
    site.sim.inject_fault(
        &control_plane,
        "await-ready",
        ScriptVerb::Apply,
        ScriptFault::Slow(100),
        2,
    );
    site.wait_for_step(run, Action::AwaitReady, &worker, &StepState::Running)
        .await;
    site.submit(site.with_pool_name(CommandKind::Cancel(run)))
        .await;
    captain.abort();
    let members: Vec<ServerName> = site.pool("fresh").unwrap().members.into_keys().collect();
    wipe_manually(&site, &members);
    let captain = site.captain();
    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(
        outcome,
        Outcome::Cancelled,
        "{}",
        describe_run(&site.run(run))
    );
    assert_eq!(site.pool("fresh"), None);
    assert!(members.iter().all(|it| site.sim.claim(it).is_none()));
    site.assert_consistent();
    captain.abort();
}
