//! Adding, removing and replacing control planes, and moving the API endpoint.

use std::{net::Ipv4Addr, time::Duration};

use jiff::SignedDuration;
use pooldeck_model::{
    Automation::AutoHeal, AutomationMode, Diagnostic, Endpoint, RunId, ScriptVerb, ServerName,
};
use pooldeck_planner::{
    ops::{Replace, Request, SetEndpoint, plan},
    plan::{Action, Site, procedures::endpoint::EndpointRequest},
};
use pooldeck_sim::{Clock, ScriptFault, fleet, host::LoadBalancer};
use pooldeck_state::{
    run::{Outcome, StepState},
    store::{command::CommandKind, decision::DecisionState},
};
use pooldeck_status::FleetStatus;

use crate::support::{
    automation::sleep_minutes,
    control_planes::{VIP, create_with, resize_to, set_vip},
    site::{TestSite, resize},
};

/// Returns a running site with the pool `web`.
async fn start(control_planes: u8, vip: Option<Ipv4Addr>) -> TestSite {
    let clock = Clock::starting("2026-01-05T09:00:00Z".parse().unwrap(), 1);
    let site = TestSite::populated(fleet::generate(10, 3, clock).unwrap(), |_, _| ());
    site.restarting_captain();
    site.wait_until("inventory loaded", |it| {
        (!it.fleet.servers.is_empty()).then_some(())
    })
    .await;
    run(&site, create_with("web", control_planes, vip)).await;
    site
}

async fn run(site: &TestSite, request: Request) {
    site.expect_success(site.start(request).await).await;
    site.wait_for_ready_control_planes("web", site.control_planes("web").len())
        .await;
}

fn replace(server: &ServerName) -> Request {
    Replace::new("web".parse().unwrap(), server.clone()).into()
}

fn enable_healing(site: &TestSite) {
    site.configure("web", |it| {
        (it.auto_heal, it.heal_after) = (AutomationMode::Auto, SignedDuration::from_secs(30));
    });
}

async fn wait_until_paused(site: &TestSite, run: RunId) {
    site.idle_until("paused", |it| it.runs[&run].paused.is_some().then_some(()))
        .await;
}

#[tokio::test(start_paused = true)]
async fn control_planes_grow_and_shrink_with_either_endpoint() {
    for vip in [None, Some(VIP)] {
        let site = start(1, vip).await;
        for count in [3, 5, 1] {
            run(&site, resize_to("web", count)).await;
            site.assert_control_planes("web", count.into());
        }
        let members = site.pool("web").unwrap().members;
        assert!(site.sim.claims().keys().eq(members.keys()));
        site.assert_consistent();
    }
}

