
use std::{
    env, fs, io,
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use tempfile::TempDir;

/// A socket path must be under 108 bytes, and ssh adds a 17-byte suffix while creating it.
const MAX_DIR_PATH_BYTES: usize = 61;

/// Private directory for control sockets, removed on drop.
#[derive(Debug)]
pub(super) struct ControlDir {
    dir: TempDir,
    next: AtomicU64,
}

impl ControlDir {
    /// Creates the directory with mode 0700 in `$XDG_RUNTIME_DIR`, or in `/tmp` if that is unset or
    /// too long.
    pub(super) fn new() -> io::Result<Self> {
        let runtime = env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
        let base = runtime
            .filter(|path| path.is_dir() && path.as_os_str().len() + 32 < MAX_DIR_PATH_BYTES)
            .unwrap_or_else(|| PathBuf::from("/tmp"));
        remove_stale_dirs(&base);
        let dir = tempfile::Builder::new()
            .prefix(&format!("{}{}-", dir_prefix(), std::process::id()))
            .permissions(fs::Permissions::from_mode(0o700))
            .tempdir_in(base)?;
        Ok(Self {
            dir,
            next: AtomicU64::new(0),
        })
    }

    /// Returns an unused socket path.
    pub(super) fn socket(&self) -> PathBuf {
        let number = self.next.fetch_add(1, Ordering::Relaxed);
        self.dir.path().join(number.to_string())
    }
}

fn dir_prefix() -> String {
    format!("pooldeck-{}-", own_uid())
}

fn own_uid() -> u32 {
    fs::metadata("/proc/self").map_or(0, |metadata| metadata.uid())
}

/// Removes this user's socket directories whose process no longer exists.
fn remove_stale_dirs(base: &Path) {
    let prefix = dir_prefix();
    for entry in fs::read_dir(base).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let pid = name
            .to_str()
            .and_then(|name| name.strip_prefix(&prefix)?.split('-').next())
            .filter(|pid| !pid.is_empty() && pid.bytes().all(|c| c.is_ascii_digit()));
        let dead = pid.is_some_and(|pid| !Path::new("/proc").join(pid).exists());
        let owned = entry
            .metadata()
            .is_ok_and(|metadata| metadata.is_dir() && metadata.uid() == own_uid());
        if dead && owned {
            drop(fs::remove_dir_all(entry.path()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_only_directories_of_dead_processes() {
        let base = tempfile::tempdir().unwrap();
        let dead = base.path().join(format!("{}4194399-abc", dir_prefix()));
        let alive = base.path().join(format!("{}1-abc", dir_prefix()));
        let foreign = base.path().join("somebody-4194399-abc");
        for dir in [&dead, &alive, &foreign] {
            fs::create_dir(dir).unwrap();
        }
        remove_stale_dirs(base.path());
        assert!(!dead.exists() && alive.exists() && foreign.exists());
    }

    #[test]
    fn control_directory_is_private_and_short() {
        let control = ControlDir::new().unwrap();
        let path = control.dir.path();
        assert_eq!(fs::metadata(path).unwrap().mode() & 0o777, 0o700);
        assert!(path.as_os_str().len() <= MAX_DIR_PATH_BYTES, "{}", path.display());
        assert_ne!(control.socket(), control.socket());
    }
}
