//! The action menu and its dialogs.

use jiff::Timestamp;
use pooldeck_fixtures::{fleet, fleet::name};
use pooldeck_model::{
    Automation, AutomationMode, BackupSettings, BackupTarget, PoolUpdate,
    cluster::discovery::Discovery,
    host::{
        packages::PackageReport,
        power::PowerAction,
        vm::{VmCommand, VmRequest},
    },
};
use pooldeck_planner::ops::{Request, Resize};
use pooldeck_state::store::{
    command::CommandKind,
    decision::{AutomaticChange, Decision, DecisionState, Verdict},
    metadata::{Acknowledged, AlertId, MetadataUpdate, Severity},
};
use pooldeck_tui::{Effect, Msg};
use serde_json::json;

use super::driver::Driver;

const BACKUP_KEY: &str = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p";

#[test]
fn backup_schedule_needs_a_recipient() {
    let mut ui = Driver::at("jj");
    ui.choose("Schedule backups of web")
        .send(Msg::Paste("/backups".to_owned()))
        .press("Enter")
        .shows("Create a backup key")
        .wrote_nothing();
    ui.press("Esc Tab")
        .send(Msg::Paste(BACKUP_KEY.to_owned()))
        .press("Enter");
    let mut update = PoolUpdate::new("web".parse().unwrap());
    update.backups.backup_to = Some("/backups".parse().unwrap());
    update.backups.backup_recipient = vec![BACKUP_KEY.parse().unwrap()];
    assert_eq!(ui.submitted(), CommandKind::SetPool(Box::new(update)));
}

#[test]
fn confirmation_of_a_backup_schedule_shows_its_settings() {
    let status = fleet::changed(|snapshot| {
        let target = BackupTarget {
            destination: "/backups".parse().unwrap(),
            recipients: vec![BACKUP_KEY.parse().unwrap()],
        };
        snapshot
            .fleet
            .pools
            .get_mut("web")
            .unwrap()
            .settings
            .backups = Some(BackupSettings::new(target));
    });
    Driver::on(status, "jj")
        .choose("Schedule backups of web")
        .press("Up Up 2 Enter")
        .shows("deletes all but the newest 2")
        .shows("to /backups, keeping 2")
        .shows(&BACKUP_KEY[..20])
        .wrote_nothing();
}

#[test]
fn turning_backups_off_needs_the_pool_name() {
    let status = fleet::changed(|it| {
        let target = BackupTarget {
            destination: "/backups".parse().unwrap(),
            recipients: Vec::new(),
        };
        it.fleet.pools.get_mut("web").unwrap().settings.backups = Some(BackupSettings::new(target));
    });
    let mut ui = Driver::on(status, "jj");
    ui.choose("Schedule backups of web")
        .press("Up yes Enter")
        .shows("scheduled backups stop")
        .press("Enter")
        .wrote_nothing();
    assert_eq!(ui.press("web Enter").submission().typed.unwrap(), "web");
}

#[test]
fn power_off_needs_the_server_name() {
    let server = name("s05");
    let status = fleet::changed(|snapshot| {
        snapshot.fleet.servers.get_mut(&server).unwrap().bmc =
            Some(pooldeck_sim::bmc::settings(&server).into());
    });
    let mut ui = Driver::on(status, ":s05 Enter");
    ui.choose("Power off s05")
        .shows("without a drain")
        .press("Enter")
        .wrote_nothing();
    assert_eq!(
        ui.press("s05 Enter").submission(),
        CommandKind::Power {
            server,
            action: PowerAction::Off
        }
        .typed(Some("s05".to_owned()))
    );
}

