//! JSON output of `pooldeck inventory`. The format of `inventory export` is defined by Ansible.

use std::path::PathBuf;

use pooldeck_model::{
    Diagnostic, Fleet, FleetId, Server,
    inventory::{
        Inventory,
        add::{Addition, Method},
        export,
    },
};
use pooldeck_status::OnboardingRow;
use schemars::JsonSchema;
use serde::Serialize;

use super::CapacityJson;

/// Output of `inventory check` and `init`.
#[derive(Serialize, JsonSchema)]
pub struct InventoryJson {
    path: PathBuf,
    files: Vec<PathBuf>,
    servers: Vec<InventoryHostJson>,
    /// Settings that are not applied, and faults in hosts that are not enabled.
    warnings: Vec<Diagnostic>,
    /// Hosts that are left out because of such a fault.
    skipped: Vec<String>,
}

impl From<&Inventory> for InventoryJson {
    fn from(inventory: &Inventory) -> Self {
        Self {
            path: inventory.origin.clone(),
            files: inventory.files.clone(),
            servers: inventory.servers.values().map(Into::into).collect(),
            warnings: inventory.warnings.iter().cloned().map(Into::into).collect(),
            skipped: inventory.skipped.clone(),
        }
    }
}

#[derive(Serialize, JsonSchema)]
struct InventoryHostJson {
    /// The Kubernetes node name.
    name: String,
    /// The name as spelled in the inventory.
    inventory_name: String,
    /// The bastions, if the connection uses `ProxyJump`.
    proxy_jump: Option<String>,
    /// Position in the inventory.
    defined_at: String,
    /// The effective inventory variables.
    variables: Option<serde_json::Value>,
}

impl From<&Server> for InventoryHostJson {
    fn from(server: &Server) -> Self {
        // `export::host` reads from a fleet, but there is only an inventory here.
        let mut fleet = Fleet::empty(FleetId(String::new()));
        fleet.servers.insert(server.name.clone(), server.clone());

        Self {
            name: server.name.to_string(),
            inventory_name: server.inventory_name().to_owned(),
            proxy_jump: server.access.proxy_jump().map(str::to_owned),
            defined_at: server.location.to_string(),
            variables: export::host(&fleet, &server.name),
        }
    }
}

/// Output of `server add`.
#[derive(Serialize, JsonSchema)]
pub struct ServerAddJson {
    /// The Kubernetes node names of the new servers.
    servers: Vec<String>,
    file: PathBuf,
    /// The new entries, in the format of the inventory.
    lines: String,
    /// False with `--plan-only`, and for an inventory that pooldeck does not edit.
    written: bool,
    /// Where to add the lines, if pooldeck does not edit this inventory.
    instruction: Option<String>,
}

impl ServerAddJson {
    pub fn new(addition: Addition, written: bool) -> Self {
        Self {
            servers: addition.servers.iter().map(ToString::to_string).collect(),
            file: addition.file,
            lines: addition.lines,
            written,
            instruction: match addition.method {
                Method::Edit { .. } => None,
                Method::Manual(instruction) => Some(instruction),
            },
        }
    }
}

/// Output of `inventory enable` without server names.
#[derive(Serialize, JsonSchema)]
pub struct CandidateListJson {
    pub servers: Vec<CandidateJson>,
}

/// Whether a server can be enabled.
#[derive(Serialize, JsonSchema)]
pub struct CandidateJson {
    name: String,
    capacity: Option<CapacityJson>,
    ssh: &'static str,
    sudo: &'static str,
    status: &'static str,
    /// Existing workloads and failed checks.
    findings: String,
}

impl From<&OnboardingRow> for CandidateJson {
    fn from(row: &OnboardingRow) -> Self {
        Self {
            name: row.name.to_string(),
            capacity: row.capacity.map(Into::into),
            ssh: row.ssh,
            sudo: row.sudo,
            status: row.readiness.label(),
            findings: row.findings.clone(),
        }
    }
}
