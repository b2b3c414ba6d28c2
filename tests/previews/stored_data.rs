//! Servers that hold data, from API objects and probe output.

use pooldeck_external::{k8s::snapshot::from_objects, ssh::probe};
use pooldeck_fixtures::{
    planning::{
        TestFleet, create, destroy, fleet_of, maintain, name, now, pool, remove, resize, server,
    },
    preview::preview,
};
use pooldeck_model::fleet::data_record::DataRecord;
use pooldeck_planner::{
    ops::{Move, Plan, Replace, Request},
    plan::{Confirmation, PlanContext, Site, checks::stored_data::removal_obstacle},
};
use serde_json::{Value, json};

use super::what_if::predict;

const WORKERS: [&str; 5] = ["s02", "s03", "s04", "s05", "s06"];

/// Returns `web` with [`WORKERS`], `batch` with the worker s08, and the spare s09. All have 8 cores.
fn fleet() -> TestFleet {
    let mut fixture = fleet_of((1..=9).map(|number| server(&format!("s0{number}")).size(8, 32)))
        .pool("web", "s01", &WORKERS)
        .pool("batch", "s07", &["s08"]);
    fixture
        .fleet
        .pools
        .get_mut("web")
        .unwrap()
        .settings
        .protected = false;
    fixture
}

fn probe(fixture: &mut TestFleet, server: &str, lines: &str) {
    let output = format!("pooldeck-probe-1\n{lines}\npooldeck-probe-end\n");
    let status = fixture.observed.servers.get_mut(server).unwrap();
    status.facts.as_mut().unwrap().devices = probe::parse(&output, now()).unwrap().0.devices;
}

/// Sets the data of the Node s02 from its annotations and the cluster's other objects.
fn watch(fixture: &mut TestFleet, annotations: &Value, objects: &[Value]) {
    let node = json!({"kind": "Node", "metadata": {"name": "s02", "annotations": annotations}});
    let watched = from_objects(&[objects, &[node]].concat(), now()).unwrap();
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.nodes.get_mut("s02").unwrap().data = watched.nodes["s02"].data.clone();
}

/// Stores the server's current record, as the captain does.
fn record<'a>(fixture: &'a mut TestFleet, server: &str) -> &'a mut DataRecord {
    let current = DataRecord::current(&fixture.fleet, &fixture.observed, &name(server));
    let stored = fixture.fleet.data.entry(name(server)).or_default();
    *stored = current;
    stored
}

fn volume(claim: &str, phase: &str, node: Option<&str>, mut spec: Value) -> Value {
    spec["claimRef"] = json!({"namespace": "db", "name": claim});
    if let Some(node) = node {
        let expression = json!({"key": "example.org/node", "operator": "In", "values": [node]});
        spec["nodeAffinity"] =
            json!({"required": {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}});
    }
    json!({"kind": "PersistentVolume", "metadata": {"name": claim}, "spec": spec, "status": {"phase": phase}})
}

fn local(claim: &str, phase: &str, path: &str) -> Value {
    volume(claim, phase, Some("s02"), json!({"local": {"path": path}}))
}

#[track_caller]
fn assert_shows(plan: &Plan, text: &str) {
    let shown = preview(plan);
    assert!(shown.contains(text), "{shown}");
}

#[test]
fn removing_a_server_with_replicas_needs_typed_confirmation() {
    let harmless = fleet().plan(&remove(&["s02"])).unwrap();
    assert_eq!(harmless.summary.confirm, Confirmation::Yes);

    let mut probed = fleet();
    probe(&mut probed, "s02", "ceph_osd=/dev/sdb\nceph_osd=/dev/sdc");
    let mut annotated = fleet();
    watch(
        &mut annotated,
        &json!({"pooldeck/holds-data": "MinIO\n/srv"}),
        &[],
    );

    for (fixture, data) in [
        (probed, "Ceph OSD data (/dev/sdb, /dev/sdc)"),
        (annotated, "declared data (MinIO /srv)"),
    ] {
        for request in [
            remove(&["s02"]),
            Replace::new(pool("web"), name("s02")).into(),
            Move::one(name("s02"), pool("web"), pool("batch")).into(),
        ] {
            let plan = fixture.plan(&request).unwrap();
            assert_shows(
                &plan,
                &format!("Down      Loses access to {data} on s02; evacuate it first"),
            );
            assert_ne!(plan.summary.confirm, Confirmation::Yes);
        }

        let temporary = fixture.plan(&maintain("s02")).unwrap();
        assert!(!preview(&temporary).contains(data));
        let findings = predict(&fixture, "s02").findings();
        assert!(
            findings
                .iter()
                .any(|(_, text)| text.starts_with("Loses access to"))
        );
    }
}

