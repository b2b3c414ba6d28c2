//! `drain.sh`: the causes of a blocked drain, forcing them, and consent to data loss.
//!
//! The fake does not evaluate Go templates, so each pod here states what the template prints for it.
//! `tests/steps/drain-rule` tests the templates.

use pooldeck_model::{
    ErrorKind, ScriptVerb, cluster::blocked_pod::BlockedPod, script::script_output::diagnose,
};
use serde_json::{Value, json};

use crate::{
    fakes::{Cluster, NODE},
    harness::{Call, FaultSearch, Host, Reply, Step},
};

pub const ONE_PDB: &str = "Error from server (TooManyRequests): \
    Cannot evict pod as it would violate the pod's disruption budget.";
const TWO_PDBS: &str = "Error from server: This pod has more than one PodDisruptionBudget";
const WEBHOOK: &str =
    "Error from server: admission webhook \"vm.example\" denied the request: not\n::error:: now";
const BUSY: &str = "Error from server (TooManyRequests): the server has received too many requests";

pub fn drain() -> Step {
    Step::new("drain").with("DEADLINE", "900")
}

/// Parses `NAMESPACE/NAME STATE KIND OWNER [HASH]`; see `drain-pods.gotmpl`. The pod has a claim of the
/// same name, whose volume is local if the state is `volume`.
pub fn pod(line: &str) -> Value {
    let (namespace, rest) = line.split_once('/').unwrap();
    let [name, state, owner] = rest.splitn(3, ' ').collect::<Vec<_>>().try_into().unwrap();
    let words: Vec<_> = owner.split(' ').collect();
    let controller = json!({"controller": state != "bare", "kind": words[0], "name": words[1]});
    let labels = words
        .get(2)
        .map_or_else(|| json!({}), |hash| json!({"pod-template-hash": hash}));
    json!({
        "kind": "Pod",
        "metadata": {"namespace": namespace, "name": name, "uid": "u1", "labels": labels, "ownerReferences": [controller]},
        "spec": {"nodeName": NODE},
        "status": {"conditions": [{"type": "Ready", "status": "True"}]},
        "state": state,
        "owner": owner,
        "claims": name,
    })
}

/// Returns the pod `db/pg-0` in a state that needs no consent.
fn pg(state: &str) -> Value {
    pod(&format!("db/pg-0 {state} StatefulSet pg"))
}

/// Returns a pod whose eviction fails with `error`. The PDB `pg` selects the label `app`, and `all`
/// selects `tier`.
fn refused(error: &str, labels: &Value) -> Value {
    let mut pod = pg("evict");
    pod["evictionError"] = error.into();
    pod["metadata"]["labels"] = labels.clone();
    pod
}

fn text<'a>(pod: &'a Value, pointer: &str) -> &'a str {
    pod.pointer(pointer).unwrap().as_str().unwrap()
}

pub fn pods(cluster: &Cluster) -> impl Iterator<Item = &Value> {
    (cluster.objects.iter())
        .filter(|object| object["kind"] == "Pod" && object["spec"]["nodeName"] == NODE)
}

fn namespace_and_name(pod: &Value) -> [&str; 2] {
    ["/metadata/namespace", "/metadata/name"].map(|field| text(pod, field))
}

/// Returns the line that `drain-pods.gotmpl` prints.
fn pod_line(pod: &Value) -> String {
    let [namespace, name] = namespace_and_name(pod);
    let state = text(pod, "/state").replace("volume", "evict");
    let owner = text(pod, "/owner").split(' ').chain(["-"]).take(3);
    let owner = owner.collect::<Vec<_>>().join(" ");
    format!(
        "{namespace} {name} u1 {state} {owner} {}",
        text(pod, "/claims")
    )
}

