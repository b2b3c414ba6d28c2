//! A simulated Proxmox cluster with two nodes and one template. Its VMs become simulated hosts.
//!
//! As in Proxmox, a clone continues without its client, and has no description until it ends.

use std::{collections::BTreeMap, net::Ipv4Addr, time::Duration};

use ipnet::Ipv4Net;
use jiff::Timestamp;
use pooldeck_external::proxmox::{Change, Guest, ProxmoxApi, ProxmoxConnector, ProxmoxFuture};
use pooldeck_model::{
    BootId, Bytes, Capacity, Diagnostic, ErrorKind, MachineId, Server,
    auth::credentials::PasswordSource,
    host::{
        proxmox::{Catalog, ProxmoxLogin, ProxmoxNode, ProxmoxSettings, StaticRange, Template},
        vm::{Vm, VmSize, VmSpec},
    },
};

use crate::{
    Simulator,
    host::{SimHardware, SimHost},
    simulator::SimState,
};

/// Simulated delay of a request, and again of its response.
const LATENCY: Duration = Duration::from_millis(50);
const CLONE_TIME: Duration = Duration::from_secs(6);
const BOOT_TIME: Duration = Duration::from_secs(6);
const TEMPLATE_VMID: u32 = 9000;
const NODE_MEMORY: Bytes = Bytes::gib(256);

/// Returns the settings for a simulated Proxmox VE cluster. `defaults` is the inventory entry that
/// serves as the template for the entries of new VMs.
pub fn settings(defaults: &Server) -> ProxmoxSettings {
    ProxmoxSettings {
        login: ProxmoxLogin {
            // RFC 2606 reserves `.invalid`, so this cannot reach a real cluster.
            url: "https://pve.invalid:8006".to_owned(),
            ca_file: None,
            token_id: "pooldeck@pve!captain".to_owned(),
            token: PasswordSource::Env("PROXMOX_TOKEN".to_owned()),
        },
        template: Some("debian-13".to_owned()),
        nodes: vec!["pve1".to_owned(), "pve2".to_owned()],
        storage: Some("ceph".to_owned()),
        resource_pool: None,
        size: VmSize {
            cores: 16,
            memory: Bytes::gib(64),
            disk: Bytes::gib(100),
        },
        addresses: Some(StaticRange {
            first: Ipv4Net::new_assert(Ipv4Addr::new(198, 18, 0, 100), 16),
            last: Ipv4Addr::new(198, 18, 0, 149),
            gateway: Ipv4Addr::new(198, 18, 0, 1),
        }),
        user: "ops".to_owned(),
        ssh_public_keys: vec!["ssh-ed25519 AAAAoperator".to_owned()],
        max_automatic_vms: 0,
        defaults: Server {
            name: ProxmoxSettings::placeholder_name(),
            bmc: None,
            zone: None,
            ..defaults.clone()
        },
    }
}

/// The guests and faults of the cluster.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent faults")]
pub struct SimProxmox {
    pub guests: BTreeMap<u32, SimGuest>,
    /// The changes that were accepted, such as `clone 100`.
    pub changes: Vec<String>,
    /// Fault injection: no request arrives.
    pub unreachable: bool,
    /// Fault injection: this many changes take effect, but their responses are lost.
    pub lost_responses: u32,
    /// Fault injection: clones fail.
    pub storage_full: bool,
    /// Fault injection: guest agents never answer.
    pub no_agent: bool,
    /// The template has the `protection` option, which its clones inherit.
    pub protected_template: bool,
}

/// A VM.
#[derive(Debug, Clone, Default)]
pub struct SimGuest {
    pub guest: Guest,
    /// When its clone ends.
    pub cloned_at: Timestamp,
    /// Set once it is configured.
    pub spec: Option<VmSpec>,
}

/// Returns the host key as in a `.pub` file.
pub(crate) fn public_key(host: &SimHost) -> String {
    let digest = host.hardware.host_key.trim_start_matches("SHA256:");
    format!("ssh-ed25519 AAAA{digest}")
}

/// Recreates a recorded VM, for a demo that is restarted with its store.
pub(crate) fn restore(world: &mut SimState, vm: &Vm, machine: Option<&MachineId>) {
    let mut restored = new_guest(vm, world.now());
    if let Some(connection) = &vm.connection {
        let mut host = new_host(world, &vm.spec, vm.vmid);
        host.hardware.host_key = connection.host_key.replace("ssh-ed25519 AAAA", "SHA256:");
        if let Some(machine) = machine {
            host.hardware.machine = machine.clone();
        }
        world.machines.insert(vm.spec.name.clone(), host);
        restored.guest.running = true;
        restored.spec = Some(vm.spec.clone());
    }
    world.proxmox.guests.insert(vm.vmid, restored);
}

