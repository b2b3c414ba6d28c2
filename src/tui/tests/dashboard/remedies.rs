//! Opening the command that an alert or a refusal suggests.

use pooldeck_fixtures::fleet;
use pooldeck_model::{
    AutomationMode, BackupSettings, BackupStatus, BackupTarget, Diagnostic, Endpoint, ErrorKind,
    Hint, Role,
};
use pooldeck_planner::ops::Request;
use pooldeck_state::store::{
    command::{CommandKind, CommandResult},
    snapshot::Snapshot,
};
use pooldeck_status::AlertTarget;
use pooldeck_tui::Msg;

use super::driver::{Driver, GROW};

fn refusal(hint: impl Into<Hint>) -> Diagnostic {
    Diagnostic::new(ErrorKind::FailedPrecondition, "refused").with_hint(hint)
}

#[test]
fn alert_opens_the_review_of_its_remedy() {
    let mut ui = Driver::on(fleet::in_maintenance("s05", -5), "4 /expired Enter");
    ui.shows("`server return s05` (press F)")
        .lacks("`pooldeck server return")
        .shows("F reviews server return s05")
        .press("F")
        .shows("Review")
        .wrote_nothing();
    assert!(matches!(
        ui.press("Y").submitted_plan().request,
        Request::Return(_)
    ));
}

#[test]
fn rejected_plan_offers_its_remedy_instead_of_planning_again() {
    let mut ui = Driver::at(&format!("{GROW} Y"));
    ui.answer(CommandResult::Rejected(refusal(Hint::command(
        "run cancel",
        "12",
    ))));
    ui.effects.clear();
    ui.shows("Press F to review run cancel 12").press("F Y");
    assert!(matches!(ui.submitted(), CommandKind::Cancel(_)));
}

#[test]
fn form_asks_only_for_what_the_command_lacks() {
    let mut ui = Driver::at("");
    ui.send(Msg::Notice(Err(refusal(Hint::command(
        "server maintain",
        "s24 --until TIME --reason 'new disk'",
    )))));
    ui.press("F")
        .shows("Until")
        .shows("Reason: new disk")
        .lacks("Reason [")
        .press("2h Enter");
    assert!(format!("{:?}", ui.submitted()).contains("new disk"));
}

#[test]
fn command_in_plain_text_is_never_opened() {
    let mut ui = Driver::at("5");
    ui.send(Msg::Notice(Err(refusal(
        "from s03: run `pooldeck pool destroy web`",
    ))));
    ui.lacks("F fix")
        .press("F")
        .shows("No command is suggested");
}

#[test]
fn resize_under_autoscaling_is_a_risk_that_can_be_held() {
    let autoscaled = fleet::changed(|snapshot| {
        snapshot
            .fleet
            .pools
            .get_mut("web")
            .unwrap()
            .settings
            .automation
            .autoscale = AutomationMode::Auto;
    });
    let mut ui = Driver::on(autoscaled, GROW);
    ui.shows("may reverse this")
        .lacks("in the review")
        .press("F 3d Enter")
        .lacks("may reverse this");
    let Request::Resize(resize) = ui.press("Y").submitted_plan().request else {
        panic!("not a resize")
    };
    assert!(resize.keep_until.is_some());
}

#[test]
fn pause_offers_to_finish_the_current_servers_first() {
    let draining = fleet::blocked_drain::Story::blocked().status();
    let mut ui = Driver::on(draining, "3 Enter p");
    ui.shows("F finish the server first").press("F Y");
    assert!(matches!(ui.submitted(), CommandKind::PauseAfterServer(_)));
}

#[test]
fn refused_review_is_planned_again_after_its_remedy() {
    let with_minimum = |cores| {
        fleet::changed(|snapshot| {
            let automation = &mut snapshot
                .fleet
                .pools
                .get_mut("web")
                .unwrap()
                .settings
                .automation;
            (automation.autoscale, automation.min.cores) = (AutomationMode::Auto, cores);
            automation.max.cores = 500;
        })
    };
    let mut ui = Driver::on(with_minimum(104), super::driver::SHRINK);
    ui.press("F 1d Enter").shows("cannot keep web").press("F Y");
    assert!(matches!(ui.submitted(), CommandKind::SetPool(_)));
    // The result of a command can arrive before the status that includes it.
    ui.send(Msg::Finished(Ok("done".to_owned())))
        .status(with_minimum(8));
    ui.shows("Shrink web").lacks("Cannot apply");
}

#[test]
fn first_backup_schedule_creates_its_key() {
    let mut ui = Driver::at("");
    ui.send(Msg::Notice(Err(refusal(Hint::command(
        "pool set",
        "lab --backup-to DIR --backup-recipient KEY",
    )))));
    ui.press("F")
        .shows("Schedule backups of lab")
        .lacks("autoscal")
        .shows("leave empty to create a key")
        .press("/srv Enter")
        .shows("Create a backup key")
        .press("Enter");
    assert_eq!(
        ui.writes(),
        [pooldeck_tui::Effect::CreateBackupKey(
            "lab-backup.key".into()
        )]
    );
    ui.effects.clear();
    let key = age::pq::Identity::generate().to_public().to_string();
    ui.send(Msg::BackupKeyCreated(Ok((
        "lab-backup.key".into(),
        key.parse().unwrap(),
    ))))
    .press("Enter");
    assert!(format!("{:?}", ui.submitted()).contains(&key));
}

