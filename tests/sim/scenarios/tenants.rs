//! What one pool, or the holder of a scoped token, cannot do to the others. Every server has 16 cores.

use std::{sync::Arc, time::Duration};

use jiff::SignedDuration;
use pooldeck_captain::{AuditSink, CaptainOptions};
use pooldeck_commands::admit;
use pooldeck_model::{
    Actor,
    Automation::{AutoHeal, Autoscale},
    AutomationMode, BackupSettings, Bytes, Capacity, ConnectErrorKind, PendingCleanup, PoolUpdate,
    RunId, ServerName,
    auth::{
        access::{AccessChange, AccessRequest, AccessRole},
        token::{Token, TokenRole},
    },
    cluster::logs::LogRequest,
    host::vm::{VmCommand, VmRequest},
    pool::{pool_update::BackupUpdate, target::ResizeCause},
};
use pooldeck_planner::{
    ops::{Backup, Move, Request, Resize},
    plan::Site,
};
use pooldeck_sim::LinkFault;
use pooldeck_state::{
    rules::hold::Conditions,
    run::Outcome,
    store::{
        Commit, Store,
        command::{Command, CommandKind, CommandResult},
        decision::DecisionState::{Blocked, Idle},
        record::key,
    },
};

use super::quotas::set_quota;
use crate::support::{
    backups::BackupDir,
    site::{TestSite, create, resize},
};

fn apply(site: &TestSite, change: CommandKind) {
    let now = site.sim.clock.now();
    pooldeck_client::send(&*site.store, &"ops1".into(), change, now).unwrap();
}

/// Creates an operator token for `shop*`, and waits until the captain has seen it.
pub(super) async fn shop_token(site: &TestSite) -> Token {
    let token = Token {
        name: "shop".parse().unwrap(),
        role: TokenRole::Operator,
        pools: vec!["shop*".parse().unwrap()],
        quota: Capacity::default(),
        networks: Vec::new(),
        created: jiff::Timestamp::UNIX_EPOCH,
        expires: site.sim.clock.now() + SignedDuration::from_hours(2400),
        sha256: String::new(),
    };
    apply(site, CommandKind::CreateToken(token.clone()));
    site.wait_until("the tenancy is recorded", |it| {
        (!it.fleet.tenancies.is_empty()).then_some(())
    })
    .await;
    token
}

pub(super) fn change(pool: &str, add: &[&ServerName], remove: &[&ServerName]) -> Request {
    let Request::Resize(mut request) = resize(pool, "+1") else {
        unreachable!()
    };
    request.cores = None;
    request.add = add.iter().copied().cloned().collect();
    request.remove = remove.iter().copied().cloned().collect();
    request.into()
}

pub(super) async fn succeed(site: &TestSite, request: Request) {
    let run = site.start(request).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
}

/// Removes a worker from `pool`, and returns it once it has been probed as a spare.
pub(super) async fn remove_worker(site: &TestSite, pool: &str) -> ServerName {
    let worker = site.workers(pool).remove(0);
    succeed(site, change(pool, &[], &[&worker])).await;
    site.wait_until("probed", |it| {
        let probed = it.observed.servers[&worker].facts_at?;
        (it.fleet.released_at[&worker] < probed).then_some(())
    })
    .await;
    worker
}

pub(super) async fn refusal(site: &TestSite, request: Request) -> String {
    site.plan(&request).await.unwrap_err().to_string()
}

async fn await_unreachable(site: &TestSite, servers: &[ServerName]) {
    for name in servers {
        let error = Some(ConnectErrorKind::Unreachable);
        site.sim.set_connect_error(name, error);
    }
    site.wait_until("a heartbeat after the failures", |it| {
        let errors = servers.iter().map(|name| {
            let error = it.observed.servers.get(name)?.error.as_ref();
            error.map(|it| it.since)
        });
        let last = errors.collect::<Option<Vec<_>>>()?.into_iter().max()?;
        (last + SignedDuration::from_secs(20) < it.captain.as_ref()?.at).then_some(())
    })
    .await;
}

