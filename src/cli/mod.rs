//! The command-line interface: argument parsing, confirmation prompts, tables and JSON output.

pub mod args;
mod autostart;
mod backup;
mod confirm;
mod context;
pub mod detail;
pub mod doctor;
mod events;
mod follow;
mod format;
mod freshness;
mod host_keys;
pub mod inventory;
mod json;
pub mod kubeconfig;
mod manual;
mod open;
pub mod pool;
mod preview;
pub mod problem;
pub mod recover;
pub mod reference;
pub mod run;
pub mod server;
mod staged_file;
pub mod stop;
mod submit;
mod table;

pub use self::{
    args::{Cli, CliCommand, DisplayArgs, PublishArgs, RecoverArgs, WallArgs},
    context::{CliContext, CliError, CliExit, CliResult, is_terminal, sanitize},
    open::{DashboardSession, folder, inventory_place, no_inventory, ready, store},
    recover::recover,
};

/// Runs a command. Returns `None` for the commands that the binary wires up itself.
pub fn dispatch(ctx: &mut CliContext<'_>, command: &CliCommand) -> Option<CliResult> {
    Some(match command {
        CliCommand::Server(command) => server::dispatch(ctx, command),
        CliCommand::Pool(command) => pool::dispatch(ctx, command),
        CliCommand::Run(command) => run::dispatch(ctx, command),
        CliCommand::Problem(command) => problem::dispatch(ctx, command),
        CliCommand::Doctor => doctor::doctor(ctx),
        CliCommand::Inventory(command) => inventory::dispatch(ctx, command),
        CliCommand::Stop { all, clear } => stop::stop(ctx, *all, *clear),
        CliCommand::Recover(_)
        | CliCommand::Wall(_)
        | CliCommand::Demo { .. }
        | CliCommand::Captain { .. } => return None,
    })
}
