//! Undoing the last command, which always needs confirmation.

use pooldeck::{
    model::{Epoch, RunId},
    run::{Event, EventKind},
    status::FleetStatus,
    store::{
        command::{Command, CommandKind, CommandResult},
        record::key,
        snapshot::Snapshot,
    },
    tui::keymap::{KeyContext, TABLE, UiCommand},
};

use super::{driver::Driver, fixture, maintenance::maintained, prompt::choose};

/// Returns the default undo key.
fn undo_key() -> String {
    let entry = TABLE.iter().find(|it| it.command == UiCommand::Undo);
    entry.unwrap().keys[0].to_string()
}

/// Simulates the captain completing the last command.
fn done(driver: &mut Driver, answer: CommandResult, does: impl FnOnce(&mut Snapshot)) {
    driver.say(pooldeck::tui::Msg::Submitted(Ok(key::command("1"))));
    let mut snapshot = driver.model.status.snapshot.clone();
    does(&mut snapshot);
    let ask = Command {
        by: "me".to_owned(),
        at: fixture::now(),
        kind: driver.asked.last().unwrap().what().clone(),
        result: Some(answer),
    };
    snapshot.commands.insert(key::command("1"), ask);
    driver.see(FleetStatus::new(snapshot, fixture::now()));
}

/// Run 12 was paused a moment ago.
fn paused() -> Driver {
    let mut driver = Driver::new();
    choose(&mut driver, "", "pause run 12: start no new steps");
    driver.press("y");
    done(&mut driver, CommandResult::Run(RunId(12)), |snapshot| {
        let run = snapshot.runs.get_mut(&RunId(12)).unwrap();
        let fact = EventKind::Paused {
            by: "me".to_owned(),
            reason: String::new(),
        };
        let (at, epoch) = (fixture::now(), Epoch(4));
        run.apply(&Event {
            at,
            epoch,
            kind: fact,
        })
        .unwrap();
    });
    driver
}

#[test]
fn undo_requires_confirmation() {
    let mut driver = paused();
    let expected = format!("{} to undo", undo_key());
    assert!(driver.text().contains(&expected), "{}", driver.text());
    // Type-ahead must not confirm the undo.
    driver.say(pooldeck::tui::Msg::Key(fixture::key_of(&undo_key())));
    driver.say(pooldeck::tui::Msg::Key(fixture::key_of("y")));
    assert_eq!(driver.asked.len(), 1, "{}", driver.text());
    let text = driver.text();
    assert!(
        text.contains("resume run 12") && text.contains("applies it"),
        "{text}"
    );
    driver.press("y");
    assert_eq!(driver.asked[1].what(), &CommandKind::Resume(RunId(12)));
}

#[test]
fn maintenance_extension_cannot_be_undone() {
    let mut driver = Driver::on(maintained());
    choose(
        &mut driver,
        "2 / s 2 3 Enter",
        "extend maintenance of s23 …",
    );
    driver.wait(1000);
    driver.type_text("9h");
    driver.press("Tab d i s k Tab Y");
    done(
        &mut driver,
        CommandResult::Done("change applied".to_owned()),
        |_| (),
    );
    let text = driver.text();
    assert!(
        text.contains("change applied") && !text.contains("to undo"),
        "{text}"
    );
    driver.press(&undo_key());
    assert_eq!(
        driver.model.place(),
        KeyContext::Servers,
        "{}",
        driver.text()
    );
}

#[test]
fn undo_can_be_cancelled_and_expires() {
    let mut driver = paused();
    let before = driver.model.place();
    driver.press(&undo_key());
    driver.press("Esc");
    assert_eq!(driver.model.place(), before);
    let mut driver = paused();
    driver.wait(10_000);
    assert!(!driver.text().contains("to undo"), "{}", driver.text());
    driver.press(&undo_key());
    assert_eq!(driver.model.place(), before);
    assert!(driver.text().contains("nothing to undo"));
}

#[test]
fn undoing_protect_prompts_for_name() {
    let mut driver = Driver::new();
    let mut snapshot = fixture::world().snapshot;
    let web = |snapshot: &mut Snapshot, on| {
        let pool = snapshot.fleet.pools.get_mut("web").unwrap();
        pool.protected = on;
    };
    web(&mut snapshot, false);
    driver.see(FleetStatus::new(snapshot, fixture::now()));
    let label = "protect web: require its name to remove servers";
    choose(&mut driver, "j j", label);
    driver.press("y");
    let answer = CommandResult::Done("web is protected from now on".to_owned());
    done(&mut driver, answer, |snapshot| web(snapshot, true));
    driver.press(&undo_key());
    assert_eq!(driver.model.place(), KeyContext::Field, "{}", driver.text());
    assert!(driver.text().contains("Unprotect web"));
    assert_eq!(driver.asked.len(), 1);
}
