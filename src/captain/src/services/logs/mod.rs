//! Collects the logs of servers, and masks secrets, names and addresses in them.
//!
//! The captain's archives reach the client through the store's cache, so that the file belongs to the
//! operator even if the captain runs as another user.

mod archive;
mod collect;
mod known_secrets;
mod pseudonyms;
mod redact;
mod tail;

pub use self::{
    archive::{Tarball, last_lines},
    collect::Collection,
    known_secrets::KnownSecrets,
    pseudonyms::{NameKind, Pseudonyms},
    redact::Redactor,
    tail::{SshLogReader, tail},
};
