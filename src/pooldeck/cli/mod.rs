//! The command-line interface: argument parsing, confirmation prompts, tables and JSON output.
//!
//! Commands come from two places. Most of those that change the fleet are defined in the registry
//! of `pooldeck_commands`, and run through [`execute`]. The other commands on a fleet are
//! the variants of [`FleetCommand`], and run through [`dispatch`].
//!
//! Every command prints through a [`CliContext`]. Its result goes to stdout. Progress, warnings,
//! prompts and the preview before a prompt go to stderr, so that the result can be piped.

mod access;
mod addon;
mod alert;
mod apply;
mod args;
mod backup;
mod command;
mod confirm;
mod context;
mod deadlines;
pub mod demo_logs;
mod diff;
mod doctor;
mod early_preview;
mod filter;
mod flags;
mod fleet;
mod follow;
mod help;
mod host_keys;
mod init;
mod inventory;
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
mod schema;
mod server;
mod server_add;
mod server_logs;
mod server_ssh;
pub mod session;
mod shell_support;
mod slow_steps;
mod status;
mod store;
mod style;
mod support_bundle;
mod table;
mod timeline;
mod tips;
mod token;
mod top;
mod vm;
mod what_if;
mod what_if_drain;
pub mod wrong_fleet;

pub use self::{
    args::{
        CaptainArgs, Cli, CliCommand, DemoArgs, FleetCommand, ListenArgs, RecoverArgs, WallArgs,
    },
    command::execute,
    context::{CliContext, CliError, CliExit, CliResult, ignore_closed_pipe},
    flags::{CommandFlags, DisplayFlags, GlobalFlags},
    recover::recover,
    reference::reference,
    schema::schema,
    server_logs::log_reader,
    shell_support::{completions, man_pages},
};

/// Runs a command that is not in the registry.
pub fn dispatch(ctx: &mut CliContext<'_>, command: &FleetCommand) -> CliResult {
    match command {
        FleetCommand::Init(args) => init::init(ctx, args),
        FleetCommand::Apply(args) => apply::apply(ctx, args),
        FleetCommand::Diff(args) => diff::diff(ctx, args),
        FleetCommand::Pool(command) => pool::dispatch(ctx, command),
        FleetCommand::Addon(command) => addon::dispatch(ctx, command),
        FleetCommand::Server(command) => server::dispatch(ctx, command),
        FleetCommand::Vm(vm::VmSubcommand::List) => vm::list(ctx),
        FleetCommand::Fleet(args::SettingsCommand::Show) => fleet::show(ctx),
        FleetCommand::Fleet(args::SettingsCommand::Capacity) => fleet::capacity(ctx),
        FleetCommand::Run(command) => run::dispatch(ctx, command),
        FleetCommand::Inventory(command) => inventory::dispatch(ctx, command),
        FleetCommand::Alert(args::AlertCommand::List(args)) => alert::list(ctx, args),
        FleetCommand::Notify(command) => notify::dispatch(ctx, command),
        FleetCommand::Token(command) => token::dispatch(ctx, command),
        FleetCommand::Store(command) => store::dispatch(ctx, command),
        FleetCommand::Status { check } => status::status(ctx, *check),
        FleetCommand::Top(args) => top::top(ctx, args),
        FleetCommand::WhatIf(args) => what_if::what_if(ctx, args),
        FleetCommand::Timeline(args) => timeline::timeline(ctx, args),
        FleetCommand::Deadlines => deadlines::list(ctx),
        FleetCommand::Doctor => doctor::doctor(ctx),
        FleetCommand::SupportBundle(args) => support_bundle::support_bundle(ctx, args),
    }
}
