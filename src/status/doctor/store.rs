//! The store: whether it is sound, for whom it lies there, and what room it has.

use super::{Area, Finding, FleetStatus, LocalChecks};
use crate::store::{
    FREE_TO_START,
    metadata::{ProblemId, Severity},
};

/// A log is written back at 4 MB. One of this size is held open by somebody who reads something old.
const LARGE_LOG: u64 = 64_000_000;
/// As the list of problems has it: somebody should look before nothing starts any more.
const NEARLY_FULL: u64 = 1_000_000_000;

pub(super) fn all(world: &FleetStatus, looked: &LocalChecks) -> Vec<Finding> {
    let place = &world.snapshot.location;
    let mut found = Vec::new();
    for said in &looked.integrity_errors {
        found.push(Finding::new(
            Severity::Critical,
            (Area::Store, place),
            format!("its integrity check fails: {said}"),
            "stop the captain, move the file away with its `-wal` and `-shm`, then `pooldeck recover --from-servers` makes it again",
        ));
    }
    for file in &looked.files {
        let (path, megabytes) = (file.path.display(), file.bytes / 1_000_000);
        if file.is_world_accessible() {
            found.push(Finding::new(
                Severity::Warning,
                (Area::Store, place),
                format!(
                    "everybody may read or write `{path}` (mode {:o})",
                    file.mode
                ),
                format!("look who changed it, then `chmod o-rwx {path}`"),
            ));
        }
        if file.is_wal() && LARGE_LOG < file.bytes {
            found.push(Finding::new(
                Severity::Warning,
                (Area::Store, place),
                format!("its log `{path}` has {megabytes} MB: a process holds an old reading open"),
                format!("`fuser {path}` names who has it open; start that one again"),
            ));
        }
    }
    let said = world
        .problem(&ProblemId::new("fleet", "store full"))
        .is_some();
    if let Some(free) = looked
        .free_bytes
        .filter(|free| *free < NEARLY_FULL && !said)
    {
        let severity = if free < FREE_TO_START {
            Severity::Critical
        } else {
            Severity::Warning
        };
        found.push(Finding::new(
            severity,
            (Area::Store, place),
            format!("{} MB are free where it is", free / 1_000_000),
            format!(
                "free some space: below {} MB nothing new starts",
                FREE_TO_START / 1_000_000
            ),
        ));
    }
    found
}
