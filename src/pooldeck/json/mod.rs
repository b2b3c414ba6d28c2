//! The documents that `-o json` prints and the HTTP API returns, and their JSON Schema.
//!
//! These types are the public interface for scripts, so they are separate from the stored records.
//! Field names include their unit, unknown values are `null`, and doc comments become the schema's
//! descriptions.

mod access;
mod addon;
mod automation;
mod capacity;
mod deadline;
mod declarative;
mod health;
mod inventory;
mod node_preview;
mod notify;
mod plan;
mod pool;
mod pool_usage;
mod power;
mod run;
mod server;
mod status;
mod timeline;
mod token;
mod usage;
mod vm;
mod what_if;

use pooldeck_model::{Capacity, Diagnostic, Size};
use schemars::JsonSchema;
use serde::Serialize;

pub use self::{
    access::AccessPreviewJson,
    addon::{AddonJson, AddonListJson, EnabledAddonJson, SourceListJson},
    capacity::{CapacityWeekJson, UsageTotalsJson},
    deadline::DeadlineListJson,
    declarative::{AppliedChangeJson, ApplyJson, DiffJson, SettingsPreviewJson},
    health::{AlertListJson, DoctorJson, DoctorOverviewJson},
    inventory::{CandidateListJson, InventoryJson, ServerAddJson},
    node_preview::NodePreviewJson,
    notify::{NotifyTestJson, ReceiverJson},
    plan::PlanJson,
    pool::{BackupListJson, PoolDetailJson, PoolListJson},
    pool_usage::PoolUsageJson,
    power::PowerJson,
    run::{FleetRunsJson, LogLineJson, OperationJson, RunDetailJson, RunListJson, RunLogsJson},
    server::{ServerCheckJson, ServerDetailJson, ServerListJson},
    status::StatusJson,
    timeline::TimelineJson,
    token::{NewTokenJson, QuotaJson, TokenJson, TokenListJson},
    usage::UsageReportJson,
    vm::{VmChangeJson, VmListJson},
    what_if::WhatIfJson,
};

/// Output of commands that only report success, such as `stop`, `pool set` and `alert ack`.
#[derive(Serialize, JsonSchema)]
pub struct MessageJson {
    pub message: String,
}

/// Output of a command that was rejected or could not be executed.
#[derive(Serialize, JsonSchema)]
pub struct ErrorsJson {
    pub errors: Vec<Diagnostic>,
}

/// Hardware capacity.
#[derive(Serialize, JsonSchema)]
pub struct CapacityJson {
    cores: u32,
    memory_bytes: u64,
    /// Omitted if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    gpus: Option<u32>,
}

impl From<Capacity> for CapacityJson {
    fn from(capacity: Capacity) -> Self {
        Self {
            cores: capacity.cores,
            memory_bytes: capacity.memory.0,
            gpus: (capacity.gpus > 0).then_some(capacity.gpus),
        }
    }
}

/// Minimum total capacity of a pool's workers. `null` means no minimum.
#[derive(Serialize, JsonSchema)]
struct DesiredJson {
    cores: Option<u32>,
    memory_bytes: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    gpus: Option<u32>,
}

impl From<Size> for DesiredJson {
    fn from(desired: Size) -> Self {
        Self {
            cores: desired.cores,
            memory_bytes: desired.memory.map(|memory| memory.0),
            gpus: desired.gpus,
        }
    }
}
