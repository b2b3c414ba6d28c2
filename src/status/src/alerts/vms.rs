//! Alerts about Proxmox and the VMs that pooldeck has created.

use pooldeck_model::{
    hint,
    host::vm::{Vm, VmPhase},
    suggest,
};
use pooldeck_state::store::snapshot::Snapshot;

use super::{Alert, AlertKind, AlertTarget};

pub(super) fn detect(snapshot: &Snapshot) -> impl Iterator<Item = Alert> {
    let vms = snapshot.vms.values().filter_map(|vm| problem(snapshot, vm));
    unusable_api(snapshot).into_iter().chain(vms)
}

/// Reports that the Proxmox API keeps failing, or that VMs exist without a usable configuration.
fn unusable_api(snapshot: &Snapshot) -> Option<Alert> {
    let status = snapshot
        .captain
        .as_ref()
        .and_then(|captain| captain.proxmox.as_ref());
    let error = match snapshot.proxmox() {
        Err(error) if !snapshot.vms.is_empty() => error.context("VMs exist"),
        Err(_) => return None,
        // A single failure may be a restart of the API.
        Ok(_) => status
            .filter(|status| status.failures > 1)?
            .catalog
            .clone()
            .err()?,
    };

    let hint = error
        .hint
        .clone()
        .unwrap_or_else(|| "see `pooldeck vm list`".into());
    Some(Alert::new(
        AlertTarget::Fleet,
        AlertKind::Proxmox,
        error.summary(),
        hint,
    ))
}

/// Reports a VM that could not be created or deleted, or whose name the inventory also uses.
fn problem(snapshot: &Snapshot, vm: &Vm) -> Option<Alert> {
    let name = &vm.spec.name;
    let (message, hint) = match (vm.phase, &vm.error) {
        (VmPhase::Failed, Some(error)) => (
            format!("failed to create the VM: {}", error.summary()),
            hint!("remove it with {}", suggest!("vm delete", "{name}")),
        ),
        (VmPhase::Deleting, Some(error)) => (
            format!("failed to delete the VM: {}", error.summary()),
            error
                .hint
                .clone()
                .unwrap_or_else(|| "fix the cause; it is retried".into()),
        ),
        (VmPhase::Ready, _) if snapshot.inventory.servers.contains_key(name) => (
            "the inventory lists a server with this VM's name, which takes precedence".to_owned(),
            hint!(
                "remove it from the inventory, or run {}",
                suggest!("vm delete", "{name} --forget")
            ),
        ),
        _ => return None,
    };

    let alert = Alert::new(
        AlertTarget::Server(name.clone()),
        AlertKind::Vm,
        message,
        hint,
    );
    Some(alert.since(Some(vm.since)))
}
