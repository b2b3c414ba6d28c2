//! The menu of versions that a pool can be upgraded to.

use pooldeck_model::Pool;
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::{format::exact_age, upgrades::AvailableUpgrades};

use crate::{
    actions::Action,
    context::Context,
    screens::{menu::Menu, review::Review},
};

/// Returns the action that opens the menu. Each choice leads to the preview of its upgrade.
pub fn action(ctx: &Context, pool: &Pool) -> Action {
    let upgrades = AvailableUpgrades::new(&ctx.status.snapshot, pool);
    let mut choices = Vec::new();

    for component in upgrades.components {
        let name = component.name;
        let installed = component.installed.join(", ");
        let newest_first = component.available.into_iter().flatten().rev();
        choices.extend(newest_first.map(|upgrade| {
            let label = format!("{name} {installed} → {}", upgrade.label());
            Action::new(label, Review::new(upgrade.request))
        }));
    }

    let checked = match (upgrades.error, upgrades.checked_at) {
        (Some(_), _) => "the last check failed".to_owned(),
        (None, Some(at)) => format!("checked {} ago", exact_age(at, ctx.now)),
        (None, None) => "not checked yet".to_owned(),
    };
    choices.push(Action::command(
        ctx,
        format!("Check the repositories ({checked})"),
        "Open this menu again when the check has finished.",
        CommandKind::CheckPackages(pool.name.clone()),
    ));

    let title = format!("Available upgrades for {}", pool.name);
    Action::new(title.clone(), Menu::new(title.into(), choices))
}
