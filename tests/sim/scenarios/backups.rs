//! Backups, on request and on a schedule.

use std::{fs, time::Duration};

use jiff::SignedDuration;
use pooldeck_external::backup::{Archive, Source};
use pooldeck_model::{
    BackupLocation, BackupSettings, BackupStatus, PoolUpdate, Role, ScriptVerb, ServerName,
    pool::pool_update::BackupUpdate,
};
use pooldeck_planner::ops::{Restore, Upgrade};
use pooldeck_sim::{LinkFault, ScriptFault, prng::CANARY};
use pooldeck_state::{
    run::Outcome,
    store::{
        command::{BackupQuery, CommandKind, CommandResult},
        snapshot::Snapshot,
    },
};
use pooldeck_status::{AlertKind, FleetStatus, details};

use crate::{
    crash::scenario::Scenario,
    support::{
        automation::sleep_minutes,
        backups::BackupDir,
        site::{TestSite, reboot},
    },
};

fn control_plane(site: &TestSite) -> ServerName {
    let pool = site.pool("web").unwrap();
    pool.with_role(Role::ControlPlane).next().unwrap().0.clone()
}

/// Backs up `web` every minute and keeps two backups.
async fn schedule(site: &TestSite, dir: &BackupDir) {
    schedule_pool(site, dir, "web").await;
}

async fn schedule_pool(site: &TestSite, dir: &BackupDir, pool: &str) {
    let result = try_schedule(site, dir, pool).await;
    assert!(matches!(result, CommandResult::Done(_)), "{result:?}");
}

async fn try_schedule(site: &TestSite, dir: &BackupDir, pool: &str) -> CommandResult {
    let update = PoolUpdate {
        backups: BackupUpdate::to(Some(BackupSettings {
            target: dir.target.clone(),
            every: SignedDuration::from_mins(1),
            keep: 2,
        })),
        ..PoolUpdate::new(pool.parse().unwrap())
    };
    site.submit(CommandKind::SetPool(Box::new(update))).await
}

fn last_scheduled(snapshot: &Snapshot) -> Option<BackupLocation> {
    let status = snapshot.captain.as_ref()?.backups.get("web")?;
    Some(status.last.as_ref()?.location.clone())
}

/// Waits for a scheduled backup that is newer than the current one.
async fn next_scheduled(site: &TestSite) -> BackupLocation {
    let before = last_scheduled(&site.snapshot());
    site.wait_until("scheduled backup", |snapshot| {
        last_scheduled(snapshot).filter(|it| Some(it) != before.as_ref())
    })
    .await
}

fn backup_alert(site: &TestSite) -> Option<String> {
    let alerts = FleetStatus::new(site.snapshot(), site.sim.clock.now()).alerts;
    let alert = alerts.into_iter().find(|it| it.kind == AlertKind::Backup);
    alert.map(|it| it.message)
}

