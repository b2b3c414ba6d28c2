//! Planner results that arrive after the screen changed.

use std::collections::BTreeSet;

use pooldeck::tui::{keymap::KeyContext, model::Screen};

use super::{driver::Driver, fixture};

/// A person whose planner has not answered the last of these keys.
fn unanswered(before: &str, keys: &str) -> Driver {
    let mut driver = Driver::new();
    driver.press(before);
    driver.unanswered = Some(Vec::new());
    driver.press(keys);
    driver
}

#[test]
fn a_plan_that_comes_while_the_help_is_read_is_there_afterwards_and_has_to_be_read_first() {
    let mut driver = unanswered("j j R 1 1 2", "Enter ?");
    driver.answer();
    driver.wait(1000);
    driver.say(pooldeck::tui::Msg::Key(fixture::key_of("Esc")));
    assert!(!driver.text().contains("Planning"), "{}", driver.text());
    driver.say(pooldeck::tui::Msg::Key(fixture::key_of("Y")));
    assert!(driver.asked.is_empty(), "nobody can have read it");
    driver.press("Y");
    assert_eq!(driver.asked.len(), 1);
}

#[test]
fn what_got_worse_while_the_help_was_read_is_said_afterwards_and_is_looked_at_again() {
    let world = |gone: &str| fixture::without(&BTreeSet::from([gone.to_owned()]));
    let mut driver = unanswered("j j R 1 1 2 Enter", "");
    driver.see(fixture::world());
    driver.press("?");
    driver.answer();
    driver.see(world("s24"));
    driver.press("Esc Y");
    assert!(driver.asked.is_empty(), "a stale plan was confirmed");
    let text = driver.text();
    assert!(text.contains("CHANGED since this preview"), "{text}");
}

#[test]
fn a_suggestion_that_comes_while_the_preview_is_open_is_in_the_dialog_afterwards() {
    let mut driver = unanswered("j j R", "7 2 Enter");
    assert_eq!(driver.model.place(), KeyContext::Preview);
    driver.answer();
    driver.press("Esc");
    let Screen::Form(form) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    assert_eq!(form.ticked.len(), 6, "{}", driver.text());
}

#[test]
fn a_suggestion_for_a_number_that_was_taken_away_again_is_not_taken() {
    let mut driver = unanswered("j j R", "9 Backspace");
    driver.answer();
    let Screen::Form(form) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    assert_eq!(form.ticked, form.workers);
}

#[test]
fn a_refusal_that_comes_while_the_help_is_read_stands_in_the_preview_afterwards() {
    let mut driver = unanswered("j j R 1 1 2 Enter Y ?", "");
    let reason = "the store is full\nhint: free some space";
    driver.say(pooldeck::tui::Msg::Submitted(Err(reason.to_owned())));
    driver.press("Esc");
    assert!(
        driver.text().contains("the store is full"),
        "{}",
        driver.text()
    );
}

#[test]
fn what_a_slow_link_holds_up_cannot_be_confirmed_before_it_was_seen() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter");
    driver.say(pooldeck::tui::Msg::Shown(false));
    driver.press("Y");
    assert!(driver.asked.is_empty(), "nobody has seen it");
    driver.say(pooldeck::tui::Msg::Shown(true));
    driver.say(pooldeck::tui::Msg::Key(fixture::key_of("Y")));
    assert!(driver.asked.is_empty(), "it came just now");
    driver.press("Y");
    assert_eq!(driver.asked.len(), 1);
}
