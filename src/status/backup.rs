//! When each pool was backed up last, and the problem that this becomes in time.
//! Must never take `not seen` for `never`.

use jiff::{SignedDuration, Timestamp};

use super::{Health, Problem, ProblemTarget};
use crate::{
    model::{BackupStatus, Pool},
    store::{metadata::ProblemId, snapshot::Snapshot},
};

/// A pool's first day is for setting it up; after it there is work in it that nobody wants to do twice.
const FIRST: SignedDuration = SignedDuration::from_hours(24);
/// What was changed in a week people still know; and a weekly round is the rarest that is kept.
const NEXT: SignedDuration = SignedDuration::from_hours(24 * 7);
/// What its problem is called.
const KIND: &str = "backup";

/// What is wrong with that at `now`.
fn overdue(backup: &BackupStatus, now: Timestamp) -> Option<String> {
    match backup {
        BackupStatus::Never { since } if FIRST < now.duration_since(*since) => {
            Some("never backed up".to_owned())
        }
        BackupStatus::Taken { at, .. } if NEXT < now.duration_since(*at) => {
            let days = now.duration_since(*at).as_hours() / 24;
            Some(format!("last backup {days} days ago"))
        }
        // The clock was wrong: by that date it would be none for a long time.
        BackupStatus::Taken { at, .. } if FIRST < at.duration_since(now) => {
            Some("last backup has a date that is still to come".to_owned())
        }
        _ => None,
    }
}

/// One quiet problem for each pool that should be backed up.
pub(super) fn problems(snapshot: &Snapshot, now: Timestamp) -> Vec<Problem> {
    let of_pool = |pool: &Pool| {
        let text = overdue(&snapshot.observed.last_backup(pool), now)?;
        let todo = format!("`pooldeck pool backup {} --to FOLDER`", pool.name);
        let target = ProblemTarget::Pool(pool.name.clone());
        Some(Problem::new(Health::Degraded, target, KIND, text, todo))
    };
    snapshot.fleet.pools.values().filter_map(of_pool).collect()
}

/// True for a problem that can wait until the others of its colour are solved: nothing is broken yet.
pub(super) fn can_wait(problem: &ProblemId) -> bool {
    let kind = problem.as_str().split_once('/');
    kind.is_some_and(|(_, kind)| kind == KIND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_should_be_backed_up_after_its_first_day_and_then_each_week() {
        let now: Timestamp = "2026-11-21T12:00:00Z".parse().unwrap();
        let ago = |hours| now - SignedDuration::from_hours(hours);
        let never = |hours| BackupStatus::Never { since: ago(hours) };
        let made = |hours| BackupStatus::Taken {
            at: ago(hours),
            size: 1,
            sha256: String::new(),
        };
        for (backup, says) in [
            (BackupStatus::Unknown, None),
            (never(24), None),
            (never(25), Some("never backed up")),
            (made(24 * 7), None),
            (made(24 * 9), Some("last backup 9 days ago")),
        ] {
            assert_eq!(overdue(&backup, now).as_deref(), says, "{backup:?}");
        }
    }
}
