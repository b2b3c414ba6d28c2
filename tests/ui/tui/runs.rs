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
fn a_drain_that_waits_says_for_what_since_when_and_what_comes_of_it() {
    snapshots("run_waits", || Story::blocked().model(), "3 g Enter");
}

#[test]
fn home_names_a_drain_that_waits_as_a_problem_and_in_its_runs_line() {
    snapshots("pools_waits", || Story::blocked().model(), "");
}

#[test]
fn the_menu_of_a_drain_that_waits_begins_with_its_answers() {
    snapshots("menu_waits", || Story::blocked().model(), "3 g Enter A");
}

#[test]
fn evicting_by_force_says_what_breaks_before_it_wants_the_name() {
    snapshots(
        "force",
        || Story::blocked().model(),
        "3 g Enter A j j j Enter",
    );
}

#[test]
fn a_run_that_stands_still_says_since_when_where_and_that_nothing_goes_on_by_itself() {
    snapshots("run_stopped", || Story::stopped().model(), "3 g Enter");
}

#[test]
fn a_run_that_ended_says_what_came_of_what_was_foretold() {
    snapshots("run_ended", fixture::model, "3 G Enter");
}

#[test]
fn a_run_that_was_pruned_says_so_and_how_it_ended() {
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
fn a_run_that_ended_without_a_server_says_what_its_pool_has_instead() {
    let mut driver = Driver::on(Story::ended().model());
    driver.press("3 j Enter");
    let text = driver.text();
    // s10 has left, s11 has not: 12 CPUs less than before, not 24.
    let came = "ended without some: capacity ✖ 84 CPUs, 329 GiB  took 3m07s";
    assert!(text.contains(came), "{text}");
    assert!(
        text.contains("▲ s11 stays in the pool: reverted by ops2@jump1"),
        "{text}"
    );
}

#[test]
fn a_run_that_was_cancelled_before_it_changed_anything_says_of_nothing_that_it_is_wrong() {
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
fn without_a_captain_a_run_says_whether_it_goes_on_by_itself() {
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
        assert!(text.contains("stands still in s11 drain"), "{text}");
    }
}

#[test]
fn the_log_of_a_step_is_followed_until_somebody_moves() {
    snapshots("log", || Story::blocked().model(), "3 g Enter l");
}

#[test]
fn an_answer_is_asked_for_only_after_enter_and_y() {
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
    // web is protected: the budget's name alone is not what is wanted.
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
fn an_answer_stands_on_the_run_with_who_gave_it_and_back_leads_to_where_it_was_opened() {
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
    let said = "s11: ops2@jump1 said at 12:40: evict by force the pods that the disruption";
    assert!(text.contains(said), "{text}");
    driver.press("q");
    assert!(driver.text().contains("Runs  "), "{}", driver.text());
}

#[test]
fn a_deck_that_only_reads_gives_no_answer() {
    let mut model = Story::blocked().model();
    model.read_only = true;
    let mut driver = Driver::on(model);
    driver.press("3 g Enter A Enter y");
    assert!(driver.asked.is_empty());
    assert!(driver.text().contains("read only"), "{}", driver.text());
}

#[test]
fn no_column_of_a_run_is_cut_and_where_all_do_not_fit_the_cursors_is_shown() {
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
        "proved",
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
fn a_run_has_an_ascii_twin_for_every_symbol() {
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
fn a_step_without_lines_says_why() {
    let mut driver = blocked();
    driver.press("3 g Enter G");
    driver.say(Msg::StepOutput(RunId(13), StepId(16), Vec::new()));
    let text = driver.text();
    assert!(text.contains("s01 proof of the pool"), "{text}");
    assert!(
        text.contains("Runs after s10 release, s11 release."),
        "{text}"
    );
}

#[test]
fn the_cursor_in_a_log_stays_on_its_line_while_others_come_and_go() {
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
fn what_is_left_of_a_run_is_said_only_where_it_was_measured() {
    let mut driver = Driver::new();
    driver.press("3 Enter");
    assert!(driver.text().contains(" left "), "{}", driver.text());
    // Nobody ever drained here, and a person is waited for.
    let mut driver = blocked();
    driver.press("3 g Enter");
    assert!(!driver.text().contains(" left "), "{}", driver.text());
}
