//! `server check` and creates with a source that does not work.

use pooldeck_model::{PreflightFinding, ServerName};

use super::{SIZES, json::assert_matches_schema, support::CliFleet};

const MESSAGE: &str = "mirror.example does not have the image flannel:v9";

#[test]
fn check_prints_versions_and_names_a_missing_image() {
    let fleet = CliFleet::new(&SIZES).probed();
    let passed = fleet.run("server check");
    let versions = "Available to s01, s02, s03, s04:\n  Kubernetes 1.37.3-1.1, containerd.io 2.3.7-1, 10 images\n";
    assert!(
        passed.code == 0 && passed.stdout.contains(versions),
        "{passed:?}"
    );

    let worker: ServerName = "s02".parse().unwrap();
    let finding = PreflightFinding::error("image", MESSAGE, "copy it");
    (fleet.rack).machine(&worker, |host| host.disk.source_findings.push(finding));
    let failed = fleet.run("server check");
    assert!(
        failed.code == 1 && failed.stdout.contains(MESSAGE),
        "{failed:?}"
    );
    let report = fleet.json("server check s02");
    assert_matches_schema(&report, "ServerCheckJson");
    let server = &report["servers"][0];
    assert_eq!(server["sources"]["packages"]["kubelet"], "1.37.3-1.1");
    // A pool may have other sources than the inventory, so the server can still be selected.
    assert_eq!(server["availability"], "spare");

    let created = fleet.run("pool create web --server s02 --yes --wait");
    assert_eq!(created.code, 1, "{created:?}");
    assert!(created.stdout.contains(MESSAGE), "{created:?}");
    assert!(created.stderr.contains("support-bundle"), "{created:?}");
    let installed = fleet
        .rack
        .machine(&worker, |host| host.disk.packages.clone());
    assert_eq!(installed, Some(None));
    assert!(fleet.run("run show 1").stdout.contains("support-bundle"));

    fleet
        .rack
        .machine(&worker, |host| host.disk.source_findings.clear());
    assert_eq!(fleet.run("server check s02").code, 0);
}