#[test]
fn vm_is_previewed_before_it_is_created_and_needs_its_name_to_be_deleted() {
    let status = fleet::changed(|snapshot| {
        let settings = pooldeck_sim::proxmox::settings(&snapshot.fleet.servers["s05"]);
        snapshot.inventory.proxmox = Some(settings.into());
        let catalog = json!({"Ok": {
            "nodes": [{"name": "pve1", "online": true}],
            "templates": [{"vmid": 9000, "name": "debian-13", "node": "pve1"}],
        }});
        let proxmox = json!({"at": fleet::now(), "failures": 0, "catalog": catalog});
        snapshot.captain.as_mut().unwrap().proxmox = serde_json::from_value(proxmox).unwrap();
        let vm = json!({
            "spec": snapshot.plan_vm(&VmRequest::default()).unwrap(), "vmid": 100, "marker": "m",
            "by": "ops1@jump1", "created_at": fleet::now(), "since": fleet::now(), "phase": "failed",
            "error": {"kind": "timeout", "message": "no guest agent"},
        });
        snapshot
            .vms
            .insert(name("vm-01"), serde_json::from_value(vm).unwrap());
    });
    let mut ui = Driver::on(status.clone(), "jj");
    ui.choose("Create a VM")
        .press("2 Enter")
        .shows("Size: 2 cores, 64 GiB memory")
        .wrote_nothing();
    let CommandKind::Vm(VmCommand::Create(request)) = ui.wait(1000).press("Y").submitted() else {
        panic!("not a VM");
    };
    assert_eq!(
        (request.name, request.cores),
        (Some(name("vm-02")), Some(2))
    );

    let mut ui = Driver::on(status, "4 /vm-01 Enter");
    ui.choose("Delete VM vm-01").press("Enter").wrote_nothing();
    assert_eq!(
        ui.press("vm-01 Enter").submission(),
        CommandKind::Vm(VmCommand::Delete {
            name: name("vm-01"),
            forget: false
        })
        .typed(Some("vm-01".to_owned()))
    );
}

#[test]
fn reboot_is_reviewed_first() {
    for (keys, label, input, expected) in [
        (
            "jj",
            "Reboot web",
            "2 Up Enter Tab Tab s06 Space Left Space Enter",
            (2, false, vec![name("s06"), name("s05")]),
        ),
        (
            ":s05 Enter",
            "Reboot s05",
            "Tab Space Enter",
            (1, true, vec![name("s05")]),
        ),
    ] {
        let mut ui = Driver::at(keys);
        ui.choose(label)
            .press(input)
            .shows("Review")
            .wrote_nothing();
        let Request::Reboot(reboot) = ui.press("web Y").submitted_plan().request else {
            panic!("not a reboot");
        };
        assert_eq!(
            (
                reboot.max_unavailable.get(),
                reboot.update_os,
                reboot.servers
            ),
            expected
        );
    }
}

#[test]
fn drill_is_reviewed_first() {
    let mut ui = Driver::at("jj");
    ui.choose("Run a drill on web")
        .press("Enter")
        .shows("under load")
        .wrote_nothing();
    let request = ui.press("web Y").submitted_plan().request;
    assert!(matches!(request, Request::Drill(it) if it.server.is_some()));
}

#[test]
fn access_is_previewed_before_it_changes() {
    let mut ui = Driver::at("jj");
    ui.choose("Issue a kubeconfig for web")
        .press("ann Tab Right Enter")
        .shows("except kube-*")
        .wrote_nothing()
        .press("Y");
    let [Effect::IssueKubeconfig(_, Some(request), file)] = &ui.writes()[..] else {
        panic!("{:?}", ui.writes());
    };
    assert_eq!(
        request.arguments(),
        ["--user=ann", "--role=edit", "--ttl=28800s"]
    );
    assert_eq!(file.to_str(), Some("web-ann.conf"));
    ui.send(Msg::Issued("until noon".to_owned()))
        .shows("until noon");

    let mut ui = Driver::at("jj");
    ui.choose("Revoke access to web")
        .press("ann Enter")
        .wrote_nothing()
        .press("Y");
    assert!(matches!(&ui.writes()[..], [Effect::RevokeAccess(_, user)] if user == "ann"));
}