/// Implements the drain's templates and the calls that remove a pod, which then terminates at once.
fn api_server(call: &Call, cluster: &mut Cluster) -> Option<Reply> {
    if call.matches("get pv -o go-template=") {
        let local = pods(cluster).filter(|pod| pod["state"] == "volume");
        let claims = local.map(|pod| format!(" {}", namespace_and_name(pod).join("/")));
        return Some(Reply::out(claims.collect::<Vec<_>>().concat()));
    }
    if call.matches("get pods -A -o go-template=") {
        return Some(Reply::lines(pods(cluster).map(pod_line)));
    }
    if call.matches("get pdb -n") {
        return Some(Reply::lines(["pg 1 2 app=pg,", "all 1 2 tier in (db),"]));
    }
    let name = match call.option("--raw") {
        Some(path) => path.split('/').nth(6)?,
        None if call.matches("patch pod -n") => call.operands(&["--kubeconfig", "-n"])[2],
        None => return None,
    };
    if let Some(error) = cluster.get("Pod", name)?["evictionError"].as_str()
        && call.has("create")
    {
        return Some(Reply::error(error));
    }
    cluster.remove("Pod", name);
    Some(Reply::ok())
}

/// Returns a host whose node is cordoned and runs `pods`.
pub fn host_with(pods: impl IntoIterator<Item = Value>) -> Host {
    let mut host = Host::new();
    let taint =
        json!({"key": "node.kubernetes.io/unschedulable", "timeAdded": "2025-12-31T00:00:00Z"});
    let node = host.system.cluster.get_mut("Node", NODE).unwrap();
    node["spec"] = json!({"unschedulable": true, "taints": [taint]});
    host.system.cluster.objects.extend(pods);
    host.fake(|call, system, _| api_server(call, &mut system.cluster));
    host
}

/// Runs a single round of the drain, and returns the pods that it reports.
fn blocked_pods(host: &mut Host, step: Step) -> Vec<BlockedPod> {
    let output = host.run(&step.with("DEADLINE", "0"), ScriptVerb::Apply);
    assert!(output.text.contains("drain timed out"), "{}", output.text);
    BlockedPod::parse_all(&output.text)
}

/// Returns the requests that removed a pod, or tried to, without the eviction API.
fn forced_requests(host: &Host) -> String {
    let calls = host.calls.iter();
    let forced = calls.filter(|call| call.has("delete") || call.has("patch"));
    let forced: Vec<_> = forced
        .map(|call| format!("{call} {}", call.stdin))
        .collect();
    forced.concat()
}

#[test]
fn each_cause_is_named_and_forced_only_by_its_own_override() {
    let delete = r#""DeleteOptions","preconditions":{"uid":"u1"}"#;
    let delete_now = r#""gracePeriodSeconds":0,"preconditions":{"uid":"u1"}"#;
    let (none, app) = (json!({}), json!({"app": "pg"}));
    let both = json!({"app": "pg", "tier": "db"});
    let mut unhealthy = refused(ONE_PDB, &app);
    unhealthy["status"]["conditions"][0]["status"] = "False".into();
    for (pod, cause, request) in [
        (refused(ONE_PDB, &app), "pdb db/pg 1 2", delete),
        (unhealthy, "pdb db/pg 1 2 unhealthy", delete),
        (
            refused(TWO_PDBS, &both),
            "multiple-pdbs db/pg db/all",
            delete,
        ),
        (
            refused(WEBHOOK, &none),
            "webhook vm.example not ::error:: now",
            delete,
        ),
        (
            refused(BUSY, &none),
            "api-error Error from server (TooManyRequests)",
            delete,
        ),
        (
            pg("terminating,0,2020-01-01,x/a,x/b"),
            "finalizers x/a x/b",
            r#""uid":"u1","finalizers":null"#,
        ),
        (
            pg("terminating,600,2100-01-01,x/a"),
            "grace-period 600",
            delete_now,
        ),
        (
            pg("terminating,600,2020-01-01"),
            "stuck-terminating",
            delete_now,
        ),
        (pg("terminating,30,2100-01-01"), "kubelet-down", delete_now),
        (pg("recreated"), "recreated", ""),
    ] {
        let mut host = host_with([pod]);
        if cause == "kubelet-down" {
            let node = host.system.cluster.get_mut("Node", NODE).unwrap();
            node["status"]["conditions"][0]["status"] = "Unknown".into();
        }
        let others = "* pdb:db/p pdb:db/all finalizers:db/b data-loss:db/pg-0";
        let blocked = blocked_pods(&mut host, drain().with("OVERRIDE", others));
        assert_eq!(blocked.len(), 1, "{cause}");
        assert!(blocked[0].to_line().contains(cause), "{blocked:?}");
        assert_eq!(forced_requests(&host), "", "{cause}");

        let forced = drain().with("OVERRIDE", &blocked[0].override_key());
        host.attempt(&forced).assert_done();
        let requests = forced_requests(&host);
        assert!(requests.contains(request), "{cause}: {requests}");
        assert_eq!(requests.is_empty(), request.is_empty(), "{cause}");
    }
}

