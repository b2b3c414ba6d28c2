//! Random arguments for each command of the registry.
//!
//! A generator mostly returns arguments that suit the fleet's state, so that the command is often
//! accepted. It returns `None` if the command has nothing to act on.

use std::sync::Arc;

use pooldeck_commands::registry;
use pooldeck_model::{Pool, PoolName, Role, RunId, ServerName};
use pooldeck_planner::ops::Request;
use pooldeck_sim::prng::Prng;
use pooldeck_state::{run::Run, store::snapshot::Snapshot};
use pooldeck_status::FleetStatus;

use super::{
    client::CommandLine,
    faults::random_index,
    simulation::{MAIN_POOL, Simulation},
};

/// Paths of commands, each with its relative frequency.
pub type Weights = [(&'static str, u64)];

/// How often a command is drawn again if it has nothing to act on.
const MAX_DRAWS: usize = 20;

/// How the simulation treats a command.
#[derive(Clone, Copy)]
enum Coverage {
    /// Its frequency among all commands, and the generator of its arguments.
    Generated(u64, fn(&mut Draw<'_>) -> Option<String>),
    /// The reason why it has no generator.
    Omitted(&'static str),
}

/// Returns how the command is simulated, or `None` if nobody has decided that yet.
#[rustfmt::skip]
fn coverage(path: &str) -> Option<Coverage> {
    use Coverage::{Generated, Omitted};

    Some(match path {
        "pool create" => Generated(24, create),
        "pool adopt" => Omitted("the random fleets have no cluster to adopt; the crash search covers it"),
        "pool resize" => Generated(60, resize),
        "pool backup" => Generated(2, backup),
        "pool restore" => Generated(8, restore),
        "pool reboot" => Generated(8, |draw| draw.pool_with(&["", "--max-unavailable 2", "--update-os"])),
        "pool restart" => Generated(2, |draw| draw.pool_with(&[""])),
        "pool test" => Generated(1, |draw| draw.pool_with(&[""])),
        "pool renew-certs" => Generated(2, |draw| draw.pool_with(&[""])),
        "pool repair" => Generated(1, |draw| draw.pool_with(&["", "--keep-members"])),
        "pool schedule" => Generated(2, schedule),
        "pool set" => Generated(3, |draw| draw.pool_with(&["--protected", "--unprotected", "--auto-heal auto", "--autoscale off"])),
        "pool set-endpoint" => Generated(2, |draw| draw.pool_with(&["--vip 198.19.255.1", "--vip 198.19.255.2"])),
        "pool set-sources" => Generated(2, |draw| draw.pool_with(&[""])),
        "pool set-scheduling" => Generated(1, |draw| draw.pool_with(&["", "--schedule-on-control-planes"])),
        "pool reconfigure" => Generated(2, |draw| draw.pool_with(&["", "--hardened"])),
        "pool rotate-encryption-key" => Generated(1, |draw| draw.pool_with(&[""])),
        "pool upgrade" => Generated(3, |draw| draw.pool_with(&["--version v1.37.99", "--version v1.37.99 --surge", "--list"])),
        "pool drill" => Generated(1, |draw| draw.pool_with(&["", "--power-off 1m"])),
        "pool shutdown" => Generated(2, |draw| draw.pool_with(SHUTDOWN_OPTIONS)),
        "pool start" => Generated(4, |draw| draw.prefer(draw.has_member_off())?.pool_with(START_OPTIONS)),
        "pool destroy" => Generated(16, |draw| draw.pool_with(&["", "", "--without-drain"])),

        "addon enable" => Generated(2, |draw| draw.pool_with(ADDONS)),
        "addon upgrade" => Generated(1, |draw| Some(draw.installed_addon()?.0.to_string())),
        "addon disable" => Generated(4, |draw| draw.installed_addon().map(|(pool, addon)| format!("{pool} {addon}"))),
        "addon set-defaults" => Generated(1, |draw| draw.pick(ADDONS.iter().chain(&["--none"])).map(ToString::to_string)),
        "addon remove" => Omitted("it only deletes the definition of a custom add-on, which needs files"),

        "server check" => Generated(2, |draw| Some(if draw.chance(50) { draw.server()?.to_string() } else { String::new() })),
        "server prewarm" => Generated(10, prewarm),
        "server move" => Generated(14, move_worker),
        "server clean" => Generated(5, clean),
        "server maintain" => Generated(13, maintain),
        "server repair" => Generated(2, |draw| Some(format!("{} {}", draw.member(Role::Worker)?, draw.pick(["", "--reboot"])?))),
        "server replace" => Generated(5, replace),
        "server return" => Generated(14, return_server),
        "server power" => Generated(2, power),
        "server shutdown" => Generated(1, |draw| Some(format!("{} {}", draw.spare()?, draw.pick(["", "--standby", "--deadline 2m"])?))),
        "server start" => Generated(2, start_spare),
        "server release" => Generated(2, release),
        "server forget" => Generated(1, |draw| Some(draw.spare()?.to_string())),

        "vm create" => Generated(4, |draw| draw.snapshot.inventory.proxmox.is_some().then(String::new)),
        "vm delete" => Generated(4, |draw| draw.pick_from(|snapshot| snapshot.vms.keys().map(ToString::to_string).collect())),

        "run pause" => Generated(1, |draw| Some(format!("{} {}", draw.open_run()?, draw.pick(["", "", "--after-server"])?))),
        "run resume" => Generated(1, |draw| Some(draw.open_run()?.to_string())),
        "run resolve" => Generated(1, resolve),
        "run cancel" | "run rollback" => Generated(1, |draw| Some(draw.open_run()?.to_string())),

        "alert ack" => Generated(1, acknowledge),
        "alert unack" => Generated(4, |draw| draw.pick_from(|snapshot| snapshot.acknowledged.keys().map(ToString::to_string).collect())),
        "fleet set" => Generated(6, |draw| draw.pick(FLEET_SETTINGS).map(str::to_owned)),
        "fleet shutdown" => Generated(1, |draw| draw.pick(SHUTDOWN_OPTIONS).map(ToString::to_string)),
        "fleet start" => Generated(2, |draw| draw.prefer(draw.has_member_off())?.pick(START_OPTIONS).map(ToString::to_string)),
        "token revoke" => Generated(4, |draw| draw.pick_from(|snapshot| snapshot.tokens.keys().map(ToString::to_string).collect())),
        "stop" => Generated(1, |draw| draw.pick(["", "--all"]).map(str::to_owned)),
        "resume" => Generated(60, |draw| draw.snapshot.stop.is_some().then(String::new)),
        _ => return None,
    })
}

const ADDONS: &[&str] = &["metrics-server", "network-policy"];
const SHUTDOWN_OPTIONS: &[&str] = &["", "--no-backup", "--deadline 2m", "--deadline 5m"];
/// Most starts have a short timeout, because waiting for a broken server is slow to simulate.
const START_OPTIONS: &[&str] = &["", "--boot-timeout 1m", "--boot-timeout 2m"];
const FLEET_SETTINGS: [&str; 5] = [
    "--warm-spares 1",
    "--warm-spares 1 --reserve-spares 0",
    "--warm-spares 0",
    "--standby-after 1m",
    "--standby-after 0s",
];

/// Returns every command of the registry that has a generator.
pub fn all_commands() -> Vec<(&'static str, u64)> {
    let generated = registry()
        .iter()
        .filter_map(|spec| match coverage(spec.path)? {
            Coverage::Generated(weight, _) => Some((spec.path, weight)),
            Coverage::Omitted(_) => None,
        });
    generated.collect()
}

/// Returns why a command of the registry is not simulated, or `None` if it is.
pub fn omission(path: &str) -> Option<&'static str> {
    match coverage(path)? {
        Coverage::Generated(..) => None,
        Coverage::Omitted(reason) => Some(reason),
    }
}

/// Picks one of `commands` and generates its arguments.
pub fn generate(
    simulation: &Simulation,
    commands: &Weights,
    prng: &mut Prng,
) -> Option<CommandLine> {
    let mut draw = Draw {
        simulation,
        snapshot: simulation.site.store.current(),
        prng,
    };

    (0..MAX_DRAWS).find_map(|_| {
        let path = pick_weighted(commands, draw.prng);
        let Some(Coverage::Generated(_, arguments)) = coverage(path) else {
            panic!("`{path}` has no generator");
        };
        Some(CommandLine::parse(path, &arguments(&mut draw)?))
    })
}

/// Picks an item with a probability that is proportional to its weight.
pub fn pick_weighted<T: Copy>(items: &[(T, u64)], prng: &mut Prng) -> T {
    let mut rest = prng.below(items.iter().map(|(_, weight)| weight).sum());
    for &(item, weight) in items {
        if rest < weight {
            return item;
        }
        rest -= weight;
    }
    unreachable!("the number is below the sum of the weights")
}

/// Random choices from the current state of the fleet.
struct Draw<'a> {
    simulation: &'a Simulation,
    snapshot: Arc<Snapshot>,
    prng: &'a mut Prng,
}

impl Draw<'_> {
    const fn chance(&mut self, percent: u64) -> bool {
        self.prng.chance(percent)
    }

    /// Usually ends the draw unless the command is useful now.
    fn prefer(&mut self, is_useful: bool) -> Option<&mut Self> {
        (is_useful || self.chance(15)).then_some(self)
    }

    fn pick<T>(&mut self, items: impl IntoIterator<Item = T>) -> Option<T> {
        let items: Vec<T> = items.into_iter().collect();
        let index = random_index(self.prng, items.len());
        items.into_iter().nth(index)
    }

    fn pick_from<T>(&mut self, list: impl FnOnce(&Snapshot) -> Vec<T>) -> Option<T> {
        self.pick(list(&self.snapshot))
    }

    /// Picks a pool. It is usually the same one, so that commands meet.
    fn pool(&mut self) -> Option<Pool> {
        if self.chance(50)
            && let Some(pool) = self.snapshot.fleet.pools.get(MAIN_POOL)
        {
            return Some(pool.clone());
        }
        self.pick_from(|snapshot| snapshot.fleet.pools.values().cloned().collect())
    }

    /// Returns command arguments: a random pool's name, and a random entry of `options`.
    fn pool_with(&mut self, options: &[&str]) -> Option<String> {
        Some(format!("{} {}", self.pool()?.name, self.pick(options)?))
    }

    fn server(&mut self) -> Option<ServerName> {
        self.pick_from(|snapshot| snapshot.fleet.servers.keys().cloned().collect())
    }

    fn member(&mut self, role: Role) -> Option<ServerName> {
        let pool = self.pool()?;
        self.member_of(&pool, role)
    }

    fn member_of(&mut self, pool: &Pool, role: Role) -> Option<ServerName> {
        self.pick(pool.with_role(role).map(|(name, _)| name.clone()))
    }

    /// Picks a server that is in no pool. It may be unusable.
    fn spare(&mut self) -> Option<ServerName> {
        self.pick_from(|snapshot| {
            let fleet = &snapshot.fleet;
            let names = fleet.servers.keys().cloned();
            names.filter(|name| fleet.pool_of(name).is_none()).collect()
        })
    }

    fn installed_addon(&mut self) -> Option<(PoolName, String)> {
        let pool = self.pool()?;
        let addon = self.pick(pool.addons.keys())?.to_string();
        Some((pool.name, addon))
    }

    fn open_run(&mut self) -> Option<RunId> {
        self.pick_from(|snapshot| {
            let open = snapshot.runs.values().filter(|run| run.is_open());
            open.map(Run::id).collect()
        })
    }

    fn powered_off(&self) -> Vec<ServerName> {
        self.simulation.site.sim.powered_off()
    }

    /// Returns whether a member of a pool is off, or a run has powered one off or is about to.
    fn has_member_off(&self) -> bool {
        let fleet = &self.snapshot.fleet;
        let mut off = self.powered_off();
        off.extend(fleet.powered_off.keys().cloned());
        fleet
            .pools
            .keys()
            .any(|pool| fleet.is_switching_power(pool))
            || off.iter().any(|name| fleet.pool_of(name).is_some())
    }

    /// Returns a time that passes during the simulation.
    fn soon(&mut self) -> String {
        format!("{}s", self.prng.between(60, 150))
    }
}

fn create(draw: &mut Draw<'_>) -> Option<String> {
    let name = draw.pick(["fast", "tmp"])?;
    let cores = draw.prng.between(1, 40);
    let control_planes = if draw.chance(25) { 3 } else { 1 };
    let hardened = draw.chance(20);
    Some(format!(
        "{name} --cores {cores} --memory 4GiB --control-planes {control_planes} --hardened={hardened}"
    ))
}

fn resize(draw: &mut Draw<'_>) -> Option<String> {
    let pool = draw.pool()?;
    let change = match draw.prng.below(11) {
        0..=2 => "--cores +4".to_owned(),
        3 | 4 => "--cores -8".to_owned(),
        5 => "--memory +16GiB".to_owned(),
        6 => format!("--add {}", draw.spare()?),
        7 | 8 => {
            let worker = draw.member_of(&pool, Role::Worker)?;
            let if_blocked = draw.pick(["skip", "wait", "suggest"])?;
            let addition = if draw.chance(40) {
                format!("--add {}", draw.spare()?)
            } else {
                String::new()
            };
            format!("--remove {worker} --if-blocked {if_blocked} {addition}")
        }
        _ => {
            let count = draw.pick([1, 3, 3, 5])?;
            return Some(format!("{} --control-planes {count}", pool.name));
        }
    };

    let keep = if draw.chance(10) {
        format!("--keep-until {}", draw.soon())
    } else {
        String::new()
    };
    Some(format!("{} {change} --shrink {keep}", pool.name))
}

fn backup(draw: &mut Draw<'_>) -> Option<String> {
    let target = &draw.simulation.backups().target;
    Some(format!(
        "{} --to '{}' --recipient {}",
        draw.pool()?.name,
        target.destination,
        target.recipients[0]
    ))
}

fn backed_up_pools(snapshot: &Snapshot) -> Vec<PoolName> {
    let complete = snapshot.runs.values().filter(|run| run.is_complete());
    let pools = complete.filter_map(|run| match &run.plan().request {
        Request::Backup(backup) => Some(backup.pool.clone()),
        _ => None,
    });
    pools.collect()
}

/// Restores a pool that has a backup, even if it has been destroyed since.
fn restore(draw: &mut Draw<'_>) -> Option<String> {
    let pool = draw.pick_from(backed_up_pools)?;
    let is_down = draw.simulation.site.sim.nodes(pool.as_str()).is_none();
    draw.prefer(is_down && draw.snapshot.open_run_of(&pool).is_none())?;

    let option = match draw.prng.below(8) {
        0 => "--verify-only".to_owned(),
        1 => format!("--control-plane-server {}", draw.spare()?),
        _ => String::new(),
    };

    let backups = draw.simulation.backups();
    Some(format!(
        "{pool} --from '{}' --identity '{}' {option}",
        backups.target.destination,
        backups.identity().display()
    ))
}

fn schedule(draw: &mut Draw<'_>) -> Option<String> {
    let pool = draw.pool()?;
    if draw.chance(30)
        && let Some(name) = draw.pick(pool.schedules.keys())
    {
        return Some(format!("{} {name} --remove", pool.name));
    }

    let name = draw.pick(["class", "night"])?;
    let limit = draw.pick(["--min-cores +8", "--min-cores +24", "--max-cores -8"])?;
    Some(format!(
        "{} {name} {limit} --until {}",
        pool.name,
        draw.soon()
    ))
}

fn prewarm(draw: &mut Draw<'_>) -> Option<String> {
    let spare = draw.spare()?;
    if draw.chance(50) {
        return Some(spare.to_string());
    }
    Some(format!("{spare} --pool {}", draw.pool()?.name))
}

fn move_worker(draw: &mut Draw<'_>) -> Option<String> {
    let from = draw.pool()?;
    let worker = draw.member_of(&from, Role::Worker)?;
    let to = draw.pick_from(|snapshot| {
        let pools = snapshot.fleet.pools.keys();
        pools.filter(|name| **name != from.name).cloned().collect()
    })?;
    Some(format!("{worker} --to {to}"))
}

fn clean(draw: &mut Draw<'_>) -> Option<String> {
    let pending =
        draw.pick_from(|snapshot| snapshot.fleet.pending_cleanups.keys().cloned().collect());
    Some(pending.or_else(|| draw.spare())?.to_string())
}

fn maintain(draw: &mut Draw<'_>) -> Option<String> {
    let server = if draw.chance(80) {
        draw.member(Role::Worker)?
    } else {
        draw.spare()?
    };
    Some(format!("{server} --until 24h --reason 'a new fan'"))
}

fn return_server(draw: &mut Draw<'_>) -> Option<String> {
    draw.pick_from(|snapshot| {
        let fleet = &snapshot.fleet;
        let names = fleet
            .maintenance_windows
            .keys()
            .chain(fleet.quarantined.keys());
        names.map(ToString::to_string).collect()
    })
}

fn replace(draw: &mut Draw<'_>) -> Option<String> {
    let role = draw.pick([Role::ControlPlane, Role::Worker, Role::Worker])?;
    let server = draw.member(role)?;
    let option = if draw.chance(15) { "--keep-node" } else { "" };
    Some(format!("{server} {option}"))
}

fn power(draw: &mut Draw<'_>) -> Option<String> {
    if draw.chance(30)
        && let Some(server) = draw.pick(draw.powered_off())
    {
        return Some(format!("{server} on"));
    }

    let server = if draw.chance(70) {
        draw.member(Role::ControlPlane)?
    } else {
        draw.server()?
    };
    let action = draw.pick(["off", "off", "off", "off", "cycle", "status"])?;
    Some(format!("{server} {action}"))
}

fn start_spare(draw: &mut Draw<'_>) -> Option<String> {
    let mut off = draw.powered_off();
    off.retain(|name| draw.snapshot.fleet.pool_of(name).is_none());
    Some(format!("{} {}", draw.pick(off)?, draw.pick(START_OPTIONS)?))
}

/// Releases a restricted spare. Releasing a member would end its pool's quota.
fn release(draw: &mut Draw<'_>) -> Option<String> {
    let spare = draw.spare()?;
    draw.prefer(draw.snapshot.fleet.tenancies.contains_key(&spare))?;
    Some(spare.to_string())
}

fn resolve(draw: &mut Draw<'_>) -> Option<String> {
    let id = draw.open_run()?;
    let server = draw.pick_from(|snapshot| {
        let targets = snapshot.runs[&id].plan().targets();
        targets.into_iter().cloned().collect()
    })?;
    let action = draw.pick(["wait", "suggest", "skip", "force"])?;
    Some(format!("{id} {server} {action}"))
}

fn acknowledge(draw: &mut Draw<'_>) -> Option<String> {
    let now = draw.simulation.site.sim.clock.now();
    let status = FleetStatus::new(Snapshot::clone(&draw.snapshot), now);
    let alert = draw.pick(&status.alerts)?;
    Some(format!("{} --until 1h --reason known", alert.id))
}

#[test]
fn every_command_has_a_generator_or_a_reason() {
    let paths = registry().iter().map(|spec| spec.path);
    let missing: Vec<_> = paths.filter(|path| coverage(path).is_none()).collect();
    assert_eq!(
        missing,
        Vec::<&str>::new(),
        "add these commands to `coverage`"
    );
}
