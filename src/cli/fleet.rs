//! `pooldeck fleet show`: shows the fleet-wide settings.

use super::{CliContext, CliResult, session};
use crate::status::ServerCondition;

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
