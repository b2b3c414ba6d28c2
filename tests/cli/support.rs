//! Runs the `pooldeck` binary against a simulated fleet whose captain runs in the test process.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader},
    path::Path,
    process::{Command, Stdio},
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_captain::{CaptainOptions, InventoryProvider, PollIntervals, Retention, captain};
use pooldeck_model::{
    BootId, Bytes, Capacity, ExpectedHardware, FileLocation, MachineId, Repos, Server, ServerName,
    SshAccess,
};
use pooldeck_recovery::RecoveryKey;
use pooldeck_sim::{
    Clock, Simulator,
    host::{SimHardware, SimHost},
};
use pooldeck_state::store::{
    Store,
    snapshot::{Snapshot, SnapshotReader},
    sqlite::SqliteStore,
};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

/// A simulated fleet. Dropping it stops the captain.
pub struct CliFleet {
    pub dir: TempDir,
    runtime: Option<Runtime>,
    pub rack: Simulator,
}

/// Exit code and output of a command.
#[derive(Debug)]
pub struct CliOutput {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl CliFleet {
    /// Creates servers s01, s02, ... with the given cores and GiB. All but the last are enabled.
    pub fn new(sizes: &[(u32, u64)]) -> Self {
        Self::with_retention(sizes, Retention::default())
    }

    pub fn with_retention(sizes: &[(u32, u64)], retention: Retention) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let runtime = Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let now = Timestamp::now();
        // Simulated steps run at 100 times real speed.
        let rack = runtime.block_on(async { Simulator::new(Clock::starting(now, 100), 7) });
        rack.with(|world| world.watch_interval = Duration::from_millis(250));
        let mut servers = BTreeMap::new();
        for (n, (cores, memory)) in (1_u8..).zip(sizes) {
            let name: ServerName = format!("s{n:02}").parse().unwrap();
            let boot = rack.with(|world| BootId(world.prng.uuid()));
            let hardware = SimHardware {
                name: name.clone(),
                capacity: Capacity::new(*cores, Bytes::gib(*memory)),
                sockets: 1,
                disk: Bytes::gib(100),
                address: [10, 20, 1, n].into(),
                machine: MachineId(format!("{n:032x}")),
                host_key: "SHA256:x".to_owned(),
                seed: n.into(),
            };
            rack.add(SimHost::new(hardware, boot, now));
            servers.insert(name.clone(), server(&name, usize::from(n) < sizes.len()));
        }
        let store: Arc<dyn Store> =
            Arc::new(SqliteStore::open(&dir.path().join("store.db")).unwrap());
        let options = CaptainOptions {
            intervals: Arc::new(|| PollIntervals {
                tick: Duration::from_millis(50),
                housekeeping: Duration::from_millis(200),
                sample: Duration::from_millis(500),
            }),
            ..CaptainOptions::for_this_host(InventoryProvider::Fixed(servers), false)
        };
        let options = CaptainOptions {
            machine: None,
            bmcs: Arc::new(rack.clone()),
            proxmox: Arc::new(rack.clone()),
            downloader: Arc::new(rack.clone()),
            retention,
            recovery_key: Some(dir.path().join("store.recovery.key"))
                .inspect(|file| RecoveryKey::create_if_missing(file).unwrap()),
            ..options
        };
        let world = Arc::new(rack.clone());
        runtime.spawn(captain(store, world.clone(), world, options));
        Self {
            dir,
            runtime: Some(runtime),
            rack,
        }
    }

    /// Runs a command line, split at whitespace, without a terminal.
    pub fn run(&self, line: &str) -> CliOutput {
        let store = format!("sqlite:{}", self.dir.path().join("store.db").display());
        run(line, &[("--store", &store)], self.dir.path())
    }

    /// Runs a command with `-o json` and parses its output.
    pub fn json(&self, line: &str) -> serde_json::Value {
        let output = self.run(&format!("{line} -o json"));
        serde_json::from_str(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
    }

    /// Stops the captain without releasing its lease.
    pub fn kill_captain(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_timeout(Duration::from_secs(5));
        }
    }

    /// Runs a command until its stderr contains `wanted`, then kills it and returns the stderr.
    pub fn run_until(&self, line: &str, wanted: &str) -> String {
        let store = format!("sqlite:{}", self.dir.path().join("store.db").display());
        let mut child = Command::new(env!("CARGO_BIN_EXE_pooldeck"))
            .args(line.split_whitespace())
            .args(["--store", &store])
            .env_remove("POOLDECK_INVENTORY")
            .current_dir(self.dir.path())
            .env("HOME", self.dir.path())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut output = String::new();
        let mut stderr = BufReader::new(child.stderr.take().unwrap());
        while !output.contains(wanted) && stderr.read_line(&mut output).unwrap() > 0 {}
        child.kill().unwrap();
        child.wait().unwrap();
        output
    }

    /// Counts the queued commands that have no result.
    pub fn pending_commands(&self) -> usize {
        let store = SqliteStore::open_read_only(&self.dir.path().join("store.db")).unwrap();
        let snapshot = Snapshot::read(&store).unwrap();
        let open = |command: &&pooldeck_state::store::command::Command| command.result.is_none();
        snapshot.commands.values().filter(open).count()
    }

    /// Waits until the store satisfies `is_met`, which is much cheaper than polling with a command.
    pub fn await_store(&self, condition: &str, is_met: impl Fn(&Snapshot) -> bool) {
        await_store(&self.dir.path().join("store.db"), condition, is_met);
    }

