//! Makes ssh accept only the host key in [`SshAccess::host_key`](pooldeck_model::SshAccess::host_key).
//!
//! ssh reads host keys only from files. The operator's `known_hosts` is unsuitable, because VMs
//! reuse addresses and every captain needs their keys. Each process therefore has a file without a
//! name, which ssh opens through `/proc` and which disappears with the process.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::fd::AsRawFd,
    sync::{Mutex, PoisonError},
};

use pooldeck_model::host::vm::parse_public_key;

/// The file, and the keys in it in order.
static PINNED: Mutex<Option<(File, Vec<String>)>> = Mutex::new(None);

/// Returns the values of `-o` that pin `key`. See `ssh_config(5)`.
///
/// # Errors
/// If the key is malformed or the file cannot be written.
pub(super) fn options(key: &str) -> io::Result<[String; 4]> {
    let key = parse_public_key(key).ok_or_else(|| io::Error::other("invalid host key"))?;

    let mut pinned = PINNED.lock().unwrap_or_else(PoisonError::into_inner);
    let (file, keys) = match &mut *pinned {
        Some(open) => open,
        None => pinned.insert((tempfile::tempfile()?, Vec::new())),
    };

    // Each key has its own alias, so ssh accepts none of the other keys in the file.
    let index = keys
        .iter()
        .position(|known| *known == key)
        .unwrap_or(keys.len());
    let alias = format!("pooldeck-pinned-{index}");
    if index == keys.len() {
        // The first newline ends a line that a full disk may have cut short.
        file.write_all(format!("\n{alias} {key}\n").as_bytes())?;
        keys.push(key);
    }

    // In ssh, `/proc/self` would refer to the ssh process.
    let process = fs::read_link("/proc/self")?;
    let descriptor = file.as_raw_fd();
    Ok([
        format!("HostKeyAlias={alias}"),
        format!(
            "UserKnownHostsFile=/proc/{}/fd/{descriptor}",
            process.display()
        ),
        "GlobalKnownHostsFile=/dev/null".to_owned(),
        "CheckHostIP=no".to_owned(),
    ])
}
