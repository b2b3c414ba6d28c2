//! Measurements of the real binary in an 80x24 pseudo-terminal.

use std::{
    fs,
    io::{Read, Write},
    path::Path,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck::store::sqlite::SqliteStore;
use portable_pty::{Child, CommandBuilder, PtyPair, PtySize, native_pty_system};

use crate::{Measurement, captain, fleet, p99};

/// Size threshold that separates a full frame from an incremental update.
const FULL_FRAME_BYTES: usize = 900;

struct Program {
    child: Box<dyn Child + Send + Sync>,
    keys: Box<dyn Write + Send>,
    /// Arrival time and size of each chunk of output.
    chunks: Arc<Mutex<Vec<(Instant, usize)>>>,
    started: Instant,
    /// Kept open because closing it would terminate the program.
    _pair: PtyPair,
}

impl Program {
    fn start_read_only(dir: &Path) -> Self {
        Self::start(dir, &["--read-only"])
    }

    fn start(dir: &Path, flags: &[&str]) -> Self {
        let pair = native_pty_system()
            .openpty(PtySize {
                rows: 24,
                cols: 80,
                pixel_width: 0,
                pixel_height: 0,
            })
            .unwrap();
        let mut command = CommandBuilder::new(env!("CARGO_BIN_EXE_pooldeck"));
        let store = format!("sqlite:{}", dir.join("pooldeck.db").display());
        command.args(flags);
        command.args(["--store", &store]);
        command.env("LANG", "C.UTF-8");
        command.env("HOME", dir);
        command.env("XDG_CONFIG_HOME", dir);
        let mut reader = pair.master.try_clone_reader().unwrap();
        let keys = pair.master.take_writer().unwrap();
        let chunks: Arc<Mutex<Vec<(Instant, usize)>>> = Arc::default();
        let received = Arc::clone(&chunks);
        let started = Instant::now();
        let child = pair.slave.spawn_command(command).unwrap();
        thread::spawn(move || {
            let mut bytes = vec![0; 65_536];
            while let Ok(n @ 1..) = reader.read(&mut bytes) {
                received.lock().unwrap().push((Instant::now(), n));
            }
        });
        Self {
            child,
            keys,
            chunks,
            started,
            _pair: pair,
        }
    }

    /// Returns the time from `moment` until a full frame has arrived.
    fn screen_after(&self, moment: Instant) -> Duration {
        loop {
            let chunks = self.chunks.lock().unwrap().clone();
            let mut sum = 0;
            for (at, bytes) in chunks.iter().filter(|(at, _)| *at >= moment) {
                sum += bytes;
                if sum > FULL_FRAME_BYTES {
                    return *at - moment;
                }
            }
            assert!(
                moment.elapsed() < Duration::from_secs(20),
                "timed out waiting for a frame"
            );
            thread::sleep(Duration::from_micros(500));
        }
    }

    fn read_proc(&self, file: &str) -> String {
        let pid = self.child.process_id().unwrap();
        fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap()
    }

    /// Returns the CPU time used, in seconds. `/proc` counts in ticks of 10 ms.
    fn cpu_seconds(&self) -> f64 {
        let stat = self.read_proc("stat");
        let fields: Vec<&str> = stat.rsplit_once(") ").unwrap().1.split(' ').collect();
        let ticks: u32 = [11, 12]
            .map(|at: usize| fields[at].parse::<u32>().unwrap())
            .iter()
            .sum();
        f64::from(ticks) / 100.0
    }

    /// Returns the resident set size in MB.
    fn memory(&self) -> f64 {
        let status = self.read_proc("status");
        let line = status
            .lines()
            .find(|line| line.starts_with("VmRSS:"))
            .unwrap();
        let kb: u32 = line.split_whitespace().nth(1).unwrap().parse().unwrap();
        f64::from(kb) * 1024.0 / 1_000_000.0
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

fn store(servers: u32, reachable: bool) -> (tempfile::TempDir, SqliteStore) {
    let dir = tempfile::tempdir().unwrap();
    let store = SqliteStore::open(&dir.path().join("pooldeck.db")).unwrap();
    fleet::fill(&store, servers, Timestamp::now(), reachable);
    (dir, store)
}

pub fn all() -> Vec<Measurement> {
    vec![first_frame(), keys(), idle(), memory()]
}

/// Measures a normal start, which also launches a captain.
fn first_frame() -> Measurement {
    let (dir, store) = store(200, false);
    let inventory = dir.path().join("hosts.yaml");
    fs::write(&inventory, fleet::inventory(200)).unwrap();
    let flags = ["--inventory", inventory.to_str().unwrap()];
    captain::clear_heartbeat(&store);
    let times = (0..20).map(|_| {
        let program = Program::start(dir.path(), &flags);
        let took = program.screen_after(program.started);
        captain::stop(&store);
        took
    });
    let mut times: Vec<Duration> = times.collect();
    times.sort();
    Measurement {
        name: "first frame, every server down, median",
        value: times[times.len() / 2].as_secs_f64() * 1000.0,
        limit: 20.0,
        unit: "ms",
    }
}

fn keys() -> Measurement {
    let (dir, store) = store(10_000, true);
    let store = Arc::new(store);
    let stopped = Arc::new(AtomicBool::new(false));
    let (flapping, stop_flag) = (Arc::clone(&store), Arc::clone(&stopped));
    let names: Vec<_> = (0..10_000)
        .map(|n| format!("s{n:05}").parse().unwrap())
        .collect();
    let flaps = thread::spawn(move || {
        let mut second = 0;
        while !stop_flag.load(Ordering::SeqCst) {
            second += 1;
            fleet::record_probes(
                &*flapping,
                &names,
                Timestamp::now(),
                names.len(),
                second % 1000,
            );
            thread::sleep(Duration::from_secs(1));
        }
    });
    let mut program = Program::start_read_only(dir.path());
    program.screen_after(program.started);
    thread::sleep(Duration::from_secs(2));
    let mut times = Vec::new();
    for key in ["2", "1"].into_iter().cycle().take(200) {
        let pressed = Instant::now();
        program.keys.write_all(key.as_bytes()).unwrap();
        program.keys.flush().unwrap();
        times.push(program.screen_after(pressed));
        thread::sleep(Duration::from_millis(80));
    }
    stopped.store(true, Ordering::SeqCst);
    drop(flaps.join());
    Measurement {
        name: "key to frame, 10,000 servers flapping, p99",
        value: p99(times),
        limit: 20.0,
        unit: "ms",
    }
}

/// Measures CPU use while probes keep returning the same results.
fn idle() -> Measurement {
    let (dir, store) = store(200, true);
    let _captain = captain::FakeController::start(store);
    let program = Program::start_read_only(dir.path());
    program.screen_after(program.started);
    thread::sleep(Duration::from_secs(2));
    let (before, start) = (program.cpu_seconds(), Instant::now());
    thread::sleep(Duration::from_secs(30));
    let used = program.cpu_seconds() - before;
    Measurement {
        name: "idle CPU",
        value: used * 100.0 / start.elapsed().as_secs_f64(),
        limit: 0.3,
        unit: "% of core",
    }
}

fn memory() -> Measurement {
    let (dir, _store) = store(200, true);
    let mut program = Program::start_read_only(dir.path());
    program.screen_after(program.started);
    for key in ["2", "G", "1", "3", "?", "1"] {
        program.keys.write_all(key.as_bytes()).unwrap();
        thread::sleep(Duration::from_millis(300));
    }
    Measurement {
        name: "memory, 200 servers and 12 pools",
        value: program.memory(),
        limit: 25.0,
        unit: "MB",
    }
}
