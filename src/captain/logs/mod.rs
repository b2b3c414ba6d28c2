//! Collects a pool's logs. The archive reaches the client through the store's cache,
//! so that the file belongs to the operator even if the captain runs as another user.

mod archive;
mod collect;
mod redact;

pub use self::collect::Collection;
