//! Planner results that arrive after the screen changed.

use std::collections::BTreeSet;

use pooldeck::tui::{keymap::KeyContext, model::Screen};

use super::{driver::Driver, fixture};

/// Presses `before` normally, then `keys` with planner results deferred.
fn unanswered(before: &str, keys: &str) -> Driver {
    let mut driver = Driver::new();
    driver.press(before);
    driver.unanswered = Some(Vec::new());
    driver.press(keys);
    driver
}

#[test]
fn uncovered_preview_restarts_input_guard() {
    let mut driver = unanswered("j j R 1 1 2", "Enter ?");
    driver.answer();
    driver.wait(1000);
    driver.say(pooldeck::tui::Msg::Key(fixture::key_of("Esc")));
    assert!(!driver.text().contains("Planning"), "{}", driver.text());
    driver.say(pooldeck::tui::Msg::Key(fixture::key_of("Y")));
    assert!(driver.asked.is_empty(), "confirmed during the input guard");
    driver.press("Y");
    assert_eq!(driver.asked.len(), 1);
}

#[test]
fn covered_preview_is_revalidated() {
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
fn suggestion_reaches_covered_dialog() {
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
fn outdated_suggestion_is_ignored() {
    let mut driver = unanswered("j j R", "9 Backspace");
    driver.answer();
    let Screen::Form(form) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    assert_eq!(form.ticked, form.workers);
}

#[test]
fn rejection_reaches_covered_preview() {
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
fn delayed_frame_blocks_confirmation() {
    let mut driver = Driver::new();
    driver.press("j j R 1 1 2 Enter");
    driver.say(pooldeck::tui::Msg::Shown(false));
    driver.press("Y");
    assert!(driver.asked.is_empty(), "confirmed before display");
    driver.say(pooldeck::tui::Msg::Shown(true));
    driver.say(pooldeck::tui::Msg::Key(fixture::key_of("Y")));
    assert!(driver.asked.is_empty(), "confirmed during the input guard");
    driver.press("Y");
    assert_eq!(driver.asked.len(), 1);
}
