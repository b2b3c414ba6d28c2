//! A backup directory with its key.

use std::{fs, path::PathBuf};

use age::{secrecy::ExposeSecret, x25519::Identity};
use pooldeck::{
    model::{BackupLocation, BackupTarget},
    ops::Backup,
    plan::Request,
};
use tempfile::TempDir;

pub struct BackupDir {
    root: TempDir,
    pub target: BackupTarget,
}

impl BackupDir {
    #[expect(deprecated, reason = "X25519 is much faster in a debug build")]
    pub fn new() -> Self {
        let (root, key) = (tempfile::tempdir().unwrap(), Identity::generate());
        let directory = root.path().join("backups");
        fs::create_dir(&directory).unwrap();
        fs::write(root.path().join("key"), key.to_string().expose_secret()).unwrap();
        let target = BackupTarget {
            destination: BackupLocation::Path(directory),
            recipients: vec![key.to_public().to_string().parse().unwrap()],
        };
        Self { root, target }
    }

    pub fn path(&self) -> PathBuf {
        self.root.path().join("backups")
    }

    /// Returns the file with the private key.
    pub fn identity(&self) -> PathBuf {
        self.root.path().join("key")
    }

    /// Returns the files in name order.
    pub fn files(&self) -> Vec<PathBuf> {
        let entries = fs::read_dir(self.path()).unwrap();
        let mut files: Vec<_> = entries.map(|it| it.unwrap().path()).collect();
        files.sort();
        files
    }

    /// Returns a request that backs up `pool` into this directory.
    pub fn request(&self, pool: &str) -> Request {
        Request::Backup(Backup {
            pool: pool.parse().unwrap(),
            to: Some(self.target.destination.clone()),
            recipients: self.target.recipients.clone(),
        })
    }
}
