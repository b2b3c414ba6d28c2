
use std::time::Duration;

use pooldeck::{
    fleet::{Epoch, Role, ServerName, ScriptVerb},
    plan::Request,
    run::Outcome,
    sim::ScriptFault,
    store::record::{CommandResult, CommandKind},
};

use crate::{
    crash::{stride, remove_worker},
    recover::{Resolution, resubmit, finish_recovery, collect_and_rebuild, crash_at_commit, recover_store, requests, recovery_site},
    site::{TestSite, resize, describe_run},
    tell::append_report,
};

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
            ("drain", control_planes.map(|(control_plane, _)| control_plane.clone()).collect())
        }
    };
    for server in servers {
        site.rack
            .inject_fault(&server, script, ScriptVerb::Apply, ScriptFault::Slow(420), 1);
    }
}

fn is_leaving(request: &Request) -> bool {
    matches!(request, Request::Resize(params) if !params.remove.is_empty())
}

/// Counts the cases reached, so that the test cannot pass vacuously.
#[derive(Debug, Default)]
struct Coverage {
    losses: usize,
    held: usize,
    behind: usize,
    over: usize,
}

async fn lose_store_mid_run(
    name: &'static str,
    request: Request,
    at: u64,
    resolution: Resolution,
) -> Option<Coverage> {
    let context = format!("{name}: lost at commit {at}, {resolution:?}");
    let mut site = recovery_site(true);
    slow_down(&site, name, &request);
    if !crash_at_commit(&site, &request, at).await {
        return None;
    }
    site.lose_store();
    let rebuilt = recover_store(&site).await;
    let held = rebuilt.runs.values().filter(|it| it.over.is_none());
    let coverage = Coverage {
        losses: 1,
        held: held.clone().count(),
        behind: held.map(|it| it.behind).sum(),
        over: rebuilt.runs.values().filter(|it| it.over.is_some()).count(),
    };
    let captain = site.captain();
    finish_recovery(&site, resolution, &context).await;
    site.assert_consistent();
    resubmit(&site, name, &request, &context).await;
    captain.abort();
    Some(coverage)
}

#[tokio::test(start_paused = true)]
async fn store_is_recovered_from_mid_run_backup() {
    let (mut all, mut failed) = (Coverage::default(), Vec::new());
    for (name, request) in requests() {
        // Earlier commits precede the mid-run backup and are covered by the other tests.
        for at in (10..).step_by(stride(11)) {
            let resolution = if at % 2 == 0 { Resolution::Resume } else { Resolution::Cancel };
            let trial = lose_store_mid_run(name, request.clone(), at, resolution);
            match tokio::spawn(trial).await {
                Ok(None) => break,
                Ok(Some(coverage)) => {
                    all.losses += coverage.losses;
                    all.held += coverage.held;
                    all.behind += coverage.behind;
                    all.over += coverage.over;
                }
                Err(reason) => failed.push(format!("{name}, commit {at}, {resolution:?}: {reason}")),
            }
        }
    }
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    assert!(0 < all.losses && 0 < all.held && 0 < all.behind, "{all:?}");
    append_report(&serde_json::json!({ "proof": "stores", "tried": all.losses }));
}

#[tokio::test(start_paused = true)]
async fn superseded_run_in_backup_is_closed() {
    for offline in [false, true] {
        recover_superseded_run(offline).await;
    }
}

/// The evidence comes from the server itself or, if it is `offline`, from its new pool's API
/// server.
async fn recover_superseded_run(offline: bool) {
    let mut site = recovery_site(true);
    let request = remove_worker(&site, "web");
    slow_down(&site, "web", &request);
    let captain = site.captain();
    let run = site.start(request).await;
    tokio::time::sleep(Duration::from_mins(6)).await;
    assert!(site.run(run).is_open());
    site.store
        .full_backups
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
        site.rack.power_off(&moved);
    }
    let rebuilt = recover_store(&site).await;
    assert!(rebuilt.runs[&run].over.is_some());
    let pools = rebuilt
        .pools
        .values()
        .map(|it| &it.pool)
        .filter(|pool| pool.members.contains_key(&moved));
    let pools: Vec<&str> = pools.map(|pool| pool.name.as_str()).collect();
    assert_eq!(pools, ["batch"]);
    site.rack.power_on(&moved);
    let captain = site.captain();
    finish_recovery(&site, Resolution::Resume, "over").await;
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn controller_of_lost_store_is_fenced() {
    let mut site = recovery_site(false);
    let old = site.captain();
    tokio::time::sleep(Duration::from_secs(20)).await;
    let request = resize("batch", "+4");
    let plan = site.plan(&request).await.unwrap();
    let old_store = site.store.clone();
    site.lose_store();
    let rebuilt = recover_store(&site).await;
    assert!(!rebuilt.pools.is_empty());
    let new = site.captain();
    let all = site.wait_until("all servers fenced", |snapshot| {
        let recovered = snapshot.recovered.as_ref()?;
        recovered.unfenced.is_empty().then_some(())
    });
    all.await;
    for (server, claim) in site.rack.claims() {
        assert!(rebuilt.epoch < Epoch(claim.epoch), "{server}: {claim:?}");
    }
    // The old controller is still running and receives a request.
    let other = TestSite::with_store(&site, old_store);
    let run = other
        .submit(CommandKind::Confirm {
            plan: Box::new(plan),
            typed: None,
        })
        .await;
    tokio::time::sleep(Duration::from_mins(20)).await;
    let CommandResult::Run(run) = run else {
        panic!("the old controller rejected the request: {run:?}")
    };
    let run = other.run(run);
    assert!(run.is_open(), "the run must await an operator: {}", describe_run(&run));
    let (_, again) = collect_and_rebuild(&site).await;
    for (name, rebuilt_pool) in &again.pools {
        assert_eq!(rebuilt_pool.pool.members, rebuilt.pools[name].pool.members, "{name}");
    }
    old.abort();
    new.abort();
}
