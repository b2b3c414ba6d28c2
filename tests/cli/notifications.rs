//! Notification delivery to a local HTTP listener.

use std::{
    fs,
    io::{BufRead, BufReader, Read, Write},
    net::TcpListener,
    path::Path,
    sync::Arc,
    thread,
    time::Duration,
};

use pooldeck_captain::{CaptainOptions, ExitReason, InventoryProvider, captain};
use pooldeck_sim::{Clock, Simulator};
use pooldeck_state::store::{Store, sqlite::SqliteStore};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::support::{CliOutput, eventually, run};

struct Sink(TcpListener);

impl Sink {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self(listener)
    }

    fn url(&self) -> String {
        format!("http://{}/s3cret", self.0.local_addr().unwrap())
    }

    /// Answers the next request with `status`, and returns its head and body.
    fn respond(&self, status: u16) -> (String, Value) {
        let mut stream = BufReader::new(eventually("a request arrives", || self.0.accept().ok()).0);
        let mut head = String::new();
        while stream.read_line(&mut head).unwrap() > 2 {}
        let length = head
            .lines()
            .find_map(|it| it.strip_prefix("content-length: "));
        let mut body = vec![0; length.unwrap().parse().unwrap()];
        stream.read_exact(&mut body).unwrap();
        write!(
            stream.get_mut(),
            "HTTP/1.1 {status} X\r\nlocation: /\r\ncontent-length: 0\r\n\r\n"
        )
        .unwrap();
        (head, serde_json::from_slice(&body).unwrap())
    }
}

fn pooldeck(dir: &Path, line: &str) -> CliOutput {
    run(line, &[("--store", "sqlite:pooldeck.db")], dir)
}

fn configure(dir: &Path, receivers: &Value) {
    let settings = json!({"hold_seconds": 0, "receivers": receivers});
    fs::write(dir.join("notifications.yaml"), settings.to_string()).unwrap();
}

#[test]
fn captain_sends_a_heartbeat_and_reports_that_it_fails() {
    let (dir, sink, runtime) = (
        tempfile::tempdir().unwrap(),
        Sink::new(),
        Runtime::new().unwrap(),
    );
    let dir = dir.path();
    let store = Arc::new(SqliteStore::open(&dir.join("pooldeck.db")).unwrap());
    let settings = json!({"heartbeat": {"url": sink.url()}});
    fs::write(dir.join("notifications.yaml"), settings.to_string()).unwrap();
    let _guard = runtime.enter();
    let sim = Arc::new(Simulator::new(
        Clock::starting(jiff::Timestamp::now(), 1),
        1,
    ));
    let options = CaptainOptions {
        handle_signals: false,
        ..CaptainOptions::for_this_host(InventoryProvider::Fixed([].into()), true)
    };
    runtime.spawn(captain(store, sim.clone(), sim, options));
    for _ in 0..3 {
        assert_eq!(sink.respond(503).1["status"], "alive");
    }
    let alerts = eventually("the alert is raised", || {
        Some(pooldeck(dir, "alert list").stdout).filter(|alerts| alerts.contains("heartbeat: "))
    });
    assert!(!alerts.contains("s3cret"), "{alerts}");
}

