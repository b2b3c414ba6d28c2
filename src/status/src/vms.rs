//! VMs for display, and the previews of creating and deleting one.

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ServerName,
    host::vm::{Vm, VmPhase, VmRequest, VmSpec},
};
use pooldeck_state::store::snapshot::Snapshot;

use super::{FleetStatus, format};

/// What creating or deleting a VM would do.
#[derive(Debug)]
pub struct VmPreview {
    /// For example `Create VM vm-01`.
    pub title: String,
    pub spec: VmSpec,
    /// Labelled lines.
    pub fields: Vec<(&'static str, String)>,
    pub warnings: Vec<String>,
}

impl VmPreview {
    /// Previews the creation of a VM.
    ///
    /// # Errors
    /// If the captain would reject the request.
    pub fn create(snapshot: &Snapshot, request: &VmRequest) -> Result<Self, Diagnostic> {
        let spec = snapshot.plan_vm(request)?;
        let template = &spec.template;
        let size = spec.size;

        let clone = match &snapshot.proxmox()?.storage {
            Some(storage) => format!("full clone to {storage}"),
            None => "linked clone".to_owned(),
        };
        let address = match spec.network {
            Some(network) => format!("{}, gateway {}", network.address, network.gateway),
            None => "from DHCP".to_owned(),
        };

        let mut warnings = Vec::new();
        let nodes = &snapshot.catalog()?.nodes;
        if let Some(node) = nodes.iter().find(|node| node.name == spec.node)
            && let Some(free) = snapshot.free_memory(node)
            && free < size.memory
        {
            warnings.push(format!("{} has only {free} of memory free", spec.node));
        }

        Ok(Self {
            title: format!("Create VM {}", spec.name),
            fields: vec![
                (
                    "Template",
                    format!("{} ({}), {clone}", template.name, template.vmid),
                ),
                ("Node", spec.node.clone()),
                ("Size", size.to_string()),
                ("Address", address),
                ("SSH user", spec.user.clone()),
                ("Result", "an enabled server in no pool".to_owned()),
            ],
            warnings,
            spec,
        })
    }

    /// Previews the deletion of a VM or, with `forget`, the removal of only its record.
    ///
    /// # Errors
    /// If the captain would reject the request.
    pub fn delete(
        snapshot: &Snapshot,
        name: &ServerName,
        forget: bool,
    ) -> Result<Self, Diagnostic> {
        let vm = snapshot.deletable_vm(name, forget)?;
        let (verb, warning) = if forget {
            (
                "Forget",
                "the VM stays in Proxmox, and pooldeck can no longer delete it",
            )
        } else {
            (
                "Delete",
                "the VM is stopped without a shutdown, and its disks are destroyed",
            )
        };

        let mut warnings = vec![warning.to_owned()];
        if let Some(cleanup) = snapshot.fleet.pending_cleanups.get(name) {
            warnings.push(format!(
                "it was not cleaned after leaving pool {}, which may still have its Node",
                cleanup.pool
            ));
        }
        if !forget && let Some(facts) = snapshot.observed.facts(name) {
            let workloads = Vec::from_iter(facts.foreign_workloads());
            if !workloads.is_empty() {
                warnings.push(format!("it is in use: {}", workloads.join(", ")));
            }
            if facts.devices.local_volumes.is_some() {
                warnings.push("its local-path volumes are destroyed".to_owned());
            }
        }
        if !forget {
            for leftover in snapshot.fleet.leftovers(name) {
                warnings.push(format!(
                    "the data of {} is destroyed: {}",
                    leftover.owner(),
                    leftover.data
                ));
            }
        }

        Ok(Self {
            title: format!("{verb} VM {name}"),
            spec: vm.spec.clone(),
            fields: vec![
                (
                    "VMID",
                    format!("{}, created on {} by {}", vm.vmid, vm.spec.node, vm.by),
                ),
                ("Size", vm.spec.size.to_string()),
            ],
            warnings,
        })
    }
}

/// Returns the state of a ready VM as a server, and otherwise its phase: `spare`, `cloning for 2m`.
pub fn describe(status: &FleetStatus, vm: &Vm, now: Timestamp) -> String {
    match status.server(&vm.spec.name) {
        Some(row) if vm.phase == VmPhase::Ready => row.state.to_string(),
        _ if vm.is_changing() => {
            format!(
                "{} for {}",
                vm.phase,
                format::age(now.duration_since(vm.since))
            )
        }
        _ => vm.phase.to_string(),
    }
}
