//! A scope's quota binds every actor, with or without its token. Every server has 16 cores.

use std::time::Duration;

use jiff::SignedDuration;
use pooldeck_commands::Intent;
use pooldeck_model::{
    Automation::{AutoHeal, Autoscale, Schedule},
    AutomationMode, Bytes, Capacity, Diagnostic, ErrorKind, ServerName,
    auth::token::{Token, TokenRole},
};
use pooldeck_planner::ops::{Move, Replace};
use pooldeck_state::{
    run::Outcome,
    store::{
        command::{CommandKind, CommandResult},
        decision::DecisionState::Blocked,
    },
};
use pooldeck_status::{AlertKind, FleetStatus};

use super::tenants::{change, remove_worker, succeed};
use crate::support::{
    backups::BackupDir,
    control_planes::{VIP, create_with},
    site::{TestSite, create, resize},
};

fn site_without_reserve(pools: &[(&'static str, usize)], spares: usize) -> TestSite {
    let site = TestSite::uniform(pools, spares);
    site.configure_fleet(|settings| settings.reserve_spares = 0);
    site
}

fn send(site: &TestSite, kind: CommandKind) -> String {
    let now = site.sim.clock.now();
    let sent = pooldeck_client::send(&*site.store, &"ops1".into(), kind, now);
    sent.unwrap().into_text()
}

/// Creates an operator token for `shop*`, and waits until the members of those pools are restricted.
/// Zero `cores` end the scope's quota.
pub(super) async fn set_quota(site: &TestSite, name: &str, cores: u32) -> Token {
    let now = site.sim.clock.now();
    let token = Token {
        name: name.parse().unwrap(),
        role: TokenRole::Operator,
        pools: vec!["shop*".parse().unwrap()],
        quota: Capacity::new(cores, Bytes(0)),
        networks: Vec::new(),
        created: now,
        expires: now + SignedDuration::from_hours(2400),
        sha256: String::new(),
    };
    send(site, CommandKind::CreateToken(token.clone()));
    site.wait_until("the tenancies are recorded", |snapshot| {
        snapshot
            .fleet
            .unrecorded_tenancies()
            .is_empty()
            .then_some(())
    })
    .await;
    token
}

fn revoke(site: &TestSite, name: &str) -> String {
    send(site, CommandKind::RevokeToken(name.parse().unwrap()))
}

/// Runs `pool schedule` on the pool `shop`, and returns the warnings of its preview.
fn schedule_minimum(site: &TestSite, cores: &str) -> String {
    let fields = [
        ("pool", "shop"),
        ("name", "peak"),
        ("until", "1d"),
        ("min_cores", cores),
    ];
    let Intent::Command(kind) = site.resolve("pool schedule", &fields).unwrap() else {
        unreachable!()
    };
    let preview = pooldeck_commands::preview(&site.snapshot(), &kind, site.sim.clock.now());
    send(site, kind);
    preview.unwrap().warnings.concat()
}

fn shared_spares(site: &TestSite) -> Vec<ServerName> {
    let fleet = site.snapshot().fleet;
    let mut names: Vec<_> = fleet.servers.keys().cloned().collect();
    names.retain(|name| fleet.pool_of(name).is_none() && !fleet.tenancies.contains_key(name));
    names
}

fn restricted_cores(site: &TestSite) -> u32 {
    let tenancies = site.snapshot().fleet.tenancies;
    tenancies
        .values()
        .map(|tenancy| tenancy.capacity.cores)
        .sum()
}

fn is_above_quota(site: &TestSite) -> bool {
    let status = FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let mut kinds = status.alerts.iter().map(|alert| &alert.kind);
    kinds.any(|kind| *kind == AlertKind::AboveQuota)
}

#[track_caller]
fn assert_exceeds_quota(error: &Diagnostic) {
    assert_eq!(error.kind, ErrorKind::PermissionDenied, "{error}");
    assert!(error.message.contains("exceeds the quota"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn operator_is_refused_with_the_command_that_raises_the_quota() {
    let site = site_without_reserve(&[("shop", 2), ("web", 2)], 2);
    site.captain();
    set_quota(&site, "team", 48).await;

    let (web, shop) = ("web".parse().unwrap(), "shop".parse().unwrap());
    for request in [
        create("shop-b", 16, 1),
        Move::one(site.workers("web").remove(0), web, shop).into(),
        super::rollout::upgrade("shop", true),
    ] {
        assert_exceeds_quota(&site.try_start(&request).await.unwrap_err());
    }
    let error = site.try_start(&resize("shop", "+16")).await.unwrap_err();
    let remedy = "token create NAME --role operator --pool 'shop*' --quota-cores 64`";
    assert!(error.to_string().contains(remedy), "{error}");

    // The team's own token need not be replaced.
    set_quota(&site, "temporary", 64).await;
    revoke(&site, "temporary");
    succeed(&site, resize("shop", "+16")).await;
    assert_exceeds_quota(&site.try_start(&resize("shop", "+16")).await.unwrap_err());

    set_quota(&site, "unlimited", 0).await;
    succeed(&site, resize("shop", "+16")).await;
}

#[tokio::test(start_paused = true)]
async fn revoked_quota_limits_autoscaling_across_crashes() {
    let site = site_without_reserve(&[("shop", 1)], 4);
    site.restarting_captain();
    set_quota(&site, "team", 48).await;
    site.configure("shop", |settings| settings.autoscale = AutomationMode::Auto);
    assert!(revoke(&site, "team").contains("stays"));

    let crashes = site.crash_every(11);
    site.sim
        .deploy("shop", "ml/train", 5, None, (10_000, Bytes::gib(1)));
    site.expect_runs(&["scale up"]).await;
    crashes.abort();

    site.expect_decision(Autoscale, Blocked, "quota of 48 cores for shop*")
        .await;
    assert_eq!(restricted_cores(&site), 48);
}

#[tokio::test(start_paused = true)]
async fn revoked_quota_ends_when_its_last_server_is_released() {
    let site = site_without_reserve(&[("shop", 2)], 2);
    site.captain();
    set_quota(&site, "team", 48).await;
    let spare = remove_worker(&site, "shop").await;
    revoke(&site, "team");

    site.submit(CommandKind::Release(spare)).await;
    let error = site.try_start(&resize("shop", "+32")).await.unwrap_err();
    assert!(error.to_string().contains("`server release`"), "{error}");

    let member = site.workers("shop").remove(0);
    let result = site.submit(CommandKind::Release(member)).await;
    assert!(
        matches!(&result, CommandResult::Done(message) if message.contains("has ended")),
        "{result:?}"
    );
    succeed(&site, resize("shop", "+32")).await;
}

#[tokio::test(start_paused = true)]
async fn quota_without_servers_ends_with_its_last_token() {
    let site = site_without_reserve(&[("web", 1)], 0);
    for name in ["old", "new"] {
        set_quota(&site, name, 48).await;
    }

    revoke(&site, "old");
    assert!(!site.snapshot().fleet.quotas["shop*"].revoked);
    revoke(&site, "new");
    assert!(site.snapshot().fleet.quotas.is_empty());
}

#[tokio::test(start_paused = true)]
async fn schedule_and_its_forecast_count_the_restricted_spares() {
    let mut site = site_without_reserve(&[("shop", 3)], 3);
    let captain = site.captain();
    set_quota(&site, "team", 80).await;
    let mut unusable = Vec::new();
    for _ in 0..2 {
        unusable.push(remove_worker(&site, "shop").await);
    }

    // The pool has 32 cores, and its restricted spares another 32 that it cannot use.
    captain.abort();
    for name in &unusable {
        site.fleet.inventory.get_mut(name).unwrap().enabled = false;
    }
    site.captain();
    site.wait_until("the spares are disabled", |snapshot| {
        (!snapshot.is_enabled(&unusable[0])).then_some(())
    })
    .await;
    site.idle_for(Duration::from_mins(1)).await;

    let warnings = schedule_minimum(&site, "64");
    assert!(warnings.contains("32 cores short"), "{warnings}");
    site.expect_runs(&["scale up"]).await;
    site.expect_decision(Schedule, Blocked, "quota of 80 cores")
        .await;
    assert_eq!(restricted_cores(&site), 80);
}

#[tokio::test(start_paused = true)]
async fn schedule_reuses_a_restricted_spare_when_the_quota_allows_no_other() {
    let site = site_without_reserve(&[("shop", 2)], 2);
    site.captain();
    set_quota(&site, "team", 48).await;
    let restricted = remove_worker(&site, "shop").await;

    schedule_minimum(&site, "48");
    site.expect_runs(&["scale up"]).await;
    assert!(site.workers("shop").contains(&restricted));
    assert_eq!(restricted_cores(&site), 48);
}

#[tokio::test(start_paused = true)]
async fn faked_failures_take_only_one_spare_above_a_revoked_quota() {
    let site = site_without_reserve(&[("shop", 2)], 3);
    site.captain();
    set_quota(&site, "team", 48).await;
    site.configure("shop", |settings| {
        settings.auto_heal = AutomationMode::Auto;
        settings.heal_after = SignedDuration::from_secs(30);
    });
    revoke(&site, "team");

    let workers = site.workers("shop");
    site.sim.break_down(&workers[0]);
    site.expect_runs(&["heal: replace", "heal: release"]).await;
    assert!(is_above_quota(&site));

    site.sim.break_down(&workers[1]);
    site.expect_decision(AutoHeal, Blocked, "exceeds the quota")
        .await;
    assert_eq!(restricted_cores(&site), 64);
    assert!(!site.alerts().is_empty());
}

#[tokio::test(start_paused = true)]
async fn replacement_is_exempt_only_by_the_size_of_the_replaced_server() {
    let site = site_without_reserve(&[("shop", 2)], 2);
    site.captain();
    set_quota(&site, "team", 48).await;
    let spares = shared_spares(&site);
    let replace_with = |spares: &[ServerName]| Replace {
        with: spares.iter().cloned().collect(),
        ..Replace::new("shop".parse().unwrap(), site.workers("shop").remove(0))
    };

    let too_large = replace_with(&spares).into();
    assert_exceeds_quota(&site.try_start(&too_large).await.unwrap_err());
    succeed(&site, replace_with(&spares[..1]).into()).await;
}

#[tokio::test(start_paused = true)]
async fn alert_lasts_while_the_quota_would_prevent_a_replacement() {
    let site = site_without_reserve(&[("shop", 2)], 1);
    site.captain();
    let replace = || Replace::new("shop".parse().unwrap(), site.workers("shop").remove(0)).into();

    set_quota(&site, "lowered", 32).await;
    assert!(is_above_quota(&site));
    assert_exceeds_quota(&site.try_start(&replace()).await.unwrap_err());

    set_quota(&site, "raised", 48).await;
    assert!(!is_above_quota(&site));
    succeed(&site, replace()).await;
}

#[tokio::test(start_paused = true)]
async fn pool_at_its_quota_is_restored_onto_a_spare() {
    let site = site_without_reserve(&[], 4);
    site.captain();
    site.idle_for(Duration::from_mins(1)).await;
    succeed(&site, create_with("shop", 1, Some(VIP))).await;
    let backups = BackupDir::new();
    succeed(&site, backups.request("shop")).await;
    let members = site.pool("shop").unwrap().members;
    let cores = members.values().map(|member| member.capacity.cores).sum();
    set_quota(&site, "team", cores).await;

    site.lose(&site.control_planes("shop"), &[]).await;
    let restore = site.inspect(backups.restore("shop")).await.unwrap();
    site.wait_for_outcome(site.start(restore.into()).await)
        .await;
    assert!(site.sim.nodes("shop").is_some());
}

#[tokio::test(start_paused = true)]
async fn open_run_of_another_pool_keeps_its_share_and_can_finish() {
    let site = site_without_reserve(&[("shop-a", 1), ("shop-b", 1)], 2);
    site.captain();
    set_quota(&site, "team", 80).await;
    let spares = shared_spares(&site);
    let previewed = site.plan(&change("shop-b", &[&spares[1]], &[])).await;

    let run = site.start(change("shop-a", &[&spares[0]], &[])).await;
    site.submit(CommandKind::Pause(run)).await;
    let confirm = CommandKind::Confirm(Box::new(previewed.unwrap()));
    let CommandResult::Rejected(error) = site.submit(confirm).await else {
        panic!("both runs got the same room");
    };
    assert_exceeds_quota(&error);

    set_quota(&site, "smaller", 16).await;
    site.submit(CommandKind::Resume(run)).await;
    site.expect_success(run).await;
}

#[tokio::test(start_paused = true)]
async fn second_run_of_a_move_obeys_a_quota_that_was_lowered_meanwhile() {
    let site = site_without_reserve(&[("shop", 1), ("web", 2)], 0);
    site.captain();
    set_quota(&site, "team", 48).await;
    let server = site.workers("web").remove(0);
    let (web, shop) = ("web".parse().unwrap(), "shop".parse().unwrap());

    let run = site
        .start(Move::one(server.clone(), web, shop).into())
        .await;
    set_quota(&site, "smaller", 32).await;

    let outcome = site.wait_for_outcome(run).await;
    assert_eq!(outcome, Outcome::SucceededWithout(vec![server]));
    assert_exceeds_quota(&site.run(run).proposed.unwrap());
}

#[tokio::test(start_paused = true)]
async fn move_within_a_scope_above_its_quota_succeeds() {
    let site = site_without_reserve(&[("shop-a", 2), ("shop-b", 1)], 0);
    site.captain();
    set_quota(&site, "team", 32).await;
    let server = site.workers("shop-a").remove(0);
    let fields = [("servers", server.as_str()), ("to", "shop-b")];

    succeed(&site, site.request("server move", &fields)).await;
    site.wait_until("the worker has moved", |snapshot| {
        let is_idle = snapshot.fleet.busy.is_empty();
        (is_idle && snapshot.fleet.pool_of(&server)?.name.as_str() == "shop-b").then_some(())
    })
    .await;
}
