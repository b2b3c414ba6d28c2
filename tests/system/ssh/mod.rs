//! Tests the transport against a real sshd. systemd is faked here; the lab tests use the real one.

mod bastion;
mod host_keys;
mod sampler;
pub mod sshd;
mod sudo;

use std::{fs, sync::Arc};

use pooldeck_external::ssh::{Transport, UnitName, UnitState, relay::Relay};
use pooldeck_model::{ConnectErrorKind, Script, ScriptVerb};
use secrecy::{ExposeSecret, SecretString};

use self::sshd::{TestSshd, wait_until};

/// Minimal scripts that each exercise one transport feature.
fn scripts(name: &str) -> Option<&'static str> {
    Some(match name {
        "lib" => "main() { \"$1\"; }",
        "code" => {
            "check() { echo \"to $POOLDECK_WHO\"; echo to stderr >&2; exit \"$POOLDECK_CODE\"; }"
        }
        "stdin" => "check() { cat; echo \"[$1]\"; }",
        "flood" => {
            "check() { i=0; while [ $i -lt 20000 ]; do echo \"line $i\"; i=$((i + 1)); done; }"
        }
        "secret" => {
            "fetch() { echo a hint >&2; printf 'the token\\n'; exit \"${POOLDECK_CODE:-0}\"; }"
        }
        "lines" => "apply() { cat; echo one; sleep 0.3; echo two; printf half; exit 7; }",
        "slow" => {
            "apply() { echo begun; while [ -e \"$POOLDECK_HOLD\" ]; do sleep 0.1; done; echo done; }"
        }
        // Listing a directory is not atomic: without the lock, it can see both a session that has
        // just ended and its successor.
        "crowd" => {
            r#"locked() { (flock 9 && "$@") 9<"$POOLDECK_DIR"; }
               enter() { touch "$POOLDECK_DIR/$$"; set -- "$POOLDECK_DIR"/*; echo $#; }
               check() { locked enter; sleep 0.2; locked rm "$POOLDECK_DIR/$$"; }"#
        }
        "probe" => "true",
        "who" => "check() { echo \"root: ${AS_ROOT:-no}\"; }",
        _ => return None,
    })
}

fn script(name: &'static str, verb: ScriptVerb) -> Script {
    Script::new(name, verb)
}

fn unit(name: &str) -> UnitName {
    UnitName(format!("pooldeck-test-{name}"))
}

#[tokio::test]
async fn check_returns_any_exit_code() {
    let sshd = TestSshd::start();
    let ssh = sshd.transport(scripts);
    for code in [0, 1, 3, 75, 127, 255] {
        let script = script("code", ScriptVerb::Check)
            .with("POOLDECK_CODE", &code)
            .with("POOLDECK_WHO", &"it's `me`");
        let result = ssh.check(&sshd.server(), &script).await.unwrap();
        assert_eq!(result.code, code);
        assert_eq!(result.output, "to it's `me`\nto stderr\n");
    }
    assert_eq!(sshd.masters().len(), 1, "the connection should be reused");
}

#[tokio::test]
async fn stdin_contains_only_the_secret() {
    let sshd = TestSshd::start();
    let ssh = sshd.transport(scripts);
    let mut script = script("stdin", ScriptVerb::Check);
    let result = ssh.check(&sshd.server(), &script).await.unwrap();
    assert_eq!(result.output, "[]\n");
    script.secret = Some(SecretString::from("s3cr3t it's\n"));
    let result = ssh.check(&sshd.server(), &script).await.unwrap();
    assert_eq!(result.output, "s3cr3t it's\n[]\n");
}

#[tokio::test]
async fn long_output_keeps_the_tail() {
    let sshd = TestSshd::start();
    let ssh = sshd.transport(scripts);
    let result = ssh
        .check(&sshd.server(), &script("flood", ScriptVerb::Check))
        .await
        .unwrap();
    assert!(result.output.len() <= 64 * 1024, "{}", result.output.len());
    assert!(result.output.ends_with("line 19999\n"));
}

#[tokio::test]
async fn fetch_returns_stdout_and_keeps_it_out_of_errors() {
    let sshd = TestSshd::start();
    let ssh = sshd.transport(scripts);
    let secret = ssh
        .fetch(&sshd.server(), &script("secret", ScriptVerb::Fetch))
        .await
        .unwrap();
    assert_eq!(secret.expose_secret(), "the token\n");
    let failing = script("secret", ScriptVerb::Fetch).with("POOLDECK_CODE", &3);
    let error = ssh.fetch(&sshd.server(), &failing).await.unwrap_err();
    assert!(
        error.to_string().contains("a hint") && !error.to_string().contains("the token"),
        "{error}"
    );
}

#[tokio::test]
async fn unit_runs_once_and_keeps_output_and_result() {
    let sshd = TestSshd::start();
    let (ssh, server, unit) = (sshd.transport(scripts), sshd.server(), unit("lines"));
    let mut script = script("lines", ScriptVerb::Apply);
    script.secret = Some(SecretString::from("the secret\n"));
    let mut lines = Vec::new();
    let state = ssh
        .run(&server, &unit, &script, &mut |line| lines.push(line))
        .await
        .unwrap();
    assert!(
        matches!(state, UnitState::Finished { code: 7, .. }),
        "{state:?}"
    );
    assert_eq!(lines, ["the secret", "one", "two", "half"]);
    let files = sshd.path("run").join(&unit.0);
    assert!(
        !files.join("the secret must be deleted").exists(),
        "the secret is gone"
    );

    ssh.start(&server, &unit, &script).await.unwrap();
    let mut rest = Vec::new();
    let again = ssh
        .follow(&server, &unit, 2, &mut |line| rest.push(line))
        .await
        .unwrap();
    assert_eq!(again, state);
    assert_eq!(rest, ["two", "half"]);
    let started = fs::read_to_string(sshd.path("bin/units/started")).unwrap();
    assert_eq!(started.lines().count(), 1, "start must be idempotent");

    ssh.remove_units(&server, std::slice::from_ref(&unit))
        .await
        .unwrap();
    assert!(!files.exists());
    let state = ssh.follow(&server, &unit, 0, &mut |_| {}).await.unwrap();
    assert_eq!(state, UnitState::Absent);
}

#[tokio::test]
async fn unit_survives_disconnect() {
    let sshd = TestSshd::start();
    let (ssh, server, unit) = (sshd.transport(scripts), sshd.server(), unit("slow"));
    let hold = tempfile::NamedTempFile::new().unwrap();
    let script = script("slow", ScriptVerb::Apply).with("POOLDECK_HOLD", &hold.path().display());
    let mut lines = Vec::new();
    let mut cut = |line: String| {
        if line == "begun" {
            sshd.kill_connections();
        }
        lines.push(line);
    };
    let error = ssh
        .run(&server, &unit, &script, &mut cut)
        .await
        .unwrap_err();
    assert_eq!(error.kind, ConnectErrorKind::Disconnected, "{error}");
    assert_eq!(lines, ["begun"]);
    drop(hold);
    let mut rest = Vec::new();
    let state = ssh
        .follow(&server, &unit, 1, &mut |line| rest.push(line))
        .await
        .unwrap();
    assert!(
        matches!(state, UnitState::Finished { code: 0, .. }),
        "{state:?}"
    );
    assert_eq!(rest, ["done"]);
}

#[tokio::test]
async fn cancelling_follow_stops_the_remote_follower() {
    let sshd = TestSshd::start();
    let (ssh, server, unit) = (sshd.transport(scripts), sshd.server(), unit("left"));
    let hold = tempfile::NamedTempFile::new().unwrap();
    let script = script("slow", ScriptVerb::Apply).with("POOLDECK_HOLD", &hold.path().display());
    ssh.start(&server, &unit, &script).await.unwrap();
    {
        let attached = tokio::sync::Notify::new();
        let mut notify = |_| attached.notify_one();
        tokio::select! {
            state = ssh.follow(&server, &unit, 0, &mut notify) => panic!("ended early: {state:?}"),
            () = attached.notified() => (),
        }
    }
    wait_until("the follower has exited", || {
        sshd.remote_processes().is_empty()
    })
    .await;
    drop(hold);
    let state = ssh.follow(&server, &unit, 0, &mut |_| {}).await.unwrap();
    assert!(
        matches!(state, UnitState::Finished { code: 0, .. }),
        "{state:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn sessions_are_limited_per_server() {
    let mut sshd = TestSshd::start();
    // sshd also counts sessions that are still closing. At its default limit of 10 it can refuse
    // one, and the transport then opens a second connection with sessions of its own.
    sshd.configure("MaxSessions 100");
    let (ssh, server) = (Arc::new(sshd.transport(scripts)), sshd.server());
    let crowd = sshd.path("crowd");
    fs::create_dir(&crowd).unwrap();
    let script = script("crowd", ScriptVerb::Check).with("POOLDECK_DIR", &crowd.display());
    let all = (0..30).map(|_| {
        let (ssh, server, script) = (Arc::clone(&ssh), server.clone(), script.clone());
        tokio::spawn(async move { ssh.check(&server, &script).await.unwrap().output })
    });
    let counts = futures::future::join_all(all).await;
    let peak = counts
        .into_iter()
        .map(|count| count.unwrap().trim().parse::<u32>().unwrap())
        .max();
    assert!((2..=8).contains(&peak.unwrap()), "{peak:?}");
    assert_eq!(sshd.masters().len(), 1);
}

#[tokio::test]
async fn unknown_host_key_is_rejected() {
    let sshd = TestSshd::start();
    let ssh = sshd.transport(scripts);
    fs::write(sshd.path("known_hosts"), "").unwrap();
    let error = ssh
        .check(&sshd.server(), &script("who", ScriptVerb::Check))
        .await
        .unwrap_err();
    assert_eq!(error.kind, ConnectErrorKind::HostKeyUnknown, "{error}");
    assert!(
        error.to_string().contains("pooldeck server trust s01"),
        "{error}"
    );
    // A probe reports the key without trusting it.
    let error = ssh.probe(&sshd.server()).await.unwrap_err();
    let key = error.presented_key.unwrap();
    assert!(key.starts_with("ED25519 SHA256:"), "{key}");
    assert_eq!(fs::read(sshd.path("known_hosts")).unwrap(), b"");
    sshd.trust_key("host");
    ssh.check(&sshd.server(), &script("who", ScriptVerb::Check))
        .await
        .unwrap();
}

#[tokio::test]
async fn changed_host_key_is_not_retried_until_trusted() {
    let mut sshd = TestSshd::start();
    let (ssh, server, who) = (
        sshd.transport(scripts),
        sshd.server(),
        script("who", ScriptVerb::Check),
    );
    sshd.change_host_key();
    let error = ssh.check(&server, &who).await.unwrap_err();
    assert_eq!(error.kind, ConnectErrorKind::HostKeyChanged, "{error}");
    sshd.trust_key("other");
    let error = ssh.check(&server, &who).await.unwrap_err();
    assert_eq!(
        error.kind,
        ConnectErrorKind::HostKeyChanged,
        "must not reconnect automatically"
    );
    ssh.clear_host_key_error(&server.name);
    ssh.check(&server, &who).await.unwrap();
}

#[tokio::test]
async fn updated_access_overrides_stale_settings() {
    let sshd = TestSshd::start();
    let (ssh, who) = (sshd.transport(scripts), script("who", ScriptVerb::Check));
    let mut old = sshd.server();
    old.access.port = Some(1);
    let error = ssh.check(&old, &who).await.unwrap_err();
    assert_eq!(error.kind, ConnectErrorKind::Refused, "{error}");
    ssh.update_access(&sshd.server());
    ssh.check(&old, &who).await.unwrap();
}

#[tokio::test]
async fn distinguishes_login_port_and_credential_failures() {
    let sshd = TestSshd::start();
    let (ssh, who) = (sshd.transport(scripts), script("who", ScriptVerb::Check));
    let mut unknown_user = sshd.server();
    unknown_user.name = "s02".parse().unwrap();
    unknown_user.access.user = Some("nobody-here".to_owned());
    let error = ssh.check(&unknown_user, &who).await.unwrap_err();
    assert_eq!(error.kind, ConnectErrorKind::Authentication, "{error}");
    let mut closed = sshd.server();
    closed.name = "s03".parse().unwrap();
    closed.access.port = Some(1);
    let error = ssh.check(&closed, &who).await.unwrap_err();
    assert_eq!(error.kind, ConnectErrorKind::Refused, "{error}");

    ssh.check(&sshd.server(), &who).await.unwrap();
    fs::write(sshd.path("authorized_keys"), "").unwrap();
    sshd.kill_connections();
    wait_until("the connection is gone", || sshd.masters().is_empty()).await;
    let error = ssh.check(&sshd.server(), &who).await.unwrap_err();
    assert_eq!(error.kind, ConnectErrorKind::CredentialsLost, "{error}");
}

#[tokio::test]
async fn missing_banner_times_out() {
    let sshd = TestSshd::start();
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let mut server = sshd.server();
    server.access.port = Some(silent.local_addr().unwrap().port());
    let ssh = sshd.transport(scripts);
    let error = ssh
        .check(&server, &script("who", ScriptVerb::Check))
        .await
        .unwrap_err();
    assert_eq!(error.kind, ConnectErrorKind::Unreachable, "{error}");
}

#[tokio::test]
async fn become_uses_sudo_and_reports_denial() {
    let sshd = TestSshd::start();
    let (ssh, mut server) = (sshd.transport(scripts), sshd.server());
    server.access.sudo = true;
    let error = ssh
        .check(&server, &script("who", ScriptVerb::Check))
        .await
        .unwrap_err();
    assert_eq!(error.kind, ConnectErrorKind::SudoRefused, "{error}");
    fs::write(sshd.path("bin/allow"), "").unwrap();
    let result = ssh
        .check(&server, &script("who", ScriptVerb::Check))
        .await
        .unwrap();
    assert_eq!(result.output, "root: yes\n");
}

#[tokio::test]
async fn dead_idle_connection_is_replaced() {
    let sshd = TestSshd::start();
    let (ssh, server, who) = (
        sshd.transport(scripts),
        sshd.server(),
        script("who", ScriptVerb::Check),
    );
    ssh.check(&server, &who).await.unwrap();
    let first = sshd.masters();
    sshd.kill_connections();
    ssh.check(&server, &who).await.unwrap();
    wait_until("the old ssh process is reaped", || {
        !sshd.masters().contains(&first[0])
    })
    .await;
}

#[tokio::test]
async fn port_forward_works_and_closes_on_drop() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let sshd = TestSshd::start();
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        let (mut peer, _) = listener.accept().await.unwrap();
        peer.write_all(b"hello").await.unwrap();
    });
    let ssh = sshd.transport(scripts);
    let forward = ssh
        .forward(&sshd.server(), "127.0.0.1", port)
        .await
        .unwrap();
    let local_port = forward.port;
    let mut received = String::new();
    let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", local_port))
        .await
        .unwrap();
    stream.read_to_string(&mut received).await.unwrap();
    assert_eq!(received, "hello");
    drop((stream, forward));
    wait_until("the local port is closed", || {
        std::net::TcpStream::connect(("127.0.0.1", local_port)).is_err()
    })
    .await;
}

/// Prints unfinished lines before and after every command.
const NOISY_LOGIN: &str =
    "ForceCommand printf hello; printf hello >&2; sh -c \"$SSH_ORIGINAL_COMMAND\"; printf bye\n";

#[tokio::test]
async fn login_shell_output_is_ignored() {
    let mut sshd = TestSshd::start();
    sshd.configure(NOISY_LOGIN);
    let (ssh, server) = (sshd.transport(scripts), sshd.server());
    let secret = ssh
        .fetch(&server, &script("secret", ScriptVerb::Fetch))
        .await
        .unwrap();
    assert_eq!(secret.expose_secret(), "the token\n");
    let mut lines = Vec::new();
    ssh.run(
        &server,
        &unit("noisy"),
        &script("lines", ScriptVerb::Apply),
        &mut |line| lines.push(line),
    )
    .await
    .unwrap();
    assert_eq!(lines, ["one", "two", "half"]);
}

#[tokio::test]
async fn relay_works_without_forwarding_and_with_one_session_per_connection() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let mut sshd = TestSshd::start();
    sshd.configure(&format!(
        "DisableForwarding yes\nMaxSessions 1\n{NOISY_LOGIN}"
    ));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        loop {
            let (mut reader, mut writer) = listener.accept().await.unwrap().0.into_split();
            tokio::spawn(async move { tokio::io::copy(&mut reader, &mut writer).await });
        }
    });
    let ssh = Arc::new(sshd.transport(scripts));
    let error = Relay::open(Arc::clone(&ssh), sshd.server(), 1)
        .await
        .unwrap_err();
    assert!(error.summary().contains("refused"), "{error}");

    let relay = Relay::open(Arc::clone(&ssh), sshd.server(), port)
        .await
        .unwrap();
    let sent: Vec<u8> = (0..=255).collect();
    // A pool's watches need more sessions than one SSH connection has.
    let mut streams = Vec::new();
    for _ in 0..12 {
        let mut stream = tokio::net::TcpStream::connect(("127.0.0.1", relay.port))
            .await
            .unwrap();
        stream.write_all(&sent).await.unwrap();
        let mut received = vec![0; sent.len()];
        stream.read_exact(&mut received).await.unwrap();
        assert_eq!(received, sent);
        streams.push(stream);
    }
    ssh.check(&sshd.server(), &script("who", ScriptVerb::Check))
        .await
        .unwrap();
    drop(relay);
    wait_until("the relays have exited", || {
        sshd.remote_processes().is_empty()
    })
    .await;
}

#[tokio::test]
async fn missing_ssh_configuration_is_not_blamed_on_the_server() {
    let sshd = TestSshd::start();
    let ssh = sshd.transport(scripts);
    fs::remove_file(sshd.path("ssh_config")).unwrap();

    let error = ssh.probe(&sshd.server()).await.unwrap_err();
    assert!(error.message.contains("SSH configuration"), "{error}");
}
