
use std::{env, ffi::OsString, path::PathBuf};

use super::scripts;

/// Transport settings that tests override.
#[derive(Debug, Clone)]
pub struct SshOptions {
    /// Passed to `ssh -F` to replace `~/.ssh/config`.
    pub config: Option<PathBuf>,
    /// Directory for unit files on the server. Should be a tmpfs.
    pub unit_dir: String,
    /// Looks up a script's source by name.
    pub scripts: fn(&str) -> Option<&'static str>,
}

impl SshOptions {
    /// Returns the production settings, with `config` from `POOLDECK_SSH_CONFIG`.
        pub fn from_env() -> Self {
        let config = env::var_os("POOLDECK_SSH_CONFIG").filter(|path| *path != OsString::new());
        Self {
            config: config.map(PathBuf::from),
            unit_dir: "/run/pooldeck".to_owned(),
            scripts: scripts::file,
        }
    }
}
