//! The run page: failures, blocked drains and their choices.

use pooldeck_fixtures::{
    fleet,
    fleet::{blocked_drain::Story, name},
};
use pooldeck_model::{
    ConnectError, ConnectErrorKind, Diagnostic, ErrorKind, RunId, pool::drill::DrillReport,
};
use pooldeck_planner::plan::Action;
use pooldeck_state::{
    run::{AnswerRequest, Reply, StepState},
    store::command::CommandKind,
};

use super::driver::Driver;

#[test]
fn drill_report_is_shown() {
    let status = fleet::changed(|it| {
        let value = serde_json::json!(DrillReport {
            requests: 200,
            failed_requests: 3,
            ..DrillReport::default()
        });
        let action = pooldeck_planner::steps::Action::MeasureDrill;
        let result = pooldeck_state::run::StepResult {
            action,
            value,
            reboot_seconds: None,
        };
        it.runs
            .get_mut(&RunId(12))
            .unwrap()
            .results
            .insert(action, result);
    });
    Driver::on(status, "3 Enter")
        .shows("1.50% (3 failed)")
        .shows("node unknown");
}

#[test]
fn failure_panel_shows_cause_hint_and_choices() {
    let status = fleet::changed(|it| {
        let error = Diagnostic::new(ErrorKind::Unavailable, "failed to join")
            .with_cause("connection timed out")
            .with_hint("check the cable");
        it.runs
            .get_mut(&RunId(12))
            .unwrap()
            .waiting
            .insert(name("s16"), error);
    });
    let mut ui = Driver::on(status, "3 Enter");
    for part in [
        "▶ s16",
        "failed to join",
        "timed out",
        "the cable",
        "r Retry",
        "x Skip s16",
        "X Cancel",
    ] {
        ui.shows(part);
    }
    assert!(ui.text_at(60, 16).contains("r Retry"));
    assert_eq!(
        ui.press("r").wrote_nothing().press("Y").submitted(),
        CommandKind::Resume(RunId(12))
    );
}

#[test]
fn pause_resume_and_cancel_need_confirmation() {
    let id = RunId(13);
    for (story, key, command) in [
        (Story::blocked(), "p", CommandKind::Pause(id)),
        (Story::blocked(), "X", CommandKind::Cancel(id)),
    ] {
        let mut ui = Driver::on(story.status(), "3 Enter");
        ui.press(key).press("Enter").wrote_nothing();
        assert_eq!(ui.press("Y").submitted(), command);
    }
    // The remaining drain would now lose pods that the plan did not list.
    let mut ui = Driver::on(Story::stopped().status(), "3 Enter r");
    ui.shows("changed since the plan was confirmed")
        .press("Enter")
        .wrote_nothing();
    let screen = ui.text();
    let name = &screen[screen.rfind("web-").unwrap()..][..8];
    let confirmed = CommandKind::Resume(id).typed(Some(name.to_owned()));
    assert_eq!(ui.press(&format!("{name} Enter")).submission(), confirmed);
}

#[test]
fn blocked_drain_choices_need_confirmation() {
    for (keys, confirm, reply, typed) in [
        ("w", "Y", Reply::Wait, None),
        ("x", "Y", Reply::Skip, None),
        (
            "f",
            "web Space s11 Enter",
            Reply::Force(["pdb:db/pg".to_owned()].into()),
            Some("web s11".to_owned()),
        ),
    ] {
        let mut ui = Driver::on(Story::blocked().status(), "3 Enter");
        ui.shows("db/pg-1")
            .press(keys)
            .press("Enter")
            .wrote_nothing();
        let answer = AnswerRequest {
            run: RunId(13),
            server: name("s11"),
            reply,
        };
        assert_eq!(
            ui.press(confirm).submission(),
            CommandKind::Decide(answer).typed(typed)
        );
    }
}

#[test]
fn partial_success_names_the_server_and_offers_no_choices() {
    let mut ui = Driver::on(Story::blocked().status(), "3 Enter");
    ui.status(Story::ended().status())
        .shows("not applied to s11");
    ui.press("w Y X Y r Y").wrote_nothing();
}

#[test]
fn log_can_be_filtered() {
    Driver::at("3 Enter l")
        .shows("kubelet runs")
        .press("/certificate")
        .shows("certificate requested")
        .lacks("kubelet runs");
}

#[test]
fn estimate_needs_past_timings() {
    let first_run = fleet::changed(|it| drop(it.runs.remove(&RunId(11))));
    Driver::at("3 Enter")
        .shows(" left")
        .status(first_run)
        .lacks(" left");
}

#[test]
fn history_lists_decisions_and_opens_their_run() {
    Driver::on(Story::answered().status(), "5")
        .shows("ops2")
        .shows("s11")
        .press("Enter")
        .shows("Run 13");
}

