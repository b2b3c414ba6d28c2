//! Selects, validates and orders a pool's add-ons, for `pool create` and the `addon` commands.

pub(crate) mod addresses;
mod installation;
pub mod sources;
pub(crate) mod steps;

use pooldeck_model::{
    Cni, Diagnostic, Pool,
    addon::{AddonName, Assignment},
    hint, suggest,
};
use serde::{Deserialize, Serialize};

pub(crate) use self::installation::{Installation, Installations, warn_about_local_data};
use super::{PlanContext, PlanError, command::CommandLine, format};

/// The add-ons that `pool create` is asked for.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct AddonSelection {
    /// Add-ons to install besides the fleet's defaults; see `pooldeck addon list`
    #[arg(long = "addon", value_name = "NAME", num_args = 1.., value_delimiter = ',')]
    pub addons: Vec<AddonName>,
    /// Add-on setting (repeatable), such as metallb.addresses=10.0.0.200-10.0.0.220
    #[arg(long, value_name = "ADDON.KEY=VALUE")]
    pub set: Vec<Assignment>,
    /// Do not install the fleet's default add-ons
    #[arg(long)]
    pub no_default_addons: bool,
}

impl AddonSelection {
    pub(crate) fn add_options(&self, command: CommandLine) -> CommandLine {
        let command = command.option("addon", &self.addons);
        add_settings(command, &self.set).flag("no-default-addons", self.no_default_addons)
    }

    /// Resolves the add-ons of a new pool, including its CNI, and adds them to its record.
    pub(crate) fn resolve(
        &self,
        context: &PlanContext<'_>,
        pool: &mut Pool,
    ) -> Result<Installations, PlanError> {
        if pool.cni == Cni::None && !self.addons.is_empty() {
            return Err(PlanError::invalid(
                "add-ons cannot start in a pool without a CNI",
                hint!(
                    "install your CNI first, then run {}",
                    suggest!("addon enable")
                ),
            ));
        }

        let catalog = &context.fleet.addons;
        let mut names: Vec<AddonName> = pool.cni.addon().into_iter().collect();
        if !self.no_default_addons && pool.cni != Cni::None {
            names.extend(self.wanted_defaults(context, pool));
        }
        let defaults = names.iter().filter(|name| catalog.defaults.contains(name));
        let defaults = format::list(defaults, usize::MAX);
        names.extend(self.addons.iter().cloned());

        // The request's settings come last, so that they override the fleet's.
        let mut set = catalog.default_settings.clone();
        set.retain(|assignment| {
            assignment
                .addon
                .as_ref()
                .is_some_and(|addon| names.contains(addon))
        });
        set.extend(qualify(&self.set, &self.addons)?);

        // The error may be about a default add-on, which the operator did not name.
        Installations::resolve(context, pool, &names, &set).map_err(|error| {
            let mut error = Diagnostic::from(error);
            if !defaults.is_empty()
                && let Some(hint) = &mut error.hint
            {
                *hint = hint!("{}; `--no-default-addons` omits {defaults}", &*hint);
            }
            error.into()
        })
    }

    /// Returns the fleet's default add-ons, without those that share a capability with another add-on
    /// that the operator chose, or with the CNI.
    fn wanted_defaults(&self, context: &PlanContext<'_>, pool: &Pool) -> Vec<AddonName> {
        let catalog = &context.fleet.addons;
        let cni = pool.cni.addon();
        let chosen: Vec<_> = cni
            .iter()
            .chain(&self.addons)
            .filter_map(|name| catalog.get(name))
            .collect();

        let mut wanted = Vec::new();
        for name in &catalog.defaults {
            let is_superseded = catalog.get(name).is_some_and(|default| {
                chosen.iter().any(|other| {
                    other.name != default.name && !other.provides.is_disjoint(&default.provides)
                })
            });
            if !is_superseded {
                wanted.push(name.clone());
            }
        }
        wanted
    }
}

/// Gives each setting the name of its add-on, which may be omitted if `names` has only one.
pub fn qualify(set: &[Assignment], names: &[AddonName]) -> Result<Vec<Assignment>, PlanError> {
    let qualified = set.iter().map(|setting| match (&setting.addon, names) {
        (Some(_), _) => Ok(setting.clone()),
        (None, [only]) => Ok(Assignment {
            addon: Some(only.clone()),
            ..setting.clone()
        }),
        (None, _) => Err(PlanError::invalid(
            format!("the setting `{}` names no add-on", setting.key),
            format!("write it as ADDON.{setting}"),
        )),
    });
    qualified.collect()
}

/// Appends `--set` for each setting.
pub(crate) fn add_settings(command: CommandLine, set: &[Assignment]) -> CommandLine {
    command.option("set", set)
}
