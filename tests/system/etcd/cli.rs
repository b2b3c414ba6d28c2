//! The CLI and a simulated fleet on an etcd store.

use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use super::cluster::{Cluster, eventually};

fn command(store: &str, line: &str) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_pooldeck"));
    command
        .env("POOLDECK_STORE", store)
        .args(line.split(' '))
        .stdin(Stdio::null());
    command
}

fn json(store: &str, line: &str) -> Option<Value> {
    let output = command(store, line).args(["-o", "json"]).output().unwrap();
    output
        .status
        .success()
        .then(|| serde_json::from_slice(&output.stdout).unwrap())
}

fn error(store: &str, line: &str) -> String {
    let output = command(store, line).output().unwrap();
    assert!(!output.status.success(), "`{line}` succeeded");
    String::from_utf8(output.stderr).unwrap()
}

/// A demo whose captain is active.
struct Demo(Child);

impl Demo {
    fn start(store: &str) -> Self {
        let mut command = command(store, "demo --headless --store");
        let demo = Self(command.arg(store).stderr(Stdio::null()).spawn().unwrap());
        eventually("the captain is active", || {
            json(store, "store status").filter(|it| it["lease_holder"] == "demo")
        });
        demo
    }
}

impl Drop for Demo {
    fn drop(&mut self) {
        kill_process(Pid::from_child(&self.0), Signal::TERM).ok();
        drop(self.0.wait());
    }
}

#[test]
fn fleet_moves_to_etcd_and_back() {
    let etcd = Cluster::start(1);
    let sqlite = |name: &str| format!("sqlite:{}", etcd.dir.path().join(name).display());
    let (old, new, elsewhere) = (sqlite("old.db"), etcd.url("active"), etcd.url("elsewhere"));
    let migrate = format!("store migrate --to {new}");
    let demo = Demo::start(&old);
    assert!(error(&old, &format!("{migrate} --yes")).contains("a captain is using"));
    drop(demo);
    let before = json(&old, "store status").unwrap();
    assert_eq!(
        json(&old, &format!("{migrate} --plan-only")).unwrap()["migrated"],
        false
    );
    assert!(error(&old, &migrate).contains("confirmation required"));
    assert_eq!(etcd.count("/"), 0);
    assert_eq!(
        json(&old, &format!("{migrate} --yes")).unwrap()["migrated"],
        true
    );
    assert!(error(&old, "store status").contains("was migrated to etcd://"));
    assert!(error(&old, "pool list").contains("was migrated to etcd://"));
    assert!(error(&new, "pool destroy web --plan-only").contains("no captain is active"));

    let demo = Demo::start(&new);
    let is_active = |status: &Value| status["captains"][0]["role"] == "active";
    let after = eventually("it is listed", || {
        json(&elsewhere, "store status").filter(is_active)
    });
    assert_eq!(after["fleet"], before["fleet"]);
    assert!(after["epoch"].as_u64() > before["epoch"].as_u64());
    assert_eq!(after["endpoints"][0]["leader"], true);
    assert!(json(&new, "fleet set --reserve-spares 1").is_some());
    assert!(error(&elsewhere, "pool destroy web --plan-only").contains("--api URL"));
    assert!(error(&elsewhere, "store forget demo --yes").contains("a captain is running"));
    drop(demo);

    assert_eq!(
        json(&new, "store status").unwrap()["captains"][0]["role"],
        "down"
    );
    assert!(json(&new, "store forget demo --yes").is_some());
    assert!(
        json(
            &new,
            &format!("store migrate --yes --to {}", sqlite("back.db"))
        )
        .is_some()
    );
    assert_eq!(
        json(&sqlite("back.db"), "--read-only fleet show").unwrap()["reserve_spares"],
        1
    );
}

#[test]
fn released_format_is_upgraded_and_others_are_refused() {
    let etcd = Cluster::start(1);
    let (store, url) = (etcd.store_on("a"), etcd.url("a"));
    let incident = r#"{"kind":"outage","target":{"Pool":"web"},"pool":"web","severity":"critical",
        "message":"down","started_at":"2026-12-01T00:00:00Z","ended_at":"2026-12-01T00:05:00Z","cleared":true,"count":1}"#;
    let commit = pooldeck_state::store::Commit {
        writes: [("incident/1".to_owned(), Some(incident.to_owned()))].into(),
        ..Default::default()
    };
    store.commit(&commit).unwrap();
    let head =
        |format| serde_json::json!({"format": format, "fleet": store.fleet(), "revision": 1});
    let set_format = |format: u32| {
        let put = async |it: &mut etcd_client::Client| {
            it.put("/test/meta/head", head(format).to_string(), None)
                .await
        };
        etcd.call(0, put).unwrap();
    };

    set_format(99);
    assert!(error(&url, "store upgrade --plan-only").contains("a newer pooldeck"));

    let all_keys = || {
        let get = async |client: &mut etcd_client::Client| {
            let options = etcd_client::GetOptions::new().with_prefix();
            client.get("/test/", Some(options)).await
        };
        format!("{:?}", etcd.call(0, get).unwrap().kvs())
    };
    set_format(18);
    let before = all_keys();
    for line in ["timeline", "store upgrade --yes"] {
        let message = error(&url, line);
        assert!(message.contains("cannot be upgraded"), "{message}");
        assert!(message.contains("choose a new prefix"), "{message}");
    }
    assert_eq!(all_keys(), before);

    set_format(19);
    assert!(error(&url, "timeline").contains("store upgrade`"));
    let upgraded = json(&url, "store upgrade --yes").unwrap();
    let backup = format!("sqlite:{}", upgraded["backup"].as_str().unwrap());
    assert_eq!(
        json(&backup, "store upgrade --plan-only").unwrap()["from_format"],
        19
    );

    let entries = json(&url, "timeline --since 2026-01-01T00:00:00Z").unwrap();
    assert_eq!(entries["timeline"][0]["description"], "web: down");
}
