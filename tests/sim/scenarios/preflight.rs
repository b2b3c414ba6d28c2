//! Failing early: preflight before and during a run, and the limit on retries.

use std::time::Duration;

use pooldeck_model::{
    PreflightFinding, RunId, ScriptVerb, ServerName, host::preflight::SIGNING_KEY,
};
use pooldeck_planner::plan::Action;
use pooldeck_sim::ScriptFault;
use pooldeck_state::{
    run::Outcome,
    store::{
        command::{CommandKind, CommandResult},
        snapshot::Snapshot,
    },
};
use pooldeck_status::FleetStatus;

use crate::support::site::{TestSite, resize};

fn break_server(site: &TestSite, server: &ServerName) {
    let finding = PreflightFinding::error("mount-noexec", "/opt is noexec", "remount /opt");
    site.sim
        .machine(server, |it| it.disk.findings.push(finding));
}

/// Starts adding a server on which every apply of `script` has the fault.
async fn grow_with_fault(
    site: &TestSite,
    script: &'static str,
    fault: ScriptFault,
) -> (RunId, ServerName) {
    let request = resize("web", "+1");
    let server = site.plan(&request).await.unwrap().summary.incoming[0]
        .server
        .clone();
    site.sim
        .inject_fault(&server, script, ScriptVerb::Apply, fault, 100);
    (site.start(request).await, server)
}

