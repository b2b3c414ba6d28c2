//! The predicted impact of drains on pods.

use std::sync::Arc;

use pooldeck_fixtures::{
    planning::{
        TestFleet, deployment, destroy, fleet_of, maintain, name, remove, resize, resources, server,
    },
    preview,
};
use pooldeck_model::cluster::{
    cluster_health::{Pressure, PressureKind},
    pods::{BudgetStatus, EvictablePods, NamedPod, Resources},
    scheduling::{PendingPods, Selector},
};
use pooldeck_planner::{
    ops::{Plan, Request},
    plan::{Action, Confirmation, compare::regressions, lint::lint},
};

/// Eight workers of 8 cores, so that removing one needs no typed confirmation.
fn web() -> TestFleet {
    let workers = ["s02", "s03", "s04", "s05", "s06", "s07", "s08", "s09"];
    let all = std::iter::once(server("s01").size(2, 4)).chain(workers.map(server));
    let mut fixture = fleet_of(all).pool("web", "s01", &workers);
    fixture
        .fleet
        .pools
        .get_mut("web")
        .unwrap()
        .settings
        .protected = false;
    fixture
}

fn pod(text: &str, owner: Option<&str>, local: bool, budgets: &[&str]) -> NamedPod {
    NamedPod {
        name: text.to_owned(),
        owner: owner.map(str::to_owned),
        local_data: local,
        blocked_by: budgets.iter().map(|it| (*it).to_owned()).collect(),
        ..NamedPod::default()
    }
}

fn set_pods(
    fixture: &mut TestFleet,
    worker: &str,
    named: Vec<NamedPod>,
    requests: Vec<(Resources, u32)>,
) {
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    let node = cluster.nodes.get_mut(worker).unwrap();
    let templates = Arc::make_mut(&mut cluster.templates);
    node.placed.clear();
    for (requests, count) in requests {
        node.placed.push((templates.len(), count));
        templates.push(deployment(
            &format!("shop/app{}", templates.len()),
            requests,
        ));
    }
    node.evictable = Some(Arc::new(EvictablePods {
        named,
        ..EvictablePods::default()
    }));
    *cluster = cluster
        .clone()
        .with_passed_checks(pooldeck_fixtures::planning::now());
}

fn accepted_losses(plan: &Plan, worker: &str) -> Option<String> {
    let drain = |step: &&pooldeck_planner::plan::Step| {
        step.action == Action::Drain && step.target.as_str() == worker
    };
    let step = plan.steps.iter().find(drain).unwrap();
    step.env.get("POOLDECK_MAY_LOSE").cloned()
}

#[test]
fn drain_accepts_only_previewed_losses() {
    let mut fixture = web();
    let redis = |n: u8| {
        let text = format!("cache/redis-{n}");
        pod(&text, Some("StatefulSet redis"), true, &[])
    };
    let named = vec![
        redis(0),
        redis(1),
        redis(2),
        redis(3),
        pod("debug/shell", None, false, &[]),
        pod("db/pg-1", Some("StatefulSet pg"), false, &["db/pg"]),
        pod(
            "db/pg-2",
            Some("StatefulSet pg"),
            false,
            &["db/all", "db/pg"],
        ),
    ];
    set_pods(&mut fixture, "s09", named, vec![(resources(500, 1), 30)]);
    let plan = fixture.plan(&remove(&["s09"])).unwrap();
    assert_eq!(lint(&plan), Vec::<String>::new());
    let expected = "cache/StatefulSet/redis debug/Pod/shell";
    assert_eq!(accepted_losses(&plan, "s09").as_deref(), Some(expected));
    insta::assert_snapshot!(preview::preview(&plan));
    let quiet = web().plan(&remove(&["s09"])).unwrap();
    assert_eq!(quiet.summary.confirm, Confirmation::Yes);
    assert_eq!(accepted_losses(&quiet, "s09"), None);
    insta::assert_snapshot!(preview::preview(&quiet));
}

#[test]
fn pod_that_finalizers_hold_is_named_only_if_its_node_is_drained() {
    let mut fixture = web();
    let before = fixture.plan(&maintain("s09")).unwrap();

    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    let finalizers = vec!["example.org/keep".to_owned()];
    cluster.nodes.get_mut("s09").unwrap().evictable = Some(Arc::new(EvictablePods {
        held_by_finalizers: [("a/stuck".to_owned(), finalizers)].into(),
        ..EvictablePods::default()
    }));

    let expected =
        "the drain of s09 waits for deleted pods that finalizers hold: a/stuck (example.org/keep)";
    for request in [maintain("s09"), remove(&["s09"])] {
        let plan = fixture.plan(&request).unwrap();
        assert_eq!(plan.summary.all_blocked(3), [expected]);
        assert_eq!(lint(&plan), Vec::<String>::new());
    }
    let after = fixture.plan(&maintain("s09")).unwrap();
    assert_eq!(regressions(&before, &after).len(), 1);

    let other = fixture.plan(&maintain("s08")).unwrap();
    assert!(other.summary.all_blocked(3).is_empty());
}

