
use jiff::Timestamp;

use crate::{run::MAX_RETRY_DELAY, store::Revision};

/// The inputs of a scan that started every ready step. Scanning is skipped until one changes.
///
/// Invalidate whenever a step could become ready.
#[derive(Debug)]
pub(super) struct CompletedScan {
    pub revision: Revision,
    pub suspended: bool,
    /// When the earliest retry is due.
    pub next_retry: Option<Timestamp>,
}

impl CompletedScan {
    pub(super) fn is_current(&self, revision: Revision, suspended: bool, now: Timestamp) -> bool {
        (self.revision, self.suspended) == (revision, suspended)
            && self
                .next_retry
                .is_none_or(|next_retry| now < next_retry && next_retry < now + MAX_RETRY_DELAY)
    }
}
