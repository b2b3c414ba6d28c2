//! `pooldeck server power`: reads and changes a server's power through its BMC.

use pooldeck_client::OpenStore;
use pooldeck_model::{
    ServerName,
    host::power::{BmcStatus, PowerAction},
};
use pooldeck_state::store::command::CommandKind;
use pooldeck_status::power::{PowerPreview, describe_bmc, describe_bmc_health};

use super::{CliContext, CliResult, command, session, table::field};
use crate::json::PowerJson;

/// Shows the state of a server's BMC and, after confirmation, performs `action`. A status query and
/// `--plan-only` change nothing.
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

    // Reject an impossible action before waiting for the BMC.
    pooldeck_commands::preview(&opened.snapshot()?, &command(action), ctx.now())?;

    // Have the captain read the BMC, so that the checks and the preview use its current state.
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
    lines.extend(describe_bmc(snapshot, name, ctx.now()).map(|state| field("BMC", state)));
    lines.extend(describe_bmc_health(snapshot, name).map(|health| field("BMC health", health)));
    lines.extend(
        preview
            .warnings
            .iter()
            .map(|warning| field("Warning", warning)),
    );

    if changes {
        ctx.note_all(&lines)?;
        let mut confirmation = pooldeck_commands::preview(snapshot, &command(action), ctx.now())?;
        // A typed name is the stronger confirmation, so it also counts as yes.
        if preview.risk.is_none() && ctx.flags.confirm.is_some() {
            confirmation.require_name(name, &preview.title);
        }

        let accepted = command::confirm_and_submit(ctx, opened, &command(action), &confirmation)?;
        lines = vec![accepted.to_string()];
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
