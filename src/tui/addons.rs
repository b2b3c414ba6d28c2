//! The dashboard's actions on one add-on of a pool.

use super::{
    actions::Action,
    context::Context,
    screens::{
        addons::enabled,
        dialog::{Dialog, Outcome},
        review::Review,
    },
};
use crate::{
    model::{
        PoolName,
        addon::{AddonDefinition, AddonName, Assignment, InstalledAddon},
    },
    ops::{DisableAddons, EnableAddons, UpgradeAddons},
};

pub fn actions(ctx: &Context, pool: &PoolName, name: &AddonName) -> Vec<Action> {
    let snapshot = &ctx.status.snapshot;
    let (rows, definition) = (enabled(ctx, pool), snapshot.fleet.addons.get(name));
    let (pool, addons) = (pool.clone(), vec![name.clone()]);
    let enable = EnableAddons {
        pool: pool.clone(),
        addons: addons.clone(),
        set: Vec::new(),
        reinstall: false,
    };
    let Some(row) = rows.iter().find(|it| it.name == name) else {
        let label = format!("Enable {name} in {pool}");
        return Vec::from_iter(definition.map(|it| configure(label, it, None, enable)));
    };
    let mut actions = Vec::new();
    if let Some(version) = row.upgrade(snapshot) {
        let upgrade = UpgradeAddons {
            pool: pool.clone(),
            addons: addons.clone(),
            set: Vec::new(),
        };
        actions.push(Action::new(
            format!("Upgrade {name} to {version}"),
            Review::new(upgrade),
        ));
    } else if let Some(definition) = definition {
        if !definition.settings.is_empty() {
            let label = format!("Change settings of {name}");
            actions.push(configure(
                label,
                definition,
                Some(row.installed),
                enable.clone(),
            ));
        }
        let reinstall = EnableAddons {
            reinstall: true,
            ..enable
        };
        actions.push(Action::new(
            format!("Reinstall {name}"),
            Review::new(reinstall),
        ));
    }
    let label = format!("Disable {name} in {pool}");
    actions.push(Action::new(
        label,
        Review::new(DisableAddons { pool, addons }),
    ));
    actions
}

/// Asks for the add-on's settings, if it has any, before the review.
fn configure(
    label: String,
    definition: &AddonDefinition,
    installed: Option<&InstalledAddon>,
    request: EnableAddons,
) -> Action {
    if definition.settings.is_empty() {
        return Action::new(label, Review::new(request));
    }
    let current = installed.map(|it| it.settings.clone()).unwrap_or_default();
    let (settings, before) = (definition.settings.clone(), current.clone());
    let help = settings
        .iter()
        .map(|(key, it)| format!("{key}: {}", it.description));
    let help = help.collect::<Vec<_>>().join("\n");
    let mut dialog = Dialog::new(label, &help, move |_, values| {
        let mut set = Vec::new();
        for ((key, spec), value) in settings.iter().zip(values) {
            if !value.is_empty() {
                spec.parse(value).map_err(|error| error.context(key))?;
            }
            if before.get(key).map_or("", String::as_str) != *value {
                set.push(format!("{key}={value}").parse::<Assignment>()?);
            }
        }
        let request = EnableAddons {
            set,
            ..request.clone()
        };
        Ok(Outcome::Review(Box::new(request.into())))
    });
    for (key, spec) in &definition.settings {
        let placeholder = spec.default.as_deref().unwrap_or("required");
        let value = current.get(key).cloned().unwrap_or_default();
        dialog = dialog.field(key, placeholder).value(value);
    }
    Action::dialog(dialog)
}
