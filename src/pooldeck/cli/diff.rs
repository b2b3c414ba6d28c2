//! `pooldeck diff` and `pooldeck pool export`: compare pools with a file, and write that file.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use clap::Args;
use pooldeck_client::{
    OpenStore,
    declarative::{self, Difference, PoolDiff, PoolFile},
};
use pooldeck_model::{Diagnostic, ErrorKind, PoolName, shell};
use pooldeck_status::{FleetStatus, Health};

use super::{
    CliContext, CliError, CliExit, CliResult, pool, session,
    style::{StyledLine, Tone},
};
use crate::json::DiffJson;

#[derive(Debug, Args)]
pub struct FileArgs {
    /// Pools file, or `-` for standard input
    #[arg(short, long, value_name = "FILE")]
    pub file: PathBuf,
    /// Use only this pool of the file (repeatable)
    #[arg(long, value_name = "NAME")]
    pool: Vec<PoolName>,
}

impl FileArgs {
    /// Reads and validates the file, and opens the store.
    pub(super) fn load(&self, ctx: &mut CliContext<'_>) -> CliResult<(PoolFile, OpenStore)> {
        let (path, text) = if self.file == Path::new("-") {
            (Path::new("<stdin>"), io::read_to_string(&mut *ctx.stdin))
        } else {
            (self.file.as_path(), fs::read_to_string(&self.file))
        };
        let text = text.map_err(|error| {
            let message = format!("cannot read {}", path.display());
            let error = Diagnostic::new(ErrorKind::Io, message).with_cause(error);
            CliError::Usage(error.with_hint("`pooldeck pool export` prints a pools file"))
        })?;
        let mut file = PoolFile::parse(path, &text).map_err(CliError::Inventory)?;

        if let Some(name) = self
            .pool
            .iter()
            .find(|name| !file.pools.contains_key(*name))
        {
            let message = format!("pool \"{name}\" is not in {}", path.display());
            return Err(CliError::usage(message, "check the name after `--pool`"));
        }
        if !self.pool.is_empty() {
            file.pools.retain(|name, _| self.pool.contains(name));
        }

        let opened = session::open(ctx)?;
        let snapshot = opened.snapshot()?;
        let mut errors = file.check_addons(&snapshot.fleet.addons);
        // A pool that is hidden from the token would look like one to create.
        if let Some(token) = opened.rights(&snapshot) {
            for (name, spec) in &file.pools {
                if let Err(error) = token.require_pool(name) {
                    errors.push(spec.locate("", error));
                }
            }
        }

        if !errors.is_empty() {
            return Err(CliError::Inventory(errors));
        }
        Ok((file, opened))
    }
}

/// Returns the fleet's status once the observations are current.
pub(super) fn current_status(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
) -> CliResult<FleetStatus> {
    let snapshot = session::current_state(ctx, opened)?.snapshot().clone();
    Ok(FleetStatus::new(snapshot, ctx.now()))
}

/// Runs `pooldeck diff`. The exit status is a failure unless every pool is in sync.
pub fn diff(ctx: &mut CliContext<'_>, args: &FileArgs) -> CliResult {
    let (file, opened) = args.load(ctx)?;
    let diffs = declarative::diff(&file, &current_status(ctx, &opened)?);
    if !pooldeck_client::has_captain(&*opened.store)? {
        ctx.warn("no captain is running; this information may be out of date")?;
    }

    if ctx.flags.json {
        ctx.print_json(&DiffJson::new(&diffs))?;
    } else {
        ctx.print_styled(&lines(&diffs))?;
    }
    Ok(exit(&diffs))
}

pub(super) fn exit(diffs: &[PoolDiff]) -> CliExit {
    if diffs.iter().all(PoolDiff::is_in_sync) {
        CliExit::Success
    } else {
        CliExit::Failure
    }
}

/// Renders each pool's state and differences.
pub(super) fn lines(diffs: &[PoolDiff]) -> Vec<StyledLine> {
    if diffs.is_empty() {
        return vec![vec![(Tone::Plain, "the file lists no pools".to_owned())]];
    }

    let mut lines = Vec::new();
    for diff in diffs {
        let (health, state) = if diff.is_in_sync() {
            (Health::Ok, "in sync")
        } else if diff.changes.is_empty() && diff.errors.is_empty() {
            (Health::Degraded, "not verified")
        } else {
            (Health::Degraded, "differs")
        };
        lines.push(vec![
            (Tone::Bold, format!("{}: ", diff.pool)),
            (Tone::Health(health), state.to_owned()),
        ]);

        let differences = diff.changes.iter().flat_map(|change| &change.differences);
        for difference in differences {
            lines.push(vec![(Tone::Plain, describe(difference))]);
        }
        for problem in diff.errors.iter().chain(&diff.problems) {
            let text = format!("  ! {problem}").replace('\n', "\n    ");
            lines.push(vec![(Tone::Health(Health::Degraded), text)]);
        }
        for note in &diff.notes {
            lines.push(vec![(Tone::Dim, format!("    {note}"))]);
        }
    }
    lines
}

/// Formats a field as changed (`~`), removed (`-`) or added (`+`).
pub(super) fn describe(difference: &Difference) -> String {
    let field = &difference.field;
    match (&difference.current, difference.desired.as_deref()) {
        (Some(current), Some(desired)) => format!("  ~ {field}: {current} → {desired}"),
        (Some(current), None) => format!("  - {field}: {current}"),
        (None, desired) => format!("  + {field}: {}", desired.unwrap_or_default()),
    }
}

/// Prints the named pools, or all of them, as a pools file.
pub fn export(ctx: &mut CliContext<'_>, names: &[PoolName]) -> CliResult {
    let status = session::status(ctx)?;
    let fleet = &status.snapshot.fleet;
    for name in names {
        pool::find(fleet, name)?;
    }

    let mut file = PoolFile::export(fleet, &status.snapshot.observed);
    if !names.is_empty() {
        file.pools.retain(|name, _| names.contains(name));
    }

    // Warn about each pool that `pooldeck diff` would not find in sync with its own export.
    for diff in declarative::diff(&file, &status) {
        if !diff.is_in_sync() {
            let name = &diff.pool;
            ctx.warn(format!(
                "pool \"{name}\" is unreachable or has an unfinished change; see {}",
                shell!("pooldeck pool show {}", name)
            ))?;
        }
    }

    if ctx.flags.json {
        return ctx.print_json(&file.to_value()?);
    }
    ctx.print_all([file.to_yaml()?])
}
