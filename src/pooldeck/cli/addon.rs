//! `pooldeck addon`: lists and defines add-ons.

use std::{
    fs, io,
    path::{Path, PathBuf},
    sync::Arc,
};

use clap::Subcommand;
use pooldeck_model::{
    Diagnostic, ErrorKind, Pool, PoolName,
    addon::{AddonCatalog, AddonDefinition, AddonName},
    pool::release::DEFAULT_VERSION,
};
use pooldeck_planner::plan::addons::sources;
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::addons;

use super::{
    CliContext, CliError, CliResult,
    args::example,
    command, flags, pool, session,
    table::{field, left_aligned, or_dash, table},
};
use crate::json::{AddonJson, AddonListJson, EnabledAddonJson, SourceListJson};

#[derive(Debug, Subcommand)]
pub enum AddonCommand {
    /// List the available add-ons, and the health of the enabled ones
    #[command(arg = flags::output(), after_help = example("addon list web"))]
    List {
        /// Show only this pool's add-ons
        pool: Option<PoolName>,
    },
    /// Show an add-on's settings
    #[command(arg = flags::output(), after_help = example("addon show metallb"))]
    Show {
        /// Add-on name
        #[arg(value_name = "ADDON")]
        name: AddonName,
        /// Print its definition as YAML, to base your own on it
        #[arg(long, conflicts_with = "output")]
        definition: bool,
    },
    /// Define your own add-on, or replace its definition
    #[command(arg = flags::output(), after_help = example("addon add cert-manager.yaml"))]
    Add {
        /// YAML definition; see docs/reference/addons.md
        file: PathBuf,
    },
    /// List the repositories, images and files that an air-gapped site must mirror
    #[command(arg = flags::output(), after_help = example("addon sources metallb traefik"))]
    Sources {
        /// Add-on names [default: all]
        #[arg(value_name = "ADDON")]
        addons: Vec<AddonName>,
        /// Kubernetes version of the pools, such as 1.36
        #[arg(long, default_value = DEFAULT_VERSION)]
        version: String,
    },
}

pub fn dispatch(ctx: &mut CliContext<'_>, command: &AddonCommand) -> CliResult {
    match command {
        AddonCommand::List { pool } => list(ctx, pool.as_ref()),
        AddonCommand::Show { name, definition } => show(ctx, name, *definition),
        AddonCommand::Add { file } => add(ctx, file),
        AddonCommand::Sources { addons, version } => list_sources(ctx, addons, version),
    }
}

/// Returns the fleet's add-ons, or only the built-in ones if there is no fleet yet.
fn catalog(ctx: &mut CliContext<'_>) -> CliResult<Arc<AddonCatalog>> {
    if !session::has_fleet(ctx) {
        return Ok(Arc::default());
    }
    Ok(session::open(ctx)?.snapshot()?.fleet.addons)
}

/// Lists the available add-ons, and those enabled in the pool `only` or in every pool.
fn list(ctx: &mut CliContext<'_>, only: Option<&PoolName>) -> CliResult {
    // The built-in add-ons can be listed before there is a fleet.
    let status = if only.is_some() || session::has_fleet(ctx) {
        Some(session::status(ctx)?)
    } else {
        None
    };
    let snapshot = status.as_ref().map(|status| &status.snapshot);
    let now = ctx.now();
    let catalog = snapshot
        .map(|snapshot| Arc::clone(&snapshot.fleet.addons))
        .unwrap_or_default();

    let mut pools: Vec<(_, &Pool)> = Vec::new();
    if let Some(snapshot) = snapshot {
        match only {
            Some(name) => pools.push((snapshot, pool::find(&snapshot.fleet, name)?)),
            None => pools.extend(snapshot.fleet.pools.values().map(|pool| (snapshot, pool))),
        }
    }

    if ctx.flags.json {
        let enabled = pools.iter().map(|(snapshot, pool)| {
            let addons = EnabledAddonJson::of_pool(snapshot, pool, now);
            (pool.name.to_string(), addons)
        });
        return ctx.print_json(&AddonListJson {
            available: catalog
                .all()
                .map(|addon| AddonJson::new(&catalog, addon))
                .collect(),
            enabled: enabled.collect(),
        });
    }

    let enabled = pools.iter().flat_map(|(snapshot, pool)| {
        addons::rows(snapshot, pool, now).into_iter().map(|row| {
            [
                pool.name.to_string(),
                row.name.to_string(),
                row.installed.version.clone(),
                or_dash(row.upgrade(snapshot)),
                row.describe(),
            ]
        })
    });
    let enabled: Vec<_> = enabled.collect();

    let mut lines = Vec::new();

    // Someone who names a pool asks about its add-ons, and needs the catalog only if it has none.
    if only.is_none() || enabled.is_empty() {
        lines.extend(catalog_table(&catalog));
        lines.push(String::new());
    }

    if enabled.is_empty() {
        lines.push("No add-on is enabled.".to_owned());
    } else {
        let heading = ["POOL", "ADDON", "VERSION", "UPGRADE", "STATE"];
        lines.extend(table(left_aligned(heading), &enabled));
    }
    ctx.print_all(lines)
}

