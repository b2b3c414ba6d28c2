//! The drain: the causes that block it, forcing them, and consent to data loss.

use pooldeck_cluster::api::{ApiError, RefusedBy, Write};
use pooldeck_model::{
    ErrorKind,
    cluster::blocked_pod::{BlockCause, BlockedPod, PodLoss},
};
use pooldeck_planner::steps::ClusterStep;
use serde_json::json;

use crate::harness::{Cluster, FaultSearch, NODE, Request, Status, Step, refused, unavailable};

const PAST: &str = "2020-01-01T00:00:00Z";
const FUTURE: &str = "2100-01-01T00:00:00Z";

pub fn drain() -> Step {
    Step::new(ClusterStep::Drain).with("DEADLINE", "900")
}

/// Returns a cluster whose node is cordoned and runs `pods`, each with its owner.
pub fn cordoned_with(pods: &[(&str, &str)]) -> Cluster {
    let mut cluster = Cluster::new();
    cluster.cordon(NODE);
    for (path, owner) in pods {
        cluster.add_pod(path, owner);
    }
    cluster
}

/// Returns a cluster with the pod `db/pg-0`, whose eviction needs no consent.
fn with_pg(change: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = cordoned_with(&[("db/pg-0", "StatefulSet/pg")]);
    change(&mut cluster);
    cluster
}

fn terminating(grace_seconds: u32, due: &str, finalizers: &[&str]) -> Cluster {
    with_pg(|cluster| {
        let metadata = &mut cluster.edit("Pod", "pg-0")["metadata"];
        metadata["deletionTimestamp"] = due.into();
        metadata["deletionGracePeriodSeconds"] = grace_seconds.into();
        if !finalizers.is_empty() {
            metadata["finalizers"] = json!(finalizers);
        }
    })
}

fn protected(budgets: &[&str]) -> Cluster {
    with_pg(|cluster| {
        for budget in budgets {
            cluster.protect("pg-0", budget);
        }
    })
}

fn refusing(by: RefusedBy, message: &str) -> Cluster {
    with_pg(|cluster| cluster.fail("EvictPod", refused(by, message)))
}

fn webhook() -> RefusedBy {
    RefusedBy::Webhook("vm.example".to_owned())
}

/// Returns the requests that removed a pod, or tried to, without the eviction API.
fn forced_requests(cluster: &Cluster) -> Vec<&'static str> {
    let forced = ["DeletePod", "DeletePodNow", "RemoveFinalizers"];
    forced
        .into_iter()
        .filter(|name| cluster.requested(name))
        .collect()
}

/// Returns each cause that can block `db/pg-0`, with its description and the request that forces it.
fn causes() -> Vec<(Cluster, &'static str, Option<&'static str>)> {
    let mut unhealthy = protected(&["db/pg"]);
    unhealthy.edit("Pod", "pg-0")["status"]["conditions"][0]["status"] = "False".into();

    let mut kubelet_down = terminating(30, FUTURE, &[]);
    kubelet_down.set_node_ready("Unknown", "");

    let recreated = with_pg(|cluster| {
        let now = cluster.now;
        let pod = cluster.edit("Pod", "pg-0");
        pod["metadata"]["creationTimestamp"] = json!(now);
        pod["spec"]["tolerations"] = json!([{"operator": "Exists"}]);
    });

    let (delete, delete_now) = (Some("DeletePod"), Some("DeletePodNow"));
    vec![
        (
            protected(&["db/pg"]),
            "PDB db/pg allows no disruption (1 of 2 ready)",
            delete,
        ),
        (unhealthy, "(1 of 2 ready); the pod is unhealthy", delete),
        (
            protected(&["db/all", "db/pg"]),
            "overlapping PDBs db/all and db/pg",
            delete,
        ),
        (
            refusing(webhook(), "not now"),
            "admission webhook vm.example: not now",
            delete,
        ),
        (
            refusing(RefusedBy::Server, "too many requests"),
            "eviction failed: too many requests",
            delete,
        ),
        (
            terminating(0, PAST, &["x/a", "x/b"]),
            "finalizer x/a and x/b",
            Some("RemoveFinalizers"),
        ),
        (
            terminating(600, FUTURE, &[]),
            "a 600s grace period",
            delete_now,
        ),
        (
            terminating(600, PAST, &[]),
            "still terminating after its grace period",
            delete_now,
        ),
        (kubelet_down, "the kubelet is not responding", delete_now),
        (recreated, "recreated on the cordoned node", None),
    ]
}

