//! A stress-test client that runs CLI commands in a loop and records their results.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::Read,
    sync::atomic::Ordering,
    thread,
    time::{Duration, Instant},
};

use pooldeck_model::{RunId, ServerName};

use super::Sandbox;

/// Covers the longest time that a command waits for its result.
const TIMEOUT: Duration = Duration::from_secs(100);

/// The workload of one client.
pub enum Task {
    Read,
    /// Toggles maintenance on its own server and on one shared with another client.
    Maintain(ServerName, ServerName),
    /// Acknowledges and unacknowledges an alert.
    Acknowledge,
    /// Grows a pool and cancels the run.
    Resize,
}

/// The result of one CLI invocation.
#[derive(Debug)]
pub struct Invocation {
    pub line: String,
    pub code: i32,
    pub output: String,
    /// Whether it submits a command to the captain.
    pub submits: bool,
    /// The run it started.
    pub run: Option<RunId>,
    pub change: Option<MaintenanceChange>,
    at: Instant,
}

/// The start or end of a maintenance window.
#[derive(Debug)]
pub struct MaintenanceChange {
    server: ServerName,
    /// The maintenance reason afterwards; `None` if maintenance ended.
    reason: Option<String>,
    /// The client, identified by its own server.
    by: ServerName,
}

impl Invocation {
    /// Returns whether a concurrent command caused a rejection.
    pub fn is_conflict(&self) -> bool {
        self.code == 1
            && self
                .json()
                .is_some_and(|json| json["errors"][0]["kind"] == "conflict")
    }

    /// Parses the JSON document at the start of the output, if any.
    fn json(&self) -> Option<serde_json::Value> {
        serde_json::Deserializer::from_str(&self.output)
            .into_iter()
            .next()?
            .ok()
    }

    /// Reports a crash, empty output or a leaked database error.
    pub fn violation(&self) -> Option<String> {
        let bad = [
            "database is locked",
            "database is busy",
            "panicked",
            "malformed",
            "failed to decode",
        ];
        let wrong = !(0..=3).contains(&self.code)
            || self.output.trim().is_empty()
            || bad.iter().any(|word| self.output.contains(word));
        wrong.then(|| format!("{self:?}"))
    }
}

/// Returns each server's possible final maintenance reasons: the last one set by each client.
pub fn possible_final_reasons(
    results: &[Invocation],
) -> BTreeMap<ServerName, BTreeSet<Option<String>>> {
    let mut last: BTreeMap<(&ServerName, &ServerName), &Invocation> = BTreeMap::new();
    for result in results.iter().filter(|result| result.code == 0) {
        let Some(change) = &result.change else {
            continue;
        };
        let newest = last.entry((&change.server, &change.by)).or_insert(result);
        if newest.at < result.at {
            *newest = result;
        }
    }
    let mut all: BTreeMap<ServerName, BTreeSet<Option<String>>> = BTreeMap::new();
    for change in last
        .into_values()
        .filter_map(|result| result.change.as_ref())
    {
        all.entry(change.server.clone())
            .or_default()
            .insert(change.reason.clone());
    }
    all
}

/// Runs `task` until the deadline. Resizers continue until a conflict has occurred.
pub fn work(sandbox: &Sandbox, task: &Task, until: Instant) -> Vec<Invocation> {
    let mut results = Vec::new();
    for turn in 0_u32.. {
        let needs_conflict =
            matches!(task, Task::Resize) && !sandbox.conflict.load(Ordering::Relaxed);
        if until
            + if needs_conflict {
                TIMEOUT
            } else {
                Duration::ZERO
            }
            < Instant::now()
        {
            break;
        }
        match task {
            Task::Read => {
                for line in [
                    "pool list -o json",
                    "run list -o json",
                    "server list",
                    "alert list",
                    "doctor -o json",
                ] {
                    results.push(invoke(sandbox, line));
                }
            }
            Task::Maintain(own, shared) => {
                for (server, turn) in [(own, turn * 3), (shared, turn * 3 + 1)] {
                    results.push(start_maintenance(sandbox, server, own, turn));
                    results.push(end_maintenance(sandbox, server, own));
                }
                results.push(start_maintenance(sandbox, own, own, turn * 3 + 2));
            }
            Task::Acknowledge => {
                results.push(submit(
                    sandbox,
                    "alert ack r2-11/unreachable --until 2h --reason known",
                ));
                results.push(submit(sandbox, "alert unack r2-11/unreachable"));
            }
            Task::Resize => {
                let mut grown = submit(
                    sandbox,
                    "pool resize lab --cores +1 --yes --no-wait -o json",
                );
                grown.run = accepted(&grown);
                let run = grown.run;
                results.push(grown);
                if let Some(run) = run {
                    results.push(submit(
                        sandbox,
                        &format!("run cancel {run} --yes --no-wait"),
                    ));
                }
            }
        }
    }
    results
}

fn start_maintenance(
    sandbox: &Sandbox,
    server: &ServerName,
    by: &ServerName,
    turn: u32,
) -> Invocation {
    let reason = format!("{by}-{turn}");
    let line = format!("server maintain {server} --until 2h --reason {reason}");
    with_change(submit(sandbox, &line), server, by, Some(reason))
}

fn end_maintenance(sandbox: &Sandbox, server: &ServerName, by: &ServerName) -> Invocation {
    let result = submit(sandbox, &format!("server return {server}"));
    with_change(result, server, by, None)
}

fn with_change(
    result: Invocation,
    server: &ServerName,
    by: &ServerName,
    reason: Option<String>,
) -> Invocation {
    let (server, by) = (server.clone(), by.clone());
    let change = Some(MaintenanceChange { server, reason, by });
    Invocation { change, ..result }
}

pub fn submit(sandbox: &Sandbox, line: &str) -> Invocation {
    let mut result = invoke(sandbox, line);
    result.submits = true;
    if result.is_conflict() {
        sandbox.conflict.store(true, Ordering::Relaxed);
    }
    result
}

fn accepted(result: &Invocation) -> Option<RunId> {
    result.json()?["run"]["id"]
        .as_u64()
        .map(RunId)
        .filter(|_| result.code == 0)
}

pub fn invoke(sandbox: &Sandbox, line: &str) -> Invocation {
    let mut child = sandbox.command(line).spawn().unwrap();
    let (mut out, mut stderr) = (child.stdout.take().unwrap(), child.stderr.take().unwrap());
    let start = Instant::now();
    let (out, stderr) = thread::scope(|scope| {
        let out = scope.spawn(move || text(&mut out));
        let stderr = scope.spawn(move || text(&mut stderr));
        while child.try_wait().unwrap().is_none() {
            if TIMEOUT < start.elapsed() {
                drop(child.kill());
            }
            thread::sleep(Duration::from_millis(5));
        }
        (out.join().unwrap(), stderr.join().unwrap())
    });
    Invocation {
        line: line.to_owned(),
        code: child.wait().unwrap().code().unwrap_or(-1),
        output: format!("{out}\n{stderr}"),
        submits: false,
        run: None,
        change: None,
        at: Instant::now(),
    }
}

fn text(from: &mut impl Read) -> String {
    let mut bytes = Vec::new();
    from.read_to_end(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}
