
use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use super::sqlite::{wal_path, cache_path};

/// Metadata of one of the store's files.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoreFile {
    pub path: PathBuf,
    pub bytes: u64,
    /// Permission bits, as in chmod(1).
    pub mode: u32,
}

impl StoreFile {
    /// Returns whether this is a write-ahead log, which grows while a reader holds an old snapshot.
        pub fn is_wal(&self) -> bool {
        self.path.to_string_lossy().ends_with("-wal")
    }

    /// Returns whether users outside the owner and group can read or write the file.
        pub const fn is_world_accessible(&self) -> bool {
        self.mode & 0o006 != 0
    }
}

/// Lists the existing database and WAL files of the store at `file`.
///
/// The files are not opened: closing any descriptor would release SQLite's POSIX locks.
pub fn files(file: &Path) -> Vec<StoreFile> {
    let cache = cache_path(file);
    let paths = [
        wal_path(file, "-wal"),
        file.to_owned(),
        wal_path(&cache, "-wal"),
        cache,
    ];
    let stat = |path: PathBuf| {
        let meta = fs::metadata(&path).ok()?;
        Some(StoreFile {
            path,
            bytes: meta.len(),
            mode: meta.permissions().mode() & 0o7777,
        })
    };
    paths.into_iter().filter_map(stat).collect()
}
