//! Drills.

use jiff::SignedDuration;
use pooldeck_commands::Authorizer;
use pooldeck_model::{
    AutomationMode, Bytes, Capacity, ErrorKind, PoolUpdate, RunId, ServerName,
    auth::token::{Token, TokenRole},
};
use pooldeck_planner::{ops::Drill, steps::NodeEffect};
use pooldeck_state::{run::Outcome, store::command::CommandKind};
use pooldeck_status::drill::report;

use crate::{
    crash::control_planes::Change,
    support::site::{TestSite, describe_run},
};

#[tokio::test(start_paused = true)]
async fn drill_reports_a_network_fault_and_leaves_nothing() {
    let site = TestSite::small();
    let captain = site.captain();
    let id = site.start(Drill::new("web".parse().unwrap()).into()).await;
    let steps = site.run(id).plan().steps.clone();
    let (generator, target) = (&steps[0].target, &steps[1].target);
    site.wait_until("reboot started", |snapshot| {
        snapshot.runs[&id]
            .has_started(target, NodeEffect::Reboots)
            .then_some(())
    })
    .await;
    let drop_traffic = |drops| {
        site.sim.with(|world| {
            for (_, host) in world
                .machines
                .iter_mut()
                .filter(|(name, _)| *name != target)
            {
                host.faults.drops_pod_traffic = drops;
            }
        });
    };
    drop_traffic(true);
    tokio::time::sleep(std::time::Duration::from_secs(3)).await;
    drop_traffic(false);

    let outcome = site.wait_for_outcome(id).await;
    let run = site.run(id);
    assert_eq!(outcome, Outcome::Succeeded, "{}", describe_run(&run));
    assert_ne!(generator, target);
    let report = report(&run).unwrap();
    assert_eq!(report.failed_requests, 60, "{report:?}");
    assert_eq!(report.service_recovery_seconds, Some(3));
    assert!(report.node_recovery_seconds > Some(0), "{report:?}");
    let is_clean = site.sim.cluster("web", |cluster| {
        cluster.drills.is_empty() && cluster.nodes.values().all(|node| node.cordoned().is_none())
    });
    assert_eq!(is_clean, Some(true));
    site.assert_consistent();
    captain.abort();
}

const POWER_OFF: SignedDuration = SignedDuration::from_mins(15);

fn power_cut(pool: &str) -> Drill {
    Drill {
        power_off: Some(POWER_OFF),
        ..Drill::new(pool.parse().unwrap())
    }
}

/// Starts the drill once all BMCs have been read. Returns the run and the server that loses power.
async fn start(site: &TestSite, drill: Drill) -> (RunId, ServerName) {
    site.wait_until("the drill can be planned", |it| {
        let (request, now) = (drill.clone().into(), site.sim.clock.now());
        let place = pooldeck_planner::plan::Site::default();
        pooldeck_planner::ops::plan(&it.fleet, &it.observed, &request, now, &place).ok()
    })
    .await;
    let id = site.start(drill.into()).await;
    (id, site.run(id).plan().steps[1].target.clone())
}

async fn wait_for_power(site: &TestSite, server: &ServerName, on: bool) {
    site.wait_until("power changed", |_| {
        (site.sim.powered_off().contains(server) != on).then_some(())
    })
    .await;
}

/// Returns the outcome, after checking that the server is on and the drill is deleted.
async fn finish(site: &TestSite, id: RunId, server: &ServerName) -> Outcome {
    let outcome = site.wait_for_outcome(id).await;
    assert!(!site.sim.powered_off().contains(server));
    let run = site.run(id);
    let pool = run.plan().request.pool().unwrap().as_str();
    let is_clean = site.sim.cluster(pool, |it| {
        it.drills.is_empty() && it.nodes[server.as_str()].ready
    });
    assert_eq!(is_clean, Some(true), "{}", describe_run(&run));
    outcome
}

#[tokio::test(start_paused = true)]
async fn power_cut_is_measured_at_the_url_and_auto_heal_stays_out() {
    let site = TestSite::uniform(&[("web", 3)], 1);
    site.sim
        .deploy("web", "shop/page", 6, None, (100, Bytes(1 << 20)));
    site.captain();
    let mut update = PoolUpdate::protect("web".parse().unwrap(), true);
    update.automation.auto_heal = Some(AutomationMode::Auto);
    let (by, now) = ("ops1".into(), site.sim.clock.now());
    pooldeck_client::send(&*site.store, &by, CommandKind::SetPool(update.into()), now).unwrap();
    let drill = Drill {
        url: Some("http://page.shop".to_owned()),
        rate: 60,
        ..power_cut("web")
    };
    let (id, target) = start(&site, drill).await;
    assert_eq!(finish(&site, id, &target).await, Outcome::Succeeded);
    let report = report(&site.run(id)).unwrap();
    assert_eq!(report.requests, report.load_seconds * 60);
    // Requests fail until the Node is NotReady.
    assert!(
        matches!(report.service_recovery_seconds, Some(30..=60)),
        "{report:?}"
    );
    assert!(
        matches!(report.node_recovery_seconds, Some(900..=960)),
        "{report:?}"
    );
    assert!(
        site.snapshot()
            .runs
            .values()
            .all(|it| it.automation().is_none())
    );
    site.assert_consistent();
}