fn catalog_table(catalog: &AddonCatalog) -> Vec<String> {
    let available = catalog.all().map(|addon| {
        let is_default = catalog.defaults.contains(&addon.name);
        [
            addon.name.to_string(),
            addon.version.clone(),
            catalog.support(addon).to_owned(),
            if is_default { "yes" } else { "no" }.to_owned(),
            addon.description.clone(),
        ]
    });

    let heading = ["ADDON", "VERSION", "SUPPORT", "DEFAULT", "DESCRIPTION"];
    table(left_aligned(heading), &available.collect::<Vec<_>>())
}

fn show(ctx: &mut CliContext<'_>, name: &AddonName, as_yaml: bool) -> CliResult {
    let catalog = catalog(ctx)?;
    let definition = catalog.find(name)?;

    if as_yaml {
        let yaml = serde_yaml::to_string(definition).map_err(io::Error::other)?;
        return ctx.print_all(yaml.lines());
    }
    if ctx.flags.json {
        return ctx.print_json(&AddonJson::new(&catalog, definition));
    }

    let provides: Vec<_> = definition
        .provides
        .iter()
        .map(ToString::to_string)
        .collect();
    let mut lines = vec![
        format!("{name}  {}", definition.description),
        field("Version", &definition.version),
        field("Support", catalog.support(definition)),
        field("Provides", provides.join(", ")),
    ];
    for setting in &catalog.default_settings {
        if setting.addon.as_ref() == Some(name) {
            let assignment = format!("{}={}", setting.key, setting.value);
            lines.push(field("For new pools", assignment));
        }
    }

    if !definition.settings.is_empty() {
        lines.push(String::new());
        lines.extend(settings_table(definition));
    }
    ctx.print_all(lines)
}

fn settings_table(definition: &AddonDefinition) -> Vec<String> {
    let settings = definition.settings.iter().map(|(key, spec)| {
        let choices = match &spec.choices[..] {
            [] => String::new(),
            choices => format!(": {}", choices.join(" or ")),
        };
        [
            key.clone(),
            spec.default
                .clone()
                .unwrap_or_else(|| "(required)".to_owned()),
            format!("{}{choices}", spec.description),
        ]
    });

    let heading = left_aligned(["SETTING", "DEFAULT", "DESCRIPTION"]);
    table(heading, &settings.collect::<Vec<_>>())
}

/// Lists what a pool of `version` and the named add-ons download. No names means all add-ons.
fn list_sources(ctx: &mut CliContext<'_>, names: &[AddonName], version: &str) -> CliResult {
    let catalog = catalog(ctx)?;
    let mut sources = sources::of_pool(version).map_err(Diagnostic::from)?;
    if names.is_empty() {
        sources.extend(catalog.all().flat_map(sources::of_addon));
    }
    for name in names {
        sources.extend(sources::of_addon(catalog.find(name)?));
    }

    if ctx.flags.json {
        return ctx.print_json(&SourceListJson { sources });
    }

    let rows = sources.into_iter().map(|entry| {
        [
            entry.used_by,
            entry.kind.to_string(),
            entry.source,
            entry.sha256.unwrap_or_default(),
        ]
    });
    let heading = left_aligned(["USED BY", "KIND", "SOURCE", "SHA256"]);
    ctx.print_all(table(heading, &rows.collect::<Vec<_>>()))
}

fn unreadable(path: &Path, error: io::Error) -> Diagnostic {
    Diagnostic::new(
        ErrorKind::InvalidInput,
        format!("cannot read {}", path.display()),
    )
    .with_cause(error)
}

/// Parses an add-on definition, and makes the path of a local chart absolute.
fn read_definition(file: &Path) -> Result<AddonDefinition, Diagnostic> {
    let text = fs::read_to_string(file).map_err(|error| unreadable(file, error))?;
    let mut definition =
        AddonDefinition::parse(&text).map_err(|error| error.context(file.display()))?;

    // The captain has another working directory.
    if let Some(helm) = &mut definition.helm
        && helm.chart.is_local()
    {
        let path = file.with_file_name(&helm.chart.name);
        let absolute = fs::canonicalize(&path).map_err(|error| {
            unreadable(&path, error)
                .with_hint("a chart without `repository` is a path, relative to the definition")
        })?;
        helm.chart.name = absolute.display().to_string();
    }
    Ok(definition)
}

fn add(ctx: &mut CliContext<'_>, file: &Path) -> CliResult {
    let definition = read_definition(file).map_err(CliError::Usage)?;
    definition
        .check_templates()
        .map_err(|error| CliError::Usage(error.context(file.display())))?;

    let opened = session::open_writable(ctx)?;
    let accepted = command::submit(
        ctx,
        &opened,
        &CommandKind::DefineAddon(Box::new(definition)),
    )?;
    ctx.done(accepted.to_string())
}
