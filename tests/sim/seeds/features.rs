//! Simulated use of API tokens, VMs, backups, restores, add-ons, gates and windows, concurrent with the other actors.

use std::{cell::OnceCell, time::Duration};

use pooldeck_model::{
    AutomationMode, Bytes, Capacity, PoolName, PoolUpdate, ScriptVerb, ServerName,
    auth::token::{Token, TokenRole},
    host::vm::{VmCommand, VmPhase, VmRequest},
    pool::patching::PatchingUpdate,
};
use pooldeck_planner::ops::{DisableAddons, RenewCerts, Replace, Request, Resize};
use pooldeck_sim::{ScriptFault, prng::Prng, proxmox};
use pooldeck_state::{
    run::{Outcome, Run},
    store::{
        command::{BackupQuery, CommandKind, CommandResult},
        record::{InventoryRecord, key},
        snapshot::Snapshot,
    },
};
use tokio::time::sleep;

use super::{
    actors::{start_run, submit_request},
    faults::random_index,
    simulation::{OPERATOR, Simulation},
};
use crate::{
    invariants::Invariant,
    support::{
        backups::BackupDir,
        requests::{enable_addons, reboot},
    },
};

const POOL: &str = "web";

/// Uses one of the features in most seeds. `backups` must outlive every run.
pub async fn exercise(simulation: &Simulation, mut prng: Prng, backups: &OnceCell<BackupDir>) {
    match prng.below(10) {
        0 | 1 => use_token(simulation, prng).await,
        2 => use_vm(simulation, prng).await,
        3 => back_up_and_restore(simulation, prng, backups.get_or_init(BackupDir::new)).await,
        4 => change_addons(simulation, prng).await,
        5 => pass_paused_run(simulation, prng, backups.get_or_init(BackupDir::new)).await,
        6 => patch_in_window(simulation, prng).await,
        _ => (),
    }
}

fn set_patching(simulation: &Simulation, patching: PatchingUpdate) {
    let (site, update) = (
        &simulation.site,
        PoolUpdate {
            patching,
            ..PoolUpdate::new(POOL.parse().unwrap())
        },
    );
    // The pool may be gone, or the store full.
    drop(pooldeck_client::send(
        &*site.store,
        &OPERATOR.into(),
        CommandKind::SetPool(Box::new(update)),
        site.sim.clock.now(),
    ));
}

/// Gives the pool a gate, and keeps it closed until [`open_gate`].
fn close_gate(simulation: &Simulation) {
    let gates = Some(vec![
        "cephcluster/storage --for jsonpath={.status.health}=ok".to_owned(),
    ]);
    simulation.record_request("close gate");
    set_patching(
        simulation,
        PatchingUpdate {
            gates,
            ..PatchingUpdate::default()
        },
    );
    let (sim, now) = (&simulation.site.sim, simulation.site.sim.clock.now());
    sim.cluster(POOL, |cluster| {
        cluster.closed_gates.insert("storage".to_owned(), now)
    });
}

fn open_gate(simulation: &Simulation) {
    simulation
        .site
        .sim
        .cluster(POOL, |cluster| cluster.closed_gates.clear());
}

/// Pauses a run or holds it at a gate, and then backs up, renews or replaces a worker.
async fn pass_paused_run(simulation: &Simulation, mut prng: Prng, dir: &BackupDir) {
    let (site, pool): (_, PoolName) = (&simulation.site, POOL.parse().unwrap());
    let mut other = Prng::new(prng.below(u64::MAX));
    let is_gated = prng.chance(40);
    if is_gated {
        close_gate(simulation);
    }
    let pass = async {
        if !simulation
            .wait(Duration::from_secs(30), |it| {
                it.open_run_of(&pool).is_some()
            })
            .await
        {
            return open_gate(simulation);
        }
        sleep(Duration::from_millis(prng.between(100, 20_000))).await;
        if let Some(id) = site
            .store
            .with(|it| it.open_run_of(&pool).map(Run::id))
            .filter(|_| !is_gated)
        {
            *simulation.forgotten.lock().unwrap() = Some(id);
            simulation.submit(CommandKind::Pause(id)).await;
        }
        for _ in 0..prng.between(1, 2) {
            simulation
                .wait(Duration::from_mins(1), |it| {
                    it.fleet.open_runs.values().any(|run| run.is_idle)
                })
                .await;
            let workers = site.workers(POOL);
            let (label, request) = match (
                prng.below(4),
                workers.get(random_index(&mut prng, workers.len())),
            ) {
                (0, _) | (_, None) => ("urgent backup", dir.request(POOL)),
                (1, _) => ("urgent renewal", RenewCerts { pool: pool.clone() }.into()),
                (_, Some(worker)) => (
                    "urgent replacement",
                    Replace::new(pool.clone(), worker.clone()).into(),
                ),
            };
            // A replacement drains, so it waits at the gate too.
            let open = async {
                sleep(Duration::from_secs(20)).await;
                open_gate(simulation);
            };
            tokio::join!(run(simulation, label, request, &mut prng), open);
        }
        *simulation.forgotten.lock().unwrap() = None;
    };
    tokio::join!(
        run(simulation, "reboot", reboot(POOL, 1, false), &mut other),
        pass
    );
}

