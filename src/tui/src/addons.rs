//! The dashboard's actions on one add-on of a pool.

use pooldeck_model::{
    PoolName,
    addon::{AddonDefinition, AddonName, Assignment, InstalledAddon, SettingSpec, SettingType},
};
use pooldeck_planner::ops::{DisableAddons, EnableAddons, UpgradeAddons};

use crate::{
    actions::Action,
    context::Context,
    screens::{
        addons::enabled,
        dialog::{Dialog, Outcome},
        review::Review,
        servers,
    },
    widgets::{choice::Choice, field::Field},
};

/// Returns the action that enables the add-on or, if the pool has it, those that change or disable it.
pub fn actions(ctx: &Context, pool: &PoolName, name: &AddonName) -> Vec<Action> {
    let snapshot = &ctx.status.snapshot;
    let rows = enabled(ctx, pool);
    let definition = snapshot.fleet.addons.get(name);
    let pool = pool.clone();
    let addons = vec![name.clone()];
    let enable = EnableAddons {
        pool: pool.clone(),
        addons: addons.clone(),
        set: Vec::new(),
        reinstall: false,
    };

    let Some(row) = rows.iter().find(|row| row.name == name) else {
        let Some(definition) = definition else {
            return Vec::new();
        };
        let label = format!("Enable {name} in {pool}");
        return vec![configure(ctx, label, definition, None, enable)];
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
                ctx,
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
    ctx: &Context,
    label: String,
    definition: &AddonDefinition,
    installed: Option<&InstalledAddon>,
    request: EnableAddons,
) -> Action {
    if definition.settings.is_empty() {
        return Action::new(label, Review::new(request));
    }

    let pool = ctx.status.snapshot.fleet.pools.get(&request.pool);
    let subnet = servers::subnet(
        &ctx.status,
        pool.into_iter().flat_map(|pool| pool.members.keys()),
    );
    let fields: Vec<_> = definition
        .settings
        .iter()
        .map(|(key, spec)| {
            let current = installed.and_then(|addon| addon.settings.get(key));
            setting_field(key, spec, current.map(String::as_str), subnet.as_deref())
        })
        .collect();

    // The request sets only what the operator has edited.
    let before: Vec<_> = fields
        .iter()
        .map(|field| (field.label.clone(), field.value()))
        .collect();
    let dialog = Dialog::new(label, &definition.description, move |_, values| {
        let changed = before
            .iter()
            .zip(values)
            .filter(|((_, old), new)| old != **new);
        let set = changed.map(|((key, _), value)| format!("{key}={value}").parse::<Assignment>());
        let request = EnableAddons {
            set: set.collect::<Result<_, _>>()?,
            ..request.clone()
        };
        Ok(Outcome::Review(Box::new(request.into())))
    });

    Action::dialog(fields.into_iter().fold(dialog, Dialog::field))
}

/// Returns the field of one setting, labelled with its key. `subnet` is added to the help of an
/// address.
pub fn setting_field(
    key: &str,
    spec: &SettingSpec,
    value: Option<&str>,
    subnet: Option<&str>,
) -> Field {
    let default = spec.default.as_deref();
    let options = match spec.kind {
        SettingType::Boolean if spec.choices.is_empty() => {
            vec!["true".to_owned(), "false".to_owned()]
        }
        _ => spec.choices.clone(),
    };

    let field = if options.is_empty() {
        Field::text(key, default.unwrap_or("required")).with_value(value.unwrap_or_default())
    } else {
        // Without a default, the first choice is an empty one, which is shown as "not set".
        let not_set = default.is_none_or(str::is_empty).then(String::new);
        let choice = Choice::one(not_set.into_iter().chain(options));
        Field::choice(key, "not set", choice).with_value(value.or(default).unwrap_or_default())
    };

    let subnet = match spec.kind {
        SettingType::Address | SettingType::AddressRanges => subnet.unwrap_or_default(),
        _ => "",
    };
    let help = format!(
        "{}. {subnet}",
        pooldeck_status::format::sentence(&spec.description)
    );

    let spec = spec.clone();
    field
        .with_help(help)
        .required(default.is_none())
        .checked(move |text| spec.parse(text))
}