#[test]
fn shrink_by_size_never_selects_a_server_with_replicas() {
    let mut fixture = fleet();
    for worker in ["s02", "s03", "s05", "s06"] {
        probe(&mut fixture, worker, "longhorn=/var/lib/longhorn/replicas");
    }
    let error = fixture.plan(&resize("web", "-16", "").into()).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("cannot select s02, s03, s05, s06"),
        "{error}"
    );

    let mut shrink = resize("web", "24", "96GiB");
    shrink.shrink = true;
    let shrink = Request::from(shrink);

    let plan = fixture.plan(&shrink).unwrap();
    assert_eq!(plan.policy.leaving, [name("s04")].into());
    assert_shows(&plan, "removed only by name: s02, s03, s05, s06");

    probe(&mut fixture, "s04", "ceph_monitor=/var/lib/rook");
    let error = fixture
        .plan(&shrink)
        .unwrap()
        .summary
        .cannot_shrink
        .unwrap();
    assert!(error.to_string().contains("evacuate s02"), "{error}");
}

#[test]
fn evacuated_server_holds_nothing() {
    let mut fixture = fleet();
    probe(&mut fixture, "s02", "longhorn=/var/lib/longhorn/replicas");
    watch(
        &mut fixture,
        &json!({"pooldeck/holds-data": ""}),
        &[local("orders", "Bound", "/srv")],
    );
    assert!(!record(&mut fixture, "s02").is_empty());

    probe(&mut fixture, "s02", "");
    watch(&mut fixture, &json!({}), &[]);
    assert!(record(&mut fixture, "s02").is_empty());
}

#[test]
fn preview_separates_deleted_data_from_data_that_stays() {
    let mut fixture = fleet();
    let csi = json!({"csi": {"driver": "topolvm.io", "volumeHandle": "lv1"}});
    let objects = [
        local("orders", "Bound", "/srv/orders"),
        local("old", "Released", "/srv/old"),
        local("reserved", "Available", "/srv/empty"),
        local("cache", "Bound", "/var/lib/pooldeck-volumes/pvc-1_db_cache"),
        volume("lvm", "Bound", Some("s02"), csi.clone()),
        volume("remote", "Bound", None, csi),
    ];
    watch(&mut fixture, &json!({}), &objects);
    probe(&mut fixture, "s02", "local_volumes=1 pvc-1_db_cache");

    let staying = "a PersistentVolume (db/lvm in topolvm.io as lv1), a PersistentVolume (db/old at /srv/old), \
        a PersistentVolume (db/orders at /srv/orders)\n";
    for request in [
        remove(&["s02"]),
        destroy("web", false),
        destroy("web", true),
    ] {
        let plan = fixture.plan(&request).unwrap();
        assert_shows(&plan, "on s02: db/cache; the cleanup deletes it");
        assert_shows(&plan, &format!("Data stays on s02: {staying}"));
    }

    let request = Move::one(name("s02"), pool("web"), pool("batch"));
    let join = fixture.plan(&request.into()).unwrap().next.unwrap();
    assert_shows(
        &join,
        &format!("data of pool web, which batch can read: {staying}"),
    );
}

#[test]
fn volumes_are_remembered_without_their_pod_and_their_cluster() {
    let mut fixture = fleet();
    let mount = json!({"name": "d", "persistentVolumeClaim": {"claimName": "pg"}});
    let objects = [
        local("orders", "Bound", "/srv/orders"),
        volume(
            "pg",
            "Bound",
            None,
            json!({"hostPath": {"path": "/srv/pg"}}),
        ),
        json!({"kind": "Pod", "metadata": {"namespace": "db", "name": "pg"},
            "spec": {"nodeName": "s02", "containers": [], "volumes": [mount]}}),
    ];
    for objects in [&objects[..], &objects[..2]] {
        watch(&mut fixture, &json!({}), objects);
        record(&mut fixture, "s02");
    }

    fixture.observed.pools.clear();
    let plan = fixture.plan(&destroy("web", true)).unwrap();
    assert_shows(&plan, "db/orders at /srv/orders");
    assert_shows(&plan, "db/pg at /srv/pg");
}

