//! JSON output of `pooldeck vm`.

use jiff::Timestamp;
use pooldeck_model::{
    Diagnostic,
    host::{
        proxmox::{ProxmoxNode, Template},
        vm::{Vm, VmPhase, VmSpec},
    },
};
use pooldeck_state::store::snapshot::Snapshot;
use pooldeck_status::vms::VmPreview;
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
        let vms = snapshot
            .vms
            .values()
            .map(|vm| VmJson::new(snapshot, vm))
            .collect();

        // The VMs are pooldeck's own records, so they are listed even if Proxmox cannot be read.
        match snapshot.catalog() {
            Ok(catalog) => Self {
                vms,
                nodes: Some(catalog.nodes.iter().map(Into::into).collect()),
                templates: Some(catalog.templates.iter().map(Into::into).collect()),
                error: None,
            },
            Err(error) => Self {
                vms,
                nodes: None,
                templates: None,
                error: Some(error),
            },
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

impl From<&ProxmoxNode> for ProxmoxNodeJson {
    fn from(node: &ProxmoxNode) -> Self {
        Self {
            name: node.name.clone(),
            online: node.online,
            cores: node.cores,
            memory_bytes: node.memory.map(|memory| memory.0),
            free_memory_bytes: node.free_memory.map(|memory| memory.0),
        }
    }
}

/// A template that VMs can be cloned from.
#[derive(Serialize, JsonSchema)]
struct TemplateJson {
    vmid: u32,
    name: String,
    node: String,
}

impl From<&Template> for TemplateJson {
    fn from(template: &Template) -> Self {
        Self {
            vmid: template.vmid,
            name: template.name.clone(),
            node: template.node.clone(),
        }
    }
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
            static_address: spec.address().map(|address| address.to_string()),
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
            address: vm.address().map(|address| address.to_string()),
            host_key: vm
                .connection
                .as_ref()
                .map(|connection| connection.host_key.clone()),
            pool: pool.map(|pool| pool.name.to_string()),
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