#[test]
fn cancel_requires_the_pool_name_once_a_node_has_joined() {
    let id = RunId(12);
    let in_state = |state: StepState| {
        fleet::changed(|it| {
            let run = it.runs.get_mut(&id).unwrap();
            let plan = std::sync::Arc::make_mut(&mut run.record.plan);
            plan.policy.joining.insert(name("s16"));
            for step in &mut run.steps {
                step.state = state.clone();
            }
        })
    };
    let joined = in_state(StepState::Verified);
    let pool = joined
        .run(id)
        .unwrap()
        .plan()
        .request
        .pool()
        .unwrap()
        .to_string();
    let mut ui = Driver::on(in_state(StepState::Pending), "3 Enter X");
    // The captain rejects a confirmation that has become too weak.
    assert_eq!(
        ui.status(joined.clone())
            .wait(1000)
            .press("Y")
            .submission()
            .typed,
        None
    );
    let mut ui = Driver::on(joined, "3 Enter X Enter");
    ui.shows("local data").wrote_nothing();
    assert_eq!(
        ui.press(&pool).press("Enter").submitted(),
        CommandKind::Cancel(id)
    );
}

#[test]
fn unreachable_server_is_named_with_its_choices() {
    Driver::at("3 Enter").lacks("Needs attention");
    let status = fleet::changed(|it| {
        let error = ConnectError::new(ConnectErrorKind::Unreachable, "timed out", fleet::ago(40));
        it.observed.servers.get_mut("s16").unwrap().error = Some(error);
    });
    Driver::on(status, "3 Enter")
        .shows("The run needs s16")
        .shows("x Skip s16");
}

#[test]
fn force_dialog_scrolls_through_a_full_node() {
    let mut ui = Driver::on(Story::blocked_by(110).status(), "3 Enter f");
    ui.shows("110 pods (PDB db/pg)")
        .shows("to confirm")
        .lacks("db/pg-110");
    ui.press(&["pgdn"; 10].join(" "))
        .shows("db/pg-110")
        .shows("to confirm");
}

/// Adds the outages of `count` servers of `web`, which began five minutes ago and lasted for two.
fn with_outages(count: usize) -> pooldeck_status::FleetStatus {
    use pooldeck_state::store::{
        incident::{Incident, IncidentKind},
        metadata::{AlertTarget, Severity},
    };
    fleet::changed(|it| {
        for index in 0..count {
            let incident = Incident {
                kind: IncidentKind::Outage,
                target: AlertTarget::Server(name(&format!("x{index}"))),
                pool: "web".parse().ok(),
                severity: Severity::Critical,
                message: "lost power".to_owned(),
                started_at: fleet::ago(300),
                ended_at: Some(fleet::ago(180)),
                cleared: true,
                count: 1,
            };
            it.incidents.insert(index.to_string(), incident);
        }
    })
}

#[test]
fn history_shows_a_large_outage_in_one_row() {
    Driver::on(with_outages(5), "5")
        .shows("x0: lost")
        .shows("x4: lost")
        .shows("2m00s");
    Driver::on(with_outages(30), "5 /outage Enter")
        .shows("30 servers")
        .press("Enter")
        .shows("x9: lost")
        .shows("x8: lost")
        .shows("from 12:36 to 12:38");
    Driver::on(with_outages(30), "5 /x17 Enter").shows("x17: lost");
}

#[test]
fn chart_cursor_reads_past_values_and_events() {
    let mut ui = Driver::on(with_outages(1), "jj Enter");
    ui.shows("╵12:20").lacks("lost power");
    // The fixture's points at 12:36:00 and 12:36:30 are 30% and 31%.
    ui.press("[ [ [ [ [")
        .shows("CPU 30% at 12:36, requested 80%")
        .shows("x0: lost power, 2m00s");
    ui.press(&"[ ".repeat(20)).shows("CPU unknown at 12:16");
    ui.press(&"[ ".repeat(60)).shows("at 11:42");
    ui.press("Esc").lacks("at 11:42").shows("› web");
    // The outage belongs to another pool.
    Driver::on(with_outages(1), "j Enter [ [ [ [ [")
        .shows("at 12:36")
        .lacks("lost power");
}

#[test]
fn history_says_who_resized_a_pool_and_at_what_load() {
    Driver::at("5 /op2 Enter")
        .shows("op2@jump1")
        .shows("grow web by 1 server at 71%")
        .shows("40% memory");
}

#[test]
fn run_with_many_phases_names_the_current_one() {
    let status = fleet::changed(|snapshot| {
        let run = snapshot.runs.get_mut(&RunId(12)).unwrap();
        let steps = &mut std::sync::Arc::make_mut(&mut run.record.plan).steps;
        let removal = [
            Action::Gate,
            Action::Cordon,
            Action::Drain,
            Action::Uncordon,
            Action::Reboot,
            Action::Backup,
        ];
        for (step, action) in steps[6..].iter_mut().zip(removal) {
            step.action = action;
        }
    });
    let mut ui = Driver::on(status, "3 Enter");
    assert!(ui.text_at(160, 45).contains("PREFLIGHT"));

    let narrow = ui.text_at(60, 24);
    assert!(
        narrow.contains("◐ join 18s") && !narrow.contains("PRE"),
        "{narrow}"
    );
}