fn new_guest(vm: &Vm, cloned_at: Timestamp) -> SimGuest {
    SimGuest {
        guest: Guest {
            vmid: vm.vmid,
            node: vm.spec.node.clone(),
            description: vm.description(),
            has_cloud_init: true,
            boot_disk: Some(("scsi0".to_owned(), Bytes::gib(3))),
            ..Guest::default()
        },
        cloned_at,
        spec: None,
    }
}

fn new_host(world: &mut SimState, spec: &VmSpec, vmid: u32) -> SimHost {
    let leased = Ipv4Addr::new(198, 19, 255, vmid.to_le_bytes()[0]);
    let hardware = SimHardware {
        name: spec.name.clone(),
        // The kernel reserves about 2%.
        capacity: Capacity::new(spec.size.cores, Bytes(spec.size.memory.0 / 100 * 98)),
        sockets: 1,
        disk: spec.size.disk,
        address: spec.address().unwrap_or(leased),
        machine: MachineId(world.prng.hex(32)),
        host_key: format!("SHA256:{}", world.prng.hex(43)),
        seed: world.prng.draw(),
    };
    SimHost::new(hardware, BootId(world.prng.uuid()), world.now())
}

fn rejection(message: &str) -> Diagnostic {
    Diagnostic::new(
        ErrorKind::FailedPrecondition,
        "Proxmox answered with HTTP 500",
    )
    .with_cause(message)
}

fn unreachable() -> Diagnostic {
    Diagnostic::new(
        ErrorKind::Unavailable,
        "cannot reach Proxmox at https://pve.invalid:8006/",
    )
}

impl SimProxmox {
    /// Describes a node. Only running VMs take up its memory.
    fn node(&self, name: &str) -> ProxmoxNode {
        let used = self
            .guests
            .values()
            .filter(|vm| vm.guest.running && vm.guest.node == name)
            .filter_map(|vm| Some(vm.spec.as_ref()?.size.memory.0));
        ProxmoxNode {
            name: name.to_owned(),
            online: true,
            cores: Some(64),
            memory: Some(NODE_MEMORY),
            free_memory: Some(Bytes(used.fold(NODE_MEMORY.0, u64::saturating_sub))),
        }
    }

    fn get(&mut self, guest: &Guest) -> Result<&mut SimGuest, Diagnostic> {
        let found = self.guests.get_mut(&guest.vmid);
        found.ok_or_else(|| rejection("the VM does not exist"))
    }

    /// Logs a change that has taken effect. Fails as unreachable while `lost_responses` is
    /// positive, and decrements it.
    fn respond(&mut self, change: &str, vmid: u32) -> Result<(), Diagnostic> {
        self.changes.push(format!("{change} {vmid}"));
        if self.lost_responses == 0 {
            return Ok(());
        }
        self.lost_responses -= 1;
        Err(unreachable())
    }
}

impl Simulator {
    /// Handles an API request, with latency in both directions.
    fn proxmox_call<'a, R: Send>(
        &'a self,
        handle: impl FnOnce(&mut SimState) -> Result<R, Diagnostic> + Send + 'a,
    ) -> ProxmoxFuture<'a, R> {
        Box::pin(async {
            self.clock.sleep(LATENCY).await;
            let result = self.with(|world| {
                if world.proxmox.unreachable {
                    return Err(unreachable());
                }
                handle(world)
            });
            self.clock.sleep(LATENCY).await;
            result
        })
    }

    /// Reads from a VM through its guest agent, which answers once the VM has booted.
    fn agent_call<'a, R: Send + 'a>(
        &'a self,
        guest: &'a Guest,
        read: fn(&SimHost) -> R,
    ) -> ProxmoxFuture<'a, R> {
        self.proxmox_call(move |world| {
            let spec = world.proxmox.get(guest)?.spec.clone();
            if let Some(spec) = spec
                && let Some(host) = world.machines.get(&spec.name)
                && host.power
                && host.up_from <= world.now()
                && !world.proxmox.no_agent
            {
                return Ok(read(host));
            }
            Err(rejection("QEMU guest agent is not running"))
        })
    }
}

impl ProxmoxConnector for Simulator {
    fn connect(&self, _: &ProxmoxLogin) -> Result<Box<dyn ProxmoxApi>, Diagnostic> {
        Ok(Box::new(self.clone()))
    }
}

