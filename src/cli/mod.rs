//! The command-line interface: argument parsing, confirmation prompts, tables and JSON output.

pub mod args;
mod ask;
mod confirm;
mod document;
mod events;
mod follow;
pub mod help;
mod knowledge;
mod open;
mod preview;
mod shell;
mod summon;
mod table;
mod verb;
mod words;

pub use self::{
    args::{Cli, DisplayArgs, PublishArgs, RecoverArgs, CliCommand, WallArgs},
    open::{DashboardSession, folder, inventory_place, no_inventory, ready, store},
    shell::{CliResult, CliExit, CliError, CliContext, sanitize, is_terminal},
    verb::recover::recover,
};

/// Runs a command. Returns `None` for the commands that the binary wires up itself.
pub fn dispatch(ctx: &mut CliContext<'_>, command: &CliCommand) -> Option<CliResult> {
    Some(match command {
        CliCommand::Server(command) => verb::server::dispatch(ctx, command),
        CliCommand::Pool(command) => verb::pool::dispatch(ctx, command),
        CliCommand::Run(command) => verb::run::dispatch(ctx, command),
        CliCommand::Problem(command) => verb::problem::dispatch(ctx, command),
        CliCommand::Doctor => verb::doctor::doctor(ctx),
        CliCommand::Inventory(command) => verb::inventory::dispatch(ctx, command),
        CliCommand::Stop { all, clear } => verb::stop::stop(ctx, *all, *clear),
        CliCommand::Recover(_) | CliCommand::Wall(_) | CliCommand::Demo { .. } | CliCommand::Captain { .. } => return None,
    })
}
