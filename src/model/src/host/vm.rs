//! The Proxmox VMs that pooldeck creates: requests, and the record that tracks each VM.

use std::{fmt, net::Ipv4Addr};

use ipnet::Ipv4Net;
use jiff::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::proxmox::Template;
use crate::{Bytes, Capacity, Diagnostic, PoolName, ServerName};

/// What a client can ask about VMs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum VmCommand {
    /// Read the nodes and templates now. Changes nothing.
    Refresh,
    /// Create a VM. The command completes once the VM is recorded; [`Vm::phase`] shows the
    /// progress.
    Create(VmRequest),
    /// Read a VM's address and host key from its guest agent again.
    Reconnect(ServerName),
    /// Delete a VM. The command completes once the VM has left the fleet. Without `forget`, its
    /// record remains until it is destroyed.
    Delete {
        name: ServerName,
        /// Remove only the record, and change nothing in Proxmox.
        forget: bool,
    },
}

/// A request for a VM. Unset fields come from the settings or are chosen automatically.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[serde(default)]
pub struct VmRequest {
    /// Server name [default: vm-01, vm-02 and so on]
    pub name: Option<ServerName>,
    /// Template to clone
    #[arg(long, value_name = "NAME|VMID")]
    pub template: Option<String>,
    /// Proxmox node [default: the one with the most free memory]
    #[arg(long)]
    pub node: Option<String>,
    /// Number of virtual CPUs
    #[arg(long, value_name = "N")]
    pub cores: Option<u32>,
    /// Memory, such as 16GiB
    #[arg(long, value_name = "SIZE")]
    pub memory: Option<Bytes>,
    /// Size of the boot disk, such as 100GiB
    #[arg(long, value_name = "SIZE")]
    pub disk: Option<Bytes>,
    /// Address from the static range [default: the first free one]
    #[arg(long, value_name = "IP")]
    pub address: Option<Ipv4Addr>,
    /// The pool for which automation wants the VM. It becomes an ordinary spare.
    #[arg(skip)]
    pub pool: Option<PoolName>,
}

impl VmRequest {
    /// Returns the request that auto-heal or autoscale makes for `pool`, with all defaults.
    pub fn for_pool(pool: &PoolName) -> Self {
        Self {
            pool: Some(pool.clone()),
            ..Self::default()
        }
    }
}

/// Virtual hardware.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSize {
    pub cores: u32,
    pub memory: Bytes,
    /// The minimum size of the boot disk. A larger one is not shrunk.
    pub disk: Bytes,
}

impl Default for VmSize {
    fn default() -> Self {
        Self {
            cores: 4,
            memory: Bytes::gib(8),
            disk: Bytes::gib(40),
        }
    }
}

impl VmSize {
    /// Checks that a Kubernetes node could run on this size.
    ///
    /// # Errors
    /// If it has no CPU, less than 1 GiB of memory or less than 8 GiB of disk.
    pub fn validate(self) -> Result<(), Diagnostic> {
        if self.cores > 0 && self.memory >= Bytes::gib(1) && self.disk >= Bytes::gib(8) {
            return Ok(());
        }
        Err(Diagnostic::invalid_input(
            format!("a VM with {self} is too small"),
            "use at least 1 core, 1GiB of memory and an 8GiB disk",
        ))
    }

    /// Returns the cores and the nominal memory, of which the guest's kernel reports less.
    pub const fn capacity(self) -> Capacity {
        Capacity::new(self.cores, self.memory)
    }
}

impl fmt::Display for VmSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cpus = self.capacity().cpus();
        write!(f, "{cpus}, {} memory, {} disk", self.memory, self.disk)
    }
}

/// Everything about a VM that is decided before it is cloned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmSpec {
    pub name: ServerName,
    pub template: Template,
    /// The Proxmox node on which the VM is created. It may be migrated later.
    pub node: String,
    pub size: VmSize,
    /// The static address and gateway, or `None` for DHCP.
    pub network: Option<StaticNetwork>,
    /// The account that cloud-init sets up, and that SSH logs in to.
    pub user: String,
}

