//! Changing a pool's sources, passwords, and the end of life of its version.

use std::{fs, path::Path};

use pooldeck_model::Repos;
use pooldeck_planner::ops::SetSources;
use pooldeck_sim::prng::CANARY;
use pooldeck_state::{
    run::{Outcome, manual::ManualProcedure},
    store::{Store, command::CommandKind},
};
use pooldeck_status::{AlertKind, FleetStatus};
use serde_json::json;

use crate::support::site::{TestSite, resize};

fn private_registry(password_file: &Path) -> Repos {
    serde_json::from_value(json!({
        "images": "harbor.example/k8s",
        "registry_credentials": {"harbor.example": {"username": "robot", "password_file": password_file}},
        "proxy": {"url": "http://proxy.example", "username": "ops", "password_file": password_file},
    }))
    .unwrap()
}

/// The `NoSecret` invariant also looks for the password in every commit and script variable.
#[tokio::test(start_paused = true)]
async fn pool_moves_to_a_private_registry_without_storing_its_password() {
    let dir = tempfile::tempdir().unwrap();
    let password_file = dir.path().join("password");
    let repos = private_registry(&password_file);
    let mut site = TestSite::small();
    for server in site.fleet.inventory.values_mut() {
        server.repos = repos.clone();
    }
    let _captain = site.captain();
    let pool = "web".parse().unwrap();
    let id = site.start(SetSources { pool }.into()).await;
    site.idle_until("paused", |it| it.runs[&id].paused.clone())
        .await;
    let failure = format!("{:?}", site.run(id).failure);
    assert!(
        failure.contains("cannot read the password for the proxy"),
        "{failure}"
    );

    fs::write(&password_file, CANARY).unwrap();
    let manual = ManualProcedure::new(&site.run(id), &site.snapshot().fleet).script();
    assert!(manual.contains("harbor.example"));
    site.submit(CommandKind::Resume(id)).await;
    assert_eq!(site.wait_for_outcome(id).await, Outcome::Succeeded);
    assert_eq!(site.pool("web").unwrap().repos, repos);

    let grow = site.start(resize("web", "+1")).await;
    assert_eq!(site.wait_for_outcome(grow).await, Outcome::Succeeded);
    assert_eq!(site.run(grow).plan().pool.as_ref().unwrap().repos, repos);
    let stored = format!(
        "{manual} {:?} {:?}",
        site.store.list("").unwrap(),
        site.store.read_cache("").unwrap()
    );
    // The second form is `robot:canary` in base64.
    for password in [CANARY, "cm9ib3Q6Y2FuYXJ5"] {
        assert!(!stored.contains(password));
    }
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn end_of_life_alert_follows_the_versions_of_the_nodes() {
    let site = TestSite::small();
    let _captain = site.captain();
    site.plan(&resize("web", "+1")).await.unwrap();
    let alerts = |version: &str, day: &str| {
        let mut snapshot = site.snapshot();
        for node in snapshot
            .observed
            .pools
            .get_mut("web")
            .unwrap()
            .nodes
            .values_mut()
        {
            version.clone_into(&mut node.version);
        }
        let status = FleetStatus::new(snapshot, format!("{day}T12:00:00Z").parse().unwrap());
        status
            .alerts
            .iter()
            .any(|it| it.kind == AlertKind::EndOfLife && it.subject == "web")
    };
    assert!(!alerts("v1.35.4", "2027-01-29"));
    assert!(alerts("v1.35.4", "2027-01-30"));
    assert!(!alerts("v1.99.0", "2040-01-01"));
}
