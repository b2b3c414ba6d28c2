//! Preview, confirmation and submission of plans.

use std::collections::BTreeSet;

use pooldeck::{
    model::{Diagnostic, ErrorKind, RunId},
    plan::{Confirmation, IfBlocked, Request},
    status::FleetStatus,
    store::{
        command::{COMMAND_RESULT_TIMEOUT, Command, CommandKind, CommandResult},
        record::key,
        snapshot::Snapshot,
    },
    tui::{Effect, Msg, keymap::KeyContext, model::Screen},
};

use super::{driver::Driver, fixture, prompt::choose};

fn confirmed(driver: &Driver) -> Vec<&CommandKind> {
    driver
        .asked
        .iter()
        .map(pooldeck::tui::effect::ConfirmedCommand::what)
        .collect()
}

#[test]
fn confirm_submits_displayed_plan() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter Y");
    let [CommandKind::Confirm { plan, typed: None }] = confirmed(&driver)[..] else {
        panic!("{:?}", driver.asked);
    };
    assert_eq!(plan.summary.after.cores, 112);
    assert!(driver.text().contains("submitted"));
}

#[test]
fn confirm_is_ignored_for_400_ms() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter");
    driver.say(Msg::Key(fixture::key_of("Y")));
    driver.wait(399);
    driver.say(Msg::Key(fixture::key_of("Y")));
    assert!(driver.asked.is_empty());
    driver.wait(1);
    driver.say(Msg::Key(fixture::key_of("Y")));
    assert_eq!(driver.asked.len(), 1);
}

#[test]
fn large_shrink_requires_typed_name() {
    let mut driver = Driver::new();
    driver.press("j j R 7 2 Enter Y");
    assert!(
        driver.asked.is_empty(),
        "Y alone confirmed a shrink by a quarter"
    );
    driver.press("w e x Y Backspace b Enter");
    assert!(driver.asked.is_empty(), "a wrong name or Enter confirmed");
    driver.press("Tab Y");
    let [
        CommandKind::Confirm {
            plan,
            typed: Some(name),
        },
    ] = confirmed(&driver)[..]
    else {
        panic!("{:?} {}", driver.asked, driver.text());
    };
    assert_eq!(name, "web");
    assert!(matches!(
        plan.summary.confirm,
        Confirmation::TypeName { .. }
    ));
}

#[test]
fn name_field_has_initial_focus() {
    let mut driver = Driver::new();
    driver.press("j j R 7 2 Enter");
    assert!(
        driver.text().contains("leave the field"),
        "{}",
        driver.text()
    );
    let planned = driver.effects.len();
    driver.press("w e b");
    assert_eq!(driver.effects.len(), planned, "typing triggered a replan");
    driver.press("Tab b");
    assert_eq!(
        driver.effects.len(),
        planned + 1,
        "Tab should enable shortcuts"
    );
    driver.press("b b Tab w e b Y");
    assert_eq!(driver.asked.len(), 1, "{}", driver.text());
}

#[test]
fn confirmation_name_cannot_be_pasted() {
    let mut driver = Driver::new();
    driver.press("j j R 7 2 Enter");
    driver.say(Msg::Paste("web".to_owned()));
    driver.press("Y");
    assert!(driver.asked.is_empty());
}

#[test]
fn paste_is_not_interpreted_as_keys() {
    let mut driver = Driver::new();
    driver.say(Msg::Paste("RA\u{1b}qqY\n".to_owned()));
    assert_eq!(driver.model.place(), KeyContext::Pools);
    assert!(driver.effects.is_empty());
}

#[test]
fn stale_plan_requires_replan() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter");
    driver.see(fixture::without(&BTreeSet::from(["s24".to_owned()])));
    driver.press("Y");
    assert!(driver.asked.is_empty(), "a stale plan was confirmed");
    assert!(
        driver.text().contains("CHANGED since this preview"),
        "{}",
        driver.text()
    );
    driver.press("r Y");
    assert_eq!(driver.asked.len(), 1);
}

#[test]
fn replan_clears_typed_name() {
    let mut driver = Driver::new();
    driver.press("j j R 7 2 Enter w e b Tab r Y");
    assert!(driver.asked.is_empty(), "{}", driver.text());
    driver.press("Tab w e b");
    driver.see(fixture::without(&BTreeSet::from(["s11".to_owned()])));
    driver.press("r Y");
    assert!(driver.asked.is_empty(), "{}", driver.text());
}

