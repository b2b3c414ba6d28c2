//! Pods that only look endangered, each beside the similar pod that really is.

use pooldeck_fixtures::{
    planning::{TestFleet, maintain, name, now, remove, resize},
    preview,
};
use pooldeck_model::{
    FleetId, RunId, ScriptVerb,
    host::network_mount::{NetworkMount, shared_mounts},
};
use pooldeck_planner::{
    ops::Plan,
    plan::{
        PlanContext, Site,
        pods::{PodRequirement, scale_down_blocker},
        script::{RunEnv, script},
    },
    steps::Action,
};
use serde_json::{Value, json};

use super::{
    verdicts::{confirmation, database, owned_by, row, summary},
    workloads,
    workloads::{HOST, other_replica, pod},
};

/// The reason for typed confirmation if no pod is at risk.
const ROUTINE: &str = "this affects 25% or more of web";

pub fn empty_dir() -> Value {
    json!({"name": "v", "emptyDir": {}})
}

fn host_path(path: &str) -> Value {
    json!({"name": "v", "hostPath": {"path": path}})
}

pub fn mounting(mut pod: Value, path: &str, volume: &Value) -> Value {
    pod["spec"]["volumes"] = json!([volume]);
    pod["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "v", "mountPath": path}]);
    pod
}

fn replica(app: &str) -> Value {
    owned_by("apps/v1", "ReplicaSet", app)
}

fn removal(fixture: &TestFleet) -> Plan {
    fixture.plan(&remove(&["s03"])).unwrap()
}

fn removal_row(pods: &[Value]) -> String {
    row(&web(pods), &remove(&["s03"]))
}

fn drain_variable(plan: &Plan, name: &str) -> Option<String> {
    let drain = plan.steps.iter().find(|step| step.action == Action::Drain);
    let run = RunEnv::new(FleetId("f".to_owned()), RunId(1), None);
    let mut script = script(drain.unwrap(), ScriptVerb::Apply, &run, plan);
    script.env.remove(name)
}

/// Returns a pool with `objects`. Each pod of a ReplicaSet or `StatefulSet` gets a plain replica on
/// s02, so that no eviction is an outage.
fn web(objects: &[Value]) -> TestFleet {
    let mut all = objects.to_vec();
    for object in objects {
        let owners = &object["metadata"]["ownerReferences"];
        if owners[0]["apiVersion"] == "apps/v1" && object["spec"]["nodeName"] == "s03" {
            let mut twin = pod(owners[0]["name"].as_str().unwrap(), "s02", "0", &json!({}));
            twin["metadata"]["ownerReferences"] = owners.clone();
            all.push(twin);
        }
    }
    workloads::web(&all)
}

fn autoscaling_blocker(fixture: &TestFleet) -> Option<String> {
    let context = PlanContext {
        fleet: &fixture.fleet,
        observed: &fixture.observed,
        now: now(),
        site: &Site::default(),
        simulates_drains: true,
    };
    let pool = &fixture.fleet.pools["web"];
    scale_down_blocker(&context, pool, &name("s03"), PodRequirement::MustReschedule)
}

#[test]
fn scratch_space_is_quiet_and_data_is_named_by_its_path() {
    let scratch = web(&[mounting(replica("app"), "/tmp", &empty_dir())]);
    assert_eq!(row(&scratch, &remove(&["s03"])), "✓ Reschedules");
    assert_eq!(confirmation(&removal(&scratch)), ROUTINE);
    assert_eq!(autoscaling_blocker(&scratch), None);

    let registry = web(&[mounting(replica("app"), "/registry", &empty_dir())]);
    assert_eq!(
        row(&registry, &remove(&["s03"])),
        "▲ Reschedules; loses ephemeral data in /registry"
    );
    assert_eq!(
        autoscaling_blocker(&registry).unwrap(),
        "a/app has local data"
    );

    let plan = removal(&registry);
    assert_eq!(confirmation(&plan), "the loss of pods or data is permanent");
    let summary = summary(&plan);
    assert!(
        summary.contains("▲ Loses ephemeral data of 1 pod\n"),
        "{summary}"
    );
}

#[test]
fn only_failures_and_losses_are_side_effects_and_each_changes_the_plan_id() {
    let plan = |pod: Value| removal(&web(&[pod]));
    let harmless = plan(mounting(replica("app"), "/tmp", &empty_dir()));
    assert_eq!(harmless.side_effects(), [""; 0]);

    let mut pinned = replica("app");
    pinned["spec"]["nodeSelector"] = json!({HOST: "s03"});
    let mut ids = vec![harmless.id];
    for pod in [
        pinned,
        mounting(replica("app"), "/data", &empty_dir()),
        mounting(replica("app"), "/data", &host_path("/srv")),
    ] {
        let plan = plan(pod);
        assert!(plan.side_effects()[0].contains("a/app"));
        assert!(!ids.contains(&plan.id));
        ids.push(plan.id);
    }
}

#[test]
fn drain_gets_the_pools_rule_for_empty_dirs() {
    const VARIABLE: &str = "POOLDECK_PROTECT_EMPTY_DIRS";

    let mut fixture = web(&[]);
    assert_eq!(drain_variable(&removal(&fixture), VARIABLE), None);

    let pool = fixture.fleet.pools.get_mut("web").unwrap();
    pool.settings.patching.protect_empty_dirs = true;
    assert_eq!(drain_variable(&removal(&fixture), VARIABLE).unwrap(), "1");
}

#[test]
fn annotated_pod_is_a_warning_and_its_worker_ranks_last() {
    for (key, value, shown) in [
        (
            "cluster-autoscaler.kubernetes.io/safe-to-evict",
            "false",
            "safe-to-evict=false",
        ),
        ("karpenter.sh/do-not-disrupt", "true", "do-not-disrupt"),
    ] {
        let mut annotated = replica("app");
        annotated["metadata"]["annotations"] = json!({key: value});
        let other = |app| pod(app, "s02", "1", &json!({}));
        let fixture = web(&[
            annotated,
            other("x"),
            other_replica("x"),
            other("y"),
            other_replica("y"),
        ]);

        assert_eq!(
            row(&fixture, &maintain("s03")),
            format!("▲ Reschedules; is annotated {shown}")
        );
        let plan = removal(&fixture);
        assert_eq!(confirmation(&plan), ROUTINE);
        assert_eq!(plan.summary.pods.safer_removal, Some(name("s02")));
        assert!(plan.side_effects()[0].contains(shown));

        let shrink = fixture.plan(&resize("web", "-8", "").into()).unwrap();
        assert_eq!(shrink.summary.outgoing[0].server, name("s02"));
    }
}

#[test]
fn operators_pod_belongs_to_its_node_unless_it_has_data_or_does_a_users_work() {
    let pinned = |kind, path| {
        let pod = owned_by("example.org/v1", kind, "agent");
        let mut pod = mounting(pod, "/host", &host_path(path));
        pod["metadata"]["managedFields"] = json!([{"fieldsV1": {"f:spec": {"f:nodeName": {}}}}]);
        pod
    };

    let fixture = web(&[pinned(
        "InstanceManager",
        "/var/lib/longhorn/engine-binaries/",
    )]);
    for request in [remove(&["s03"]), maintain("s03")] {
        assert_eq!(row(&fixture, &request), "✓ Serves only its own node");
    }
    assert_eq!(autoscaling_blocker(&fixture), None);

    // The drain must not wait for a replacement.
    let plan = removal(&fixture);
    assert_eq!(confirmation(&plan), ROUTINE);
    assert_eq!(
        drain_variable(&plan, "POOLDECK_PREDICTED_LOSSES").unwrap(),
        "a/InstanceManager/agent=1"
    );

    for (kind, path) in [
        ("InstanceManager", "/var/lib/longhorn/replicas"),
        ("Workflow", "/"),
        ("VirtualMachineInstance", "/"),
    ] {
        let row = removal_row(&[pinned(kind, path)]);
        assert!(row.starts_with('✕'), "{kind}: {row}");
    }
}

#[test]
fn pinned_deployment_fails_unless_it_exists_for_its_node() {
    for (app, path, mark) in [
        ("rook-ceph-crashcollector", "/var/lib/rook/ceph/crash", '✓'),
        ("rook-ceph-mon", "/var/lib/rook/mon-a/data", '✕'),
        ("shop", "/var/log", '✕'),
    ] {
        let mut pod = mounting(replica(app), "/host", &host_path(path));
        pod["spec"]["nodeSelector"] = json!({HOST: "s03"});
        let row = row(&workloads::web(&[pod]), &remove(&["s03"]));
        assert!(row.starts_with(mark), "{app}: {row}");
    }
}

#[test]
fn owner_that_is_no_controller_may_recreate_its_pod_only_if_it_is_a_custom_resource() {
    for (api_version, kind, mark) in [
        ("operators.coreos.com/v1alpha1", "CatalogSource", '?'),
        ("v1", "ConfigMap", '✕'),
    ] {
        let mut pod = owned_by(api_version, kind, "catalog");
        pod["metadata"]["ownerReferences"][0]["controller"] = false.into();
        let fixture = web(&[pod]);

        let row = row(&fixture, &remove(&["s03"]));
        assert!(row.starts_with(mark), "{kind}: {row}");
        assert_eq!(confirmation(&removal(&fixture)) == ROUTINE, mark == '?');
    }
}

#[test]
fn one_pod_of_a_gang_interrupts_the_others() {
    let member = |node: &str| {
        let mut pod = owned_by("batch/v1", "Job", "train");
        pod["metadata"]["name"] = node.into();
        pod["metadata"]["annotations"] = json!({"kueue.x-k8s.io/workload": "job-train"});
        pod["spec"]["nodeName"] = node.into();
        pod
    };

    assert_eq!(
        removal_row(&[member("s02"), member("s03")]),
        "▲ Reschedules; its work starts again; all 2 pods of its gang lose their work"
    );
    assert_eq!(
        removal_row(&[member("s03")]),
        "✓ Reschedules; its work starts again"
    );
}

/// Returns a pool in which the `servers` have mounted /mnt/nas, as the captain sees it.
fn with_nas(objects: &[Value], servers: &[&str]) -> TestFleet {
    let mut fixture = web(objects);
    for server in servers {
        let status = fixture.observed.servers.get_mut(*server).unwrap();
        let devices = &mut status.facts.as_mut().unwrap().devices;
        devices.network_mounts.insert(NetworkMount {
            source: "nas:/export".to_owned(),
            target: "/mnt/nas".to_owned(),
        });
    }

    let mounts = shared_mounts(&fixture.fleet.pools["web"], &fixture.observed);
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.discount_shared_mounts(&mounts);
    fixture
}

#[test]
fn host_path_follows_its_pod_only_on_a_mount_that_all_workers_share() {
    let inline = |path| [mounting(replica("db"), "/data", &host_path(path))];
    let volume = database(json!({"hostPath": {"path": "/mnt/nas/db"}}));

    for (objects, consent) in [
        (&inline("/mnt/nas/db")[..], "a/ReplicaSet/db"),
        (&volume[..], "a/StatefulSet/db/volume"),
    ] {
        let shared = with_nas(objects, &["s02", "s03"]);
        assert_eq!(row(&shared, &remove(&["s03"])), "✓ Reschedules");
        assert_eq!(autoscaling_blocker(&shared), None);

        let plan = removal(&shared);
        assert_eq!(confirmation(&plan), ROUTINE);
        assert_eq!(drain_variable(&plan, "POOLDECK_MAY_LOSE").unwrap(), consent);
        assert!(!summary(&plan).contains("stays on"));

        let unshared = with_nas(objects, &["s03"]);
        assert!(row(&unshared, &remove(&["s03"])).starts_with('✕'));
    }

    let beside = with_nas(&inline("/mnt/nas2"), &["s02", "s03"]);
    assert!(row(&beside, &remove(&["s03"])).starts_with('✕'));
}

#[test]
fn new_worker_without_the_shared_mount_is_a_doubt() {
    let pods = [mounting(replica("db"), "/data", &host_path("/mnt/nas/db"))];
    let mut swap = resize("web", "", "");
    swap.add = [name("s04")].into();
    swap.remove = [name("s03")].into();

    assert_eq!(
        row(&with_nas(&pods, &["s02", "s03"]), &swap.into()),
        "? Uncertain: may start on s04, which has not mounted /mnt/nas"
    );
}

#[test]
fn names_are_aligned_and_shortened_only_in_a_narrow_view() {
    let long = "kube-state-metrics-of-the-staging-cluster-b";
    let plan = removal(&web(&[replica("db"), replica(long)]));
    let table = preview::review(&plan).workloads;
    let prefixes = |columns| [0, 1].map(|index| table.prefix(&table.rows[index], columns));

    assert_eq!(prefixes(80).map(|text| text.chars().count()), [50, 50]);
    assert!(prefixes(80)[1].contains("cluster-b"));
    assert!(prefixes(120)[1].contains(long));
}
