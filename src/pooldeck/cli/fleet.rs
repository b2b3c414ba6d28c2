//! `pooldeck fleet`: shows the fleet-wide settings and capacity, and shuts the fleet down or starts it.

use pooldeck_client::OpenStore;
use pooldeck_state::store::command::{CommandKind, CommandResult};
use pooldeck_status::{ServerCondition, capacity::CapacityWeek, time_zone};

use super::{
    CliContext, CliExit, CliResult, command, follow, session,
    table::{
        Align::{Left, Right},
        or_dash, table,
    },
};
use crate::json::{CapacityWeekJson, FleetRunsJson};

pub fn show(ctx: &mut CliContext<'_>) -> CliResult {
    let status = session::status(ctx)?;
    let settings = status.snapshot.fleet.settings;
    if ctx.flags.json {
        return ctx.print_json(&settings);
    }

    let spares = || status.servers.iter().filter(|row| row.is_spare());
    let warm = spares()
        .filter(|row| row.condition == ServerCondition::Warm)
        .count();
    let standby = spares()
        .filter(|row| row.condition == ServerCondition::Standby)
        .count();

    ctx.print_all([
        format!(
            "warm-spares           {} ({warm} warm now)",
            settings.warm_spares
        ),
        format!(
            "reserve-spares        {} ({} spare now)",
            settings.reserve_spares,
            spares().count()
        ),
        format!("max-repairs-per-hour  {}", settings.max_repairs_per_hour),
        format!("ready-timeout         {}", settings.ready_timeout),
        format!(
            "standby-after         {} ({standby} in standby now)",
            settings
                .standby_after
                .map_or_else(|| "off".to_owned(), |after| format!("{:#}", after.0))
        ),
    ])
}

/// Lists the coming week, with the pool's cores at the start of each entry and the least that are free during it.
pub fn capacity(ctx: &mut CliContext<'_>) -> CliResult {
    let status = session::status(ctx)?;
    let week = CapacityWeek::new(&status.snapshot, ctx.now());
    if ctx.flags.json {
        return ctx.print_json(&CapacityWeekJson::from(week));
    }

    let zone = time_zone::local();
    let rows = week.entries.iter().map(|entry| {
        let (own, free) = week
            .sizes(entry)
            .map(|(own, free)| (own.cores, free.cores))
            .unzip();
        [
            entry.describe_time(&zone),
            entry.pool.to_string(),
            or_dash(own),
            or_dash(free),
            entry.text.clone(),
        ]
    });

    let zone_name = time_zone::name(&zone).unwrap_or_else(|| "local".to_owned());
    let time_heading = format!("TIME ({zone_name})");
    let heading = [
        (time_heading.as_str(), Left),
        ("POOL", Left),
        ("CORES", Right),
        ("FREE", Right),
        ("WHAT", Left),
    ];
    let exit = ctx.print_all(table(heading, &rows.collect::<Vec<_>>()))?;

    if week.entries.is_empty() {
        ctx.hint(
            "nothing is planned for the next seven days; see `pooldeck pool schedule --help`",
        )?;
    }
    Ok(exit)
}

/// Runs `fleet shutdown` or `fleet start`, and follows each of its runs in turn.
pub fn switch_power(ctx: &mut CliContext<'_>, opened: &OpenStore, kind: &CommandKind) -> CliResult {
    let preview = command::authorized_preview(ctx, opened, kind)?;
    let mut document = FleetRunsJson {
        details: preview.details.clone(),
        warnings: preview.warnings.clone(),
        runs: Vec::new(),
        failures: Vec::new(),
    };

    // If there is nothing to confirm, the preview is the result.
    if ctx.flags.plan_only || preview.confirm.is_none() {
        if ctx.flags.json {
            return ctx.print_json(&document);
        }
        ctx.warn_all(&preview.warnings)?;
        return ctx.print_all(preview.details);
    }

    ctx.note_all(&preview.details)?;
    ctx.warn_all(&preview.warnings)?;
    let confirmed = command::confirm(ctx, kind, &preview)?;
    let (started, failures) = match session::submit_for_result(ctx, opened, confirmed)? {
        CommandResult::Runs { started, failures } => (started, failures),
        CommandResult::Done(message) => return ctx.done(message),
        _ => return Err(session::unexpected_result()),
    };

    for id in &started {
        let (run, _) = pooldeck_client::read_run(&*opened.store, *id)?;
        ctx.note(format!("run {id} started: {}", run.plan().summary.title))?;
    }

    // A run that does not succeed decides the exit status. Otherwise any failure to start one does.
    let mut exit = CliExit::failure_if(!failures.is_empty());
    if ctx.waits() {
        exit = follow::follow_all(ctx, opened, &started)?.unwrap_or(exit);
    } else {
        ctx.hint("follow them with `pooldeck run list`")?;
    }
    for error in &failures {
        ctx.warn(error.summary())?;
    }

    if ctx.flags.json {
        for id in started {
            let (run, _) = pooldeck_client::read_run(&*opened.store, id)?;
            document.runs.push((&run).into());
        }
        document.failures = failures;
        ctx.print_json(&document)?;
    }
    Ok(exit)
}
