//! Takes each pool's scheduled backups and applies their retention.
//!
//! These are not runs, so they neither lock a pool nor wait for a paused run. Their status is part
//! of the heartbeat. If it is lost, the next backup is only taken early.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::{
    backup::{
        self,
        storage::{BackupKind, Storage},
    },
    ssh::{Transport, UnitName, upload::run_upload},
};
use pooldeck_model::{
    BackupFailure, BackupSettings, BackupTarget, Diagnostic, ErrorKind, Pool, PoolName,
    RejectedRestoreTest, Role, RunId, ScheduleStatus, Script, ScriptVerb, Server, ServerName,
    StoredBackup, shell,
};
use pooldeck_planner::plan::{self, RunsOn};
use pooldeck_state::rules::hold::JobKind;
use tokio::time::timeout;

use crate::{captain_state::CaptainState, jobs::JobHandle};

const RETRY_INTERVAL: SignedDuration = SignedDuration::from_mins(5);
/// How often the destination is listed to see that the last backup is still there.
const CHECK_INTERVAL: SignedDuration = SignedDuration::from_mins(10);
/// Timeout of a backup attempt on one control plane.
const ATTEMPT_TIMEOUT: Duration = Duration::from_hours(1);
/// Each backup takes a CPU core and temporary disk space on the captain's host.
const MAX_CONCURRENT_BACKUPS: usize = 2;
/// How long a backup counts against [`MAX_CONCURRENT_BACKUPS`]. A slower one continues.
const SLOT_TIME: SignedDuration = SignedDuration::from_mins(2);
/// How long after its start a captain waits for the first probe of a control plane.
const FIRST_PROBE_WAIT: SignedDuration = SignedDuration::from_mins(1);

/// The result of a scheduled backup. It has both a backup and an error if only the retention failed.
struct Outcome {
    stored: Option<StoredBackup>,
    /// The space that is left at the destination, if known.
    free_bytes: Option<u64>,
    error: Option<Diagnostic>,
}

impl Outcome {
    const fn failed(error: Diagnostic) -> Self {
        Self {
            stored: None,
            free_bytes: None,
            error: Some(error),
        }
    }
}

/// A control plane from which a backup can be taken.
struct Source {
    server: Server,
    script: Script,
    /// The unit that records the finished backup on the server.
    unit: UnitName,
}

/// The status of each pool's schedule, and its jobs in progress.
pub struct BackupSchedule {
    pub status: BTreeMap<PoolName, ScheduleStatus>,
    /// The latest restore test that could not read its backup, also for pools without a schedule.
    pub rejected_tests: BTreeMap<PoolName, RejectedRestoreTest>,
    running: BTreeMap<PoolName, (BackupTarget, Option<JobHandle<Outcome>>)>,
    checks: BTreeMap<PoolName, LossCheck>,
}

/// The latest search for a pool's last backup at its destination.
struct LossCheck {
    started: Timestamp,
    job: Option<JobHandle<Option<Diagnostic>>>,
}

impl BackupSchedule {
    /// Continues from the status in the previous captain's heartbeat. An attempt that it left
    /// unfinished counts as failed, because it may have crashed that captain.
    pub fn new(state: &CaptainState) -> Self {
        let previous = state.snapshot.captain.as_ref();
        let mut status = previous
            .map(|heartbeat| heartbeat.backups.clone())
            .unwrap_or_default();
        for status in status
            .values_mut()
            .filter(|status| status.started.is_some())
        {
            let message = "the captain stopped during the backup";
            let error = Diagnostic::new(ErrorKind::Cancelled, message)
                .with_hint("if this recurs, check the captain's log and its memory limit");
            finish_attempt(status, Some(error), state.started_at);
        }

        Self {
            status,
            rejected_tests: previous
                .map(|heartbeat| heartbeat.rejected_restore_tests.clone())
                .unwrap_or_default(),
            running: BTreeMap::new(),
            checks: BTreeMap::new(),
        }
    }

    /// Collects finished backups and starts those that are due. Returns the control planes of the
    /// pools that have a new backup.
    pub fn tick(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        holder: &str,
        now: Timestamp,
    ) -> Vec<ServerName> {
        let snapshot = &state.snapshot;

        self.status.retain(|name, status| {
            let pool = snapshot.fleet.pools.get(name);
            let Some(settings) = pool.and_then(|pool| pool.settings.backups.as_ref()) else {
                return false;
            };

            // A new target starts without a backup, which makes one due. A failure is kept, so that its
            // alert lasts until a backup succeeds.
            if settings.target != status.target {
                let failure = status.failure.take();
                *status = ScheduleStatus::new(settings.target.clone(), now);
                status.failure = failure.map(|failure| BackupFailure {
                    count: 0,
                    ..failure
                });
            }
            true
        });

        self.remember_rejected_tests(state);
        let backed_up = self.collect(now);
        self.check_for_losses(state, now);
        self.start_due(state, transport, holder, now);

        backed_up
            .iter()
            .filter_map(|name| snapshot.fleet.pools.get(name))
            .flat_map(|pool| pool.with_role(Role::ControlPlane))
            .map(|(name, _)| name.clone())
            .collect()
    }

