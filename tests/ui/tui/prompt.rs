//! Editing and confirming prompts.

use pooldeck::{
    model::{Diagnostic, ErrorKind},
    status::FleetStatus,
    store::{
        command::{Command, CommandKind, CommandResult},
        record::key,
        snapshot::Snapshot,
    },
    tui::{Msg, keymap::KeyContext, model::Screen},
};
use proptest::prelude::*;

use super::{driver::Driver, fixture};

/// Opens the prompt that unprotects `web`.
fn unprotecting() -> Driver {
    let mut driver = Driver::new();
    choose(&mut driver, "j j", "unprotect web …");
    driver
}

/// Presses the keys in `way`, opens the menu and chooses the item with `label`.
pub fn choose(driver: &mut Driver, way: &str, label: &str) {
    driver.press(way);
    driver.press("A");
    let Screen::Menu(menu) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    let at = menu.items.iter().position(|item| item.label == label);
    let at = at.unwrap_or_else(|| panic!("`{label}` is not offered: {}", driver.text()));
    driver.press(&"j ".repeat(at));
    driver.press("Enter");
}

#[test]
fn confirms_only_on_last_row() {
    let mut driver = unprotecting();
    assert_eq!(driver.model.place(), KeyContext::Field);
    driver.press("w e b");
    assert!(driver.asked.is_empty());
    driver.press("Enter");
    assert_eq!(driver.model.place(), KeyContext::Question);
    driver.press("Y");
    assert_eq!(
        driver.asked[0].what(),
        &CommandKind::Protect {
            pool: "web".parse().unwrap(),
            on: false,
            typed: Some("web".to_owned())
        }
    );
    assert!(driver.text().contains("submitted"));
}

#[test]
fn early_confirm_is_ignored_with_notice() {
    let mut driver = unprotecting();
    driver.press("w e b Enter");
    driver.say(Msg::Key(fixture::key_of("Y")));
    assert!(driver.asked.is_empty());
    assert!(driver.text().contains("Y again"), "{}", driver.text());
    driver.press("Y");
    assert_eq!(driver.asked.len(), 1, "{}", driver.text());
}

#[test]
fn backspace_returns_to_last_field() {
    let mut driver = unprotecting();
    driver.press("w e x Enter Backspace");
    assert_eq!(driver.model.place(), KeyContext::Field, "{}", driver.text());
    driver.press("Backspace b Enter Y");
    assert_eq!(driver.asked.len(), 1, "{}", driver.text());
}

#[test]
fn enter_neither_confirms_nor_discards_input() {
    let mut driver = unprotecting();
    driver.press("w e b Enter Enter Enter");
    assert!(driver.asked.is_empty());
    assert_eq!(driver.model.place(), KeyContext::Question);
    assert!(driver.text().contains("Y confirms"), "{}", driver.text());
    driver.press("Esc");
    assert_eq!(driver.model.place(), KeyContext::Pools);
    let mut empty = unprotecting();
    empty.press("Enter Enter");
    assert!(empty.asked.is_empty());
    assert_eq!(empty.model.place(), KeyContext::Pools);
}

#[test]
fn field_accepts_shortcut_letters() {
    let mut driver = unprotecting();
    driver.press("Y y q j k ? R A /");
    let Screen::Question(question) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    assert_eq!(question.fields[0].text, "Yyqjk?RA/");
    assert!(driver.asked.is_empty());
}

#[test]
fn invalid_field_shows_error_and_regains_focus() {
    let mut driver = unprotecting();
    driver.press("w e Tab");
    assert!(
        driver.text().contains("the name does not match"),
        "{}",
        driver.text()
    );
    driver.press("Y");
    assert!(driver.asked.is_empty(), "a wrong name confirmed");
    assert_eq!(driver.model.place(), KeyContext::Field);
    driver.press("b Tab Y");
    assert_eq!(driver.asked.len(), 1);
}

