//! Review, confirmation and submission of plans.

use std::sync::Arc;

use pooldeck_fixtures::fleet;
use pooldeck_model::{
    Diagnostic, ErrorKind, RunId,
    cluster::replacement::{ReplacementFinding, ReplacementProblem},
};
use pooldeck_state::store::command::{COMMAND_RESULT_TIMEOUT, CommandResult};
use pooldeck_status::FleetStatus;
use pooldeck_tui::{Effect, Msg};

use super::driver::{COMMAND_KEY, Driver, GROW, SHRINK, names};

#[test]
fn displayed_plan_is_submitted_once_and_opens_its_run() {
    let mut ui = Driver::at(GROW);
    ui.shows("+ s24").press("Enter y").wrote_nothing();
    let plan = ui.press("Y Y").submitted_plan();
    assert_eq!(names(&plan.summary.incoming), ["s24"]);
    ui.answer(CommandResult::Run(RunId(12)))
        .shows("Run 12")
        .press("Esc")
        .shows("NODES");
}

#[test]
fn confirmation_is_ignored_for_400_ms() {
    let mut ui = Driver::at(GROW);
    ui.wait(399).key("Y").wrote_nothing().shows("Not confirmed");
    ui.wait(1).key("Y").submitted();
}

#[test]
fn stalled_display_blocks_confirmation() {
    let mut ui = Driver::at(GROW);
    ui.send(Msg::DisplayCurrent(false))
        .press("Y")
        .wrote_nothing();
    ui.send(Msg::DisplayCurrent(true)).key("Y").wrote_nothing();
    ui.press("Y").submitted();
}

#[test]
fn late_plan_restarts_the_input_guard() {
    let mut ui = Driver::at("");
    ui.delay().press(GROW).press("Y").shows("Planning");
    ui.deliver().key("Y").wrote_nothing().press("Y").submitted();
}

#[test]
fn uncovered_review_restarts_the_input_guard() {
    let mut ui = Driver::at("");
    ui.delay().press(GROW).press("?").deliver().press("Y Esc");
    ui.key("Y").wrote_nothing().press("Y").submitted();
}

#[test]
fn plan_of_a_closed_review_is_ignored() {
    let mut ui = Driver::at("");
    ui.delay()
        .press(GROW)
        .press("Esc Backspace Backspace 28 Enter");
    assert_eq!(
        ui.deliver().press("Y").submitted_plan().summary.after.cores,
        128
    );
}

#[test]
fn destructive_change_needs_the_name_typed_not_pasted() {
    let mut ui = Driver::at(SHRINK);
    ui.send(Msg::Paste("web".to_owned()))
        .press("Y Enter wex Y Enter")
        .wrote_nothing();
    assert!(ui.text_at(60, 16).contains("[wex"));
    assert_eq!(
        ui.press("Backspace b Enter").submission().typed.unwrap(),
        "web"
    );
}

#[test]
fn stale_plan_must_be_planned_again() {
    for (cover, uncover) in [("", ""), ("?", "Esc")] {
        let mut ui = Driver::at(GROW);
        ui.press(cover).status(fleet::without("s24")).press(uncover);
        ui.press("Y").wrote_nothing().shows("has changed");
        assert_ne!(
            names(&ui.press("r Y").submitted_plan().summary.incoming),
            ["s24"]
        );
    }
}

#[test]
fn stale_review_keeps_its_reason_in_view() {
    let mut ui = Driver::at(GROW);
    ui.press("y").shows("need a capital Y");

    ui.status(fleet::without("s24")).shows("has changed");
    ui.press("End").shows("has changed");
    ui.press("y").lacks("need a capital Y");
    ui.press("Y").shows("Not applied. Press r").wrote_nothing();
}

#[test]
fn small_review_shows_the_workloads_at_risk_and_names_the_change() {
    Driver::at("jj R /s1 Enter Space j Space Enter")
        .shows("Workloads at risk")
        .shows("✕ debug/shell 1")
        .shows("▲ db/pg 1")
        .shows("Shrink web by 2 servers")
        .lacks("✓");
}

#[test]
fn review_starts_with_the_worst_risk_and_the_totals() {
    for (keys, verdict, totals) in [
        ("jj R +80 Enter", "✓ No risks found", "Cores 96 → 176 +80"),
        ("jj R 12 Enter", "✕ ", "Cores 96 → 12 -84"),
    ] {
        let text = Driver::at(keys).text();
        let rows: Vec<_> = text.lines().skip(2).take(3).collect();
        assert!(rows[0].contains(verdict), "{text}");
        assert!(rows.iter().any(|row| row.contains(totals)), "{text}");
    }
}

