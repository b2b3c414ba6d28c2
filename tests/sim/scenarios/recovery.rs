//! Rebuilding the store from servers and clusters after losing it at any commit.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use pooldeck_captain::{CaptainOptions, InventoryProvider, captain};
use pooldeck_fixtures::sampling::{is_exhaustive, sample};
use pooldeck_model::{
    Bytes, Capacity, Epoch, PoolName, Quarantine, Role, RunId, ScriptVerb, ServerName, ServerState,
    server_state,
};
use pooldeck_planner::ops::{Clean, Destroy, Request};
use pooldeck_recovery::{
    BackupFile, Evidence, Recovery, RecoveryKey, SavedConfiguration, collect::collect_evidence,
    rebuild, require_empty, write,
};
use pooldeck_sim::ScriptFault;
use pooldeck_state::{
    run::Outcome,
    store::{
        Commit, Store,
        command::{CommandKind, CommandResult},
        kind::{self, RecordKind},
        record::{RecoveryRecord, key},
    },
};
use tokio::sync::watch;

use super::{
    adopt::{inspect, servers, unmanaged_site},
    cleanup::force_remove_worker,
    interference::edit_inventory,
    state_backup::{await_backups, backups, maintenance},
};
use crate::{
    crash::{remove_worker, stride},
    support::{
        control_planes::{VIP, create_with},
        site::{TestSite, create, describe_run, destroy, resize},
    },
};

fn recovery_site(backups: bool) -> TestSite {
    let site = TestSite::new(18, 3);
    site.store.backups.store(backups, Ordering::SeqCst);
    add_foreign_step_logs(&site);
    site
}

/// Adds step logs of another fleet with the same run numbers, which recovery must ignore.
fn add_foreign_step_logs(site: &TestSite) {
    site.sim.with(|world| {
        let machines = world.machines.iter_mut();
        for (_, machine) in machines.filter(|(name, _)| !site.store.off_limits.contains(*name)) {
            let steps = (1..=4).flat_map(|run| (0..=40).map(move |step| (run, step)));
            let lines = steps.map(|(run, step)| format!("{run} {step} apply 0123456789abcdef"));
            machine.disk.applied.extend(lines);
        }
    });
}

fn inventory_of(site: &TestSite) -> BTreeMap<ServerName, pooldeck_model::Server> {
    match site.options().source {
        InventoryProvider::Fixed(listed) => listed,
        InventoryProvider::Path(_) | InventoryProvider::Dynamic(_) => unreachable!(),
    }
}

fn step_logs(site: &TestSite) -> BTreeMap<ServerName, Vec<String>> {
    let servers = inventory_of(site).into_keys();
    servers
        .map(|name| {
            let lines = site.sim.applied(&name);
            (name, lines)
        })
        .collect()
}

/// Collects evidence twice and asserts that this is read-only and repeatable.
async fn collect_and_rebuild(site: &TestSite) -> (Evidence, Recovery) {
    let before = (step_logs(site), site.sim.claims());
    // Units started by the lost captain may finish during collection.
    let is_quiet = site.sim.with(|world| {
        let mut units = world
            .machines
            .values()
            .flat_map(|it| it.boot.units.values());
        units.all(|unit| unit.result.is_some())
    });
    let clock = site.sim.clock;
    let servers = inventory_of(site);
    let at = clock.now();
    let evidence = collect_evidence(&site.sim, &servers, None, true, || at)
        .await
        .unwrap();
    let rebuilt = rebuild(&evidence);
    let again = rebuild(
        &collect_evidence(&site.sim, &servers, None, true, || at)
            .await
            .unwrap(),
    );
    if is_quiet && rebuilt.busy.is_empty() {
        assert_eq!(
            (step_logs(site), site.sim.claims()),
            before,
            "collection must be read-only"
        );
        assert_eq!(format!("{:?}", again.pools), format!("{:?}", rebuilt.pools));
        assert_eq!(again.cleanups, rebuilt.cleanups);
        assert_eq!(again.conflicts, rebuilt.conflicts);
    }
    (evidence, rebuilt)
}