    /// Copies each pool's latest rejected restore test from its command, which expires after an hour.
    fn remember_rejected_tests(&mut self, state: &CaptainState) {
        let snapshot = &state.snapshot;
        let pools = &snapshot.fleet.pools;
        self.rejected_tests
            .retain(|pool, _| pools.contains_key(pool));

        for pool in pools.keys() {
            let latest = snapshot
                .commands
                .values()
                .filter_map(|command| command.rejected_restore_test(pool))
                .chain(self.rejected_tests.remove(pool))
                .max_by_key(|test| test.at);
            if let Some(test) = latest {
                self.rejected_tests.insert(pool.clone(), test);
            }
        }
    }

    /// Updates the status of each pool that has a schedule, and starts its backup if that is due.
    fn start_due(
        &mut self,
        state: &CaptainState,
        transport: &Arc<dyn Transport>,
        holder: &str,
        now: Timestamp,
    ) {
        let snapshot = &state.snapshot;
        let started = self.status.values().filter_map(|status| status.started);
        let mut used_slots = started
            .filter(|at| !has_passed(*at, SLOT_TIME, now))
            .count();

        for pool in snapshot.fleet.pools.values() {
            let Some(settings) = &pool.settings.backups else {
                continue;
            };

            let status = self
                .status
                .entry(pool.name.clone())
                .or_insert_with(|| ScheduleStatus::new(settings.target.clone(), now));

            if self.running.contains_key(&pool.name)
                || used_slots >= MAX_CONCURRENT_BACKUPS
                || state.room_for(JobKind::ScheduledBackup) == 0
                || !is_due(settings, status, now)
                || is_replaced_by_run(state, pool)
            {
                continue;
            }

            let sources = sources(state, pool, holder, now);
            // A new captain has yet to probe the control planes.
            if sources.is_empty() && now.duration_since(state.started_at).abs() < FIRST_PROBE_WAIT {
                continue;
            }

            let task = take_backup(
                Arc::clone(transport),
                sources,
                settings.clone(),
                pool.name.clone(),
                now,
            );
            let job = state.start_job(JobKind::ScheduledBackup, async { Ok(task.await) });
            if job.is_some() {
                // The heartbeat that follows this tick records the attempt for the next captain.
                status.started = Some(now);
                used_slots += 1;
                self.running
                    .insert(pool.name.clone(), (settings.target.clone(), job));
            }
        }
    }

    /// Collects finished checks and starts those that are due.
    ///
    /// A loss does not bring the next backup forward, because a job that moves the files elsewhere
    /// would then cause a backup after every check.
    fn check_for_losses(&mut self, state: &CaptainState, now: Timestamp) {
        self.checks.retain(|pool, _| self.status.contains_key(pool));
        for (pool, status) in &mut self.status {
            if let Some(check) = self.checks.get_mut(pool) {
                // A failed listing proves nothing. The next backup reports a lasting failure.
                if let Some(Ok(loss)) = JobHandle::take(&mut check.job) {
                    status.loss = loss;
                }
                if check.job.is_some() || !has_passed(check.started, CHECK_INTERVAL, now) {
                    continue;
                }
            }

            let Some(last) = status.last.clone() else {
                continue;
            };
            let name = pool.clone();
            let destination = status.target.destination.clone();
            let job = state.start_job(JobKind::BackupListing, async move {
                match Storage::open(&destination) {
                    // A destination that no longer exists has lost the backup too.
                    Err(error) if error.kind == ErrorKind::NotFound => Ok(Some(error)),
                    storage => storage?.find_loss(&name, &last).await,
                }
            });
            if job.is_some() {
                self.checks
                    .insert(pool.clone(), LossCheck { started: now, job });
            }
        }
    }

    /// Records the finished backups, and returns the pools whose backup was stored.
    fn collect(&mut self, now: Timestamp) -> Vec<PoolName> {
        let mut backed_up = Vec::new();
        self.running.retain(|pool, (target, job)| {
            let Some(result) = JobHandle::take(job) else {
                return true;
            };
            let outcome = result.unwrap_or_else(Outcome::failed);
            if outcome.stored.is_some() {
                tracing::info!("stored the scheduled backup of {pool}");
                backed_up.push(pool.clone());
            }
            if let Some(error) = &outcome.error {
                tracing::warn!("scheduled backup of {pool}: {}", error.summary());
            }

            // The pool may have been given another target during the backup.
            if let Some(status) = self.status.get_mut(pool)
                && status.target == *target
            {
                if let Some(backup) = outcome.stored {
                    status.last = Some(backup);
                    status.free_bytes = outcome.free_bytes;
                    status.loss = None;
                    // This also aborts a check that is still looking for the previous backup.
                    self.checks.insert(
                        pool.clone(),
                        LossCheck {
                            started: now,
                            job: None,
                        },
                    );
                }
                finish_attempt(status, outcome.error, now);
            }
            false
        });
        backed_up
    }
}

