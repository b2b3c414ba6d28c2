//! The captain as a process: its log, its environment, and a second captain on the same store.

use std::{
    fs,
    path::Path,
    process::{Child, Command},
};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::NamedTempFile;

use super::support::{eventually, run};

const STORE: &str = "sqlite:fleet.db";

/// Starts a captain in `dir` for one unreachable server. Also returns the file with its log.
fn start_captain(dir: &Path, options: &[&str]) -> (Child, NamedTempFile) {
    let inventory = dir.join("hosts.yaml");
    if !inventory.exists() {
        let hosts = "all:\n  hosts:\n    s1: { ansible_host: 127.0.0.1, ansible_port: 1 }\n";
        fs::write(inventory, hosts).unwrap();
    }

    let log = NamedTempFile::new().unwrap();
    let captain = Command::new(env!("CARGO_BIN_EXE_pooldeck"))
        .args(["--store", STORE, "--inventory", "hosts.yaml", "captain"])
        .args(options)
        .env("POOLDECK_SECRET_PATHS", dir.join("secrets"))
        .current_dir(dir)
        .stderr(log.reopen().unwrap())
        .spawn()
        .unwrap();
    (captain, log)
}

fn await_line(log: &NamedTempFile, text: &str) {
    eventually(&format!("the captain logs `{text}`"), || {
        fs::read_to_string(log).unwrap().find(text)
    });
}

fn terminate(captain: &mut Child) {
    kill_process(Pid::from_child(captain), Signal::TERM).unwrap();
    assert!(captain.wait().unwrap().success());
}

#[test]
fn every_line_of_the_captains_log_has_a_timestamp() {
    let dir = tempfile::tempdir().unwrap();
    let (mut captain, log) = start_captain(dir.path(), &["--listen", "127.0.0.1:0"]);
    await_line(&log, "loaded the inventory");
    terminate(&mut captain);

    let log = fs::read_to_string(log).unwrap();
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

#[test]
fn waiting_captain_names_the_process_that_it_waits_for() {
    let dir = tempfile::tempdir().unwrap();
    let (mut temporary, temporary_log) = start_captain(dir.path(), &["--until-idle"]);
    await_line(&temporary_log, "loaded the inventory");
    let pid = temporary.id();

    eventually("the store names the captain's process", || {
        let status = run("store status", &[("--store", STORE)], dir.path());
        status.stdout.find(&format!("process {pid},"))
    });

    let (mut permanent, log) = start_captain(dir.path(), &[]);
    await_line(&log, &format!("stop it with `kill {pid}`"));

    terminate(&mut temporary);
    await_line(&log, "acquired the lease");
    terminate(&mut permanent);
}

#[test]
fn captain_reads_a_backup_key_only_from_the_allowed_paths() {
    let dir = tempfile::tempdir().unwrap();
    let pooldeck = |line| run(line, &[("--store", STORE)], dir.path());
    let (mut captain, log) = start_captain(dir.path(), &[]);
    await_line(&log, "loaded the inventory");

    assert_eq!(pooldeck("pool create-backup-key key").code, 0);
    fs::write(dir.path().join("backup.age"), "").unwrap();
    let output = pooldeck("pool restore web --from backup.age --identity key --plan-only");
    terminate(&mut captain);

    assert!(
        output.stderr.contains("POOLDECK_SECRET_PATHS"),
        "{output:?}"
    );
}