#[test]
fn pod_that_is_leaving_is_neither_reported_nor_forced() {
    for state in ["evict", "terminating,30,2100-01-01"] {
        let mut host = host_with([pg(state)]);
        assert_eq!(blocked_pods(&mut host, drain()), []);
        assert_eq!(forced_requests(&host), "");
    }
}

#[test]
fn refused_force_can_leave_the_pod_behind() {
    let mut host = host_with([refused(WEBHOOK, &json!({}))]);
    host.reply("kubectl delete --raw", Reply::error("Forbidden"));
    let blocked = blocked_pods(&mut host, drain().with("OVERRIDE", "webhook:db/pg-0"));
    assert_eq!(blocked[0].to_string(), "db/pg-0: force failed: Forbidden");
    let forced = drain().with("OVERRIDE", &blocked[0].override_key());
    host.attempt(&forced).assert_done();
}

/// Returns `NAMESPACE/NAME` of the pods that lack consent. If there are any, nothing may be evicted.
fn unconfirmed(lines: &[&str], step: Step) -> Vec<String> {
    let mut host = host_with(lines.iter().copied().map(pod));
    let blocked = blocked_pods(&mut host, step);
    assert_eq!(host.called("create --raw /eviction"), blocked.is_empty());
    blocked.into_iter().map(|blocked| blocked.pod).collect()
}

#[test]
fn data_loss_requires_consent_per_workload() {
    let pods = [
        "cache/redis-0 local StatefulSet redis",
        "web/shop-1 local ReplicaSet shop-5d9f 5d9f",
        "ops/backup-1 local Job backup-29391040",
        "debug/shell bare Pod shell",
        "web/api-1 evict ReplicaSet api-77 77",
    ];
    let all = ["cache/redis-0", "web/shop-1", "ops/backup-1", "debug/shell"];
    for (may_lose, expected) in [
        ("", &all[..]),
        ("cache/StatefulSet/red web/ReplicaSet/shop-5d9f shell", &all),
        (
            "web/Deployment/shop debug/Pod/shell",
            &["cache/redis-0", "ops/backup-1"],
        ),
        (
            "cache/StatefulSet/redis debug/Pod/shell ops/CronJob/backup web/Deployment/shop",
            &[],
        ),
        ("*", &[]),
    ] {
        let step = drain().with("MAY_LOSE", may_lose);
        assert_eq!(unconfirmed(&pods, step), expected, "{may_lose}");
    }
}

#[test]
fn empty_dir_consent_does_not_cover_local_volumes() {
    let pods = [
        "db/pg-0 volume StatefulSet pg",
        "db/pg-1 local StatefulSet pg",
    ];
    let volume = ["db/pg-0 StatefulSet/pg data-loss volume"];
    let local = ["db/pg-1 StatefulSet/pg data-loss local"];
    for (variable, value, expected) in [
        ("MAY_LOSE", "db/StatefulSet/pg", &volume[..]),
        ("MAY_LOSE", "db/StatefulSet/pg/volume", &local),
        (
            "MAY_LOSE",
            "db/StatefulSet/pg db/StatefulSet/pg/volume",
            &[],
        ),
        ("MAY_LOSE", "*", &[]),
        ("OVERRIDE", "data-loss:db/pg-1", &volume),
    ] {
        let blocked = blocked_pods(&mut host_with(pods.map(pod)), drain().with(variable, value));
        let expected = expected
            .iter()
            .map(|record| BlockedPod::parse(record).unwrap());
        assert_eq!(blocked, expected.collect::<Vec<_>>(), "{value}");
    }
}

