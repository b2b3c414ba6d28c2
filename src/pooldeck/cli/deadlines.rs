//! `pooldeck deadlines`: lists everything that expires.

use pooldeck_status::{Health, deadlines};

use super::{
    CliContext, CliResult, session,
    table::{
        Align::{Left, Right},
        table,
    },
};
use crate::json::DeadlineListJson;

pub fn list(ctx: &mut CliContext<'_>) -> CliResult {
    let status = session::status(ctx)?;
    let now = ctx.now();
    let all = deadlines::all(&status.snapshot, now);
    if ctx.flags.json {
        return ctx.print_json(&DeadlineListJson::new(all, now));
    }

    let heading = [
        ("DATE", Left),
        ("LEFT", Right),
        ("NOTICE", Right),
        ("POOL", Left),
        ("WHAT EXPIRES", Left),
    ];
    let rows: Vec<_> = all.iter().map(|deadline| deadline.cells(now)).collect();
    let exit = ctx.print_all(table(heading, &rows))?;

    for deadline in &all {
        if matches!(deadline.health(now), Health::Degraded | Health::Down) {
            ctx.warn(format!("{}; {}", deadline.message, deadline.hint))?;
        }
    }
    Ok(exit)
}