fn members(site: &TestSite, pool: &str) -> Vec<ServerName> {
    site.pool(pool).unwrap().members.into_keys().collect()
}

fn is_partitioned(site: &TestSite) -> bool {
    site.snapshot().captain.unwrap().partition.is_some()
}

fn enable_auto_heal(site: &TestSite, pool: &str) {
    site.configure(pool, |it| {
        (it.auto_heal, it.heal_after) = (AutomationMode::Auto, SignedDuration::from_secs(30));
    });
}

#[tokio::test(start_paused = true)]
async fn quota_ignores_a_smaller_report_and_counts_pending_cleanups() {
    let site = TestSite::uniform(&[("shop", 2)], 1);
    site.captain();
    let token = set_quota(&site, "shop", 63).await;
    let worker = site.workers("shop").remove(0);
    site.sim.machine(&worker, |it| {
        it.hardware.capacity = Capacity::new(1, Bytes::gib(2));
    });
    site.wait_until("the report is stored", |it| {
        (it.fleet.pools["shop"].members[&worker].capacity.cores == 1).then_some(())
    })
    .await;
    let error = refusal(&site, resize("shop", "+16")).await;
    assert!(error.contains("would have 64 cores"), "{error}");
    let mut fleet = site.snapshot().fleet;
    assert_eq!(
        fleet.usage_of_token(&token),
        Capacity::new(48, Bytes::gib(192))
    );

    let pool = fleet.pools.get_mut("shop").unwrap();
    let cleanup = PendingCleanup {
        pool: pool.name.clone(),
        machine: pool.members.remove(&worker).unwrap().machine,
        run: RunId(1),
        since: site.sim.clock.now(),
        reason: "unreachable".to_owned(),
    };
    fleet.pending_cleanups.insert(worker, cleanup);
    assert_eq!(fleet.usage_of_token(&token).cores, 48);
    fleet.pending_cleanups.clear();
    assert_eq!(fleet.usage_of_token(&token).cores, 32);
}

#[tokio::test(start_paused = true)]
async fn server_of_a_revoked_token_stays_in_its_scope_until_released() {
    let site = TestSite::uniform(&[("shop", 3), ("web", 2)], 0);
    site.captain();
    let token = shop_token(&site).await;
    apply(&site, CommandKind::RevokeToken(token.name));
    let server = remove_worker(&site, "shop").await;
    let moved = Move::one(
        site.workers("shop").remove(0),
        "shop".parse().unwrap(),
        "web".parse().unwrap(),
    );
    for request in [
        change("web", &[&server], &[]),
        resize("web", "+16"),
        create("db", 16, 1),
        moved.into(),
    ] {
        let error = refusal(&site, request).await;
        assert!(error.contains("pooldeck server release"), "{error}");
    }
    let plan = site.plan(&resize("shop", "+16")).await.unwrap();
    assert_eq!(
        plan.summary.incoming[0].origin_suffix(),
        ", previously in shop"
    );

    site.configure_fleet(|it| it.reserve_spares = 0);
    site.configure("web", |it| it.autoscale = AutomationMode::Auto);
    site.sim
        .deploy("web", "ml/train", 3, None, (10_000, Bytes::gib(1)));
    site.expect_decision(Autoscale, Blocked, "spare").await;

    site.submit(CommandKind::Release(server)).await;
    site.expect_runs(&["scale up"]).await;
}

#[tokio::test(start_paused = true)]
async fn pool_is_released_as_a_whole_once_no_token_covers_it() {
    let site = TestSite::uniform(&[("shop", 2)], 0);
    site.captain();
    let token = shop_token(&site).await;
    let release = CommandKind::Release(site.workers("shop").remove(0));
    let now = site.sim.clock.now();
    assert!(pooldeck_commands::preview(&site.snapshot(), &release, now).is_err());

    apply(&site, CommandKind::RevokeToken(token.name));
    site.submit(release).await;
    remove_worker(&site, "shop").await;
    assert_eq!(site.snapshot().fleet.tenancies.len(), 0);
}

