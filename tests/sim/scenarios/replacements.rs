//! The captain's checks of whether evicted pods would be replaced.

use std::{collections::BTreeSet, time::Duration};

use jiff::SignedDuration;
use pooldeck_model::{
    Automation::Autoscale, AutomationMode, Bytes, ServerName,
    cluster::replacement::ReplacementProblem,
};
use pooldeck_planner::ops::{Request, Resize};
use pooldeck_state::store::{
    command::{CommandKind, CommandResult},
    decision::DecisionState,
};

use crate::support::site::TestSite;

/// Returns a pool with two workers that each run a pod of `shop/page`.
fn site() -> TestSite {
    let site = TestSite::uniform(&[("web", 2)], 0);
    site.sim
        .deploy("web", "shop/page", 2, None, (2000, Bytes::gib(1)));
    site
}

fn add_quota(site: &TestSite) {
    let problem = ReplacementProblem::Rejected("failed quota: team".to_owned());
    site.sim.cluster("web", |cluster| {
        cluster
            .replacement_problems
            .insert("shop/page".to_owned(), problem);
    });
}

fn removal(worker: &ServerName) -> Request {
    let request = Resize {
        remove: [worker.clone()].into(),
        ..Resize::unchanged("web".parse().unwrap())
    };
    request.into()
}

#[tokio::test(start_paused = true)]
async fn only_affected_workloads_are_checked_and_a_new_captain_checks_again() {
    let site = site();
    for name in ["shop/left", "shop/right"] {
        site.sim.deploy("web", name, 1, None, (9000, Bytes::gib(1)));
    }
    let first = site.captain();
    let request = removal(&site.workers("web")[0]);
    let unchecked = site.plan(&request).await.unwrap();

    let stale =
        pooldeck_client::stale_before_preview(&site.snapshot(), &request, site.sim.clock.now());
    site.submit(CommandKind::Refresh(stale)).await;
    let checks = site.snapshot().observed.pools["web"].replacements.clone();
    let checked: BTreeSet<_> = checks.iter().map(|check| &check.workload).collect();
    assert!(!checked.is_empty());
    assert_eq!(checked, unchecked.summary.pods.unchecked());
    let plan = site.plan(&request).await.unwrap();
    assert!(plan.summary.pods.unchecked().is_empty());

    // The stored answers are recent and good, but no longer true.
    first.abort();
    add_quota(&site);
    site.captain();
    let confirm = site.with_pool_name(CommandKind::Confirm(Box::new(plan)));
    let CommandResult::Rejected(error) = site.submit(confirm).await else {
        panic!("the run started");
    };
    assert!(error.summary().contains("failed quota: team"), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn preview_reuses_a_passed_check_but_its_confirmation_does_not() {
    let site = site();
    site.captain();
    let request = removal(&site.workers("web")[0]);
    site.plan(&request).await.unwrap();
    let stale =
        || pooldeck_client::stale_before_preview(&site.snapshot(), &request, site.sim.clock.now());
    site.submit(CommandKind::Refresh(stale())).await;

    site.idle_for(Duration::from_secs(20)).await;
    add_quota(&site);
    assert!(stale().workloads_on.is_empty());

    let plan = site.plan(&request).await.unwrap();
    let confirm = site.with_pool_name(CommandKind::Confirm(Box::new(plan)));
    let CommandResult::Rejected(error) = site.submit(confirm).await else {
        panic!("the run started");
    };
    assert!(error.summary().contains("failed quota: team"), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn autoscale_keeps_a_worker_until_its_pods_would_be_admitted() {
    let site = site();
    add_quota(&site);
    site.configure("web", |settings| {
        settings.autoscale = AutomationMode::Auto;
        settings.scale_down_unneeded_time = SignedDuration::from_secs(30);
        settings.scale_down_delay_after_add = SignedDuration::from_secs(30);
    });
    site.captain();

    site.expect_decision(Autoscale, DecisionState::Idle, "failed quota: team")
        .await;
    site.idle_for(Duration::from_mins(9)).await;
    assert!(site.automatic_runs().is_empty());

    site.sim
        .cluster("web", |cluster| cluster.replacement_problems.clear());
    site.expect_runs(&["scale down"]).await;
}
