//! Warm spares, and moves between pools.

use std::time::Duration;

use pooldeck_model::{
    Diagnostic, ErrorKind, FleetSettingsUpdate, ScriptVerb, ServerName, ServerState, server_state,
};
use pooldeck_planner::ops::Prewarm;
use pooldeck_sim::fault::ScriptFault;
use pooldeck_state::{run::Outcome, store::command::CommandKind};

use crate::{
    crash::scenario::Scenario,
    support::site::{TestSite, destroy, resize},
};

fn spares(site: &TestSite) -> Vec<ServerName> {
    let fleet = site.snapshot().fleet;
    site.fleet
        .inventory
        .keys()
        .filter(|it| fleet.pool_of(it).is_none())
        .cloned()
        .collect()
}

async fn wait_until_spare(site: &TestSite, server: &ServerName) {
    site.wait_until("spare", |it| {
        let state = server_state(
            &it.fleet,
            it.observed.servers.get(server),
            server,
            site.sim.clock.now(),
        );
        (state == ServerState::Spare).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn warm_spare_is_preferred_while_the_probe_finds_its_images() {
    let site = Scenario::Grow.setup().await;
    let [cold, warm] = &spares(&site)[..] else {
        panic!("expected two spares")
    };
    let size = site.sim.machine(cold, |it| it.hardware.capacity).unwrap();
    site.sim.machine(warm, |it| {
        it.hardware.capacity = size;
        it.hardware.capacity.memory.0 += 1 << 20;
    });
    let captain = site.captain();
    let request = Prewarm {
        servers: vec![warm.clone()],
        pool: "web".parse().ok(),
    };
    let run = site.start(request.clone().into()).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    wait_until_spare(&site, warm).await;
    site.assert_consistent();
    assert!(site.plan(&request.into()).await.unwrap().is_empty());
    for expected in [warm, cold] {
        let plan = site.plan(&resize("web", "+4")).await.unwrap();
        assert_eq!(plan.policy.joining, [expected.clone()].into());
        site.sim.machine(warm, |it| it.disk.images.pop_first());
        site.submit(CommandKind::Check(vec![warm.clone()])).await;
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn captain_keeps_spares_warm_and_backs_off() {
    for fails in [false, true] {
        let site = Scenario::Grow.setup().await.at_default_rates();
        for server in spares(&site) {
            site.sim.inject_fault(
                &server,
                "prewarm",
                ScriptVerb::Apply,
                ScriptFault::Fails(1),
                fails.into(),
            );
        }
        let captain = site.captain();
        site.submit(CommandKind::SetFleet(FleetSettingsUpdate {
            warm_spares: Some(1),
            ..FleetSettingsUpdate::default()
        }))
        .await;
        let prewarmed = || {
            let runs = site
                .snapshot()
                .runs
                .into_values()
                .filter(|run| run.record.by.to_string() == "captain (warm spares)");
            runs.map(|run| run.plan().steps[0].target.clone())
                .collect::<Vec<_>>()
        };
        site.idle_for(Duration::from_mins(if fails { 9 } else { 1 }))
            .await;
        assert_eq!(prewarmed().len(), 1);
        if !fails {
            let add = pooldeck_planner::ops::Resize {
                add: prewarmed().into_iter().collect(),
                ..pooldeck_planner::ops::Resize::unchanged("web".parse().unwrap())
            };
            site.start(add.into()).await;
        }
        site.idle_for(Duration::from_mins(2)).await;
        assert!(matches!(&prewarmed()[..], [first, second] if first != second));
        site.assert_consistent();
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn prewarm_that_cannot_be_undone_is_cleaned_up() {
    let site = Scenario::Prewarm.setup().await;
    let server = &spares(&site)[0];
    for verb in [ScriptVerb::Apply, ScriptVerb::Undo] {
        site.sim
            .inject_fault(server, "prewarm", verb, ScriptFault::Fails(1), 1);
    }
    let captain = site.captain();
    let run = site.start(Scenario::Prewarm.request(&site)).await;
    assert!(matches!(
        site.wait_for_outcome(run).await,
        Outcome::Failed(_)
    ));
    wait_until_spare(&site, server).await;
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn move_reserves_the_server_and_both_pools_throughout() {
    let site = Scenario::Move.setup().await;
    let captain = site.captain();
    let run = site.start(Scenario::Move.request(&site)).await;
    let server = site.run(run).plan().summary.outgoing[0].server.clone();
    let error = Diagnostic::from(site.plan(&destroy("fast")).await.unwrap_err());
    assert_eq!(error.kind, ErrorKind::Conflict);
    site.submit(
        CommandKind::SetPool(Box::new(pooldeck_model::PoolUpdate::protect(
            "fast".parse().unwrap(),
            false,
        )))
        .typed(Some("fast".to_owned())),
    )
    .await;
    let next = site
        .wait_until("second half", |it| {
            assert!(it.fleet.busy.contains_key(&server));
            it.runs[&run].next
        })
        .await;
    assert_eq!(site.wait_for_outcome(next).await, Outcome::Succeeded);
    let pool = site.pool("fast").unwrap();
    assert!(pool.members.contains_key(&server) && !pool.settings.protected);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn cancelled_move_releases_everything() {
    for late in [false, true] {
        let site = Scenario::Move.setup().await;
        let captain = site.captain();
        let run = site.start(Scenario::Move.request(&site)).await;
        let server = site.run(run).plan().summary.outgoing[0].server.clone();
        site.wait_until("left", |it| {
            (!late || it.runs[&run].has_left(&server)).then_some(())
        })
        .await;
        site.submit(site.with_pool_name(CommandKind::Cancel(run)))
            .await;
        assert_eq!(site.wait_for_outcome(run).await, Outcome::Cancelled);
        let fleet = site.snapshot().fleet;
        assert!(fleet.busy.is_empty());
        assert_eq!(fleet.pool_of(&server).is_none(), late);
        assert_eq!(site.run(run).follow_up().is_some(), late);
        site.assert_consistent();
        captain.abort();
    }
}