#[test]
fn replan_shows_differences() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter");
    assert!(!driver.text().contains("CHANGED"), "{}", driver.text());
    driver.see(fixture::without(&BTreeSet::from(["s24".to_owned()])));
    driver.press("r");
    let text = driver.text();
    assert!(text.contains("\nCHANGED   "), "{text}");
    assert!(!text.contains("CHANGED since"), "{text}");
}

#[test]
fn replan_scrolls_to_top() {
    let mut driver = Driver::on(fixture::marked());
    driver.press(fixture::PREVIEW_DATA_LOSS);
    driver.press("Tab G");
    let Screen::Preview(preview) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    assert!(preview.scroll > 0, "{}", driver.text());
    driver.press("r");
    let Screen::Preview(preview) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    assert_eq!(preview.scroll, 0);
}

#[test]
fn changing_drain_policy_replans() {
    let mut driver = Driver::on(fixture::marked());
    driver.press(fixture::PREVIEW_DATA_LOSS);
    driver.press("Tab");
    assert!(driver.text().contains("b if blocked"), "{}", driver.text());
    assert!(driver.text().contains("is uncordoned and stays"));
    driver.press("b");
    let text = driver.text_at(132, 43);
    assert!(text.contains("the run waits for the operator"), "{text}");
    assert!(text.contains("--if-blocked wait"), "{text}");
    driver.press("b");
    let text = driver.text_at(132, 43);
    assert!(text.contains("--if-blocked suggest"), "{text}");
    driver.press("Tab w e b Y");
    let [CommandKind::Confirm { plan, .. }] = confirmed(&driver)[..] else {
        panic!("{}", driver.text());
    };
    let Request::Resize(request) = &plan.request else {
        panic!("{:?}", plan.request);
    };
    assert_eq!(request.if_blocked, IfBlocked::Suggest);
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter b");
    assert!(
        driver.text().contains("drains no nodes"),
        "{}",
        driver.text()
    );
}

#[test]
fn menu_command_requires_enter_then_confirm() {
    let mut driver = Driver::new();
    driver.press("3 Enter A y Y");
    assert!(driver.asked.is_empty(), "submitted without Enter");
    driver.press("Enter Enter");
    assert!(driver.asked.is_empty(), "submitted by Enter alone");
    let mut other = Driver::on(driver.model.clone());
    driver.press("y");
    assert_eq!(confirmed(&driver), [&CommandKind::Pause(RunId(12))]);
    other.press("Y");
    assert_eq!(confirmed(&other), [&CommandKind::Pause(RunId(12))]);
}

/// Returns the fixture status with a result for the submitted command.
fn answered(driver: &Driver, answer: CommandResult) -> FleetStatus {
    let store = fixture::store();
    let ask = Command {
        by: "me".to_owned(),
        at: fixture::now(),
        kind: driver.asked[0].what().clone(),
        result: Some(answer),
    };
    fixture::write(&store, [(key::command("1"), ask)]);
    FleetStatus::new(Snapshot::read(&store).unwrap(), fixture::now())
}

#[test]
fn result_opens_run_or_shows_rejection() {
    let ask = || {
        let mut driver = Driver::new();
        driver.press("j j R 1 1 2 Enter Y");
        driver.say(Msg::Submitted(Ok(key::command("1"))));
        driver
    };
    let mut driver = ask();
    driver.see(answered(&driver, CommandResult::Run(RunId(12))));
    assert_eq!(driver.model.place(), KeyContext::Run);
    let mut driver = ask();
    let reason = "changed since the preview: s24 left\nhint: look at it again";
    driver.see(answered(
        &driver,
        CommandResult::Rejected(Diagnostic::new(ErrorKind::Conflict, reason)),
    ));
    assert_eq!(driver.model.place(), KeyContext::Preview);
    assert!(driver.text().contains("s24 left"), "{}", driver.text());
    driver.press("Y");
    assert_eq!(driver.asked.len(), 1, "a refused plan was confirmed again");
}

#[test]
fn late_result_keeps_screen_and_marks() {
    let mut driver = Driver::new();
    choose(&mut driver, "3", "pause run 12: start no new steps");
    driver.press("y");
    driver.say(Msg::Submitted(Ok(key::command("1"))));
    driver.press("2 Space");
    driver.see(answered(&driver, CommandResult::Run(RunId(12))));
    assert_eq!(driver.model.place(), KeyContext::Servers);
    assert_eq!(driver.model.servers.marks.len(), 1);
    assert!(driver.text().contains("accepted"), "{}", driver.text());
}

