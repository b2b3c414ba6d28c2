//! The confirmation that each command requires.

use pooldeck::cli::Cli;

use super::{
    blocked_drain,
    support::{CliFleet, leaf_commands},
};

/// Run against pool `web` (s02 and s03, created by run 1). `RUN` is a run whose drain of s02 is
/// blocked.
const COMMANDS: [(&str, Requires); 94] = [
    ("server list", Requires::Nothing),
    ("server show s02", Requires::Nothing),
    ("server check s02", Requires::Nothing),
    ("server clean s04", Requires::TestedElsewhere),
    (
        "server maintain s04 --until 2h --reason disk",
        Requires::Nothing,
    ),
    (
        "server maintain s02 --until 2h --reason disk",
        Requires::Name,
    ),
    ("server return s04", Requires::Nothing),
    ("server trust s02", Requires::TestedElsewhere),
    ("server forget s04", Requires::Yes),
    ("server release s04", Requires::TestedElsewhere),
    ("server prewarm s04", Requires::Yes),
    ("server shutdown s04", Requires::TestedElsewhere),
    ("server start s04", Requires::TestedElsewhere),
    ("server move s02 --to batch", Requires::TestedElsewhere),
    ("server power s02 off", Requires::TestedElsewhere),
    ("server repair s02", Requires::TestedElsewhere),
    ("server replace s02 --with s04", Requires::Name),
    ("vm list", Requires::TestedElsewhere),
    ("vm create", Requires::TestedElsewhere),
    ("vm delete", Requires::TestedElsewhere),
    ("token create ci --role viewer", Requires::Nothing),
    ("token list", Requires::Nothing),
    ("token revoke ci", Requires::Yes),
    ("store status", Requires::Nothing),
    ("store migrate", Requires::TestedElsewhere),
    ("store upgrade", Requires::TestedElsewhere),
    ("store forget", Requires::TestedElsewhere),
    ("fleet show", Requires::Nothing),
    ("fleet capacity", Requires::Nothing),
    ("fleet shutdown", Requires::Name),
    ("fleet start", Requires::TestedElsewhere),
    ("fleet set --reserve-spares 2", Requires::Nothing),
    ("addon list", Requires::Nothing),
    ("addon show traefik", Requires::Nothing),
    ("addon sources", Requires::Nothing),
    ("addon set-defaults --none", Requires::Nothing),
    ("addon enable web network-policy", Requires::Yes),
    ("addon upgrade web", Requires::TestedElsewhere),
    ("addon disable web traefik", Requires::TestedElsewhere),
    ("addon add own.yaml", Requires::TestedElsewhere),
    ("addon remove own", Requires::TestedElsewhere),
    ("apply -f pools.yaml", Requires::TestedElsewhere),
    ("diff -f pools.yaml", Requires::Nothing),
    ("pool export", Requires::Nothing),
    ("pool list", Requires::Nothing),
    ("pool show web", Requires::Nothing),
    ("pool kubeconfig web", Requires::TestedElsewhere),
    ("pool list-grants web", Requires::TestedElsewhere),
    ("pool revoke-grant web ann", Requires::TestedElsewhere),
    ("pool set web --auto-heal auto", Requires::Yes),
    ("pool backup web", Requires::Yes),
    ("pool repair web", Requires::Name),
    ("pool list-backups web --from /", Requires::TestedElsewhere),
    (
        "pool restore web --from server:s01",
        Requires::TestedElsewhere,
    ),
    ("pool set web --env TEST", Requires::Nothing),
    ("pool set web --unprotected", Requires::Name),
    (
        "pool create web --cores 16 --memory 64GiB --server s02 s03",
        Requires::Yes,
    ),
    ("pool resize web --add s04", Requires::Yes),
    ("pool set-sources web", Requires::Yes),
    (
        "pool set-endpoint web --endpoint lb.example:6443",
        Requires::Yes,
    ),
    ("pool reboot web", Requires::Name),
    ("pool shutdown web", Requires::Name),
    ("pool start web", Requires::TestedElsewhere),
    (
        "pool schedule web day --until 2h --min-cores +8",
        Requires::Yes,
    ),
    ("pool restart web", Requires::Yes),
    ("pool test web", Requires::Yes),
    (
        "pool set-scheduling web --schedule-on-control-planes",
        Requires::Yes,
    ),
    ("pool drill web", Requires::Name),
    ("pool renew-certs web", Requires::Name),
    ("pool adopt legacy --from s04", Requires::TestedElsewhere),
    ("pool upgrade web --version 1.37.99", Requires::Name),
    ("pool reconfigure web", Requires::Name),
    ("pool rotate-encryption-key web", Requires::Yes),
    ("pool destroy web", Requires::Name),
    ("run list", Requires::Nothing),
    ("timeline", Requires::Nothing),
    ("deadlines", Requires::Nothing),
    ("what-if --server s01", Requires::Nothing),
    ("run show 1", Requires::Nothing),
    ("run logs 1", Requires::Nothing),
    ("run manual 1", Requires::Nothing),
    ("doctor", Requires::Nothing),
    ("support-bundle", Requires::Nothing),
    ("recover --from-servers", Requires::TestedElsewhere),
    ("run pause RUN", Requires::Nothing),
    ("run resume RUN", Requires::Yes),
    ("run resolve RUN s02 skip", Requires::Yes),
    ("run cancel RUN", Requires::Yes),
    ("run rollback RUN", Requires::Yes),
    ("stop", Requires::Nothing),
    ("alert list", Requires::Nothing),
    ("alert ack", Requires::TestedElsewhere),
    ("alert unack s04/unreachable", Requires::Nothing),
    ("resume", Requires::Nothing),
];

