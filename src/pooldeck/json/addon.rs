//! Output of the `addon` commands, and the add-ons in `pool show`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_model::{
    Pool,
    addon::{AddonCatalog, AddonDefinition, Capability, SettingSpec},
};
use pooldeck_planner::plan::addons::sources::Source;
use pooldeck_state::store::snapshot::Snapshot;
use pooldeck_status::{addons, addons::AddonState};
use schemars::JsonSchema;
use serde::Serialize;

/// Output of `addon list`.
#[derive(Serialize, JsonSchema)]
pub struct AddonListJson {
    /// The add-ons that can be enabled.
    pub available: Vec<AddonJson>,
    /// By pool name.
    pub enabled: BTreeMap<String, Vec<EnabledAddonJson>>,
}

/// An add-on that can be enabled, and the output of `addon show`.
#[derive(Serialize, JsonSchema)]
pub struct AddonJson {
    name: String,
    version: String,
    description: String,
    /// `verified` (it runs in pooldeck's tests), `unverified` or `custom`.
    support: &'static str,
    /// Whether new pools get it.
    default: bool,
    provides: BTreeSet<Capability>,
    settings: BTreeMap<String, SettingSpec>,
}

impl AddonJson {
    pub fn new(catalog: &AddonCatalog, definition: &AddonDefinition) -> Self {
        Self {
            name: definition.name.to_string(),
            version: definition.version.clone(),
            description: definition.description.clone(),
            support: catalog.support(definition),
            default: catalog.defaults.contains(&definition.name),
            provides: definition.provides.clone(),
            settings: definition.settings.clone(),
        }
    }
}

/// An add-on of a pool.
#[derive(Serialize, JsonSchema)]
pub struct EnabledAddonJson {
    name: String,
    version: String,
    state: AddonState,
    /// Workloads that are missing or lack ready pods.
    problems: Vec<String>,
    /// The settings that differ from their defaults.
    settings: BTreeMap<String, String>,
    /// The version that `addon upgrade` would install, if the definition has changed.
    upgrade: Option<String>,
}

impl EnabledAddonJson {
    pub fn of_pool(snapshot: &Snapshot, pool: &Pool, now: Timestamp) -> Vec<Self> {
        addons::rows(snapshot, pool, now)
            .into_iter()
            .map(|row| Self {
                name: row.name.to_string(),
                version: row.installed.version.clone(),
                state: row.state,
                problems: row.problems.to_vec(),
                settings: row.installed.settings.clone(),
                upgrade: row.upgrade(snapshot).map(str::to_owned),
            })
            .collect()
    }
}

/// Output of `addon sources`.
#[derive(Serialize, JsonSchema)]
pub struct SourceListJson {
    pub sources: Vec<Source>,
}
