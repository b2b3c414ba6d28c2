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
use super::{
    PlanContext, PlanError,
    command::{CommandLine, quoted},
    format,
};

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
            // A default yields to a chosen add-on or CNI that does the same.
            let chosen = names.iter().chain(&self.addons);
            let chosen: Vec<_> = chosen.filter_map(|it| catalog.get(it)).collect();
            let is_wanted = |name: &&AddonName| {
                catalog.get(name).is_none_or(|default| {
                    let mut others = chosen.iter().filter(|it| it.name != default.name);
                    others.all(|it| it.provides.is_disjoint(&default.provides))
                })
            };
            names.extend(catalog.defaults.iter().filter(is_wanted).cloned());
        }
        let defaults = names.iter().filter(|it| catalog.defaults.contains(it));
        let defaults = format::list(defaults, usize::MAX);
        names.extend(self.addons.iter().cloned());
        let mut set = catalog.default_settings.clone();
        set.retain(|it| it.addon.as_ref().is_some_and(|it| names.contains(it)));
        set.extend(qualify(&self.set, &self.addons)?);
        Installations::resolve(context, pool, &names, &set).map_err(|error| {
            let mut error = Diagnostic::from(error);
            if let Some(hint) = error.hint.as_mut().filter(|_| !defaults.is_empty()) {
                *hint = hint!("{}; `--no-default-addons` omits {defaults}", &*hint);
            }
            error.into()
        })
    }
}

/// Gives each setting the name of its add-on, which may be omitted if `names` has only one.
pub fn qualify(set: &[Assignment], names: &[AddonName]) -> Result<Vec<Assignment>, PlanError> {
    let qualified = set.iter().map(|it| match (&it.addon, names) {
        (Some(_), _) => Ok(it.clone()),
        (None, [only]) => Ok(Assignment {
            addon: Some(only.clone()),
            ..it.clone()
        }),
        (None, _) => Err(PlanError::invalid(
            format!("the setting `{}` names no add-on", it.key),
            format!("write it as ADDON.{it}"),
        )),
    });
    qualified.collect()
}

/// Appends `--set` for each setting.
pub(crate) fn add_settings(command: CommandLine, set: &[Assignment]) -> CommandLine {
    let is_plain = |it: char| it.is_ascii_alphanumeric() || "=.,:/_-".contains(it);
    let words = set.iter().map(ToString::to_string);
    command.option(
        "set",
        words.map(|it| {
            if it.chars().all(is_plain) {
                it
            } else {
                quoted(&it)
            }
        }),
    )
}
