//! A backup directory with its key, and the loss of control planes.

use std::{fs, path::PathBuf};

use age::{secrecy::ExposeSecret, x25519::Identity};
use pooldeck_model::{
    BackupLocation, BackupTarget, Diagnostic, ServerName,
    host::power::{Fencing, fencing},
};
use pooldeck_planner::ops::{Backup, Request, Restore};
use pooldeck_sim::host::SimDisk;
use pooldeck_state::store::command::{BackupQuery, CommandKind, CommandResult};
use tempfile::TempDir;

use super::site::TestSite;

/// The pool of the restore scenarios.
pub const POOL: &str = "ha";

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

    /// Returns a request, not yet inspected, that restores the newest backup of `pool`.
    pub fn restore(&self, pool: &str) -> Restore {
        Restore {
            pool: pool.parse().unwrap(),
            from: self.target.destination.clone(),
            identity: Some(self.identity()),
            verify_only: false,
            control_planes: None,
            control_plane_servers: Vec::new(),
            archive: None,
        }
    }
}

impl TestSite {
    /// Has the captain read the request's backup.
    pub async fn inspect(&self, request: Restore) -> Result<Restore, Diagnostic> {
        let query = BackupQuery::Inspect(Box::new(request));
        match self.submit(CommandKind::ReadBackups(query)).await {
            CommandResult::Inspected(request) => Ok(*request),
            CommandResult::Rejected(error) => Err(error),
            other => panic!("unexpected result: {other:?}"),
        }
    }

    /// Powers off some servers and erases the disks of others, and waits until the captain knows.
    pub async fn lose(&self, off: &[ServerName], erased: &[ServerName]) {
        for name in off {
            self.sim.power_off(name);
        }
        for name in erased {
            self.sim.machine(name, |host| {
                host.disk = SimDisk {
                    free: host.disk.free,
                    ..SimDisk::default()
                };
            });
            self.sim.reboot(name);
        }

        // Facts from before a server was claimed have no claim either.
        let lost_at = self.sim.clock.now();
        self.wait_until("the loss is observed", |it| {
            let is_off = |name: &ServerName| {
                fencing(&it.fleet, &it.observed, name, self.sim.clock.now()) == Fencing::Off
            };
            let is_erased = |name: &ServerName| {
                let status = &it.observed.servers[name];
                status.facts_at >= Some(lost_at) && status.facts.as_ref().unwrap().claim.is_none()
            };
            (off.iter().all(is_off)
                && erased.iter().all(is_erased)
                && it.captain.as_ref()?.partition.is_none())
            .then_some(())
        })
        .await;
    }
}
