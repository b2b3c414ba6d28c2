//! Writes a file atomically through a temporary file and a rename.

use std::{
    fs::{File, Permissions},
    io,
    io::Write,
    os::unix::fs::{MetadataExt, PermissionsExt, fchown},
    path::Path,
};

use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};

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
    write_with(path, bytes, options, |_| Ok(()))
}

/// Replaces the contents of an existing file, and keeps its owner, group, mode and ACL.
///
/// `path` must not be a symbolic link, because the link itself would be replaced.
pub fn replace(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // A rename needs no write permission on the file, so opening it checks that.
    let original = File::options().write(true).open(path)?;
    let metadata = original.metadata()?;

    let options = WriteOptions {
        mode: metadata.mode(),
        group: Some(metadata.gid()),
        overwrite: true,
        sync: true,
    };
    write_with(path, bytes, options, |file| {
        fchown(file, Some(metadata.uid()), None)?;
        copy_acl(&original, file)
    })
}

/// Copies the POSIX access ACL, which Linux stores as an extended attribute. See xattr(7).
fn copy_acl(from: &File, to: &File) -> io::Result<()> {
    const ATTRIBUTE: &str = "system.posix_acl_access";
    const MAX_BYTES: usize = 65_536;

    // Reading fails if the file has no ACL, or its file system does not support them.
    let mut acl = vec![0_u8; MAX_BYTES];
    if let Ok(length) = fgetxattr(from, ATTRIBUTE, &mut acl[..]) {
        fsetxattr(to, ATTRIBUTE, &acl[..length], XattrFlags::empty())?;
    }
    Ok(())
}

/// Like [`write()`], and calls `prepare` on the temporary file.
fn write_with(
    path: &Path,
    bytes: &[u8],
    options: WriteOptions,
    prepare: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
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
    prepare(file.as_file())?;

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
