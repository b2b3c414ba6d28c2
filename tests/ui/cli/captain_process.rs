//! What the captain's process writes to standard error.

use std::{fs, process::Command};

use rustix::process::{Pid, Signal, kill_process};

use super::support::eventually;

#[test]
fn every_line_of_the_captains_log_has_a_timestamp() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(
        dir.path().join("hosts.yaml"),
        "all:\n  hosts:\n    s1: { ansible_host: 127.0.0.1, ansible_port: 1 }\n",
    )
    .unwrap();
    let file = dir.path().join("stderr");
    let mut captain = Command::new(env!("CARGO_BIN_EXE_pooldeck"))
        .args(["--store", "sqlite:fleet.db", "--inventory", "hosts.yaml"])
        .args(["captain", "--listen", "127.0.0.1:0"])
        .current_dir(&dir)
        .stderr(fs::File::create(&file).unwrap())
        .spawn()
        .unwrap();
    let log = || fs::read_to_string(&file).unwrap();
    eventually("the captain is active", || {
        log().find("loaded the inventory")
    });
    kill_process(Pid::from_child(&captain), Signal::TERM).unwrap();
    assert!(captain.wait().unwrap().success());

    let log = log();
    assert!(
        log.contains("serving the API") && log.contains("exiting on signal"),
        "{log}"
    );
    // Any command reports that it creates the store, which precedes the start of the captain.
    for line in log.lines().skip(1) {
        let (time, _) = line.split_once(' ').unwrap();
        assert!(time.parse::<jiff::Timestamp>().is_ok(), "{line}");
    }
}
