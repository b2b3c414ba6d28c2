//! Which servers autoscaling adds and removes, from API objects.

use pooldeck_external::k8s::snapshot::from_objects;
use pooldeck_fixtures::planning::{fleet_of, now, server};
use pooldeck_model::{
    Bytes, Capacity, Fleet, Observed, Pool, ServerName, cluster::scheduling::HOSTNAME_LABEL,
};
use pooldeck_planner::plan::{
    PlanContext, Site,
    pods::{PendingCauses, PodRequirement, scale_down_blocker, scale_up},
};
use serde_json::{Value, json};

/// Calls `test` with `objects` in a cluster of the 4-CPU nodes `a` and `b`.
fn with_cluster<R>(objects: &[Value], test: impl FnOnce(&PlanContext<'_>, &Pool) -> R) -> R {
    let fixture = fleet_of(["s01", "s02"].map(server)).pool("web", "s01", &["s02"]);
    let pool = &fixture.fleet.pools["web"];

    let objects = [&["a", "b"].map(node)[..], objects].concat();
    let cluster = from_objects(&objects, now()).unwrap();
    let mut observed = Observed::default();
    observed.pools.insert(pool.name.clone(), cluster);

    let context = PlanContext {
        fleet: &Fleet::empty(fixture.fleet.id.clone()),
        observed: &observed,
        now: now(),
        site: &Site::default(),
        simulates_drains: true,
    };
    test(&context, pool)
}

fn node(name: &str) -> Value {
    let status =
        json!({"allocatable": {"cpu": "4"}, "conditions": [{"type": "Ready", "status": "True"}]});
    json!({"kind": "Node", "metadata": {"name": name, "labels": {HOSTNAME_LABEL: name}}, "status": status})
}

fn pod(number: u32, cpu: &str, spec: &Value) -> Value {
    let mut spec = spec.clone();
    spec["containers"] = json!([{"resources": {"requests": {"cpu": cpu}}}]);
    let owner =
        json!({"apiVersion": "apps/v1", "kind": "StatefulSet", "name": "app", "controller": true});
    let meta = json!({"namespace": "x", "name": number.to_string(), "ownerReferences": [owner]});
    let status = json!({"conditions": [{"type": "PodScheduled", "reason": "Unschedulable"}]});
    json!({"kind": "Pod", "metadata": meta, "spec": spec, "status": status})
}

#[test]
fn scale_up_adds_few_servers_that_the_pods_can_use() {
    let names = ["s4", "s32", "s8", "t8"].map(|it| it.parse().unwrap());
    let spares: Vec<_> = names
        .iter()
        .zip([4, 32, 8, 8].map(|it| Capacity::new(it, Bytes::gib(32))))
        .collect();
    let only = |name| json!({"nodeSelector": {HOSTNAME_LABEL: name}});
    for (count, cpu, spec, max_cores, servers, misfits, reason) in [
        (1, "6", json!({}), u32::MAX, "s8", 0, ""),
        (3, "6", json!({}), u32::MAX, "s32", 0, ""),
        (3, "6", json!({}), 20, "s8 t8", 0, "exceed a limit"),
        (1, "6", only("t8"), u32::MAX, "t8", 0, ""),
        (1, "6", only("s4"), u32::MAX, "", 1, "insufficient CPU"),
        (1, "6", json!({"priority": -11}), u32::MAX, "", 0, ""),
        (1, "1", json!({}), u32::MAX, "", 0, ""),
    ] {
        let pods: Vec<_> = (0..count).map(|it| pod(it, cpu, &spec)).collect();
        let limit = Capacity::new(max_cores, Bytes(u64::MAX));
        let found = with_cluster(&pods, |context, pool| {
            scale_up(context, pool, &spares, 9, limit)
        });
        assert!(
            found
                .servers
                .iter()
                .map(ServerName::as_str)
                .eq(servers.split_whitespace()),
            "{found:?}"
        );
        assert_eq!(found.misfits, misfits, "{found:?}");
        assert!(found.reason.unwrap_or_default().contains(reason));
    }
}

#[test]
fn scale_up_is_sized_only_for_pods_that_a_server_would_help() {
    let names = ["s1", "s2", "s3"].map(|it| it.parse().unwrap());
    let size = Capacity::new(4, Bytes::gib(32));
    let spares: Vec<_> = names.iter().map(|it| (it, size)).collect();
    let class = |name, provisioner, mode| json!({"kind": "StorageClass", "metadata": {"name": name}, "provisioner": provisioner, "volumeBindingMode": mode});
    let claim = |name, phase| json!({"kind": "PersistentVolumeClaim", "metadata": {"namespace": "x", "name": name}, "spec": {"storageClassName": name}, "status": {"phase": phase}});
    let mounts =
        |name| json!({"volumes": [{"name": "v", "persistentVolumeClaim": {"claimName": name}}]});
    let cluster = [
        pod(0, "4", &json!({"nodeName": "a"})),
        pod(1, "4", &json!({"nodeName": "b"})),
        pod(2, "3", &json!({})),
        class("on-demand", "csi.example", "WaitForFirstConsumer"),
        class("immediate", "csi.example", "Immediate"),
        class(
            "manual",
            "kubernetes.io/no-provisioner",
            "WaitForFirstConsumer",
        ),
        claim("on-demand", "Pending"),
        claim("immediate", "Pending"),
        claim("manual", "Pending"),
        claim("unknown-class", "Pending"),
        claim("bound", "Bound"),
    ];
    let (capacity, volume) = (
        "2 wait for capacity",
        "1 waits for capacity, 1 waits for a volume",
    );
    let other = "1 waits for capacity, 1 waits for something else";
    for (spec, helpable, causes) in [
        (mounts("on-demand"), 2, capacity),
        (mounts("bound"), 2, capacity),
        (mounts("immediate"), 1, volume),
        (mounts("manual"), 1, volume),
        (mounts("unknown-class"), 1, volume),
        (mounts("missing"), 1, volume),
        (json!({"nodeSelector": {"gpu": "yes"}}), 1, other),
        (json!({"nodeSelector": {HOSTNAME_LABEL: "a"}}), 1, other),
        (json!({"schedulerName": "custom"}), 1, other),
        (
            json!({"schedulingGates": [{"name": "quota"}]}),
            1,
            "1 waits for capacity, 1 waits for a scheduling gate",
        ),
    ] {
        let objects = [&cluster[..], &[pod(3, "3", &spec)]].concat();
        with_cluster(&objects, |context, pool| {
            let found = scale_up(
                context,
                pool,
                &spares,
                9,
                Capacity::new(99, Bytes::gib(999)),
            );
            assert_eq!(
                (found.helpable, found.servers.len()),
                (helpable, helpable as usize),
                "{spec}"
            );
            let found = PendingCauses::of(&context.observed.pools[&pool.name]);
            assert_eq!(found.to_string(), causes, "{spec}");
        });
    }
}

#[test]
fn scale_down_follows_cluster_autoscaler_conventions() {
    let annotated = |object: &Value, key: &str, value: &str| {
        let mut object = object.clone();
        object["metadata"]["annotations"][format!("cluster-autoscaler.kubernetes.io/{key}")] =
            value.into();
        vec![object]
    };
    let plain = pod(0, "3", &json!({"nodeName": "a"}));
    let mut cache = pod(
        0,
        "3",
        &json!({"nodeName": "a", "volumes": [{"name": "tmp", "emptyDir": {}}]}),
    );
    let unmounted = cache.clone();
    cache["spec"]["containers"][0]["volumeMounts"] = json!([{"name": "tmp", "mountPath": "/data"}]);
    let mut undisruptable = annotated(&plain, "safe-to-evict", "true");
    undisruptable[0]["metadata"]["annotations"]["karpenter.sh/do-not-disrupt"] = "true".into();
    for (objects, expected) in [
        (vec![plain.clone()], None),
        (vec![unmounted], None),
        (undisruptable, Some("x/app is annotated do-not-disrupt")),
        (annotated(&cache, "safe-to-evict", "true"), None),
        (
            annotated(&cache, "safe-to-evict-local-volumes", "log,tmp"),
            None,
        ),
        (
            annotated(&cache, "safe-to-evict-local-volumes", "log"),
            Some("x/app has local data"),
        ),
        (
            annotated(&plain, "safe-to-evict", "false"),
            Some("x/app is annotated safe-to-evict=false"),
        ),
        (
            annotated(&node("a"), "scale-down-disabled", "true"),
            Some("it has the scale-down-disabled annotation"),
        ),
        (
            vec![plain, pod(1, "3", &json!({"nodeName": "b"}))],
            Some("x/app would not reschedule: insufficient CPU"),
        ),
        (vec![pod(1, "3", &json!({}))], None),
        (
            vec![
                pod(1, "3", &json!({})),
                pod(2, "3", &json!({"nodeName": "b"})),
            ],
            Some("x/app is Pending and could use it"),
        ),
        (vec![pod(1, "9", &json!({}))], None),
    ] {
        let found = with_cluster(&objects, |context, pool| {
            scale_down_blocker(
                context,
                pool,
                &"a".parse().unwrap(),
                PodRequirement::MustReschedule,
            )
        });
        assert_eq!(found.as_deref(), expected);
    }
}