#[tokio::test(start_paused = true)]
async fn error_after_preview_rejects_plan_and_excludes_server_until_fixed() {
    let site = TestSite::small();
    let captain = site.captain();
    let request = resize("web", "+1");
    let plan = Box::new(site.plan(&request).await.unwrap());
    let server = plan.summary.incoming[0].server.clone();
    break_server(&site, &server);
    let result = site.submit(CommandKind::Confirm(plan).typed(None)).await;
    let CommandResult::Rejected(error) = result else {
        panic!("{result:?}")
    };
    assert!(error.summary().contains("/opt is noexec"), "{error}");
    assert!(site.sim.applied(&server).is_empty());

    for is_broken in [true, false] {
        site.wait_until("the findings are stored", |it| {
            (it.observed.servers[&server].findings().is_empty() != is_broken).then_some(())
        })
        .await;
        let plan = site.plan(&request).await.unwrap();
        assert_eq!(plan.policy.joining.contains(&server), !is_broken);
        assert_eq!(
            plan.summary.cautions.concat().contains("/opt is noexec"),
            is_broken
        );
        site.sim.machine(&server, |it| it.disk.findings.clear());
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn error_after_confirmation_fails_the_step_with_its_remedy() {
    let site = TestSite::small();
    let captain = site.captain();
    let (run, server) = grow_with_fault(&site, "claim", ScriptFault::Slow(10)).await;
    break_server(&site, &server);
    assert_ne!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    assert_eq!(
        site.run(run).failure.unwrap().hint.unwrap().as_str(),
        format!("from {server}: remount /opt")
    );
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn identical_failure_backs_off_and_stops_after_three_attempts() {
    let site = TestSite::small();
    let captain = site.captain();
    let (run, server) = grow_with_fault(&site, "prepare", ScriptFault::Fails(75)).await;
    assert_ne!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    let run = site.run(run);
    let (_, prepare) = run
        .steps_on(&server)
        .find(|(step, _)| step.action == Action::Prepare)
        .unwrap();
    let [first, second, third] = prepare.attempt_times[..] else {
        panic!("{prepare:?}")
    };
    assert!(second.duration_since(first).as_secs() >= 5);
    assert!(third.duration_since(second).as_secs() >= 15);
    site.assert_consistent();
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn expiring_signing_key_raises_one_alert_and_is_checked_by_few_servers() {
    let site = TestSite::new(24, 7);
    let captain = site.captain();
    let request = resize("web", "+1");
    site.plan(&request).await.unwrap();
    let set_findings = |findings: &[PreflightFinding]| {
        for name in site.snapshot().fleet.servers.keys() {
            site.sim
                .machine(name, |it| it.disk.findings = findings.to_vec());
        }
    };
    let alert = || {
        let status = FleetStatus::new(site.snapshot(), site.sim.clock.now());
        status.alert(&"fleet/signing-key".parse().unwrap()).cloned()
    };
    set_findings(&[PreflightFinding::warning(
        SIGNING_KEY,
        "it expires soon",
        "extend it",
    )]);
    site.idle_for(Duration::from_mins(6)).await;
    assert_eq!(alert().unwrap().hint, "extend it");
    let cautions = site.plan(&request).await.unwrap().summary.cautions;
    assert_eq!(cautions.concat().matches("it expires soon").count(), 1);
    let observed = site.snapshot().observed;
    let checked = observed
        .servers
        .values()
        .filter(|it| it.preflight.is_some());
    let (reporting, others): (Vec<_>, Vec<_>) =
        checked.partition(|it| it.findings().iter().any(|it| it.id == SIGNING_KEY));
    assert!(reporting.len() < others.len(), "{}", reporting.len());

    set_findings(&[]);
    site.idle_for(Duration::from_mins(6)).await;
    assert_eq!(alert(), None);

    // A pool keeps its own key until `set-sources`.
    let mut snapshot = site.snapshot();
    let id = "web/sources".parse().unwrap();
    let has_alert = |it: &Snapshot| {
        let status = FleetStatus::new(it.clone(), site.sim.clock.now());
        status.alert(&id).is_some()
    };
    assert!(!has_alert(&snapshot));
    for server in snapshot.fleet.servers.values_mut() {
        server.repos.packages_key = Some("https://keys.example/new".to_owned());
    }
    assert!(has_alert(&snapshot));
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn expiring_key_on_a_member_alerts_only_for_its_pool() {
    let site = TestSite::with_pools(&["web", "batch"], 2);
    let captain = site.captain();
    let request = resize("web", "+1");
    site.plan(&request).await.unwrap();
    let pool = site.snapshot().fleet.pools["web"].clone();
    let member = pool.members.keys().next_back().unwrap();
    let finding = PreflightFinding::warning(SIGNING_KEY, "it expires soon", "extend it");
    for findings in [vec![finding], Vec::new()] {
        let expected = if findings.is_empty() {
            ""
        } else {
            "web/signing-key"
        };
        site.sim
            .machine(member, |host| host.disk.findings = findings);
        site.submit(CommandKind::CheckPackages(pool.name.clone()))
            .await;
        let status = FleetStatus::new(site.snapshot(), site.sim.clock.now());
        let alerts = status
            .alerts
            .iter()
            .filter(|alert| alert.message == "it expires soon");
        let ids: Vec<_> = alerts.map(|alert| alert.id.to_string()).collect();
        assert_eq!(ids.concat(), expected);
        let cautions = site.plan(&request).await.unwrap().summary.cautions;
        assert_eq!(
            cautions.concat().contains("it expires soon"),
            !expected.is_empty()
        );
    }
    captain.abort();
}

#[tokio::test(start_paused = true)]
async fn run_relies_only_on_a_recent_and_clean_check_of_the_sources() {
    for (minutes, broke_before_check, has_other_sources, is_verified_again) in [
        (1, false, false, false),
        (11, false, false, true),
        (1, true, false, true),
        (1, false, true, true),
    ] {
        let mut site = TestSite::uniform(&[("web", 1)], 1);
        if has_other_sources {
            for server in site.fleet.inventory.values_mut() {
                server.repos.images = Some("harbor.example/k8s".to_owned());
            }
        }
        site.captain();
        let request = resize("web", "+1");
        let plan = site.plan(&request).await.unwrap();
        let server = &plan.summary.incoming[0].server;
        let remove_image = || {
            let finding = PreflightFinding::error("image", "the image is missing", "copy it");
            site.sim
                .machine(server, |host| host.disk.source_findings.push(finding));
        };

        if broke_before_check {
            remove_image();
        }
        site.submit(CommandKind::CheckSources(vec![server.clone()]))
            .await;
        remove_image();
        site.idle_for(Duration::from_mins(minutes)).await;

        let outcome = site.wait_for_outcome(site.start(request).await).await;
        let has_failed = outcome != Outcome::Succeeded;
        assert_eq!(has_failed, is_verified_again, "{minutes} min: {outcome:?}");
    }
}
