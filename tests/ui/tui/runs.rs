//! The run screens.

use pooldeck::{
    model::RunId,
    plan::StepId,
    run::{AnswerRequest, Outcome, Reply, RollbackCause, StepState},
    store::{
        command::{Command, CommandKind, CommandResult},
        record::{OutputLine, cache_key, key},
    },
    tui::{Appearance, Msg, model::Screen},
};

use super::{
    driver::Driver,
    fixture,
    fixture::{blocked_drain, blocked_drain::Story},
    screens::picture,
};

const SIZES: [(u16, u16); 3] = [(60, 16), (80, 24), (132, 43)];

fn snapshots(name: &str, model: impl Fn() -> pooldeck::tui::Model, keys: &str) {
    for (width, height) in SIZES {
        let mut driver = Driver::on(model());
        driver.say(Msg::Rows(height));
        driver.press(keys);
        let size = format!("{name}_{width}x{height}");
        let picture = picture(&driver, width, height);
        if super::screens::has_snapshot(name, width) {
            insta::assert_snapshot!(size, picture);
        }
    }
}

fn blocked() -> Driver {
    Driver::on(Story::blocked().model())
}

#[test]
fn blocked_drain_details() {
    snapshots("run_waits", || Story::blocked().model(), "3 g Enter");
}

#[test]
fn blocked_drain_on_home() {
    snapshots("pools_waits", || Story::blocked().model(), "");
}

#[test]
fn blocked_drain_menu() {
    snapshots("menu_waits", || Story::blocked().model(), "3 g Enter A");
}

#[test]
fn force_eviction_prompt() {
    snapshots(
        "force",
        || Story::blocked().model(),
        "3 g Enter A j j j Enter",
    );
}

#[test]
fn paused_run() {
    snapshots("run_stopped", || Story::stopped().model(), "3 g Enter");
}

#[test]
fn finished_run() {
    snapshots("run_ended", fixture::model, "3 G Enter");
}

#[test]
fn pruned_run() {
    let model = || {
        let mut world = fixture::world();
        let run = world.snapshot.runs.get_mut(&RunId(11)).unwrap();
        run.record = run.record.pruned();
        run.steps.clear();
        fixture::model_of(world, fixture::PALETTE)
    };
    snapshots("run_pruned", model, "3 G Enter");
}

#[test]
fn partial_run_shows_actual_capacity() {
    let mut driver = Driver::on(Story::ended().model());
    driver.press("3 j Enter");
    let text = driver.text();
    // Only s10 was removed, so the pool lost 12 CPUs instead of 24.
    let came = "partially succeeded: capacity ✖ 84 CPUs, 329 GiB  took 3m07s";
    assert!(text.contains(came), "{text}");
    assert!(
        text.contains("▲ s11 stays in the pool: reverted by ops2@jump1"),
        "{text}"
    );
}

#[test]
fn early_cancel_shows_no_failure() {
    let mut world = fixture::world();
    let run = world.snapshot.runs.get_mut(&RunId(11)).unwrap();
    run.outcome = Some(Outcome::Cancelled);
    run.rollback = Some((RollbackCause::Cancel, "ops2@jump1".to_owned()));
    for step in &mut run.steps {
        step.state = StepState::Pending;
    }
    let mut driver = Driver::on(fixture::model_of(world, fixture::PALETTE));
    driver.press("3 G Enter");
    let text = driver.text();
    assert!(text.contains("cancelled: took"), "{text}");
    assert!(!text.contains("rolling back"), "{text}");
    assert!(!text.contains("pause, cancel"), "{text}");
}

#[test]
fn stalled_run_explains_how_it_resumes() {
    for (seconds, then) in [
        (300, "The next captain resumes the run automatically."),
        (1200, "The next captain will wait for an operator"),
    ] {
        let store = Story::blocked().store();
        let mut captain = fixture::captain();
        captain.at = fixture::ago(seconds);
        fixture::see(&store, [(cache_key::CAPTAIN.to_owned(), captain)]);
        let mut driver = Driver::on(blocked_drain::model_at(&store, fixture::now()));
        driver.press("3 g Enter");
        let text = driver.text();
        assert!(text.contains(then), "{text}");
        assert!(text.contains("stalled in s11 drain"), "{text}");
    }
}

#[test]
fn step_log() {
    snapshots("log", || Story::blocked().model(), "3 g Enter l");
}

#[test]
fn resolution_requires_confirmation() {
    let mut driver = blocked();
    driver.press("3 g Enter A");
    driver.press("y Y");
    assert!(driver.asked.is_empty());
    driver.press("Enter");
    assert!(driver.asked.is_empty());
    driver.press("y");
    let word = |reply, typed| {
        CommandKind::Decide(AnswerRequest {
            run: RunId(13),
            server: fixture::name("s11"),
            reply,
            typed,
        })
    };
    assert_eq!(driver.asked[0].what(), &word(Reply::Wait, None));

    let mut driver = blocked();
    driver.press("3 g Enter A j j j Enter");
    driver.wait(1000);
    driver.type_text("db/pg");
    driver.press("Enter Y");
    // `web` is protected, so the pool name is required as well.
    assert!(driver.asked.is_empty(), "{}", driver.text());
    let mut driver = blocked();
    driver.press("3 g Enter A j j j Enter");
    driver.wait(1000);
    driver.type_text("web db/pg");
    driver.press("Enter");
    assert!(driver.asked.is_empty());
    driver.press("Y");
    let force = Reply::Force("db/pg".to_owned());
    let typed = Some("web db/pg".to_owned());
    assert_eq!(driver.asked[0].what(), &word(force, typed));
}

