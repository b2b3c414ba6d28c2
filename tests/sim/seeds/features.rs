//! What needs more than a random command: API tokens, Proxmox, gates and maintenance windows.

use std::time::Duration;

use pooldeck_model::{
    Actor, Bytes, Capacity, PoolName, ScriptVerb,
    auth::token::{Token, TokenRole},
    host::vm::VmPhase,
};
use pooldeck_sim::{ScriptFault, prng::Prng, proxmox};
use pooldeck_state::{
    run::Run,
    store::{
        command::CommandKind,
        record::{InventoryRecord, key},
        snapshot::Snapshot,
    },
};
use tokio::time::sleep;

use super::{
    actors::{enter_and_wait, enter_commands},
    client::CommandLine,
    faults::random_index,
    generators::{Weights, generate},
    simulation::{MAIN_POOL, OPERATOR, Simulation},
    themes::{GENERAL, VMS},
};
use crate::invariants::Invariant;

/// The work that may pass a run that is paused or held at a gate.
const URGENT_WORK: &Weights = &[
    ("pool backup", 2),
    ("pool renew-certs", 2),
    ("server replace", 4),
    ("pool shutdown", 1),
    ("pool start", 6),
];

/// Sometimes uses a gate or a window, unless the simulation has a theme of its own.
pub async fn exercise(simulation: &Simulation, mut prng: Prng) {
    if simulation.theme.name == VMS.name {
        configure_proxmox(simulation);
    }
    if simulation.theme.name != GENERAL.name {
        return;
    }

    match prng.below(7) {
        0 => pass_paused_run(simulation, prng).await,
        1 => patch_in_window(simulation, prng).await,
        _ => (),
    }
}

/// Takes the backup that the theme starts with, if any.
pub async fn take_first_backup(simulation: &Simulation, mut prng: Prng) {
    if !simulation.theme.starts_with_backup {
        return;
    }

    // The captain first has to probe the servers.
    sleep(Duration::from_secs(2)).await;
    if let Some(line) = generate(simulation, &[("pool backup", 1)], &mut prng) {
        enter_and_wait(simulation, &OPERATOR.into(), &line, &mut prng).await;
    }
}

/// Gives the pool a gate, and keeps it closed until [`open_gate`].
async fn close_gate(simulation: &Simulation) {
    let gate = "cephcluster/storage --for jsonpath={.status.health}=ok";
    let arguments = format!("{MAIN_POOL} --gate '{gate}'");
    drop(simulation.enter("pool set", &arguments).await);

    let sim = &simulation.site.sim;
    let now = sim.clock.now();
    sim.cluster(MAIN_POOL, |cluster| {
        cluster.closed_gates.insert("storage".to_owned(), now)
    });
}

/// Opens the gate, even if the pool's API is down.
fn open_gate(simulation: &Simulation) {
    simulation.site.sim.with(|world| {
        for cluster in world.clusters.values_mut() {
            cluster.closed_gates.clear();
        }
    });
}

/// Pauses a run or holds it at a gate, and then starts urgent work.
async fn pass_paused_run(simulation: &Simulation, mut prng: Prng) {
    let operator = OPERATOR.into();
    let pool: PoolName = MAIN_POOL.parse().unwrap();
    let open_run = |snapshot: &Snapshot| snapshot.open_run_of(&pool).map(Run::id);
    let mut reboot_prng = Prng::new(prng.draw());
    let is_gated = prng.chance(40);
    if is_gated {
        close_gate(simulation).await;
    }

    let pass = async {
        let has_run = |snapshot: &Snapshot| open_run(snapshot).is_some();
        if !simulation.wait(Duration::from_secs(30), has_run).await {
            return open_gate(simulation);
        }
        sleep(Duration::from_millis(prng.between(100, 20_000))).await;
        if !is_gated && let Some(id) = simulation.site.store.with(open_run) {
            *simulation.forgotten.lock().unwrap() = Some(id);
            drop(simulation.enter("run pause", &id.to_string()).await);
        }

        for _ in 0..prng.between(1, 2) {
            let has_idle_run =
                |snapshot: &Snapshot| snapshot.fleet.open_runs.values().any(|run| run.is_idle);
            simulation.wait(Duration::from_mins(1), has_idle_run).await;

            let work = async {
                if let Some(line) = generate(simulation, URGENT_WORK, &mut prng) {
                    enter_and_wait(simulation, &operator, &line, &mut prng).await;
                }
            };
            // A replacement drains, so it waits at the gate too.
            let open = async {
                sleep(Duration::from_secs(20)).await;
                open_gate(simulation);
            };
            tokio::join!(work, open);
        }
        *simulation.forgotten.lock().unwrap() = None;
    };

    let reboot = CommandLine::parse("pool reboot", MAIN_POOL);
    tokio::join!(
        enter_and_wait(simulation, &operator, &reboot, &mut reboot_prng),
        pass
    );
}