/// Commands that do not change the fleet.
const OTHERS: &[&str] = &[
    "pool create-backup-key",
    "notify test",
    "init",
    "server add",
    "captain",
    "schema",
    "completions",
    "man",
    "version",
    "inventory check",
    "inventory enable",
    "inventory import-host-keys",
    "inventory export",
    "wall",
    "demo",
    "status",
    "top",
    "pool usage",
    "pool logs",
    "server logs",
    "server ssh",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Requires {
    Nothing,
    /// `--yes`.
    Yes,
    /// `--confirm`.
    Name,
    /// Needs real servers or special setup, and has its own test.
    TestedElsewhere,
}

#[test]
fn table_covers_every_command() {
    let all: Vec<_> = leaf_commands(&Cli::command())
        .into_iter()
        .map(|(name, _)| name)
        .collect();
    let is_covered = |subcommand: &&String| {
        let begins =
            |line: &str| line == **subcommand || line.starts_with(&format!("{subcommand} "));
        COMMANDS.iter().any(|(line, _)| begins(line)) || OTHERS.iter().any(|line| begins(line))
    };
    let missing: Vec<&String> = all
        .iter()
        .filter(|subcommand| !is_covered(subcommand))
        .collect();
    assert_eq!(missing, Vec::<&String>::new());
}

#[test]
fn commands_that_change_servers_require_confirmation() {
    let fleet = CliFleet::new(&super::SIZES).probed();
    let check = |fleet: &CliFleet, line: &str, requires: Requires| {
        let output = fleet.run(line);
        let needs_yes =
            output.stderr.contains("--yes") && output.stderr.contains("nothing was changed");
        let needs_name = output.stderr.contains("add `--confirm");
        let matches = match requires {
            Requires::Nothing => !needs_yes && !needs_name,
            Requires::Yes => needs_yes && !needs_name && output.code == 1,
            Requires::Name => needs_name && output.code == 1,
            Requires::TestedElsewhere => return,
        };
        assert!(matches, "{line}: {requires:?}: {output:?}");
    };
    let (create, on_runs) = (
        |line: &str| line.starts_with("pool create"),
        |line: &str| line.contains(" RUN"),
    );
    for (line, requires) in COMMANDS.into_iter().filter(|(line, _)| create(line)) {
        check(&fleet, line, requires);
    }
    let fleet = blocked_drain::with_pdb(fleet);
    let others = COMMANDS.into_iter().filter(|(line, _)| !create(line));
    let (last, first): (Vec<_>, Vec<_>) = others.partition(|(line, _)| on_runs(line));
    for (line, requires) in first {
        check(&fleet, line, requires);
    }
    let run = blocked_drain::start_blocked_drain(&fleet)["id"].to_string();
    for (line, requires) in last {
        check(&fleet, &line.replace("RUN", &run), requires);
    }
}