impl VmSpec {
    /// Returns a request with every choice fixed to this spec, so that the captain creates the VM
    /// that was previewed.
    pub fn request(&self) -> VmRequest {
        VmRequest {
            name: Some(self.name.clone()),
            template: Some(self.template.vmid.to_string()),
            node: Some(self.node.clone()),
            cores: Some(self.size.cores),
            memory: Some(self.size.memory),
            disk: Some(self.size.disk),
            address: self.address(),
            pool: None,
        }
    }

    /// Returns the static address.
    pub fn address(&self) -> Option<Ipv4Addr> {
        self.network.map(|network| network.address.addr())
    }
}

/// The static configuration of a VM's first network interface.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaticNetwork {
    pub address: Ipv4Net,
    pub gateway: Ipv4Addr,
}

/// A VM's address and host key, as reported by its guest agent and confirmed by an SSH login.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VmConnection {
    pub address: Ipv4Addr,
    /// `ssh-ed25519 BASE64`.
    pub host_key: String,
}

/// Only a `ready` VM is a server of the fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum VmPhase {
    Cloning,
    Starting,
    Ready,
    Failed,
    Deleting,
}

/// The record of a VM. It is written before the clone starts, and removed after the VM is gone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Vm {
    pub spec: VmSpec,
    pub vmid: u32,
    /// A unique word in the VM's description. It proves ownership, because VMIDs are reused.
    pub marker: String,
    /// The operator or automation that asked for it.
    pub by: crate::Actor,
    /// See [`VmRequest::pool`].
    pub pool: Option<PoolName>,
    pub created_at: Timestamp,
    pub phase: VmPhase,
    /// When the phase began.
    pub since: Timestamp,
    /// Why it failed, or else what the phase is waiting for.
    pub error: Option<Diagnostic>,
    /// The verified address and host key. `None` until the VM first becomes ready.
    pub connection: Option<VmConnection>,
}

impl Vm {
    /// Returns whether automation requested the VM.
    pub fn is_automatic(&self) -> bool {
        self.by.is_automatic()
    }

    pub const fn is_being_created(&self) -> bool {
        matches!(self.phase, VmPhase::Cloning | VmPhase::Starting)
    }

    /// Returns whether the VM is being created or deleted.
    pub const fn is_changing(&self) -> bool {
        self.is_being_created() || matches!(self.phase, VmPhase::Deleting)
    }

    /// Returns the verified address, or else the planned static one.
    pub fn address(&self) -> Option<Ipv4Addr> {
        let verified = self
            .connection
            .as_ref()
            .map(|connection| connection.address);
        verified.or(self.spec.address())
    }

    /// Returns the description that the clone call sets. Proxmox shows it as the VM's notes.
    pub fn description(&self) -> String {
        format!(
            "Created by pooldeck, which deletes it only while these notes contain: {}",
            self.marker
        )
    }

    /// Returns whether a VM with this description is the recorded one.
    pub fn is_marked_in(&self, description: &str) -> bool {
        description
            .split_whitespace()
            .any(|word| word == self.marker)
    }

    /// Returns a copy of the record that starts `phase` at `now`, without an error.
    pub fn enter(&self, phase: VmPhase, now: Timestamp) -> Self {
        Self {
            phase,
            since: now,
            error: None,
            ..self.clone()
        }
    }
}

/// Returns `TYPE BASE64` of a line in the format of an OpenSSH `.pub` file.
pub fn parse_public_key(line: &str) -> Option<String> {
    let mut fields = line.split_whitespace();
    let kind = fields.next()?;
    let key = fields.next()?;

    let is_known = ["ssh-", "ecdsa-", "sk-"]
        .iter()
        .any(|prefix| kind.starts_with(prefix));
    // A key starts with the 32-bit length of its type name (RFC 4253, section 6.6).
    let is_valid =
        is_known && has_only(kind, "-@.") && key.starts_with("AAAA") && has_only(key, "+/=");
    is_valid.then(|| format!("{kind} {key}"))
}

/// Returns whether `text` consists of ASCII letters, digits and `punctuation`.
fn has_only(text: &str, punctuation: &str) -> bool {
    text.chars()
        .all(|c| c.is_ascii_alphanumeric() || punctuation.contains(c))
}
