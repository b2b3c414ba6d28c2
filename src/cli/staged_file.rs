//! A private file that gets its name only when it is complete.

use std::{fs::File, io, io::Write, os::fd::AsRawFd, path::Path};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, linkat, open};
use tempfile::NamedTempFile;

/// A file with mode 0600 that is discarded unless it is persisted.
#[derive(Debug)]
pub enum StagedFile {
    /// Created with `O_TMPFILE` (see open(2)), so it disappears even if the process is killed.
    Anonymous(File),
    /// Fallback for file systems without `O_TMPFILE`, such as NFS. Removed on drop.
    Hidden(NamedTempFile),
}

impl StagedFile {
    /// Creates an empty file on the file system of `dir`.
    pub fn new_in(dir: &Path) -> io::Result<Self> {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        match open(dir, flags, Mode::RUSR | Mode::WUSR) {
            Ok(file) => Ok(Self::Anonymous(file.into())),
            Err(_) => NamedTempFile::with_prefix_in(".pooldeck-", dir).map(Self::Hidden),
        }
    }

    /// Syncs the file and links it as `name`. Fails if `name` exists.
    pub fn persist(self, name: &Path) -> io::Result<()> {
        match self {
            Self::Anonymous(file) => {
                file.sync_all()?;
                // `AT_EMPTY_PATH` needs root; linkat(2) documents this alternative.
                let fd_path = format!("/proc/self/fd/{}", file.as_raw_fd());
                Ok(linkat(CWD, fd_path, CWD, name, AtFlags::SYMLINK_FOLLOW)?)
            }
            Self::Hidden(file) => {
                file.as_file().sync_all()?;
                file.persist_noclobber(name)?;
                Ok(())
            }
        }
    }
}

impl Write for StagedFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Anonymous(file) => file.write(bytes),
            Self::Hidden(file) => file.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Anonymous(file) => file.flush(),
            Self::Hidden(file) => file.flush(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn appears_on_persist_and_never_overwrites() {
        let dir = tempfile::tempdir().unwrap();
        let hidden =
            || NamedTempFile::with_prefix_in(".pooldeck-", dir.path()).map(StagedFile::Hidden);
        let kinds = [StagedFile::new_in(dir.path()), hidden()];
        for (number, file) in kinds.into_iter().enumerate() {
            let name = dir.path().join(number.to_string());
            let mut file = file.unwrap();
            file.write_all(b"abc").unwrap();
            assert!(!name.exists());
            file.persist(&name).unwrap();
            assert_eq!(std::fs::read(&name).unwrap(), b"abc");
            let other = StagedFile::new_in(dir.path()).unwrap();
            let error = other.persist(&name).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::AlreadyExists);
            assert!(hidden().unwrap().persist(&name).is_err());
            assert_eq!(std::fs::read(&name).unwrap(), b"abc");
        }
        assert_eq!(dir.path().read_dir().unwrap().count(), 2);
    }
}
