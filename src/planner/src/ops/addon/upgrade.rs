//! `addon upgrade`: brings installed add-ons to their current definitions.

use pooldeck_model::{
    PoolName,
    addon::{AddonName, Assignment},
};
use serde::{Deserialize, Serialize};

use super::{AddonChange, require_enabled};
use crate::{
    ops::{Draft, Operation},
    plan::{
        PlanContext, PlanError,
        addons::{self, Installations},
        command::CommandLine,
    },
};

/// Upgrades add-ons and keeps their settings.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct UpgradeAddons {
    /// Pool name
    pub pool: PoolName,
    /// Add-on names [default: all of the pool's]
    #[arg(value_name = "ADDON")]
    pub addons: Vec<AddonName>,
    /// Setting to change at the same time (repeatable)
    #[arg(long, value_name = "[ADDON.]KEY=VALUE")]
    pub set: Vec<Assignment>,
}

impl Operation for UpgradeAddons {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let change = AddonChange::new(context, &self.pool)?;
        let stored = change.stored;
        require_enabled(stored, &self.addons)?;
        let set = addons::qualify(&self.set, &self.addons)?;

        // Apply only the add-ons that are outdated, incomplete or given a new setting.
        let mut names = Vec::new();
        for (name, installed) in &stored.addons {
            if !self.addons.is_empty() && !self.addons.contains(name) {
                continue;
            }
            if context.fleet.addons.find(name)?.digest() != installed.definition
                || !installed.complete
                || set
                    .iter()
                    .any(|setting| setting.addon.as_ref() == Some(name))
            {
                names.push(name.clone());
            }
        }

        let mut pool = stored.clone();
        let installations = Installations::resolve(context, &mut pool, &names, &set)?;
        let mut draft = change.install(self.clone().into(), pool, &installations)?;
        if installations.0.is_empty() {
            draft.summary.title = format!("add-ons of {}: up to date", self.pool);
        } else {
            draft.summary.title = format!("upgrade {} in {}", installations.names(), self.pool);
            let caution =
                "pods whose definition changes are replaced, and dropped objects are deleted";
            draft.summary.cautions.push(caution.to_owned());
        }
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        let command = super::command("addon upgrade", &self.pool, &self.addons);
        addons::add_settings(command, &self.set)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "updating"
    }
}