#[test]
fn each_cause_is_named_and_forced_only_by_its_own_override() {
    for (mut cluster, cause, request) in causes() {
        let others = "* pdb:db/p pdb:db/all finalizers:db/b data-loss:db/pg-0";
        let outcome = cluster.attempt(&drain().with("OVERRIDE", others));
        let [blocked] = &outcome.blocked[..] else {
            panic!("{cause}: {outcome:#?}");
        };
        assert!(blocked.to_string().contains(cause), "{blocked}");
        assert_eq!(blocked.owner, "StatefulSet pg");
        assert_eq!(outcome.error().kind, ErrorKind::InProgress, "{cause}");
        assert_eq!(forced_requests(&cluster), [""; 0], "{cause}");

        cluster
            .attempt(&drain().with("OVERRIDE", &blocked.override_key()))
            .assert_done();
        assert_eq!(
            forced_requests(&cluster),
            Vec::from_iter(request),
            "{cause}"
        );
    }
}

#[test]
fn pod_that_is_leaving_is_neither_reported_nor_forced() {
    let mut cluster = terminating(30, FUTURE, &["x/a"]);
    let outcome = cluster.attempt(&drain());
    assert_eq!(outcome.error().kind, ErrorKind::InProgress);
    assert_eq!(outcome.blocked, []);
    assert_eq!(forced_requests(&cluster), [""; 0]);
}

#[test]
fn finished_pod_with_a_finalizer_is_named() {
    let mut cluster = with_pg(|cluster| {
        let pod = cluster.edit("Pod", "pg-0");
        pod["metadata"]["finalizers"] = json!(["example.org/keep"]);
        pod["status"] = json!({"phase": "Succeeded"});
    });
    cluster
        .attempt(&drain())
        .assert_stopped("db/pg-0: stopped, but held by finalizer example.org/keep");
}

#[test]
fn daemon_and_static_pods_stay() {
    let mut cluster = cordoned_with(&[
        ("a/agent", "DaemonSet/agent"),
        ("a/etcd", ""),
        ("a/web", "Deployment/web"),
    ]);
    cluster.edit("Pod", "etcd")["metadata"]["annotations"] =
        json!({"kubernetes.io/config.mirror": "x"});
    cluster.attempt(&drain()).assert_done();
    assert_eq!(cluster.pods_on(NODE), ["agent", "etcd"]);
}

#[test]
fn refused_force_can_leave_the_pod_behind() {
    let mut cluster = refusing(webhook(), "not now");
    cluster.fail("DeletePod", refused(RefusedBy::Policy, "Forbidden"));
    let blocked = cluster
        .attempt(&drain().with("OVERRIDE", "webhook:db/pg-0"))
        .blocked;
    assert_eq!(blocked[0].to_string(), "db/pg-0: force failed: Forbidden");
    cluster
        .attempt(&drain().with("OVERRIDE", &blocked[0].override_key()))
        .assert_done();
}

#[test]
fn deadline_counts_from_the_first_attempt() {
    let mut cluster = protected(&["db/pg"]);
    assert_eq!(cluster.attempt(&drain()).status, Status::Retry);
    cluster.advance(900);

    let outcome = cluster.attempt(&drain());
    assert_eq!(outcome.status, Status::Failed);
    outcome.assert_stopped("drain timed out after 900s");
    assert_eq!(outcome.blocked.len(), 1);

    assert_eq!(
        cluster.attempt(&drain().with("RUN", "8")).status,
        Status::Retry
    );
}

