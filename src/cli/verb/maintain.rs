
use super::{
    super::{CliResult, CliExit, CliError, CliContext, ask, confirm, knowledge, open, summon},
    server::not_found,
};
use crate::{
    deck::world::ServerRow,
    fleet::{Note, ServerName},
    plan::{Maintain, Request, Return},
    store::note::MetadataUpdate,
};

pub(super) fn start_maintenance(ctx: &mut CliContext<'_>, name: &ServerName, until: &str, reason: &str) -> CliResult {
    let until = ctx.until(until)?;
    let note = Note::new("", ctx.now(), until, reason).map_err(CliError::Usage)?;
    let (server, reason) = (name.clone(), note.reason);
    let row = current_row(ctx, name)?;
    let set_aside = row.maintenance.is_some_and(|it| it.run.is_some());
    match row.pool.filter(|_| !set_aside) {
        Some(pool) => {
            let wish = Maintain {
                pool,
                server,
                until,
                reason,
            };
            confirm::request(ctx, &Request::Maintain(wish))
        }
        None => record_update(ctx, MetadataUpdate::Maintain { server, until, reason }),
    }
}

pub(super) fn end_maintenance(ctx: &mut CliContext<'_>, name: &ServerName) -> CliResult {
    let server = name.clone();
    match current_row(ctx, name)?.pool {
        Some(pool) => confirm::request(ctx, &Request::Return(Return { pool, server })),
        None => record_update(ctx, MetadataUpdate::EndMaintenance(server)),
    }
}

fn current_row(ctx: &mut CliContext<'_>, name: &ServerName) -> Result<ServerRow, CliError> {
    let opened = open::store(ctx)?;
    if !ctx.common.read_only {
        let started = summon::captain(ctx, &opened)?;
        knowledge::wait(ctx, &opened, started)?;
    }
    let status = open::read(ctx, &opened)?;
    status.server(name).cloned().ok_or_else(|| not_found(name))
}

fn record_update(ctx: &mut CliContext<'_>, say: MetadataUpdate) -> CliResult {
    if ctx.common.plan_only {
        ctx.note("there is no plan: no server is touched, it is only written down")?;
        return Ok(CliExit::Success);
    }
    ctx.require_writable()?;
    let opened = open::store(ctx)?;
    ask::update_metadata(ctx, &opened, say)
}