/// Lets auto-patch work in a window of a few minutes, sometimes with a failing update or a closed gate.
async fn patch_in_window(simulation: &Simulation, mut prng: Prng) {
    let site = &simulation.site;
    for name in site.workers(MAIN_POOL) {
        site.sim
            .machine(&name, |host| host.disk.os_updates.push("openssl"));
        if prng.chance(20) {
            let fault = ScriptFault::Fails(1);
            site.sim
                .inject_fault(&name, "update-os", ScriptVerb::Apply, fault, 1);
        }
    }

    let now = site.sim.clock.now();
    let minutes = prng.between(2, 4);
    let arguments = format!(
        "{MAIN_POOL} --auto-patch auto --window '{}-{} UTC'",
        now.strftime("%a %H:%M"),
        (now + Duration::from_mins(minutes)).strftime("%H:%M")
    );
    drop(simulation.enter("pool set", &arguments).await);

    if prng.chance(30) {
        close_gate(simulation).await;
    }
    sleep(Duration::from_secs(prng.between(30, minutes * 60))).await;
    open_gate(simulation);
}

/// Sometimes creates a scoped token with a quota. This must precede every run, so that the scope
/// starts within its quota.
pub fn create_token(simulation: &Simulation, mut prng: Prng) -> Option<Actor> {
    if !prng.chance(simulation.theme.token) {
        return None;
    }

    let site = &simulation.site;
    let prefix = [MAIN_POOL, MAIN_POOL, "t"][random_index(&mut prng, 3)];
    let room = u32::try_from(prng.between(1, 56)).unwrap();
    let cores = site.store.invariants.set_quota(&site.sim, prefix, room);
    let token = Token {
        name: "team".parse().unwrap(),
        role: TokenRole::Operator,
        pools: vec![format!("{prefix}*").parse().unwrap()],
        quota: Capacity::new(cores, Bytes(0)),
        networks: Vec::new(),
        created: jiff::Timestamp::UNIX_EPOCH,
        expires: site.sim.clock.now() + Duration::from_hours(24),
        sha256: String::new(),
    };
    let actor = token.actor();

    // `token create` is not in the registry, because the client generates the secret.
    let create = CommandKind::CreateToken(token);
    pooldeck_client::send(&*site.store, &OPERATOR.into(), create, site.sim.clock.now()).unwrap();
    simulation.trace(|| format!("token for {prefix}*, with {cores} cores"));
    Some(actor)
}

/// Sends random commands, in and out of scope, with a token that may be revoked meanwhile.
pub async fn use_token(simulation: &Simulation, token: Option<Actor>, mut prng: Prng) {
    let Some(token) = token else { return };
    let revoke_after = prng.chance(40).then(|| prng.between(100, 30_000));
    let revoke = async {
        if let Some(delay) = revoke_after {
            sleep(Duration::from_millis(delay)).await;
            drop(simulation.enter("token revoke", "team").await);
        }
    };
    tokio::join!(revoke, enter_commands(simulation, &token, prng, 2));
}

fn configure_proxmox(simulation: &Simulation) {
    let site = &simulation.site;
    let settings = proxmox::settings(site.fleet.inventory.values().next().unwrap());
    let inventory = InventoryRecord {
        proxmox: Some(settings.into()),
        ..site.snapshot().inventory
    };
    site.write(key::INVENTORY.to_owned(), &inventory);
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