#[test]
fn unlisted_owners_are_reported_as_unknown() {
    let mut fixture = web();
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.owners_unknown = true;

    let unknown = fixture.plan(&maintain("s09")).unwrap().summary.unknown;
    assert!(unknown.join("\n").contains("cannot list ReplicaSets"));
}

#[test]
fn unschedulable_pods_require_name() {
    let mut fixture = web();
    // Seven workers have 5.5 cores free each, so a pod that requests 6 does not fit.
    set_pods(
        &mut fixture,
        "s09",
        Vec::new(),
        vec![(resources(6000, 1), 2), (resources(5500, 1), 1)],
    );
    let plan = fixture.plan(&remove(&["s09"])).unwrap();
    let found = plan.rescheduling().unwrap();
    assert_eq!((found.pods, found.pending), (3, 2));
    assert_eq!(
        found.workloads[0].describe(),
        "unschedulable: insufficient CPU"
    );
    let Confirmation::TypeName { reason, .. } = &plan.summary.confirm else {
        panic!("expected typed confirmation")
    };
    assert_eq!(reason, "pods of shop/app1 will be unavailable");
    let review = preview::review(&plan);
    assert!(
        review.risks[0]
            .text
            .starts_with("2 pods become unschedulable"),
        "{review:?}"
    );
    assert_eq!(review.checks[0].text, "1 pod reschedules");
    // A joining server adds capacity.
    fixture.add(server("s10").size(16, 64));
    let Request::Resize(mut request) = remove(&["s09"]) else {
        unreachable!()
    };
    request.add = [name("s10")].into();
    let swap = fixture.plan(&Request::Resize(request)).unwrap();
    assert_eq!(swap.summary.pods.rescheduling.unwrap().pending, 0);
}

#[test]
fn confirmation_covers_workloads_not_pod_names() {
    let with = |named: Vec<NamedPod>| {
        let mut fixture = web();
        set_pods(&mut fixture, "s09", named, vec![(resources(500, 1), 5)]);
        fixture.plan(&remove(&["s09"])).unwrap()
    };
    let redis = |text| pod(text, Some("Deployment redis"), true, &[]);
    let confirmed = with(vec![redis("cache/redis-5d9f-aa")]);
    let again = with(vec![
        redis("cache/redis-5d9f-bb"),
        redis("cache/redis-77-cc"),
    ]);
    assert_eq!(regressions(&confirmed, &again), Vec::<String>::new());
    assert_eq!(confirmed.id, again.id);
    let other = with(vec![
        redis("cache/redis-1"),
        redis("build/redis-1"),
        pod("db/pg-1", Some("StatefulSet pg"), false, &["db/pg"]),
    ]);
    assert_eq!(
        regressions(&confirmed, &other),
        [
            "would be lost: ephemeral data of 1 pod: build/redis-1 (s09)",
            "would block the run: db/pg-1 (s09): PodDisruptionBudget db/pg allows no disruptions"
        ]
    );
    assert_ne!(confirmed.id, other.id);
    assert_eq!(regressions(&other, &confirmed), Vec::<String>::new());
}

#[test]
fn destroy_accepts_pods_created_after_preview() {
    let with = |named: Vec<NamedPod>| {
        let mut fixture = web();
        set_pods(&mut fixture, "s09", named, Vec::new());
        fixture.plan(&destroy("web", false)).unwrap()
    };
    let late = pod("cache/redis-0", Some("StatefulSet redis"), true, &[]);
    assert_eq!(
        regressions(&with(Vec::new()), &with(vec![late])),
        Vec::<String>::new()
    );
}

#[test]
fn uninspected_pods_are_unknown_and_protected() {
    let mut fixture = web();
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.budgets = None;
    cluster.volumes_known = false;
    cluster.nodes.get_mut("s09").unwrap().evictable = None;
    let plan = fixture.plan(&remove(&["s08", "s09"])).unwrap();
    assert_eq!(
        (
            accepted_losses(&plan, "s09"),
            plan.summary.pods.rescheduling.as_ref()
        ),
        (None, None)
    );
    assert_eq!(preview::review(&plan).checks, []);
    let unknown = plan.summary.unknown.join("\n");
    assert!(unknown.contains("impact on 5 pods on s09"), "{unknown}");
    assert!(
        unknown.contains("cannot list PodDisruptionBudgets"),
        "{unknown}"
    );
    assert!(
        unknown.contains("cannot list PersistentVolumes"),
        "{unknown}"
    );
}