#[test]
fn input_guard_blocks_confirm_but_not_text() {
    let mut driver = unprotecting();
    // Dropping early characters could turn `12h` into `2h`.
    driver.say(Msg::Key(fixture::key_of("w")));
    driver.press("e b");
    driver.wait(1000);
    driver.say(Msg::Key(fixture::key_of("Tab")));
    driver.wait(399);
    driver.say(Msg::Key(fixture::key_of("Y")));
    assert!(driver.asked.is_empty(), "confirmed during the input guard");
    driver.wait(1);
    driver.say(Msg::Key(fixture::key_of("Y")));
    assert_eq!(driver.asked.len(), 1, "{}", driver.text());
}

#[test]
fn confirmation_name_cannot_be_pasted() {
    let mut driver = unprotecting();
    driver.wait(1000);
    driver.say(Msg::Paste("web".to_owned()));
    assert!(
        driver.text().contains("paste is ignored"),
        "{}",
        driver.text()
    );
    driver.press("Tab Y");
    assert!(driver.asked.is_empty());
}

#[test]
fn rejection_keeps_prompt_and_success_closes_it() {
    let answered = |answer: CommandResult| {
        let mut driver = unprotecting();
        driver.press("w e b Tab Y");
        driver.say(Msg::Submitted(Ok(key::command("1"))));
        driver.see(fixture::world());
        driver.model.now = fixture::now();
        driver.say(Msg::Key(fixture::key_of("Esc")));
        assert_eq!(
            driver.model.place(),
            KeyContext::Question,
            "closed while pending"
        );
        let store = fixture::store();
        let ask = Command {
            by: "me".to_owned(),
            at: fixture::now(),
            kind: driver.asked[0].what().clone(),
            result: Some(answer),
        };
        fixture::write(&store, [(key::command("1"), ask)]);
        driver.see(FleetStatus::new(
            Snapshot::read(&store).unwrap(),
            fixture::now(),
        ));
        driver
    };
    let refused = answered(CommandResult::Rejected(
        Diagnostic::new(ErrorKind::Conflict, "concurrent update").with_hint("look"),
    ));
    assert_eq!(refused.model.place(), KeyContext::Question);
    assert!(
        refused.text().contains("concurrent update"),
        "{}",
        refused.text()
    );
    let done = answered(CommandResult::Done(
        "web is not protected from now on".to_owned(),
    ));
    assert_eq!(done.model.place(), KeyContext::Pools);
    assert!(
        done.text().contains("not protected from now on"),
        "{}",
        done.text()
    );
}

#[test]
fn protect_needs_no_typed_name() {
    let mut driver = Driver::new();
    let label = "protect batch: require its name to remove servers";
    let unprotected = |world: FleetStatus| {
        let mut snapshot = world.snapshot;
        snapshot.fleet.pools.get_mut("batch").unwrap().protected = false;
        FleetStatus::new(snapshot, fixture::now())
    };
    driver.see(unprotected(fixture::world()));
    let at = driver
        .model
        .pool_names()
        .iter()
        .position(|it| it.as_str() == "batch");
    choose(&mut driver, &"j ".repeat(at.unwrap()), label);
    driver.press("y");
    let on = CommandKind::Protect {
        pool: "batch".parse().unwrap(),
        on: true,
        typed: None,
    };
    assert_eq!(driver.asked[0].what(), &on);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn invalid_input_is_never_submitted(
        keys in prop::collection::vec(
            prop::sample::select(vec!["w", "e", "b", "Y", "y", "Enter", "Tab", "Up", "Down", "Backspace", "Space"]),
            1..25,
        ),
    ) {
        let mut driver = unprotecting();
        for key in keys {
            let complete = match driver.model.screen() {
                Screen::Question(question) => {
                    question.field().is_none() && question.fields[0].text == "web"
                }
                _ => return Ok(()),
            };
            driver.press(key);
            prop_assert!(driver.asked.is_empty() || (complete && key == "Y"), "{} submitted", key);
            if !driver.asked.is_empty() {
                return Ok(());
            }
        }
    }
}