#[tokio::test(start_paused = true)]
async fn cancelling_ends_the_power_cut_early() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    site.captain();
    let (id, target) = start(&site, power_cut("web")).await;
    wait_for_power(&site, &target, false).await;
    let since = site.sim.clock.now();
    site.submit(site.with_pool_name(CommandKind::Cancel(id)))
        .await;
    assert_eq!(finish(&site, id, &target).await, Outcome::Cancelled);
    assert!(site.sim.clock.now() < since + POWER_OFF / 2);
}

#[tokio::test(start_paused = true)]
async fn new_captain_powers_on_despite_a_pause_and_never_cuts_again() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    let captain = site.captain();
    let (id, target) = start(&site, power_cut("web")).await;
    wait_for_power(&site, &target, false).await;
    let since = site.sim.clock.now();
    site.submit(CommandKind::Pause(id)).await;
    captain.abort();
    let captain = site.captain();
    wait_for_power(&site, &target, true).await;
    assert!(since + POWER_OFF * 9 / 10 < site.sim.clock.now());

    let boot = || site.sim.machine(&target, |it| it.boot.id.clone());
    let before = boot();
    captain.abort();
    site.captain();
    site.submit(CommandKind::Resume(id)).await;
    assert_eq!(finish(&site, id, &target).await, Outcome::Succeeded);
    assert_eq!(boot(), before);
}

#[tokio::test(start_paused = true)]
async fn power_on_is_retried_until_the_bmc_responds() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    site.captain();
    let (id, target) = start(&site, power_cut("web")).await;
    wait_for_power(&site, &target, false).await;
    let until = site.sim.clock.now() + POWER_OFF + SignedDuration::from_mins(1);
    site.sim
        .machine(&target, |it| it.faults.bmc_unreachable = true);
    site.wait_until("power-on is overdue", |_| {
        (until < site.sim.clock.now()).then_some(())
    })
    .await;
    assert!(site.sim.powered_off().contains(&target));
    site.sim
        .machine(&target, |it| it.faults.bmc_unreachable = false);
    assert_eq!(finish(&site, id, &target).await, Outcome::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn stop_or_changed_identity_after_the_preview_prevents_the_cut() {
    for stops in [true, false] {
        let site = TestSite::uniform(&[("web", 2)], 0);
        site.captain();
        let (id, target) = start(&site, power_cut("web")).await;
        let boot = || site.sim.machine(&target, |it| it.boot.id.clone());
        let before = boot();
        if stops {
            let (stop, now) = (CommandKind::Stop { all: false }, site.sim.clock.now());
            pooldeck_client::send(&*site.store, &"ops1".into(), stop, now).unwrap();
        } else {
            let other = site.run(id).plan().steps[0].target.clone();
            let other = site.sim.machine(&other, |it| it.hardware.seed).unwrap();
            site.sim.machine(&target, |it| it.hardware.seed = other);
        }
        let outcome = finish(&site, id, &target).await;
        let cause = if stops { "were stopped" } else { "BMC" };
        assert!(
            matches!(&outcome, Outcome::Failed(it) if it.message.contains(cause)),
            "{outcome:?}"
        );
        assert_eq!(boot(), before);
    }
}

#[tokio::test(start_paused = true)]
async fn control_plane_loses_power_after_a_quorum_check() {
    let site = Change::ThreeToOne.setup().await.at_default_rates();
    site.captain();
    site.wait_for_ready_control_planes("ha", 3).await;
    let drill = Drill {
        server: site.control_planes("ha").pop(),
        url: Some("https://example.com".to_owned()),
        ..power_cut("ha")
    };
    let (id, target) = start(&site, drill).await;
    assert!(site.run(id).plan().steps[1].policy.requires_quorum);
    assert_eq!(finish(&site, id, &target).await, Outcome::Succeeded);
}

#[tokio::test(start_paused = true)]
async fn power_cut_needs_an_admin() {
    let site = TestSite::uniform(&[("web", 2)], 0);
    let token = &Token {
        name: "ops".parse().unwrap(),
        role: TokenRole::Operator,
        pools: Vec::new(),
        quota: Capacity::default(),
        networks: Vec::new(),
        created: jiff::Timestamp::UNIX_EPOCH,
        expires: site.sim.clock.now(),
        sha256: String::new(),
    };
    let snapshot = &site.snapshot();
    let verdict = |drill: Drill| {
        Authorizer { token, snapshot }
            .request(&drill.into())
            .map_err(|it| it.kind)
    };
    assert_eq!(verdict(Drill::new("web".parse().unwrap())), Ok(()));
    assert_eq!(verdict(power_cut("web")), Err(ErrorKind::PermissionDenied));
}
