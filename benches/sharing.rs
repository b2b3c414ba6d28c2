//! Replays one week of a GPU cluster's demand in the simulator, with static pools and with autoscale.
//!
//! `cargo bench --bench sharing -- TRACE [--skip-days N] [--days N] [--defaults]`
//!
//! `TRACE` is a directory with one `TEAM.csv.xz` for each team: the files `cluster_sequence_vc.csv` of the
//! Helios trace (<https://github.com/S-Lab-System-Group/HeliosArtifact>), which have one row for each minute.
//!
//! Each team is a pool with a control plane of its own and servers of eight GPUs. Every running or queued GPU is
//! one pod, which may be evicted. The trace has no individual jobs, so a job that is served earlier does not end
//! earlier here.

#![expect(
    clippy::print_stdout,
    clippy::print_stderr,
    reason = "reports its results and progress"
)]

use std::{
    collections::BTreeSet,
    error::Error,
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use clap::Parser;
use jiff::SignedDuration;
use pooldeck_captain::{CaptainOptions, InventoryProvider, PollIntervals, Retention, captain};
use pooldeck_model::{
    AutomationMode, BootId, Bytes, Capacity, FleetId, FleetSettings, units::Interval,
};
use pooldeck_sim::{
    Clock,
    cluster::{PodController, SimCluster},
    fleet::{self, Anomalies, SimFleet},
    populate::{self, PoolTemplate},
    simulator::SimState,
};
use pooldeck_state::store::{
    Commit, Store, host::BootTime, json, memory::MemoryStore, record::key, snapshot::Snapshot,
};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const SERVER: Capacity = Capacity::new(64, Bytes::gib(384)).with_gpus(8);
const GPUS_PER_SERVER: usize = SERVER.gpus as usize;
const WORKLOAD: &str = "jobs/train";

#[derive(Parser)]
struct Arguments {
    trace: PathBuf,
    /// Start this many days into the trace. The default is its first Monday
    #[arg(long, default_value_t = 3)]
    skip_days: usize,
    #[arg(long, default_value_t = 7)]
    days: usize,
    /// Keep the default scale-down settings, instead of those for a shared fleet in docs/guides/capacity.md
    #[arg(long)]
    defaults: bool,
    /// Passed by Cargo
    #[arg(long, hide = true)]
    bench: bool,
}

struct Team {
    name: &'static str,
    servers: usize,
    /// The running and queued GPUs in each minute.
    demand: Vec<usize>,
}

#[derive(Default)]
struct Totals {
    unserved_gpu_minutes: usize,
    joins: usize,
    standby_minutes: usize,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let mut paths: Vec<_> = fs::read_dir(&arguments.trace)?
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<_>>()?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "xz"));
    paths.sort();
    let teams: Vec<_> = paths
        .iter()
        .enumerate()
        .map(|(index, path)| read_team(index, path, &arguments))
        .collect::<Result<_>>()?;
    let servers: usize = teams.iter().map(|team| team.servers).sum();
    let minutes = teams
        .iter()
        .map(|team| team.demand.len())
        .min()
        .ok_or("the directory has no trace")?;
    let demand = |minute| {
        teams
            .iter()
            .map(|team: &Team| team.demand[minute])
            .sum::<usize>()
    };
    let bound: usize = (0..minutes)
        .map(|minute| demand(minute).saturating_sub(servers * GPUS_PER_SERVER))
        .sum();
    println!(
        "{} teams, {servers} servers, {} hours, {} GPU-hours wanted",
        teams.len(),
        minutes / 60,
        (0..minutes).map(demand).sum::<usize>() / 60
    );
    let simulate = |autoscales| {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()?;
        runtime.block_on(replay(&teams, minutes, autoscales, arguments.defaults))
    };
    let (fixed, shared) = (simulate(false)?, simulate(true)?);
    println!(
        "{:16}{:>20}{:>14}{:>24}",
        "", "unserved GPU-hours", "server moves", "server-hours in standby"
    );
    for (name, totals) in [("static pools", &fixed), ("autoscale", &shared)] {
        println!(
            "{name:16}{:>20}{:>14}{:>24}",
            totals.unserved_gpu_minutes / 60,
            totals.joins,
            totals.standby_minutes / 60
        );
    }
    println!("{:16}{:>20}", "perfect sharing", bound / 60);
    let closed = fixed
        .unserved_gpu_minutes
        .saturating_sub(shared.unserved_gpu_minutes)
        * 100;
    println!(
        "summary: gap_closed_percent={}",
        closed / fixed.unserved_gpu_minutes.saturating_sub(bound).max(1)
    );
    Ok(())
}

