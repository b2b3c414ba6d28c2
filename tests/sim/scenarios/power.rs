//! Power commands, BMC verification and health, and fencing.

use std::time::Duration;

use pooldeck_model::{
    ErrorKind, Role, ServerName,
    host::{
        bmc_health::Subsystem,
        hardware_id::{HardwareId, Ownership},
        power::{BmcStatus, Fencing, PowerAction, fencing},
    },
};
use pooldeck_planner::ops::Resize;
use pooldeck_sim::bmc;
use pooldeck_state::store::{
    command::{Command, CommandKind, CommandResult},
    incident::IncidentKind,
    metadata::Severity,
};
use pooldeck_status::{AlertKind, FleetStatus, power::PowerPreview};
use tokio::time::sleep;

use crate::{crash::control_planes::Change, support::site::TestSite};

fn member(site: &TestSite, role: Role) -> ServerName {
    site.pool("web")
        .unwrap()
        .with_role(role)
        .next()
        .unwrap()
        .0
        .clone()
}

fn confirmed(
    server: &ServerName,
    action: PowerAction,
) -> pooldeck_state::store::command::Submission {
    CommandKind::Power {
        server: server.clone(),
        action,
    }
    .typed(Some(server.to_string()))
}

async fn rejection(
    site: &TestSite,
    command: impl Into<pooldeck_state::store::command::Submission>,
) -> Option<ErrorKind> {
    match site.submit(command).await {
        CommandResult::Rejected(error) => Some(error.kind),
        _ => None,
    }
}

fn fenced(site: &TestSite, server: &ServerName) -> Fencing {
    let snapshot = site.snapshot();
    fencing(
        &snapshot.fleet,
        &snapshot.observed,
        server,
        site.sim.clock.now(),
    )
}

