//! Preview, confirmation and submission of plans.

use std::collections::BTreeSet;

use pooldeck::model::Diagnostic;
use pooldeck::model::ErrorKind;
use pooldeck::{
    model::RunId,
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
fn a_plan_is_confirmed_by_its_capital_y_and_the_ask_carries_what_was_read() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter Y");
    let [CommandKind::Confirm { plan, typed: None }] = confirmed(&driver)[..] else {
        panic!("{:?}", driver.asked);
    };
    assert_eq!(plan.summary.after.cores, 112);
    assert!(driver.text().contains("submitted"));
}

#[test]
fn keys_that_come_within_400_ms_of_a_new_picture_confirm_nothing() {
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
fn enter_never_confirms_and_a_name_that_is_wanted_has_to_be_typed() {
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
fn a_name_that_is_wanted_is_typed_at_once_and_no_letter_of_it_changes_the_plan() {
    let mut driver = Driver::new();
    driver.press("j j R 7 2 Enter");
    assert!(
        driver.text().contains("leave the field"),
        "{}",
        driver.text()
    );
    let planned = driver.effects.len();
    driver.press("w e b");
    assert_eq!(driver.effects.len(), planned, "a letter planned again");
    driver.press("Tab b");
    assert_eq!(driver.effects.len(), planned + 1, "Tab leads to the keys");
    driver.press("b b Tab w e b Y");
    assert_eq!(driver.asked.len(), 1, "{}", driver.text());
}

#[test]
fn a_name_that_confirms_cannot_be_pasted() {
    let mut driver = Driver::new();
    driver.press("j j R 7 2 Enter");
    driver.say(Msg::Paste("web".to_owned()));
    driver.press("Y");
    assert!(driver.asked.is_empty());
}

#[test]
fn a_paste_of_keys_does_nothing() {
    let mut driver = Driver::new();
    driver.say(Msg::Paste("RA\u{1b}qqY\n".to_owned()));
    assert_eq!(driver.model.place(), KeyContext::Pools);
    assert!(driver.effects.is_empty());
}

#[test]
fn a_plan_that_the_world_made_worse_cannot_be_confirmed_until_it_is_planned_again() {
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
fn a_name_that_was_typed_for_one_plan_does_not_confirm_the_next() {
    let mut driver = Driver::new();
    driver.press("j j R 7 2 Enter w e b Tab r Y");
    assert!(driver.asked.is_empty(), "{}", driver.text());
    driver.press("Tab w e b");
    driver.see(fixture::without(&BTreeSet::from(["s11".to_owned()])));
    driver.press("r Y");
    assert!(driver.asked.is_empty(), "{}", driver.text());
}

#[test]
fn after_planning_again_stands_what_is_other_than_in_the_plan_that_was_read() {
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
fn after_planning_again_the_top_is_shown_for_that_is_where_the_new_stands() {
    let mut driver = Driver::on(fixture::marked());
    driver.press(fixture::TO_A_LOSS);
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
fn what_becomes_of_a_drain_that_is_held_up_is_chosen_in_the_preview_and_planned_again() {
    let mut driver = Driver::on(fixture::marked());
    driver.press(fixture::TO_A_LOSS);
    driver.press("Tab");
    assert!(driver.text().contains("b if blocked"), "{}", driver.text());
    assert!(driver.text().contains("back into the pool"));
    driver.press("b");
    let text = driver.text_at(132, 43);
    assert!(text.contains("then for a person"), "{text}");
    assert!(text.contains("--if-blocked wait"), "{text}");
    driver.press("b");
    let text = driver.text_at(132, 43);
    assert!(text.contains("--if-blocked another"), "{text}");
    driver.press("Tab w e b Y");
    let [CommandKind::Confirm { plan, .. }] = confirmed(&driver)[..] else {
        panic!("{}", driver.text());
    };
    let Request::Resize(wish) = &plan.request else {
        panic!("{:?}", plan.request);
    };
    assert_eq!(wish.if_blocked, IfBlocked::Suggest);
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter b");
    assert!(
        driver.text().contains("drains no nodes"),
        "{}",
        driver.text()
    );
}

#[test]
fn a_menu_item_that_changes_something_wants_enter_and_then_another_key() {
    let mut driver = Driver::new();
    driver.press("3 Enter A y Y");
    assert!(driver.asked.is_empty(), "y alone asked");
    driver.press("Enter Enter");
    assert!(driver.asked.is_empty(), "Enter twice asked");
    let mut other = Driver::on(driver.model.clone());
    driver.press("y");
    assert_eq!(confirmed(&driver), [&CommandKind::Pause(RunId(12))]);
    other.press("Y");
    assert_eq!(confirmed(&other), [&CommandKind::Pause(RunId(12))]);
}

/// The room in whose store the captain has answered so.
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
fn an_accepted_plan_leads_to_its_run_and_a_refused_one_says_why_in_its_place() {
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
fn an_answer_takes_nobody_away_who_has_gone_on_and_no_marks() {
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
fn whoever_turns_away_from_what_no_captain_has_taken_takes_it_back() {
    let said = [
        (Ok(true), false, ": withdrawn"),
        (Ok(false), true, "the captain already processed it"),
        (Err("locked".to_owned()), true, "within 29 s: locked"),
    ];
    for (result, waits, said) in said {
        let mut driver = Driver::new();
        driver.press("j j R 1 1 2 Enter Y");
        driver.say(Msg::Submitted(Ok(key::command("1"))));
        // Half a minute without a word of the captain; a key takes its moment, too.
        driver.wait(30_000);
        driver.press("Esc");
        let back = Effect::Withdraw(key::command("1"));
        assert_eq!(driver.effects.last(), Some(&back));
        driver.say(Msg::Withdrawn(result));
        assert!(driver.text().contains(said), "{}", driver.text());
        assert_eq!(driver.model.waiting.is_some(), waits, "{said}");
    }
}

#[test]
fn whoever_turns_away_before_it_is_written_takes_it_back_as_soon_as_it_is() {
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
fn whoever_goes_elsewhere_by_a_key_takes_it_back_as_well() {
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
fn whoever_turns_away_while_the_captain_lives_stays_and_hears_its_answer() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter Y");
    driver.say(Msg::Submitted(Ok(key::command("1"))));
    driver.press("Esc");
    assert_eq!(driver.model.place(), KeyContext::Preview);
    let withdrawn = |it: &Effect| matches!(it, Effect::Withdraw(_));
    assert!(!driver.effects.iter().any(withdrawn));
}

#[test]
fn an_ask_that_no_captain_answers_is_void() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter Y");
    driver.say(Msg::Submitted(Ok(key::command("1"))));
    driver.wait((COMMAND_RESULT_TIMEOUT.as_secs() + 1) * 1000);
    driver.see(fixture::world());
    assert!(driver.model.waiting.is_none());
    assert!(driver.text().contains("expired"), "{}", driver.text());
}

#[test]
fn ticking_by_hand_counts_and_the_suggestion_comes_back_with_one_key() {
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
fn a_server_that_is_in_use_cannot_be_ticked_and_says_why() {
    let mut driver = Driver::new();
    driver.press("j j R G Space");
    assert!(
        driver.text().contains("in use: tcp 389 slapd"),
        "{}",
        driver.text()
    );
}

#[test]
fn marked_spares_ask_for_their_pool_and_go_there() {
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
fn on_the_smallest_terminal_the_name_that_confirms_is_seen_while_it_is_typed() {
    let mut driver = Driver::on(fixture::marked());
    driver.press(fixture::TO_A_LOSS);
    driver.type_text("we");
    for (width, height) in [(60, 16), (80, 24)] {
        let text = driver.text_at(width, height);
        let field = text.lines().find(|line| line.contains("[ Cancel ]"));
        assert!(field.is_some_and(|line| line.contains("we")), "{text}");
    }
}
