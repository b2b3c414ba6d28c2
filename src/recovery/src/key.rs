//! The recovery key, which encrypts and authenticates the fleet's configuration on the servers.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use pooldeck_model::{Diagnostic, ErrorKind, FleetId, text::checksum::sha256};
use pooldeck_state::store::{
    atomic_write::{self, WriteOptions},
    location::file_mode_in,
};
use ring::{
    aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    rand::{SecureRandom, SystemRandom},
};
use secrecy::{ExposeSecret, SecretString};

const KEY_BYTES: usize = 32;

/// What a write does if its file already exists.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IfExists {
    Replace,
    Fail,
}

/// A 256-bit key for ChaCha20-Poly1305. Its file contains one line of base64.
#[derive(Clone)]
pub struct RecoveryKey {
    text: SecretString,
    cipher: LessSafeKey,
}

impl RecoveryKey {
    /// Reads a key file.
    ///
    /// # Errors
    /// If the file cannot be read or does not contain a key.
    pub fn read(path: &Path) -> Result<Self, Diagnostic> {
        let key = fs::read_to_string(path).and_then(Self::parse);
        key.map_err(|error| file_error("read", path, &error))
    }

    /// Like [`Self::read`], but fails if `pin` has recorded another key for this path.
    pub fn read_pinned(path: &Path) -> Result<Self, Diagnostic> {
        let key = Self::read(path)?;
        let pin = pin_path(path);
        let cause = match fs::read_to_string(&pin) {
            Ok(pinned) if pinned.trim() == key.fingerprint() => return Ok(key),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(key),
            Ok(_) => "it differs from the key that encrypted the state backups".to_owned(),
            Err(error) => format!("`{}`: {error}", pin.display()),
        };

        let hint = format!(
            "restore the right key, or remove `{}` and keep a copy of this one",
            pin.display()
        );
        Err(file_error("use", path, &io::Error::other(cause)).with_hint(hint))
    }

    /// Saves this key's SHA-256 fingerprint next to the key file at `path`, unless a fingerprint
    /// is already saved.
    ///
    /// [`Self::read_pinned`] rejects a key that does not match it. Without that check, a replaced
    /// key file would produce backups that the operator's copy of the key cannot decrypt.
    pub(super) fn pin(&self, path: &Path) -> io::Result<()> {
        let pin = pin_path(path);
        if pin.exists() {
            return Ok(());
        }
        write_file(&pin, &(self.fingerprint() + "\n"), IfExists::Replace)
    }

    /// Creates a file with a random key, unless it exists.
    ///
    /// # Errors
    /// If the file cannot be created.
    pub fn create_if_missing(path: &Path) -> Result<(), Diagnostic> {
        if path.symlink_metadata().is_ok() {
            return Ok(());
        }

        match Self::generate().and_then(|key| key.write(path, IfExists::Fail)) {
            Ok(()) => Ok(()),
            // Another captain on this host may have created it in the meantime.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) => Err(file_error("create", path, &error)),
        }
    }

    /// Returns a SHA-256 hash, which identifies the key and is not secret.
    pub fn fingerprint(&self) -> String {
        sha256(self.text.expose_secret().trim())
    }

    /// Writes the key to `path`, replacing any file there.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self, path: &Path) -> Result<(), Diagnostic> {
        self.write(path, IfExists::Replace)
            .map_err(|error| file_error("write", path, &error))
    }

    fn generate() -> io::Result<Self> {
        Self::parse(STANDARD.encode(random::<KEY_BYTES>()?) + "\n")
    }

    fn parse(text: String) -> io::Result<Self> {
        let bytes = STANDARD.decode(text.trim()).unwrap_or_default();
        let key = UnboundKey::new(&CHACHA20_POLY1305, &bytes)
            .map_err(|_| io::Error::other("expected 32 bytes in base64"))?;
        Ok(Self {
            text: text.into(),
            cipher: LessSafeKey::new(key),
        })
    }

    /// Writes the key file, and removes the fingerprint of any earlier key, which would reject this one.
    fn write(&self, path: &Path, if_exists: IfExists) -> io::Result<()> {
        write_file(path, self.text.expose_secret(), if_exists)?;
        match fs::remove_file(pin_path(path)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }

    /// Encrypts `plain`, so that it decrypts only with this key and the same fleet ID.
    /// Returns the nonce and ciphertext in base64.
    pub(super) fn encrypt(&self, fleet: &FleetId, plain: &[u8]) -> io::Result<String> {
        // A tenant chooses part of the text and sees the result's length, so compression would reveal
        // the rest, as in the CRIME attack.
        let mut bytes = plain.to_vec();

        let nonce = random::<NONCE_LEN>()?;
        let unique = Nonce::assume_unique_for_key(nonce);
        self.cipher
            .seal_in_place_append_tag(unique, Aad::from(&fleet.0), &mut bytes)
            .map_err(|_| io::Error::other("encryption failed"))?;
        Ok(STANDARD.encode([&nonce[..], &bytes].concat()))
    }

    /// Reverses [`Self::encrypt`]. Returns `None` if `text` was changed, or was encrypted with another
    /// key or for another fleet.
    pub(super) fn decrypt(&self, fleet: &FleetId, text: &str) -> Option<Vec<u8>> {
        let mut bytes = STANDARD.decode(text).ok()?;
        let (nonce, body) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let plain = self.cipher.open_in_place(nonce, Aad::from(&fleet.0), body);
        Some(plain.ok()?.to_vec())
    }
}

fn pin_path(key: &Path) -> PathBuf {
    key.with_added_extension("fingerprint")
}

fn write_file(path: &Path, text: &str, if_exists: IfExists) -> io::Result<()> {
    let options = WriteOptions {
        // Everyone who can write to the store can also start a captain, which needs the key.
        mode: file_mode_in(path.parent().unwrap_or(Path::new("/")))?,
        group: None,
        overwrite: if_exists == IfExists::Replace,
        sync: true,
    };
    atomic_write::write(path, text.as_bytes(), options)
}

fn random<const N: usize>() -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| io::Error::other("the system's random number generator failed"))?;
    Ok(bytes)
}

fn file_error(action: &str, path: &Path, cause: &io::Error) -> Diagnostic {
    let message = format!("failed to {action} the recovery key `{}`", path.display());
    Diagnostic::new(ErrorKind::Io, message)
        .with_cause(cause)
        .with_hint("check the file and its permissions, or restore it from your copy")
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn decrypts_only_unchanged_data_of_the_same_key_and_fleet() {
        let dir = tempfile::tempdir().unwrap();
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
        let open = |name| {
            RecoveryKey::create_if_missing(&dir.path().join(name)).unwrap();
            RecoveryKey::read(&dir.path().join(name)).unwrap()
        };
        let [fleet, other_fleet] = ["a", "b"].map(|id| FleetId(id.to_owned()));
        let text = open("one").encrypt(&fleet, b"settings").unwrap();

        assert_eq!(open("one").decrypt(&fleet, &text).unwrap(), b"settings");
        assert_eq!(open("two").decrypt(&fleet, &text), None);
        assert_eq!(open("one").decrypt(&other_fleet, &text), None);
        let mut changed = STANDARD.decode(&text).unwrap();
        changed[NONCE_LEN + 12] ^= 1;
        assert_eq!(open("one").decrypt(&fleet, &STANDARD.encode(changed)), None);
        let file = fs::metadata(dir.path().join("one")).unwrap();
        assert_eq!(file.permissions().mode() & 0o777, 0o600);
    }
}
