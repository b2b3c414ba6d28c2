//! The rules for creating and deleting VMs.

use std::{cmp::Reverse, collections::BTreeMap, net::Ipv4Addr, sync::Arc};

use ipnet::Ipv4Net;
use pooldeck_model::{
    Bytes, Diagnostic, ErrorKind, Hint, ServerName, hint,
    host::{
        proxmox::{Catalog, ProxmoxNode, ProxmoxSettings, StaticRange, Template},
        vm::{StaticNetwork, Vm, VmPhase, VmRequest, VmSize, VmSpec},
    },
    shell, suggest,
};

use crate::store::snapshot::Snapshot;

const LIST_HINT: &str = "see `pooldeck vm list`";

fn refusal(message: String, hint: impl Into<Hint>) -> Diagnostic {
    Diagnostic::new(ErrorKind::FailedPrecondition, message).with_hint(hint)
}

fn cannot_delete(name: &ServerName, reason: &str, hint: impl Into<Hint>) -> Diagnostic {
    refusal(format!("cannot delete {name}: {reason}"), hint)
}

impl Snapshot {
    /// Returns the inventory's Proxmox settings.
    ///
    /// # Errors
    /// If the inventory has no `pooldeck_proxmox`.
    pub fn proxmox(&self) -> Result<&Arc<ProxmoxSettings>, Diagnostic> {
        self.inventory.proxmox.as_ref().ok_or_else(|| {
            refusal(
                "Proxmox VE is not configured".to_owned(),
                "set `pooldeck_proxmox` in the inventory's `all` group",
            )
        })
    }

    /// Returns the nodes and templates that the captain last read.
    pub fn catalog(&self) -> Result<&Catalog, Diagnostic> {
        self.proxmox()?;

        let captain = self.captain.as_ref();
        let Some(status) = captain.and_then(|captain| captain.proxmox.as_ref()) else {
            let error = Diagnostic::new(ErrorKind::Unavailable, "Proxmox has not been read yet");
            return Err(error.with_hint("run `pooldeck vm list`"));
        };
        status.catalog.as_ref().map_err(Clone::clone)
    }

    /// Returns the record of the VM `name`, or a `NotFound` error.
    pub fn vm(&self, name: &ServerName) -> Result<&Vm, Diagnostic> {
        self.vms.get(name).ok_or_else(|| {
            Diagnostic::new(
                ErrorKind::NotFound,
                format!("pooldeck has not created a VM named `{name}`"),
            )
            .with_hint(LIST_HINT)
        })
    }

    /// Returns whether the server is in the inventory or is one of pooldeck's VMs.
    pub fn is_listed(&self, name: &ServerName) -> bool {
        self.inventory.servers.contains_key(name) || self.vms.contains_key(name)
    }

    /// Returns a description of the conflict if the inventory also lists `name`, or if another
    /// server has `address`.
    pub fn vm_collision(&self, name: &ServerName, address: Option<Ipv4Addr>) -> Option<String> {
        if self.inventory.servers.contains_key(name) {
            return Some(format!("the inventory also lists {name}"));
        }
        let address = address?;
        let owner = *self.addresses_except(name).get(&address)?;
        Some(format!("{owner} also has the address {address}"))
    }

    /// Returns the owner of each address that is configured on, or was seen on, another server.
    fn addresses_except(&self, name: &ServerName) -> BTreeMap<Ipv4Addr, &ServerName> {
        let mut owners = BTreeMap::new();
        for server in self.fleet.servers.values() {
            if server.name == *name {
                continue;
            }

            let status = self.observed.servers.get(&server.name);
            if let Some(facts) = status.and_then(|status| status.facts.as_ref()) {
                for cidr in &facts.addresses {
                    if let Ok(network) = cidr.parse::<Ipv4Net>() {
                        owners.insert(network.addr(), &server.name);
                    }
                }
            }

            let node_address = server.node_address.map(|address| address.to_string());
            for configured in node_address.iter().chain([&server.access.host]) {
                if let Ok(address) = configured.parse() {
                    owners.insert(address, &server.name);
                }
            }
        }

        for (vm_name, vm) in &self.vms {
            if vm_name != name
                && let Some(address) = vm.address()
            {
                owners.insert(address, vm_name);
            }
        }
        owners
    }

