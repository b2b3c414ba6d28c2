//! No key sequence submits or writes anything that was not displayed first.

use std::cell::Cell;

use jiff::{SignedDuration, Timestamp};
use pooldeck::{
    inventory::enable::EnableFile,
    model::PlanId,
    store::command::CommandKind,
    tui::{
        Effect, Model, Msg,
        keymap::{KeyContext, TABLE, UiCommand},
        menu::MenuAction,
        model::Screen,
        prompt::PromptResult,
        update::perform,
    },
};
use proptest::prelude::*;

use super::{driver::Driver, fixture, onboarding};

/// Every key context and the keys that reach it.
pub const PLACES: [(KeyContext, &str); 21] = [
    (KeyContext::Pools, ""),
    (KeyContext::Pool, "Enter"),
    (KeyContext::Servers, "2 j"),
    (KeyContext::Server, "2 j Enter"),
    (KeyContext::Runs, "3"),
    (KeyContext::Run, "3 Enter"),
    (KeyContext::Log, "3 Enter l"),
    (KeyContext::Alerts, "4"),
    (KeyContext::History, "5"),
    (KeyContext::Help, "?"),
    (KeyContext::Resize, "j j R 1 1 2"),
    (KeyContext::Create, "A j Enter d Enter 1 6"),
    (KeyContext::Preview, "j j R 1 1 2 Enter"),
    (KeyContext::Menu, "A"),
    (KeyContext::Palette, ":"),
    (KeyContext::Text, "2 /"),
    (KeyContext::Field, "j j A j j j Enter"),
    (KeyContext::Question, "j j A j j j Enter w e b Tab"),
    (KeyContext::Enable, "O"),
    (KeyContext::Lines, "j Space w"),
    (KeyContext::SetupTasks, "O A"),
];

/// Navigates to a key context.
pub fn at(place: KeyContext, way: &str, read_only: bool) -> Model {
    let mut model = match place {
        KeyContext::Lines => onboarding::model(),
        _ => fixture::model(),
    };
    model.read_only = read_only;
    let mut driver = Driver::on(model);
    driver.press(way);
    if place == KeyContext::Lines {
        composed(&mut driver);
    }
    driver.wait(1000);
    assert_eq!(driver.model.place(), place, "{way}");
    driver.model
}

/// Delivers a stub inventory fragment.
fn composed(driver: &mut Driver) {
    let names = driver.model.offer.ticked.clone();
    driver.say(Msg::Composed(
        names,
        Ok(Box::new(EnableFile {
            file: "offer.yaml".into(),
            text: "all: {}".to_owned(),
            previous: None,
            single_file: None,
            edited_file: None,
        })),
    ));
}

/// Returns all printable, named and Ctrl keys under test.
fn keys() -> Vec<String> {
    let named = "Space Enter Esc Tab Shift-Tab Up Down Backspace F1".split(' ');
    let letters = ('!'..='~').map(String::from);
    let with_ctrl = ('a'..='z').map(|letter| format!("Ctrl-{letter}"));
    let named = named.map(str::to_owned);
    named.chain(letters).chain(with_ctrl).collect()
}

/// Returns whether an effect changes the fleet, writes a file or exposes admin credentials.
fn reaches(effect: &Effect) -> bool {
    matches!(
        effect,
        Effect::Submit(_) | Effect::Write(_) | Effect::LaunchTool(_)
    )
}

#[test]
fn only_designated_keys_have_side_effects() {
    assert!(
        KeyContext::ALL
            .iter()
            .all(|it| PLACES.iter().any(|(place, _)| place == it))
    );
    let visit = TABLE
        .iter()
        .find(|it| it.command == UiCommand::LaunchTool)
        .unwrap();
    for (place, way) in PLACES {
        let model = at(place, way, false);
        for key in keys() {
            let mut driver = Driver::on(model.clone());
            driver.say(Msg::Key(fixture::key_of(&key)));
            let reached = driver.effects.iter().any(reaches);
            let may = match (place, key.as_str()) {
                (KeyContext::Preview | KeyContext::Question | KeyContext::Lines, "Y")
                | (KeyContext::Lines, "y") => true,
                (place, "o") => visit.on.contains(&place),
                _ => false,
            };
            assert!(!reached || may, "{key} at {place:?}: {:?}", driver.effects);
        }
    }
}

