//! Runs a captain, a dashboard, a wall feed and several CLI clients against one store, kills the
//! captain halfway, and checks that the store matches the results the clients received.
//!
//! `POOLDECK_STRESS` sets the duration in seconds (default 5).

mod client;

use std::{
    env,
    io::{BufRead, BufReader},
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::atomic::AtomicBool,
    thread,
    time::{Duration, Instant},
};

use pooldeck_model::{Actor, ServerName};
use pooldeck_state::store::{
    Store,
    command::{CommandKind, CommandResult},
    snapshot::Snapshot,
    sqlite::SqliteStore,
};
use portable_pty::CommandBuilder;

use self::client::{Invocation, Task, possible_final_reasons};
use crate::pty;

const PROGRAM: &str = env!("CARGO_BIN_EXE_pooldeck");

/// A child process that is killed on drop.
struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

/// A temporary home directory with a store.
pub struct Sandbox {
    dir: tempfile::TempDir,
    /// Set once a command has been rejected because of a concurrent one.
    pub conflict: AtomicBool,
}

impl Sandbox {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            conflict: AtomicBool::new(false),
        }
    }

    fn file(&self) -> PathBuf {
        self.dir.path().join("demo.db")
    }

    fn store(&self) -> String {
        format!("sqlite:{}", self.file().display())
    }

    /// Builds a pooldeck command from whitespace-separated arguments.
    fn command(&self, line: &str) -> Command {
        let home = self.dir.path();
        let mut command = Command::new(PROGRAM);
        command
            .args(line.split_whitespace())
            .args(["--store", &self.store()]);
        command.current_dir(home).env("HOME", home);
        for name in [
            "POOLDECK_INVENTORY",
            "XDG_CONFIG_HOME",
            "XDG_STATE_HOME",
            "POOLDECK_VIEW",
        ] {
            command.env_remove(name);
        }
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    fn captain(&self) -> KillOnDrop {
        let mut child = self
            .command("demo --headless --servers 24 --seed 7")
            .spawn()
            .unwrap();
        let mut output = String::new();
        let mut stderr = BufReader::new(child.stderr.take().unwrap());
        stderr.read_line(&mut output).unwrap();
        assert!(output.contains("fleet is running"), "{output}");
        // Drain stderr so that the pipe never fills.
        thread::spawn(move || stderr.lines().for_each(drop));
        KillOnDrop(child)
    }

    fn dashboard(&self) -> pty::Pty {
        let mut command = CommandBuilder::new(PROGRAM);
        command.args(["--store", &self.store()]);
        command.cwd(self.dir.path());
        let variables = [
            ("HOME", self.dir.path().as_os_str()),
            ("LANG", "C.UTF-8".as_ref()),
            ("TERM", "xterm-256color".as_ref()),
        ];
        for (name, value) in variables {
            command.env(name, value);
        }
        for name in [
            "NO_COLOR",
            "LC_ALL",
            "LC_CTYPE",
            "POOLDECK_THEME",
            "POOLDECK_INVENTORY",
            "XDG_CONFIG_HOME",
        ] {
            command.env_remove(name);
        }
        pty::Pty::start(command)
    }

    fn snapshot(&self) -> Snapshot {
        Snapshot::read(&SqliteStore::open_read_only(&self.file()).unwrap()).unwrap()
    }

    /// Waits for a live captain with an epoch greater than `above`.
    fn await_epoch(&self, above: u64) -> u64 {
        let deadline = Instant::now() + Duration::from_mins(1);
        loop {
            let store = SqliteStore::open_read_only(&self.file()).unwrap();
            let lease = store
                .lease()
                .unwrap()
                .filter(|it| it.age < Duration::from_secs(10));
            if let Some(lease) = lease.filter(|it| it.epoch.0 > above) {
                return lease.epoch.0;
            }
            assert!(
                Instant::now() < deadline,
                "no captain took over after epoch {above}"
            );
            thread::sleep(Duration::from_millis(100));
        }
    }
}

/// Tells the test's clients, which are `user@host`, from the demo's history and automation.
fn is_client(actor: &Actor) -> bool {
    matches!(actor, Actor::Operator(name) if name.contains('@'))
}