#[test]
fn tokens_are_shown_and_revoked_after_a_preview() {
    let token = json!({
        "name": "shop", "role": "operator", "pools": ["web*"], "quota": {"cores": 999, "memory": 0},
        "expires": "2027-01-01T00:00:00Z", "sha256": "",
    });
    let mut status = fleet::world();
    let snapshot = &mut status.snapshot;
    snapshot.tokens.insert(
        "shop".parse().unwrap(),
        serde_json::from_value(token).unwrap(),
    );
    for (scope, cores, revoked) in [("web*", 999, false), ("lab", 24, true)] {
        let limit = json!({"cores": cores, "memory": 0});
        let quota = json!({"scope": [scope], "limit": limit, "revoked": revoked});
        let quota = serde_json::from_value(quota).unwrap();
        snapshot.fleet.quotas.insert(scope.to_owned(), quota);
    }
    Driver::on(status.clone(), "jj")
        .choose("Show API tokens and quotas")
        .shows("999 cores")
        .shows("lab (token revoked)");

    let mut ui = Driver::on(status, "jj");
    ui.choose("Revoke an API token")
        .press("shop Enter")
        .wrote_nothing()
        .press("Y");
    assert_eq!(
        ui.submitted(),
        CommandKind::RevokeToken("shop".parse().unwrap())
    );
}

#[test]
fn destroy_needs_the_pool_name() {
    let mut ui = Driver::at("j");
    ui.choose("Destroy lab")
        .press("Enter Y Enter")
        .wrote_nothing();
    assert!(matches!(
        ui.press("lab Enter").submitted_plan().request,
        Request::Destroy(_)
    ));
}

#[test]
fn unprotect_needs_the_name_typed_not_pasted() {
    let mut ui = Driver::at("jj");
    ui.choose("Unprotect web")
        .send(Msg::Paste("web".to_owned()));
    ui.press("Enter we Enter").wrote_nothing();
    assert_eq!(
        ui.press("b Enter").submission(),
        CommandKind::SetPool(Box::new(PoolUpdate::protect("web".parse().unwrap(), false)))
            .typed(Some("web".to_owned()))
    );
    ui.send(Msg::Finished(Ok("All done".to_owned())))
        .shows("All done")
        .lacks("Unprotect");
}

#[test]
fn type_ahead_cannot_confirm_a_dialog() {
    let mut ui = Driver::at("j");
    ui.choose("Protect lab")
        .key("Y")
        .press("Enter y")
        .wrote_nothing();
    assert!(matches!(
        ui.press("Y").submitted(),
        CommandKind::SetPool(it) if it.protected
    ));
}

#[test]
fn spare_enters_and_leaves_maintenance_without_a_plan() {
    let mut ui = Driver::at(":s23 Enter");
    ui.choose("Start maintenance")
        .press("2x Tab qY? Enter")
        .wrote_nothing();
    ui.press("Backspace h Enter");
    let update = MetadataUpdate::Maintain {
        server: name("s23"),
        until: in_two_hours(&ui),
        reason: "qY?".to_owned(),
    };
    assert_eq!(ui.submitted(), CommandKind::UpdateMetadata(update));

    let mut ui = Driver::on(fleet::in_maintenance("s23", 60), ":s23 Enter");
    ui.shows("a new disk").choose("End maintenance").press("Y");
    assert_eq!(
        ui.submitted(),
        CommandKind::UpdateMetadata(MetadataUpdate::EndMaintenance(name("s23")))
    );
}

fn in_two_hours(ui: &Driver) -> Timestamp {
    Timestamp::from_second(ui.now.as_second() + 7200).unwrap()
}

#[test]
fn worker_enters_and_leaves_maintenance_with_a_plan() {
    let mut ui = Driver::at(":s05 Enter");
    ui.choose("Start maintenance")
        .press("2h Tab disk Enter Y")
        .wrote_nothing();
    let plan = ui.press("web Enter").submitted_plan();
    assert_eq!(plan.request.maintenance_target(), Some(&name("s05")));

    let mut ui = Driver::on(fleet::in_maintenance("s05", 60), ":s05 Enter");
    let plan = ui.choose("End maintenance").press("Y").submitted_plan();
    assert!(matches!(plan.request, Request::Return(_)));
}

#[test]
fn control_plane_has_no_worker_actions() {
    Driver::at(":s01 Enter A")
        .shows("Reboot s01")
        .shows("Start maintenance")
        .lacks("Remove");
}