/// Lets auto-patch work in a window of a few minutes, sometimes with a failing update or a closed gate.
async fn patch_in_window(simulation: &Simulation, mut prng: Prng) {
    let site = &simulation.site;
    for name in site.workers(POOL) {
        site.sim
            .machine(&name, |host| host.disk.os_updates.push("openssl"));
        if prng.chance(20) {
            site.sim.inject_fault(
                &name,
                "update-os",
                ScriptVerb::Apply,
                ScriptFault::Fails(1),
                1,
            );
        }
    }
    let (now, minutes) = (site.sim.clock.now(), prng.between(2, 4));
    let window = format!(
        "{}-{} UTC",
        now.strftime("%a %H:%M"),
        (now + Duration::from_mins(minutes)).strftime("%H:%M")
    );
    simulation.record_request("open window");
    set_patching(
        simulation,
        PatchingUpdate {
            window: Some(window),
            auto_patch: Some(AutomationMode::Auto),
            ..PatchingUpdate::default()
        },
    );
    if prng.chance(30) {
        close_gate(simulation);
    }
    sleep(Duration::from_secs(prng.between(30, minutes * 60))).await;
    open_gate(simulation);
}

async fn run(
    simulation: &Simulation,
    label: &'static str,
    request: Request,
    prng: &mut Prng,
) -> bool {
    simulation.record_request(label);
    let id = start_run(simulation, &OPERATOR.into(), &request, prng).await;
    simulation.site.store.with(|it| {
        let outcome = id.and_then(|id| it.runs.get(&id)?.outcome.as_ref());
        outcome == Some(&Outcome::Succeeded)
    })
}

/// Sends random requests, in and out of scope, with a token that may be revoked meanwhile.
async fn use_token(simulation: &Simulation, mut prng: Prng) {
    let site = &simulation.site;
    // A full store rejects the change, which is one more case to cover.
    let send = |kind| {
        drop(pooldeck_client::send(
            &*site.store,
            &OPERATOR.into(),
            kind,
            site.sim.clock.now(),
        ));
    };
    let token = Token {
        name: "team".parse().unwrap(),
        role: TokenRole::Operator,
        pools: vec![[POOL, "t*"][random_index(&mut prng, 2)].parse().unwrap()],
        quota: Capacity::new(u32::try_from(prng.between(16, 160)).unwrap(), Bytes(0)),
        networks: Vec::new(),
        created: jiff::Timestamp::UNIX_EPOCH,
        expires: site.sim.clock.now() + Duration::from_hours(24),
        sha256: String::new(),
    };
    simulation.record_request("create token");
    send(CommandKind::CreateToken(token.clone()));
    let revoke_after = prng.chance(40).then(|| prng.between(100, 20_000));
    let revoke = async {
        if let Some(delay) = revoke_after {
            sleep(Duration::from_millis(delay)).await;
            simulation.record_request("revoke token");
            send(CommandKind::RevokeToken(token.name.clone()));
        }
    };
    let requests = async {
        for _ in 0..2 {
            submit_request(simulation, &token.actor(), &mut prng).await;
        }
    };
    tokio::join!(revoke, requests);
}

/// Creates a VM, sometimes adds it to the pool, and tries to delete it in whatever state it is.
async fn use_vm(simulation: &Simulation, mut prng: Prng) {
    let site = &simulation.site;
    let settings = proxmox::settings(site.fleet.inventory.values().next().unwrap());
    let inventory = InventoryRecord {
        proxmox: Some(settings.into()),
        ..site.snapshot().inventory
    };
    site.write(key::INVENTORY.to_owned(), &inventory);
    let name: ServerName = "vm-01".parse().unwrap();
    let request = VmRequest {
        name: Some(name.clone()),
        ..VmRequest::default()
    };
    simulation.record_request("create VM");
    simulation
        .submit(CommandKind::Vm(VmCommand::Create(request)))
        .await;
    let is_ready = |it: &Snapshot| {
        it.vms
            .get(&name)
            .is_some_and(|it| it.phase == VmPhase::Ready)
    };
    if simulation
        .wait(Duration::from_secs(prng.between(1, 120)), is_ready)
        .await
        && prng.chance(50)
    {
        let resize = Resize {
            add: [name.clone()].into(),
            ..Resize::unchanged(POOL.parse().unwrap())
        };
        run(simulation, "add VM", resize.into(), &mut prng).await;
    }
    simulation.record_request("delete VM");
    let typed = Some(name.to_string());
    let delete = VmCommand::Delete {
        name,
        forget: false,
    };
    simulation
        .submit(CommandKind::Vm(delete).typed(typed))
        .await;
}

/// Requires every VM to become ready or disappear, once the faults have stopped.
pub async fn await_vms(simulation: &Simulation) {
    let store = &simulation.site.store;
    let is_settled = |it: &Snapshot| it.vms.values().all(|it| it.phase == VmPhase::Ready);
    let settled = simulation.wait(Duration::from_mins(15), is_settled).await;
    let violated = !store.violations.lock().unwrap().is_empty();
    let vms = store.with(|it| format!("{:?}", it.vms));
    store.require(Invariant::Converges, settled || violated, || vms);
}

async fn back_up_and_restore(simulation: &Simulation, mut prng: Prng, dir: &BackupDir) {
    if !run(simulation, "backup", dir.request(POOL), &mut prng).await {
        return;
    }
    let query = BackupQuery::Inspect(Box::new(dir.restore(POOL)));
    if let Some(CommandResult::Inspected(mut restore)) =
        simulation.submit(CommandKind::ReadBackups(query)).await
    {
        restore.verify_only = prng.chance(25);
        run(simulation, "restore", (*restore).into(), &mut prng).await;
    }
}

async fn change_addons(simulation: &Simulation, mut prng: Prng) {
    let addon = ["metrics-server", "network-policy"][random_index(&mut prng, 2)];
    run(
        simulation,
        "enable add-on",
        enable_addons(POOL, addon),
        &mut prng,
    )
    .await;
    if prng.chance(60) {
        let disable = DisableAddons {
            pool: POOL.parse().unwrap(),
            addons: vec![addon.parse().unwrap()],
        };
        run(simulation, "disable add-on", disable.into(), &mut prng).await;
    }
}
