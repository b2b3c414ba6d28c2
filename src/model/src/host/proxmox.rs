//! The settings of a Proxmox VE cluster, and what it offers for new VMs.

use std::{net::Ipv4Addr, path::PathBuf};

use ipnet::Ipv4Net;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::vm::{VmConnection, VmSize, VmSpec};
use crate::{Bytes, Diagnostic, Server, ServerName, SshAccess, auth::credentials::PasswordSource};

/// `pooldeck_proxmox` in the inventory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxmoxSettings {
    pub login: ProxmoxLogin,
    /// The name or VMID of the default template.
    pub template: Option<String>,
    /// The nodes that may host VMs. If empty, those that have the template.
    pub nodes: Vec<String>,
    /// The storage for full clones. `None` makes linked clones.
    pub storage: Option<String>,
    /// The Proxmox resource pool that VMs are added to.
    pub resource_pool: Option<String>,
    /// The default size of a new VM.
    pub size: VmSize,
    /// The range of static addresses, or `None` for DHCP.
    pub addresses: Option<StaticRange>,
    /// The account that cloud-init sets up.
    pub user: String,
    /// Lines of `authorized_keys`.
    pub ssh_public_keys: Vec<String>,
    /// Maximum number of existing VMs that auto-heal and autoscale created. 0 disables creation.
    pub max_automatic_vms: u32,
    /// The settings of the `all` group, without a name or address.
    pub defaults: Server,
}

impl ProxmoxSettings {
    /// Returns a VM as an enabled server.
    pub fn server(&self, spec: &VmSpec, connection: &VmConnection) -> Server {
        Server {
            name: spec.name.clone(),
            enabled: true,
            access: SshAccess {
                host: connection.address.to_string(),
                user: Some(spec.user.clone()),
                // cloud-init grants its default user passwordless sudo.
                sudo: true,
                sudo_password: false,
                host_key: Some(connection.host_key.clone()),
                ..self.defaults.access.clone()
            },
            ..self.defaults.clone()
        }
    }

    /// Returns the name of [`Self::defaults`].
    pub fn placeholder_name() -> ServerName {
        ServerName::derive("vm")
    }
}

/// How the captain reaches the API.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxmoxLogin {
    /// `https://HOST:PORT`.
    pub url: String,
    /// PEM certificates to trust instead of the system's.
    pub ca_file: Option<PathBuf>,
    /// `USER@REALM!NAME`.
    pub token_id: String,
    /// Where the token's secret is read from.
    pub token: PasswordSource,
}

/// Addresses that are reserved for VMs, from `first` to `last` inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaticRange {
    /// The first address, with the prefix length of the subnet.
    pub first: Ipv4Net,
    pub last: Ipv4Addr,
    pub gateway: Ipv4Addr,
}

impl StaticRange {
    /// Yields the range without the gateway, network and broadcast addresses.
    pub fn addresses(self) -> impl Iterator<Item = Ipv4Addr> {
        let reserved = [self.gateway, self.first.network(), self.first.broadcast()];
        (self.first.addr()..=self.last).filter(move |address| !reserved.contains(address))
    }
}

/// The nodes and templates that the API token can see.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Catalog {
    pub nodes: Vec<ProxmoxNode>,
    pub templates: Vec<Template>,
}

/// A hypervisor. Its figures are unknown while it is offline, or without `Sys.Audit`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxmoxNode {
    pub name: String,
    pub online: bool,
    pub cores: Option<u32>,
    pub memory: Option<Bytes>,
    pub free_memory: Option<Bytes>,
}

/// A QEMU template.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Template {
    pub vmid: u32,
    pub name: String,
    pub node: String,
}

/// The result of the captain's latest attempt to read the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProxmoxStatus {
    pub at: Timestamp,
    pub catalog: Result<Catalog, Diagnostic>,
    /// Consecutive failed attempts.
    pub failures: u32,
}
