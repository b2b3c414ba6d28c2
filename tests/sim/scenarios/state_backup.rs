//! Backups of each pool's state on its own members.

use std::{collections::BTreeMap, sync::atomic::Ordering, time::Duration};

use base64::{Engine, engine::general_purpose::STANDARD};
use pooldeck_model::{Maintenance, Note, ScriptVerb, ServerName};
use pooldeck_recovery::BackupFile;
use pooldeck_sim::ScriptFault;
use pooldeck_state::{run::Outcome, store::metadata::maintenance_key};

use super::{interference::edit_inventory, recovery::recover_store};
use crate::support::site::{TestSite, resize};

fn backup_text(site: &TestSite, server: &ServerName) -> Option<String> {
    let text = site.sim.machine(server, |it| it.disk.copy.clone())??;
    Some(String::from_utf8(STANDARD.decode(text).unwrap()).unwrap())
}

/// Returns each server that has a backup, with its contents.
pub fn backups(site: &TestSite) -> BTreeMap<ServerName, BackupFile> {
    let copy = |server: &ServerName| {
        let file = serde_json::from_str(&backup_text(site, server)?).unwrap();
        Some((server.clone(), file))
    };
    site.fleet.inventory.keys().filter_map(copy).collect()
}

/// Waits until two members of every pool have a current backup that satisfies `condition`.
pub async fn await_backups(site: &TestSite, condition: impl Fn(&BackupFile) -> bool) {
    site.wait_until("every pool is backed up", |snapshot| {
        let files = backups(site);
        let mut pools = snapshot.fleet.pools.values();
        let is_complete = pools.all(|pool| {
            let files = pool.members.keys().filter_map(|name| files.get(name));
            let current = files.filter(|it| it.state.generation == pool.generation);
            current.filter(|it| condition(it)).count() == 2
        });
        is_complete.then_some(())
    })
    .await;
}

pub fn maintenance(site: &TestSite, reason: &str) -> Maintenance {
    let at = site.sim.clock.now();
    let note = Note {
        by: "ops1".to_owned(),
        at,
        until: at + Duration::from_hours(9),
        reason: reason.to_owned(),
    };
    Maintenance { note, run: None }
}

fn site_with_backups() -> TestSite {
    let site = TestSite::uniform(&[("web", 3), ("batch", 2)], 2);
    site.store.backups.store(true, Ordering::SeqCst);
    site
}

fn stop(site: &TestSite) {
    let (change, now) = (
        pooldeck_state::store::command::CommandKind::Stop { all: false },
        site.sim.clock.now(),
    );
    pooldeck_client::send(&*site.store, &"ops1".into(), change, now).unwrap();
}

async fn await_error(site: &TestSite, wanted: bool) {
    site.wait_until("backup error", |snapshot| {
        (snapshot.captain.as_ref()?.backup_error.is_some() == wanted).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn backup_follows_each_run_and_names_no_other_pool() {
    let site = site_with_backups();
    let worker = site.workers("web").remove(2);
    site.write(maintenance_key(&worker), &maintenance(&site, "new disk"));
    site.captain();
    let run = site.start(resize("batch", "+4")).await;
    await_backups(&site, |it| {
        it.state.open_runs.contains_key(&run) == (it.state.name.as_str() == "batch")
    })
    .await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    await_backups(&site, |it| it.state.open_runs.is_empty()).await;
    let fleet = site.snapshot().fleet;
    for server in backups(&site).keys() {
        let text = backup_text(&site, server).unwrap();
        for pool in fleet.pools.values() {
            let members = pool.members.keys().map(ServerName::as_str);
            for name in members.chain([pool.name.as_str()]) {
                let is_own = pool.members.contains_key(server);
                assert_eq!(text.contains(name), is_own, "{name} on {server}: {text}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn changes_on_an_idle_fleet_are_recovered() {
    let mut site = site_with_backups();
    let captain = site.captain();
    await_backups(&site, |_| true).await;
    stop(&site);
    await_backups(&site, |it| it.state.stop.is_some()).await;
    let before = site.snapshot().fleet;
    let spare = before
        .servers
        .keys()
        .find(|it| before.pool_of(it).is_none());
    let window = maintenance(&site, "new disk");
    for server in [spare.unwrap(), &site.workers("web")[2]] {
        site.write(maintenance_key(server), &window);
    }
    await_backups(&site, |it| !it.state.maintenance.is_empty()).await;
    captain.abort();
    let before = site.snapshot();
    site.lose_store();
    recover_store(&site).await;
    let after = site.snapshot();
    assert_eq!(after.stop, before.stop);
    assert_eq!(
        after.fleet.maintenance_windows,
        before.fleet.maintenance_windows
    );
}

#[tokio::test(start_paused = true)]
async fn failed_backup_is_reported_and_retried() {
    let site = site_with_backups();
    site.captain();
    await_backups(&site, |_| true).await;
    for server in backups(&site).keys() {
        let fault = ScriptFault::Fails(1);
        site.sim
            .inject_fault(server, "upload-state", ScriptVerb::Apply, fault, 1);
    }
    stop(&site);
    await_error(&site, true).await;
    await_backups(&site, |it| it.state.stop.is_some()).await;
    await_error(&site, false).await;
}

#[tokio::test(start_paused = true)]
async fn panicked_backup_is_reported_and_retried() {
    let site = site_with_backups();
    site.store.backups_panic.store(true, Ordering::SeqCst);
    site.captain();
    await_error(&site, true).await;
    site.store.backups_panic.store(false, Ordering::SeqCst);
    await_backups(&site, |_| true).await;
    await_error(&site, false).await;
}

#[tokio::test(start_paused = true)]
async fn backup_moves_off_disabled_server() {
    let site = site_with_backups();
    site.captain();
    await_backups(&site, |_| true).await;
    let disabled = site.workers("web").remove(0);
    edit_inventory(&site, |all| {
        all.get_mut(&disabled).unwrap().enabled = false;
    });
    stop(&site);
    await_backups(&site, |it| it.state.stop.is_some()).await;
    assert_eq!(backups(&site)[&disabled].state.stop, None);
}