#[test]
fn leaving_without_captain_withdraws_command() {
    let cases = [
        (Ok(true), false, ": withdrawn"),
        (Ok(false), true, "the captain already processed it"),
        (Err("locked".to_owned()), true, "within 29 s: locked"),
    ];
    for (result, waits, expected) in cases {
        let mut driver = Driver::new();
        driver.press("j j R 1 1 2 Enter Y");
        driver.say(Msg::Submitted(Ok(key::command("1"))));
        // Let the heartbeat expire. The key press adds another second.
        driver.wait(30_000);
        driver.press("Esc");
        let back = Effect::Withdraw(key::command("1"));
        assert_eq!(driver.effects.last(), Some(&back));
        driver.say(Msg::Withdrawn(result));
        assert!(driver.text().contains(expected), "{}", driver.text());
        assert_eq!(driver.model.waiting.is_some(), waits, "{expected}");
    }
}

#[test]
fn withdrawal_waits_for_store_write() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter Y");
    driver.wait(30_000);
    driver.press("Esc");
    let back = Effect::Withdraw(key::command("1"));
    assert!(!driver.effects.contains(&back));
    driver.say(Msg::Submitted(Ok(key::command("1"))));
    assert_eq!(driver.effects.last(), Some(&back));
}

#[test]
fn switching_screens_withdraws_command() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter Y");
    driver.say(Msg::Submitted(Ok(key::command("1"))));
    driver.wait(30_000);
    driver.press("? 1");
    assert!(
        driver
            .effects
            .contains(&Effect::Withdraw(key::command("1")))
    );
}

#[test]
fn preview_stays_open_while_captain_is_alive() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter Y");
    driver.say(Msg::Submitted(Ok(key::command("1"))));
    driver.press("Esc");
    assert_eq!(driver.model.place(), KeyContext::Preview);
    let withdrawn = |it: &Effect| matches!(it, Effect::Withdraw(_));
    assert!(!driver.effects.iter().any(withdrawn));
}

#[test]
fn unanswered_command_expires() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter Y");
    driver.say(Msg::Submitted(Ok(key::command("1"))));
    driver.wait((COMMAND_RESULT_TIMEOUT.as_secs() + 1) * 1000);
    driver.see(fixture::world());
    assert!(driver.model.waiting.is_none());
    assert!(driver.text().contains("expired"), "{}", driver.text());
}

#[test]
fn manual_selection_can_be_reset_to_suggestion() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Down Down Space");
    assert!(
        driver.text().contains("added manually"),
        "{}",
        driver.text()
    );
    driver.press("=");
    assert!(driver.text().contains("closest fit"), "{}", driver.text());
    driver.press("Space Enter Y");
    let [CommandKind::Confirm { plan, .. }] = confirmed(&driver)[..] else {
        panic!("{}", driver.text());
    };
    let come: Vec<&str> = plan
        .summary
        .incoming
        .iter()
        .map(|it| it.server.as_str())
        .collect();
    assert_eq!(come, ["s23", "s24"]);
}

#[test]
fn server_in_use_cannot_be_selected() {
    let mut driver = Driver::new();
    driver.press("j j R G Space");
    assert!(
        driver.text().contains("in use: tcp 389 slapd"),
        "{}",
        driver.text()
    );
}

#[test]
fn marked_spares_prompt_for_pool() {
    let mut driver = Driver::new();
    driver.press("2 / s 2 3 Enter Space R");
    assert_eq!(driver.model.place(), KeyContext::Menu);
    assert!(driver.text().contains("add to web"), "{}", driver.text());
    driver.press("j j Enter Enter Y");
    let [CommandKind::Confirm { plan, .. }] = confirmed(&driver)[..] else {
        panic!("{}", driver.text());
    };
    assert_eq!(plan.summary.incoming[0].server, fixture::name("s23"));
}

#[test]
fn name_field_is_visible_at_minimum_size() {
    let mut driver = Driver::on(fixture::marked());
    driver.press(fixture::PREVIEW_DATA_LOSS);
    driver.type_text("we");
    for (width, height) in [(60, 16), (80, 24)] {
        let text = driver.text_at(width, height);
        let field = text.lines().find(|line| line.contains("[ Cancel ]"));
        assert!(field.is_some_and(|line| line.contains("we")), "{text}");
    }
}
