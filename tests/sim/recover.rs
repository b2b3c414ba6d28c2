//! Rebuilding the store from servers and clusters after losing it at any commit.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::atomic::Ordering,
    time::Duration,
};

use pooldeck::{
    captain::{InventoryProvider, recover::collect_evidence},
    fleet::{PoolName, ServerName, ServerState, server_state},
    plan::{Clean, Destroy, Request},
    run::{Outcome, Run},
    store::{
        Store,
        record::{CommandResult, CommandKind},
        recover::{Evidence, Recovery, existing_state, rebuild, write},
    },
};

use crate::{
    crash::{stride, remove_worker},
    site::{TestSite, create, destroy, resize, describe_run},
    tell::append_report,
};

pub fn recovery_site(backups: bool) -> TestSite {
    let site = TestSite::new(18, 3);
    site.store.full_backups.store(backups, Ordering::SeqCst);
    add_foreign_step_logs(&site);
    site
}

/// Adds step logs of another fleet with the same run numbers, which recovery must ignore.
fn add_foreign_step_logs(site: &TestSite) {
    site.rack.with(|world| {
        let machines = world.machines.iter_mut();
        for (_, machine) in machines.filter(|(name, _)| !site.store.off_limits.contains(*name)) {
            let steps = (1..=4).flat_map(|run| (0..=40).map(move |step| (run, step)));
            let lines = steps.map(|(run, step)| format!("{run} {step} apply 0123456789abcdef"));
            machine.disk.applied.extend(lines);
        }
    });
}

pub fn inventory_of(site: &TestSite) -> BTreeMap<ServerName, pooldeck::fleet::Server> {
    match site.options().source {
        InventoryProvider::Fixed(listed) => listed,
        InventoryProvider::Path(_) | InventoryProvider::Dynamic(_) => unreachable!(),
    }
}

/// What the operator does with a recovered open run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Resolution {
    Resume,
    Cancel,
}

fn step_logs(site: &TestSite) -> BTreeMap<ServerName, Vec<String>> {
    let servers = inventory_of(site).into_keys();
    servers
        .map(|name| {
            let lines = site.rack.applied(&name);
            (name, lines)
        })
        .collect()
}

