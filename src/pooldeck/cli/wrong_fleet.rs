//! Detects that the inventory in use is not the one of the store's fleet.
//!
//! The default store is shared by a whole host, whereas the inventory depends on the working
//! directory.

use std::{env, path::Path};

use pooldeck_client::OpenStore;
use pooldeck_model::{
    Diagnostic, ErrorKind, FleetLabel, Server,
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

/// Fails if [`detect`] finds a mismatch.
pub(super) fn refuse(ctx: &CliContext<'_>, opened: &OpenStore) -> CliResult<()> {
    detect(ctx, opened)?.map_or(Ok(()), |error| Err(error.into()))
}

/// Describes the mismatch between the inventory in use and the one that the captain loads.
pub(super) fn detect(ctx: &CliContext<'_>, opened: &OpenStore) -> CliResult<Option<Diagnostic>> {
    compare(ctx, opened, pooldeck_client::has_captain(&*opened.store)?)
}

/// Returns whether a captain that is started with the inventory in use would serve the same fleet.
pub(super) fn may_start_captain(ctx: &CliContext<'_>, opened: &OpenStore) -> CliResult<bool> {
    Ok(compare(ctx, opened, false)?.is_none())
}

/// Fails if a captain would replace the fleet's inventory with one that the operator did not name.
pub fn refuse_captain(ctx: &mut CliContext<'_>, opened: &OpenStore) -> CliResult<()> {
    let Some(error) = compare(ctx, opened, false)? else {
        return Ok(());
    };
    if ctx.global.inventory.is_none() && env::var_os("POOLDECK_INVENTORY").is_none() {
        let hint = "pass `--inventory PATH` with the inventory that this fleet should use, or `--store sqlite:FILE` for a separate fleet";
        return Err(error.with_hint(hint).into());
    }
    ctx.note(format!("{}; the fleet now uses it", error.message))
}

fn compare(
    ctx: &CliContext<'_>,
    opened: &OpenStore,
    has_captain: bool,
) -> CliResult<Option<Diagnostic>> {
    let Some(used) = session::inventory_path(ctx) else {
        return Ok(None);
    };
    let Some(record) = opened.store.get(key::INVENTORY)? else {
        return Ok(None);
    };
    let origin: InventoryOrigin = decode(key::INVENTORY, &record.value)?;
    let (loaded, env) = (Path::new(&origin.path), Environment::current());
    // A simulated inventory has no path.
    if !loaded.is_absolute() || inventory::is_same(&used, loaded, &env) {
        return Ok(None);
    }
    let record: InventoryRecord = decode(key::INVENTORY, &record.value)?;
    let is_harmless = if has_captain {
        // A per-user or system-wide default does not show which fleet the operator means.
        let cwd = env::current_dir().unwrap_or_default();
        inventory::find_selected(ctx.global.inventory.as_deref(), &env, &cwd).is_none()
    } else {
        record.servers.is_empty()
    };
    // Paths cannot be compared if the files were moved, or may have been loaded on another host.
    let has_moved = !has_captain && matches!(loaded.try_exists(), Ok(false));
    if is_harmless || (has_moved || record.loaded_on.is_some()) && shares_a_server(ctx, &record) {
        return Ok(None);
    }
    let fleet = FleetLabel::new(&opened.store.fleet(), record.name());
    let (used, loaded) = (used.display(), loaded.display());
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

fn shares_a_server(ctx: &CliContext<'_>, record: &InventoryRecord) -> bool {
    let is_known = |server: &Server| {
        let known = record.servers.get(&server.name);
        known.is_some_and(|it| {
            (&it.access.host, it.access.port) == (&server.access.host, server.access.port)
        })
    };
    session::inventory(ctx).is_ok_and(|it| it.servers.values().any(is_known))
}
