//! `pooldeck server add`: extends the inventory that `init` wrote, or prints the lines to add.

use pooldeck_model::{
    inventory::{
        Environment, NewHost,
        add::{self, Method},
    },
    text::plural::count,
};

use super::{CliContext, CliError, CliResult, args::HostArgs, init, session};
use crate::json::ServerAddJson;

pub fn add(ctx: &mut CliContext<'_>, args: &HostArgs) -> CliResult {
    if !ctx.flags.plan_only {
        ctx.require_writable()?;
    }

    let enable = !args.disabled;
    let hosts = NewHost::parse_all(&args.hosts, enable).map_err(CliError::Usage)?;
    let addition = add::generate(&session::inventory(ctx)?, &Environment::current(), &hosts)?;

    let mut written = false;
    if let Method::Edit { previous, text } = &addition.method
        && !ctx.flags.plan_only
    {
        pooldeck_client::edit_inventory(&addition.file, previous, text)?;
        written = true;
    }
    if ctx.flags.json {
        return ctx.print_json(&ServerAddJson::new(addition, written));
    }

    let file = addition.file.display();
    let servers = count(addition.servers.len(), "server");
    let state = if enable { "enabled" } else { "not enabled" };
    match &addition.method {
        Method::Edit { .. } if written => {
            ctx.print(format!("added {servers} to {file}, {state}"))?;
        }
        Method::Edit { .. } => {
            ctx.note(format!("would add {servers} to {file}, {state}:"))?;
            return ctx.print_all(addition.lines.lines());
        }
        Method::Manual(instruction) => {
            ctx.warn("nothing was added, because pooldeck does not edit this inventory")?;
            ctx.note(format!("{instruction}:"))?;
            ctx.print_all(addition.lines.lines())?;
            ctx.hint("validate the result with `pooldeck inventory check`")?;
        }
    }
    init::print_next_steps(ctx, &addition.servers, enable)
}
