//! Labels and explanations that a first-time user needs.

use jiff::SignedDuration;
use pooldeck::{
    model::{Bytes, Epoch, Maintenance, Note, RunId},
    plan::StepId,
    run::{Event, EventKind},
    status::FleetStatus,
    tui::{Effect, Msg, model::Screen},
};

use super::{driver::Driver, fixture};

fn on(change: impl FnOnce(&mut pooldeck::store::snapshot::Snapshot)) -> Driver {
    let mut snapshot = fixture::world().snapshot;
    change(&mut snapshot);
    Driver::on(fixture::model_of(
        FleetStatus::new(snapshot, fixture::now()),
        fixture::PALETTE,
    ))
}

#[test]
fn home_lists_servers_in_maintenance() {
    let driver = on(|snapshot| {
        for name in ["s05", "s23"] {
            let note = Note {
                by: "ops1@jump1".to_owned(),
                at: fixture::ago(60),
                until: fixture::now() + SignedDuration::from_hours(2),
                reason: "a new disk".to_owned(),
            };
            let it = Maintenance { note, run: None };
            snapshot
                .fleet
                .maintenance_windows
                .insert(fixture::name(name), it);
            let web = snapshot.observed.pools.get_mut("web").unwrap();
            if let Some(node) = web.nodes.get_mut(name) {
                node.cordoned = true;
            }
        }
    });
    for (width, height) in [(80, 24), (200, 60)] {
        let text = driver.text_at(width, height);
        let line = "maintenance  s05 of web until 14:41, s23 until 14:41";
        assert!(text.contains(line), "{text}");
    }
}

#[test]
fn memory_warning_ignores_low_requests() {
    let line = |used: u64| {
        let driver = on(|snapshot| {
            for n in 4..=11 {
                let name = format!("s{n:02}");
                let seen = snapshot.observed.servers.get_mut(name.as_str()).unwrap();
                seen.usage.as_mut().unwrap().memory = Some(Bytes::gib(used));
            }
        });
        let text = driver.text_at(132, 43);
        let web = text.lines().find(|line| line.starts_with("web"));
        web.unwrap().to_owned()
    };
    assert!(!line(36).contains("288!"), "{}", line(36));
    assert!(line(41).contains("328!"), "{}", line(41));
}

#[test]
fn pool_and_dialog_zone_counts_match() {
    let zones = |keys: &str, before: &str| {
        let mut driver = Driver::new();
        driver.press(keys);
        let text = driver.text();
        let (_, zones) = text.split_once(before).unwrap_or_else(|| panic!("{text}"));
        let end = zones.find([')', '\n']).unwrap();
        let parts = zones[..end].trim().split("   ").next().unwrap();
        parts.to_owned()
    };
    let of_pool = zones("j j Enter", "(zones ");
    assert_eq!(of_pool, zones("j j R", "zones  "));
    let all = of_pool.split(", ").map(|zone| zone[2..].parse::<u32>());
    assert_eq!(
        all.sum::<Result<u32, _>>(),
        Ok(8),
        "{of_pool}: web has 8 workers"
    );
}

#[test]
fn run_follows_active_step_until_cursor_moves() {
    let next = |driver: &mut Driver| {
        let mut snapshot = driver.model.status.snapshot.clone();
        let run = snapshot.runs.get_mut(&RunId(12)).unwrap();
        let (step, attempt, changes) = (StepId(4), 1, true);
        let begun = EventKind::Started {
            step: StepId(5),
            attempt,
            changes,
            executor: None,
        };
        for fact in [EventKind::Verified { step }, begun] {
            let (at, epoch) = (fixture::now(), Epoch(4));
            run.apply(&Event {
                at,
                epoch,
                kind: fact,
            })
            .unwrap();
        }
        driver.see(FleetStatus::new(snapshot, fixture::now()));
        let Screen::Run(_, steps) = driver.model.screen() else {
            panic!("{}", driver.text());
        };
        steps.selected().copied()
    };
    let mut driver = Driver::new();
    driver.press("3 Enter");
    assert_eq!(next(&mut driver), Some(StepId(5)));
    let follows = Effect::Follow(Some((RunId(12), StepId(5))));
    assert_eq!(driver.effects.last(), Some(&follows));
    let mut driver = Driver::new();
    driver.press("3 Enter k j");
    assert_eq!(
        next(&mut driver),
        Some(StepId(4)),
        "manual selection was lost"
    );
}

#[test]
fn next_match_moves_through_filtered_rows() {
    let mut driver = Driver::new();
    driver.press("2 n");
    assert!(driver.text().contains("/ starts a search"));
    driver.press("/ s 1 Enter n n N");
    let shown = &driver.model.servers.shown;
    assert_eq!(driver.model.servers.list.selected(), shown.get(1));
}

#[test]
fn wide_screen_shows_full_user_name() {
    let by = "the night shift of the second room";
    let mut driver = on(|snapshot| {
        for run in snapshot.runs.values_mut() {
            by.clone_into(&mut run.record.by);
        }
    });
    for keys in ["1", "3", "5"] {
        driver.press(keys);
        let text = driver.text_at(200, 60);
        assert!(text.contains(by), "{keys}: {text}");
    }
}

#[test]
fn copy_reports_fallback_file() {
    let mut driver = Driver::new();
    driver.press("c");
    driver.say(Msg::Copied(Ok("/run/user/1000/pooldeck-copied".into())));
    let text = driver.text_at(132, 43);
    assert!(
        text.contains("as a file: /run/user/1000/pooldeck-copied"),
        "{text}"
    );
}

#[test]
fn keys_are_ignored_when_terminal_is_too_small() {
    let mut driver = Driver::new();
    driver.say(Msg::Rows(0));
    driver.press("AjjR:");
    assert!(matches!(driver.model.screen(), Screen::Pools));
    assert_eq!(driver.model.stack.len(), 1);
    driver.say(Msg::Rows(24));
    driver.press("A");
    assert_eq!(driver.model.stack.len(), 2);
}

#[test]
fn extra_backspace_keeps_dialog_open() {
    let mut driver = Driver::new();
    driver.press("R");
    let dialog = driver.model.stack.len();
    let backspace = crossterm::event::KeyCode::Backspace.into();
    for _ in 0..3 {
        driver.say(Msg::Key(backspace));
    }
    assert_eq!(driver.model.stack.len(), dialog);
}

#[test]
fn focus_leaves_empty_home_section() {
    let mut driver = Driver::new();
    driver.model.home.section = pooldeck::tui::model::HomeSection::Runs;
    let mut snapshot = fixture::world().snapshot;
    snapshot.runs.clear();
    driver.say(Msg::Status(
        FleetStatus::new(snapshot, fixture::now()).into(),
    ));
    let section = driver.model.home.section;
    assert_eq!(section, pooldeck::tui::model::HomeSection::Pools);
}
