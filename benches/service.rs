//! Measures a captain with 1,000 simulated servers in 50 pools, and its API. See `docs/testing.md`.

#![expect(
    clippy::unwrap_used,
    clippy::print_stdout,
    reason = "benchmarks panic on errors and print their results"
)]

mod report;

use std::{
    env, fs,
    io::{Write, read_to_string, stdin},
    process::{Command, ExitCode, Stdio},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use jiff::{SignedDuration, Timestamp};
use pooldeck::api::{ApiServer, ServerOptions};
use pooldeck_captain::{CaptainOptions, InventoryProvider, captain, use_one_malloc_arena};
use pooldeck_model::{
    Capacity,
    auth::token::{Token, TokenRole},
};
use pooldeck_sim::{
    Clock,
    fleet::{self, Anomalies},
    populate::{PoolTemplate, populate_with},
};
use pooldeck_state::store::{
    Store,
    command::CommandKind,
    location::{DefaultLocations, OpenMode, StoreLocation},
    snapshot::Snapshot,
};
use pooldeck_tui::wall::publish::{self, PublishOptions};
use rustix::time::{ClockId, clock_gettime};
use tokio::runtime::Runtime;

use crate::report::Report;

const SERVERS: usize = 1000;
const POOLS: usize = 50;
const READERS: usize = 50;
const PATHS: [&str; 5] = ["servers", "pools", "pools/pool-7", "alerts", "runs"];

fn main() -> ExitCode {
    if let Ok(url) = env::var("POOLDECK_BENCH_READ") {
        return read(&url);
    }
    use_one_malloc_arena();
    let dir = tempfile::tempdir().unwrap();
    let url = env::var("POOLDECK_STORE").unwrap_or(format!("sqlite:{}", dir.path().display()));
    let location = StoreLocation::resolve(Some(&url), &DefaultLocations::detect().unwrap());
    let location = location.unwrap();
    let store = location.open_as(OpenMode::Create).unwrap().unwrap();
    assert!(
        store.list("").unwrap().is_empty(),
        "the store must be empty"
    );
    let _runtime = start_captain(&store);
    let _wall = publish::start(&store, &location, PublishOptions::default()).unwrap();
    let address = ([127, 0, 0, 1], 0).into();
    let api = ApiServer::start(
        Arc::clone(&store),
        ServerOptions {
            address,
            tls: None,
            logs: None,
        },
    )
    .unwrap();

    let mut report = Report::start();
    let (started, before) = (Instant::now(), cpu_time());
    thread::sleep(Duration::from_mins(1));
    let cpu = cpu_time()
        .saturating_sub(before)
        .div_duration_f64(started.elapsed());
    report.row("CPU without readers", cpu * 100.0, [10.0, 20.0], "%");

    // In another process, so that their memory is not counted.
    let mut readers = Command::new(env::current_exe().unwrap())
        .env("POOLDECK_BENCH_READ", api.url())
        .stdin(Stdio::piped())
        .spawn()
        .unwrap();
    let secret = create_token(&*store);
    readers
        .stdin
        .take()
        .unwrap()
        .write_all(secret.as_bytes())
        .unwrap();
    let readers_passed = readers.wait().unwrap().success();

    let status = fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|it| it.strip_prefix("VmHWM:"));
    let kib: f64 = peak.unwrap().trim_end_matches("kB").trim().parse().unwrap();
    report.row("peak RSS", kib * 1024.0 / 1e6, [200.0; 2], "MB");
    if readers_passed {
        report.finish()
    } else {
        ExitCode::FAILURE
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap()
}

/// Returns once every server and pool has been observed.
fn start_captain(store: &Arc<dyn Store>) -> Runtime {
    let runtime = Runtime::new().unwrap();
    let mut fleet = fleet::generate(SERVERS, 1, Clock::starting(Timestamp::now(), 1)).unwrap();
    let template = |number| PoolTemplate {
        name: format!("pool-{number}").leak(),
        env: None,
        protected: true,
        workers: 16,
        addons: &[],
    };
    let anomalies = Anomalies {
        kinds: Vec::new(),
        disabled: 0,
    };
    let templates: Vec<_> = (0..POOLS).map(template).collect();
    populate_with(&mut fleet, &**store, &templates, &anomalies).unwrap();
    let sim = Arc::new(fleet.sim);
    let options = CaptainOptions {
        bmcs: sim.clone(),
        handle_signals: false,
        gateway: Arc::new(|| None),
        ..CaptainOptions::for_this_host(InventoryProvider::Fixed(fleet.inventory), false)
    };
    runtime.spawn(captain(Arc::clone(store), sim.clone(), sim, options));
    let is_observed = (0..180).any(|_| {
        thread::sleep(Duration::from_secs(1));
        let observed = Snapshot::read(&**store).unwrap().observed;
        let pools = observed.pools.values().filter(|it| it.nodes.len() == 17);
        observed.servers.len() == SERVERS && pools.count() == POOLS
    });
    assert!(is_observed, "the captain did not observe the whole fleet");
    runtime
}

fn create_token(store: &dyn Store) -> String {
    let (name, now) = ("reader".parse().unwrap(), Timestamp::now());
    let secret = Token::secret(&name, pooldeck_state::store::host::random().unwrap());
    let token = Token {
        name,
        role: TokenRole::Viewer,
        pools: Vec::new(),
        quota: Capacity::default(),
        networks: Vec::new(),
        created: now,
        expires: now + SignedDuration::from_hours(1),
        sha256: Token::digest(&secret),
    };
    pooldeck_client::send(
        store,
        &"benchmark".into(),
        CommandKind::CreateToken(token),
        now,
    )
    .unwrap();
    secret
}

/// Has each reader send its next request as soon as it has the previous response.
fn read(url: &str) -> ExitCode {
    let secret = read_to_string(stdin()).unwrap();
    drop(rustls::crypto::ring::default_provider().install_default());
    let client = reqwest::Client::builder().no_proxy().tls_certs_only([]);
    let (client, duration) = (client.build().unwrap(), Duration::from_secs(30));
    let started = Instant::now();
    let reader = async |number| {
        let mut times = Vec::new();
        for path in PATHS.iter().cycle().skip(number) {
            let sent = Instant::now();
            if sent > started + duration {
                break;
            }
            let request = client.get(format!("{url}/v1/{path}")).bearer_auth(&secret);
            let mut response = request.send().await.unwrap().error_for_status().unwrap();
            while response.chunk().await.unwrap().is_some() {}
            times.push(sent.elapsed());
        }
        times
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let all = futures::future::join_all((0..READERS).map(reader));
    let mut times = runtime.unwrap().block_on(all).concat();
    times.sort_unstable();
    let rate = times.len() as u64 / duration.as_secs();
    let name = format!("p99 of {READERS} readers ({rate} requests per second)");
    let mut report = Report::default();
    report.row(
        &name,
        times[times.len() * 99 / 100].as_secs_f64() * 1e3,
        [50.0, 125.0],
        "ms",
    );
    report.exit_code()
}
