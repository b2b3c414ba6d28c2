//! The documents that `-o json` prints, and their JSON Schema.
//!
//! These types are the public interface for scripts, so they are separate from the stored records.
//! Field names include their unit, unknown values are `null`, and doc comments become the schema's
//! descriptions.

mod access;
mod addon;
mod automation;
mod declarative;
mod health;
mod inventory;
mod notify;
mod plan;
mod pool;
mod pool_usage;
mod power;
mod run;
mod server;
mod token;
mod usage;
mod vm;

use schemars::{JsonSchema, Schema, generate::SchemaSettings, json_schema};
use serde::Serialize;

pub use self::{
    access::AccessPreviewJson,
    addon::{AddonJson, AddonListJson, EnabledAddonJson, SourceListJson},
    declarative::{AppliedChangeJson, ApplyJson, DiffJson},
    health::{AlertListJson, DoctorJson, DoctorOverviewJson},
    inventory::{CandidateListJson, InventoryJson},
    notify::{NotifyTestJson, ReceiverJson},
    plan::PlanJson,
    pool::{BackupListJson, PoolDetailJson, PoolListJson},
    pool_usage::PoolUsageJson,
    power::PowerJson,
    run::{HistoryJson, LogLineJson, OperationJson, RunDetailJson, RunListJson, RunLogsJson},
    server::{ServerCheckJson, ServerDetailJson, ServerListJson},
    token::{NewTokenJson, TokenJson, TokenListJson},
    usage::UsageReportJson,
    vm::{VmChangeJson, VmListJson},
};
use super::{
    pool_logs::PoolLogsJson,
    recover::RecoverOutput,
    store::{MigrationJson, StoreStatusJson},
};
use crate::{
    access::{GrantListJson, KubeconfigJson},
    model::{Capacity, Diagnostic, FleetSettings},
    run::manual::ManualProcedure,
};

/// Returns a JSON Schema that accepts every document. Each has its own entry in `$defs`.
///
/// `WallFeed` is a line of `pooldeck wall --feed`. It is a parameter because the CLI does not depend
/// on the wall.
pub fn schema<WallFeed: JsonSchema>() -> Schema {
    let mut generator = SchemaSettings::draft2020_12()
        .for_serialize()
        .into_generator();
    let documents = [
        generator.subschema_for::<PoolListJson>(),
        generator.subschema_for::<PoolDetailJson>(),
        generator.subschema_for::<DiffJson>(),
        generator.subschema_for::<ApplyJson>(),
        generator.subschema_for::<PoolUsageJson>(),
        generator.subschema_for::<PoolLogsJson>(),
        generator.subschema_for::<BackupListJson>(),
        generator.subschema_for::<AddonListJson>(),
        generator.subschema_for::<AddonJson>(),
        generator.subschema_for::<SourceListJson>(),
        generator.subschema_for::<KubeconfigJson>(),
        generator.subschema_for::<GrantListJson>(),
        generator.subschema_for::<AccessPreviewJson>(),
        generator.subschema_for::<ServerListJson>(),
        generator.subschema_for::<ServerCheckJson>(),
        generator.subschema_for::<ServerDetailJson>(),
        generator.subschema_for::<PowerJson>(),
        generator.subschema_for::<VmListJson>(),
        generator.subschema_for::<VmChangeJson>(),
        generator.subschema_for::<FleetSettings>(),
        generator.subschema_for::<UsageReportJson>(),
        generator.subschema_for::<PlanJson>(),
        generator.subschema_for::<OperationJson>(),
        generator.subschema_for::<RunListJson>(),
        generator.subschema_for::<RunDetailJson>(),
        generator.subschema_for::<RunLogsJson>(),
        generator.subschema_for::<HistoryJson>(),
        generator.subschema_for::<InventoryJson>(),
        generator.subschema_for::<CandidateListJson>(),
        generator.subschema_for::<AlertListJson>(),
        generator.subschema_for::<NotifyTestJson>(),
        generator.subschema_for::<TokenListJson>(),
        generator.subschema_for::<NewTokenJson>(),
        generator.subschema_for::<DoctorJson>(),
        generator.subschema_for::<ManualProcedure>(),
        generator.subschema_for::<RecoverOutput>(),
        generator.subschema_for::<StoreStatusJson>(),
        generator.subschema_for::<MigrationJson>(),
        generator.subschema_for::<MessageJson>(),
        generator.subschema_for::<ErrorsJson>(),
        generator.subschema_for::<WallFeed>(),
    ];
    json_schema!({
        "$schema": generator.settings().meta_schema,
        "title": "pooldeck output",
        "anyOf": &documents[..],
        "$defs": generator.definitions(),
    })
}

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
}

impl From<Capacity> for CapacityJson {
    fn from(capacity: Capacity) -> Self {
        Self {
            cores: capacity.cores,
            memory_bytes: capacity.memory.0,
        }
    }
}

/// Minimum total capacity of a pool's workers. `null` means no minimum.
#[derive(Serialize, JsonSchema)]
struct DesiredJson {
    cores: Option<u32>,
    memory_bytes: Option<u64>,
}

impl From<Capacity> for DesiredJson {
    fn from(desired: Capacity) -> Self {
        let (cores, memory) = desired.constraints();
        Self {
            cores,
            memory_bytes: memory.map(|memory| memory.0),
        }
    }
}
