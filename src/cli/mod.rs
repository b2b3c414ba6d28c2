//! The command-line interface: argument parsing, confirmation prompts, tables and JSON output.

mod access;
mod addon;
mod alert;
mod apply;
mod args;
mod automation;
mod backup;
mod confirm;
mod context;
mod diff;
mod doctor;
pub mod events;
mod flags;
mod fleet;
mod follow;
mod host_keys;
mod init;
mod inventory;
pub mod json;
mod manual;
mod notify;
mod operation;
mod pool;
mod pool_logs;
mod pool_usage;
mod power;
mod preview;
mod progress;
mod recover;
mod reference;
mod run;
mod server;
pub mod session;
mod shell_support;
mod slow_steps;
mod stop;
mod store;
mod style;
mod table;
mod token;
mod usage;
mod vm;
mod wrong_fleet;

pub use self::{
    args::{
        CaptainArgs, Cli, CliCommand, DemoArgs, FleetCommand, ListenArgs, RecoverArgs, WallArgs,
    },
    context::{CliContext, CliError, CliExit, CliResult},
    flags::{CommandFlags, DisplayFlags, GlobalFlags},
    json::schema,
    recover::recover,
    reference::reference,
    shell_support::{completions, man_pages},
};

/// Runs a command that inspects or changes the fleet.
pub fn dispatch(ctx: &mut CliContext<'_>, command: &FleetCommand) -> CliResult {
    match command {
        FleetCommand::Init { hosts, disabled } => init::init(ctx, hosts, !disabled),
        FleetCommand::Apply(args) => apply::apply(ctx, args),
        FleetCommand::Diff(args) => diff::diff(ctx, args),
        FleetCommand::Pool(command) => pool::dispatch(ctx, command),
        FleetCommand::Addon(command) => addon::dispatch(ctx, command),
        FleetCommand::Server(command) => server::dispatch(ctx, command),
        FleetCommand::Vm(command) => vm::dispatch(ctx, command),
        FleetCommand::Fleet(command) => fleet::dispatch(ctx, command),
        FleetCommand::Run(command) => run::dispatch(ctx, command),
        FleetCommand::Inventory(command) => inventory::dispatch(ctx, command),
        FleetCommand::Alert(command) => alert::dispatch(ctx, command),
        FleetCommand::Notify(command) => notify::dispatch(ctx, command),
        FleetCommand::Token(command) => token::dispatch(ctx, command),
        FleetCommand::Store(command) => store::dispatch(ctx, command),
        FleetCommand::Usage(args) => usage::usage(ctx, args),
        FleetCommand::Doctor => doctor::doctor(ctx),
        FleetCommand::Stop { all, clear } => stop::stop(ctx, *all, *clear),
    }
}
