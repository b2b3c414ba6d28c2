//! Writes an edit of an inventory file.

use std::{
    fs::{self, File},
    io,
    path::Path,
};

use pooldeck_model::{Diagnostic, ErrorKind};
use pooldeck_state::store::atomic_write;

/// Atomically replaces the `previous` contents of `file` with `text`, and keeps its permissions.
///
/// # Errors
/// If the file has other contents by now, or cannot be written.
pub fn edit_inventory(file: &Path, previous: &str, text: &str) -> Result<(), Diagnostic> {
    let failed = |error: io::Error| {
        Diagnostic::new(ErrorKind::Io, format!("failed to write {}", file.display()))
            .with_cause(error)
            .with_hint("try again as the file's owner, or print the lines to add with `pooldeck server add HOST --plan-only`")
    };
    let target = file.canonicalize().map_err(failed)?;

    // Of two concurrent edits, one would be lost. The lock is on the directory, because each edit
    // replaces the file.
    let directory = File::open(target.parent().unwrap_or(&target)).map_err(failed)?;
    directory.lock().map_err(failed)?;

    if fs::read_to_string(&target).map_err(failed)? != previous {
        let message = format!("{} has just changed; nothing was written", file.display());
        return Err(Diagnostic::new(ErrorKind::Conflict, message).with_hint("try again"));
    }
    atomic_write::replace(&target, text.as_bytes()).map_err(failed)
}