/// Collects evidence twice and asserts that this is read-only and repeatable.
pub async fn collect_and_rebuild(site: &TestSite) -> (Evidence, Recovery) {
    let before = (step_logs(site), site.rack.claims());
    // Units started by the lost controller may finish during collection.
    let is_quiet = site.rack.with(|world| {
        let mut units = world
            .machines
            .values()
            .flat_map(|it| it.boot.units.values());
        units.all(|unit| unit.result.is_some())
    });
    let clock = site.rack.clock;
    let servers = inventory_of(site);
    let at = clock.now();
    let evidence = collect_evidence(&site.rack, &servers, None, || at).await.unwrap();
    let rebuilt = rebuild(&evidence);
    let again = rebuild(&collect_evidence(&site.rack, &servers, None, || at).await.unwrap());
    if is_quiet && rebuilt.busy.is_empty() {
        assert_eq!(
            (step_logs(site), site.rack.claims()),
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
pub async fn recover_store(site: &TestSite) -> Recovery {
    assert_eq!(existing_state(&site.snapshot()), None);
    let (evidence, rebuilt) = loop {
        let (evidence, rebuilt) = collect_and_rebuild(site).await;
        if rebuilt.busy.is_empty() {
            break (evidence, rebuilt);
        }
        tokio::time::sleep(Duration::from_secs(5)).await;
    };
    let unresolved = rebuilt.conflicts.iter().filter_map(|it| it.subject.parse().ok());
    *site.store.unresolved.lock().unwrap() = unresolved.collect();
    let revision = site.store.revision().unwrap();
    write(site.store.as_ref(), revision, &evidence, &rebuilt, "ops1@jump2").unwrap();
    assert!(write(site.store.as_ref(), revision, &evidence, &rebuilt, "ops1@jump2").is_err());
    rebuilt
}

/// Finishes recovered runs and cleans every server that needs it.
pub async fn finish_recovery(site: &TestSite, resolution: Resolution, context: &str) {
    let open: Vec<_> = site
        .snapshot()
        .runs
        .into_values()
        .filter(Run::is_open)
        .collect();
    for run in &open {
        tokio::time::sleep(Duration::from_secs(20)).await;
        assert!(
            site.run(run.id()).paused.is_some(),
            "{context}: the run must be paused"
        );
        let answer = match resolution {
            Resolution::Resume => site.submit(CommandKind::Resume(run.id())).await,
            Resolution::Cancel => CommandResult::Rejected("a person wants it ended".to_owned()),
        };
        if !matches!(answer, CommandResult::Run(_)) {
            let cancelled = site.submit(CommandKind::Cancel(run.id())).await;
            assert!(
                matches!(cancelled, CommandResult::Run(_)),
                "{context}: {answer:?} {cancelled:?}"
            );
        }
        site.wait_for_outcome(run.id()).await;
    }
    let cleaned = site.wait_until("cleanup finished", |snapshot| {
        let fleet = &snapshot.fleet;
        (fleet.pending_cleanups.is_empty() && fleet.busy.is_empty()).then_some(())
    });
    cleaned.await;
    let left: Vec<ServerName> = {
        let (snapshot, now) = (site.snapshot(), site.rack.clock.now());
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
        run_to_success(site, Request::Clean(Clean { server }), context).await;
    }
    site.store.unresolved.lock().unwrap().clear();
}

async fn run_to_success(site: &TestSite, request: Request, context: &str) {
    let run = site.start(request).await;
    let outcome = site.wait_for_outcome(run).await;
    let details = describe_run(&site.run(run));
    assert_eq!(outcome, Outcome::Succeeded, "{context}: {details}");
}

pub fn requests() -> [(&'static str, Request); 4] {
    [
        ("fast", create("fast", 4, 4)),
        ("batch", resize("batch", "+4")),
        ("web", remove_worker(&recovery_site(false), "web")),
        ("lab", destroy("lab")),
    ]
}

/// Runs the request until commit `at`. Returns false if the run finished first.
pub async fn crash_at_commit(site: &TestSite, request: &Request, at: u64) -> bool {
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

async fn recover_at_each_commit(backups: bool) {
    let (mut tried, mut failed) = (0, Vec::new());
    for (name, request) in requests() {
        for at in (0..).step_by(stride(13)) {
            let context = format!("{name}: lost at commit {at}, copies: {backups}");
            let trial = lose_and_recover(name, request.clone(), at, backups, context.clone());
            // A separate task catches the panic, so that every failing commit is reported.
            match tokio::spawn(trial).await {
                Ok(false) => break,
                Ok(true) => (),
                Err(reason) => failed.push(format!("{context}: {reason}")),
            }
            tried += 1;
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    assert!(8 < tried, "{tried} losses, copies: {backups}");
    append_report(&serde_json::json!({ "proof": "stores", "tried": tried }));
}

/// Loses and recovers the store once. Returns false if the run finished first.
async fn lose_and_recover(
    name: &'static str,
    request: Request,
    at: u64,
    backups: bool,
    context: String,
) -> bool {
    let mut site = recovery_site(backups);
    let before = site.snapshot().fleet.pools;
    if !crash_at_commit(&site, &request, at).await {
        return false;
    }
    site.lose_store();
    let rebuilt = recover_store(&site).await;
    let off = site.rack.powered_off();
    assert!(
        rebuilt.unreachable.keys().all(|name| off.contains(name)),
        "{context}: {:?}",
        rebuilt.unreachable
    );
    assert!(rebuilt.epoch > rebuilt.highest_epoch);
    let captain = site.captain();
    finish_recovery(&site, Resolution::Resume, &context).await;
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
    true
}

/// Submits the interrupted request again and asserts that it succeeds.
pub async fn resubmit(site: &TestSite, name: &str, request: &Request, context: &str) {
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
    recover_at_each_commit(false).await;
}

#[tokio::test(start_paused = true)]
async fn store_is_recovered_at_any_commit_with_backup() {
    recover_at_each_commit(true).await;
}

#[tokio::test(start_paused = true)]
async fn collection_is_read_only_and_nonempty_store_is_detected() {
    let site = recovery_site(true);
    let captain = site.captain();
    tokio::time::sleep(Duration::from_secs(40)).await;
    captain.abort();
    let before = (step_logs(&site), site.rack.claims());
    let (_, rebuilt) = collect_and_rebuild(&site).await;
    assert_eq!((step_logs(&site), site.rack.claims()), before);
    assert!(existing_state(&site.snapshot()).is_some());
    let pools: BTreeSet<&PoolName> = rebuilt.pools.keys().collect();
    let fleet = site.snapshot().fleet;
    assert_eq!(pools, fleet.pools.keys().collect());
    for (name, recovered) in &rebuilt.pools {
        let original = &fleet.pools[name];
        assert_eq!(recovered.pool.members, original.members, "{name}");
        let settings =
            |pool: &pooldeck::fleet::Pool| (pool.desired, pool.env.clone(), pool.protected);
        assert_eq!(settings(&recovered.pool), settings(original), "{name}");
    }
    assert!(
        rebuilt.cleanups.is_empty() && rebuilt.conflicts.is_empty(),
        "{:?}",
        rebuilt.conflicts
    );
}
