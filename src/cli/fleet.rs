//! `pooldeck fleet`: shows and changes fleet-wide settings.

use super::{CliContext, CliResult, args::SettingsCommand, session};
use crate::{model::FleetSettingsUpdate, status::ServerCondition, store::command::CommandKind};

pub fn dispatch(ctx: &mut CliContext<'_>, command: &SettingsCommand) -> CliResult {
    match *command {
        SettingsCommand::Show => show(ctx),
        SettingsCommand::Set {
            warm_spares,
            reserve_spares,
            max_repairs_per_hour,
            ready_timeout,
        } => {
            let update = FleetSettingsUpdate {
                warm_spares,
                reserve_spares,
                max_repairs_per_hour,
                ready_timeout,
            };
            let opened = session::open_writable(ctx)?;
            session::ensure_captain(ctx, &opened)?;
            session::submit_and_print(ctx, &opened, CommandKind::SetFleet(update))
        }
    }
}

fn show(ctx: &mut CliContext<'_>) -> CliResult {
    let status = session::status(ctx)?;
    let settings = status.snapshot.fleet.settings;
    if ctx.flags.json {
        return ctx.print_json(&settings);
    }
    let spares = || status.servers.iter().filter(|row| row.is_spare());
    let warm = spares()
        .filter(|row| row.condition == ServerCondition::Warm)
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
    ])
}