    /// Completes a request from the settings and the latest [`Self::catalog`].
    ///
    /// # Errors
    /// If the name or address is taken, the template is unknown, or no node has room.
    pub fn plan_vm(&self, request: &VmRequest) -> Result<VmSpec, Diagnostic> {
        let settings = self.proxmox()?;
        let catalog = self.catalog()?;

        let size = VmSize {
            cores: request.cores.unwrap_or(settings.size.cores),
            memory: request.memory.unwrap_or(settings.size.memory),
            disk: request.disk.unwrap_or(settings.size.disk),
        };
        size.validate()?;

        let name = request.name.clone().unwrap_or_else(|| self.next_vm_name());
        if self.is_name_taken(&name) {
            return Err(
                Diagnostic::new(ErrorKind::Conflict, format!("`{name}` already exists"))
                    .with_hint("choose a name that no server or VM has"),
            );
        }

        let templates = find_templates(catalog, request.template.as_ref(), settings)?;
        let node = self.choose_node(request.node.as_ref(), &templates, size)?;
        // Prefer the node's own copy. `find_templates` returns at least one.
        let template = templates
            .iter()
            .copied()
            .find(|template| template.node == node.name)
            .unwrap_or(templates[0]);

        Ok(VmSpec {
            template: template.clone(),
            node: node.name.clone(),
            size,
            network: self.choose_network(&name, request.address)?,
            user: settings.user.clone(),
            name,
        })
    }

    fn is_name_taken(&self, name: &ServerName) -> bool {
        self.is_listed(name)
            || self.fleet.servers.contains_key(name)
            || self.fleet.pending_cleanups.contains_key(name)
    }

    /// Returns the first of `vm-01`, `vm-02` and so on that is free.
    pub fn next_vm_name(&self) -> ServerName {
        (1..u32::MAX)
            .map(|number| ServerName::derive(&format!("vm-{number:02}")))
            .find(|name| !self.is_name_taken(name))
            .unwrap_or_else(ProxmoxSettings::placeholder_name)
    }

    /// Returns a node's free memory, less that of the VMs that are being created on it.
    pub fn free_memory(&self, node: &ProxmoxNode) -> Option<Bytes> {
        let mut free = node.free_memory?.0;
        for vm in self.vms.values() {
            if vm.is_being_created() && vm.spec.node == node.name {
                free = free.saturating_sub(vm.spec.size.memory.0);
            }
        }
        Some(Bytes(free))
    }

    /// Chooses the node with the most free memory. Only a named node may be overcommitted.
    fn choose_node(
        &self,
        named: Option<&String>,
        templates: &[&Template],
        size: VmSize,
    ) -> Result<&ProxmoxNode, Diagnostic> {
        let allowed = &self.proxmox()?.nodes;
        if let Some(named) = named
            && !allowed.is_empty()
            && !allowed.contains(named)
        {
            return Err(Diagnostic::invalid_input(
                format!("node `{named}` is not among the `nodes` of `pooldeck_proxmox`"),
                format!("use {}", allowed.join(" or ")),
            ));
        }

        let candidates = self.catalog()?.nodes.iter().filter(|node| match named {
            Some(named) => node.name == *named,
            None if allowed.is_empty() => {
                templates.iter().any(|template| template.node == node.name)
            }
            None => allowed.contains(&node.name),
        });

        // A node is not ruled out by a size that is unknown. Among equals, the first node wins.
        let may_overcommit = named.is_some();
        let best = candidates
            .filter(|node| node.online && node.cores.is_none_or(|cores| size.cores <= cores))
            .filter(|node| {
                may_overcommit
                    || self
                        .free_memory(node)
                        .is_none_or(|free| size.memory <= free)
            })
            .min_by_key(|node| Reverse(self.free_memory(node)));

        best.ok_or_else(|| {
            let cpus = size.capacity().cpus();
            let message = match named {
                Some(named) => format!("`{named}` is not an online node with {cpus}"),
                None => format!("no Proxmox node has {cpus} and {} free", size.memory),
            };
            refusal(message, LIST_HINT)
        })
    }

