//! Store errors and their operator-facing messages.

use std::fmt;

use pooldeck_model::{
    Epoch, Hint,
    error::{Diagnostic, ErrorKind},
};

use super::{FREE_TO_START, MAX_RECORD_BYTES};

/// A store operation failed. Nothing was written.
#[derive(Debug, Clone)]
pub enum StoreError {
    /// A precondition on this key failed.
    Conflict(String),
    /// Another captain holds the lease.
    Fenced { current: Epoch, stale: Epoch },
    /// The store's file system is out of space.
    Full { location: String, free_mb: u64 },
    /// The value for this key exceeds [`MAX_RECORD_BYTES`].
    TooLarge { key: String },
    /// The value for this key could not be decoded again, so it was not committed.
    Undecodable { key: String, cause: String },
    /// The path, or the file found there, cannot be used.
    InvalidLocation(Diagnostic),
    /// The HTTP API is unreachable or has rejected a request.
    Api(Diagnostic),
    /// Another process has held the write lock for several seconds.
    Busy,
    /// The database failed its integrity check.
    Corrupt(String),
    /// The user lacks write permission.
    ReadOnly,
    /// A remote store did not answer, or has no quorum. Unlike with the other variants, a write
    /// may have been applied.
    Unavailable(String),
    /// Any other I/O, SQLite or decoding error.
    Backend(String),
}

impl StoreError {
    /// Builds a [`StoreError::InvalidLocation`].
    pub fn location(message: impl Into<String>, hint: impl Into<Hint>) -> Self {
        Self::InvalidLocation(Diagnostic::new(ErrorKind::Store, message).with_hint(hint))
    }

    /// Builds a [`StoreError::InvalidLocation`] for a failed file operation.
    pub(super) fn io(action: &str, path: &std::path::Path, cause: impl fmt::Display) -> Self {
        Self::InvalidLocation(
            Diagnostic::new(ErrorKind::Store, format!("failed to {action} `{}`", path.display()))
                .with_cause(cause)
                .with_hint("create the directory with `mkdir -m 700 DIR`, check its permissions, or use `--store sqlite:DIR`"),
        )
    }
}

impl From<StoreError> for Diagnostic {
    fn from(error: StoreError) -> Self {
        match error {
            StoreError::Conflict(key) => {
                let message = format!("`{key}` was changed by another process");
                Self::new(ErrorKind::Conflict, message).with_hint("retry the command")
            }
            StoreError::Fenced { current, stale } => {
                let message = format!(
                    "lost the lease to a newer captain (epoch {current}; this process had epoch {stale})"
                );
                Self::new(ErrorKind::Conflict, message)
                    .with_hint("see which captain is active with `pooldeck store status`")
            }
            StoreError::Full { location, free_mb } => {
                let needed_mb = FREE_TO_START / 1_000_000;
                let message = format!("only {free_mb} MB are free at `{location}`");
                let hint = format!("free some space; new work needs at least {needed_mb} MB");
                Self::new(ErrorKind::Store, message).with_hint(hint)
            }
            StoreError::TooLarge { key } => {
                let limit_mib = MAX_RECORD_BYTES >> 20;
                let message =
                    format!("`{key}` exceeds the limit of {limit_mib} MiB for a stored record");
                Self::new(ErrorKind::InvalidInput, message)
                    .with_hint("change fewer servers at a time")
            }
            StoreError::Undecodable { key, cause } => {
                let message = format!("`{key}` was not stored, because it could not be read back");
                Self::new(ErrorKind::InvalidInput, message)
                    .with_cause(cause)
                    .with_hint("report this bug with the captain's log")
            }
            StoreError::InvalidLocation(diagnostic) | StoreError::Api(diagnostic) => diagnostic,
            StoreError::Busy => {
                Self::new(ErrorKind::Store, "the store is locked by another process")
                    .with_hint("retry; if pooldeck was suspended with Ctrl-Z, resume it with `fg`")
            }
            StoreError::Corrupt(cause) => Self::new(ErrorKind::Store, "the store is corrupt")
                .with_cause(cause)
                .with_hint(RECOVER_HINT),
            StoreError::ReadOnly => {
                let message = "failed to write to the store: permission denied";
                let hint = "use `--read-only`, or join the group that owns the store's files and check that it can write to them";
                Self::new(ErrorKind::PermissionDenied, message).with_hint(hint)
            }
            StoreError::Unavailable(cause) => {
                Self::new(ErrorKind::Unavailable, "the store is unavailable")
                    .with_cause(cause)
                    .with_hint("check the health of the store's servers and the network")
            }
            StoreError::Backend(cause) => Self::new(ErrorKind::Store, "store operation failed")
                .with_cause(cause)
                .with_hint("check the disk and the permissions of the store's files"),
        }
    }
}

/// How to replace a SQLite store that is corrupt or too old to upgrade.
pub(super) const RECOVER_HINT: &str = "stop the captain, move the database and its `-wal` and `-shm` files aside, then run `pooldeck recover --from-servers`";

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        Diagnostic::from(self.clone()).fmt(f)
    }
}

impl std::error::Error for StoreError {}
