//! Runs that depend on a forwarded SSH agent.

use std::{sync::Arc, time::Duration};

use pooldeck_captain::{CaptainOptions, ExitReason, captain};
use pooldeck_model::{ConnectErrorKind, ErrorKind, RunId, ServerName};
use pooldeck_planner::ops::{Plan, plan};
use pooldeck_state::{
    run::{Outcome, Run},
    store::{Store, StoreError, snapshot::Snapshot},
};
use pooldeck_status::{FleetStatus, runbook};
use tokio::{task::JoinHandle, time::sleep};

use crate::support::site::{TestSite, create, describe_run};

fn spawn_captain(
    site: &TestSite,
    forwarded_agent: bool,
) -> JoinHandle<Result<ExitReason, StoreError>> {
    let store: Arc<dyn Store> = site.store.clone();
    let sim = Arc::new(site.sim.clone());
    let options = CaptainOptions {
        forwarded_agent,
        ..site.options()
    };
    tokio::spawn(captain(store, sim.clone(), sim, options))
}

/// Plans with the captain's published host details, as the CLI and dashboard do.
async fn preview(site: &TestSite) -> Plan {
    let request = create("fast", 4, 4);
    site.plan(&request).await.unwrap();
    let host = site.wait_until("first heartbeat", |snapshot| {
        Some(snapshot.captain.as_ref()?.site())
    });
    let (host, it) = (host.await, site.snapshot());
    let now = site.sim.clock.now();
    plan(&it.fleet, &it.observed, &request, now, &host).unwrap()
}

fn set_connect_error(site: &TestSite, error: Option<ConnectErrorKind>) {
    let servers = site.snapshot().fleet.servers.into_keys();
    servers.for_each(|server| site.sim.set_connect_error(&server, error));
}

fn waiting_for_key(run: &Run) -> Vec<ServerName> {
    let waiting = run.waiting.iter();
    let wait = waiting.filter(|(_, reason)| reason.kind == ErrorKind::PermissionDenied);
    wait.map(|(server, _)| server.clone()).collect()
}

fn has_progress(snapshot: &Snapshot, run: RunId) -> Option<()> {
    (snapshot.runs[&run].step_counts().0 > 0).then_some(())
}

#[tokio::test(start_paused = true)]
async fn preview_warns_about_forwarded_agent() {
    let has_warning = |plan: &Plan| {
        let mut notes = plan.summary.cautions.iter();
        notes.any(|it| it.starts_with("the captain uses a forwarded SSH agent"))
    };
    let mut ids = Vec::new();
    for forwarded in [true, false] {
        let site = TestSite::small();
        drop(spawn_captain(&site, forwarded));
        let plan = preview(&site).await;
        assert_eq!(has_warning(&plan), forwarded, "{:?}", plan.summary.cautions);
        ids.push(plan.id);
    }
    assert_eq!(ids[0], ids[1], "the warning must not affect the plan ID");
}

#[tokio::test(start_paused = true)]
async fn run_waits_for_missing_key_and_resumes_automatically() {
    let site = TestSite::small();
    let captain = spawn_captain(&site, true);
    let run = site.start(create("fast", 4, 4)).await;
    site.wait_until("started", |snapshot| has_progress(snapshot, run))
        .await;
    set_connect_error(&site, Some(ConnectErrorKind::CredentialsLost));
    let servers = site.wait_until("server waiting", |snapshot| {
        let waiting = waiting_for_key(&snapshot.runs[&run]);
        (!waiting.is_empty()).then_some(waiting)
    });
    let servers = servers.await;
    // Longer than any step timeout and the unreachable timeout.
    site.idle_for(Duration::from_mins(45)).await;
    let it = site.run(run);
    assert!(
        it.is_open() && it.failure.is_none(),
        "{}",
        describe_run(&it)
    );
    assert!(
        it.awaiting_operator.is_empty(),
        "the run must not need an operator: {}",
        describe_run(&it)
    );
    let world = FleetStatus::new(site.snapshot(), site.sim.clock.now());
    for server in &servers {
        let mut alerts = world.alerts.iter();
        let mentions_key = |text: &str| text.contains(&format!("SSH authentication to {server}"));
        assert!(
            alerts.any(|it| mentions_key(&it.message)),
            "{:?}",
            world.alerts
        );
        let advice = runbook::for_server(&world, server);
        assert!(advice[0].contains("reconnect your SSH agent"), "{advice:?}");
        let row = world.server(server).unwrap();
        assert!(
            !row.condition.label().contains("unreachable"),
            "{}",
            row.condition
        );
    }
    set_connect_error(&site, None);
    sleep(Duration::from_mins(1)).await;
    assert!(!captain.is_finished(), "{:?}", captain.await);
    let outcome = site.wait_for_outcome(run).await;
    let it = site.run(run);
    assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&it));
    for (step, _) in it.progress() {
        let line = format!("{run} {} apply", step.id.0);
        let applied = site.sim.applied(&step.target);
        assert!(
            applied.iter().filter(|it| **it == line).count() <= 1,
            "{line}"
        );
    }
    site.assert_consistent();
}
