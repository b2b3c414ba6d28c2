//! `pooldeck schema`: the JSON Schema of all `-o json` output.

use pooldeck_client::access::{GrantListJson, KubeconfigJson};
use pooldeck_model::FleetSettings;
use pooldeck_state::run::manual::ManualProcedure;
use pooldeck_status::upgrades::AvailableUpgrades;
use schemars::{JsonSchema, Schema, generate::SchemaSettings, json_schema};

use super::{
    pool_logs::PoolLogsJson,
    recover::RecoverOutput,
    store::{MigrationJson, StoreStatusJson, StoreUpgradeJson},
    support_bundle::SupportBundleJson,
};
use crate::json::{
    AccessPreviewJson, AddonJson, AddonListJson, AlertListJson, ApplyJson, BackupListJson,
    CandidateListJson, CapacityWeekJson, DeadlineListJson, DiffJson, DoctorJson, ErrorsJson,
    FleetRunsJson, InventoryJson, MessageJson, NewTokenJson, NodePreviewJson, NotifyTestJson,
    OperationJson, PlanJson, PoolDetailJson, PoolListJson, PoolUsageJson, PowerJson, RunDetailJson,
    RunListJson, RunLogsJson, ServerAddJson, ServerCheckJson, ServerDetailJson, ServerListJson,
    SettingsPreviewJson, SourceListJson, StatusJson, TimelineJson, TokenListJson, UsageReportJson,
    UsageTotalsJson, VmChangeJson, VmListJson, WhatIfJson,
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
        generator.subschema_for::<StatusJson>(),
        generator.subschema_for::<PoolListJson>(),
        generator.subschema_for::<SettingsPreviewJson>(),
        generator.subschema_for::<PoolDetailJson>(),
        generator.subschema_for::<DiffJson>(),
        generator.subschema_for::<ApplyJson>(),
        generator.subschema_for::<PoolUsageJson>(),
        generator.subschema_for::<UsageTotalsJson>(),
        generator.subschema_for::<CapacityWeekJson>(),
        generator.subschema_for::<PoolLogsJson>(),
        generator.subschema_for::<pooldeck_model::cluster::logs::LogTail>(),
        generator.subschema_for::<SupportBundleJson>(),
        generator.subschema_for::<AvailableUpgrades>(),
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
        generator.subschema_for::<WhatIfJson>(),
        generator.subschema_for::<NodePreviewJson>(),
        generator.subschema_for::<DeadlineListJson>(),
        generator.subschema_for::<PlanJson>(),
        generator.subschema_for::<OperationJson>(),
        generator.subschema_for::<FleetRunsJson>(),
        generator.subschema_for::<RunListJson>(),
        generator.subschema_for::<RunDetailJson>(),
        generator.subschema_for::<RunLogsJson>(),
        generator.subschema_for::<TimelineJson>(),
        generator.subschema_for::<InventoryJson>(),
        generator.subschema_for::<ServerAddJson>(),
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
        generator.subschema_for::<StoreUpgradeJson>(),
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