    /// Calls `client`, and ends the lease of a killed captain as soon as a command is queued for it.
    /// The lease would otherwise take ten seconds to expire.
    pub fn end_lease_during<T: Send>(&self, client: impl FnOnce() -> T + Send) -> T {
        thread::scope(|scope| {
            let client = scope.spawn(client);
            eventually("a command is queued", || {
                (client.is_finished() || self.pending_commands() > 0).then_some(())
            });

            let store = SqliteStore::open(&self.dir.path().join("store.db")).unwrap();
            if let Some(lease) = store.lease().unwrap() {
                store.resign(lease.epoch).unwrap();
            }
            client.join().unwrap()
        })
    }

    /// Makes the pods of each add-on ready once it is installed. The simulator's speedup does not
    /// apply to their startup time.
    pub fn skip_addon_startup(&self) {
        let rack = self.rack.clone();
        self.runtime.as_ref().unwrap().spawn(async move {
            loop {
                rack.with(|world| {
                    let now = world.now();
                    for cluster in world.clusters.values_mut() {
                        for addon in cluster.addons.installed.values_mut() {
                            addon.ready_at = addon.ready_at.min(now);
                        }
                    }
                });
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
    }

    /// Waits until every server has been probed.
    pub fn probed(self) -> Self {
        let count = self.rack.with(|world| world.machines.len());
        self.await_store("all servers are probed", |snapshot| {
            let servers = snapshot.observed.servers.values();
            servers.filter(|server| server.last_seen.is_some()).count() == count
        });
        self
    }

    /// Silences the alert that the real clock raises once the default version is out of support.
    /// Until then the command finds no such alert and changes nothing.
    pub fn acknowledge_end_of_life(&self, pool: &str) {
        self.run(&format!(
            "alert ack {pool}/end-of-life --until 1d --reason test"
        ));
    }

    /// Waits until the pool is healthy and returns its `pool show` document.
    pub fn await_healthy(&self, pool: &str) -> serde_json::Value {
        eventually("the pool is healthy", || {
            Some(self.json(&format!("pool show {pool}"))).filter(|shown| shown["state"] == "ready")
        })
    }
}

impl Drop for CliFleet {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

/// Runs the binary with `cwd` as its working and home directory, and `cwd/bin` first in `PATH`.
pub fn run(line: &str, flags: &[(&str, &str)], cwd: &Path) -> CliOutput {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pooldeck"));
    command.args(line.split_whitespace());
    for (flag, value) in flags {
        command.args([flag, value]);
    }
    command
        .current_dir(cwd)
        .env("HOME", cwd)
        // The output is ASCII in other locales, such as that of a minimal server.
        .env("LC_ALL", "C.UTF-8")
        .env(
            "PATH",
            format!("{}/bin:{}", cwd.display(), std::env::var("PATH").unwrap()),
        )
        .env_remove("POOLDECK_INVENTORY")
        .env_remove("KUBECONFIG")
        .env_remove("XDG_CONFIG_HOME")
        .env_remove("XDG_STATE_HOME");
    capture(&mut command)
}

/// Runs a command without input. Kills it and panics if it takes two minutes.
pub fn capture(command: &mut Command) -> CliOutput {
    command.stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.spawn().unwrap();
    let pid = Pid::from_child(&child);
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || sender.send(child.wait_with_output().unwrap()));
    let Ok(output) = receiver.recv_timeout(Duration::from_mins(2)) else {
        kill_process(pid, Signal::KILL).unwrap();
        panic!("timed out: {command:?}");
    };
    CliOutput {
        code: output.status.code().unwrap_or(-1),
        stdout: String::from_utf8(output.stdout).unwrap(),
        stderr: String::from_utf8(output.stderr).unwrap(),
    }
}

fn server(name: &ServerName, enabled: bool) -> Server {
    Server {
        name: name.clone(),
        inventory_name: None,
        access: SshAccess {
            host: name.to_string(),
            port: None,
            user: None,
            key_file: None,
            sudo: false,
            sudo_password: false,
            options: Vec::new(),
            host_key: None,
        },
        enabled,
        zone: None,
        labels: BTreeMap::new(),
        taints: Vec::new(),
        ignores_gpus: false,
        allowed_services: Vec::new(),
        expected: ExpectedHardware::default(),
        keeps_sudo_password: false,
        node_address: None,
        bmc: Some(pooldeck_sim::bmc::settings(name).into()),
        repos: Repos::default(),
        location: FileLocation::default(),
    }
}

/// Waits until the SQLite store in `file` satisfies `is_met`.
pub fn await_store(file: &Path, condition: &str, is_met: impl Fn(&Snapshot) -> bool) {
    let store = SqliteStore::open_read_only(file).unwrap();
    let mut reader = SnapshotReader::new(&store).unwrap();
    eventually(condition, || {
        reader.refresh(&store).unwrap();
        is_met(reader.snapshot()).then_some(())
    });
}

/// Polls until `poll` returns a value. The deadline only keeps a failing test from hanging.
pub fn eventually<T>(condition: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let start = Instant::now();
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(
            start.elapsed() < Duration::from_mins(2),
            "timed out waiting until {condition}"
        );

        // Back off, because many polls start a process.
        thread::sleep(
            (start.elapsed() / 3).clamp(Duration::from_millis(40), Duration::from_secs(1)),
        );
    }
}

/// Returns every executable command below `parent` with its name, such as `pool list`.
pub fn leaf_commands(parent: &clap::Command) -> Vec<(String, &clap::Command)> {
    let mut leaves = Vec::new();
    for command in parent.get_subcommands() {
        let name = command.get_name();
        if !command.has_subcommands() {
            leaves.push((name.to_owned(), command));
        }
        for (rest, leaf) in leaf_commands(command) {
            leaves.push((format!("{name} {rest}"), leaf));
        }
    }
    leaves
}