#[tokio::test(start_paused = true)]
async fn server_that_joins_after_a_revocation_is_restricted_and_its_old_data_is_named() {
    let site = TestSite::uniform(&[("shop", 1), ("web", 2)], 0);
    site.captain();
    let token = shop_token(&site).await;
    apply(&site, CommandKind::RevokeToken(token.name));
    let server = remove_worker(&site, "web").await;
    let request = change("shop", &[&server], &[]);
    let cautions = site.plan(&request).await.unwrap().summary.cautions;
    assert!(
        cautions
            .iter()
            .any(|it| it.contains("pool web left on the disks")),
        "{cautions:?}"
    );
    succeed(&site, request).await;
    assert!(site.snapshot().fleet.tenancies.contains_key(&server));
}

#[tokio::test(start_paused = true)]
async fn restricted_spare_that_reports_less_hardware_is_not_used() {
    let site = TestSite::uniform(&[("shop", 2)], 0);
    site.captain();
    shop_token(&site).await;
    let server = remove_worker(&site, "shop").await;
    site.sim
        .machine(&server, |it| it.hardware.capacity.cores = 4);
    site.wait_until("the report arrives", |it| {
        (it.observed.servers[&server].facts.as_ref()?.capacity.cores == 4).then_some(())
    })
    .await;
    refusal(&site, change("shop", &[&server], &[])).await;
    // A new machine ID would hide the loss from the probes, but not from the tenancy.
    let tenancy = &site.snapshot().fleet.tenancies[&server];
    let reported = Capacity::new(4, tenancy.capacity.memory);
    let objection = tenancy.objection(&server, reported, &"shop".parse().unwrap());
    assert!(objection.unwrap().contains("reports less hardware"));
}