#[test]
fn alert_can_be_acknowledged_and_unacknowledged() {
    let (alert, severity): (AlertId, _) = ("s17/unreachable".parse().unwrap(), Severity::Warning);
    let mut ui = Driver::at("4 /s17 Enter");
    ui.choose("Acknowledge").press("2h Tab disk Enter");
    let update = MetadataUpdate::Acknowledge {
        alert: alert.clone(),
        severity,
        until: in_two_hours(&ui),
        reason: "disk".to_owned(),
    };
    assert_eq!(ui.submitted(), CommandKind::UpdateMetadata(update));

    let status = fleet::changed(|it| {
        let note = fleet::note(60);
        it.acknowledged
            .insert(alert.clone(), Acknowledged { severity, note });
    });
    let mut ui = Driver::on(status, "4 G");
    ui.shows("a new disk").choose("Unacknowledge").press("Y");
    assert_eq!(
        ui.submitted(),
        CommandKind::UpdateMetadata(MetadataUpdate::Unacknowledge(alert))
    );
}

#[test]
fn upgrade_and_reconfigure_are_reviewed_first() {
    for (label, input, command) in [
        (
            "Upgrade web",
            "1.37.99 Tab 2 Enter",
            "upgrade web --version 1.37.99 --max-unavailable 2",
        ),
        ("Reconfigure web", "Enter", "reconfigure web"),
    ] {
        let mut ui = Driver::at("jj");
        ui.choose(label)
            .press(input)
            .shows("Review")
            .wrote_nothing();
        let request = ui.press("web Y").submitted_plan().request;
        assert_eq!(request.to_string(), format!("pooldeck pool {command}"));
    }
}

#[test]
fn sources_are_reviewed_first() {
    let mut ui = Driver::at("jj");
    ui.choose("Set sources of web")
        .shows("No setting changes")
        .wrote_nothing();
    let request = ui.press("Y").submitted_plan().request;
    assert_eq!(request.to_string(), "pooldeck pool set-sources web");
}

#[test]
fn autoscale_dialog_rejects_a_minimum_above_the_maximum() {
    let mut ui = Driver::at("jj");
    ui.choose("Configure autoscaling")
        .press("auto Tab 64 Tab 32 Enter");
    ui.shows("above max-cores 32").wrote_nothing();
    // Only the given values are sent, so that a concurrent change of the others survives.
    let mut update = PoolUpdate::new("web".parse().unwrap());
    update.automation.autoscale = Some(AutomationMode::Auto);
    (update.automation.min_cores, update.automation.max_cores) = (Some(64), Some(320));
    let command = ui
        .press("0 Enter")
        .shows("remove underused")
        .press("Y")
        .submitted();
    assert_eq!(command, CommandKind::SetPool(Box::new(update)));
}

#[test]
fn all_errors_are_shown_and_the_first_gets_the_focus() {
    let mut ui = Driver::at(":s23 Enter M tomorrow Enter Enter");
    ui.shows("invalid time").shows("a value is required");
    ui.press("Ctrl-u 2h")
        .lacks("invalid time")
        .press("Enter disk Enter");
    assert!(matches!(
        ui.submitted(),
        CommandKind::UpdateMetadata(MetadataUpdate::Maintain { reason, .. }) if reason == "disk"
    ));
    let mut ui = Driver::at("jj");
    ui.choose("Reboot web")
        .press("0 Tab Enter")
        .shows("at least 1");
    ui.press("Backspace 2 Enter").shows("Review");
}

#[test]
fn hints_name_fields_instead_of_flags() {
    Driver::at("jj")
        .choose("Schedule backups of web")
        .press("Tab Tab 6h Enter")
        .shows("set Destination")
        .lacks("--backup-to");
    Driver::at("jj")
        .choose("Set API endpoint of web")
        .press("192.0.2.9 Enter")
        .shows("set Load balancer")
        .lacks("--endpoint");
}

#[test]
fn mode_starts_at_its_current_value_and_auto_is_reviewed() {
    let mut ui = Driver::at("jj H");
    ui.shows("(●) propose")
        .press("Right Enter")
        .shows("power off")
        .wrote_nothing();
    let mut update = PoolUpdate::new("web".parse().unwrap());
    update.automation.auto_heal = Some(AutomationMode::Auto);
    assert_eq!(
        ui.press("Y").submitted(),
        CommandKind::SetPool(Box::new(update))
    );

    let unchanged = Driver::at("jj H Tab 9m Enter").submitted();
    assert!(matches!(unchanged, CommandKind::SetPool(it) if it.automation.auto_heal.is_none()));
}