fn read_team(index: usize, path: &Path, arguments: &Arguments) -> Result<Team> {
    #[derive(serde::Deserialize)]
    struct Row {
        #[serde(rename = "total_gpu_num")]
        allocated: f64,
        #[serde(rename = "running_gpu_num")]
        running: f64,
        #[serde(rename = "pending_gpu_num")]
        queued: f64,
    }
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "counts, some written as 8.0"
    )]
    let count = |value: f64| value as usize;
    let text = Command::new("xz").arg("-dc").arg(path).output()?.stdout;
    let rows = csv::Reader::from_reader(&text[..])
        .into_deserialize()
        .skip(arguments.skip_days * 1440)
        .take(arguments.days * 1440);
    let rows: Vec<Row> = rows.collect::<std::result::Result<_, _>>()?;
    let first = rows
        .first()
        .ok_or_else(|| format!("{} has no rows in that period", path.display()))?;
    Ok(Team {
        name: format!("team{index}").leak(),
        servers: (count(first.allocated) / GPUS_PER_SERVER).max(1),
        demand: rows
            .iter()
            .map(|row| count(row.running + row.queued))
            .collect(),
    })
}

/// Creates the pools, each with the servers that its team owns.
fn build(teams: &[Team], clock: Clock, store: &dyn Store) -> Result<SimFleet> {
    let servers: usize = teams.iter().map(|team| team.servers).sum();
    let mut site = fleet::generate((servers + teams.len()) * 2, 1, clock)?;
    site.small.truncate(teams.len());
    site.large.truncate(servers);
    site.inventory
        .retain(|name, _| site.small.contains(name) || site.large.contains(name));
    site.sim.with(|world| {
        world
            .machines
            .retain(|name, _| site.inventory.contains_key(name));
    });
    for name in &site.large {
        site.sim
            .machine(name, |host| host.hardware.capacity = SERVER);
    }
    let template = |team: &Team| PoolTemplate {
        name: team.name,
        env: None,
        protected: false,
        workers: team.servers,
        addons: &[("nvidia-device-plugin", None)],
    };
    let templates: Vec<_> = teams.iter().map(template).collect();
    populate::populate_with_workloads(
        &mut site,
        store,
        &templates,
        &Anomalies {
            kinds: Vec::new(),
            disabled: 0,
        },
        |_, _| (),
    )?;
    Ok(site)
}

fn enable_autoscale(store: &dyn Store, keeps_defaults: bool) -> Result<()> {
    let mut commit = Commit::default();
    for mut pool in Snapshot::read(store)?.fleet.pools.into_values() {
        let settings = &mut pool.settings.automation;
        settings.autoscale = AutomationMode::Auto;
        if !keeps_defaults {
            settings.scale_down_utilization = 100;
            settings.scale_down_unneeded_time = SignedDuration::from_mins(5);
            settings.scale_down_delay_after_add = SignedDuration::from_mins(5);
        }
        commit
            .writes
            .insert(key::pool(&pool.name), Some(json(&pool)?));
    }
    let settings = FleetSettings {
        reserve_spares: 0,
        standby_after: Some(Interval(SignedDuration::from_mins(10))),
        ..FleetSettings::default()
    };
    commit
        .writes
        .insert(key::SETTINGS.to_owned(), Some(json(&settings)?));
    Ok(store.commit(&commit)?)
}

