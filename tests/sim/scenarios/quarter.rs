//! A simulated quarter without an operator, with a broken worker, a forgotten run and random failures.
//!
//! The captain runs only around each weekly maintenance window. `POOLDECK_QUARTERS` sets the number of seeds.

use std::{env, time::Duration};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    AutomationMode, BackupSettings, PoolUpdate, ScriptVerb, ServerName,
    pool::pool_update::BackupUpdate,
};
use pooldeck_sim::{ScriptFault, prng::Prng};
use pooldeck_state::{run::Run, store::command::CommandKind};
use pooldeck_status::{FleetStatus, deadlines};
use tokio::time::sleep;

use super::{
    certificates::expire,
    patching::{configure, reboot},
};
use crate::support::{automation::sleep_minutes, backups::BackupDir, site::TestSite};

const WEEK: SignedDuration = SignedDuration::from_hours(7 * 24);

/// Turns on every kind of automation.
async fn automate(site: &TestSite, dir: &BackupDir) {
    site.configure("web", |settings| {
        (settings.auto_heal, settings.renew_certs) = (AutomationMode::Auto, AutomationMode::Auto);
        settings.heal_after = SignedDuration::from_mins(1);
    });
    configure(site, |settings| {
        settings.window = Some("Sun 02:00-06:00 UTC".to_owned());
        settings.auto_patch = Some(AutomationMode::Auto);
    })
    .await;
    let update = PoolUpdate {
        backups: BackupUpdate::to(Some(BackupSettings::new(dir.target.clone()))),
        ..PoolUpdate::new("web".parse().unwrap())
    };
    site.submit(CommandKind::SetPool(Box::new(update))).await;
}

/// Returns whether every member but `broken` is Ready, has no pending update and is not cordoned.
fn is_in_order(site: &TestSite, broken: &ServerName) -> bool {
    let snapshot = site.snapshot();
    let (pool, cluster) = (
        &snapshot.fleet.pools["web"],
        &snapshot.observed.pools["web"],
    );
    let mut others = pool.members.keys().filter(|name| *name != broken);
    snapshot
        .runs
        .values()
        .filter(|run| run.is_open())
        .all(Run::needs_operator)
        && pool.base_size().is_met_by(pool.installed_capacity())
        && others.all(|name| {
            cluster
                .nodes
                .get(name.as_str())
                .is_some_and(|node| node.ready && !node.cordoned)
                && site
                    .sim
                    .machine(name, |host| host.power && host.disk.os_updates.is_empty())
                    == Some(true)
        })
}

async fn quarter(seed: u64) {
    let (site, dir, mut prng) = (
        TestSite::uniform(&[("web", 4)], 4),
        BackupDir::new(),
        Prng::new(seed),
    );
    let broken = site.workers("web")[0].clone();
    // Its updates always fail. With every other seed, it is also cordoned and off.
    site.sim.inject_fault(
        &broken,
        "update-os",
        ScriptVerb::Apply,
        ScriptFault::Fails(1),
        u32::MAX,
    );
    expire(&site, WEEK * 9);
    let captain = site.captain();
    let forgotten = site.start(reboot(&site.workers("web"))).await;
    site.submit(CommandKind::PauseAfterServer(forgotten)).await;
    site.wait_until("paused", |snapshot| {
        snapshot.runs[&forgotten].paused.clone()
    })
    .await;
    if seed % 2 == 1 {
        site.sim.cluster("web", |cluster| {
            cluster
                .nodes
                .get_mut(broken.as_str())
                .unwrap()
                .unschedulable = true;
        });
        site.sim.break_down(&broken);
    }
    automate(&site, &dir).await;
    // The next captain would delay the retry of an interrupted backup.
    site.wait_until("backed up", |snapshot| {
        snapshot.captain.as_ref()?.backups.get("web")?.last.clone()
    })
    .await;
    captain.abort();

    let first_window: Timestamp = "2026-01-11T01:58:00Z".parse().unwrap();
    let mut deaths = 0;
    for week in 0..13 {
        let start = first_window + WEEK * week;
        sleep(Duration::try_from(start.duration_since(site.sim.clock.now())).unwrap()).await;
        for name in site.pool("web").unwrap().members.keys() {
            site.sim
                .machine(name, |host| host.disk.os_updates = vec!["openssl"]);
        }
        let captain = site.captain();
        let mut victims = site.workers("web");
        victims.retain(|name| *name != broken);
        let victim = &victims[usize::try_from(prng.below(victims.len() as u64)).unwrap()];
        match prng.below(4) {
            0 if deaths < 3 => {
                deaths += 1;
                site.sim.break_down(victim);
            }
            1 => drop(site.sim.machine(victim, |host| host.boot.kubelet = false)),
            2 => site.sim.power_off(victim),
            _ => (),
        }
        sleep_minutes(2).await;
        while !is_in_order(&site, &broken) {
            let status = FleetStatus::new(site.snapshot(), site.sim.clock.now());
            assert!(
                site.sim.clock.now() < start + SignedDuration::from_hours(4),
                "seed {seed}, week {week}: {:#?}",
                (
                    status.alerts,
                    status.snapshot.captain.map(|captain| captain.decisions)
                )
            );
            sleep_minutes(1).await;
        }

        let (snapshot, now) = (site.snapshot(), site.sim.clock.now());
        let backup = snapshot.captain.as_ref().unwrap().backups["web"]
            .last
            .as_ref();
        assert!(
            backup.is_some_and(|backup| start <= backup.at),
            "week {week}"
        );
        let expired = deadlines::all(&snapshot, now)
            .into_iter()
            .find(|deadline| deadline.at.is_some_and(|at| at <= now));
        assert_eq!(expired, None);
        let status = FleetStatus::new(snapshot, now);
        assert!(
            status
                .alerts
                .iter()
                .any(|alert| alert.message.contains(broken.as_str())),
            "week {week}"
        );
        captain.abort();
    }
    assert!(
        site.run(forgotten).paused.is_some() && site.has_alert(&format!("run-{forgotten}/paused"))
    );
    assert!(site.automatic_runs().contains(&"renew") && !site.has_alert("web/certificate"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow; .ci/run runs it"]
async fn fleet_stays_patched_healed_and_backed_up() {
    let seeds = env::var("POOLDECK_QUARTERS").map_or(2, |count| count.parse().unwrap());
    for seed in 0..seeds {
        quarter(seed).await;
    }
}
