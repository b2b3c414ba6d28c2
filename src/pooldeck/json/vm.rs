//! JSON output of `pooldeck vm`.

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic,
    host::vm::{Vm, VmPhase, VmSpec},
};
use pooldeck_state::{status::vms::VmPreview, store::snapshot::Snapshot};
use schemars::JsonSchema;
use serde::Serialize;

/// Output of `vm list`.
#[derive(Serialize, JsonSchema)]
pub struct VmListJson {
    /// The VMs that pooldeck has created.
    vms: Vec<VmJson>,
    /// Null if Proxmox could not be read.
    nodes: Option<Vec<ProxmoxNodeJson>>,
    templates: Option<Vec<TemplateJson>>,
    /// Why Proxmox could not be read.
    error: Option<Diagnostic>,
}

impl VmListJson {
    pub fn new(snapshot: &Snapshot) -> Self {
        let catalog = snapshot.catalog();
        let nodes = catalog.as_ref().ok().map(|catalog| {
            let nodes = catalog.nodes.iter().map(|it| ProxmoxNodeJson {
                name: it.name.clone(),
                online: it.online,
                cores: it.cores,
                memory_bytes: it.memory.map(|it| it.0),
                free_memory_bytes: it.free_memory.map(|it| it.0),
            });
            nodes.collect()
        });
        let templates = catalog.as_ref().ok().map(|catalog| {
            let templates = catalog.templates.iter().map(|it| TemplateJson {
                vmid: it.vmid,
                name: it.name.clone(),
                node: it.node.clone(),
            });
            templates.collect()
        });
        let vms = snapshot.vms.values();
        Self {
            vms: vms.map(|vm| VmJson::new(snapshot, vm)).collect(),
            nodes,
            templates,
            error: catalog.err(),
        }
    }
}

/// A hypervisor.
#[derive(Serialize, JsonSchema)]
struct ProxmoxNodeJson {
    name: String,
    online: bool,
    cores: Option<u32>,
    memory_bytes: Option<u64>,
    free_memory_bytes: Option<u64>,
}

/// A template that VMs can be cloned from.
#[derive(Serialize, JsonSchema)]
struct TemplateJson {
    vmid: u32,
    name: String,
    node: String,
}

/// What is decided before a VM is cloned.
#[derive(Serialize, JsonSchema)]
struct VmSpecJson {
    name: String,
    template_vmid: u32,
    /// The Proxmox node on which it is created.
    node: String,
    cores: u32,
    memory_bytes: u64,
    disk_bytes: u64,
    /// Null for DHCP.
    static_address: Option<String>,
}

impl From<&VmSpec> for VmSpecJson {
    fn from(spec: &VmSpec) -> Self {
        Self {
            name: spec.name.to_string(),
            template_vmid: spec.template.vmid,
            node: spec.node.clone(),
            cores: spec.size.cores,
            memory_bytes: spec.size.memory.0,
            disk_bytes: spec.size.disk.0,
            static_address: spec.address().map(|it| it.to_string()),
        }
    }
}

/// A VM that pooldeck has created.
#[derive(Serialize, JsonSchema)]
struct VmJson {
    #[serde(flatten)]
    spec: VmSpecJson,
    vmid: u32,
    phase: VmPhase,
    address: Option<String>,
    /// The SSH host key, as in a `.pub` file.
    host_key: Option<String>,
    /// The pool that it is a member of.
    pool: Option<String>,
    created_by: String,
    created_at: Timestamp,
    /// It counts towards `max_automatic_vms`.
    automatic: bool,
    /// Why it failed, or what its phase is waiting for.
    error: Option<Diagnostic>,
}

impl VmJson {
    fn new(snapshot: &Snapshot, vm: &Vm) -> Self {
        let pool = snapshot.fleet.pool_of(&vm.spec.name);
        Self {
            spec: (&vm.spec).into(),
            vmid: vm.vmid,
            phase: vm.phase,
            address: vm.address().map(|it| it.to_string()),
            host_key: vm.connection.as_ref().map(|it| it.host_key.clone()),
            pool: pool.map(|it| it.name.to_string()),
            created_by: vm.by.to_string(),
            created_at: vm.created_at,
            automatic: vm.is_automatic(),
            error: vm.error.clone(),
        }
    }
}

/// Output of `vm create` and `vm delete`.
#[derive(Serialize, JsonSchema)]
pub struct VmChangeJson {
    /// The change is complete and verified. False for `--plan-only` and `--no-wait`.
    applied: bool,
    plan: VmSpecJson,
    warnings: Vec<String>,
    /// The VM's record, if it has one now.
    vm: Option<VmJson>,
}

impl VmChangeJson {
    pub fn new(snapshot: &Snapshot, preview: VmPreview, applied: bool) -> Self {
        let vm = snapshot.vms.get(&preview.spec.name);
        Self {
            applied,
            plan: (&preview.spec).into(),
            warnings: preview.warnings,
            vm: vm.map(|vm| VmJson::new(snapshot, vm)),
        }
    }
}
