//! The state of a pool's scheduled backups.

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    Diagnostic, ErrorKind, Hint, Pool, RejectedRestoreTest, ScheduleStatus, hint, suggest,
};
use pooldeck_planner::ops::Request;
use pooldeck_state::{run::Run, store::snapshot::Snapshot};

use super::{FleetStatus, format};

/// Upper limit on the grace period before a late backup is reported as overdue. The grace period
/// is one backup interval, up to this limit, which allows for a slow upload and a few retries.
const MAX_GRACE: SignedDuration = SignedDuration::from_hours(1);

/// Returns the status of the pool's current schedule, once a captain has reported it.
pub fn schedule<'a>(snapshot: &'a Snapshot, pool: &Pool) -> Option<&'a ScheduleStatus> {
    let status = snapshot.captain.as_ref()?.backups.get(&pool.name)?;
    (status.target == pool.settings.backups.as_ref()?.target).then_some(status)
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
    let captain = snapshot.captain.as_ref();
    let reported = captain.and_then(|captain| captain.rejected_restore_tests.get(&pool.name));
    let rejected = snapshot
        .commands
        .values()
        .filter_map(|command| command.rejected_restore_test(&pool.name))
        .chain(reported.cloned());

    ran.into_iter()
        .chain(rejected.map(RestoreTest::Rejected))
        .max_by_key(RestoreTest::at)
}

/// Why a pool's backups need attention.
pub(super) struct Problem {
    /// The problem in two or three words.
    pub headline: &'static str,
    pub message: String,
    pub hint: Hint,
}

/// Returns whether the latest scheduled backup failed, even if the pool has another target by now.
pub(super) fn has_failed(snapshot: &Snapshot, pool: &Pool) -> bool {
    let captain = snapshot.captain.as_ref();
    let status = captain.and_then(|captain| captain.backups.get(&pool.name));
    status.is_some_and(|status| status.failure.is_some())
}

/// Describes why the schedule needs attention.
///
/// A single failure is tolerated once the schedule has worked, because the next attempt follows
/// within minutes.
pub(super) fn problem(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Option<Problem> {
    let every = pool.settings.backups.as_ref()?.every;
    let status = schedule(snapshot, pool)?;

    let age = now.duration_since(status.last.as_ref().map_or(status.since, |last| last.at));
    let overdue = (age > every + every.min(MAX_GRACE))
        .then(|| format!("backup overdue: none for {}", format::age(age)));

    if let Some(failure) = status.current_failure()
        && (failure.count > 1 || status.last.is_none() || overdue.is_some())
    {
        let state = overdue.as_deref().unwrap_or("scheduled backup failed");
        return Some(Problem {
            headline: "backup failed",
            message: format!("{state}: {}", failure.error.summary()),
            hint: failure_hint(pool, &failure.error),
        });
    }

    if let Some(message) = overdue {
        let hint = "check that a captain is running, and the pool's open runs";
        return Some(Problem {
            headline: "backup due",
            message,
            hint: hint.into(),
        });
    }

    loss(pool, status).or_else(|| low_space(status))
}

/// Returns the advice of a failed backup's error, followed by the commands that can help.
fn failure_hint(pool: &Pool, error: &Diagnostic) -> Hint {
    let advice = error.hint.clone().unwrap_or_else(|| "fix the cause".into());
    let back_up = suggest!("pool backup", "{}", pool.name);
    let relocate = suggest!("pool set", "{} --backup-to DIR", pool.name);

    // These are the kinds of a destination that is missing, unwritable or lacks credentials. Another
    // backup to it would fail in the same way.
    if matches!(
        error.kind,
        ErrorKind::NotFound | ErrorKind::Io | ErrorKind::FailedPrecondition
    ) {
        return hint!(
            "{}, or choose another destination with {}; the captain retries by itself, and {} takes a backup now",
            advice,
            relocate,
            back_up
        );
    }
    hint!(
        "{}; the captain retries by itself, and {} takes a backup now",
        advice,
        back_up
    )
}

fn loss(pool: &Pool, status: &ScheduleStatus) -> Option<Problem> {
    let message = status.loss.as_ref()?.summary();
    let hint = hint!(
        "check the backup destination, then run {}",
        suggest!("pool backup", "{}", pool.name)
    );
    Some(Problem {
        headline: "backup lost",
        message,
        hint,
    })
}

/// Describes a destination that has room for only a few more backups.
fn low_space(status: &ScheduleStatus) -> Option<Problem> {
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
    Some(Problem {
        headline: "backup space low",
        message,
        hint: hint.into(),
    })
}