#[tokio::test(start_paused = true)]
async fn only_control_plane_is_replaced_without_losing_the_cluster() {
    let site = start(1, None).await;
    let old = site.control_planes("web").remove(0);
    run(&site, replace(&old)).await;
    site.assert_control_planes("web", 1);
    assert_eq!(site.sim.traces(&old), [""; 0]);
    assert!(site.snapshot().fleet.quarantined.contains_key(&old));
    run(&site, resize("web", "+1")).await;
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn endpoint_moves_between_virtual_ips_and_a_load_balancer() {
    let site = start(3, None).await;
    let external = EndpointRequest {
        endpoint: Some("lb.example:443".parse().unwrap()),
        ..EndpointRequest::default()
    };
    let external = SetEndpoint {
        pool: "web".parse().unwrap(),
        to: external,
    };
    for (request, expected) in [
        (set_vip("web", VIP), "198.19.255.7:8443"),
        (
            set_vip("web", Ipv4Addr::new(198, 19, 255, 8)),
            "198.19.255.8:8443",
        ),
        (external.into(), "lb.example:443"),
    ] {
        run(&site, request).await;
        assert_eq!(site.pool("web").unwrap().api().to_string(), expected);
        site.assert_control_planes("web", 3);
    }
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn address_of_an_unknown_host_fails_the_run_and_changes_nothing() {
    let site = start(1, None).await;
    let members = site.pool("web").unwrap().members;
    let other = site
        .fleet
        .inventory
        .keys()
        .find(|it| !members.contains_key(*it))
        .unwrap();
    site.sim.machine(other, |it| {
        it.disk.load_balancer = Some(LoadBalancer {
            addresses: vec![VIP.to_string()],
            backends: Vec::new(),
            router_id: String::new(),
        });
    });
    let outcome = site
        .wait_for_outcome(site.start(set_vip("web", VIP)).await)
        .await;
    assert!(
        matches!(&outcome, Outcome::Failed(error) if error.summary().contains("in use")),
        "{outcome:?}"
    );
    assert_eq!(site.pool("web").unwrap().endpoint, Endpoint::Hosts);
    site.assert_control_planes("web", 1);
}

#[tokio::test(start_paused = true)]
async fn failed_join_rolls_back_to_the_original_control_plane() {
    let site = start(1, Some(VIP)).await;
    let plan = site.plan(&resize_to("web", 3)).await.unwrap();
    let last = plan.policy.joining.last().unwrap();
    site.sim
        .inject_fault(last, "join", ScriptVerb::Apply, ScriptFault::Fails(1), 1);
    let outcome = site
        .wait_for_outcome(site.start(plan.request.clone()).await)
        .await;
    assert!(matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    site.assert_control_planes("web", 1);
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn cleanup_after_a_failed_rollback_keeps_quorum() {
    let site = start(1, Some(VIP)).await;
    let plan = site.plan(&resize_to("web", 3)).await.unwrap();
    let (voter, last) = (
        plan.policy.joining.first().unwrap(),
        plan.policy.joining.last().unwrap(),
    );
    for verb in [ScriptVerb::Apply, ScriptVerb::Undo] {
        site.sim
            .inject_fault(last, "join", verb, ScriptFault::Fails(1), 1);
    }
    let outcome = site
        .wait_for_outcome(site.start(plan.request.clone()).await)
        .await;
    assert!(matches!(outcome, Outcome::Stuck(_)), "{outcome:?}");
    site.wait_for_cleanup(voter).await;
    site.wait_for_cleanup(last).await;
    site.assert_control_planes("web", 1);
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn cancelling_a_refused_removal_keeps_the_member() {
    let site = start(3, Some(VIP)).await;
    site.delay_next_cordon("web");
    let id = site.start(resize_to("web", 1)).await;
    let leaving = site.run(id).plan().summary.outgoing.clone();
    site.sim.break_down(&leaving[1].server);
    wait_until_paused(&site, id).await;
    site.submit(site.with_pool_name(CommandKind::Cancel(id)))
        .await;
    assert_eq!(site.wait_for_outcome(id).await, Outcome::Cancelled);
    sleep_minutes(1).await;
    site.assert_control_planes("web", 3);
    let cordoned = site.sim.cluster("web", |it| {
        it.nodes[leaving[0].server.as_str()]
            .cordoned()
            .map(str::to_owned)
    });
    assert_eq!(cordoned, Some(None));
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn control_plane_that_recovers_before_its_removal_stays() {
    let site = start(3, Some(VIP)).await;
    let failed = site.control_planes("web").remove(0);
    site.sim.break_down(&failed);
    site.wait_for_ready_control_planes("web", 2).await;
    let spare = site
        .plan(&replace(&failed))
        .await
        .unwrap()
        .policy
        .joining
        .pop_first()
        .unwrap();
    site.sim.inject_fault(
        &spare,
        "prepare",
        ScriptVerb::Apply,
        ScriptFault::Slow(180),
        1,
    );
    let id = site.start(replace(&failed)).await;
    site.wait_for_step(id, Action::Prepare, &spare, &StepState::Running)
        .await;
    site.sim.power_on(&failed);
    assert!(matches!(
        site.wait_for_outcome(id).await,
        Outcome::Failed(_)
    ));
    site.assert_control_planes("web", 3);
    assert!(site.snapshot().fleet.quarantined.is_empty());
    assert!(site.has_alert(&format!("run-{id}/failed")));
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn failed_automatic_replacement_is_reported_until_a_later_one_succeeds() {
    let site = start(3, Some(VIP)).await;
    let failed = site.control_planes("web").remove(0);
    for name in site.control_planes("web") {
        let fault = ScriptFault::Fails(1);
        site.sim
            .inject_fault(&name, "remove-etcd-member", ScriptVerb::Apply, fault, 1);
    }
    enable_healing(&site);
    site.sim.break_down(&failed);
    let id = site
        .wait_until("a replacement", |snapshot| {
            Some(snapshot.open_run_of(&"web".parse().unwrap())?.id())
        })
        .await;
    site.wait_for_outcome(id).await;
    let alert = format!("run-{id}/failed");
    assert!(site.has_alert(&alert));

    site.wait_until("a complete replacement", |snapshot| {
        let mut later = snapshot.runs.range(id..);
        later.any(|(_, run)| run.is_complete()).then_some(())
    })
    .await;
    assert!(!site.has_alert(&alert));
}

#[tokio::test(start_paused = true)]
async fn auto_heal_reuses_the_spare_of_a_replacement_that_became_unnecessary() {
    let site = start(3, Some(VIP)).await;
    let members = site.control_planes("web");
    let mut plan = site.plan(&replace(&members[0])).await.unwrap();
    let spare = plan.policy.joining.pop_first().unwrap();
    let delay = ScriptFault::Slow(180);
    site.sim
        .inject_fault(&spare, "prepare", ScriptVerb::Apply, delay, 1);
    enable_healing(&site);
    site.sim.break_down(&members[0]);
    let id = site
        .wait_until("a replacement", |snapshot| {
            Some(snapshot.open_run_of(&"web".parse().unwrap())?.id())
        })
        .await;
    site.wait_for_step(id, Action::Prepare, &spare, &StepState::Running)
        .await;
    site.sim.power_on(&members[0]);
    site.wait_for_outcome(id).await;
    assert_eq!(site.control_planes("web"), members);
    site.wait_for_ready_control_planes("web", 3).await;
    assert!(!site.has_alert(&format!("run-{id}/failed")));

    site.sim.break_down(&members[1]);
    site.expect_runs(&["heal: control plane"; 2]).await;
    assert!(site.control_planes("web").contains(&spare));
}

#[tokio::test(start_paused = true)]
async fn without_a_spare_auto_heal_restarts_a_control_plane_again_if_that_helped() {
    let site = TestSite::uniform(&[], 4);
    site.captain();
    site.wait_until("inventory loaded", |snapshot| {
        (!snapshot.fleet.servers.is_empty()).then_some(())
    })
    .await;
    run(&site, create_with("web", 3, None)).await;
    enable_healing(&site);
    let failed = site.control_planes("web").remove(0);
    for count in 1..=2 {
        site.sim.machine(&failed, |host| host.boot.kubelet = false);
        site.expect_runs(&["heal: restart"; 2][..count]).await;
        site.wait_for_ready_control_planes("web", 3).await;
    }

    let fault = ScriptFault::Fails(1);
    site.sim
        .inject_fault(&failed, "restart-kubelet", ScriptVerb::Apply, fault, 1);
    site.sim.machine(&failed, |host| host.boot.kubelet = false);
    site.expect_runs(&["heal: restart"; 3]).await;
    site.expect_decision(AutoHeal, DecisionState::Blocked, "no available spare")
        .await;
}

#[tokio::test(start_paused = true)]
async fn auto_heal_replaces_two_failed_control_planes_of_five() {
    let site = start(5, Some(VIP)).await;
    enable_healing(&site);
    let failed = site.control_planes("web")[..2].to_vec();
    for name in &failed {
        site.sim.break_down(name);
    }
    site.expect_runs(&["heal: control plane"]).await;
    site.assert_control_planes("web", 5);
    for name in &failed {
        site.sim.power_on(name);
        site.wait_for_cleanup(name).await;
    }
    site.assert_control_planes("web", 5);
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn auto_heal_adds_a_control_plane_after_its_first_spare_failed() {
    let site = start(3, None).await;
    let failed = site.control_planes("web").remove(0);
    let spare = site
        .plan(&replace(&failed))
        .await
        .unwrap()
        .policy
        .joining
        .pop_first()
        .unwrap();
    site.sim
        .inject_fault(&spare, "join", ScriptVerb::Apply, ScriptFault::Fails(1), 1);
    enable_healing(&site);
    site.sim.break_down(&failed);
    site.expect_decision(
        AutoHeal,
        DecisionState::Waiting,
        "has 2 of 3 control planes",
    )
    .await;
    assert!(site.has_alert("web/control-plane-count"));
    site.expect_runs(&["heal: control plane"; 2]).await;
    site.assert_control_planes("web", 3);
    assert!(!site.control_planes("web").contains(&spare));
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn without_quorum_nothing_changes_and_the_options_are_explained() {
    let site = start(3, Some(VIP)).await;
    enable_healing(&site);
    let planes = site.control_planes("web");
    for name in &planes[..2] {
        site.sim.break_down(name);
    }
    site.idle_for(Duration::from_mins(5)).await;
    site.expect_runs(&[]).await;
    let (snapshot, now) = (site.snapshot(), site.sim.clock.now());
    let planned = plan(
        &snapshot.fleet,
        &snapshot.observed,
        &replace(&planes[0]),
        now,
        &Site::default(),
    );
    let error = Diagnostic::from(planned.unwrap_err());
    let options = "run `kubectl get nodes`; if it works, restore SSH access, otherwise start at least 2 of the 3 control planes again, or run `pooldeck pool restore web --from BACKUP`";
    assert_eq!(error.hint.as_deref(), Some(options));
    let status = FleetStatus::new(snapshot, now);
    assert!(status.alerts.iter().any(|it| it.hint == options));
}