#[tokio::test(start_paused = true)]
async fn repair_budget_is_per_pool() {
    let site = TestSite::uniform(&[("shop", 3), ("web", 3)], 0);
    site.configure_fleet(|it| it.max_repairs_per_hour = 1);
    site.captain();
    for (pool, runs) in [("shop", 1), ("web", 2)] {
        enable_auto_heal(&site, pool);
        let worker = site.workers(pool).remove(0);
        site.sim.machine(&worker, |it| it.boot.kubelet = false);
        site.expect_runs(&vec!["heal: restart"; runs]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn outage_of_a_tenant_does_not_stop_repairs_elsewhere() {
    let site = TestSite::uniform(&[("shop", 5), ("web", 3)], 0);
    enable_auto_heal(&site, "web");
    site.captain();
    shop_token(&site).await;
    site.expect_decision(AutoHeal, Idle, "no node").await;
    await_unreachable(&site, &members(&site, "shop")).await;
    let worker = site.workers("web").remove(0);
    site.sim.machine(&worker, |it| it.boot.kubelet = false);
    site.expect_runs(&["heal: restart"]).await;
    let snapshot = site.snapshot();
    let outage = snapshot
        .observed
        .servers
        .values()
        .filter_map(|it| it.error.as_ref());
    let since = outage.map(|it| it.since).min().unwrap();
    // An outage stops counting after 15 minutes in any case.
    assert!(site.sim.clock.now().duration_since(since) < SignedDuration::from_mins(10));
}

#[tokio::test(start_paused = true)]
async fn failures_within_one_pool_or_scope_are_not_a_partition() {
    for (pools, has_token, expected) in [(1, false, false), (2, true, false), (2, false, true)] {
        let site = TestSite::uniform(&[("shop-a", 3), ("shop-b", 1), ("web", 1)], 0);
        let captain = site.captain();
        site.plan(&resize("web", "+0")).await.ok();
        if has_token {
            shop_token(&site).await;
        }
        let failing = ["shop-a", "shop-b"].map(|pool| members(&site, pool));
        await_unreachable(&site, &failing[..pools].concat()).await;
        assert_eq!(is_partitioned(&site), expected, "{pools} {has_token}");
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn fleet_with_one_pool_still_detects_a_partition() {
    let site = TestSite::uniform(&[("web", 3)], 0);
    site.captain();
    site.plan(&resize("web", "+0")).await.ok();
    await_unreachable(&site, &members(&site, "web")).await;
    assert!(is_partitioned(&site));
}

#[tokio::test(start_paused = true)]
async fn server_cannot_take_the_hardware_id_of_another() {
    let site = TestSite::uniform(&[("shop", 1), ("web", 1)], 0);
    site.captain();
    let [attacker, victim] = ["shop", "web"].map(|pool| site.workers(pool).remove(0));
    let before = site.snapshot().records;
    let seed = site.sim.machine(&victim, |it| it.hardware.seed).unwrap();
    site.sim.machine(&attacker, |it| it.hardware.seed = seed);
    site.wait_until("the report arrives", |it| {
        let facts = it.observed.servers.get(&attacker)?.facts.as_ref()?;
        (facts.hardware == before[&victim].hardware).then_some(())
    })
    .await;
    let pinned = &site.snapshot().records[&attacker].hardware;
    assert_eq!(*pinned, before[&attacker].hardware);
}

#[tokio::test(start_paused = true)]
async fn token_cannot_restrict_more_spares_than_its_quota() {
    let site = TestSite::uniform(&[("shop", 2)], 2);
    site.captain();
    set_quota(&site, "shop", 48).await;
    let used = remove_worker(&site, "shop").await;
    let fleet = site.snapshot().fleet;
    let mut spares = fleet
        .servers
        .keys()
        .filter(|it| fleet.pool_of(it).is_none());
    let shared = spares.find(|it| **it != used).unwrap();

    let error = refusal(&site, change("shop", &[shared], &[])).await;
    assert!(error.contains(used.as_str()), "{error}");
    let plan = site.plan(&resize("shop", "+16")).await.unwrap();
    assert_eq!(plan.policy.joining, [used].into());
}

#[tokio::test(start_paused = true)]
async fn token_cannot_occupy_every_slot_for_log_collection() {
    let site = TestSite::uniform(&[("shop", 1), ("web", 1)], 0);
    site.captain();
    let token = shop_token(&site).await;
    for name in members(&site, "shop") {
        site.sim
            .set_link_fault(&name, Some(LinkFault::Slow(50_000)));
    }
    let logs = |pool: &str| {
        CommandKind::CollectLogs(LogRequest::new(
            pool.parse().unwrap(),
            SignedDuration::from_hours(1),
        ))
    };
    let keys = [0, 1, 2].map(|_| {
        pooldeck_client::send(
            &*site.store,
            &token.actor(),
            logs("shop"),
            site.sim.clock.now(),
        )
        .unwrap()
        .into_text()
    });
    let result = site.submit(logs("web")).await;
    assert!(matches!(result, CommandResult::Logs(_)), "{result:?}");
    let commands = site.snapshot().commands;
    assert!(keys.iter().all(|key| commands[key].result.is_none()));
}

#[tokio::test(start_paused = true)]
async fn second_run_of_a_move_does_not_start_during_a_stop() {
    let site = TestSite::uniform(&[("shop", 2), ("web", 1)], 0);
    site.captain();
    let server = site.workers("shop").remove(0);
    let (from, to) = ("shop".parse().unwrap(), "web".parse().unwrap());
    let run = site.start(Move::one(server.clone(), from, to).into()).await;
    apply(&site, CommandKind::Stop { all: false });
    assert_eq!(
        site.wait_for_outcome(run).await,
        Outcome::SucceededWithout(vec![server])
    );
    assert!(site.snapshot().fleet.busy.is_empty());
}

#[tokio::test(start_paused = true)]
async fn backups_of_a_token_do_not_displace_those_of_an_admin() {
    let (site, dir) = (TestSite::uniform(&[("shop", 1)], 0), BackupDir::new());
    site.captain();
    let token = shop_token(&site).await;
    let settings = BackupSettings {
        keep: 1,
        ..BackupSettings::new(dir.target.clone())
    };
    let update = PoolUpdate {
        backups: BackupUpdate::to(Some(settings)),
        ..PoolUpdate::new("shop".parse().unwrap())
    };
    site.submit(CommandKind::SetPool(Box::new(update))).await;
    let request = Request::from(Backup {
        pool: "shop".parse().unwrap(),
        to: None,
        recipients: Vec::new(),
    });
    succeed(&site, request.clone()).await;
    for _ in 0..2 {
        let plan = Box::new(site.plan(&request).await.unwrap());
        let CommandResult::Run(run) = submit_as(&site, &token, CommandKind::Confirm(plan)).await
        else {
            panic!("the backup did not start");
        };
        site.expect_success(run).await;
    }
    let files = dir.files();
    let names = files.iter().map(|file| file.to_string_lossy());
    let count = |kind| names.clone().filter(|name| name.contains(kind)).count();
    assert_eq!((count(".manual."), count(".token.")), (1, 1));
}

#[tokio::test(start_paused = true)]
async fn only_the_captain_sets_the_cause_of_a_resize() {
    let site = TestSite::uniform(&[("shop", 2)], 0);
    site.captain();
    let token = shop_token(&site).await;

    for cause in [ResizeCause::Schedule, ResizeCause::Autoscale] {
        let request = Resize {
            remove: [site.workers("shop").remove(0)].into(),
            cause,
            ..Resize::unchanged("shop".parse().unwrap())
        };
        let plan = site.plan(&request.into()).await.unwrap();
        let confirm = CommandKind::Confirm(Box::new(plan));
        let by_token = submit_as(&site, &token, confirm.clone()).await;
        for result in [by_token, site.submit(confirm).await] {
            assert!(
                matches!(&result, CommandResult::Rejected(error) if error.message.contains("only the captain")),
                "{result:?}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn client_forges_neither_an_automatic_vm_nor_the_summary_of_a_backup() {
    let (site, dir) = (TestSite::uniform(&[("shop", 1)], 0), BackupDir::new());
    site.captain();
    let pool = "shop".parse().unwrap();
    let vm = CommandKind::Vm(VmCommand::Create(VmRequest::for_pool(&pool)));
    let (snapshot, now) = (site.snapshot(), site.sim.clock.now());
    let command = Command::new("ops1".into(), now, vm);
    let admitted = admit(&Conditions::of(&snapshot), &Site::default(), &command, now);
    let error = admitted.unwrap_err();
    assert!(error.message.contains("only the captain"), "{error}");

    let backup = Backup {
        pool,
        to: Some(dir.target.destination.clone()),
        recipients: dir.target.recipients.clone(),
    };
    succeed(&site, backup.into()).await;
    let mut restore = site.inspect(dir.restore("shop")).await.unwrap();
    restore.archive.as_mut().unwrap().taken_at -= SignedDuration::from_secs(1);
    let error = site.try_start(&restore.into()).await.unwrap_err();
    assert!(error.message.contains("has not verified"), "{error}");
}

/// Submits a command as `token`, and waits for its result.
async fn submit_as(site: &TestSite, token: &Token, kind: CommandKind) -> CommandResult {
    let (by, now) = (Actor::Token(token.name.clone()), site.sim.clock.now());
    let key = pooldeck_client::send(&*site.store, &by, kind, now)
        .unwrap()
        .into_text();
    site.wait_until("the result", |snapshot| {
        snapshot.commands.get(&key)?.result.clone()
    })
    .await
}

#[tokio::test(start_paused = true)]
async fn unreadable_run_affects_only_itself() {
    let site = TestSite::uniform(&[("shop", 1), ("web", 1)], 2);
    let captain = site.captain();
    let run = site.start(resize("shop", "+16")).await;
    captain.abort();
    let nested = "[".repeat(125) + &"]".repeat(125);
    let event = format!(
        r#"{{"at":"2026-01-01T00:00:00Z","kind":{{"reported":{{"action":"claim","value":{nested},"reboot_seconds":null}}}}}}"#
    );
    let mut commit = Commit::default();
    commit
        .writes
        .insert(key::event(run, site.run(run).events), Some(event));
    assert!(commit.check_decodable(&*site.store).is_err());
    site.store.commit(&commit).unwrap();

    site.captain();
    assert!(site.has_alert(&format!("fleet/run-{}-unreadable", run.0)));
    succeed(&site, resize("web", "+16")).await;
    site.submit(CommandKind::Cancel(run)).await;
    assert!(site.snapshot().unreadable_runs.is_empty());
}

#[tokio::test(start_paused = true)]
async fn token_cannot_reserve_address_space_that_is_not_assigned_to_it() {
    let site = TestSite::uniform(&[("shop", 1)], 2);
    site.captain();
    let mut token = shop_token(&site).await;
    let Request::Create(mut request) = create("shop-b", 16, 1) else {
        unreachable!()
    };
    request.pod_cidr = "100.64.0.0/10".parse().ok();
    let (plan, fleet) = (
        site.plan(&request.into()).await.unwrap(),
        site.snapshot().fleet,
    );
    let error = token
        .check_addresses(&fleet, plan.pool.as_ref().unwrap())
        .unwrap_err();
    assert!(
        error.message.contains("100.64.0.0/10 is not assigned"),
        "{error}"
    );
    token.networks.push("100.64.0.0/10".parse().unwrap());
    token
        .check_addresses(&fleet, plan.pool.as_ref().unwrap())
        .unwrap();
}

#[tokio::test(start_paused = true)]
async fn restriction_follows_a_renamed_server() {
    let mut site = TestSite::uniform(&[("shop", 2)], 0);
    let captain = site.captain();
    shop_token(&site).await;
    let old = remove_worker(&site, "shop").await;
    captain.abort();
    let mut server = site.fleet.inventory.remove(&old).unwrap();

    // Another node of its chassis has the same serial number, and sorts before the new name.
    let sibling = site.fleet.inventory.keys().next().unwrap().clone();
    let records = site.snapshot().records;
    let mut record = records[&sibling].clone();
    record.hardware = records[&old].hardware.clone();
    site.write(
        pooldeck_state::store::record::key::server(&sibling),
        &record,
    );

    let new: ServerName = "z-renamed".parse().unwrap();
    server.name = new.clone();
    site.fleet.inventory.insert(new.clone(), server);
    site.captain();
    site.wait_until("the new name is restricted", |snapshot| {
        snapshot.fleet.tenancies.contains_key(&new).then_some(())
    })
    .await;
}

fn grant(id: &str) -> CommandKind {
    let ttl = AccessRequest::DEFAULT_TTL;
    let request = AccessRequest::new("ann", AccessRole::ClusterAdmin, None, ttl).unwrap();
    let change = AccessChange::Issue {
        id: id.to_owned(),
        request,
    };
    CommandKind::Access("shop".parse().unwrap(), change)
}

#[tokio::test(start_paused = true)]
async fn grants_of_a_revoked_token_are_deleted_once_the_cluster_responds() {
    let site = TestSite::uniform(&[("shop", 1)], 0);
    site.captain();
    let token = shop_token(&site).await;
    let issue = |by: Actor, id| {
        pooldeck_commands::execute(
            &*site.store,
            &Command::new(by, site.sim.clock.now(), grant(id)),
        )
    };
    issue(token.actor(), "ann-1").unwrap();
    apply(&site, CommandKind::Stop { all: false });
    assert!(
        issue(token.actor(), "ann-2").is_err(),
        "a stop blocks tokens"
    );
    issue("ops1".into(), "ann-3").unwrap();

    let control_plane = site.control_planes("shop").remove(0);
    await_unreachable(&site, std::slice::from_ref(&control_plane)).await;
    apply(&site, CommandKind::RevokeToken(token.name));
    site.idle_for(Duration::from_mins(2)).await;
    assert!(site.has_alert("shop/revocation"));
    site.sim.set_connect_error(&control_plane, None);
    site.wait_until("only the operator's grant is left", |snapshot| {
        snapshot.grants.keys().eq(["ann-3"]).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn protected_grants_do_not_delay_the_others_and_the_alert_names_the_cause() {
    let site = TestSite::uniform(&[("shop", 1)], 0);
    site.captain();
    let token = shop_token(&site).await;

    // They fill more than one batch, and sort before the other grant.
    let protected: Vec<_> = (10..35).map(|number| format!("ann-{number}")).collect();
    for id in protected.iter().map(String::as_str).chain(["ann-99"]) {
        let command = Command::new(token.actor(), site.sim.clock.now(), grant(id));
        pooldeck_commands::execute(&*site.store, &command).unwrap();
    }
    site.sim.cluster("shop", |cluster| {
        cluster.protected_grants.clone_from(&protected);
    });

    apply(&site, CommandKind::RevokeToken(token.name));
    site.wait_until("only the protected grants are left", |snapshot| {
        snapshot.grants.keys().eq(&protected).then_some(())
    })
    .await;

    site.idle_for(Duration::from_mins(2)).await;
    let status = pooldeck_status::FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let mut alerts = status.alerts.iter();
    let alert = alerts
        .find(|alert| alert.id.as_str() == "shop/revocation")
        .unwrap();
    assert!(
        alert.message.ends_with("denied by an admission policy"),
        "{}",
        alert.message
    );
    assert!(
        alert.hint.contains("their ServiceAccounts"),
        "{}",
        alert.hint
    );

    site.sim
        .cluster("shop", |cluster| cluster.protected_grants.clear());
    site.wait_until("no grant is left", |snapshot| {
        snapshot.grants.is_empty().then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn token_cannot_displace_its_entries_from_the_exported_audit_log() {
    let (site, directory) = (
        TestSite::uniform(&[("shop", 1)], 0),
        tempfile::tempdir().unwrap(),
    );
    let file = directory.path().join("logs/audit.log");
    let options = CaptainOptions {
        audit_log: Some(AuditSink::File(file.clone())),
        ..site.options()
    };
    let sim = Arc::new(site.sim.clone());
    tokio::spawn(pooldeck_captain::captain(
        site.store.clone(),
        sim.clone(),
        sim,
        options,
    ));
    let token = shop_token(&site).await;
    let issue = |number| {
        let command = Command::new(
            token.actor(),
            site.sim.clock.now(),
            grant(&format!("ann-{number}")),
        );
        pooldeck_commands::execute(&*site.store, &command).unwrap();
    };
    (0..300).for_each(issue);
    site.idle_for(Duration::from_mins(5)).await;
    assert!(site.has_alert("fleet/audit-export"));

    std::fs::create_dir(file.parent().unwrap()).unwrap();
    site.idle_for(Duration::from_mins(5)).await;
    let exported = std::fs::read_to_string(file).unwrap();
    assert_eq!(exported.matches("grant access").count(), 300);
    assert!(site.snapshot().audit_log.len() < 300 && !site.has_alert("fleet/audit-export"));
}

#[tokio::test(start_paused = true)]
async fn kubeconfig_of_a_pool_without_an_api_names_its_run() {
    let site = TestSite::uniform(&[("web", 1)], 2);
    let _captain = site.captain();
    let run = site.start(crate::support::site::create("new", 1, 1)).await;
    let access = pooldeck_client::access::PoolAccess {
        store: &*site.store,
        snapshot: &site.snapshot(),
        pool: &site.pool("new").unwrap(),
        by: &"ops1@jump1".into(),
    };
    let error = access.admin(None).err().unwrap().to_string();
    assert!(error.contains(&format!("run {run}")), "{error}");
}
