//! Help text and the generated command reference.

use clap::CommandFactory;
use pooldeck::cli::Cli;

#[test]
fn every_command_and_flag_has_help() {
    fn walk(command: &clap::Command) {
        assert!(command.get_about().is_some(), "{}", command.get_name());
        for arg in command.get_arguments() {
            let has_help = arg.get_help().is_some();
            assert!(has_help, "{}: {}", command.get_name(), arg.get_id());
        }
        command.get_subcommands().for_each(walk);
    }
    let cli = Cli::command();
    walk(&cli);
    cli.debug_assert();
}
