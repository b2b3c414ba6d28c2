//! The state of a pool's scheduled backups.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{Hint, Pool, RejectedRestoreTest, ScheduleStatus, hint, suggest};
use pooldeck_planner::ops::Request;

use super::{FleetStatus, format};
use crate::{run::Run, store::snapshot::Snapshot};

/// Upper limit on the grace period before a late backup is reported as overdue. The grace period
/// is one backup interval, up to this limit, which allows for a slow upload and a few retries.
const MAX_GRACE: SignedDuration = SignedDuration::from_hours(1);

/// Returns the status of the pool's current schedule, once a captain has reported it.
pub fn schedule<'a>(snapshot: &'a Snapshot, pool: &Pool) -> Option<&'a ScheduleStatus> {
    let status = snapshot.captain.as_ref()?.backups.get(&pool.name)?;
    (status.target == pool.backups.as_ref()?.target).then_some(status)
}

/// A finished `pool restore --verify-only`.
pub enum RestoreTest<'a> {
    /// The run, and when its backup was taken.
    Ran(&'a Run, Timestamp),
    Rejected(RejectedRestoreTest),
}

impl RestoreTest<'_> {
    pub const fn at(&self) -> Timestamp {
        match self {
            Self::Ran(run, _) => run.last_event_at,
            Self::Rejected(test) => test.at,
        }
    }
}

/// Returns the pool's latest restore test.
pub fn last_verification<'a>(status: &'a FleetStatus, pool: &'a Pool) -> Option<RestoreTest<'a>> {
    let mut finished = status.runs_of(&pool.name).filter(|run| !run.is_open());
    let ran = finished.find_map(|run| match &run.plan().request {
        Request::Restore(request) if request.verify_only => {
            Some(RestoreTest::Ran(run, request.archive.as_ref()?.taken_at))
        }
        _ => None,
    });

    let snapshot = &status.snapshot;
    let rejected = snapshot
        .commands
        .values()
        .filter_map(|command| command.rejected_restore_test(&pool.name))
        .chain(schedule(snapshot, pool).and_then(|schedule| schedule.rejected_test.clone()));

    ran.into_iter()
        .chain(rejected.map(RestoreTest::Rejected))
        .max_by_key(RestoreTest::at)
}

/// Describes why the schedule needs attention, with a hint.
///
/// A single failure is tolerated once the schedule has worked, because the next attempt follows
/// within minutes.
pub fn problem(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Option<(String, Hint)> {
    let every = pool.backups.as_ref()?.every;
    let status = schedule(snapshot, pool)?;

    let age = now.duration_since(status.last.as_ref().map_or(status.since, |last| last.at));
    let overdue = (age > every + every.min(MAX_GRACE))
        .then(|| format!("backup overdue: none for {}", format::age(age)));

    if let Some(failure) = &status.failure
        && (failure.count > 1 || status.last.is_none() || overdue.is_some())
    {
        let state = overdue.as_deref().unwrap_or("scheduled backup failed");
        let hint = failure.error.hint.clone().unwrap_or_else(|| {
            hint!(
                "run {} for details",
                suggest!("pool backup", "{}", pool.name)
            )
        });
        return Some((format!("{state}: {}", failure.error.summary()), hint));
    }

    if let Some(message) = overdue {
        let hint = "check that a captain is running, and the pool's open runs";
        return Some((message, hint.into()));
    }

    loss(pool, status).or_else(|| low_space(status))
}

fn loss(pool: &Pool, status: &ScheduleStatus) -> Option<(String, Hint)> {
    let message = status.loss.as_ref()?.summary();
    let hint = hint!(
        "check the backup destination, then run {}",
        suggest!("pool backup", "{}", pool.name)
    );
    Some((message, hint))
}

/// Describes a destination that has room for only a few more backups.
fn low_space(status: &ScheduleStatus) -> Option<(String, Hint)> {
    const SPARE_BACKUPS: u64 = 10;

    let free = status.free_bytes?;
    let size = status.last.as_ref()?.size_bytes;
    if free >= size.saturating_mul(SPARE_BACKUPS) {
        return None;
    }

    let megabytes = free / 1_000_000;
    let destination = &status.target.destination;
    let message = format!(
        "only {megabytes} MB free at {destination}, which is less than {SPARE_BACKUPS} backups"
    );
    let hint = "free up space or lower `--backup-keep`; the backups of an earlier pool with this name are never deleted";
    Some((message, hint.into()))
}
