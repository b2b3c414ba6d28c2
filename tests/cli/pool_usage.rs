//! `pool usage` and `pool logs`.

use std::{collections::BTreeMap, fs, io::Read, os::unix::fs::PermissionsExt, path::Path};

use flate2::read::GzDecoder;
use pooldeck_model::Bytes;
use pooldeck_sim::ApiFault;
use pooldeck_state::store::{Store, sqlite::SqliteStore};
use serde_json::{Value, json};

use super::{
    SIZES,
    json::assert_matches_schema,
    support::{CliFleet, eventually},
};

/// Returns a fleet whose pool `web` has the control plane s01 and the worker s02.
pub fn fleet() -> CliFleet {
    let fleet = CliFleet::new(&SIZES).probed();
    let created = fleet.run("pool create web --server s02 --yes --wait");
    assert_eq!(created.code, 0, "{created:?}");
    fleet
}

/// Returns the files of an archive, without the name of their directory.
pub fn unpack(file: &Path) -> BTreeMap<String, String> {
    let mut archive = tar::Archive::new(GzDecoder::new(fs::File::open(file).unwrap()));
    let entries = archive.entries().unwrap().map(|entry| {
        let (mut entry, mut text) = (entry.unwrap(), String::new());
        entry.read_to_string(&mut text).unwrap();
        let path = entry.path().unwrap().display().to_string();
        (path.split_once('/').unwrap().1.to_owned(), text)
    });
    entries.collect()
}

/// Interrupts the watch of `web`. A new watch samples the usage without waiting for the interval.
fn restart_watch(fleet: &CliFleet) {
    let rack = &fleet.rack;
    rack.with(|world| {
        world
            .api_faults
            .insert("web".to_owned(), ApiFault::Unavailable)
    });
    fleet.await_store("the watch has failed", |snapshot| {
        snapshot.observed.pools["web"].error.is_some()
    });
    rack.with(|world| world.api_faults.clear());
}

#[test]
fn usage_follows_the_label_setting_and_metrics_server() {
    let fleet = fleet();
    let rack = &fleet.rack;
    rack.deploy("web", "shop/api", 2, None, (500, Bytes::gib(1)));
    rack.cluster("web", |cluster| {
        let labels = [("owner".to_owned(), "ann".to_owned())].into();
        cluster.namespace_labels.insert("shop".to_owned(), labels);
        let claim = ("shop".to_owned(), Bytes::gib(30));
        cluster.volume_claims.push(claim);
    });
    assert_eq!(fleet.run("pool set web --usage-label a=b").code, 2);
    assert_eq!(fleet.run("pool set web --usage-label owner").code, 0);
    let ann = |is_ready: fn(&Value) -> bool| {
        eventually("the group is sampled", || {
            let report = fleet.json("pool usage web --by label");
            assert_matches_schema(&report, "PoolUsageJson");
            let mut groups = report["groups"].as_array()?.iter();
            groups
                .find(|it| it["name"] == "ann" && is_ready(it))
                .cloned()
        })
    };
    let group = ann(|it| it["pods"] == 2);
    assert_eq!(group["cpu_requested_millicores"]["current"], 1000);
    assert_eq!(group["cpu_used_millicores"]["current"], Value::Null);
    let table = fleet.run("pool usage web");
    let row = table.stdout.lines().find(|it| it.starts_with("shop "));
    let cells = row.unwrap().split_whitespace().collect::<Vec<_>>();
    assert_eq!(
        cells,
        ["shop", "2", "-", "-", "1", "-", "-", "2", "22", "30"]
    );
    assert!(table.stderr.contains("addon enable web metrics-server"));
    let csv = fleet.run("pool usage web --by label -o csv").stdout;
    assert!(csv.starts_with("time,owner,") && csv.contains("Z,ann,,"));

    fleet.skip_addon_startup();
    fleet.json("addon enable web metrics-server --yes --wait");
    restart_watch(&fleet);
    ann(|it| it["cpu_used_millicores"]["current"].as_u64() > Some(0));
    assert_eq!(fleet.run("pool usage web").stderr, "");

    let totals = eventually("some usage is on record", || {
        let totals = fleet.json("pool usage");
        totals["total"].is_object().then_some(totals)
    });
    assert_matches_schema(&totals, "UsageTotalsJson");
    let csv = fleet.run("pool usage -o csv");
    assert!(csv.stdout.contains("ann,web,"), "{csv:?}");
    assert!(csv.stderr.contains("is incomplete"), "{csv:?}");
}

#[test]
fn logs_are_private_bounded_and_report_what_is_missing() {
    const TOKEN: &str = "abcdef.0123456789abcdef";
    let fleet = fleet();
    let (rack, dir) = (&fleet.rack, fleet.dir.path());
    rack.cluster("web", |it| {
        it.tokens.insert(TOKEN.to_owned(), jiff::Timestamp::MAX)
    });
    let all = fleet.json("pool logs web --limit-bytes 1024");
    assert_matches_schema(&all, "PoolLogsJson");
    assert_eq!(all["missing"], json!([]));
    let file = Path::new(all["file"].as_str().unwrap());
    let mode = fs::metadata(file).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let mut files = unpack(file);
    let manifest: Value = serde_json::from_str(&files.remove("manifest.json").unwrap()).unwrap();
    assert_eq!(manifest["files"], all["files"]);
    assert_eq!(
        files
            .keys()
            .map(String::as_str)
            .collect::<Vec<_>>()
            .join(" "),
        "events.log s01/containerd.log s01/denials.log s01/etcd.log s01/kernel.log \
         s01/kube-apiserver.log s01/kube-controller-manager.log s01/kube-scheduler.log \
         s01/kubelet.log s01/packages.log s02/containerd.log s02/denials.log s02/kernel.log \
         s02/kubelet.log s02/packages.log"
    );
    assert!(files.values().all(|it| it.len() <= 1024));
    assert_eq!(all["files"][1]["truncated"], true);
    let kubelet = &files["s02/kubelet.log"];
    assert!(kubelet.contains("abcdef.(redacted)") && !kubelet.contains(TOKEN));
    let store = SqliteStore::open_read_only(&dir.join("store.db")).unwrap();
    assert_eq!(store.read_cache("logs/").unwrap().len(), 0);
    let history = fleet.run("timeline").stdout;
    assert!(history.contains("collect the logs of web"), "{history}");

    rack.power_off(&"s01".parse().unwrap());
    let partial = fleet.run("pool logs web --since 2m --file partial.tar.gz");
    assert_eq!(partial.code, 0, "{partial:?}");
    assert!(
        partial
            .stdout
            .ends_with("5 logs, 0 truncated, 10 missing\n")
    );
    for warning in ["missing events: ", "kube-scheduler, etcd of s01: "] {
        assert!(partial.stderr.contains(warning), "{partial:?}");
    }
    let files = unpack(&dir.join("partial.tar.gz"));
    assert!(files["s02/packages.log"].contains("kubelet"));

    for (flags, code) in [
        ("--server s01", 1),
        ("--server s04", 1),
        ("--read-only", 1),
        ("--file partial.tar.gz", 2),
        ("--since 200h", 2),
        ("--limit-bytes 9999999", 2),
    ] {
        let output = fleet.run(&format!("pool logs web {flags}"));
        assert_eq!(output.code, code, "{flags}: {output:?}");
    }
}
