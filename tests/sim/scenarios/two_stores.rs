//! Two independent stores manage the same servers; claims keep them apart.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use pooldeck_model::{BootId, FleetId, Role, RunId, ScriptVerb, ServerName};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::{Action, Confirmation},
};
use pooldeck_sim::ScriptFault;
use pooldeck_state::{
    run::{Outcome, StepState},
    store::{
        command::{CommandKind, CommandResult},
        host::BootTime,
        memory::MemoryStore,
    },
};
use tokio::time::sleep;

use crate::{
    crash::final_state,
    support::{
        site::{TestSite, create, describe_run, joining_server},
        store::CheckedStore,
    },
};

/// Returns a site with the same inventory and its own store.
fn second_site(first: &TestSite) -> TestSite {
    let clock = first.sim.clock;
    let moment = move || BootTime {
        boot: BootId("virtual".to_owned()),
        uptime: Duration::from_millis(clock.now().as_millisecond().unsigned_abs()),
    };
    let inner = MemoryStore::with(FleetId("5ec02dffeeddccbb".to_owned()), Arc::new(moment));
    let store = CheckedStore::new(inner, first.sim.clone(), BTreeSet::new());
    TestSite::with_store(first, Arc::new(store))
}

fn create_with(servers: &BTreeSet<ServerName>) -> Request {
    let Request::Create(mut params) = create("other", 4, 4) else {
        unreachable!()
    };
    params.servers.clone_from(servers);
    Request::Create(params)
}

fn incoming_servers(plan: &Plan) -> BTreeSet<ServerName> {
    let incoming = plan.summary.incoming.iter();
    incoming.map(|it| it.server.clone()).collect()
}

async fn confirm(site: &TestSite, plan: Plan) -> CommandResult {
    assert_eq!(plan.summary.confirm, Confirmation::Yes);
    let plan = Box::new(plan);
    site.submit(CommandKind::Confirm(plan).typed(None)).await
}

fn assert_names_first_fleet(reason: &str) {
    assert!(reason.contains("claimed by fleet 91c2"), "{reason}");
    assert!(reason.contains("ops1 on jump1"), "{reason}");
}

/// Returns two sites and a plan from each for the same spare servers.
async fn competing_plans() -> (TestSite, TestSite, Plan, Plan) {
    let first = TestSite::with_pools(&["lab"], 4);
    let other = second_site(&first);
    first.captain();
    other.captain();
    let plan = first.plan(&create("fast", 4, 4)).await.unwrap();
    let same = other.plan(&create("other", 4, 4)).await.unwrap();
    assert_eq!(incoming_servers(&same), incoming_servers(&plan));
    (first, other, plan, same)
}

async fn accepted(site: &TestSite, plan: Plan) -> RunId {
    match confirm(site, plan).await {
        CommandResult::Run(run) => run,
        other => panic!("{other:?}"),
    }
}

/// Asserts that the first site's run succeeds and that the second site changes nothing.
async fn assert_first_site_wins(first: &TestSite, run: RunId, other: &TestSite) {
    assert_eq!(
        first.wait_for_outcome(run).await,
        Outcome::Succeeded,
        "{}",
        describe_run(&first.run(run))
    );
    let before = final_state::dump_state(first, run, false);
    first.idle_for(Duration::from_mins(20)).await;
    assert_eq!(final_state::dump_state(first, run, false), before);
    first.assert_consistent();
    assert_eq!(
        *other.store.violations.lock().unwrap(),
        Vec::<String>::new()
    );
    let snapshot = other.snapshot();
    assert_eq!(
        snapshot.fleet.pools.len(),
        0,
        "the second store has an empty pool"
    );
    assert_eq!(
        snapshot.fleet.pending_cleanups.len(),
        0,
        "the second store wants to clean servers it never claimed"
    );
    assert_eq!(snapshot.fleet.busy.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn confirm_rejects_servers_claimed_since_preview() {
    let (first, other, plan, same) = competing_plans().await;
    let run = accepted(&first, plan).await;
    let server = joining_server(&first.run(run), Role::Worker);
    first
        .wait_for_step(run, Action::Claim, &server, &StepState::Verified)
        .await;
    match confirm(&other, same).await {
        CommandResult::Rejected(reason) => assert_names_first_fleet(&reason.to_string()),
        answer => panic!("{answer:?}"),
    }
    assert_eq!(other.snapshot().runs.len(), 0);
    assert_first_site_wins(&first, run, &other).await;
}

#[tokio::test(start_paused = true)]
async fn claim_race_fails_the_second_run() {
    let (first, other, plan, same) = competing_plans().await;
    // The second site's checks start before the first site claims the servers.
    for server in incoming_servers(&plan) {
        let late = ScriptFault::Slow(90);
        first
            .sim
            .inject_fault(&server, "claim", ScriptVerb::Check, late, 1);
    }
    let late = accepted(&other, same).await;
    sleep(Duration::from_secs(20)).await;
    let run = accepted(&first, plan).await;
    match other.wait_for_outcome(late).await {
        Outcome::Failed(reason) => assert_names_first_fleet(&reason.to_string()),
        outcome => panic!("{outcome:?}: {}", describe_run(&other.run(late))),
    }
    assert_first_site_wins(&first, run, &other).await;
}

#[tokio::test(start_paused = true)]
async fn servers_claimed_by_another_store_are_not_candidates() {
    let (first, other, plan, _) = competing_plans().await;
    let servers = incoming_servers(&plan);
    let run = accepted(&first, plan).await;
    assert_eq!(first.wait_for_outcome(run).await, Outcome::Succeeded);
    sleep(Duration::from_secs(30)).await;
    let worker = joining_server(&first.run(run), Role::Worker);
    let reason = other
        .plan(&create_with(&[worker].into()))
        .await
        .unwrap_err()
        .to_string();
    assert_names_first_fleet(&reason);
    let fit = other.plan(&create("other", 4, 4)).await;
    let taken = fit.as_ref().map(incoming_servers).unwrap_or_default();
    assert!(taken.is_disjoint(&servers), "{taken:?}");
    assert_first_site_wins(&first, run, &other).await;
}