#[test]
fn version_is_picked_from_those_that_the_repositories_offer() {
    Driver::at("jj U").shows("No newer one is known");
    let status = fleet::changed(|it| {
        let text = "kubeadm 1.37.0-1.1\nkubeadm 1.37.98-1.1\nkubeadm 1.37.99-1.1";
        let report = PackageReport::parse(text, fleet::now());
        it.observed.servers.get_mut("s01").unwrap().packages = Some(report.into());
    });
    let mut ui = Driver::on(status, "jj U Left");
    ui.shows("( ) 1.37.98 (●) 1.37.99").lacks("1.37.0");
    let request = ui.press("Enter web Y").submitted_plan().request;
    assert_eq!(
        request.to_string(),
        "pooldeck pool upgrade web --version 1.37.99"
    );
}

#[test]
fn personal_kubeconfig_is_saved_to_a_file() {
    let effect = Effect::IssueKubeconfig("web".parse().unwrap(), None, "web.conf".into());
    assert_eq!(
        Driver::at("jj K").wrote_nothing().press("Enter").writes(),
        [effect]
    );
}

#[test]
fn proposal_is_reviewed_from_its_alert() {
    let request = Request::from(Resize {
        add: [name("s24")].into(),
        ..Resize::unchanged("web".parse().unwrap())
    });
    let status = fleet::changed(|it| {
        it.captain.as_mut().unwrap().decisions.push(Decision {
            automation: Automation::Autoscale,
            pool: "web".parse().unwrap(),
            server: None,
            verdict: Verdict {
                state: DecisionState::Proposed,
                reason: "add s24".to_owned(),
                due: None,
                hint: Some("review it".into()),
                action: Some(AutomaticChange::Run(Box::new(request.clone()))),
            },
        });
    });
    let mut ui = Driver::on(status, "4 /proposal Enter");
    ui.choose("Review autoscale proposal").wrote_nothing();
    assert_eq!(ui.press("Y").submitted_plan().request, request);
}

#[test]
fn adoption_asks_the_captain_to_inspect_the_cluster_and_follows_the_result() {
    let with = |discovery: Option<Discovery>| {
        fleet::changed(|it| {
            let status = it.observed.servers.get_mut("s24").unwrap();
            let facts = status.facts.as_mut().unwrap();
            facts.kubernetes.push("admin.conf".to_owned());
            facts.cluster = Some("https://lb:6443".to_owned());
            status.discovery = discovery.clone().map(Box::new);
        })
    };
    let mut ui = Driver::on(with(None), ":s24 Enter");
    ui.choose("Adopt the cluster of s24").press("legacy Enter");
    ui.shows("has not been inspected");
    assert_eq!(ui.submitted(), CommandKind::Check(vec![name("s24")]));
    let result = Err("connection refused".to_owned());
    ui.status(with(Some(Discovery {
        at: fleet::now(),
        result,
    })))
    .shows("connection refused");
}

#[test]
fn addon_settings_are_validated_and_reviewed() {
    let mut ui = Driver::at("jj");
    ui.choose("Add-ons of web")
        .press("Enter Enter")
        .shows("required");
    ui.press("10.9 Enter").shows("invalid address range");
    ui.press(".0.5 Enter")
        .shows("Enable metallb in web")
        .shows("· Installs metallb")
        .wrote_nothing();
    assert_eq!(
        ui.press("Y").submitted_plan().request.to_string(),
        "pooldeck addon enable web metallb --set addresses=10.9.0.5"
    );
}

#[test]
fn rare_fields_are_behind_more() {
    let mut ui = Driver::at("jj");
    ui.choose("Schedule the size of web")
        .shows("More ›")
        .lacks("Max cores [")
        .press("night Tab")
        .key("Tue 14:00-16:00")
        .press("Up Up q Enter")
        .lacks("More ›")
        .shows("Max cores [");
    ui.press("Tab Tab Tab Tab 64 Enter")
        .shows("Tue 14:00-16:00 UTC")
        .wrote_nothing();
}

#[test]
fn maintenance_window_is_previewed_with_its_zone() {
    Driver::at("jj")
        .choose("Configure patching of web")
        .key("Sun 02:00-06:00")
        .press("Enter")
        .shows("Sun 02:00-06:00 UTC")
        .wrote_nothing();
}
