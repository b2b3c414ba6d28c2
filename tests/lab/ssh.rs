//! Tests the transport on five lab servers with real systemd, sudo and power loss.
//!
//! Run `tests/lab/lab up 5`, then
//! `tests/lab/lab inside cargo test --features lab --test ssh_lab`.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use std::{
    collections::BTreeMap,
    env,
    process::Command,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_external::ssh::{
    Transport, UnitName, UnitState,
    openssh::{OpenSsh, SshOptions},
    probe, scripts,
};
use pooldeck_model::{
    ConnectErrorKind, ExpectedHardware, FileLocation, Repos, Script, ScriptVerb, Server, SshAccess,
};
use secrecy::SecretString;

fn steps(name: &str) -> Option<&'static str> {
    Some(match name {
        "lib" => "main() { \"$1\"; }",
        "true" => "check() { :; }\napply() { :; }",
        "who" => "check() { id -un; }\napply() { id -un; cat; exit 75; }",
        "slow" => "apply() { echo begun; sleep 3; echo done; }",
        "hang" => "apply() { echo begun; sleep 1000; }",
        "crowd" => {
            "check() { mkdir -p /run/crowd; : >/run/crowd/$$; set -- /run/crowd/*; echo $#; sleep 0.3; rm /run/crowd/$$; }"
        }
        "probe" => scripts::file(name)?,
        _ => return None,
    })
}

fn ssh() -> OpenSsh {
    let config = env::var_os("POOLDECK_SSH_CONFIG");
    assert!(
        config.is_some(),
        "run this test with `tests/lab/lab inside`"
    );
    let options = SshOptions::from_env();
    OpenSsh::new(SshOptions {
        scripts: steps,
        ..options
    })
    .unwrap()
}

fn server(name: &str) -> Server {
    Server {
        name: name.parse().unwrap(),
        inventory_name: None,
        access: SshAccess {
            host: name.to_owned(),
            port: None,
            user: None,
            key_file: None,
            // s05 uses a non-root login.
            sudo: name == "s05",
            sudo_password: false,
            options: Vec::new(),
            host_key: None,
        },
        enabled: true,
        zone: None,
        labels: BTreeMap::new(),
        taints: Vec::new(),
        ignores_gpus: false,
        allowed_services: Vec::new(),
        expected: ExpectedHardware::default(),
        keeps_sudo_password: false,
        node_address: None,
        bmc: None,
        repos: Repos::default(),
        location: FileLocation::default(),
    }
}

/// Returns a unit name that is unique across test runs.
fn unit(name: &str) -> UnitName {
    let at = Timestamp::now().as_millisecond();
    UnitName(format!("pooldeck-test-{name}-{at}"))
}

fn lab(arguments: &[&str]) -> String {
    // Concurrent lab commands would race on `known_hosts` and identity files.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _guard = ONE_AT_A_TIME.lock().unwrap_or_else(PoisonError::into_inner);
    let lab = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/lab/lab");
    let output = Command::new(lab).args(arguments).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "lab {arguments:?}: {stderr}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn script(name: &'static str, verb: ScriptVerb) -> Script {
    Script::new(name, verb)
}

#[tokio::test(flavor = "multi_thread")]
async fn probe_reports_host_facts() {
    let ssh = ssh();
    for (name, cores) in [("s01", 2), ("s02", 2), ("s05", 2)] {
        let result = ssh.probe(&server(name)).await.unwrap();
        let (facts, usage) = probe::parse(&result.text, Timestamp::now()).unwrap();
        assert_eq!(
            (facts.hostname.as_str(), facts.capacity.cores),
            (name, cores)
        );
        assert_eq!(
            (facts.os.as_str(), facts.arch.as_str()),
            ("debian12", "x86_64")
        );
        assert!(facts.capacity.memory.as_gib() > 3.5 && facts.disk_free.0 > 0);
        assert!(facts.root && facts.machine.is_some() && facts.boot.is_some());
        assert!(facts.clock_ahead.abs() < 5.0, "{}", facts.clock_ahead);
        assert!(facts.ssh_address.is_some(), "{}", result.text);
        assert!(usage.uptime > 0 && usage.memory.is_some_and(|it| it.0 > 0));
        let key = result.host_key.unwrap();
        assert!(key.starts_with("SHA256:"), "{key}");
        let output = lab(&[
            "exec",
            name,
            "sh",
            "-c",
            "ssh-keygen -lf /etc/ssh/ssh_host_ed25519_key.pub",
        ]);
        assert!(output.contains(&key), "{output} is not {key}");
    }
}

#[tokio::test]
async fn unit_survives_disconnect_and_runs_once() {
    let (ssh, server, unit) = (ssh(), server("s02"), unit("cut"));
    let slow = script("slow", ScriptVerb::Apply);
    let mut lines = Vec::new();
    let mut cut = |line: String| {
        lines.push(line);
        // Matches only this process's connections to s02.
        let masters = format!("pooldeck-[0-9]+-{}-.*-- s02$", std::process::id());
        Command::new("pkill")
            .args(["-9", "-f", &masters])
            .status()
            .unwrap();
    };
    let error = ssh.run(&server, &unit, &slow, &mut cut).await.unwrap_err();
    assert_eq!(error.kind, ConnectErrorKind::Disconnected, "{error}");
    assert_eq!(lines, ["begun"], "{error}");
    ssh.start(&server, &unit, &slow).await.unwrap();
    let state = ssh
        .follow(&server, &unit, 0, &mut |line| lines.push(line))
        .await
        .unwrap();
    assert!(
        matches!(state, UnitState::Finished { code: 0, .. }),
        "{state:?}"
    );
    assert_eq!(lines, ["begun", "begun", "done"], "the unit ran once");

    let output = lab(&[
        "exec",
        "s02",
        "systemctl",
        "show",
        "-P",
        "ActiveState",
        &unit.0,
    ]);
    assert_eq!(
        output.trim(),
        "active",
        "the unit must remain until it is removed"
    );
    ssh.remove_units(&server, std::slice::from_ref(&unit))
        .await
        .unwrap();
    let output = lab(&[
        "exec",
        "s02",
        "systemctl",
        "show",
        "-P",
        "LoadState",
        &unit.0,
    ]);
    assert_eq!(output.trim(), "not-found");
    let state = ssh.follow(&server, &unit, 0, &mut |_| {}).await.unwrap();
    assert_eq!(state, UnitState::Absent);
}

