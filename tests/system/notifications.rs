//! Notification delivery to a real Alertmanager and a real SMTP server.

use std::{
    fs,
    io::{self, Write},
    net::{TcpListener, TcpStream},
    path::Path,
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use jiff::Timestamp;
use pooldeck_captain::services::notifications::{Config, Message};
use pooldeck_model::FleetId;
use serde_json::{Value, json};

struct Daemon(Child);

impl Daemon {
    fn start(command: &mut Command, dir: &Path) -> Self {
        let child = command.current_dir(dir).stderr(Stdio::null()).spawn();
        Self(child.expect("install the packages that .ci/run lists"))
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

fn free_port() -> u16 {
    TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap()
        .port()
}

fn eventually<T>(condition: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let started = Instant::now();
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(
            started.elapsed() < Duration::from_mins(2),
            "timed out waiting until {condition}"
        );
        thread::sleep(Duration::from_millis(100));
    }
}

fn active_alerts(port: u16) -> Option<Vec<Value>> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).ok()?;
    stream
        .write_all(b"GET /api/v2/alerts?filter=alertname%3Dstopped HTTP/1.0\r\n\r\n")
        .ok()?;
    serde_json::from_str(io::read_to_string(stream).ok()?.split_once("\r\n\r\n")?.1).ok()
}

#[test]
fn alertmanager_alert_fires_is_renewed_and_resolves() {
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let dir = dir.path();
    fs::write(
        dir.join("am.yaml"),
        "{route: {receiver: none}, receivers: [{name: none}]}",
    )
    .unwrap();
    let _alertmanager = Daemon::start(
        Command::new("prometheus-alertmanager")
            .args([
                "--config.file=am.yaml",
                "--storage.path=am",
                "--cluster.listen-address=",
            ])
            .arg(format!("--web.listen-address=127.0.0.1:{port}")),
        dir,
    );
    let receiver = json!({"alertmanager": {"url": format!("http://127.0.0.1:{port}")}});
    let settings = json!({"hold_seconds": 0, "receivers": {"am": receiver}});
    fs::write(dir.join("notifications.yaml"), settings.to_string()).unwrap();
    fs::write(dir.join("hosts.yaml"), "all: {hosts: {}}").unwrap();
    let pooldeck = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_pooldeck"));
        command
            .current_dir(dir)
            .args(["--store=sqlite:pooldeck.db", "--inventory=hosts.yaml"])
            .args(args);
        command
    };
    let succeeds = |args: &[&str]| pooldeck(args).output().unwrap().status.success();
    assert!(!succeeds(&["stop"]), "a stop must not create a store");
    assert!(succeeds(&["run", "list"]));
    assert!(succeeds(&["stop"]));
    let _captain = Daemon::start(&mut pooldeck(&["captain"]), dir);

    let alert = eventually("the alert fires", || active_alerts(port)?.pop());
    assert_eq!(alert["labels"]["severity"], "warning");
    let renewed = eventually("it is renewed", || {
        active_alerts(port)?
            .pop()
            .filter(|it| it["endsAt"].as_str() > alert["endsAt"].as_str())
    });
    assert_eq!(renewed["fingerprint"], alert["fingerprint"]);
    assert!(pooldeck(&["resume"]).output().unwrap().status.success());
    eventually("it resolves", || active_alerts(port).filter(Vec::is_empty));
}

#[tokio::test]
async fn email_is_delivered_only_with_the_configured_security() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path();
    let request = "req -x509 -newkey rsa:2048 -nodes -subj /CN=smtp -keyout tls.key -out tls.crt \
                   -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    assert!(
        Command::new("openssl")
            .args(request.split(' '))
            .current_dir(dir)
            .output()
            .unwrap()
            .status
            .success()
    );
    fs::write(dir.join("password"), "s3cret\n").unwrap();
    fs::write(dir.join("wrong"), "wrong\n").unwrap();
    let message = Message::test(FleetId("f".to_owned()), Timestamp::now());
    let send = async |email: &Value| {
        let settings = json!({"receivers": {"mail": {"email": email}}}).to_string();
        Config::parse(dir, &settings).unwrap().receivers["mail"]
            .send(&message, message.at)
            .await
    };
    for tls in ["none", "starttls", "implicit"] {
        let port = free_port();
        let args = ["-c", include_str!("smtp_server.py"), &port.to_string(), tls];
        let _server = Daemon::start(Command::new("/usr/bin/python3").args(args), dir);
        eventually("aiosmtpd listens", || {
            TcpStream::connect(("127.0.0.1", port)).ok()
        });
        let mut email = json!({"host": "127.0.0.1", "port": port, "tls": tls, "from": "a@x.org", "to": ["b@x.org"]});
        let faults = if tls == "none" {
            vec![("tls", json!("starttls"))]
        } else {
            email["username"] = json!("ops");
            email["password_file"] = json!(dir.join("password"));
            email["ca_file"] = json!(dir.join("tls.crt"));
            vec![
                ("ca_file", Value::Null),
                ("password_file", json!(dir.join("wrong"))),
            ]
        };
        for (key, value) in faults {
            let mut faulty = email.clone();
            faulty[key] = value;
            assert!(send(&faulty).await.is_err(), "{faulty}");
        }
        send(&email).await.unwrap();
    }
    let mail = fs::read_to_string(dir.join("mail")).unwrap();
    assert_eq!(
        mail.matches("Subject: [FIRING] fleet: test notification")
            .count(),
        3,
        "{mail}"
    );
}