/// Returns the pods that lack consent. If there are any, nothing may be evicted.
fn unconfirmed(cluster: &Cluster, step: &Step) -> Vec<BlockedPod> {
    let mut cluster = cluster.clone();
    let blocked = cluster.attempt(step).blocked;
    assert_eq!(cluster.requested("EvictPod"), blocked.is_empty());
    blocked
}

#[test]
fn data_loss_requires_consent_per_workload() {
    let mut cluster = cordoned_with(&[
        ("cache/redis-0", "StatefulSet/redis"),
        ("debug/shell", ""),
        ("ops/backup-1", "CronJob/backup"),
        ("web/api-1", "Deployment/api"),
        ("web/shop-1", "Deployment/shop"),
    ]);
    for pod in ["redis-0", "backup-1", "shop-1"] {
        cluster.give_empty_dir(pod);
    }

    let all = ["cache/redis-0", "debug/shell", "ops/backup-1", "web/shop-1"];
    for (may_lose, expected) in [
        ("", &all[..]),
        ("cache/StatefulSet/red web/Deployment/sho shell", &all),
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
        let blocked = unconfirmed(&cluster, &drain().with("MAY_LOSE", may_lose));
        let pods: Vec<_> = blocked.iter().map(|blocked| &blocked.pod).collect();
        assert_eq!(pods, expected, "{may_lose}");
    }
}

#[test]
fn scratch_space_needs_consent_only_if_the_pool_protects_it() {
    let mut cluster = cordoned_with(&[("web/shop-1", "Deployment/shop")]);
    cluster.mount_empty_dir("shop-1", "/tmp");

    assert_eq!(unconfirmed(&cluster, &drain()), []);
    let strict = drain().with("PROTECT_EMPTY_DIRS", "1");
    assert_eq!(unconfirmed(&cluster, &strict).len(), 1);
}

#[test]
fn job_whose_name_is_a_date_needs_only_its_own_consent() {
    for name in ["20260104", "migrate-20260104"] {
        let mut cluster = cordoned_with(&[("ops/pod", &format!("Job/{name}"))]);
        cluster.give_empty_dir("pod");
        let consent = drain().with("MAY_LOSE", &format!("ops/Job/{name}"));
        assert_eq!(unconfirmed(&cluster, &consent), []);

        let of_others = drain().with("MAY_LOSE", "ops/CronJob/ ops/CronJob/migrate");
        assert_eq!(unconfirmed(&cluster, &of_others).len(), 1);
    }
}

#[test]
fn empty_dir_consent_does_not_cover_local_volumes() {
    let mut cluster =
        cordoned_with(&[("db/pg-0", "StatefulSet/pg"), ("db/pg-1", "StatefulSet/pg")]);
    cluster.give_claim("pg-0", true);
    cluster.give_empty_dir("pg-1");

    let volume = Some(("db/pg-0", PodLoss::Volume));
    for (variable, value, expected) in [
        ("MAY_LOSE", "db/StatefulSet/pg", volume),
        (
            "MAY_LOSE",
            "db/StatefulSet/pg/volume",
            Some(("db/pg-1", PodLoss::Local)),
        ),
        (
            "MAY_LOSE",
            "db/StatefulSet/pg db/StatefulSet/pg/volume",
            None,
        ),
        ("MAY_LOSE", "*", None),
        ("OVERRIDE", "data-loss:db/pg-1", volume),
    ] {
        let expected = expected.map(|(pod, loss)| BlockedPod {
            pod: pod.to_owned(),
            owner: "StatefulSet pg".to_owned(),
            cause: BlockCause::DataLoss { loss },
        });
        let blocked = unconfirmed(&cluster, &drain().with(variable, value));
        assert_eq!(blocked, Vec::from_iter(expected), "{value}");
    }
}

#[test]
fn pod_that_replaces_the_one_with_consent_is_not_evicted() {
    let mut cluster = with_pg(|_| ());
    cluster.before("EvictPod", |cluster| {
        cluster.add_pod("db/pg-0", "");
    });
    cluster
        .attempt(&drain())
        .assert_stopped("it has no controller");
    assert!(cluster.has("Pod", "pg-0"));
}