#[test]
fn nothing_is_evicted_if_volumes_cannot_be_listed() {
    let mut host = host_with([pg("evict")]);
    host.reply("get pv -o", Reply::error("connection refused"));
    let outcome = host.attempt(&drain());
    outcome.assert_stopped("::error:: failed to list PersistentVolumes");
    assert!(host.system.cluster.get("Pod", "pg-0").is_some());
}

#[test]
fn stalled_attempt_ends_with_a_report_instead_of_an_error() {
    for (pod, blocked) in [
        (pg("terminating,30,2100-01-01"), 0),
        (refused(TWO_PDBS, &json!({"app": "pg", "tier": "db"})), 1),
        (refused(BUSY, &json!({})), 1),
        (pg("local"), 1),
    ] {
        let text = host_with([pod]).run(&drain(), ScriptVerb::Apply).text;
        assert_eq!(diagnose(&text).kind, ErrorKind::InProgress, "{text}");
        assert_eq!(BlockedPod::parse_all(&text).len(), blocked, "{text}");
    }
}

#[test]
fn local_volume_is_found_among_thousands() {
    let mut host = host_with([pg("volume")]);
    let others = (0..5000).map(|number| format!(" analytics/data-clickhouse-shard-{number}"));
    let claims = others.collect::<Vec<_>>().concat() + " db/pg-0";
    host.reply("get pv -o", Reply::out(claims));
    let blocked = blocked_pods(&mut host, drain());
    assert!(blocked[0].to_line().ends_with("data-loss volume"));
}

#[test]
fn failed_call_does_not_end_the_wait_for_attached_volumes() {
    let mut host = host_with([pg("evict")]);
    host.reply("get volumeattachments", Reply::error("connection refused"));
    let started = host.system.clock.now();
    host.attempt(&drain()).assert_done();
    assert!(host.system.clock.now().duration_since(started).as_secs() >= 60);
}

#[test]
fn pods_with_data_are_evicted_last_after_any_fault() {
    let host = host_with([pg("volume"), pod("web/shop-1 evict ReplicaSet shop")]);
    FaultSearch::new(host, [drain().with("MAY_LOSE", "db/StatefulSet/pg/volume")])
        .always(|host| {
            let exists = |name| host.system.cluster.get("Pod", name).is_some();
            assert!(exists("pg-0") || !exists("shop-1"));
        })
        .when_done(|host| assert_eq!(pods(&host.system.cluster).count(), 0))
        .run();
}

/// Asserts that the drain neither finishes nor removes a pod, whichever call fails.
fn assert_keeps_all_pods(host: Host, step: Step) {
    let count = pods(&host.system.cluster).count();
    FaultSearch::new(host, [step.with("DEADLINE", "1")])
        .always(|host| assert_eq!(pods(&host.system.cluster).count(), count))
        .run_refused();
}

#[test]
fn no_failed_call_evicts_a_pod_without_consent() {
    let host = host_with([pg("volume"), pod("web/shop-1 evict ReplicaSet shop")]);
    assert_keeps_all_pods(host, drain().with("MAY_LOSE", "db/StatefulSet/pg"));
}

#[test]
fn no_failed_call_bypasses_a_disruption_budget() {
    let protected = refused(ONE_PDB, &json!({"app": "pg"}));
    let host = host_with([protected, pod("debug/shell bare Pod shell")]);
    let step = drain().with("MAY_LOSE", "*").with("OVERRIDE", "pdb:db/all");
    assert_keeps_all_pods(host, step);
}

#[test]
fn no_failed_call_drains_an_uncordoned_or_replaced_node() {
    for field in ["/spec", "/status/nodeInfo"] {
        let mut host = host_with([pg("evict")]);
        let node = host.system.cluster.get_mut("Node", NODE).unwrap();
        *node.pointer_mut(field).unwrap() = json!({"machineID": "other"});
        assert_keeps_all_pods(host, drain());
    }
}
