//! `addon enable`: installs add-ons, or changes their settings.

use pooldeck_model::{
    PoolName,
    addon::{AddonName, Assignment, InstalledAddon},
    hint, shell, suggest,
};
use serde::{Deserialize, Serialize};

use super::AddonChange;
use crate::{
    ops::{Draft, Operation},
    plan::{
        PlanContext, PlanError,
        addons::{self, Installations},
        command::CommandLine,
    },
};

/// Installs add-ons. One that is already installed with the same settings is left alone.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct EnableAddons {
    /// Pool name
    pub pool: PoolName,
    /// Add-on names
    #[arg(value_name = "ADDON", required = true)]
    pub addons: Vec<AddonName>,
    /// Setting (repeatable); an empty value restores the default
    #[arg(long, value_name = "[ADDON.]KEY=VALUE")]
    pub set: Vec<Assignment>,
    /// Apply add-ons again even if their settings are unchanged, to repair them
    #[arg(long)]
    pub reinstall: bool,
}

impl Operation for EnableAddons {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        let change = AddonChange::new(context, &self.pool)?;
        let stored = change.stored;
        let catalog = &context.fleet.addons;
        let set = addons::qualify(&self.set, &self.addons)?;

        // An add-on that was installed from another definition is left to `addon upgrade`.
        let mut outdated = Vec::new();
        for name in &self.addons {
            let current = catalog.find(name)?.digest();
            let old = stored.addons.get(name);
            if old.is_none_or(|old| !old.complete || old.definition == current) {
                continue;
            }

            // Only the current definition is known, so any change would also be an upgrade.
            if self.reinstall
                || set
                    .iter()
                    .any(|setting| setting.addon.as_ref() == Some(name))
            {
                return Err(PlanError::precondition(
                    format!("the definition of {name} has changed since it was installed"),
                    hint!("use {}", suggest!("addon upgrade", "{} {name}", self.pool)),
                ));
            }
            outdated.push(name);
        }

        let mut names = self.addons.clone();
        names.retain(|name| !outdated.contains(&name));
        let mut pool = stored.clone();
        let mut installations = Installations::resolve(context, &mut pool, &names, &set)?;

        // An unchanged add-on gets no steps, and its record stays complete.
        installations.0.retain(|installation| {
            let installed = InstalledAddon {
                complete: true,
                ..installation.rendered.record.clone()
            };
            let is_unchanged =
                !self.reinstall && stored.addons.get(installation.name()) == Some(&installed);
            if is_unchanged {
                pool.addons.insert(installation.name().clone(), installed);
            }
            !is_unchanged
        });

        let mut draft = change.install(self.clone().into(), pool, &installations)?;
        draft.summary.title = if installations.0.is_empty() {
            format!("add-ons of {}: already enabled", self.pool)
        } else {
            format!("enable {} in {}", installations.names(), self.pool)
        };
        draft.summary.cautions.extend(outdated.iter().map(|name| {
            let pool = &self.pool;
            format!(
                "{name} can be upgraded with {}",
                shell!("pooldeck addon upgrade {} {}", pool, name)
            )
        }));
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        let command = super::command("addon enable", &self.pool, &self.addons);
        addons::add_settings(command, &self.set).flag("reinstall", self.reinstall)
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn activity(&self) -> &'static str {
        "updating"
    }
}
