//! Backups of the store on pool members.

use std::{sync::atomic::Ordering, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use pooldeck::{
    model::{ScriptVerb, ServerName},
    run::Outcome,
    sim::ScriptFault,
    store::Store,
};

use super::interference::edit_inventory;
use crate::{
    crash::remove_worker,
    support::site::{TestSite, describe_run, resize},
};

/// Returns each server that has a backup, with its contents.
fn backups(site: &TestSite) -> Vec<(ServerName, String)> {
    let servers = site.snapshot().fleet.servers.into_keys();
    let copy = |server: ServerName| {
        let text = site.sim.machine(&server, |it| it.disk.copy.clone());
        Some((server, text.flatten()?))
    };
    servers.filter_map(copy).collect()
}

fn site_with_backups() -> TestSite {
    let site = TestSite::new(18, 3);
    site.store.stub_backups.store(true, Ordering::SeqCst);
    site
}

async fn wait_for_upload() {
    tokio::time::sleep(Duration::from_secs(40)).await;
}

#[tokio::test(start_paused = true)]
async fn two_members_get_a_backup_after_each_run() {
    let site = site_with_backups();
    let captain = site.captain();
    for request in [resize("batch", "+4"), remove_worker(&site, "web")] {
        let run = site.start(request).await;
        assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
        wait_for_upload().await;
        let stored = backups(&site);
        assert_eq!(stored.len(), 2, "{stored:?}");
        // Where the evicted pods went may be recorded after the run and its backup.
        let latest = site.store.revision().unwrap();
        let ended = latest - u64::from(site.run(run).actual_pods.is_some());
        let current = [ended, latest].map(|it| STANDARD.encode(it.to_string()));
        for (server, copy) in &stored {
            assert!(current.contains(copy), "{server}");
            assert!(site.snapshot().fleet.pool_of(server).is_some());
        }
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn long_run_is_backed_up_every_five_minutes() {
    let site = site_with_backups();
    let captain = site.captain();
    wait_for_upload().await;
    let plan = site.plan(&resize("batch", "+4")).await.unwrap();
    let server = &plan.summary.incoming[0].server;
    site.sim.inject_fault(
        server,
        "prepare",
        ScriptVerb::Apply,
        ScriptFault::Slow(420),
        1,
    );
    let run = site.start(resize("batch", "+4")).await;
    let before = backups(&site);
    tokio::time::sleep(Duration::from_mins(6)).await;
    assert!(site.run(run).is_open(), "{}", describe_run(&site.run(run)));
    assert_ne!(backups(&site), before);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn failed_backup_is_reported_and_retried() {
    let site = site_with_backups();
    let captain = site.captain();
    wait_for_upload().await;
    let stored: Vec<ServerName> = backups(&site)
        .into_iter()
        .map(|(server, _)| server)
        .collect();
    for server in &stored {
        site.sim.inject_fault(
            server,
            "upload-state",
            ScriptVerb::Apply,
            ScriptFault::Fails(1),
            1,
        );
        site.sim.machine(server, |machine| machine.disk.copy = None);
    }
    site.start(resize("batch", "+4")).await;
    let error = site.wait_until("error reported", |snapshot| {
        snapshot.captain.as_ref()?.backup_error.clone()
    });
    assert!(error.await.contains("injected failure"));
    wait_for_upload().await;
    assert_eq!(backups(&site).len(), 2);
    let error = site.snapshot().captain.and_then(|it| it.backup_error);
    assert_eq!(error, None);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn backup_moves_off_disabled_server() {
    let site = site_with_backups();
    let captain = site.captain();
    wait_for_upload().await;
    let before = backups(&site);
    let (disabled, old) = before.first().unwrap().clone();
    edit_inventory(&site, |all| {
        all.get_mut(&disabled).unwrap().enabled = false;
    });
    let run = site.start(resize("batch", "+4")).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    wait_for_upload().await;
    let newest = STANDARD.encode(site.store.revision().unwrap().to_string());
    let stored = backups(&site);
    assert!(stored.contains(&(disabled, old)), "{stored:?}");
    let current = stored.iter().filter(|(_, copy)| *copy == newest);
    assert_eq!(current.count(), 2, "{stored:?}");
    captain.abort();
}
