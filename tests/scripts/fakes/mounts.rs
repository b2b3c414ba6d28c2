//! `umount` and `/proc/mounts`.
//!
//! The files of a mounted file system are ordinary files below its mount point, so a script can delete
//! them. `umount` moves them out of its reach.

use std::fs;

use crate::harness::{Call, Reply, Root};

pub(super) const TABLE: &str = "/proc/mounts";

/// Where `umount` moves a file system, below the path of its mount point.
const DETACHED: &str = "/mnt/detached";

/// Mounts an empty file system.
pub fn mount(root: &Root, target: &str) {
    root.create_dir(target);
    root.write(TABLE, &(root.read(TABLE).unwrap() + &entry(target)));
}

pub fn is_mounted(root: &Root, target: &str) -> bool {
    root.read(TABLE).unwrap().contains(&entry(target))
}

/// Whether a file of a mounted file system still exists, even if that was unmounted since.
pub fn survives(root: &Root, file: &str) -> bool {
    root.exists(file) || root.exists(&format!("{DETACHED}{file}"))
}

pub(super) fn reply(call: &Call, root: &Root) -> Option<Reply> {
    let target = *call.operands(&[]).first()?;
    if !is_mounted(root, target) {
        return Some(Reply::exit(32, ""));
    }
    root.write(TABLE, &root.read(TABLE)?.replacen(&entry(target), "", 1));
    let detached = format!("{DETACHED}{target}");
    root.remove(&detached);
    root.create_dir(&detached);
    fs::rename(root.real_path(target), root.real_path(&detached)).unwrap();
    root.create_dir(target);
    Some(Reply::ok())
}

fn entry(target: &str) -> String {
    format!("/dev/vdb {} ext4 rw 0 0\n", target.replace(' ', r"\040"))
}