#[test]
fn maintenance_and_destroy_report_losses() {
    let mut fixture = web();
    let shell = pod("debug/shell", None, false, &[]);
    set_pods(
        &mut fixture,
        "s09",
        vec![shell],
        vec![(resources(500, 1), 5)],
    );
    let plan = fixture.plan(&maintain("s09")).unwrap();
    assert_eq!(
        accepted_losses(&plan, "s09").as_deref(),
        Some("debug/Pod/shell")
    );
    assert!(matches!(
        plan.summary.confirm,
        Confirmation::TypeName { .. }
    ));
    let budget = BudgetStatus {
        ready: 2,
        required: 1,
        total: 2,
    };
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.budgets = Some([("db/pg".to_owned(), budget)].into());
    let end = fixture.plan(&destroy("web", false)).unwrap();
    assert_eq!(accepted_losses(&end, "s02").as_deref(), Some("*"));
    assert_eq!(lint(&end), Vec::<String>::new());
    insta::assert_snapshot!(
        [end.summary.all_lost(3), end.summary.all_blocked(3)]
            .concat()
            .join("\n")
    );
}

#[test]
fn destroy_warns_of_every_budget_except_that_of_coredns() {
    let (coredns, external_dns) = ("kube-system/coredns", "kube-system/external-dns");
    for (budget, workloads, is_blocking) in [
        ("kube-system/coredns", vec![coredns], false),
        ("kube-system/cluster-dns", vec![coredns], false),
        ("kube-system/kube-dns", vec![external_dns], true),
        ("kube-system/all-dns", vec![coredns, external_dns], true),
        ("kube-system/unused", vec![], true),
        ("shop/coredns", vec!["shop/coredns"], true),
    ] {
        let mut fixture = web();
        let status = BudgetStatus {
            ready: 2,
            required: 1,
            total: 2,
        };
        let cluster = fixture.observed.pools.get_mut("web").unwrap();
        cluster.budgets = Some([(budget.to_owned(), status)].into());
        for workload in workloads {
            let mut template = deployment(workload, resources(100, 1));
            template.budget = Some(budget.to_owned());
            Arc::make_mut(&mut cluster.templates).push(template);
        }

        let plan = fixture.plan(&destroy("web", false)).unwrap();

        let warnings = plan.summary.all_blocked(3).join("\n");
        assert_eq!(warnings.contains(budget), is_blocking, "{budget}");
    }
}

#[test]
fn local_volume_is_lost_on_removal_but_not_maintenance() {
    let postgres = || NamedPod {
        local_volume: true,
        ..pod("db/pg-0", Some("StatefulSet pg"), true, &[])
    };
    let with = |named: Vec<NamedPod>, request: &Request| {
        let mut fixture = web();
        set_pods(&mut fixture, "s09", named, vec![(resources(500, 1), 5)]);
        fixture.plan(request).unwrap()
    };
    let plan = with(vec![postgres()], &remove(&["s09"]));
    assert_eq!(lint(&plan), Vec::<String>::new());
    assert_eq!(
        accepted_losses(&plan, "s09").as_deref(),
        Some("db/StatefulSet/pg/volume")
    );
    assert_eq!(
        plan.summary.all_lost(3),
        [
            "access to the data of 1 pod, which stays on the server: db/pg-0 (s09)",
            "ephemeral data of 1 pod: db/pg-0 (s09)"
        ]
    );
    let reason = |plan: &Plan| match &plan.summary.confirm {
        Confirmation::TypeName { reason, .. } => reason.clone(),
        Confirmation::Yes => String::new(),
    };
    assert_eq!(reason(&plan), "the loss of pods or data is permanent");
    // Accepting the loss of an emptyDir does not cover a PersistentVolume.
    let less = pod("db/pg-0", Some("StatefulSet pg"), true, &[]);
    let confirmed = with(vec![less], &remove(&["s09"]));
    assert_eq!(
        regressions(&confirmed, &plan)[0],
        format!("would be lost: {}", plan.summary.all_lost(3)[0])
    );
    let idle = || vec![NamedPod::unused_volume("db/old")];
    let plan = with(idle(), &remove(&["s09"]));
    assert_eq!(
        plan.summary.all_lost(3),
        ["access to 1 unused PersistentVolume: db/old (s09)"]
    );
    assert_eq!(reason(&plan), "the loss of pods or data is permanent");
    let plan = with(idle(), &maintain("s09"));
    assert_eq!(plan.summary.all_lost(3), Vec::<String>::new());
    assert_eq!(reason(&plan), "");
    let maintenance = with(vec![postgres()], &maintain("s09"));
    assert_eq!(
        maintenance.summary.all_lost(3),
        [
            "availability of 1 pod with data on the server, until it returns: db/pg-0 (s09)",
            "ephemeral data of 1 pod: db/pg-0 (s09)"
        ]
    );
    assert_eq!(
        reason(&maintenance),
        "the loss of pods or data is permanent"
    );
}

