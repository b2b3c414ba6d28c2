//! `pooldeck server power`: reads and changes a server's power through its BMC.

use pooldeck_client::OpenStore;
use pooldeck_model::{
    ServerName,
    host::power::{BmcStatus, PowerAction},
};
use pooldeck_state::{
    commands,
    status::power::{PowerPreview, describe_bmc},
    store::command::CommandKind,
};

use super::{CliContext, CliResult, command, session, table::field};
use crate::json::PowerJson;

pub fn power(
    ctx: &mut CliContext<'_>,
    opened: &OpenStore,
    name: &ServerName,
    action: PowerAction,
) -> CliResult {
    let is_status = action == PowerAction::Status;
    let changes = !is_status && !ctx.flags.plan_only;
    if changes {
        ctx.require_writable()?;
    }
    let command = |action| CommandKind::Power {
        server: name.clone(),
        action,
    };
    commands::preview(&opened.snapshot()?, &command(action), ctx.now())?;
    if !ctx.global.read_only {
        session::submit(ctx, opened, command(PowerAction::Status))?;
    }
    let snapshot = &opened.snapshot()?;
    if let Some(bmc) = BmcStatus::of(&snapshot.fleet, &snapshot.observed, name) {
        bmc.permit(name, action)?;
    }
    let preview = PowerPreview::new(snapshot, name, action, ctx.now())?;
    let mut lines = vec![if is_status {
        name.to_string()
    } else {
        preview.title.clone()
    }];
    lines.extend(describe_bmc(snapshot, name, ctx.now()).map(|it| field("BMC", it)));
    lines.extend(preview.warnings.iter().map(|it| field("Warning", it)));
    if changes {
        lines.iter().try_for_each(|line| ctx.note(line))?;
        let mut confirmation = commands::preview(snapshot, &command(action), ctx.now())?;
        // A typed name is the stronger confirmation, so it also counts as yes.
        if preview.risk.is_none() && ctx.flags.confirm.is_some() {
            confirmation.require_name(name, &preview.title);
        }
        lines = vec![
            command::confirm_and_submit(ctx, opened, &command(action), &confirmation)?.to_string(),
        ];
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