async fn await_alert(site: &TestSite, server: &ServerName) {
    site.wait_until("BMC alert", |snapshot| {
        let alerts = FleetStatus::new(snapshot.clone(), site.sim.clock.now()).alerts;
        alerts
            .into_iter()
            .find(|it| it.kind == AlertKind::Bmc && it.subject == server.as_str())
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn fencing_needs_a_fresh_reading_and_no_ssh() {
    let site = TestSite::small();
    let (worker, captain) = (member(&site, Role::Worker), site.captain());
    let unconfirmed = CommandKind::Power {
        server: worker.clone(),
        action: PowerAction::Off,
    }
    .typed(None);
    assert_eq!(
        rejection(&site, unconfirmed).await,
        Some(ErrorKind::FailedPrecondition)
    );
    assert_eq!(fenced(&site, &worker), Fencing::On);
    assert_eq!(
        rejection(&site, confirmed(&worker, PowerAction::Off)).await,
        None
    );
    site.idle_for(Duration::from_mins(2)).await;
    assert_eq!(fenced(&site, &worker), Fencing::Off);

    let mut snapshot = site.snapshot();
    assert!(
        snapshot
            .audit_log
            .values()
            .any(|it| it.action == format!("power off {worker}") && it.rejection.is_none())
    );
    snapshot.observed.servers.get_mut(&worker).unwrap().error = None;
    assert_ne!(
        fencing(
            &snapshot.fleet,
            &snapshot.observed,
            &worker,
            site.sim.clock.now()
        ),
        Fencing::Off
    );

    captain.abort();
    sleep(Duration::from_secs(31)).await;
    assert!(matches!(fenced(&site, &worker), Fencing::Unavailable(_)));
    site.captain();
    site.wait_until("fenced again", |_| {
        (fenced(&site, &worker) == Fencing::Off).then_some(())
    })
    .await;
    site.sim
        .machine(&worker, |it| it.faults.bmc_unreachable = true);
    await_alert(&site, &worker).await;
    assert!(matches!(fenced(&site, &worker), Fencing::Unavailable(_)));
}

#[tokio::test(start_paused = true)]
async fn bmc_of_another_server_is_reported_and_never_used() {
    let mut site = TestSite::small();
    let (worker, other) = (
        member(&site, Role::Worker),
        member(&site, Role::ControlPlane),
    );
    site.fleet.inventory.get_mut(&worker).unwrap().bmc = Some(bmc::settings(&other).into());
    site.captain();
    await_alert(&site, &worker).await;
    assert_eq!(site.snapshot().observed.bmcs[&worker].health, None);
    assert_eq!(
        rejection(&site, confirmed(&worker, PowerAction::Off)).await,
        Some(ErrorKind::Conflict)
    );
    assert!(!site.sim.powered_off().contains(&other));
    assert!(matches!(fenced(&site, &worker), Fencing::Unavailable(_)));
}

#[tokio::test(start_paused = true)]
async fn serial_number_that_another_bmc_reports_verifies_nothing() {
    let site = TestSite::small();
    let (worker, sibling) = (
        member(&site, Role::Worker),
        member(&site, Role::ControlPlane),
    );
    site.captain();
    let mut snapshot = site
        .wait_until("both BMCs are read", |snapshot| {
            let bmcs = &snapshot.observed.bmcs;
            (bmcs.contains_key(&worker) && bmcs.contains_key(&sibling)).then(|| snapshot.clone())
        })
        .await;
    let shared = snapshot.observed.bmcs[&worker].hardware.clone();
    let ownership = |snapshot: &pooldeck_state::store::snapshot::Snapshot| {
        shared.ownership(
            &worker,
            &snapshot.hardware_ids(&worker, &bmc::settings(&worker)),
        )
    };

    // The sibling is in the same chassis, and has never been probed as root.
    snapshot.records.get_mut(&sibling).unwrap().hardware = HardwareId::default();
    assert_eq!(ownership(&snapshot), Ownership::Verified);
    snapshot.observed.bmcs.get_mut(&sibling).unwrap().hardware = shared.clone();
    assert_eq!(ownership(&snapshot), Ownership::Unverified);
}

#[tokio::test(start_paused = true)]
async fn fault_that_a_bmc_reports_is_a_warning_until_the_bmc_clears_it() {
    let site = TestSite::uniform(&[("web", 1)], 1);
    let members = site.pool("web").unwrap().members;
    let mut names = site.fleet.inventory.keys();
    let spare = names.find(|name| !members.contains_key(*name)).unwrap();
    let worker = member(&site, Role::Worker);
    site.captain();

    let status = || FleetStatus::new(site.snapshot(), site.sim.clock.now());
    let warnings = || {
        let mut alerts = status().alerts;
        alerts.retain(|alert| alert.kind == AlertKind::BmcHealth);
        alerts
    };
    let set_fault = |fault: Option<Subsystem>| {
        for name in [&worker, spare] {
            site.sim
                .machine(name, |host| host.faults.failed_subsystem = fault);
        }
    };
    sleep(Duration::from_mins(1)).await;
    assert_eq!(warnings(), []);

    // The routine poll finds it.
    set_fault(Some(Subsystem::PowerSupply));
    site.idle_for(Duration::from_mins(11)).await;
    let message = "BMC health is critical (power supply)";
    let alerts = warnings();
    assert_eq!(alerts.len(), 2);
    for alert in alerts {
        assert_eq!(
            (alert.severity(), alert.message.as_str()),
            (Severity::Warning, message)
        );
    }

    // The spare can still join, with a caution.
    let current = status();
    let findings = current.findings(current.server(spare).unwrap());
    assert!(findings.iter().any(|finding| finding.message == message));
    let grow = Resize {
        add: [spare.clone()].into(),
        ..Resize::unchanged("web".parse().unwrap())
    };
    let plan = site.plan(&grow.into()).await.unwrap();
    assert!(plan.summary.cautions.concat().contains(message));

    // A BMC that does not answer has not cleared the fault.
    site.sim
        .machine(&worker, |host| host.faults.bmc_unreachable = true);
    site.submit(confirmed(&worker, PowerAction::Status)).await;
    let snapshot = site.snapshot();
    let bmc = BmcStatus::of(&snapshot.fleet, &snapshot.observed, &worker).unwrap();
    assert!(bmc.reading.is_err());
    assert_eq!(warnings().len(), 2);

    site.sim
        .machine(&worker, |host| host.faults.bmc_unreachable = false);
    set_fault(None);
    site.idle_for(Duration::from_mins(11)).await;
    assert_eq!(warnings(), []);
}

#[tokio::test(start_paused = true)]
async fn timeline_attributes_only_the_next_boot_to_a_power_command() {
    let site = TestSite::small();
    let (worker, _captain) = (member(&site, Role::Worker), site.captain());
    sleep(Duration::from_mins(1)).await;
    site.submit(confirmed(&worker, PowerAction::Cycle)).await;
    site.idle_for(Duration::from_mins(15)).await;
    site.sim.power_off(&worker);
    sleep(Duration::from_mins(1)).await;
    site.sim.power_on(&worker);
    site.idle_for(Duration::from_mins(3)).await;

    let incidents = site.snapshot().incidents.clone();
    let reboots: Vec<_> = (incidents.values())
        .filter(|incident| incident.kind == IncidentKind::Reboot(None))
        .map(|incident| &incident.message)
        .collect();
    assert_eq!(
        reboots,
        ["booted after a power command", "rebooted outside a run"]
    );
}

#[tokio::test(start_paused = true)]
async fn started_cycle_is_neither_withdrawn_nor_repeated() {
    let site = TestSite::small();
    let (worker, captain) = (member(&site, Role::Worker), site.captain());
    let command = Command::new(
        "ops1".into(),
        site.sim.clock.now(),
        confirmed(&worker, PowerAction::Cycle),
    );
    let key = command.submit(&*site.store).unwrap();
    while !site.sim.powered_off().contains(&worker) {
        assert_eq!(site.snapshot().commands[&key].result, None);
        sleep(Duration::from_millis(50)).await;
    }
    captain.abort();
    assert!(!Command::withdraw(&*site.store, &key).unwrap());
    site.captain();
    let result = site
        .wait_until("result", |it| it.commands[&key].result.clone())
        .await;
    assert!(matches!(result, CommandResult::Rejected(it) if it.kind == ErrorKind::Unavailable));
    assert!(site.sim.powered_off().contains(&worker));
}

#[tokio::test(start_paused = true)]
async fn preview_counts_a_control_plane_that_was_just_powered_off_as_down() {
    let site = Change::ThreeToOne.setup().await;
    let (names, _captain) = (site.control_planes("ha"), site.captain());
    site.wait_for_ready_control_planes("ha", 3).await;
    let keeps_quorum = |mut snapshot: pooldeck_state::store::snapshot::Snapshot| {
        // As if no probe had failed yet.
        snapshot
            .observed
            .servers
            .values_mut()
            .for_each(|it| it.error = None);
        let now = site.sim.clock.now();
        let status = FleetStatus::new(snapshot, now);
        let preview =
            PowerPreview::new(&status.snapshot, &names[2], PowerAction::Off, now).unwrap();
        preview.warnings.concat().contains("keeps etcd quorum")
    };
    assert!(keeps_quorum(site.snapshot()));
    site.submit(confirmed(&names[1], PowerAction::Off)).await;
    assert!(!keeps_quorum(site.snapshot()));
}

#[tokio::test(start_paused = true)]
async fn preview_reports_quorum_loss_and_protects_the_captain() {
    let site = TestSite::small();
    let name = member(&site, Role::ControlPlane);
    site.captain();
    site.wait_until("watched", |it| it.observed.pools.get("web")?.last_seen)
        .await;
    let now = site.sim.clock.now();
    let mut status = FleetStatus::new(site.snapshot(), now);
    status.snapshot.observed.servers.retain(|it, _| *it == name);
    let preview = PowerPreview::new(&status.snapshot, &name, PowerAction::Cycle, now).unwrap();
    assert!(
        preview.risk.is_some() && preview.warnings.concat().contains("loses etcd quorum"),
        "{preview:?}"
    );
    status.snapshot.inventory.captain_host = Some(name.clone());
    assert!(PowerPreview::new(&status.snapshot, &name, PowerAction::Cycle, now).is_err());
}