#[test]
fn equal_servers_share_a_line() {
    let text = Driver::at("jj R +48 Enter").text();
    assert_eq!(text.matches("worker, 16 cores").count(), 1, "{text}");
}

#[test]
fn move_shows_both_pools_and_names_the_one_to_type() {
    Driver::at("2 /s11 Enter")
        .choose("Move s11 to lab")
        .shows("web: Cores 96 → 84")
        .shows("lab: Cores 36 → 48")
        .shows("Confirm move from web")
        .shows("Type web to confirm");
}

#[test]
fn tab_key_says_how_to_leave_a_review() {
    Driver::at(GROW)
        .press("2")
        .shows("Press Esc to leave")
        .shows("Review");
}

#[test]
fn planning_again_clears_the_typed_name() {
    let mut ui = Driver::at(SHRINK);
    ui.press("web Tab r Enter").wrote_nothing();
    ui.press("web Enter").submitted();
}

#[test]
fn drain_policy_is_part_of_the_plan() {
    let mut ui = Driver::at(SHRINK);
    assert!(ui.press("Tab b").copy().contains("--if-blocked wait"));
    let plan = ui.press("b Tab web Enter").submitted_plan();
    assert!(plan.command_line().contains("--if-blocked suggest"));
}

#[test]
fn rejected_plan_cannot_be_confirmed_again() {
    let error = Diagnostic::new(ErrorKind::Conflict, "s24 was taken");
    let mut ui = Driver::at(GROW);
    ui.press("Y").answer(CommandResult::Rejected(error));
    ui.shows("was taken").press("Y").submitted();
}

#[test]
fn failed_submission_is_reported() {
    let error = Diagnostic::new(ErrorKind::Io, "the store is full");
    Driver::at(GROW)
        .delay()
        .press("Y")
        .send(Msg::Submitted(Err(error)))
        .shows("store is full")
        .lacks("Waiting");
}

#[test]
fn pending_command_stays_on_screen_until_withdrawn() {
    let locked = Diagnostic::new(ErrorKind::Io, "locked");
    for (result, notice, pending) in [
        (Ok(true), "Withdrawn", false),
        (Ok(false), "Too late", true),
        (Err(locked), "locked", true),
    ] {
        let mut ui = Driver::at(GROW);
        ui.press("Y q 2 Esc").shows("Review");
        assert_eq!(ui.writes()[1..], [Effect::Withdraw(COMMAND_KEY.to_owned())]);
        ui.send(Msg::Withdrawn(result)).shows(notice);
        assert_eq!(ui.press("j").text().contains("Waiting"), pending);
    }
}

#[test]
fn unanswered_command_times_out() {
    let mut ui = Driver::at(GROW);
    ui.press("Y").wait(COMMAND_RESULT_TIMEOUT.as_secs() * 1000);
    ui.shows("Waiting")
        .wait(1)
        .shows("response from the captain")
        .lacks("Waiting");
}

/// Returns the fleet before any workload was checked, or after all were found to have `problem`.
fn with_checks(problem: Option<&ReplacementProblem>) -> FleetStatus {
    let mut snapshot = fleet::world().snapshot;
    let cluster = snapshot.observed.pools.get_mut("web").unwrap();
    let checks = Arc::make_mut(&mut cluster.replacements);
    match problem {
        None => checks.clear(),
        Some(problem) => {
            for check in checks {
                let problem = problem.clone();
                check.findings = vec![ReplacementFinding {
                    problem,
                    pods: None,
                }];
            }
        }
    }
    FleetStatus::new(snapshot, fleet::now())
}

#[test]
fn review_completes_as_checks_arrive() {
    let mut ui = Driver::on(with_checks(None), SHRINK);
    ui.shows("not checked yet").press("web");
    ui.status(fleet::world()).lacks("not checked yet");
    ui.press("Enter").submitted();
}

#[test]
fn failed_check_clears_the_typed_name() {
    let quota = ReplacementProblem::Rejected("failed quota".to_owned());
    let mut ui = Driver::on(with_checks(None), SHRINK);
    ui.press("web").status(with_checks(Some(&quota)));
    ui.shows("will not be replaced")
        .press("Enter")
        .wrote_nothing();
    ui.press("web Enter").submitted();
}