#[test]
fn resolution_is_shown_without_reopening_run() {
    let store = Story::answered().store();
    let mut driver = Driver::on(blocked_drain::model_at(&store, fixture::now()));
    driver.press("3 g Enter A Enter y");
    driver.say(Msg::Submitted(Ok(key::command("1"))));
    let mut world = pooldeck::status::FleetStatus::clone(&driver.model.status);
    let ask = Command {
        by: "ops1@jump1".to_owned(),
        at: fixture::now(),
        kind: driver.asked[0].what().clone(),
        result: Some(CommandResult::Run(RunId(13))),
    };
    world.snapshot.commands.insert(key::command("1"), ask);
    driver.see(world);
    let text = driver.text();
    let expected = "s11: resolved by ops2@jump1 at 12:40: force-delete the pods blocked by PDB";
    assert!(text.contains(expected), "{text}");
    driver.press("q");
    assert!(driver.text().contains("Runs  "), "{}", driver.text());
}

#[test]
fn read_only_cannot_resolve() {
    let mut model = Story::blocked().model();
    model.read_only = true;
    let mut driver = Driver::on(model);
    driver.press("3 g Enter A Enter y");
    assert!(driver.asked.is_empty());
    assert!(driver.text().contains("read only"), "{}", driver.text());
}

#[test]
fn grid_keeps_selected_column_visible() {
    let words = [
        "preflight",
        "prepare",
        "join",
        "ready",
        "cordon",
        "drain",
        "leave",
        "reset",
        "clean",
        "verify",
    ];
    for width in (60..=132).step_by(4) {
        let mut driver = Driver::on(Story::wide().model());
        driver.press("3 g Enter g");
        for _ in 0..driver
            .model
            .status
            .run(RunId(13))
            .unwrap()
            .plan()
            .steps
            .len()
        {
            let text = driver.text_at(width, 24);
            let heading = text.lines().find(|line| {
                let mut words = words.iter().filter(|word| line.contains(**word));
                words.nth(2).is_some() && !line.contains(',')
            });
            let heading = heading.unwrap_or_else(|| panic!("{text}"));
            let shown: Vec<&str> = heading
                .split_whitespace()
                .map(|word| word.trim_matches(['‹', '›']))
                .filter(|word| {
                    !word.is_empty() && !word.contains(char::is_numeric) && *word != "of"
                })
                .collect();
            assert!(shown.iter().all(|word| words.contains(word)), "{heading}");
            let (left, right) = (heading.contains('‹'), heading.contains('›'));
            assert_eq!(left, shown[0] != words[0], "{width}: {heading}");
            assert_eq!(
                right,
                *shown.last().unwrap() != words[9],
                "{width}: {heading}"
            );
            let Screen::Run(_, steps) = driver.model.screen() else {
                panic!("{text}")
            };
            let run = driver.model.status.run(RunId(13)).unwrap();
            let step = run.plan().step(*steps.selected().unwrap()).unwrap();
            assert!(
                shown.contains(&step.action.phase().label()),
                "{width}: {heading}"
            );
            driver.press("j");
        }
    }
}

#[test]
fn run_renders_in_ascii() {
    let look = Appearance {
        theme: pooldeck::tui::Theme::MONO,
        ascii: true,
    };
    let mut model = Story::wide().model();
    model.appearance = look;
    let mut driver = Driver::on(model);
    driver.press("3 g Enter");
    for (width, height) in SIZES {
        let text = driver.text_at(width, height);
        assert!(text.is_ascii(), "{text}");
        assert!(!text.replace("? help", "").contains('?'), "{text}");
    }
    assert!(
        driver.text_at(60, 24).contains('<'),
        "{}",
        driver.text_at(60, 24)
    );
}

#[test]
fn step_without_output_shows_reason() {
    let mut driver = blocked();
    driver.press("3 g Enter G");
    driver.say(Msg::StepOutput(RunId(13), StepId(16), Vec::new()));
    let text = driver.text();
    assert!(text.contains("s01 verify-pool"), "{text}");
    assert!(
        text.contains("Runs after s10 release, s11 release."),
        "{text}"
    );
}

#[test]
fn log_cursor_survives_truncation() {
    let lines = |from: usize, to: usize| -> Vec<OutputLine> {
        let line = |n: usize| OutputLine {
            at: fixture::now(),
            text: format!("line {n}"),
        };
        (from..to).map(line).collect()
    };
    let mut driver = blocked();
    driver.press("3 g Enter l");
    let step = StepId(9);
    let say = |driver: &mut Driver, from, to| {
        driver.say(Msg::StepOutput(RunId(13), step, lines(from, to)));
    };
    say(&mut driver, 0, 200);
    let text = driver.text();
    assert!(
        text.contains("line 199") && text.contains("following"),
        "{text}"
    );
    assert!(
        text.contains("only the newest 200 lines are kept"),
        "{text}"
    );
    driver.press("k k");
    say(&mut driver, 50, 250);
    let text = driver.text();
    assert!(text.contains("line 148 of 200"), "{text}");
    assert!(text.contains("line 197"), "{text}");
    driver.press("g");
    assert!(driver.text().contains("line 1 of 200"), "{}", driver.text());
    driver.press("G");
    assert!(driver.text().contains("following"), "{}", driver.text());
    driver.press("q");
    assert!(driver.text().contains("s11 drain"), "{}", driver.text());
}

#[test]
fn estimate_requires_past_timings() {
    let mut driver = Driver::new();
    driver.press("3 Enter");
    assert!(driver.text().contains(" left "), "{}", driver.text());
    // There are no drain timings, and the run is waiting for an operator.
    let mut driver = blocked();
    driver.press("3 g Enter");
    assert!(!driver.text().contains(" left "), "{}", driver.text());
}
