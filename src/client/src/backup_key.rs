//! Creates the key pair that backups are encrypted to.

use std::{io, path::Path};

use age::secrecy::{ExposeSecret, zeroize::Zeroizing};
use pooldeck_model::{Diagnostic, ErrorKind, Recipient};
use pooldeck_state::store::atomic_write::{self, WriteOptions};

/// Writes a new private key to `path`, with mode 0600 and in the format of `age-keygen`. Returns its public key.
///
/// # Errors
/// If the file exists or cannot be written.
#[expect(deprecated, reason = "`age-keygen` creates X25519 keys by default")]
pub fn create_backup_key(path: &Path) -> Result<Recipient, Diagnostic> {
    let identity = age::x25519::Identity::generate();
    let recipient: Recipient = identity.to_public().to_string().parse()?;
    let secret = identity.to_string();
    let text = Zeroizing::new(format!(
        "# public key: {recipient}\n{}\n",
        secret.expose_secret()
    ));

    let options = WriteOptions {
        mode: 0o600,
        group: None,
        overwrite: false,
        // Backups can be encrypted to the key as soon as this returns.
        sync: true,
    };
    atomic_write::write(path, text.as_bytes(), options).map_err(|error| {
        let hint = match error.kind() {
            io::ErrorKind::AlreadyExists => {
                "an existing key is never replaced; choose another file, or use the public key in its comment"
            }
            _ => "check that the directory exists and that you can write to it",
        };
        Diagnostic::new(
            ErrorKind::Io,
            format!("failed to create {}", path.display()),
        )
        .with_cause(error)
        .with_hint(hint)
    })?;
    Ok(recipient)
}
