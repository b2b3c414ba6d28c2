//! Times whole `--plan-only` commands against a large cluster and a large fleet. See
//! `docs/testing.md`.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "benchmarks panic on errors and print their results"
)]

mod api;

use std::{
    env, fs,
    process::{Command, ExitCode},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck::{
    captain::{ControllerOptions, InventoryProvider, captain},
    model::Role,
    sim::{
        Clock,
        demo::{DemoOptions, demo},
        fleet::{self, Anomalies},
        populate::{PoolTemplate, populate_with},
    },
    store::{
        Commit, Store,
        record::{json, key},
        snapshot::Snapshot,
        sqlite::SqliteStore,
    },
};

fn main() -> ExitCode {
    println!("{:>69} {:>7}", "measured", "budget");
    // The cluster comes first, because peak RSS never falls.
    let passed = [large_cluster(), large_fleet()];
    u8::from(passed.contains(&false)).into()
}

fn report(name: &str, value: u128, budget: u128, unit: &str) -> bool {
    let result = if value > budget { "MISS" } else { "pass" };
    println!("{name:<60} {value:>8} {budget:>7} {unit} {result}");
    value <= budget
}

/// Returns the median time of five previews, whose output must contain `expected`.
fn preview_ms(store: &str, command: &str, expected: &str, pause: Duration) -> u128 {
    let binary =
        env::var_os("POOLDECK_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_pooldeck").into());
    let mut times = [(); 5].map(|()| {
        thread::sleep(pause);
        let started = Instant::now();
        let output = Command::new(&binary)
            .args(["--store", store])
            .args(command.split(' '))
            .output()
            .unwrap();
        assert!(
            String::from_utf8_lossy(&output.stdout).contains(expected),
            "{output:?}"
        );
        started.elapsed().as_millis()
    });
    times.sort_unstable();
    times[2]
}

/// Runs the real captain and watch in this process. Its RSS also includes the simulated servers and
/// the API, so it is an upper bound.
fn large_cluster() -> bool {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pooldeck.db");
    let store: Arc<dyn Store> = Arc::new(SqliteStore::open(&path).unwrap());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let mut fleet = fleet::generate(1250, 1, Clock::starting(Timestamp::now(), 1)).unwrap();
    let template = PoolTemplate {
        addons: &[],
        name: "web",
        env: None,
        protected: false,
        workers: 1000,
    };
    let anomalies = Anomalies {
        kinds: Vec::new(),
        disabled: 0,
    };
    let mut pool = populate_with(&mut fleet, &*store, &[template], &anomalies)
        .unwrap()
        .remove(0);
    fleet.sim.cluster("web", |it| it.pods.clear());
    pool.pod_cidr = "10.128.0.0/13".parse().unwrap();
    let mut commit = Commit::default();
    commit
        .writes
        .insert(key::pool(&pool.name), Some(json(&pool).unwrap()));
    store.commit(&commit).unwrap();

    let sim = Arc::new(fleet.sim);
    let options = ControllerOptions {
        bmcs: sim.clone(),
        handle_signals: false,
        gateway: Arc::new(|| None),
        ..ControllerOptions::for_this_host(InventoryProvider::Fixed(fleet.inventory), false)
    };
    runtime.spawn(captain(
        Arc::clone(&store),
        sim,
        Arc::new(api::GeneratedApi::start(pool.clone())),
        options,
    ));
    let is_listed = (0..180).any(|_| {
        thread::sleep(Duration::from_secs(1));
        let pools = Snapshot::read(&*store).unwrap().observed.pools;
        pools
            .values()
            .flat_map(|it| it.nodes.values())
            .map(|it| it.pods as usize)
            .sum::<usize>()
            == api::PODS
    });
    let error = Snapshot::read(&*store).unwrap().observed.pools;
    let error = error.values().find_map(|it| it.error.as_ref());
    assert!(is_listed, "the captain did not list all pods: {error:?}");

    let (worker, _) = pool.with_role(Role::Worker).next().unwrap();
    let mut passed = true;
    for (name, arguments) in [
        ("remove one worker", format!("--remove {worker}")),
        (
            "shrink by 320 cores",
            "--cores -320 --memory -3000GiB".to_owned(),
        ),
    ] {
        let (url, command) = (
            format!("sqlite:{}", path.display()),
            format!("pool resize web {arguments} --plan-only"),
        );
        let time = preview_ms(&url, &command, "pods reschedule", Duration::from_secs(1));
        passed &= report(
            &format!("1,000 nodes, 30,000 pods: {name}"),
            time,
            300,
            "ms",
        );
    }
    let url = format!("sqlite:{}", path.display());
    for zones in ["r2", "r2 r3 r4 r5 r6"] {
        let command = format!("what-if --zone {zones}");
        let time = preview_ms(&url, &command, "etcd keeps quorum", Duration::from_secs(1));
        let name = format!("1,000 nodes: what if {zones} fail");
        passed &= report(&name, time, 500, "ms");
    }
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let peak = status
        .split_whitespace()
        .skip_while(|it| *it != "VmHWM:")
        .nth(1)
        .unwrap();
    let megabytes = peak.parse::<u128>().unwrap() * 1024 / 1_000_000;
    report(
        "1,000 nodes, 30,000 pods: peak RSS of the captain",
        megabytes,
        300,
        "MB",
    ) && passed
}

fn large_fleet() -> bool {
    let demo = demo(
        DemoOptions {
            servers: 10_000,
            ..DemoOptions::default()
        },
        None,
    )
    .unwrap();
    // After the pause, each preview has to run preflight on its servers again.
    let time = preview_ms(
        &demo.location,
        "pool create x --cores 777 --memory 5000GiB --plan-only",
        "create x",
        Duration::from_secs(4),
    );
    report("10,000 servers: pool create", time, 1000, "ms")
}
