//! Verdicts from API objects and from the captain's checks, and everything that derives from them.

use std::sync::Arc;

use pooldeck_fixtures::{
    planning::{TestFleet, maintain, remove},
    preview,
};
use pooldeck_model::cluster::replacement::{ReplacementFinding, ReplacementProblem};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::{Confirmation, PlanContext, compare::regressions, pods::risk::RemovalCosts},
};
use serde_json::{Value, json};

use super::{
    harmless::{empty_dir, mounting},
    workloads::{HOST, other_replica, pod, web},
};

/// Returns a pod on s03 that is controlled by an object of this API version and kind.
pub fn owned_by(api_version: &str, kind: &str, app: &str) -> Value {
    let mut pod = pod(app, "s03", "1", &json!({}));
    let owner = &mut pod["metadata"]["ownerReferences"][0];
    owner["apiVersion"] = api_version.into();
    owner["kind"] = kind.into();
    pod
}

/// Returns a pool with `pods`, in which the check of the workload `app` has found `problem`.
fn with_problem(pods: &[Value], app: &str, problem: ReplacementProblem) -> TestFleet {
    let mut fixture = web(pods);
    findings(&mut fixture, app).push(ReplacementFinding {
        problem,
        pods: None,
    });
    fixture
}

pub fn findings<'a>(fixture: &'a mut TestFleet, app: &str) -> &'a mut Vec<ReplacementFinding> {
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    let mut checks = Arc::make_mut(&mut cluster.replacements).iter_mut();
    &mut checks
        .find(|check| check.workload.name == app)
        .unwrap()
        .findings
}

fn retries(retries: u32) -> ReplacementProblem {
    ReplacementProblem::LimitedRetries {
        job: "train".to_owned(),
        retries,
    }
}