#[test]
fn ticket_is_retried_across_a_restart_and_sent_once() {
    let (dir, sink, runtime) = (
        tempfile::tempdir().unwrap(),
        Sink::new(),
        Runtime::new().unwrap(),
    );
    let dir = dir.path();
    let store = Arc::new(SqliteStore::open(&dir.join("pooldeck.db")).unwrap());
    let template = "[{{ status }}, {{ id }}, {{ incident }}]";
    let ticket = json!({"url": sink.url(), "template": template, "resolved_template": template});
    let start = || {
        let _guard = runtime.enter();
        let sim = Arc::new(Simulator::new(
            Clock::starting(jiff::Timestamp::now(), 1),
            1,
        ));
        // Only the notification settings keep this captain running.
        let options = CaptainOptions {
            idle_after: Duration::ZERO,
            handle_signals: false,
            ..CaptainOptions::for_this_host(InventoryProvider::Fixed([].into()), true)
        };
        runtime.spawn(captain(store.clone(), sim.clone(), sim, options))
    };
    let await_alert = |text: &str, present: bool| {
        eventually(text, || {
            (pooldeck(dir, "alert list").stdout.contains(text) == present).then_some(())
        });
    };
    configure(dir, &json!({"desk": {"ticket": sink.url()}}));
    let mut running = start();
    await_alert("notifications.yaml:1", true);
    pooldeck(dir, "stop");
    configure(
        dir,
        &json!({"desk": {"min_severity": "warning", "ticket": ticket}}),
    );
    let first = sink.respond(500);
    assert!(
        first.0.contains("idempotency-key: ") && first.1[0] == "firing",
        "{first:?}"
    );
    assert_eq!(sink.respond(302), first);
    assert_eq!(sink.respond(503), first);
    await_alert("desk: HTTP 503", true);

    let mut restart = || {
        running.abort();
        runtime.block_on(&mut running).unwrap_err();
        store.resign(store.lease().unwrap().unwrap().epoch).unwrap();
        while sink.0.accept().is_ok() {}
        running = start();
    };
    restart();
    assert_eq!(sink.respond(200), first);
    await_alert("fleet/notifications", false);
    restart();
    pooldeck(dir, "resume");
    assert_eq!(
        sink.respond(200).1,
        json!(["resolved", first.1[1], first.1[2]])
    );

    fs::remove_file(dir.join("notifications.yaml")).unwrap();
    eventually("the captain exits", || running.is_finished().then_some(()));
    assert_eq!(
        runtime.block_on(running).unwrap().unwrap(),
        ExitReason::Idle
    );
    for entry in fs::read_dir(dir).unwrap() {
        assert!(
            !String::from_utf8_lossy(&fs::read(entry.unwrap().path()).unwrap()).contains("s3cret")
        );
    }
}

#[test]
fn notify_test_reports_each_receiver() {
    let (dir, chat, hook) = (tempfile::tempdir().unwrap(), Sink::new(), Sink::new());
    let dir = dir.path();
    SqliteStore::open(&dir.join("pooldeck.db")).unwrap();
    let missing = pooldeck(dir, "notify test");
    assert!(
        missing.code == 2 && missing.stderr.contains("/notifications.yaml"),
        "{missing:?}"
    );
    fs::write(dir.join("url"), chat.url() + "\n").unwrap();
    fs::write(dir.join("token"), "Bearer s3cret\n").unwrap();
    let receivers = json!({
        "chat": {"slack": {"url_file": dir.join("url")}},
        "down": {"webhook": {"url": "http://127.0.0.1:1/s3cret"}},
        "hook": {"webhook": {"url": hook.url(), "authorization_file": dir.join("token")}},
    });
    configure(dir, &receivers);
    assert_eq!(pooldeck(dir, "notify test --plan-only").code, 0);
    assert_eq!(pooldeck(dir, "notify test typo").code, 2);
    let output = thread::scope(|scope| {
        let command = scope.spawn(|| pooldeck(dir, "notify test -o json"));
        assert!(
            chat.respond(200).1["text"]
                .as_str()
                .unwrap()
                .starts_with("[FIRING] fleet/test")
        );
        let (head, body) = hook.respond(204);
        assert!(head.contains("authorization: Bearer s3cret\r\n"), "{head}");
        assert_eq!(body["alerts"][0]["id"], "fleet/test");
        command.join().unwrap()
    });
    assert!(
        output.code == 1 && !format!("{output:?}").contains("s3cret"),
        "{output:?}"
    );
    let report: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_eq!(
        [0, 1, 2].map(|it| report["receivers"][it]["delivered"] == true),
        [true, false, true]
    );
}