/// Waits for at least four spare servers.
fn spares(sandbox: &Sandbox) -> Vec<ServerName> {
    let deadline = Instant::now() + Duration::from_mins(1);
    loop {
        let snapshot = sandbox.snapshot();
        let now = jiff::Timestamp::now();
        let spare = |name: &&ServerName| {
            let status = snapshot.observed.servers.get(*name);
            pooldeck_model::server_state(&snapshot.fleet, status, name, now)
                == pooldeck_model::ServerState::Spare
        };
        let found: Vec<ServerName> = snapshot
            .fleet
            .servers
            .keys()
            .filter(spare)
            .cloned()
            .collect();
        if found.len() >= 4 {
            return found;
        }
        assert!(Instant::now() < deadline, "{found:?}");
        thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn concurrent_clients_lose_no_commands() {
    let seconds = env::var("POOLDECK_STRESS").ok();
    let seconds = seconds.and_then(|text| text.parse().ok()).unwrap_or(5_u64);
    let sandbox = Sandbox::new();
    let mut captain = sandbox.captain();
    let epoch = sandbox.await_epoch(0);
    let spare = spares(&sandbox);
    let mut dashboard = sandbox.dashboard();
    let feed = KillOnDrop(
        sandbox
            .command("wall --feed")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .unwrap(),
    );

    let start = Instant::now();
    let until = start + Duration::from_secs(seconds);
    let tasks = [
        Task::Read,
        Task::Maintain(spare[0].clone(), spare[2].clone()),
        Task::Maintain(spare[1].clone(), spare[2].clone()),
        Task::Acknowledge,
        Task::Resize,
    ];
    let (results, after) = thread::scope(|scope| {
        let tasks = tasks.iter().map(|task| {
            let sandbox = &sandbox;
            scope.spawn(move || client::work(sandbox, task, until))
        });
        let workers: Vec<_> = tasks.collect();
        // A second resizer on the same pool provokes conflicts.
        let second_resizer = scope.spawn(|| client::work(&sandbox, &Task::Resize, until));
        while start.elapsed() < Duration::from_secs(seconds) / 2 {
            dashboard.press("2jjk1");
            thread::sleep(Duration::from_millis(200));
        }
        captain.0.kill().unwrap();
        captain.0.wait().unwrap();
        let next = sandbox.captain();
        let after = sandbox.await_epoch(epoch);
        captain = next;
        let mut results: Vec<Invocation> = workers
            .into_iter()
            .flat_map(|it| it.join().unwrap())
            .collect();
        results.extend(second_resizer.join().unwrap());
        (results, after)
    });
    assert!(epoch < after);
    // The replacement captain must process commands too.
    let last = client::submit(&sandbox, "server check r1-01");
    assert_eq!(last.code, 0, "{last:?}");
    dashboard.until("Pools");
    drop((dashboard, feed, captain));

    assert_eq!(discrepancies(&sandbox, &results), Vec::<String>::new());
    let conflicts = results.iter().filter(|it| it.is_conflict()).count();
    assert!(0 < conflicts, "no conflict was exercised");
}

#[test]
fn checker_detects_unrecorded_success() {
    let sandbox = Sandbox::new();
    drop(SqliteStore::open(&sandbox.file()).unwrap());
    let mut results = client::invoke(&sandbox, "doctor");
    assert_eq!(results.code, 1, "{results:?}");
    assert_eq!(
        discrepancies(&sandbox, std::slice::from_ref(&results)),
        Vec::<String>::new()
    );
    (results.submits, results.code) = (true, 0);
    assert_eq!(
        discrepancies(&sandbox, std::slice::from_ref(&results)),
        ["1 commands reported success, 0 are stored"]
    );
    results.output = "error: database is locked".to_owned();
    assert_eq!(discrepancies(&sandbox, &[results]).len(), 2);
}

/// Compares the clients' results with the store's contents.
fn discrepancies(sandbox: &Sandbox, results: &[Invocation]) -> Vec<String> {
    let store = SqliteStore::open(&sandbox.file()).unwrap();
    assert_eq!(
        store.check_integrity().unwrap(),
        Vec::<String>::new(),
        "the integrity check"
    );
    let snapshot = Snapshot::read(&store).unwrap();
    let mut discrepancies = Vec::new();
    for it in results {
        discrepancies.extend(it.violation());
    }
    let commands = snapshot
        .commands
        .values()
        .filter(|command| is_client(&command.by))
        // The exit codes of `doctor`, previews and `server check` do not reflect their probes.
        .filter(|command| {
            !matches!(
                command.kind,
                CommandKind::Check(_) | CommandKind::Refresh(_) | CommandKind::CheckSources(_)
            )
        });
    let commands: Vec<&pooldeck_state::store::command::Command> = commands.collect();
    let count = |predicate: fn(&CommandResult) -> bool| {
        commands
            .iter()
            .filter(|command| command.result.as_ref().is_some_and(predicate))
            .count()
    };
    let done = results
        .iter()
        .filter(|it| it.submits && it.code == 0)
        .count();
    let stored = count(|result| !matches!(result, CommandResult::Rejected(_)));
    if done != stored {
        discrepancies.push(format!(
            "{done} commands reported success, {stored} are stored"
        ));
    }
    for (run, by) in results.iter().filter_map(|it| Some((it.run?, &it.line))) {
        if !snapshot.runs.contains_key(&run) {
            discrepancies.push(format!("run {run} of `{by}`"));
        }
    }
    let accepted = results.iter().filter(|it| it.run.is_some()).count();
    let runs = snapshot
        .runs
        .values()
        .filter(|run| is_client(&run.record.by))
        .count();
    if accepted != runs {
        discrepancies.push(format!("{accepted} runs were accepted, {runs} are stored"));
    }
    for (server, allowed) in possible_final_reasons(results) {
        let found = snapshot
            .fleet
            .maintenance_windows
            .get(&server)
            .map(|it| it.note.reason.clone());
        if !allowed.contains(&found) {
            discrepancies.push(format!(
                "{server} is {found:?}, expected one of {allowed:?}"
            ));
        }
    }
    discrepancies
}