/// Returns a database on s03, and its PersistentVolume with these fields.
pub fn database(mut volume: Value) -> [Value; 2] {
    volume["claimRef"] = json!({"namespace": "a", "name": "orders"});
    let mount =
        json!({"volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "orders"}}]});
    [
        pod("db", "s03", "1", &mount),
        json!({"kind": "PersistentVolume", "metadata": {"name": "orders"}, "spec": volume, "status": {"phase": "Bound"}}),
    ]
}

/// Returns the first row of the workload table.
pub fn row(fixture: &TestFleet, request: &Request) -> String {
    let review = preview::review(&fixture.plan(request).unwrap());
    let row = &review.workloads.rows[0];
    format!("{} {}", row.mark, row.result)
}

/// Returns the risks and passed checks, one per line.
pub fn summary(plan: &Plan) -> String {
    let review = preview::review(plan);
    let findings = review.risks.iter().chain(&review.checks);
    let lines: Vec<_> = findings
        .map(|finding| format!("{} {}", finding.health.mark(), finding.text))
        .collect();
    lines.join("\n")
}

pub fn confirmation(plan: &Plan) -> &str {
    match &plan.summary.confirm {
        Confirmation::TypeName { reason, .. } => reason,
        Confirmation::Yes => "",
    }
}

#[test]
fn host_path_volume_without_affinity_does_not_wait_for_its_server() {
    let fixture = web(&database(json!({"hostPath": {"path": "/mnt/orders"}})));
    assert_eq!(
        row(&fixture, &maintain("s03")),
        "✕ Starts elsewhere without its data, which stays on the server"
    );

    let plan = fixture.plan(&maintain("s03")).unwrap();
    assert_eq!(confirmation(&plan), "pods will run without their data");
    let summary = summary(&plan);
    assert!(
        !summary.contains("returns") && !summary.contains("reschedules"),
        "{summary}"
    );
}

#[test]
fn pinned_volume_waits_for_a_server_that_returns_and_stays_on_one_that_leaves() {
    let term = json!({"matchExpressions": [{"key": HOST, "operator": "In", "values": ["s03"]}]});
    let volume = json!({"local": {"path": "/srv/orders"}, "nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}});
    let fixture = web(&database(volume));

    assert_eq!(
        row(&fixture, &maintain("s03")),
        "▲ Down until its server returns: its data is there"
    );
    let summary = summary(&fixture.plan(&maintain("s03")).unwrap());
    assert!(!summary.contains('✕'), "{summary}");

    assert_eq!(
        row(&fixture, &remove(&["s03"])),
        "✕ Unschedulable: its data stays on the server"
    );
}

#[test]
fn network_volume_follows_its_pod() {
    let fixture = web(&database(
        json!({"nfs": {"server": "nas", "path": "/orders"}}),
    ));
    assert_eq!(
        row(&fixture, &remove(&["s03"])),
        "▲ Down until its new pod is Ready: a StatefulSet cannot start an extra pod"
    );
}

#[test]
fn job_without_retries_fails_and_its_server_ranks_last() {
    let with_data = |app| mounting(pod(app, "s02", "1", &json!({})), "/data", &empty_dir());
    let pods = [
        owned_by("batch/v1", "Job", "train"),
        with_data("cache"),
        with_data("index"),
    ];
    let request = remove(&["s03"]);
    let is_s03_riskier = |fixture: &TestFleet| {
        let context = PlanContext {
            fleet: &fixture.fleet,
            observed: &fixture.observed,
            now: pooldeck_fixtures::planning::now(),
            site: &fixture.site,
            simulates_drains: true,
        };
        let costs = RemovalCosts::of(&context, &fixture.fleet.pools["web"]);
        costs.of_node("s03").harm() > costs.of_node("s02").harm()
    };

    let retried = with_problem(&pods, "train", retries(1));
    assert_eq!(
        row(&retried, &request),
        "✓ Reschedules; its work starts again"
    );
    assert!(!is_s03_riskier(&retried));

    let fixture = with_problem(&pods, "train", retries(0));
    assert_eq!(
        row(&fixture, &request),
        "✕ The Job fails: it does not retry an evicted pod"
    );
    assert!(is_s03_riskier(&fixture));

    let summary = summary(&fixture.plan(&request).unwrap());
    let offer = "`pooldeck pool set web --wait-for batch.kubernetes.io/job-name=train`";
    assert!(summary.contains(offer), "{summary}");
}

#[test]
fn rejection_needs_confirmation_and_invalidates_an_earlier_preview() {
    let pods = [pod("shop", "s03", "1", &json!({}))];
    let request = remove(&["s03"]);
    let before = web(&pods).plan(&request).unwrap();

    let quota = ReplacementProblem::Rejected("failed quota: team".to_owned());
    let after = with_problem(&pods, "shop", quota).plan(&request).unwrap();
    assert_eq!(confirmation(&after), "pods of a/shop will not be replaced");
    assert_ne!(before.id, after.id);
    assert_eq!(
        regressions(&before, &after),
        ["would not be replaced: a/shop (rejected: failed quota: team)"]
    );

    let summary = summary(&after);
    assert!(
        summary.contains("✕ 1 pod will not be replaced"),
        "{summary}"
    );
    assert!(!summary.contains("reschedules"), "{summary}");
}

#[test]
fn problem_of_one_replica_does_not_affect_the_others() {
    let mut fixture = web(&["s02", "s03"].map(|node| pod("db", node, "1", &json!({}))));
    findings(&mut fixture, "db").push(ReplacementFinding {
        problem: ReplacementProblem::CannotStart("no claim".to_owned()),
        pods: Some([("s02".to_owned(), 1)].into()),
    });

    assert_eq!(row(&fixture, &remove(&["s02"])), "✕ Cannot start: no claim");
    assert_eq!(row(&fixture, &remove(&["s03"])), "✓ Reschedules");
}

#[test]
fn unchecked_or_unready_workload_is_unknown() {
    let mut pods = [pod("shop", "s03", "1", &json!({})), other_replica("shop")];
    let request = remove(&["s03"]);

    let mut unchecked = web(&pods);
    unchecked
        .observed
        .pools
        .get_mut("web")
        .unwrap()
        .replacements = Arc::default();
    assert_eq!(row(&unchecked, &request), "? Uncertain: not checked yet");
    let summary = summary(&unchecked.plan(&request).unwrap());
    assert!(!summary.contains("reschedules"), "{summary}");

    pods[0]["status"] = json!({});
    assert_eq!(
        row(&web(&pods), &request),
        "? Uncertain: a pod is not Ready now"
    );
}

#[test]
fn budget_of_an_operator_is_unknown_instead_of_blocking() {
    let budget = json!({
        "kind": "PodDisruptionBudget",
        "metadata": {"namespace": "a", "name": "pg-primary"},
        "spec": {"selector": {"matchLabels": {"app": "pg"}}},
        "status": {"currentHealthy": 1, "desiredHealthy": 1, "expectedPods": 1, "disruptionsAllowed": 0},
    });
    let request = maintain("s03");

    let fixture = web(&[
        owned_by("postgresql.cnpg.io/v1", "Cluster", "pg"),
        budget.clone(),
    ]);
    assert_eq!(
        row(&fixture, &request),
        "? Uncertain: its operator must release PDB a/pg-primary after the cordon"
    );
    let summary = summary(&fixture.plan(&request).unwrap());
    assert!(!summary.contains("PodDisruptionBudget"), "{summary}");

    let fixture = web(&[
        owned_by("apps/v1", "StatefulSet", "pg"),
        other_replica("pg"),
        budget,
    ]);
    assert_eq!(row(&fixture, &request), "▲ Blocked by PDB a/pg-primary");
}

#[test]
fn deferred_eviction_blocks_unless_an_operator_may_allow_it() {
    let deferred = |api_version, kind| {
        let problem = ReplacementProblem::EvictionDeferred("migrating".to_owned());
        let fixture = with_problem(&[owned_by(api_version, kind, "vm")], "vm", problem);
        row(&fixture, &maintain("s03"))
    };

    assert_eq!(
        deferred("kubevirt.io/v1", "VirtualMachineInstance"),
        "? Uncertain: its operator must allow the eviction: migrating"
    );
    assert!(deferred("apps/v1", "StatefulSet").starts_with("▲ Blocked: migrating"));
}

#[test]
fn writable_host_path_is_data_unless_it_holds_sockets_or_logs() {
    for (path, mark) in [
        ("/usr/share/elasticsearch/data", '✕'),
        ("/var/lib/kubelet/plugins/driver.longhorn.io", '✓'),
        ("/var/lib/rook/rook-ceph/crash", '✓'),
    ] {
        let mut pod = pod(
            "app",
            "s03",
            "1",
            &json!({"volumes": [{"name": "host", "hostPath": {"path": path}}]}),
        );
        pod["spec"]["containers"][0]["volumeMounts"] =
            json!([{"name": "host", "mountPath": "/host"}]);
        assert!(
            row(&web(&[pod, other_replica("app")]), &maintain("s03")).starts_with(mark),
            "{path}"
        );
    }
}

#[test]
fn replicas_that_require_each_other_cannot_move_one_at_a_time() {
    let term = json!({"topologyKey": HOST, "labelSelector": {"matchLabels": {"app": "pair"}}});
    let spec = json!({"affinity": {"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}});
    let mut pods = [(); 2].map(|()| pod("pair", "s03", "0", &spec));
    pods[1]["metadata"]["name"] = "second".into();

    let row = row(&web(&pods), &remove(&["s03"]));
    assert!(row.starts_with("? Uncertain: pod affinity"), "{row}");
}
