//! Creates and deletes VMs on Proxmox VE.
//!
//! `api` speaks HTTP, and [`steps`] decides what to do next from what Proxmox reports.

mod api;
pub mod steps;

use std::net::Ipv4Addr;

use futures::future::BoxFuture;
use pooldeck_model::{
    Bytes, Diagnostic,
    host::{
        proxmox::{Catalog, ProxmoxLogin, ProxmoxSettings},
        vm::Vm,
    },
};

pub use self::api::NetworkProxmox;

/// The result of a Proxmox call. An `Unavailable` error leaves the outcome of a change unknown. Any
/// other error means that it was rejected or failed.
pub type ProxmoxFuture<'a, T> = BoxFuture<'a, Result<T, Diagnostic>>;

/// Creates Proxmox API clients. Implemented by [`NetworkProxmox`] and the simulator.
pub trait ProxmoxConnector: Send + Sync {
    /// Creates a client from the token and the CA file, without sending a request.
    fn connect(&self, login: &ProxmoxLogin) -> Result<Box<dyn ProxmoxApi>, Diagnostic>;
}

/// The calls that pooldeck makes. A change completes when its task has ended, and continues in
/// Proxmox if its future is dropped.
pub trait ProxmoxApi: Send + Sync {
    /// Returns the nodes and templates that the token can see.
    fn catalog(&self) -> ProxmoxFuture<'_, Catalog>;

    /// Returns the lowest free VMID. It is not reserved.
    fn next_vmid(&self) -> ProxmoxFuture<'_, u32>;

    /// Returns whether no guest has this VMID, including guests that the token cannot see.
    fn is_free(&self, vmid: u32) -> ProxmoxFuture<'_, bool>;

    /// Returns the QEMU VM with this ID on any node, if the token can see it.
    fn guest(&self, vmid: u32) -> ProxmoxFuture<'_, Option<Guest>>;

    /// Clones the VM's template to its VMID, and sets [`Vm::description`] as the clone's notes.
    fn clone_template<'a>(
        &'a self,
        vm: &'a Vm,
        settings: &'a ProxmoxSettings,
    ) -> ProxmoxFuture<'a, ()>;

    /// Sets the CPUs, memory and cloud-init, unless the VM has changed since `guest` was read.
    fn configure<'a>(
        &'a self,
        guest: &'a Guest,
        vm: &'a Vm,
        settings: &'a ProxmoxSettings,
    ) -> ProxmoxFuture<'a, ()>;

    /// Clears the VM's `protection` option, unless the VM has changed since `guest` was read.
    fn unprotect<'a>(&'a self, guest: &'a Guest) -> ProxmoxFuture<'a, ()>;

    /// Resizes a disk, or starts, stops or destroys the VM, and waits for the task to end.
    fn change<'a>(&'a self, guest: &'a Guest, change: Change<'a>) -> ProxmoxFuture<'a, ()>;

    /// Asks the guest agent for the addresses of the first network device.
    fn addresses<'a>(&'a self, guest: &'a Guest) -> ProxmoxFuture<'a, Vec<Ipv4Addr>>;

    /// Reads a text file through the guest agent.
    fn read_file<'a>(&'a self, guest: &'a Guest, path: &'a str) -> ProxmoxFuture<'a, String>;
}

/// A VM as Proxmox has just reported it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Guest {
    pub vmid: u32,
    pub node: String,
    pub description: String,
    /// The operation that has locked the VM, such as `clone` or `backup`.
    pub lock: Option<String>,
    pub running: bool,
    pub has_cloud_init: bool,
    /// Whether its `protection` option is set, which makes Proxmox refuse to destroy it.
    pub protected: bool,
    /// The boot disk's device name, such as `scsi0`, and its size.
    pub boot_disk: Option<(String, Bytes)>,
    /// The MAC address of `net0`.
    pub mac: Option<String>,
    /// The checksum of its configuration.
    pub digest: String,
}

/// A change that Proxmox runs as a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change<'a> {
    /// Grows a disk to at least this size.
    Resize(&'a str, Bytes),
    Start,
    /// Cuts the power.
    Stop,
    /// Removes the VM and its disks.
    Destroy,
}
