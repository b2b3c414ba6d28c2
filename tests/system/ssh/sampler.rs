//! The long-lived shell that reports CPU and memory usage.

use std::{
    fs,
    net::TcpListener,
    os::unix::fs::PermissionsExt,
    process::{Command, Stdio},
    time::Duration,
};

use pooldeck_external::ssh::{Transport, probe::parse_sample};
use pooldeck_model::ScriptVerb;
use rustix::process::Signal;

use super::{
    NOISY_LOGIN, script, scripts,
    sshd::{TestSshd, wait_until},
};
use crate::pty::signal;

/// Returns the PID of the only remote process. Some login shells stay as its parent.
fn sampler_pid(sshd: &TestSshd) -> u32 {
    let processes = sshd.remote_processes();
    assert!(processes.len() <= 2, "{processes:?}");
    let (pid, name) = processes.last().unwrap();
    assert_eq!(name, "sh");
    *pid
}

/// Does not search below sshd, because a leaked process would have another parent.
async fn wait_for_exit(pid: u32) {
    wait_until("the sampler has exited", || {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
        stat.map_or(true, |stat| stat.contains(") Z "))
    })
    .await;
}

#[tokio::test]
async fn samples_come_from_one_process_without_sudo() {
    let sshd = TestSshd::start();
    let (ssh, mut server) = (sshd.transport(scripts), sshd.server());
    // The fake sudo denies every call.
    server.access.sudo = true;
    let first = parse_sample(&ssh.sample(&server, false).await.unwrap());
    assert!(
        first.boot.is_some() && first.usage.memory.is_some() && first.usage.cpu_times.is_some(),
        "{first:?}"
    );
    let pid = sampler_pid(&sshd);
    for _ in 0..20 {
        ssh.sample(&server, false).await.unwrap();
    }
    assert_eq!(sampler_pid(&sshd), pid);
    assert_eq!(sshd.masters().len(), 1);
}

#[tokio::test]
async fn fingerprint_changes_with_listening_ports() {
    let sshd = TestSshd::start();
    let (ssh, server) = (sshd.transport(scripts), sshd.server());
    let before = parse_sample(&ssh.sample(&server, true).await.unwrap());
    let _listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let after = parse_sample(&ssh.sample(&server, true).await.unwrap());
    assert_ne!(before.fingerprint, after.fingerprint);
}

#[test]
fn sample_does_not_wait_for_a_hung_command() {
    let dir = tempfile::tempdir().unwrap();
    let ss = dir.path().join("ss");
    let ended = dir.path().join("ended");
    fs::write(
        &ss,
        format!("#!/bin/sh\nsleep 60 && touch {}\n", ended.display()),
    )
    .unwrap();
    fs::set_permissions(&ss, fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("PATH={}:", dir.path().display());
    let sampler = include_str!("../../../assets/transport/sample.sh").replace("PATH=", &path);

    let output = Command::new("sh")
        .args(["-c", r#"echo | sh -c "$0""#, &sampler])
        .output()
        .unwrap();

    assert!(String::from_utf8_lossy(&output.stdout).contains("fingerprint="));
    assert!(!ended.exists());
}

#[tokio::test]
async fn sampler_exits_with_its_connection() {
    let sshd = TestSshd::start();
    let (ssh, mut server) = (sshd.transport(scripts), sshd.server());
    ssh.sample(&server, false).await.unwrap();
    let pid = sampler_pid(&sshd);
    sshd.kill_connections();
    wait_for_exit(pid).await;

    ssh.sample(&server, false).await.unwrap();
    let pid = sampler_pid(&sshd);
    server.access.sudo = true;
    ssh.update_access(&server);
    ssh.sample(&server, false).await.unwrap();
    wait_for_exit(pid).await;

    let pid = sampler_pid(&sshd);
    ssh.disconnect(&server.name);
    wait_for_exit(pid).await;
}

#[tokio::test]
async fn hung_sampler_is_replaced() {
    let sshd = TestSshd::start();
    let (ssh, server) = (sshd.transport(scripts), sshd.server());
    ssh.sample(&server, false).await.unwrap();
    let hung = sampler_pid(&sshd);
    signal(hung, Signal::STOP);
    let sample = tokio::time::timeout(Duration::from_millis(100), ssh.sample(&server, false));
    assert!(sample.await.is_err());
    ssh.sample(&server, false).await.unwrap();
    signal(hung, Signal::CONT);
    wait_for_exit(hung).await;
}

#[tokio::test]
async fn sampler_does_not_block_commands_with_one_session_per_connection() {
    let mut sshd = TestSshd::start();
    sshd.configure(&format!("MaxSessions 1\n{NOISY_LOGIN}"));
    let (ssh, server) = (sshd.transport(scripts), sshd.server());
    for _ in 0..3 {
        let sample = parse_sample(&ssh.sample(&server, false).await.unwrap());
        assert!(sample.boot.is_some(), "{sample:?}");
        ssh.check(&server, &script("who", ScriptVerb::Check))
            .await
            .unwrap();
    }
}

#[tokio::test]
async fn sampler_exits_when_the_captain_is_killed() {
    let sshd = TestSshd::start();
    let dir = tempfile::tempdir().unwrap();
    let inventory = dir.path().join("hosts.yaml");
    let host = format!(
        "{{ansible_host: 127.0.0.1, ansible_port: {}, ansible_become: true}}",
        sshd.port
    );
    fs::write(&inventory, format!("all:\n  hosts:\n    s01: {host}\n")).unwrap();
    let mut captain = Command::new(env!("CARGO_BIN_EXE_pooldeck"))
        .arg("captain")
        .arg("--inventory")
        .arg(&inventory)
        .arg(format!("--store=sqlite:{}/store.db", dir.path().display()))
        .env("POOLDECK_SSH_CONFIG", sshd.client_config())
        .stdin(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    // The fake sudo denies the probe, so no other shell runs.
    let mut sampler = None;
    wait_until("the sampler is running", || {
        let mut processes = sshd.remote_processes().into_iter();
        sampler = processes.find(|(_, name)| name == "sh");
        sampler.is_some()
    })
    .await;
    captain.kill().unwrap();
    captain.wait().unwrap();
    wait_for_exit(sampler.unwrap().0).await;
    wait_until("no session is left", || sshd.remote_processes().is_empty()).await;
}