/// Rebuilds the store into the site's empty one.
pub async fn recover_store(site: &TestSite) -> (Evidence, Recovery) {
    require_empty(&site.snapshot()).unwrap();
    let (evidence, rebuilt) = loop {
        let (evidence, rebuilt) = collect_and_rebuild(site).await;
        if rebuilt.busy.is_empty() {
            break (evidence, rebuilt);
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
    };
    let unresolved = rebuilt
        .conflicts
        .iter()
        .filter_map(|it| it.subject.parse().ok());
    *site.store.unresolved.lock().unwrap() = unresolved.collect();
    let revision = site.store.revision().unwrap();
    write(
        site.store.as_ref(),
        revision,
        &evidence,
        &rebuilt,
        "ops1@jump2",
    )
    .unwrap();
    assert!(
        write(
            site.store.as_ref(),
            revision,
            &evidence,
            &rebuilt,
            "ops1@jump2"
        )
        .is_err()
    );
    assert!(site.snapshot().runs.is_empty(), "runs must not be restored");
    assert!(rebuilt.epoch > evidence.highest_epoch());
    (evidence, rebuilt)
}

/// Waits for automatic cleanups, then cleans the servers that were left to the operator.
async fn finish_recovery(site: &TestSite, context: &str) {
    let cleaned = site.wait_until("cleanup finished", |snapshot| {
        let fleet = &snapshot.fleet;
        // Only a probe shows which servers were left to the operator.
        let is_probed = snapshot.observed.servers.len() >= fleet.servers.len().max(1);
        (is_probed && fleet.pending_cleanups.is_empty() && fleet.busy.is_empty()).then_some(())
    });
    cleaned.await;
    let left: Vec<ServerName> = {
        let (snapshot, now) = (site.snapshot(), site.sim.clock.now());
        let names = snapshot.fleet.servers.keys();
        let left = names.filter(|name| {
            let observed = snapshot.observed.servers.get(*name);
            matches!(
                server_state(&snapshot.fleet, observed, name, now),
                ServerState::NeedsCleanup(_)
            )
        });
        left.cloned().collect()
    };
    for server in left {
        run_to_success(site, Request::Clean(Clean::new(server)), context).await;
    }
    site.store.unresolved.lock().unwrap().clear();
}

async fn run_to_success(site: &TestSite, request: Request, context: &str) {
    let run = site.start(request).await;
    let outcome = site.wait_for_outcome(run).await;
    let details = describe_run(&site.run(run));
    assert_eq!(outcome, Outcome::Succeeded, "{context}: {details}");
}

fn requests() -> [(&'static str, Request); 4] {
    [
        ("fast", create("fast", 4, 4)),
        ("batch", resize("batch", "+4")),
        ("web", remove_worker(&recovery_site(false), "web")),
        ("lab", destroy("lab")),
    ]
}

/// Runs the request until commit `at`. Returns false if the run finished first.
async fn crash_at_commit(site: &TestSite, request: &Request, at: u64) -> bool {
    *site.store.crash_at.lock().unwrap() = Some((at, true));
    let captain = site.captain();
    let dead = async {
        while !site.store.crashed.load(Ordering::SeqCst) {
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    let completes = async {
        let run = site.start(request.clone()).await;
        site.wait_for_outcome(run).await
    };
    let died = tokio::select! {
        () = dead => true,
        _ = completes => false,
    };
    captain.abort();
    died
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Backups {
    None,
    BeforeRun,
    MidRun,
}

/// Returns the number of open runs found in all backups.
async fn recover_at_each_commit(backups: Backups) -> usize {
    let (mut tried, mut open_runs, mut failed) = (0, 0, Vec::new());
    // Earlier commits precede the mid-run backup.
    let (first, step) = if backups == Backups::MidRun {
        (10, 11)
    } else {
        (0, 13)
    };
    for (name, request) in sample(1, requests()) {
        for at in (first..).step_by(stride(step)) {
            let context = format!("{name}: lost at commit {at}, backups: {backups:?}");
            let trial = lose_and_recover(name, request.clone(), at, backups, context.clone());
            // A separate task catches the panic, so that every failing commit is reported.
            match tokio::spawn(trial).await {
                Ok(None) => break,
                Ok(Some(open)) => open_runs += open,
                Err(reason) => failed.push(format!("{context}: {reason}")),
            }
            tried += 1;
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    let expected = if is_exhaustive() { 9 } else { 1 };
    assert!(tried >= expected, "only {tried} losses");
    open_runs
}

/// Loses and recovers the store once. Returns the number of open runs in the backup, or `None` if
/// the run finished first.
async fn lose_and_recover(
    name: &'static str,
    request: Request,
    at: u64,
    backups: Backups,
    context: String,
) -> Option<usize> {
    let mut site = recovery_site(backups != Backups::None).without_stretching();
    if backups == Backups::MidRun {
        slow_down(&site, name, &request);
    }
    let before = site.snapshot().fleet.pools;
    if !crash_at_commit(&site, &request, at).await {
        return None;
    }
    site.lose_store();
    let (evidence, rebuilt) = recover_store(&site).await;
    let off = site.sim.powered_off();
    assert!(
        rebuilt.unreachable.keys().all(|name| off.contains(name)),
        "{context}: {:?}",
        rebuilt.unreachable
    );

    let captain = site.captain();
    finish_recovery(&site, &context).await;
    // The backup predates the destroy, so the operator has to repeat it.
    if rebuilt.conflicts.iter().any(|it| it.subject == name) {
        let pool = name.parse().unwrap();
        let without_drain = true;
        let end = Request::Destroy(Destroy {
            pool,
            without_drain,
        });
        run_to_success(&site, end, &context).await;
    }
    site.assert_consistent();
    for (pool, original) in before.iter().filter(|(pool, _)| pool.as_str() != name) {
        let current = site.pool(pool.as_str()).unwrap();
        assert_eq!(current.members, original.members, "{context}: {pool}");
        assert_eq!(
            (current.pod_cidr, current.service_cidr),
            (original.pod_cidr, original.service_cidr)
        );
    }
    resubmit(&site, name, &request, &context).await;
    captain.abort();
    let backups = evidence.backups.values();
    Some(backups.map(|it| it.file.state.open_runs.len()).sum())
}

/// Submits the interrupted request again and asserts that it succeeds.
async fn resubmit(site: &TestSite, name: &str, request: &Request, context: &str) {
    let exists = site.pool(name).is_some();
    let again = match request {
        Request::Create(_) if exists => destroy(name),
        Request::Create(_) | Request::Resize(_) => request.clone(),
        _ if exists => request.clone(),
        _ => return,
    };
    let plan = site.plan(&again).await;
    if plan.is_ok_and(|plan| !plan.is_empty()) {
        run_to_success(site, again, context).await;
    }
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn store_is_recovered_at_any_commit_without_backup() {
    recover_at_each_commit(Backups::None).await;
}

#[tokio::test(start_paused = true)]
async fn store_is_recovered_at_any_commit_with_backup() {
    recover_at_each_commit(Backups::BeforeRun).await;
}

#[tokio::test(start_paused = true)]
async fn collection_is_read_only_and_nonempty_store_is_detected() {
    let site = recovery_site(true);
    let captain = site.captain();
    tokio::time::sleep(Duration::from_secs(40)).await;
    captain.abort();
    let before = (step_logs(&site), site.sim.claims());
    let (_, rebuilt) = collect_and_rebuild(&site).await;
    assert_eq!((step_logs(&site), site.sim.claims()), before);
    assert!(require_empty(&site.snapshot()).is_err());
    let pools: BTreeSet<&PoolName> = rebuilt.pools.keys().collect();
    let fleet = site.snapshot().fleet;
    assert_eq!(pools, fleet.pools.keys().collect());
    for (name, recovered) in &rebuilt.pools {
        let original = &fleet.pools[name];
        assert_eq!(recovered.pool.members, original.members, "{name}");
        let settings = |pool: &pooldeck_model::Pool| {
            (pool.desired, pool.settings.env.clone(), pool.repos.clone())
        };
        assert_eq!(settings(&recovered.pool), settings(original), "{name}");
    }
    assert!(
        rebuilt.cleanups.is_empty() && rebuilt.conflicts.is_empty(),
        "{:?}",
        rebuilt.conflicts
    );
}

/// Delays one step by seven minutes, so that a backup is taken mid-run.
fn slow_down(site: &TestSite, name: &str, request: &Request) {
    let (script, servers): (_, Vec<ServerName>) = match request {
        Request::Create(_) | Request::Resize(_) if !is_leaving(request) => (
            "prepare",
            site.snapshot().fleet.servers.into_keys().collect(),
        ),
        _ => {
            let pool = site.pool(name).unwrap();
            let control_planes = pool.with_role(Role::ControlPlane);
            (
                "drain",
                control_planes
                    .map(|(control_plane, _)| control_plane.clone())
                    .collect(),
            )
        }
    };
    for server in servers {
        site.sim.inject_fault(
            &server,
            script,
            ScriptVerb::Apply,
            ScriptFault::Slow(420),
            1,
        );
    }
}

fn is_leaving(request: &Request) -> bool {
    matches!(request, Request::Resize(params) if !params.remove.is_empty())
}

#[tokio::test(start_paused = true)]
async fn store_is_recovered_from_mid_run_backup() {
    let open_runs = recover_at_each_commit(Backups::MidRun).await;
    assert!(open_runs > 0, "no backup contained an open run");
}

#[tokio::test(start_paused = true)]
async fn server_moved_after_backup_is_in_its_new_pool() {
    for offline in [false, true] {
        recover_moved_server(offline).await;
    }
}

/// The evidence comes from the server itself or, if it is `offline`, from its new pool's API
/// server.
async fn recover_moved_server(offline: bool) {
    let mut site = recovery_site(true);
    let request = remove_worker(&site, "web");
    slow_down(&site, "web", &request);
    let captain = site.captain();
    let run = site.start(request).await;
    site.idle_for(Duration::from_mins(6)).await;
    assert!(site.run(run).is_open());
    site.store
        .backups
        .store(false, std::sync::atomic::Ordering::SeqCst);
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    let moved = site.run(run).plan().summary.outgoing[0].server.clone();
    let Request::Resize(mut params) = resize("batch", "+1") else {
        unreachable!()
    };
    (params.cores, params.add) = (None, [moved.clone()].into());
    tokio::time::sleep(Duration::from_secs(30)).await;
    let again = site.start(Request::Resize(params)).await;
    assert_eq!(
        site.wait_for_outcome(again).await,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(again))
    );
    captain.abort();
    site.lose_store();
    if offline {
        site.sim.power_off(&moved);
    }
    let (evidence, rebuilt) = recover_store(&site).await;
    assert!(
        evidence.backups["web"]
            .file
            .state
            .open_runs
            .contains_key(&run)
    );
    let pools = rebuilt
        .pools
        .values()
        .map(|it| &it.pool)
        .filter(|pool| pool.members.contains_key(&moved));
    let pools: Vec<&str> = pools.map(|pool| pool.name.as_str()).collect();
    assert_eq!(pools, ["batch"]);
    site.sim.power_on(&moved);
    let captain = site.captain();
    finish_recovery(&site, "moved server").await;
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn captain_of_lost_store_is_fenced() {
    let mut site = TestSite::with_pools(&["batch"], 1);
    add_foreign_step_logs(&site);
    let old = site.captain();
    tokio::time::sleep(Duration::from_secs(20)).await;
    let request = resize("batch", "+4");
    let plan = site.plan(&request).await.unwrap();
    let old_store = site.store.clone();
    site.lose_store();
    let (_, rebuilt) = recover_store(&site).await;
    assert!(!rebuilt.pools.is_empty());
    let new = site.captain();
    let all = site.wait_until("all servers fenced", |snapshot| {
        let recovered = snapshot.recovered.as_ref()?;
        recovered.unfenced.is_empty().then_some(())
    });
    all.await;
    for (server, claim) in site.sim.claims() {
        assert!(rebuilt.epoch < Epoch(claim.epoch), "{server}: {claim:?}");
    }
    // The old captain is still running and receives a request.
    let other = TestSite::with_store(&site, old_store);
    let run = other
        .submit(CommandKind::Confirm(Box::new(plan)).typed(None))
        .await;
    site.idle_for(Duration::from_mins(20)).await;
    let CommandResult::Run(run) = run else {
        panic!("the old captain rejected the request: {run:?}")
    };
    let run = other.run(run);
    assert!(
        run.is_open(),
        "the run must await an operator: {}",
        describe_run(&run)
    );
    let (_, again) = collect_and_rebuild(&site).await;
    for (name, rebuilt_pool) in &again.pools {
        assert_eq!(
            rebuilt_pool.pool.members, rebuilt.pools[name].pool.members,
            "{name}"
        );
    }
    old.abort();
    new.abort();
}

const ATTACKER: &str = "attacker.example";

/// Plants `bytes` on a worker of pool `lab` as the fleet's newest backup.
fn plant_backup(site: &TestSite, bytes: &[u8]) -> ServerName {
    let worker = site.workers("lab").remove(0);
    let header = format!("{} 999999", site.store.fleet());
    site.sim.machine(&worker, |it| {
        (it.disk.copy, it.disk.copy_of) = (Some(STANDARD.encode(bytes)), Some(header));
    });
    worker
}

/// Returns a site whose captain has stopped after backing up every pool, and the backup of `pool`.
async fn backed_up_site(pool: &str) -> (TestSite, BackupFile) {
    let site = recovery_site(true);
    let captain = site.captain();
    await_backups(&site, |_| true).await;
    captain.abort();
    let mut files = backups(&site).into_values();
    let file = files.find(|it| it.state.name.as_str() == pool).unwrap();
    (site, file)
}

#[tokio::test(start_paused = true)]
async fn forged_backup_cannot_hold_servers_of_another_pool() {
    let (mut site, mut file) = backed_up_site("lab").await;
    let (web, own) = (site.pool("web").unwrap(), site.workers("lab").remove(0));
    for name in web.members.keys().chain([&own]) {
        let window = maintenance(&site, ATTACKER);
        file.state.maintenance.insert(name.clone(), window);
    }
    for name in inventory_of(&site).into_keys() {
        let quarantine = Quarantine {
            pool: web.name.clone(),
            run: RunId(1),
            since: site.sim.clock.now(),
            missing: web.desired.minimum(),
        };
        file.state.quarantined.insert(name, quarantine);
    }
    file.state.pool.members.extend(web.members.clone());
    plant_backup(&site, &serde_json::to_vec(&file).unwrap());
    site.lose_store();
    recover_store(&site).await;
    let fleet = site.snapshot().fleet;
    assert_eq!(fleet.pools["web"].members, web.members);
    assert!(fleet.quarantined.is_empty());
    let mut held = fleet.maintenance_windows;
    held.retain(|_, it| it.note.reason == ATTACKER);
    assert!(held.keys().eq([&own]), "{held:?}");
}

#[tokio::test(start_paused = true)]
async fn server_cannot_supply_the_backup_of_another_pool() {
    for (forges_claim, api_down) in [(false, false), (true, false), (true, true)] {
        let (mut site, mut file) = backed_up_site("web").await;
        let (web, lab) = (site.pool("web").unwrap(), site.pool("lab").unwrap());
        file.state.pool.env = Some(ATTACKER.to_owned());
        file.state.pool.members.extend(lab.members);
        let attacker = plant_backup(&site, &serde_json::to_vec(&file).unwrap());
        if forges_claim {
            site.sim.machine(&attacker, |it| {
                "web".clone_into(&mut it.disk.claim.as_mut().unwrap().pool);
            });
        }
        for (name, _) in web.with_role(Role::ControlPlane).filter(|_| api_down) {
            site.sim.power_off(name);
        }
        site.lose_store();
        let (evidence, rebuilt) = collect_and_rebuild(&site).await;
        assert!(web.members.contains_key(&evidence.backups["web"].server));
        let recovered = &rebuilt.pools["web"].pool;
        assert_eq!(
            (&recovered.settings.env, &recovered.members),
            (&web.settings.env, &web.members)
        );
    }
}

#[tokio::test(start_paused = true)]
async fn invalid_or_oversized_backup_is_rejected_and_can_be_skipped() {
    for (size, expected) in [(4096, "invalid JSON"), ((4 << 20) + 1, "size limit")] {
        let site = recovery_site(true);
        let compromised = plant_backup(&site, &vec![7; size]);
        let (servers, at) = (inventory_of(&site), site.sim.clock.now());
        let collect = |use_backup| collect_evidence(&site.sim, &servers, None, use_backup, || at);
        let rejected = collect(true).await.unwrap().rejected_backups;
        assert_eq!(rejected[0].0, compromised);
        assert!(rejected[0].1.contains(expected), "{rejected:?}");
        assert_eq!(collect(false).await.unwrap().rejected_backups, []);
    }
}

#[tokio::test(start_paused = true)]
async fn adopted_pool_is_recovered_with_its_endpoint_and_automation_off() {
    let mut site = unmanaged_site(3);
    let captain = site.captain();
    run_to_success(&site, inspect(&site).await, "adopt").await;
    run_to_success(&site, resize("legacy", "+16"), "grow").await;
    captain.abort();
    let mut expected = site.pool("legacy").unwrap();
    site.lose_store();
    let (_, recovery) = recover_store(&site).await;
    expected.generation = recovery.revision;
    // Without a backup, the desired capacity is that of the three workers.
    expected.desired = Capacity::new(48, Bytes::gib(192)).into();
    expected.security = pooldeck_model::pool::security::PoolSecurity::UNKNOWN;
    assert_eq!(site.pool("legacy"), Some(expected));
    assert!(recovery.cleanups.is_empty() && recovery.conflicts.is_empty());
}

#[tokio::test(start_paused = true)]
async fn interrupted_adoption_is_never_cleaned_and_can_be_repeated() {
    // The first server is a control plane, and the fourth a worker.
    for blocked in [0, 3] {
        let mut site = unmanaged_site(3);
        let names = servers(&site);
        site.sim.inject_fault(
            &names[blocked],
            "adopt",
            ScriptVerb::Check,
            ScriptFault::Hangs,
            1,
        );
        let captain = site.captain();
        site.start(inspect(&site).await).await;
        site.wait_until("claimed", |_| site.sim.claim(&names[blocked + 1]).map(drop))
            .await;
        captain.abort();
        // A worker without a running kubelet is otherwise cleaned automatically.
        site.sim.machine(&names[4], |it| it.boot.kubelet = false);
        site.lose_store();
        let (_, recovery) = recover_store(&site).await;
        assert!(
            recovery.pools.is_empty() && recovery.cleanups.is_empty(),
            "{recovery:?}"
        );
        let captain = site.captain();
        run_to_success(&site, inspect(&site).await, "adopt again").await;
        site.assert_consistent();
        captain.abort();
    }
}

#[tokio::test(start_paused = true)]
async fn pool_is_recovered_with_its_virtual_ip_and_control_planes() {
    let mut site = TestSite::uniform(&[], 6);
    let captain = site.captain();
    tokio::time::sleep(Duration::from_mins(1)).await;
    run_to_success(&site, create_with("web", 3, Some(VIP)), "create").await;
    captain.abort();
    let before = site.pool("web").unwrap();
    site.lose_store();
    recover_store(&site).await;
    let after = site.pool("web").unwrap();
    assert_eq!(
        (after.endpoint, after.control_planes, after.adopted),
        (before.endpoint, 3, false)
    );
}

/// Every record that `RecordKind` declares as restored must come back unchanged.
#[tokio::test(start_paused = true)]
async fn recovery_with_the_key_restores_every_record_that_it_does_not_list() {
    use pooldeck_model::{AutomationMode, auth::token};
    use pooldeck_state::store::record::key;

    let mut site = TestSite::uniform(&[("web", 3), ("batch", 1)], 2);
    site.store.backups.store(true, Ordering::SeqCst);
    let directory = tempfile::tempdir().unwrap();
    let key_file = directory.path().join("recovery.key");
    RecoveryKey::create_if_missing(&key_file).unwrap();
    site.recovery_key = Some(key_file.clone());
    let (captain, now) = (site.captain(), site.sim.clock.now());
    site.expect_success(site.start(crate::crash::remove_worker(&site, "web")).await)
        .await;
    let token = token::Token {
        name: "shop".parse().unwrap(),
        role: token::TokenRole::Operator,
        pools: vec!["web".parse().unwrap()],
        quota: Capacity::new(64, Bytes(0)),
        networks: Vec::new(),
        created: now,
        expires: now + Duration::from_hours(2400),
        sha256: "0".repeat(64),
    };
    let create = CommandKind::CreateToken(token.clone());
    pooldeck_client::send(&*site.store, &"ops1".into(), create, now).unwrap();
    site.write(key::kubeconfig(&"web".parse().unwrap()), &token.expires);
    site.configure("web", |settings| {
        (settings.autoscale, settings.min.cores, settings.max.cores) =
            (AutomationMode::Auto, 32, 64);
    });
    site.configure_fleet(|settings| settings.reserve_spares = 1);
    let dead = site.workers("batch")[0].clone();
    site.sim
        .machine(&dead, |host| host.disk.os_updates.push("openssl"));
    site.submit(CommandKind::CheckPackages("batch".parse().unwrap()))
        .await;
    site.idle_for(Duration::from_mins(2)).await;
    captain.abort();
    let (before, snapshot) = (site.store.list("").unwrap(), site.snapshot());
    site.sim.break_down(&dead);

    site.lose_store();
    let (evidence, mut rebuilt) = collect_and_rebuild(&site).await;
    let keys = [RecoveryKey::read(&key_file).unwrap()];
    rebuilt.configure(SavedConfiguration::newest(&evidence, &keys).unwrap().0);
    write(
        &*site.store,
        site.store.revision().unwrap(),
        &evidence,
        &rebuilt,
        "ops1",
    )
    .unwrap();

    let after = site.store.list("").unwrap();
    assert!(after.contains_key("quota/web"));
    // These only order runs and probes, or are read from the inventory again.
    let comparable = |text: &str| {
        let mut value: serde_json::Value = serde_json::from_str(text).unwrap();
        if let Some(fields) = value.as_object_mut() {
            fields.retain(|field, _| {
                !["generation", "released_at", "last_inventory_entry"].contains(&field.as_str())
            });
        }
        value
    };
    for (name, record) in &before {
        if matches!(
            RecordKind::of(name).unwrap().0.policy().recovery,
            kind::Recovery::Restored | kind::Recovery::WithKey(_)
        ) {
            let restored = after.get(name).map(|record| comparable(&record.value));
            assert_eq!(restored, Some(comparable(&record.value)), "{name}");
        }
    }
    assert!(
        snapshot.records[&dead].updates_due.is_some()
            && snapshot.records[&dead].hardware
                != pooldeck_model::host::hardware_id::HardwareId::default()
    );
}

#[tokio::test(start_paused = true)]
async fn empty_store_suggests_recover() {
    let mut site = TestSite::uniform(&[("web", 1)], 1);
    site.lose_store();
    let _captain = site.captain();
    site.wait_until("the alert", |_| {
        site.has_alert("fleet/store-empty").then_some(())
    })
    .await;
}

/// Runs a captain with a new recovery key until it has backed up its state, and then loses the store.
async fn back_up_and_lose_store(site: &mut TestSite, key_file: &Path) -> RecoveryKey {
    site.store.backups.store(true, Ordering::SeqCst);
    RecoveryKey::create_if_missing(key_file).unwrap();
    site.recovery_key = Some(key_file.to_owned());
    let captain = site.captain();
    site.idle_for(Duration::from_mins(3)).await;
    captain.abort();
    site.lose_store();
    RecoveryKey::read(key_file).unwrap()
}

#[tokio::test(start_paused = true)]
async fn settings_survive_a_recovery_without_the_key() {
    let mut site = TestSite::uniform(&[("web", 1)], 0);
    site.configure_fleet(|settings| settings.reserve_spares = 7);
    let directory = tempfile::tempdir().unwrap();
    let first = back_up_and_lose_store(&mut site, &directory.path().join("first")).await;
    recover_store(&site).await;
    let second = back_up_and_lose_store(&mut site, &directory.path().join("second")).await;

    let (evidence, _) = collect_and_rebuild(&site).await;
    let saved = |key| SavedConfiguration::newest(&evidence, &[key]).unwrap().0;
    assert_ne!(saved(second).configuration.settings.reserve_spares, 7);
    let original = saved(first).configuration;
    assert_eq!(original.settings.reserve_spares, 7);
    assert!(original.tokens.is_none(), "they may have been revoked");
}

#[tokio::test(start_paused = true)]
async fn quota_of_a_revoked_token_is_recovered() {
    let mut site = TestSite::uniform(&[("shop", 1)], 1);
    let captain = site.captain();
    let token = super::quotas::set_quota(&site, "team", 32).await;
    let (revoke, now) = (CommandKind::RevokeToken(token.name), site.sim.clock.now());
    pooldeck_client::send(&*site.store, &"ops1".into(), revoke, now).unwrap();
    captain.abort();
    let before = site.snapshot().fleet.quotas;
    let directory = tempfile::tempdir().unwrap();
    let keys = [back_up_and_lose_store(&mut site, &directory.path().join("key")).await];

    let (evidence, mut rebuilt) = collect_and_rebuild(&site).await;
    rebuilt.configure(SavedConfiguration::newest(&evidence, &keys).unwrap().0);
    let revision = site.store.revision().unwrap();
    write(&*site.store, revision, &evidence, &rebuilt, "ops1").unwrap();

    assert!(before["shop*"].revoked);
    let stored = site.store.get("quota/shop*").unwrap().unwrap();
    assert_eq!(
        stored.value,
        serde_json::to_string(&before["shop*"]).unwrap()
    );
}

#[tokio::test(start_paused = true)]
async fn server_that_is_down_keeps_its_pending_cleanup() {
    let mut site = TestSite::uniform(&[("web", 2)], 1);
    let captain = site.captain();
    let dead = force_remove_worker(&site, "web").await;
    captain.abort();

    let directory = tempfile::tempdir().unwrap();
    let keys = [back_up_and_lose_store(&mut site, &directory.path().join("key")).await];
    let (evidence, mut rebuilt) = collect_and_rebuild(&site).await;
    rebuilt.configure(SavedConfiguration::newest(&evidence, &keys).unwrap().0);
    let revision = site.store.revision().unwrap();
    write(&*site.store, revision, &evidence, &rebuilt, "ops1").unwrap();
    assert!(site.snapshot().fleet.pending_cleanups.contains_key(&dead));

    let _captain = site.captain();
    site.sim.power_on(&dead);
    site.wait_until("the server is cleaned", |_| {
        (!site.sim.claims().contains_key(&dead)).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn lost_notification_settings_raise_an_alert() {
    let mut site = TestSite::uniform(&[("web", 1)], 0);
    let directory = tempfile::tempdir().unwrap();
    let keys = [back_up_and_lose_store(&mut site, &directory.path().join("key")).await];
    let (evidence, mut rebuilt) = collect_and_rebuild(&site).await;
    let mut saved = SavedConfiguration::newest(&evidence, &keys).unwrap().0;
    saved.configuration.notifies = true;
    rebuilt.configure(saved);
    let revision = site.store.revision().unwrap();
    write(&*site.store, revision, &evidence, &rebuilt, "ops1").unwrap();
    let _captain = site.captain();
    site.idle_for(Duration::from_mins(2)).await;
    assert!(site.has_alert("fleet/notifications-lost"));
}

#[tokio::test(start_paused = true)]
async fn pool_without_a_backup_is_not_gone_while_its_control_plane_is_off() {
    let site = TestSite::uniform(&[("web", 1)], 0);
    site.sim.power_off(&site.control_planes("web")[0]);
    // A server that is joining as a control plane has this claim before it has any of the files.
    site.sim.machine(&site.workers("web")[0], |host| {
        let claim = host.disk.claim.as_mut().unwrap();
        Role::ControlPlane.as_str().clone_into(&mut claim.role);
    });

    let (evidence, rebuilt) = collect_and_rebuild(&site).await;
    assert!(evidence.backups.is_empty());
    assert!(rebuilt.cleanups.is_empty(), "{rebuilt:?}");
    let reason = &rebuilt.unrecoverable["web"];
    assert!(reason.contains("on an unreachable server"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn recovery_key_exposes_an_impostor_control_plane() {
    let mut site = TestSite::uniform(&[("web", 1), ("lab", 1)], 0);
    let (web, impostor) = (
        site.pool("web").unwrap(),
        site.control_planes("lab").remove(0),
    );
    let real = site.control_planes("web").remove(0);
    let directory = tempfile::tempdir().unwrap();
    let key = back_up_and_lose_store(&mut site, &directory.path().join("key")).await;
    site.sim.power_off(&real);
    site.sim.machine(&impostor, |host| {
        "web".clone_into(&mut host.disk.claim.as_mut().unwrap().pool);
    });

    let (mut evidence, _) = collect_and_rebuild(&site).await;
    let (saved, _) = SavedConfiguration::newest(&evidence, &[key]).unwrap();
    evidence.authenticate(&saved);
    let reason = evidence.servers[&impostor].facts.as_ref().unwrap_err();
    assert!(
        reason.contains("claims to be a control plane of web"),
        "{reason}"
    );
    assert_eq!(rebuild(&evidence).pools["web"].pool.members, web.members);
}

#[tokio::test(start_paused = true)]
async fn server_that_was_unlisted_at_takeover_is_fenced_once_it_is_listed() {
    let site = TestSite::uniform(&[("web", 1)], 1);
    let mut listed = inventory_of(&site);
    let (spare, _) = listed.pop_last().unwrap();
    let recovered = RecoveryRecord {
        at: site.sim.clock.now(),
        by: "ops1".to_owned(),
        run: RunId(0),
        unfenced: [spare.clone()].into(),
        lost_notifications: false,
        undecrypted: None,
    };
    let mut commit = Commit::default();
    let record = serde_json::to_string(&recovered).unwrap();
    commit
        .writes
        .insert(key::RECOVERED.to_owned(), Some(record));
    site.store.commit(&commit).unwrap();
    edit_inventory(&site, |all| drop(all.remove(&spare)));

    let (inventory, edited) = watch::channel(Ok(listed));
    let options = CaptainOptions {
        source: InventoryProvider::Dynamic(edited),
        ..site.options()
    };
    let sim = Arc::new(site.sim.clone());
    tokio::spawn(captain(site.store.clone(), sim.clone(), sim, options));
    site.idle_for(Duration::from_mins(1)).await;

    drop(inventory.send_replace(Ok(inventory_of(&site))));
    site.idle_for(Duration::from_mins(1)).await;
    assert_eq!(site.snapshot().recovered.unwrap().unfenced, BTreeSet::new());
}
