//! VMs for display, and the previews of creating and deleting one.

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic, ServerName,
    host::vm::{Vm, VmPhase, VmRequest, VmSpec},
};

use super::{FleetStatus, format};
use crate::store::snapshot::Snapshot;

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
        let clone = snapshot.proxmox()?.storage.as_ref().map_or_else(
            || "linked clone".to_owned(),
            |storage| format!("full clone to {storage}"),
        );
        let (template, size) = (&spec.template, spec.size);
        let address = spec.network.map_or_else(
            || "from DHCP".to_owned(),
            |it| format!("{}, gateway {}", it.address, it.gateway),
        );
        let nodes = &snapshot.catalog()?.nodes;
        let node = nodes.iter().find(|it| it.name == spec.node);
        let free = node.and_then(|it| snapshot.free_memory(it));
        let warning = free
            .filter(|free| *free < size.memory)
            .map(|free| format!("{} has only {free} of memory free", spec.node));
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
            warnings: warning.into_iter().collect(),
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
        let facts = snapshot.observed.servers.get(name);
        let facts = facts.and_then(|it| it.facts.as_ref());
        let workloads = facts.map(|it| Vec::from_iter(it.foreign_workloads()));
        if let Some(workloads) = workloads.filter(|it| !forget && !it.is_empty()) {
            warnings.push(format!("it is in use: {}", workloads.join(", ")));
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