#[test]
fn nothing_is_evicted_if_volumes_cannot_be_listed() {
    let mut cluster = with_pg(|cluster| cluster.give_claim("pg-0", false));
    cluster.fail("volumes", unavailable());
    cluster
        .attempt(&drain())
        .assert_stopped("connection refused");
    assert!(cluster.has("Pod", "pg-0"));
}

#[test]
fn superseded_captain_sends_no_further_write() {
    let mut cluster = cordoned_with(&[("a/one", "Deployment/one"), ("a/two", "Deployment/two")]);
    cluster.fail("EvictPod", ApiError::Superseded);
    let outcome = cluster.apply(&drain().with("OVERRIDE", "api-error:a/one"));

    assert_ne!(outcome.status, Status::Done);
    assert!(
        matches!(cluster.requests.last(), Some(Request::Write(Write::EvictPod(pod))) if pod.name == "one")
    );
}

#[test]
fn waits_a_limited_time_for_attached_volumes() {
    let mut cluster = with_pg(|_| ());
    cluster.add(json!({"kind": "VolumeAttachment", "metadata": {"name": "pvc-1"}, "spec": {"nodeName": NODE}}));
    FaultSearch::new(cluster, [drain().with("PACED", "1")])
        .when_done(|cluster| assert!(cluster.seconds() >= 60))
        .run();
}

fn with_database_and_shop() -> Cluster {
    with_pg(|cluster| {
        cluster.give_claim("pg-0", true);
        cluster.add_pod("web/shop-1", "Deployment/shop");
    })
}

#[test]
fn pods_with_data_are_evicted_last_after_any_fault() {
    FaultSearch::new(
        with_database_and_shop(),
        [drain().with("MAY_LOSE", "db/StatefulSet/pg/volume")],
    )
    .always(|cluster| assert!(cluster.has("Pod", "pg-0") || !cluster.has("Pod", "shop-1")))
    .when_done(|cluster| assert_eq!(cluster.pods_on(NODE), [""; 0]))
    .run();
}

/// Asserts that the drain neither finishes nor removes a pod, whichever request fails.
fn assert_keeps_all_pods(cluster: Cluster, step: Step) {
    let count = cluster.pods_on(NODE).len();
    FaultSearch::new(cluster, [step.with("DEADLINE", "1")])
        .always(move |cluster| assert_eq!(cluster.pods_on(NODE).len(), count))
        .run_refused();
}

#[test]
fn no_fault_evicts_a_pod_without_consent() {
    assert_keeps_all_pods(
        with_database_and_shop(),
        drain().with("MAY_LOSE", "db/StatefulSet/pg"),
    );
}

#[test]
fn no_fault_bypasses_a_disruption_budget() {
    let mut cluster = protected(&["db/pg"]);
    cluster.add_pod("debug/shell", "");
    assert_keeps_all_pods(
        cluster,
        drain().with("MAY_LOSE", "*").with("OVERRIDE", "pdb:db/all"),
    );
}

#[test]
fn no_fault_drains_an_uncordoned_or_replaced_node() {
    assert_keeps_all_pods(
        with_pg(|cluster| cluster.edit_node()["spec"] = json!({})),
        drain(),
    );
    assert_keeps_all_pods(with_pg(|_| ()), drain().with("MACHINE_ID", "other"));
}

#[test]
fn unanswered_eviction_is_reported_and_does_not_hold_the_other_pods() {
    let mut cluster = cordoned_with(&[("a/first", "Deployment/a"), ("b/second", "Deployment/b")]);
    cluster.hook(|request, _| match request {
        Request::Write(Write::EvictPod(pod)) if pod.name == "first" => Some(unavailable()),
        _ => None,
    });

    let blocked = cluster.attempt(&drain()).blocked;
    assert_eq!(cluster.pods_on(NODE), ["first"]);
    assert!(matches!(
        blocked[..],
        [BlockedPod {
            cause: BlockCause::ApiError { .. },
            ..
        }]
    ));
}
