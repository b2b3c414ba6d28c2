//! Detects that the inventory in use is not the one of the store's fleet.
//!
//! The default store is shared by a whole host, whereas the inventory depends on the working
//! directory.

use std::{env, path::Path};

use pooldeck_client::OpenStore;
use pooldeck_model::{
    Diagnostic, ErrorKind, FleetLabel,
    inventory::{self, Environment},
};
use pooldeck_state::store::{
    record::{InventoryRecord, key},
    snapshot::decode,
};

use super::{CliContext, CliResult, session};

/// The path of an [`InventoryRecord`], without the servers, which take long to decode.
#[derive(serde::Deserialize)]
struct InventoryOrigin {
    #[serde(default)]
    path: String,
}

/// The captain that would serve a command.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Captain {
    /// One that is running, and keeps its own inventory.
    Running,
    /// A new one, which would load the inventory in use.
    New,
}

/// Fails if [`detect`] finds a mismatch.
pub(super) fn refuse(ctx: &CliContext<'_>, opened: &OpenStore) -> CliResult<()> {
    match detect(ctx, opened)? {
        Some(mismatch) => Err(mismatch.into()),
        None => Ok(()),
    }
}

/// Describes the mismatch between the inventory in use and the one that the captain loads.
pub(super) fn detect(ctx: &CliContext<'_>, opened: &OpenStore) -> CliResult<Option<Diagnostic>> {
    let captain = if pooldeck_client::has_captain(&*opened.store)? {
        Captain::Running
    } else {
        Captain::New
    };
    compare(ctx, opened, captain)
}

/// Returns whether a captain that is started with the inventory in use would serve the same fleet.
pub(super) fn may_start_captain(ctx: &CliContext<'_>, opened: &OpenStore) -> CliResult<bool> {
    Ok(compare(ctx, opened, Captain::New)?.is_none())
}

/// Fails if a captain would replace the fleet's inventory with one that the operator did not name.
pub fn refuse_captain(ctx: &mut CliContext<'_>, opened: &OpenStore) -> CliResult<()> {
    let Some(error) = compare(ctx, opened, Captain::New)? else {
        return Ok(());
    };

    if ctx.global.inventory.is_none() && env::var_os("POOLDECK_INVENTORY").is_none() {
        let hint = "pass `--inventory PATH` with the inventory that this fleet should use, or `--store sqlite:FILE` for a separate fleet";
        return Err(error.with_hint(hint).into());
    }
    ctx.note(format!("{}; the fleet now uses it", error.message))
}

/// Describes the mismatch if the inventory in use seems to belong to another fleet than the store.
fn compare(
    ctx: &CliContext<'_>,
    opened: &OpenStore,
    captain: Captain,
) -> CliResult<Option<Diagnostic>> {
    let Some(used) = session::inventory_path(ctx) else {
        return Ok(None);
    };
    let Some(record) = opened.store.get(key::INVENTORY)? else {
        return Ok(None);
    };

    let origin: InventoryOrigin = decode(key::INVENTORY, &record.value)?;
    let loaded = Path::new(&origin.path);
    let env = Environment::current();
    // A simulated inventory has no path.
    if !loaded.is_absolute() || inventory::is_same(&used, loaded, &env) {
        return Ok(None);
    }

    let record: InventoryRecord = decode(key::INVENTORY, &record.value)?;
    let is_harmless = match captain {
        Captain::Running => {
            // A per-user or system-wide default does not show which fleet the operator means.
            let cwd = env::current_dir().unwrap_or_default();
            inventory::find_selected(ctx.global.inventory.as_deref(), &env, &cwd).is_none()
        }
        // The new captain would replace the fleet's servers, which is harmless if there are none.
        Captain::New => record.servers.is_empty(),
    };
    if is_harmless {
        return Ok(None);
    }

    // Paths cannot be compared if the files were moved, or may have been loaded on another host.
    // A server that both inventories have then shows that the fleet is the same.
    let has_moved = captain == Captain::New && matches!(loaded.try_exists(), Ok(false));
    if (has_moved || record.loaded_on.is_some()) && shares_a_server(ctx, &record) {
        return Ok(None);
    }

    let fleet = FleetLabel::new(&opened.store.fleet(), record.name());
    let used = used.display();
    let loaded = loaded.display();
    let error = Diagnostic::new(
        ErrorKind::FailedPrecondition,
        format!("{used} is not the inventory of fleet {fleet}"),
    );
    Ok(Some(
        error
            .with_cause(format!(
                "the captain of the store {} loads {loaded}",
                opened.store.location()
            ))
            .with_hint(format!(
                "for that fleet, pass `--inventory {loaded}`; for a separate one, pass `--store sqlite:FILE`"
            )),
    ))
}

/// Returns whether the inventory in use has a server of `record`, with the same name, host and
/// port.
fn shares_a_server(ctx: &CliContext<'_>, record: &InventoryRecord) -> bool {
    let Ok(inventory) = session::inventory(ctx) else {
        return false;
    };

    inventory.servers.values().any(|server| {
        record.servers.get(&server.name).is_some_and(|known| {
            known.access.host == server.access.host && known.access.port == server.access.port
        })
    })
}