#[test]
fn backup_alert_does_not_clear_when_backups_are_only_scheduled() {
    fn neglect(snapshot: &mut Snapshot) {
        let server = snapshot.observed.servers.get_mut("s19").unwrap();
        let since = fleet::ago(3 * 24 * 3600);
        server.facts.as_mut().unwrap().backup = BackupStatus::Never { since };
    }

    let scheduled = fleet::changed(|snapshot| {
        neglect(snapshot);
        let target = BackupTarget {
            destination: "/backups".parse().unwrap(),
            recipients: Vec::new(),
        };
        snapshot
            .fleet
            .pools
            .get_mut("lab")
            .unwrap()
            .settings
            .backups = Some(BackupSettings::new(target));
    });
    Driver::on(fleet::changed(neglect), "4 /lab/backup Enter")
        .shows("Never backed up")
        .status(scheduled)
        .lacks("has cleared")
        .shows("waiting for the first backup");
}

#[test]
fn alert_for_a_single_control_plane_adds_two_more() {
    let production = |has_endpoint: bool| {
        fleet::changed(|snapshot| {
            let pool = snapshot.fleet.pools.get_mut("lab").unwrap();
            pool.settings.env = Some("prod".to_owned());
            if !has_endpoint {
                pool.endpoint = Endpoint::Direct(pool.members["s19"].address);
            }
        })
    };

    let mut ui = Driver::on(production(true), "4 /lab/zone Enter");
    ui.shows("Only 1 control plane: losing s19")
        .press("Enter")
        .shows("Nodes: only 1 control plane, 3 workers")
        .press("Esc F")
        .shows("from 1 to 3 control planes")
        .shows("set-endpoint");

    Driver::on(production(false), "4 /lab/zone Enter").shows("F reviews pool set-endpoint lab");
}

#[test]
fn fix_for_a_crowded_zone_adds_a_server_elsewhere() {
    for role in [Role::ControlPlane, Role::Worker] {
        let status = fleet::changed(|snapshot| {
            let fleet = &mut snapshot.fleet;
            for (name, server) in &mut fleet.servers {
                let member = fleet.pools["web"].members.get(name);
                let is_crowded = member.is_some_and(|member| member.role == role);
                server.zone = Some(if is_crowded {
                    "crowded".to_owned()
                } else {
                    name.to_string()
                });
            }
        });

        let mut ui = Driver::on(status, "4 /web/zone Enter F");
        let confirmation = if role == Role::Worker {
            "Y"
        } else {
            "web Enter"
        };
        let plan = ui.press(confirmation).submitted_plan();
        assert_eq!(plan.policy.joining.len(), 1);
    }
}

#[test]
fn overview_falls_back_to_the_worst_alert_that_has_a_fix() {
    // None of these concerns the selected pool. The first has no fix.
    let mut status = fleet::in_maintenance("s05", -5);
    let ids = [
        "lab/pods-pending",
        "s05/maintenance-expired",
        "web/certificate",
    ];
    status.alerts = ids
        .map(|id| status.alert(&id.parse().unwrap()).unwrap().clone())
        .to_vec();

    let mut ui = Driver::on(status.clone(), "");
    let plan = ui.shows("F fix").press("F Y").submitted_plan();
    assert!(matches!(plan.request, Request::Return(_)));

    status.alerts[1].acknowledged = Some(fleet::note(60));
    Driver::on(status, "F").shows("certificates");
}

#[test]
fn confirmation_says_what_the_command_will_do() {
    let server = fleet::name("s17");
    let status = fleet::changed(|snapshot| {
        snapshot.fleet.servers.get_mut(&server).unwrap().bmc =
            Some(pooldeck_sim::bmc::settings(&server).into());
    });

    for (command, arguments, title, effect) in [
        ("server power", "s17 on", "Power on s17", "Switches s17 on"),
        (
            "pool set",
            "web --min-cores 8",
            "Change the settings of web",
            "Min cores: 8",
        ),
        (
            "pool upgrade",
            "web --list",
            "Check the repositories of web",
            "Nothing is installed",
        ),
    ] {
        Driver::on(status.clone(), "")
            .send(Msg::Notice(Err(refusal(Hint::command(command, arguments)))))
            .press("F")
            .shows(title)
            .shows(effect);
    }
}

#[test]
fn server_page_does_not_repeat_a_step_that_an_alert_extends() {
    let step = "check power and network";
    let mut status = fleet::world();
    let target = AlertTarget::Server(fleet::name("s17"));
    let alert = status
        .alerts
        .iter_mut()
        .find(|alert| alert.target == target);
    alert.unwrap().hint = format!("{step}; auto-heal: a repair starts in 1m").into();

    let mut ui = Driver::on(status, ":s17 Enter");

    ui.shows("a repair starts in 1m");
    assert_eq!(ui.text().matches(step).count(), 1, "{}", ui.text());
}
