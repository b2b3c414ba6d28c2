//! A temporary file in the age format (<https://age-encryption.org/v1>), with a key that reads it.

use std::{
    fs::File,
    io::{BufReader, Read, Seek},
    os::fd::{AsFd, BorrowedFd},
    path::Path,
};

use age::{DecryptError, Decryptor, Encryptor, IdentityFile, pq, stream::StreamWriter, x25519};
use pooldeck_model::{ArchiveSummary, Diagnostic, ErrorKind, Recipient};

use super::{archive, temporary_file, temporary_file_error};

type Identities = Vec<Box<dyn age::Identity + Send + Sync>>;

/// A random key that is never stored.
struct EphemeralKey {
    private: Box<dyn age::Identity + Send + Sync>,
    public: Box<dyn age::Recipient>,
}

impl EphemeralKey {
    /// Generates a key of the same type as those of `recipients`.
    #[expect(
        deprecated,
        reason = "age cannot mix post-quantum and X25519 recipients"
    )]
    fn generate(recipients: &[Recipient]) -> Self {
        if recipients.iter().any(Recipient::is_post_quantum) {
            let identity = pq::Identity::generate();
            Self {
                public: Box::new(identity.to_public()),
                private: Box::new(identity),
            }
        } else {
            let identity = x25519::Identity::generate();
            Self {
                public: Box::new(identity.to_public()),
                private: Box::new(identity),
            }
        }
    }
}

pub(super) struct EncryptedFile {
    file: File,
    identities: Identities,
}

impl EncryptedFile {
    pub fn new(file: File, identities: Identities) -> Self {
        Self { file, identities }
    }

    /// Creates a file for `recipients`, and the writer that fills it.
    ///
    /// It is also encrypted to a random key that exists only in this value. That lets the captain
    /// decrypt and verify a backup without having any recipient's private key.
    pub fn create(recipients: &[Recipient]) -> Result<(Self, StreamWriter<File>), Diagnostic> {
        let own = EphemeralKey::generate(recipients);
        let mut keys = recipients
            .iter()
            .map(Recipient::key)
            .collect::<Result<Vec<_>, _>>()?;
        keys.push(own.public);

        let encryptor =
            Encryptor::with_recipients(keys.iter().map(|key| &**key)).map_err(|error| {
                Diagnostic::new(ErrorKind::InvalidInput, "cannot encrypt to the recipients")
                    .with_cause(error)
            })?;

        let file = temporary_file()?;
        let writer = file
            .try_clone()
            .and_then(|output| encryptor.wrap_output(output))
            .map_err(temporary_file_error)?;
        Ok((Self::new(file, vec![own.private]), writer))
    }

    /// Returns the file, rewound. All readers share one offset, so use one at a time.
    pub fn ciphertext(&self) -> Result<File, Diagnostic> {
        let mut file = self.file.try_clone().map_err(temporary_file_error)?;
        file.rewind().map_err(temporary_file_error)?;
        Ok(file)
    }

    /// Returns a reader that fails if the file is truncated or was modified.
    pub fn plaintext(&self) -> Result<impl Read + Send + use<>, Diagnostic> {
        let identities = self
            .identities
            .iter()
            .map(|identity| &**identity as &dyn age::Identity);
        Decryptor::new_buffered(BufReader::new(self.ciphertext()?))
            .and_then(|decryptor| decryptor.decrypt(identities))
            .map_err(|error| match error {
                DecryptError::NoMatchingKeys => Diagnostic::invalid_input(
                    "the backup is not encrypted to this key",
                    "pass the private key of one of the backup's recipients with `--identity`",
                ),
                error => archive::corrupt(error),
            })
    }

    /// Decrypts the archive and verifies its checksums.
    pub async fn inspect(&self) -> Result<ArchiveSummary, Diagnostic> {
        let plaintext = self.plaintext()?;
        let inspected = tokio::task::spawn_blocking(|| archive::inspect(plaintext)).await;
        inspected.map_err(|error| {
            Diagnostic::new(ErrorKind::Internal, "failed to verify the backup").with_cause(error)
        })?
    }
}

impl AsFd for EncryptedFile {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.file.as_fd()
    }
}

/// Reads the private keys in a file written by `age-keygen`.
///
/// # Errors
/// If `path` is `None` or outside the [allowed paths](crate::allowlist), or if the file is
/// unreadable or contains no private key.
pub(super) fn read_identities(path: Option<&Path>) -> Result<Identities, Diagnostic> {
    let path = path.ok_or_else(|| {
        Diagnostic::invalid_input(
            "a backup file must be encrypted, and needs its key",
            "pass the `.age` file with `--from`, and its private key with `--identity FILE`",
        )
    })?;

    let unreadable = Diagnostic::invalid_input(
        format!("cannot read an age private key from {}", path.display()),
        "use a file from `pooldeck pool create-backup-key` or `age-keygen` that the captain's user can read",
    );

    let allowed = crate::allowlist::secret_file(path)
        .map_err(|error| error.context("cannot read the backup's private key"))?;

    // The parser's errors give a line number, never the line.
    let file = File::open(allowed)
        .and_then(|file| IdentityFile::from_buffer(BufReader::new(file)))
        .map_err(|error| unreadable.clone().with_cause(error))?;
    match file.into_identities() {
        Ok(identities) if !identities.is_empty() => Ok(identities),
        _ => Err(unreadable),
    }
}
