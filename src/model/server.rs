//! Server configuration from the inventory.

use std::{collections::BTreeMap, fmt, net::IpAddr, path::PathBuf};

use serde::{Deserialize, Serialize};

use super::{Repos, capacity::Bytes, name::ServerName};

/// A position in a configuration file.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FileLocation {
    pub file: PathBuf,
    /// 1-based, or 0 if unknown.
    pub line: u32,
    /// 1-based, or 0 if unknown.
    pub column: u32,
}

impl fmt::Display for FileLocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let file = self.file.display();
        match (self.line, self.column) {
            (0, _) => write!(f, "{file}"),
            (line, 0) => write!(f, "{file}:{line}"),
            (line, column) => write!(f, "{file}:{line}:{column}"),
        }
    }
}

/// A host in the inventory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Server {
    pub name: ServerName,
    pub access: SshAccess,
    /// `pooldeck_use`: pooldeck only ever changes enabled servers.
    pub enabled: bool,
    /// `pooldeck_zone`: the server's failure domain.
    pub zone: Option<String>,
    /// `pooldeck_labels`: Kubernetes node labels.
    pub labels: BTreeMap<String, String>,
    /// `pooldeck_allowed_services`: listeners that do not make the server "in use", as process
    /// names, `PORT/tcp` or `PORT/udp`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub allowed_services: Vec<String>,
    pub expected: ExpectedHardware,
    /// `pooldeck_address`: the node IP. Defaults to the server-side address of the SSH connection.
    pub node_address: Option<IpAddr>,
    /// `pooldeck_kubernetes`.
    pub repos: Repos,
    /// Where the host is first defined.
    pub location: FileLocation,
}

/// SSH connection settings. Unset values fall back to the user's SSH configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SshAccess {
    /// `ansible_host`. Defaults to the server name.
    pub host: String,
    /// `ansible_port`.
    pub port: Option<u16>,
    /// `ansible_user`.
    pub user: Option<String>,
    /// `ansible_ssh_private_key_file`.
    pub key_file: Option<PathBuf>,
    /// `ansible_become`: use passwordless sudo.
    pub sudo: bool,
}

impl SshAccess {
    /// Returns whether commands run through sudo. A root login skips it even with `ansible_become`.
    pub fn needs_sudo(&self) -> bool {
        self.sudo && self.user.as_deref() != Some("root")
    }
}

/// Hardware declared in the inventory. A mismatch is reported as an alert; these values never
/// override the probe.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpectedHardware {
    /// `pooldeck_expect_cores`.
    pub cores: Option<u32>,
    /// `pooldeck_expect_memory`.
    pub memory: Option<Bytes>,
}
