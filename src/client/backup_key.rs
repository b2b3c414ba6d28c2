//! Creates the key pair that backups are encrypted to.

use std::{
    fs::{self, OpenOptions},
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use age::secrecy::ExposeSecret;

use crate::model::{Diagnostic, ErrorKind, Recipient};

/// Writes a new private key to `path`, with mode 0600 and in the format of `age-keygen`. Returns its public key.
///
/// # Errors
/// If the file exists or cannot be written.
#[expect(deprecated, reason = "`age-keygen` creates X25519 keys by default")]
pub fn create_backup_key(path: &Path) -> Result<Recipient, Diagnostic> {
    let identity = age::x25519::Identity::generate();
    let recipient: Recipient = identity.to_public().to_string().parse()?;
    let failed = |error| {
        Diagnostic::new(
            ErrorKind::Io,
            format!("failed to create {}", path.display()),
        )
        .with_cause(error)
        .with_hint("choose another file; an existing key is never replaced")
    };
    let mut file = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map_err(failed)?;
    let secret = identity.to_string();
    writeln!(
        file,
        "# public key: {recipient}\n{}",
        secret.expose_secret()
    )
    // Backups can be encrypted to the key as soon as this returns.
    .and_then(|()| file.sync_all())
    .inspect_err(|_| drop(fs::remove_file(path)))
    .map_err(failed)?;
    Ok(recipient)
}
