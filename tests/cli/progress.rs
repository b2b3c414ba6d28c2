//! The preview and the progress of a run, on a terminal and in a pipe.

use pooldeck_model::ScriptVerb;
use pooldeck_sim::ScriptFault;
use portable_pty::CommandBuilder;

use super::{SIZES, support::CliFleet};
use crate::pty::Pty;

const CREATE: &str = "pool create web --control-plane-server s04 --server s02 s03 --yes --wait";

pub(super) fn in_terminal(fleet: &CliFleet, line: &str, variable: (&str, &str)) -> Pty {
    let mut command = CommandBuilder::new(env!("CARGO_BIN_EXE_pooldeck"));
    command.args(line.split(' '));
    command.arg(format!(
        "--store=sqlite:{}/store.db",
        fleet.dir.path().display()
    ));
    command.env_clear();
    command.env("HOME", fleet.dir.path());
    command.env("TERM", "xterm-256color");
    command.env(variable.0, variable.1);
    Pty::start(command)
}

#[test]
fn terminal_shows_a_live_line_per_server_and_failures_above() {
    let fleet = CliFleet::new(&SIZES).probed();
    for (server, fault) in [("s02", ScriptFault::Hangs), ("s03", ScriptFault::Fails(1))] {
        fleet.rack.inject_fault(
            &server.parse().unwrap(),
            "join",
            ScriptVerb::Apply,
            fault,
            1,
        );
    }
    let mut pty = in_terminal(&fleet, CREATE, ("LANG", "C.UTF-8"));
    pty.wait_for("the failure above the live lines", || {
        let screen = pty.screen().contents();
        let parts = [
            "s03  join: failed",
            "hint: ",
            "s02  ✓ ✓ ◐ ·",
            "join failed",
            " elapsed",
        ];
        let positions: Option<Vec<_>> = parts.iter().map(|part| screen.find(part)).collect();
        positions.is_some_and(|it| it.is_sorted()) && screen.matches(" elapsed").count() == 1
    });
    assert!(!pty.has_shown("claimed for pool") && !pty.has_shown("join: started"));
    pty.press("\x03");
    assert_eq!(pty.ended().exit_code(), 130);
    assert_eq!(fleet.json("run show 1")["state"], "running");

    let plain = in_terminal(&fleet, "run show 1", ("NO_COLOR", "1"));
    plain.until("x failed");
    assert!(plain.bytes().is_ascii() && !plain.bytes().contains(&0x1b));
}

#[test]
fn pipe_gets_a_line_per_phase_and_script_output_only_if_verbose() {
    let fleet = CliFleet::new(&SIZES).probed();
    let log = fleet.run(CREATE).stderr;
    let lines: Vec<_> = log
        .lines()
        .filter_map(|line| line.get(8..)?.strip_prefix("  s02  "))
        .collect();
    assert_eq!(
        lines,
        [
            "preflight: started",
            "prepare: started",
            "join: started",
            "ready: started",
            "test: started",
            "done"
        ],
        "{log}"
    );
    assert!(!log.contains('\x1b') && !log.contains("To apply"), "{log}");
    fleet.await_healthy("web");

    let preview = fleet.run("pool resize web --remove s03 --plan-only").stdout;
    assert!(
        preview.contains("- s03  worker") && preview.lines().count() <= 15,
        "{preview}"
    );

    let reboot = fleet.run("pool reboot web --server s02 --confirm web --wait -v");
    assert_eq!(reboot.code, 0, "{reboot:?}");
    assert!(
        reboot.stderr.contains("s02  the server is shutting down"),
        "{reboot:?}"
    );
    for alarm in ["attempt", "retrying", "error:"] {
        assert!(!reboot.stderr.contains(alarm), "{reboot:?}");
    }
}

#[test]
fn preview_omits_the_figures_that_do_not_change() {
    let fleet = CliFleet::new(&[(8, 32); 6]).probed();
    fleet.run(CREATE);
    fleet.await_healthy("web");

    let preview = fleet
        .run("pool resize web --control-planes 3 --plan-only")
        .stdout;
    assert!(preview.contains("1 → 3"), "{preview}");
    for label in [
        "  Cores",
        "  Memory",
        "  GPUs",
        "  Workers",
        "  CPU requested",
    ] {
        assert!(!preview.contains(label), "{preview}");
    }
}
