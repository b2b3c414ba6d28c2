//! Locates and opens the store and the inventory.

use std::{
    collections::BTreeMap,
    env,
    path::{Path, PathBuf},
    sync::Arc,
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;

use super::{CliContext, CliError, autostart, autostart::CaptainLauncher, freshness};
use crate::{
    inventory,
    model::ServerName,
    status::{FleetStatus, ServerRow},
    store::{
        Store, StoreError,
        location::{DefaultLocations, StoreLocation},
        record,
        record::{key, seen_key},
        snapshot::Snapshot,
        sqlite::FILE_NAME,
    },
};

pub struct OpenStore {
    pub store: Arc<dyn Store>,
    pub place: StoreLocation,
}

pub fn store(ctx: &mut CliContext<'_>) -> Result<OpenStore, CliError> {
    let opened = quietly(ctx)?;
    if !ctx.common.read_only {
        announce(ctx, opened.store.as_ref())?;
    }
    Ok(opened)
}

fn quietly(ctx: &mut CliContext<'_>) -> Result<OpenStore, CliError> {
    let around = DefaultLocations::detect()?;
    let asked = ctx.common.store.as_deref();
    if ctx.common.read_only {
        let place = StoreLocation::resolve_read_only(asked, &around)?;
        let store = place.open_read_only()?;
        return Ok(OpenStore { store, place });
    }
    let place = StoreLocation::resolve(asked, &around)?;
    let new = place.file().filter(|file| !file.exists());
    if new.is_some() && inventory_place(ctx).is_none() {
        return Err(no_inventory());
    }
    let store = place.open()?;
    if let Some(file) = new {
        ctx.note(format!(
            "no store was there: made an empty one at {}",
            file.display()
        ))?;
    }
    Ok(OpenStore { store, place })
}

pub fn to_look(ctx: &CliContext<'_>) -> Result<OpenStore, CliError> {
    let place = StoreLocation::resolve_read_only(
        ctx.common.store.as_deref(),
        &DefaultLocations::detect()?,
    )?;
    let store = place.open_read_only()?;
    Ok(OpenStore { store, place })
}

fn announce(ctx: &CliContext<'_>, store: &dyn Store) -> Result<(), CliError> {
    let key = format!("{}command", seen_key::READERS);
    match store.write_cache(&BTreeMap::from([(
        key,
        Some(record::encode_reader_heartbeat(ctx.now())),
    )])) {
        Ok(()) | Err(StoreError::Full { .. } | StoreError::ReadOnly) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

pub fn read(ctx: &CliContext<'_>, opened: &OpenStore) -> Result<FleetStatus, CliError> {
    let snapshot = Snapshot::read(opened.store.as_ref())?;
    Ok(FleetStatus::new(snapshot, ctx.now()))
}

pub fn read_since(
    ctx: &CliContext<'_>,
    opened: &OpenStore,
    names: &[ServerName],
    since: Timestamp,
) -> Result<FleetStatus, CliError> {
    let until = Instant::now() + Duration::from_secs(2);
    loop {
        let world = read(ctx, opened)?;
        let is_old = |row: &ServerRow| {
            let seen = world.snapshot.observed.servers.get(&row.name);
            let asked = names.is_empty() || names.contains(&row.name);
            asked
                && seen
                    .and_then(|it| it.last_attempt)
                    .is_none_or(|at| at < since)
        };
        if !world.servers.iter().any(is_old) || until < Instant::now() {
            return Ok(world);
        }
        thread::sleep(Duration::from_millis(100));
    }
}

pub fn world(ctx: &mut CliContext<'_>) -> Result<FleetStatus, CliError> {
    let opened = store(ctx)?;
    let can_start = !ctx.common.read_only && inventory_place(ctx).is_some();
    let started = if can_start {
        autostart::captain(ctx, &opened)
    } else {
        Ok(None)
    };
    match started {
        Ok(Some(at)) => freshness::wait(ctx, &opened, Some(at))?,
        Ok(None) => (),
        Err(CliError::Failed(reason)) if has_looked(&opened)? => ctx.note(reason)?,
        Err(failure) => return Err(failure),
    }
    if !autostart::has_captain(opened.store.as_ref())? {
        ctx.note("no captain is there: nothing below is current")?;
    }
    let world = read(ctx, &opened)?;
    let listed = &world.snapshot.inventory;
    match (listed.problems.first(), listed.loaded_at) {
        (Some(_), None) => Err(CliError::Usage(listed.problems.join("\n"))),
        (Some(first), Some(_)) => {
            ctx.note(format!(
                "the inventory cannot be read, the last good one counts: {first}"
            ))?;
            Ok(world)
        }
        (None, _) => Ok(world),
    }
}

fn has_looked(opened: &OpenStore) -> Result<bool, StoreError> {
    Ok(Snapshot::read(opened.store.as_ref())?
        .inventory
        .loaded_at
        .is_some())
}

pub struct DashboardSession {
    pub store: Arc<dyn Store>,
    pub summons: Option<CaptainLauncher>,
}

pub fn ready(ctx: &mut CliContext<'_>) -> Result<Option<DashboardSession>, CliError> {
    let can_start = inventory_place(ctx).is_some();
    if !can_start && !has_store(ctx)? {
        return Ok(None);
    }
    let opened = quietly(ctx)?;
    let wanted = can_start && !ctx.common.read_only;
    let summons = wanted
        .then(|| CaptainLauncher::of(ctx, &opened))
        .transpose()?;
    if let Some(summons) = &summons
        && !autostart::has_captain(opened.store.as_ref())?
    {
        ctx.note(format!(
            "no captain was there: the deck starts one; {}",
            summons.ends()
        ))?;
    }
    let store = opened.store;
    Ok(Some(DashboardSession { store, summons }))
}

fn has_store(ctx: &CliContext<'_>) -> Result<bool, CliError> {
    let place = StoreLocation::resolve_read_only(
        ctx.common.store.as_deref(),
        &DefaultLocations::detect()?,
    )?;
    Ok(match place {
        StoreLocation::Memory => false,
        StoreLocation::Explicit(file) => file.exists(),
        StoreLocation::Shared(folder) | StoreLocation::Private(folder) => {
            folder.join(FILE_NAME).exists()
        }
    })
}

pub fn folder(place: &StoreLocation) -> Option<PathBuf> {
    match place {
        StoreLocation::Memory => None,
        StoreLocation::Explicit(file) => file.parent().map(|folder| Path::new(".").join(folder)),
        StoreLocation::Shared(folder) | StoreLocation::Private(folder) => Some(folder.clone()),
    }
}

pub fn inventory_place(ctx: &CliContext<'_>) -> Option<PathBuf> {
    let cwd = env::current_dir().unwrap_or_default();
    inventory::find(
        ctx.common.inventory.as_deref(),
        |name| env::var_os(name),
        &cwd,
    )
    .map(|place| cwd.join(place))
}

pub fn inventory(ctx: &CliContext<'_>) -> Result<inventory::Inventory, CliError> {
    let place = inventory_place(ctx).ok_or_else(no_inventory)?;
    let shown = env::current_dir()
        .ok()
        .and_then(|cwd| place.strip_prefix(cwd).ok().map(Path::to_owned))
        .filter(|short| !short.as_os_str().is_empty())
        .unwrap_or(place);
    inventory::read(&shown).map_err(CliError::Inventory)
}

pub fn no_inventory() -> CliError {
    CliError::Usage(
        "there is no inventory: a folder of YAML files, as Ansible reads them, that lists the servers\n\
         hint: name it with `--inventory DIR` or `POOLDECK_INVENTORY`, or put it at `./inventory`\n\
         hint: `pooldeck demo` shows everything without one"
            .to_owned(),
    )
}

pub fn real_servers(opened: &OpenStore) -> Result<(), CliError> {
    if opened.store.get(key::DEMO)?.is_none() {
        return Ok(());
    }
    Err(CliError::Failed(
        "this is a demo's store: its servers do not exist\nhint: `tests/lab/try` makes real ones on one machine"
            .to_owned(),
    ))
}