#[tokio::test]
async fn removing_a_hung_unit_kills_it() {
    let (ssh, server, unit) = (ssh(), server("s02"), unit("hang"));
    ssh.start(&server, &unit, &script("hang", ScriptVerb::Apply))
        .await
        .unwrap();
    let mut ignore = |_| {};
    let follow = ssh.follow(&server, &unit, 0, &mut ignore);
    assert!(
        tokio::time::timeout(Duration::from_millis(500), follow)
            .await
            .is_err()
    );
    ssh.remove_units(&server, std::slice::from_ref(&unit))
        .await
        .unwrap();
    let state = ssh.follow(&server, &unit, 0, &mut |_| {}).await.unwrap();
    assert_eq!(state, UnitState::Absent);
    let left = lab(&[
        "exec",
        "s02",
        "sh",
        "-c",
        "pgrep -fx 'sleep 1000' || echo none",
    ]);
    assert_eq!(left.trim(), "none");
}

#[tokio::test]
async fn reboot_loses_unit_and_power_off_is_unreachable() {
    let (ssh, server, unit) = (ssh(), server("s03"), unit("reboot"));
    let hang = script("hang", ScriptVerb::Apply);
    ssh.start(&server, &unit, &hang).await.unwrap();
    lab(&["reboot", "s03"]);
    // The pooled connection is stale, so the first calls may fail.
    let deadline = Instant::now() + Duration::from_mins(1);
    let state = loop {
        match ssh.follow(&server, &unit, 0, &mut |_| {}).await {
            Ok(state) => break state,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
    };
    assert_eq!(state, UnitState::Absent);

    lab(&["off", "s03"]);
    let error = loop {
        let error = ssh
            .check(&server, &script("true", ScriptVerb::Check))
            .await
            .unwrap_err();
        // The open connection must first hit its keepalive timeout.
        if error.kind != ConnectErrorKind::Disconnected {
            break error;
        }
    };
    lab(&["on", "s03"]);
    assert_eq!(error.kind, ConnectErrorKind::Unreachable, "{error}");
}

#[tokio::test]
async fn changed_host_key_is_not_retried_until_trusted() {
    let server = server("s04");
    let (first, check) = (ssh(), script("true", ScriptVerb::Check));
    first.check(&server, &check).await.unwrap();
    lab(&["rekey", "s04"]);
    let second = ssh();
    let error = second.check(&server, &check).await.unwrap_err();
    assert_eq!(error.kind, ConnectErrorKind::HostKeyChanged, "{error}");
    let dir = tempfile::tempdir().unwrap();
    lab(&["inventory", dir.path().to_str().unwrap()]);
    assert!(
        second.check(&server, &check).await.is_err(),
        "must not reconnect automatically"
    );
    second.clear_host_key_error(&server.name);
    second.check(&server, &check).await.unwrap();
}

#[tokio::test]
async fn become_uses_sudo_and_reports_denial() {
    let (ssh, server, unit) = (ssh(), server("s05"), unit("sudo"));
    let result = ssh
        .check(&server, &script("who", ScriptVerb::Check))
        .await
        .unwrap();
    assert_eq!((result.code, result.output.as_str()), (0, "root\n"));
    let mut apply = script("who", ScriptVerb::Apply);
    apply.secret = Some(SecretString::from("secret"));
    let mut lines = Vec::new();
    let state = ssh
        .run(&server, &unit, &apply, &mut |line| lines.push(line))
        .await
        .unwrap();
    assert!(
        matches!(state, UnitState::Finished { code: 75, .. }),
        "{state:?}"
    );
    assert_eq!(lines, ["root", "secret"]);
    ssh.remove_units(&server, &[unit]).await.unwrap();

    lab(&["no-sudo", "s05"]);
    let error = ssh.check(&server, &script("who", ScriptVerb::Check)).await;
    lab(&["sudo", "s05"]);
    assert_eq!(error.unwrap_err().kind, ConnectErrorKind::SudoRefused);
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_are_limited_per_server() {
    let (ssh, server) = (Arc::new(ssh()), server("s01"));
    ssh.check(&server, &script("true", ScriptVerb::Check))
        .await
        .unwrap();
    let all = (0..24).map(|_| {
        let (ssh, server) = (Arc::clone(&ssh), server.clone());
        tokio::spawn(async move {
            ssh.check(&server, &script("crowd", ScriptVerb::Check))
                .await
                .unwrap()
                .output
        })
    });
    let counts = futures::future::join_all(all).await.into_iter();
    let counts = counts.map(|count| count.unwrap().trim().parse::<u32>().unwrap());
    assert_eq!(counts.max(), Some(8));
}