    /// Returns the network settings with `wanted` or else the first free static address, or `None`
    /// for DHCP. Fails if `wanted` is taken or outside the range, or if no address is free.
    fn choose_network(
        &self,
        name: &ServerName,
        wanted: Option<Ipv4Addr>,
    ) -> Result<Option<StaticNetwork>, Diagnostic> {
        let range = self.proxmox()?.addresses;
        if let Some(wanted) = wanted
            && !range
                .into_iter()
                .flat_map(StaticRange::addresses)
                .any(|address| address == wanted)
        {
            return Err(Diagnostic::invalid_input(
                format!("{wanted} is not among the `addresses` of `pooldeck_proxmox`"),
                "leave the address unset",
            ));
        }
        let Some(range) = range else {
            return Ok(None);
        };

        let owners = self.addresses_except(name);
        let address = if let Some(address) = wanted {
            if let Some(owner) = owners.get(&address) {
                let message = format!("{owner} already has the address {address}");
                return Err(Diagnostic::new(ErrorKind::Conflict, message)
                    .with_hint("leave the address unset"));
            }
            address
        } else {
            let free = range
                .addresses()
                .find(|address| !owners.contains_key(address));
            free.ok_or_else(|| {
                refusal(
                    "all addresses for VMs are in use".to_owned(),
                    "extend `addresses` in `pooldeck_proxmox`, or delete a VM",
                )
            })?
        };

        Ok(Some(StaticNetwork {
            address: Ipv4Net::new_assert(address, range.first.prefix_len()),
            gateway: range.gateway,
        }))
    }

    /// Returns the VM if it may be deleted, or with `forget`, if its record may be removed.
    pub fn deletable_vm(&self, name: &ServerName, forget: bool) -> Result<&Vm, Diagnostic> {
        let vm = self.vm(name)?;

        // The inventory keeps this server in the fleet, so it may be forgotten even while in use.
        if forget && self.inventory.servers.contains_key(name) {
            return Ok(vm);
        }

        if let Some(run) = self.fleet.busy.get(name) {
            let reason = format!("run {run} is changing it");
            let hint = format!("wait for it; see {}", shell!("pooldeck run show {}", run));
            return Err(cannot_delete(name, &reason, hint));
        }
        if let Some(pool) = self.fleet.pool_of(name).map(|pool| &pool.name) {
            let hint = hint!(
                "remove it first: {}",
                suggest!("pool resize", "{pool} --remove {name}")
            );
            return Err(cannot_delete(name, &format!("it is in pool {pool}"), hint));
        }

        if !forget {
            self.require_destroyable(name, vm)?;
        }
        Ok(vm)
    }

    /// Fails if it is unsafe to destroy the machine of a VM that no run or pool uses under this name.
    fn require_destroyable(&self, name: &ServerName, vm: &Vm) -> Result<(), Diagnostic> {
        self.proxmox()?;

        if let Some(captain) = &self.captain
            && let Some(machine) = &captain.machine
            && self.fleet.machines.get(name) == Some(machine)
        {
            let hint = "start a captain on another host";
            return Err(cannot_delete(name, "it runs the captain", hint));
        }
        if let Some(role) = self.host_role(name) {
            let hint = "move that elsewhere, then run `pooldeck store forget`";
            return Err(cannot_delete(name, &format!("it runs {role}"), hint));
        }

        // A clone whose request is still under way would appear after its record is gone.
        if vm.phase == VmPhase::Cloning {
            let hint = format!("wait for the clone to end; {LIST_HINT}");
            return Err(cannot_delete(name, "it is being cloned", hint));
        }

        // The inventory may list the same machine, and a pool may be using it.
        if let Some(collision) = self.vm_collision(name, vm.address())
            && vm.connection.is_some()
        {
            let hint = hint!(
                "remove that from the inventory, or run {}",
                suggest!("vm delete", "{name} --forget")
            );
            return Err(cannot_delete(name, &collision, hint));
        }
        Ok(())
    }
}

/// Returns the templates whose name or VMID is `wanted`, or else the configured one. Fails if there
/// is none. With local storage, each node has its own template under the same name.
fn find_templates<'a>(
    catalog: &'a Catalog,
    wanted: Option<&String>,
    settings: &ProxmoxSettings,
) -> Result<Vec<&'a Template>, Diagnostic> {
    let wanted = wanted.or(settings.template.as_ref()).ok_or_else(|| {
        Diagnostic::invalid_input(
            "no template was given",
            "pass `--template`, or set `template` in `pooldeck_proxmox`",
        )
    })?;

    let found: Vec<_> = catalog
        .templates
        .iter()
        .filter(|template| template.name == *wanted || wanted.parse() == Ok(template.vmid))
        .collect();
    if found.is_empty() {
        return Err(Diagnostic::new(
            ErrorKind::NotFound,
            format!("template `{wanted}` not found"),
        )
        .with_hint(format!("{LIST_HINT}; the token needs VM.Audit on it")));
    }
    Ok(found)
}