/// Returns the pod `db/pg-0` on s02, which writes to the `hostPath` `path`.
fn host_path_pod(path: &str, has_controller: bool) -> Value {
    let mut pod = json!({"kind": "Pod", "metadata": {"namespace": "db", "name": "pg-0"}, "spec": {
        "nodeName": "s02",
        "containers": [{"name": "pg", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        "volumes": [{"name": "data", "hostPath": {"path": path}}],
    }});
    if has_controller {
        pod["metadata"]["ownerReferences"] = json!([
            {"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "pg", "uid": "1", "controller": true}
        ]);
    }
    pod
}

#[test]
fn data_in_a_host_path_is_recorded_and_keeps_automation_from_removing_its_server() {
    for (pod, has_data) in [
        (host_path_pod("/srv/pg", true), true),
        (host_path_pod("/var/log", true), false),
        (host_path_pod("/var/lib/pooldeck-volumes", false), false),
    ] {
        let mut fixture = fleet();
        watch(&mut fixture, &json!({}), std::slice::from_ref(&pod));
        let held = record(&mut fixture, "s02").held.to_string();
        assert_eq!(held.contains("hostPath of db/pg"), has_data, "{held}");

        let node = json!({"kind": "Node", "metadata": {"name": "s02"}});
        let cluster = from_objects(&[pod, node], now()).unwrap();
        let context = PlanContext {
            fleet: &fixture.fleet,
            observed: &fixture.observed,
            now: now(),
            site: &Site::default(),
            simulates_drains: false,
        };
        assert_eq!(
            removal_obstacle(&context, &cluster, &name("s02")).as_deref(),
            has_data.then_some("db/pg-0 has data in a hostPath")
        );
    }
}

#[test]
fn many_long_volumes_neither_fill_the_record_nor_hide_replicas() {
    let mut fixture = fleet();
    let volumes: Vec<_> = (0..50)
        .map(|number| local(&number.to_string(), "Bound", &"/x".repeat(500)))
        .collect();
    watch(&mut fixture, &json!({}), &volumes);
    probe(&mut fixture, "s02", "ceph_osd=/dev/sdb");

    let first = record(&mut fixture, "s02").clone();
    let text = first.held.to_string();
    assert!(
        text.starts_with("Ceph") && text.ends_with("and more") && text.len() < 2000,
        "{text}"
    );
    assert_eq!(*record(&mut fixture, "s02"), first);
}

#[test]
fn spare_with_unexplained_replicas_joins_only_by_name_until_released() {
    let mut fixture = fleet();
    fixture.add(server("s10").size(8, 32));
    for spare in ["s09", "s10"] {
        probe(&mut fixture, spare, "ceph_osd=/dev/sdb");
    }
    let requests: [Request; 3] = [
        resize("web", "+8", "").into(),
        create("db", 8, 1).into(),
        Replace::new(pool("web"), name("s02")).into(),
    ];
    assert!(
        requests
            .iter()
            .all(|request| fixture.plan(request).is_err())
    );

    let mut by_name = create("db", 0, 0);
    by_name.control_plane_servers = [name("s09")].into();
    by_name.servers = [name("s10")].into();
    assert_shows(
        &fixture.plan(&by_name.into()).unwrap(),
        "still has data of an earlier installation",
    );

    for spare in ["s09", "s10"] {
        record(&mut fixture, spare).leftovers.clear();
        // Device names can change at a reboot.
        probe(&mut fixture, spare, "ceph_osd=/dev/sdc");
    }
    assert!(requests.iter().all(|request| fixture.plan(request).is_ok()));
}

#[test]
fn disk_is_remembered_while_its_signature_cannot_be_read() {
    let mut fixture = fleet();
    for (output, has_replicas) in [
        ("ceph_osd=/dev/sdb", true),
        ("signatures_unknown=1", true),
        ("", false),
    ] {
        probe(&mut fixture, "s02", output);
        assert_eq!(
            !record(&mut fixture, "s02").replicas().is_empty(),
            has_replicas,
            "{output}"
        );
    }
}
