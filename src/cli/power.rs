//! `pooldeck server power`: reads and changes a server's power through its BMC.

use super::{CliContext, CliResult, confirm, json::PowerJson, session, table::field};
use crate::{
    model::{
        ServerName,
        power::{BmcStatus, PowerAction},
    },
    status::power::{PowerPreview, describe_bmc},
    store::command::CommandKind,
};

pub fn power(ctx: &mut CliContext<'_>, name: &ServerName, action: PowerAction) -> CliResult {
    let is_status = action == PowerAction::Status;
    let changes = !is_status && !ctx.flags.plan_only;
    if changes {
        ctx.require_writable()?;
    }
    let opened = session::open_for_planning(ctx)?;
    opened.snapshot()?.bmc_for(name, action)?;
    let command = |action, typed| CommandKind::Power {
        server: name.clone(),
        action,
        typed,
    };
    if !ctx.global.read_only {
        session::submit(ctx, &opened, command(PowerAction::Status, None))?;
    }
    let status = opened.status()?;
    let snapshot = &status.snapshot;
    if let Some(bmc) = BmcStatus::of(&snapshot.fleet, &snapshot.observed, name) {
        bmc.permit(name, action)?;
    }
    let preview = PowerPreview::new(&status, name, action, ctx.now())?;
    let mut lines = vec![if is_status {
        name.to_string()
    } else {
        preview.title.clone()
    }];
    lines.extend(describe_bmc(snapshot, name, ctx.now()).map(|it| field("BMC", it)));
    lines.extend(preview.warnings.iter().map(|it| field("Warning", it)));
    if changes {
        lines.iter().try_for_each(|line| ctx.note(line))?;
        let typed = if preview.risk.is_some() || ctx.flags.confirm.is_some() {
            Some(confirm::name(
                ctx,
                &preview.confirm,
                preview.risk.as_deref().unwrap_or(&preview.title),
            )?)
        } else {
            confirm::yes(ctx, &format!("power {action} {name}"))?;
            None
        };
        lines = vec![session::submit(ctx, &opened, command(action, typed))?.to_string()];
    }
    if ctx.flags.json {
        return ctx.print_json(&PowerJson::new(
            &opened.snapshot()?,
            name,
            action,
            preview,
            changes,
        ));
    }
    ctx.print_all(lines)
}