#[tokio::test(start_paused = true)]
async fn backup_is_encrypted_and_recorded() {
    let (site, dir) = (
        Scenario::Reboot.setup().await.at_default_rates(),
        BackupDir::new(),
    );
    let captain = site.captain();
    let run = site.start(dir.request("web")).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);

    let [file] = &dir.files()[..] else {
        panic!("{:?}", dir.files())
    };
    let bytes = fs::read(file).unwrap();
    assert!(!String::from_utf8_lossy(&bytes).contains(CANARY));
    let (location, identity) = (BackupLocation::Path(file.clone()), dir.identity());
    let archive = Archive::open(&site.sim, Source::Stored(&location, Some(&identity))).await;
    let members = archive.unwrap().contents.pool.members;
    assert_eq!(members, site.pool("web").unwrap().members);
    let digest = pooldeck_external::backup::archive::sha256(&bytes);
    site.wait_until("backup reported", |snapshot| {
        let last = snapshot.observed.last_backup(&snapshot.fleet.pools["web"]);
        matches!(last, BackupStatus::Taken { sha256, .. } if sha256 == digest).then_some(())
    })
    .await;
    let host = site
        .sim
        .machine(&control_plane(&site), |it| it.disk.clone());
    assert_eq!(host.unwrap().backup.latest, None);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn backup_fails_if_its_directory_is_missing() {
    let (site, dir) = (
        Scenario::Reboot.setup().await.at_default_rates(),
        BackupDir::new(),
    );
    fs::remove_dir(dir.path()).unwrap();
    let captain = site.captain();
    let run = site.start(dir.request("web")).await;
    let outcome = site.wait_for_outcome(run).await;
    let Outcome::Failed(error) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(error.to_string().contains("is not a directory"), "{error}");
    assert!(!dir.path().exists());

    let alert = format!("run-{run}/failed");
    assert!(site.has_alert(&alert));
    fs::create_dir(dir.path()).unwrap();
    site.expect_success(site.start(dir.request("web")).await)
        .await;
    assert!(!site.has_alert(&alert));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn schedule_runs_during_a_paused_run_and_prunes_only_its_own_backups() {
    let (site, dir) = (
        Scenario::Reboot.setup().await.at_default_rates(),
        BackupDir::new(),
    );
    let foreign = [
        "notes.txt",
        "web-20200101T000000Z-0123456789ab.tar.gz.age",
        "web-2-20200101T000000Z-0123456789ab.tar.gz.age",
    ]
    .map(|name| dir.path().join(name));
    for file in &foreign {
        fs::write(file, "").unwrap();
    }
    let captain = site.captain();
    let run = site.start(reboot("web", 1, true)).await;
    site.submit(CommandKind::Pause(run)).await;
    schedule(&site, &dir).await;
    let mut taken = Vec::new();
    for _ in 0..4 {
        taken.push(next_scheduled(&site).await);
    }

    let query = BackupQuery::List {
        pool: "web".parse().unwrap(),
        location: dir.target.destination.clone(),
    };
    let CommandResult::Backups(listed) = site.submit(CommandKind::ReadBackups(query)).await else {
        panic!("no list")
    };
    let listed: Vec<_> = listed.into_iter().map(|it| it.location).collect();
    let other_cluster = BackupLocation::Path(foreign[1].clone());
    assert_eq!(listed, [taken[3].clone(), taken[2].clone(), other_cluster]);
    assert!(foreign.iter().all(|it| it.exists()));
    assert_eq!(backup_alert(&site), None);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn failing_schedule_keeps_old_backups_and_raises_an_alert() {
    let (site, dir) = (
        Scenario::Reboot.setup().await.at_default_rates(),
        BackupDir::new(),
    );
    let captain = site.captain();
    schedule(&site, &dir).await;
    next_scheduled(&site).await;
    next_scheduled(&site).await;
    let (files, fault) = (dir.files(), ScriptFault::Fails(1));
    site.sim
        .inject_fault(&control_plane(&site), "backup", ScriptVerb::Fetch, fault, 3);
    let alert = site.wait_until("alert", |_| backup_alert(&site)).await;
    assert!(alert.contains("injected failure"), "{alert}");
    assert_eq!(dir.files(), files);
    next_scheduled(&site).await;
    assert_eq!(backup_alert(&site), None);

    captain.abort();
    tokio::time::sleep(Duration::from_mins(3)).await;
    let alert = backup_alert(&site).unwrap();
    assert!(alert.starts_with("backup overdue"), "{alert}");
}

#[tokio::test(start_paused = true)]
async fn scheduled_backup_waits_while_the_disk_is_nearly_full() {
    let (site, dir) = (
        Scenario::Reboot.setup().await.at_default_rates(),
        BackupDir::new(),
    );
    site.captain();
    *site.store.free.lock().unwrap() = Some(100_000_000);
    schedule(&site, &dir).await;
    site.idle_for(Duration::from_mins(5)).await;
    assert_eq!(dir.files().len(), 0);
    *site.store.free.lock().unwrap() = None;
    next_scheduled(&site).await;
}

#[tokio::test(start_paused = true)]
async fn new_captain_repeats_a_long_read_but_no_other_command() {
    use pooldeck_state::store::command::{BackupQuery, Command};
    let (site, dir) = (
        Scenario::Reboot.setup().await.at_default_rates(),
        BackupDir::new(),
    );
    let (pool, location) = ("web".parse().unwrap(), dir.target.destination.clone());
    let at = site.sim.clock.now() - SignedDuration::from_mins(2);
    let keys = [
        CommandKind::ReadBackups(BackupQuery::List { pool, location }),
        CommandKind::Check(Vec::new()),
    ]
    .map(|kind| {
        Command::new("ops1".into(), at, kind)
            .submit(&*site.store)
            .unwrap()
    });
    site.captain();
    let results = site.wait_until("results", |it| {
        let [read, check] = keys.each_ref().map(|key| it.commands[key].result.clone());
        read.zip(check)
    });
    let results = results.await;
    assert!(
        matches!(
            results,
            (CommandResult::Backups(_), CommandResult::Rejected(_))
        ),
        "{results:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn manual_and_future_backups_do_not_displace_scheduled_ones() {
    let (site, dir) = (
        Scenario::Reboot.setup().await.at_default_rates(),
        BackupDir::new(),
    );
    let captain = site.captain();
    schedule(&site, &dir).await;
    let first = next_scheduled(&site).await.to_string();
    let cluster_and_suffix = first.rsplit('-').next().unwrap();
    let future = ["2030", "2031"].map(|year| {
        let file = dir
            .path()
            .join(format!("web-{year}0101T000000Z-{cluster_and_suffix}"));
        fs::copy(&first, &file).unwrap();
        file
    });
    let previous = next_scheduled(&site).await;
    for _ in 0..3 {
        let run = site.start(dir.request("web")).await;
        assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    }
    assert_eq!(last_scheduled(&site.snapshot()), Some(previous.clone()));
    let latest = next_scheduled(&site).await;

    let files = dir.files().into_iter().map(BackupLocation::Path);
    let (manual, others): (Vec<_>, Vec<_>) =
        files.partition(|it| it.to_string().contains(".manual."));
    assert_eq!(manual.len(), 2);
    assert_eq!(others[..2], [previous, latest.clone()]);
    assert_eq!(others[2..], future.map(BackupLocation::Path));
    assert_eq!(site.inspect(dir.restore("web")).await.unwrap().from, latest);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn manual_backups_are_pruned_at_once_and_spare_the_one_before_an_upgrade() {
    let (site, dir) = (TestSite::uniform(&[("web", 1)], 0), BackupDir::new());
    let _captain = site.captain();
    let settings = BackupSettings {
        keep: 1,
        ..BackupSettings::new(dir.target.clone())
    };
    let update = PoolUpdate {
        backups: BackupUpdate::to(Some(settings)),
        ..PoolUpdate::new("web".parse().unwrap())
    };
    site.submit(CommandKind::SetPool(Box::new(update))).await;
    next_scheduled(&site).await;
    let upgrade = Upgrade::new("web".parse().unwrap(), "1.37.9").into();
    for request in [upgrade, dir.request("web"), dir.request("web")] {
        site.expect_success(site.start(request).await).await;
    }
    let files = dir.files();
    let count = |kind| {
        files
            .iter()
            .filter(|file| file.to_string_lossy().contains(kind))
            .count()
    };
    assert_eq!(
        (count(".before-change."), count(".manual."), files.len()),
        (1, 1, 3)
    );
}

/// Waits until the heartbeat shows that this many scheduled backups are in progress.
async fn wait_for_attempts(site: &TestSite, count: usize) {
    site.wait_until("attempts", |snapshot| {
        let backups = snapshot.captain.as_ref()?.backups.values();
        (backups.filter(|it| it.started.is_some()).count() == count).then_some(())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn crash_during_a_scheduled_backup_delays_the_next_attempt() {
    let (site, dir) = (
        Scenario::Reboot.setup().await.at_default_rates(),
        BackupDir::new(),
    );
    let captain = site.captain();
    let server = control_plane(&site);
    site.sim
        .set_link_fault(&server, Some(LinkFault::Slow(5000)));
    schedule(&site, &dir).await;
    wait_for_attempts(&site, 1).await;
    captain.abort();
    let crashed_at = site.sim.clock.now();
    site.sim.set_link_fault(&server, None);

    let captain = site.captain();
    let alert = site.wait_until("alert", |_| backup_alert(&site)).await;
    assert!(alert.contains("stopped during the backup"), "{alert}");
    next_scheduled(&site).await;
    assert!(site.sim.clock.now().duration_since(crashed_at).as_mins() >= 5);
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn stalled_backups_do_not_hold_up_other_pools() {
    let (site, dir) = (
        TestSite::with_pools(&["web", "batch", "lab"], 0),
        BackupDir::new(),
    );
    let captain = site.captain();
    site.plan(&dir.request("lab")).await.unwrap();
    for name in ["web", "batch"] {
        for (server, _) in site.pool(name).unwrap().with_role(Role::ControlPlane) {
            let stall = LinkFault::Slow(3_000_000);
            site.sim.set_link_fault(server, Some(stall));
        }
        schedule_pool(&site, &dir, name).await;
    }
    wait_for_attempts(&site, 2).await;
    let stalled_at = site.sim.clock.now();
    schedule_pool(&site, &dir, "lab").await;
    let backup = site.wait_until("backup", |snapshot| {
        snapshot.captain.as_ref()?.backups.get("lab")?.last.clone()
    });
    assert!(backup.await.at.duration_since(stalled_at).as_mins() < 3);
    wait_for_attempts(&site, 2).await;
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn nearly_full_destination_is_reported() {
    let (site, dir) = (TestSite::uniform(&[("web", 1)], 0), BackupDir::new());
    let _captain = site.captain();
    schedule(&site, &dir).await;
    next_scheduled(&site).await;
    assert_eq!(backup_alert(&site), None);
    let mut snapshot = site.snapshot();
    let schedules = &mut snapshot.captain.as_mut().unwrap().backups;
    let status = schedules.get_mut("web").unwrap();
    assert!(status.free_bytes.is_some());
    status.free_bytes = status.last.as_ref().map(|backup| backup.size_bytes * 9);
    let alerts = FleetStatus::new(snapshot, site.sim.clock.now()).alerts;
    assert!(alerts.iter().any(|alert| alert.kind == AlertKind::Backup));
}

#[tokio::test(start_paused = true)]
async fn schedule_warns_unless_the_captain_is_permanent() {
    let (site, dir) = (TestSite::uniform(&[("web", 1)], 0), BackupDir::new());
    let _captain = site.captain();
    site.wait_until("a heartbeat", |snapshot| snapshot.captain.clone())
        .await;
    let update = CommandKind::SetPool(Box::new(PoolUpdate {
        backups: BackupUpdate::to(Some(BackupSettings::new(dir.target.clone()))),
        ..PoolUpdate::new("web".parse().unwrap())
    }));
    for is_temporary in [false, true] {
        let mut snapshot = site.snapshot();
        snapshot.captain.as_mut().unwrap().autostarted = is_temporary;
        let preview = pooldeck_commands::preview(&snapshot, &update, site.sim.clock.now());
        let warnings = preview.unwrap().warnings.join("\n");
        assert_eq!(warnings.contains("no permanent captain"), is_temporary);
    }
}

fn set_backups(backups: BackupUpdate) -> CommandKind {
    CommandKind::SetPool(Box::new(PoolUpdate {
        backups,
        ..PoolUpdate::new("web".parse().unwrap())
    }))
}

/// Returns a site whose pool has the default schedule and its first backup.
async fn backed_up_site() -> (TestSite, BackupDir) {
    let (site, dir) = (TestSite::uniform(&[("web", 1)], 0), BackupDir::new());
    site.captain();
    let settings = BackupSettings::new(dir.target.clone());
    site.submit(set_backups(BackupUpdate::to(Some(settings))))
        .await;
    site.wait_until("a backup", last_scheduled).await;
    (site, dir)
}

#[tokio::test(start_paused = true)]
async fn truncated_or_deleted_backup_is_reported_until_there_is_a_newer_one() {
    let (site, dir) = backed_up_site().await;
    let next_alert = async || {
        site.idle_for(Duration::from_mins(11)).await;
        backup_alert(&site).unwrap_or_default()
    };
    assert_eq!(next_alert().await, "");
    fs::write(&dir.files()[0], "age").unwrap();
    assert!(next_alert().await.contains("has 3 bytes instead of"));
    fs::remove_file(&dir.files()[0]).unwrap();
    assert!(next_alert().await.contains("is missing"));
    site.expect_success(site.start(dir.request("web")).await)
        .await;
    assert_eq!(next_alert().await, "");
}

#[tokio::test(start_paused = true)]
async fn unreadable_backup_replaces_the_result_of_an_earlier_restore_test() {
    let (site, dir) = backed_up_site().await;
    assert_unreadable_backup_is_reported(&site, &dir).await;
}

#[tokio::test(start_paused = true)]
async fn unreadable_backup_is_reported_for_a_pool_without_a_schedule() {
    let (site, dir) = (TestSite::uniform(&[("web", 1)], 0), BackupDir::new());
    site.captain();
    site.expect_success(site.start(dir.request("web")).await)
        .await;
    assert_unreadable_backup_is_reported(&site, &dir).await;
}

/// Tests the only backup in `dir` while it is intact, truncated and intact again.
async fn assert_unreadable_backup_is_reported(site: &TestSite, dir: &BackupDir) {
    let test = async || {
        let request = Restore {
            verify_only: true,
            ..dir.restore("web")
        };
        if let Ok(request) = site.inspect(request).await {
            site.expect_success(site.start(request.into()).await).await;
        }
        sleep_minutes(1).await;
        let (mut snapshot, now) = (site.snapshot(), site.sim.clock.now());
        // The result must outlast its command.
        snapshot.commands.clear();
        let (status, pool) = (FleetStatus::new(snapshot, now), site.pool("web").unwrap());
        let fields = details::pool_state(&status, &pool, &status.pools[0], None, false, now);
        fields
            .into_iter()
            .find(|(name, _)| *name == "Restore test")
            .unwrap()
            .1
    };
    assert!(test().await.starts_with("succeeded"));
    let file = &dir.files()[0];
    let intact = fs::read(file).unwrap();
    fs::write(file, &intact[..intact.len() - 1]).unwrap();
    let result = test().await;
    assert!(
        result.starts_with("failed") && result.contains("corrupt"),
        "{result}"
    );
    fs::write(file, intact).unwrap();
    assert!(test().await.starts_with("succeeded"));
}

#[tokio::test(start_paused = true)]
async fn other_keys_and_a_shorter_retention_need_confirmation() {
    let (site, dir) = backed_up_site().await;
    let other = BackupDir::new().target.recipients;
    for (backup_recipient, keep, warning) in [
        (dir.target.recipients.clone(), 29, None),
        (other, 28, Some("existing backups still need")),
        (Vec::new(), 1, Some("deletes all but the newest 1")),
    ] {
        let update = set_backups(BackupUpdate {
            backup_recipient,
            backup_keep: Some(keep),
            ..BackupUpdate::default()
        });
        let preview =
            pooldeck_commands::preview(&site.snapshot(), &update, site.sim.clock.now()).unwrap();
        assert_eq!(preview.confirm.is_some(), warning.is_some());
        assert!(
            preview
                .warnings
                .concat()
                .contains(warning.unwrap_or_default())
        );
    }
    let settings = site.pool("web").unwrap().describe_settings();
    assert!(settings.contains(&dir.target.recipients[0].to_string()[..16]));
}

#[tokio::test(start_paused = true)]
async fn schedule_with_a_missing_directory_is_rejected() {
    let (site, dir) = (TestSite::uniform(&[("web", 1)], 0), BackupDir::new());
    let _captain = site.captain();
    fs::remove_dir(dir.path()).unwrap();

    let result = try_schedule(&site, &dir, "web").await;
    assert!(matches!(result, CommandResult::Rejected(_)), "{result:?}");
    assert_eq!(site.pool("web").unwrap().settings.backups, None);
}

#[tokio::test(start_paused = true)]
async fn failure_alert_lasts_until_a_backup_to_the_new_destination_succeeds() {
    let (site, old) = (TestSite::uniform(&[("web", 1)], 0), BackupDir::new());
    let _captain = site.captain();
    schedule(&site, &old).await;
    next_scheduled(&site).await;
    fs::remove_dir_all(old.path()).unwrap();

    let alert = site
        .wait_until("failure", |snapshot| {
            let alerts = FleetStatus::new(snapshot.clone(), site.sim.clock.now()).alerts;
            alerts
                .into_iter()
                .find(|alert| alert.headline == Some("backup failed"))
        })
        .await;
    assert_eq!(
        alert.hint.remedies()[0].to_string(),
        "pool set web --backup-to DIR"
    );

    // A nearly full disk keeps the next backup from starting.
    *site.store.free.lock().unwrap() = Some(100_000_000);
    site.idle_for(Duration::from_mins(1)).await;
    let new = BackupDir::new();
    schedule(&site, &new).await;
    assert!(backup_alert(&site).is_some());
    site.wait_until("new target", |snapshot| {
        last_scheduled(snapshot).is_none().then_some(())
    })
    .await;
    assert!(
        backup_alert(&site)
            .unwrap()
            .contains("waiting for the first backup")
    );

    *site.store.free.lock().unwrap() = None;
    next_scheduled(&site).await;
    assert_eq!(backup_alert(&site), None);
}