#[test]
fn shrink_prefers_cordoned_worker_and_keeps_one() {
    let mut fixture = web();
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    cluster.nodes.get_mut("s06").unwrap().cordoned = true;
    let less = |cores| Request::Resize(resize("web", cores, "-32GiB"));
    let plan = fixture.plan(&less("-8")).unwrap();
    let removed: Vec<&str> = plan
        .summary
        .outgoing
        .iter()
        .map(|it| it.server.as_str())
        .collect();
    assert_eq!(removed, ["s06"]);
    assert!(
        fixture
            .plan(&less("-9999"))
            .unwrap_err()
            .to_string()
            .contains("at least one worker")
    );
}

#[test]
fn rescheduling_respects_max_pods() {
    let mut fixture = web();
    set_pods(
        &mut fixture,
        "s09",
        Vec::new(),
        vec![(resources(10, 1), 20)],
    );
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    for node in cluster.nodes.values_mut() {
        node.max_pods = 7;
    }
    let found = fixture
        .plan(&remove(&["s09"]))
        .unwrap()
        .summary
        .pods
        .rescheduling;
    // Seven other workers take two each.
    assert_eq!(found.unwrap().pending, 6);
}

#[test]
fn disk_pressure_blocks_scheduling_but_memory_pressure_does_not() {
    for (kind, pending) in [(PressureKind::Disk, 1), (PressureKind::Memory, 0)] {
        let mut fixture = web();
        set_pods(
            &mut fixture,
            "s09",
            Vec::new(),
            vec![(resources(500, 1), 1)],
        );
        let cluster = fixture.observed.pools.get_mut("web").unwrap();
        for node in cluster.nodes.values_mut() {
            node.pressures = vec![Pressure { kind, since: None }];
        }
        let found = fixture
            .plan(&remove(&["s09"]))
            .unwrap()
            .summary
            .pods
            .rescheduling;
        assert_eq!(found.unwrap().pending, pending, "{kind:?}");
    }
}

#[test]
fn pending_pods_fill_new_node_first() {
    let mut fixture = web();
    set_pods(
        &mut fixture,
        "s09",
        Vec::new(),
        vec![(resources(7000, 1), 1)],
    );
    fixture.add(server("s10"));
    let Request::Resize(mut request) = remove(&["s09"]) else {
        unreachable!()
    };
    request.add = [name("s10")].into();
    for pending in [0, 1] {
        let cluster = fixture.observed.pools.get_mut("web").unwrap();
        let queue = PendingPods {
            count: pending,
            awaiting_volume: 0,
            unschedulable: pending,
        };
        cluster.pending_pods.insert(cluster.templates.len(), queue);
        Arc::make_mut(&mut cluster.templates).push(deployment("shop/queued", resources(6000, 1)));
        let plan = fixture.plan(&Request::Resize(request.clone())).unwrap();
        assert_eq!(plan.summary.pods.rescheduling.unwrap().pending, pending);
    }
}

#[test]
fn shrink_keeps_one_of_the_nodes_that_a_workload_needs() {
    let mut fixture = web();
    set_pods(
        &mut fixture,
        "s09",
        Vec::new(),
        vec![(resources(500, 1), 1)],
    );
    let cluster = fixture.observed.pools.get_mut("web").unwrap();
    Arc::make_mut(&mut cluster.templates)[1].node_selector = Selector::equal([("disk", "ssd")]);
    for node in ["s08", "s09"] {
        cluster
            .nodes
            .get_mut(node)
            .unwrap()
            .labels
            .insert("disk".to_owned(), "ssd".to_owned());
    }
    let request = resize("web", "-16", "-64GiB").into();
    assert_eq!(
        web().plan(&request).unwrap().policy.leaving,
        ["s08", "s09"].map(name).into()
    );
    assert_eq!(
        fixture.plan(&request).unwrap().policy.leaving,
        ["s07", "s09"].map(name).into()
    );
}