#[test]
fn read_only_has_no_side_effects() {
    for (place, way) in PLACES {
        let model = at(place, way, true);
        let none = |driver: &Driver, by: &str| {
            let reached = driver.effects.iter().find(|it| reaches(it));
            assert_eq!(reached, None, "{by} at {place:?}");
        };
        for key in keys() {
            let mut driver = Driver::on(model.clone());
            driver.press(&key);
            driver.press("Enter y Y");
            none(&driver, &key);
        }
        for entry in TABLE {
            let mut driver = Driver::on(model.clone());
            driver.effects = perform(&mut driver.model, place, entry.command);
            driver.press("j Enter y Y Enter y o");
            none(&driver, entry.name);
        }
    }
}

/// The displayed plan and when it appeared.
#[derive(Default)]
struct DisplayedPlan(Option<(PlanId, Timestamp)>);

impl DisplayedPlan {
    fn look(&mut self, model: &Model) {
        let plan = match model.screen() {
            Screen::Preview(preview) => preview.ready().map(|plan| plan.id.clone()),
            _ => None,
        };
        if self.0.as_ref().map(|(id, _)| id) != plan.as_ref() {
            self.0 = plan.map(|plan| (plan, model.now));
        }
    }

    /// Returns whether `effect` matches what the user had time to review.
    fn was_shown(&self, before: &Model, effect: &Effect) -> bool {
        let asked = match effect {
            Effect::LaunchTool(pool) => return before.status.pool(pool).is_some(),
            Effect::Write(offered) => {
                let Screen::Lines(draft) = before.screen() else {
                    return false;
                };
                return matches!(&draft.lines, Some(Ok(lines)) if **lines == *offered.lines());
            }
            Effect::Submit(asked) => asked.what(),
            _ => return true,
        };
        match (before.screen(), asked) {
            (Screen::Preview(it), CommandKind::Confirm { plan, typed }) => {
                let read = SignedDuration::from_millis(400);
                let shown = self.0.as_ref();
                it.stale.is_empty()
                    && it.required_name() == typed.as_deref()
                    && shown.is_some_and(|(id, at)| {
                        *id == plan.id && read <= before.now.duration_since(*at)
                    })
            }
            (Screen::Menu(menu), what) => {
                let chosen = menu.chosen().map(|item| &item.does);
                menu.armed && chosen == Some(&MenuAction::Ask(what.clone()))
            }
            (Screen::Question(it), what) => {
                let end = it.end(before.now, &before.zone);
                it.field().is_none() && end == Ok(PromptResult::Ask(what.clone()))
            }
            _ => false,
        }
    }
}

#[test]
fn submissions_match_displayed_content() {
    let ways = prop::sample::select(vec![
        "A j j Enter y",
        "R + Enter Y",
        "R 7 2 Enter w e b Y",
        "R 1 1 2 Enter ? Esc Y",
        "Y",
        "y",
        "A Enter",
        "j",
        "k",
        "Tab",
        "Enter",
        "Esc Esc",
        "1",
        "2",
        "3 Enter",
        "4",
        "Space",
        "r",
        "?",
        ": p a u s e Enter",
        "A j j j Enter w e b Tab Y",
        "O * w y",
        "o",
        "-",
        "=",
    ]);
    let gone = prop::option::weighted(0.1, prop::sample::select(vec!["s24", "s23", "s08", "s21"]));
    // Mix normal typing with the bursts that a slow link produces.
    let pauses = prop::sample::select(vec![0, 150, 1000, 1000, 1000]);
    let pauses = prop::collection::vec(pauses, 5);
    let steps = prop::collection::vec((ways, pauses, gone), 1..12);
    let asks = Cell::new(0);
    proptest!(ProptestConfig::with_cases(200), |(steps in steps)| {
        let mut driver = Driver::new();
        let mut sight = DisplayedPlan::default();
        for (way, pauses, gone) in steps {
            for (key, pause) in way.split(' ').zip(pauses.iter().cycle()) {
                driver.wait(*pause);
                sight.look(&driver.model);
                let (before, done) = (driver.model.clone(), driver.effects.len());
                driver.say(Msg::Key(fixture::key_of(key)));
                sight.look(&driver.model);
                for effect in driver.effects.iter().skip(done).filter(|it| reaches(it)) {
                    asks.set(asks.get() + usize::from(!matches!(effect, Effect::LaunchTool(_))));
                    prop_assert!(sight.was_shown(&before, effect) , "{} in {}: {:?}", key, way, effect);
                }
                // Allow the next submission.
                driver.model.waiting = None;
            }
            if let Some(gone) = gone {
                driver.see(fixture::without(&[gone.to_owned()].into()));
            }
        }
    });
    let asks = asks.get();
    assert!(asks > 20, "only {asks} submissions");
}
