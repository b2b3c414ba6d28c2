//! Times whole `--plan-only` commands against a large cluster and a large fleet. See
//! `docs/testing.md`.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "benchmarks panic on errors and print their results"
)]

mod api;
#[path = "../report/mod.rs"]
mod report;

use std::{
    env, fs,
    io::{self, Read},
    process::{Command, ExitCode, Stdio},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_captain::{CaptainOptions, InventoryProvider, captain};
use pooldeck_model::{Pool, Role};
use pooldeck_sim::{
    Clock,
    demo::{DemoOptions, demo},
    fleet::{self, Anomalies},
    populate::{PoolTemplate, populate_with},
};
use pooldeck_state::store::{
    Commit, Store,
    record::{json, key},
    snapshot::Snapshot,
    sqlite::SqliteStore,
};
use tokio::{
    runtime::Runtime,
    signal::unix::{SignalKind, signal},
};

use self::{api::LocalApi, report::Report};

/// The pause before each measured command.
///
/// A preview probes its servers again if their facts are older than `MAX_FACTS_AGE` (3 s). This pause
/// is longer, so every measurement includes those probes.
const PAUSE: Duration = Duration::from_secs(4);
const REPETITIONS: usize = 7;
/// How many times its goal a time may be before it counts as a regression. Machines differ by a factor of two.
const TOLERANCE: f64 = 2.5;

/// The goals for a preview at 30,000 pods.
const FIRST_OUTPUT_GOAL_MS: f64 = 500.0;
const REPEATED_GOAL_MS: f64 = 1000.0;
const COMPLETE_GOAL_MS: f64 = 3000.0;

fn main() -> ExitCode {
    pooldeck_captain::use_one_malloc_arena();
    // `benches/large-cluster` needs only the captain. It restarts the watch with SIGUSR1.
    if let Ok(kubeconfig) = env::var("POOLDECK_BENCH_KUBECONFIG") {
        let (runtime, path) = (
            Runtime::new().unwrap(),
            env::var("POOLDECK_BENCH_STORE").unwrap(),
        );
        let store = Arc::new(SqliteStore::open(path.as_ref()).unwrap());
        start_captain(&runtime, store, |_| {
            runtime.block_on(LocalApi::real(&kubeconfig))
        });
        runtime.block_on(async {
            let mut signals = signal(SignalKind::user_defined1()).unwrap();
            loop {
                signals.recv().await;
                api::RESTART_WATCH.notify_one();
            }
        });
    }
    let mut report = Report::start();
    // The cluster comes first, because peak RSS never falls.
    large_cluster(&mut report);
    large_fleet(&mut report);
    report.finish()
}

/// The times of one command, in milliseconds.
#[derive(Clone, Copy)]
struct Timing {
    first_output: f64,
    complete: f64,
    cpu: f64,
}

/// Times a command after a [`PAUSE`]. Its output must contain `expected`.
fn run(store: &str, command: &str, expected: &str) -> Timing {
    let binary =
        env::var_os("POOLDECK_BINARY").unwrap_or_else(|| env!("CARGO_BIN_EXE_pooldeck").into());
    let (mut output, writer) = io::pipe().unwrap();
    thread::sleep(PAUSE);

    let cpu_before = children_cpu_ms();
    let started = Instant::now();
    let mut child = Command::new(binary)
        .args(["--store", store])
        .args(command.split(' '))
        .stdin(Stdio::null())
        .stdout(writer.try_clone().unwrap())
        .stderr(writer)
        .spawn()
        .unwrap();

    let mut text = vec![0];
    output.read_exact(&mut text).unwrap();
    let first_output = started.elapsed();
    output.read_to_end(&mut text).unwrap();
    let status = child.wait().unwrap();
    let complete = started.elapsed();

    // Only what follows the early preview must be complete.
    let text = String::from_utf8_lossy(&text);
    let answer = text.rsplit("the complete preview follows").next().unwrap();
    let is_complete = answer.contains(expected) && !answer.contains("not checked");
    assert!(status.success() && is_complete, "{text}");

    Timing {
        first_output: first_output.as_secs_f64() * 1e3,
        complete: complete.as_secs_f64() * 1e3,
        cpu: children_cpu_ms() - cpu_before,
    }
}

/// Reports the median of `times`, with their range.
fn report_median(report: &mut Report, name: &str, mut times: [f64; REPETITIONS], goal_ms: f64) {
    times.sort_unstable_by(f64::total_cmp);
    let [fastest, .., slowest] = times;
    report.row(
        &format!("{name} ({fastest:.0} to {slowest:.0})"),
        times[REPETITIONS / 2],
        [goal_ms, goal_ms * TOLERANCE],
        "ms",
    );
}

/// Reports the times of a preview when no workload has been checked, and when it is then repeated.
fn measure_preview(report: &mut Report, name: &str, store: &dyn Store, run: impl Fn() -> Timing) {
    let timings = [(); REPETITIONS].map(|()| {
        forget_checks(store);
        (run(), run())
    });

    let first_output = timings.map(|(first, _)| first.first_output);
    let complete = timings.map(|(first, _)| first.complete);
    let repeated = timings.map(|(_, second)| second.complete);
    for (stage, times, goal_ms) in [
        ("first output", first_output, FIRST_OUTPUT_GOAL_MS),
        ("complete", complete, COMPLETE_GOAL_MS),
        ("repeated", repeated, REPEATED_GOAL_MS),
    ] {
        report_median(report, &format!("{name}, {stage}"), times, goal_ms);
    }
}

/// Restarts the watch if it has checks, and waits for the first status of the new one.
fn forget_checks(store: &dyn Store) {
    let has_checks = || {
        let pools = Snapshot::read(store).unwrap().observed.pools;
        pools.values().any(|pool| !pool.replacements.is_empty())
    };

    if has_checks() {
        api::RESTART_WATCH.notify_one();
    }
    while has_checks() {
        thread::sleep(Duration::from_secs(1));
    }
}

/// Returns the CPU time of the child processes that have exited: `cutime` and `cstime` in
/// `proc_pid_stat(5)`, which count ticks of 10 ms.
fn children_cpu_ms() -> f64 {
    let stat = fs::read_to_string("/proc/self/stat").unwrap();
    let fields = stat.rsplit_once(") ").unwrap().1.split(' ');
    fields
        .skip(13)
        .take(2)
        .map(|ticks| ticks.parse::<f64>().unwrap() * 10.0)
        .sum()
}

/// Runs the real captain and watch in this process, with a pool of 1,000 simulated workers.
fn start_captain(
    runtime: &Runtime,
    store: Arc<dyn Store>,
    api: impl FnOnce(Pool) -> LocalApi,
) -> Pool {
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
    let options = CaptainOptions {
        bmcs: sim.clone(),
        handle_signals: false,
        gateway: Arc::new(|| None),
        ..CaptainOptions::for_this_host(InventoryProvider::Fixed(fleet.inventory), false)
    };
    runtime.spawn(captain(store, sim, Arc::new(api(pool.clone())), options));
    pool
}

/// The RSS also includes the simulated servers and the API, so it is an upper bound for the captain.
fn large_cluster(report: &mut Report) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("pooldeck.db");
    let store: Arc<dyn Store> = Arc::new(SqliteStore::open(&path).unwrap());
    let runtime = Runtime::new().unwrap();
    let pool = start_captain(&runtime, Arc::clone(&store), LocalApi::generated);

    let is_listed = (0..180).any(|_| {
        thread::sleep(Duration::from_secs(1));
        let pools = Snapshot::read(&*store).unwrap().observed.pools;
        pools
            .values()
            .flat_map(|it| it.nodes.values())
            .map(|it| it.pods as usize)
            .sum::<usize>()
            >= api::PODS
    });
    let error = Snapshot::read(&*store).unwrap().observed.pools;
    let error = error.values().find_map(|it| it.error.as_ref());
    assert!(is_listed, "the captain did not list all pods: {error:?}");

    let (worker, _) = pool.with_role(Role::Worker).next().unwrap();
    let url = format!("sqlite:{}", path.display());

    // The measurements restart the watch dozens of times, so the memory is read before.
    run(&url, "what-if --zone r2 r3 r4 r5 r6", "etcd keeps quorum");
    let name = "30,000 pods: peak RSS of the captain";
    report.row(name, peak_rss_mb(), [300.0; 2], "MB");

    let mut preview = |name: &str, command: &str, expected: &str| {
        let name = format!("30,000 pods: {name}");
        measure_preview(report, &name, &*store, || run(&url, command, expected));
    };
    for (name, arguments) in [
        ("remove one worker", format!("--remove {worker}")),
        ("shrink by 320 cores", "--cores -320".to_owned()),
    ] {
        let command = format!("pool resize web {arguments} --plan-only");
        preview(name, &command, "Reschedules");
    }
    for (name, zones) in [
        ("one zone fails", "r2"),
        ("five zones fail", "r2 r3 r4 r5 r6"),
    ] {
        preview(
            name,
            &format!("what-if --zone {zones}"),
            "etcd keeps quorum",
        );
    }
}

fn peak_rss_mb() -> f64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
    let kib: f64 = peak.unwrap().trim_end_matches("kB").trim().parse().unwrap();
    kib * 1024.0 / 1e6
}

fn large_fleet(report: &mut Report) {
    let demo = demo(
        DemoOptions {
            servers: 10_000,
            ..DemoOptions::default()
        },
        None,
    )
    .unwrap();
    let command = "pool create x --cores 777 --memory 5000GiB --plan-only";
    let timings = [(); REPETITIONS].map(|()| run(&demo.location, command, "create x"));

    let name = "10,000 servers: pool create";
    report_median(report, name, timings.map(|timing| timing.complete), 1000.0);
    let cpu = timings.map(|timing| timing.cpu);
    report_median(report, &format!("{name}, CPU time"), cpu, 1000.0);
}