/// Ends the current attempt, and counts consecutive failures.
fn finish_attempt(status: &mut ScheduleStatus, error: Option<Diagnostic>, at: Timestamp) {
    let count = status.failure.as_ref().map_or(0, |failure| failure.count) + 1;
    status.started = None;
    status.failure = error.map(|mut error| {
        error.truncate();
        BackupFailure { at, count, error }
    });
}

/// Returns whether `wait` has elapsed since `at`, or the clock was set back to before `at`.
fn has_passed(at: Timestamp, wait: SignedDuration, now: Timestamp) -> bool {
    !(SignedDuration::ZERO..wait).contains(&now.duration_since(at))
}

fn is_due(settings: &BackupSettings, status: &ScheduleStatus, now: Timestamp) -> bool {
    let last = status.last.as_ref();
    let failure = status.current_failure();
    last.is_none_or(|backup| has_passed(backup.at, settings.every, now))
        && failure.is_none_or(|failure| has_passed(failure.at, retry_delay(failure, settings), now))
}

/// Doubles the delay for each failure, up to 160 minutes, if the last attempt ended with its
/// captain. The pool's interval does not shorten that, because a crash affects all pools.
fn retry_delay(failure: &BackupFailure, settings: &BackupSettings) -> SignedDuration {
    match failure.error.kind {
        ErrorKind::Cancelled => RETRY_INTERVAL * (1_i32 << (failure.count.clamp(1, 6) - 1)),
        _ => RETRY_INTERVAL.min(settings.every),
    }
}

/// Whether an open run creates, destroys or restores the cluster, which has no data worth keeping
/// until then.
fn is_replaced_by_run(state: &CaptainState, pool: &Pool) -> bool {
    let mut runs = state.snapshot.runs.values().filter(|run| run.is_open());
    runs.any(|run| {
        let plan = run.plan();
        plan.request.pool() == Some(&pool.name)
            && (plan.destroys_pool()
                || !plan.control_planes.iter().any(|name| run.serves_api(name)))
    })
}

/// Returns the control planes to try.
fn sources(state: &CaptainState, pool: &Pool, holder: &str, now: Timestamp) -> Vec<Source> {
    let snapshot = &state.snapshot;
    let env = state.env(RunId(0), Some(pool.name.clone()), holder, now);
    let unit = format!("pooldeck-{}-backup-{}", env.fleet, now.as_second());

    pool.with_role(Role::ControlPlane)
        .filter(|(name, _)| snapshot.allows_background_work(name, now))
        .filter_map(|(name, _)| {
            // Like a kubectl step, it does not take the host lock.
            let mut script = env
                .script("backup", ScriptVerb::Fetch, name, RunsOn::ControlPlane)
                .with("POOLDECK_STEP", &"backup")
                .with("POOLDECK_SCHEDULED", &1);
            script.env.extend(plan::procedures::backup::variables(pool));
            let server = snapshot.fleet.servers.get(name)?.clone();
            let script = state.bind_to_machine(script, name);
            Some(Source {
                server,
                script,
                unit: UnitName(unit.clone()),
            })
        })
        .collect()
}

/// Tries each control plane in turn. Old backups are deleted only once the new one is verified.
async fn take_backup(
    transport: Arc<dyn Transport>,
    sources: Vec<Source>,
    settings: BackupSettings,
    pool: PoolName,
    now: Timestamp,
) -> Outcome {
    tracing::info!("starting the scheduled backup of {pool}");

    let transport = &*transport;
    let target = &settings.target;
    let mut error = Diagnostic::new(
        ErrorKind::Unavailable,
        "no control plane is enabled and reachable",
    )
    .with_hint(format!("see {}", shell!("pooldeck pool show {}", pool)));

    for Source {
        server,
        mut script,
        unit,
    } in sources
    {
        let taken = backup::take(
            transport,
            &server,
            &script,
            target,
            &pool,
            now,
            BackupKind::Scheduled,
        );
        let receipt = match timeout(ATTEMPT_TIMEOUT, taken).await {
            Ok(Ok(receipt)) => receipt,
            Ok(Err(failure)) => {
                error = failure;
                continue;
            }
            Err(_) => {
                error = Diagnostic::new(ErrorKind::Timeout, "timed out after an hour");
                continue;
            }
        };

        script.verb = ScriptVerb::Apply;
        receipt.attach(&mut script);
        // A failure to record the backup on the server affects only the displayed status.
        drop(run_upload(transport, &server, &unit, &script, &mut |_| ()).await);

        let (free_bytes, error) = match prune(&settings, &pool, &receipt.backup).await {
            Ok(free_bytes) => (free_bytes, None),
            Err(error) => (None, Some(error)),
        };
        return Outcome {
            stored: Some(receipt.backup),
            free_bytes,
            error,
        };
    }
    Outcome::failed(error)
}

/// Applies the pool's retention, and returns the space that is left at the destination, if known.
async fn prune(
    settings: &BackupSettings,
    pool: &PoolName,
    latest: &StoredBackup,
) -> Result<Option<u64>, Diagnostic> {
    let storage = Storage::open(&settings.target.destination)?;
    storage.prune(pool, latest, settings.keep).await?;
    Ok(storage.free_bytes())
}
