//! Writes a file atomically through a temporary file and a rename.

use std::{
    fs::{File, Permissions},
    io,
    io::Write,
    os::unix::fs::{PermissionsExt, fchown},
    path::Path,
};

/// Permissions and durability of the written file.
#[derive(Debug, Clone, Copy)]
pub struct WriteOptions {
    pub mode: u32,
    /// Owning GID; `None` uses the directory's or process's default.
    pub group: Option<u32>,
    /// Replace an existing file instead of failing.
    pub overwrite: bool,
    /// Sync the file and its directory before returning.
    pub sync: bool,
}

/// Writes `bytes` to `path`. Readers see the old or the new contents, never a partial file.
pub fn write(path: &Path, bytes: &[u8], options: WriteOptions) -> io::Result<()> {
    // A rename works only within one file system, so the temporary file goes next to `path`.
    let dir = match path.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };

    // The leading dot hides the partial file from programs that scan the directory.
    let mut file = tempfile::Builder::new()
        .prefix(".pooldeck-")
        .tempfile_in(dir)?;
    file.write_all(bytes)?;

    if let Some(group) = options.group {
        fchown(file.as_file(), None, Some(group))?;
    }
    let mode = Permissions::from_mode(options.mode);
    file.as_file().set_permissions(mode)?;

    // The contents must be on disk before the new name is, or a crash could leave an empty file.
    if options.sync {
        file.as_file().sync_all()?;
    }
    if options.overwrite {
        file.persist(path)?;
    } else {
        file.persist_noclobber(path)?;
    }

    // The rename is durable only once its directory is synced.
    if options.sync {
        File::open(dir)?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn writes_atomically_and_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("view.json");
        let options = |overwrite| WriteOptions {
            mode: 0o640,
            group: None,
            overwrite,
            sync: true,
        };
        write(&path, b"one", options(false)).unwrap();
        assert!(write(&path, b"two", options(false)).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "one");
        write(&path, b"two", options(true)).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), "two");
        assert_eq!(
            fs::metadata(&path).unwrap().permissions().mode() & 0o777,
            0o640
        );
        let foreign_group = WriteOptions {
            group: Some(u32::MAX - 1),
            ..options(true)
        };
        // This fails unless running as root. Neither outcome may leave a temporary file.
        drop(write(&path, b"three", foreign_group));
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
    }
}
