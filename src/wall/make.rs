
use std::cmp::Reverse;

use jiff::Timestamp;

use super::{
    veil::Redactor,
    view::{WallCaptain, FORMAT, Utilization, WallPool, WallProblem, WallRun, ServerCounts, WallView},
};
use crate::{
    deck::{
        ui,
        world::{ResourceTotals, PoolRow, FleetStatus},
    },
    run::Run,
    store::record::ControllerStatus,
};

/// Limit on problems and, separately, on runs.
const MAX_ITEMS: usize = 40;

/// Interval at which the cluster watcher polls an idle API server.
const API_POLL_SECONDS: i64 = 10;

impl WallView {
    /// Builds the redacted view of `status`.
        pub fn new(status: &FleetStatus, now: Timestamp, title: Option<String>) -> Self {
        let redactor = Redactor::new(&status.snapshot);
        let mut pools: Vec<WallPool> = status.pools.iter().map(|row| wall_pool(status, row)).collect();
        let severity = |pool: &WallPool| Reverse((pool.light, pool.memory_bytes.pressure()));
        pools.sort_by(|a, b| (severity(a), &a.name).cmp(&(severity(b), &b.name)));
        let unacknowledged = || status.problems.iter().filter(|it| it.acknowledged.is_none());
        let problems = unacknowledged().map(|problem| WallProblem {
            light: problem.health,
            subject: problem.subject.clone(),
            text: redactor.redact(&problem.message),
            since: problem.since,
        });
        let open = status.open_runs().count();
        Self {
            format: FORMAT,
            at: now,
            room: title,
            captain: status.snapshot.captain.as_ref().map(WallCaptain::new),
            servers: ServerCounts {
                all: status.servers.len(),
                offered: status.enabled,
                spare: status.spare.0,
                unseen: status.unknown_count(),
            },
            pools,
            problems: problems.take(MAX_ITEMS).collect(),
            runs: status
                .open_runs()
                .take(MAX_ITEMS)
                .map(|run| wall_run(status, run, &redactor))
                .collect(),
            left_out: unacknowledged().count().saturating_sub(MAX_ITEMS) + open.saturating_sub(MAX_ITEMS),
        }
    }
}

impl WallCaptain {
        pub fn new(captain: &ControllerStatus) -> Self {
        Self {
            host: captain.host.clone(),
            at: captain.at,
        }
    }
}

fn wall_pool(status: &FleetStatus, row: &PoolRow) -> WallPool {
    let observed = status.snapshot.observed.pools.get(&row.name);
    let members = status.servers.iter();
    let members = members.filter(|server| server.pool.as_ref() == Some(&row.name));
    // One unreachable member is a separate problem. The pool is stale only when all members are.
    let last_probe = members.filter_map(|server| server.last_seen).max();
    let probe_interval = status
        .snapshot
        .fleet
        .probe_interval(status.open_run_of(&row.name).is_some());
    let interval = probe_interval.as_secs().max(API_POLL_SECONDS);
    WallPool {
        name: row.name.to_string(),
        env: row.env.clone(),
        light: row.health,
        state: row.state.to_owned(),
        seen: observed.and_then(|cluster| cluster.last_seen).min(last_probe),
        source_seconds: u32::try_from(interval).unwrap_or(u32::MAX),
        cpu_milli: utilization(row.cpus),
        memory_bytes: utilization(row.memory),
    }
}

fn utilization(totals: ResourceTotals) -> Utilization {
    let values = [totals.used, totals.allocatable];
    Utilization {
        used: totals.used.map(|total| total.value),
        max: totals.allocatable.map(|total| total.value),
        partial: values.into_iter().flatten().any(|total| total.partial),
    }
}

fn wall_run(status: &FleetStatus, run: &Run, redactor: &Redactor<'_>) -> WallRun {
    let (done, all) = run.step_counts();
    let operator = run.record.by.split_whitespace().next();
    WallRun {
        light: ui::light(run).0,
        title: redactor.redact(&run.plan().summary.title),
        // Drops the client address that follows the name.
        by: operator.unwrap_or_default().to_owned(),
        phase: redactor.redact(&ui::now_doing(&status.snapshot, run)),
        done,
        all,
        since: run.record.accepted,
    }
}