impl ProxmoxApi for Simulator {
    fn catalog(&self) -> ProxmoxFuture<'_, Catalog> {
        self.proxmox_call(|world| {
            Ok(Catalog {
                nodes: vec![world.proxmox.node("pve1"), world.proxmox.node("pve2")],
                templates: vec![Template {
                    vmid: TEMPLATE_VMID,
                    name: "debian-13".to_owned(),
                    node: "pve1".to_owned(),
                }],
            })
        })
    }

    fn next_vmid(&self) -> ProxmoxFuture<'_, u32> {
        self.proxmox_call(|world| {
            let free = (100..TEMPLATE_VMID).find(|vmid| !world.proxmox.guests.contains_key(vmid));
            free.ok_or_else(|| rejection("no VMID is free"))
        })
    }

    fn is_free(&self, vmid: u32) -> ProxmoxFuture<'_, bool> {
        self.proxmox_call(move |world| Ok(!world.proxmox.guests.contains_key(&vmid)))
    }

    fn guest(&self, vmid: u32) -> ProxmoxFuture<'_, Option<Guest>> {
        self.proxmox_call(move |world| {
            Ok(world.proxmox.guests.get(&vmid).map(|vm| {
                let mut guest = vm.guest.clone();
                if world.now() < vm.cloned_at {
                    guest.lock = Some("clone".to_owned());
                    guest.description = String::new();
                }
                guest
            }))
        })
    }

    fn clone_template<'a>(&'a self, vm: &'a Vm, _: &'a ProxmoxSettings) -> ProxmoxFuture<'a, ()> {
        Box::pin(async {
            self.proxmox_call(|world| {
                let mut clone = new_guest(vm, world.now() + CLONE_TIME);
                let proxmox = &mut world.proxmox;
                clone.guest.protected = proxmox.protected_template;
                if proxmox.guests.contains_key(&vm.vmid) {
                    return Err(rejection("the VMID is in use"));
                }
                if proxmox.storage_full {
                    return Err(rejection("no space left on device"));
                }

                proxmox.guests.insert(vm.vmid, clone);
                proxmox.respond("clone", vm.vmid)
            })
            .await?;

            self.clock.sleep(CLONE_TIME).await;
            Ok(())
        })
    }

    fn configure<'a>(
        &'a self,
        guest: &'a Guest,
        vm: &'a Vm,
        _: &'a ProxmoxSettings,
    ) -> ProxmoxFuture<'a, ()> {
        self.proxmox_call(|world| {
            world.proxmox.get(guest)?.spec = Some(vm.spec.clone());
            world.proxmox.respond("configure", guest.vmid)
        })
    }

    fn unprotect<'a>(&'a self, guest: &'a Guest) -> ProxmoxFuture<'a, ()> {
        self.proxmox_call(|world| {
            world.proxmox.get(guest)?.guest.protected = false;
            world.proxmox.respond("unprotect", guest.vmid)
        })
    }

    /// Applies a change to a VM. Each start creates a new simulated host for it.
    fn change<'a>(&'a self, guest: &'a Guest, change: Change<'a>) -> ProxmoxFuture<'a, ()> {
        self.proxmox_call(move |world| {
            let current = world.proxmox.get(guest)?;
            let spec = current.spec.clone();

            let name = match (change, current.guest.running) {
                (Change::Start | Change::Destroy, true) => return Err(rejection("it is running")),
                (Change::Destroy, false) if current.guest.protected => {
                    return Err(rejection("protection mode enabled"));
                }
                (Change::Resize(disk, size), _) => {
                    current.guest.boot_disk = Some((disk.to_owned(), size));
                    "resize"
                }
                (Change::Start, false) => {
                    current.guest.running = true;
                    if let Some(spec) = spec {
                        let mut host = new_host(world, &spec, guest.vmid);
                        host.up_from += BOOT_TIME;
                        world.machines.insert(spec.name, host);
                    }
                    "start"
                }
                (Change::Stop, _) => {
                    current.guest.running = false;
                    if let Some(host) = spec.and_then(|spec| world.machines.get_mut(&spec.name)) {
                        host.power = false;
                    }
                    "stop"
                }
                (Change::Destroy, false) => {
                    world.proxmox.guests.remove(&guest.vmid);
                    if let Some(spec) = spec {
                        world.machines.remove(&spec.name);
                    }
                    "destroy"
                }
            };

            world.proxmox.respond(name, guest.vmid)
        })
    }

    fn addresses<'a>(&'a self, guest: &'a Guest) -> ProxmoxFuture<'a, Vec<Ipv4Addr>> {
        self.agent_call(guest, |host| vec![host.hardware.address])
    }

    fn read_file<'a>(&'a self, guest: &'a Guest, _: &'a str) -> ProxmoxFuture<'a, String> {
        self.agent_call(guest, public_key)
    }
}