/// Polls less often than a real captain, which delays each step by a few seconds.
fn options(site: &SimFleet) -> CaptainOptions {
    let (sim, clock) = (Arc::new(site.sim.clone()), site.sim.clock);
    sim.with(|world| world.watch_interval = Duration::from_secs(20));
    CaptainOptions {
        source: InventoryProvider::Fixed(site.inventory.clone()),
        holder: "benchmark".to_owned(),
        host: "jump1".to_owned(),
        networks: Vec::new(),
        machine: None,
        cores: 2,
        until_idle: false,
        handle_signals: false,
        forwarded_agent: false,
        intervals: Arc::new(|| PollIntervals {
            tick: Duration::from_secs(2),
            housekeeping: Duration::from_secs(10),
            sample: Duration::from_secs(30),
        }),
        idle_after: Duration::from_mins(1),
        unreachable_timeout: Duration::from_mins(15),
        retention: Retention {
            details: 500_000,
            runs: 200,
            ..Retention::default()
        },
        recovery_key: None,
        api_certificate: None,
        audit_log: None,
        clock: Arc::new(move || clock.now()),
        bmcs: sim.clone(),
        proxmox: sim.clone(),
        downloader: sim,
        gateway: Arc::new(|| Some(([10, 7, 0, 1].into(), true))),
    }
}

fn cluster_of<'a>(world: &'a mut SimState, team: &Team) -> &'a mut SimCluster {
    let mut clusters = world.clusters.values_mut();
    clusters
        .find(|cluster| cluster.pool == team.name)
        .unwrap_or_else(|| unreachable!("every team has a pool"))
}

/// Adds or removes pods until there is one for each of `gpus`. The queue shrinks before any running pod ends.
fn set_demand(cluster: &mut SimCluster, gpus: usize) {
    cluster.pods.sort_by_key(|pod| pod.node.is_none());
    let mut count = 0;
    cluster.pods.retain(|pod| {
        let is_wanted = pod.workload == WORKLOAD && pod.terminates_at.is_none();
        count += usize::from(is_wanted);
        !is_wanted || count <= gpus
    });
    for _ in count..gpus {
        cluster
            .add_pod(WORKLOAD, PodController::Deployment, 7000, Bytes::gib(40))
            .gpus = 1;
    }
}

async fn replay(
    teams: &[Team],
    minutes: usize,
    autoscales: bool,
    keeps_defaults: bool,
) -> Result<Totals> {
    let clock = Clock::starting("2026-01-05T00:00:00Z".parse()?, 1);
    let boot_time = move || BootTime {
        boot: BootId("virtual".to_owned()),
        uptime: Duration::from_millis(clock.now().as_millisecond().unsigned_abs()),
    };
    let store = Arc::new(MemoryStore::with(
        FleetId("91c2aabbccddeeff".to_owned()),
        Arc::new(boot_time),
    ));
    let site = build(teams, clock, &*store)?;
    let sim = &site.sim;
    let captain_task = autoscales.then(|| {
        enable_autoscale(&*store, keeps_defaults)?;
        Result::Ok(tokio::spawn(captain(
            store.clone(),
            Arc::new(sim.clone()),
            Arc::new(sim.clone()),
            options(&site),
        )))
    });
    let (captain_task, mut totals) = (captain_task.transpose()?, Totals::default());
    let mut nodes: Vec<BTreeSet<_>> = sim.with(|world| {
        teams
            .iter()
            .map(|team| cluster_of(world, team).nodes.keys().cloned().collect())
            .collect()
    });
    for minute in 0..minutes {
        sim.with(|world| {
            for team in teams {
                set_demand(cluster_of(world, team), team.demand[minute]);
            }
            world.advance();
        });
        tokio::time::sleep(Duration::from_mins(1)).await;
        sim.with(|world| {
            world.advance();
            for (team, known) in teams.iter().zip(&mut nodes) {
                let cluster = cluster_of(world, team);
                let served = cluster.ready_count(WORKLOAD, clock.now()).0;
                totals.unserved_gpu_minutes += team.demand[minute].saturating_sub(served);
                let current: BTreeSet<_> = cluster.nodes.keys().cloned().collect();
                totals.joins += current.difference(known).count();
                *known = current;
            }
        });
        totals.standby_minutes += sim.powered_off().len();
        sim.take_started();
        if captain_task
            .as_ref()
            .is_some_and(tokio::task::JoinHandle::is_finished)
        {
            return Err(format!("the captain exited in minute {minute}").into());
        }
        if autoscales && (minute + 1) % 60 == 0 {
            eprintln!(
                "hour {}: {} unserved GPU-hours, {} moves",
                (minute + 1) / 60,
                totals.unserved_gpu_minutes / 60,
                totals.joins
            );
        }
    }
    Ok(totals)
}
