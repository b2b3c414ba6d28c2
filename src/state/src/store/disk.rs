//! Read-only checks of the store's directory and files: file system type, free space, permissions.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
};

use rustix::fs::statfs;
use serde::{Deserialize, Serialize};

use pooldeck_model::shell;

use super::{
    FREE_TO_COMMIT, StoreError,
    sqlite::{cache_path, wal_path},
};

/// Permission bits of users outside a file's owner and group.
const OTHERS_READ: u32 = 0o004;
pub(super) const OTHERS_WRITE: u32 = 0o002;

/// Returns the bytes available to unprivileged users, or `None` if the file system does not report
/// them.
pub fn free_bytes(dir: &Path) -> Option<u64> {
    let stat = statfs(dir).ok().filter(|stat| stat.f_blocks > 0)?;
    Some(stat.f_bavail * u64::try_from(stat.f_bsize).ok()?)
}

/// Fails with [`StoreError::Full`] if fewer than [`FREE_TO_COMMIT`] bytes are free.
pub fn require_free_space(dir: &Path, free: Option<u64>) -> Result<(), StoreError> {
    match free {
        Some(free) if free < FREE_TO_COMMIT => Err(StoreError::Full {
            location: dir.display().to_string(),
            free_mb: free / 1_000_000,
        }),
        _ => Ok(()),
    }
}

/// Rejects a directory that is missing, world-writable or on a network file system.
pub fn check_directory(dir: &Path) -> Result<(), StoreError> {
    let shown = dir.display();

    let stat = statfs(dir).map_err(|error| StoreError::io("access store directory", dir, error))?;
    if let Some(fs_name) = network_fs_name(i128::from(stat.f_type)) {
        return Err(StoreError::location(
            format!(
                "store directory `{shown}` is on {fs_name}, which SQLite's WAL mode does not support"
            ),
            "choose a local directory with `--store sqlite:DIR`",
        ));
    }

    let meta =
        fs::metadata(dir).map_err(|error| StoreError::io("access store directory", dir, error))?;
    if !meta.is_dir() {
        return Err(StoreError::location(
            format!("`{shown}` is not a directory"),
            "choose a local directory with `--store sqlite:DIR`",
        ));
    }
    if meta.permissions().mode() & OTHERS_WRITE != 0 {
        return Err(StoreError::location(
            format!("store directory `{shown}` is world-writable"),
            format!(
                "use a private directory (`mkdir -m 700 DIR`), or run {}",
                shell!("chmod o-w {}", shown)
            ),
        ));
    }

    Ok(())
}

/// Names a network or FUSE file system by its magic number (statfs(2), `linux/magic.h`).
fn network_fs_name(magic: i128) -> Option<&'static str> {
    Some(match magic & 0xffff_ffff {
        0x6969 => "NFS",
        0xff53_4d42 | 0xfe53_4d42 | 0x517b => "CIFS",
        0x6573_5546 => "FUSE",
        0x5346_414f | 0x6b41_4653 => "AFS",
        0x00c3_6400 => "Ceph",
        0x0102_1997 => "9p",
        0x7375_7245 => "Coda",
        0x0116_1970 => "GFS2",
        0x7461_636f => "OCFS2",
        0x0bd0_0bd0 => "Lustre",
        0x4750_4653 => "GPFS",
        0x1983_0326 => "BeeGFS",
        0x2003_0528 => "OrangeFS",
        _ => return None,
    })
}

/// Metadata of one of the store's files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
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
        self.mode & (OTHERS_READ | OTHERS_WRITE) != 0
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
    paths.into_iter().filter_map(stat_file).collect()
}

fn stat_file(path: PathBuf) -> Option<StoreFile> {
    let meta = fs::metadata(&path).ok()?;
    Some(StoreFile {
        path,
        bytes: meta.len(),
        mode: meta.permissions().mode() & 0o7777,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_network_file_systems() {
        assert_eq!(network_fs_name(0x6969), Some("NFS"));
        assert_eq!(network_fs_name(0xff53_4d42), Some("CIFS"));
        // 32-bit kernels report the magic number as signed.
        assert_eq!(
            network_fs_name(i128::from(0xff53_4d42_u32.cast_signed())),
            Some("CIFS")
        );
        assert_eq!(network_fs_name(0x6573_5546), Some("FUSE"));
        for local in [0xef53, 0x5846_5342, 0x9123_683e, 0x0102_1994, 0x794c_7630] {
            assert_eq!(network_fs_name(local), None, "{local:x}");
        }
    }

    #[test]
    fn commit_requires_free_space() {
        let dir = Path::new("/place");
        assert!(require_free_space(dir, Some(FREE_TO_COMMIT)).is_ok());
        assert!(require_free_space(dir, None).is_ok());
        let error = require_free_space(dir, Some(FREE_TO_COMMIT - 1))
            .unwrap_err()
            .to_string();
        assert!(error.contains("only 19 MB are free at `/place`"), "{error}");
    }

    #[test]
    fn unreported_free_space_is_unknown() {
        assert_eq!(free_bytes(Path::new("/proc")), None);
        assert!(free_bytes(Path::new("/")).is_some());
    }

    #[test]
    fn rejects_world_writable_directory() {
        let dir = tempfile::tempdir().unwrap();
        assert!(check_directory(dir.path()).is_ok());
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o1777)).unwrap();
        let error = check_directory(dir.path()).unwrap_err().to_string();
        assert!(error.contains("is world-writable"), "{error}");
    }
}
