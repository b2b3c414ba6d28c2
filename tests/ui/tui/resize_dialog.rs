//! The resize dialog.

use pooldeck::{
    model::Role,
    status::FleetStatus,
    tui::{
        form::{Form, FormFocus},
        model::Screen,
    },
};
use proptest::prelude::*;

use super::{driver::Driver, fixture};

fn form(driver: &Driver) -> &Form {
    let Screen::Form(form) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    form
}

#[test]
fn plus_and_minus_change_one_server() {
    for (keys, workers) in [
        ("j j R -", 7),
        ("j j R - -", 6),
        ("j j R +", 9),
        ("j j R Down -", 7),
        ("j j R Down +", 9),
    ] {
        let mut driver = Driver::new();
        driver.press(keys);
        assert_eq!(
            form(&driver).ticked.len(),
            workers,
            "{keys}: {}",
            driver.text()
        );
    }
}

#[test]
fn extra_backspace_keeps_selection() {
    let mut driver = Driver::new();
    driver.press("j j R Down Down Space");
    let picked = form(&driver).ticked.clone();
    assert_eq!(picked.len(), 9, "{}", driver.text());
    driver.press("Backspace Up Up Backspace");
    assert!(matches!(form(&driver).cursor, FormFocus::Cores));
    assert_eq!(form(&driver).ticked, picked);
}

#[test]
fn only_empty_field_shrinks_proportionally() {
    let mut driver = Driver::new();
    driver.press("j j R 7 2");
    assert!(driver.text().contains("shrinks too"), "{}", driver.text());
    driver.press("Down 3 0 0");
    let (cores, memory) = (form(&driver).cores.clone(), form(&driver).memory.clone());
    assert_eq!((cores.as_str(), memory.as_str()), ("72", "300"));
    assert!(!driver.text().contains("shrinks too"), "{}", driver.text());
    // 300 GiB requires a seventh server.
    assert_eq!(form(&driver).ticked.len(), 7);
    driver.press("Backspace Backspace Backspace");
    assert_eq!(
        form(&driver).ticked.len(),
        6,
        "a cleared field should shrink proportionally"
    );
}

#[test]
fn shows_limiting_resource() {
    let mut snapshot = fixture::world().snapshot;
    let web = snapshot.fleet.pools.get_mut("web").unwrap();
    let workers = web
        .members
        .values_mut()
        .filter(|it| it.role == Role::Worker);
    for (n, member) in workers.enumerate() {
        member.capacity.cores = if n % 2 == 0 { 4 } else { 20 };
    }
    let world = FleetStatus::new(snapshot, fixture::now());
    let mut driver = Driver::on(fixture::model_of(world, fixture::PALETTE));
    driver.press("j j R 2 0");
    let text = driver.text();
    assert!(text.contains("4 over: 78 GiB need it"), "{text}");
    driver.press("Down 4 7");
    assert_eq!(form(&driver).ticked.len(), 1, "{}", driver.text());
    assert!(!driver.text().contains("need it"), "{}", driver.text());
}

#[test]
fn explains_why_no_server_can_be_removed() {
    let mut driver = Driver::new();
    driver.press("j j R Down 3 7 6 Up 4 8");
    assert_eq!(form(&driver).ticked.len(), 8);
    assert!(driver.text().contains("376 GiB"), "{}", driver.text());
    assert!(driver.text().contains("no server"), "{}", driver.text());
}

#[test]
fn new_pool_memory_is_unconstrained_by_default() {
    let mut driver = Driver::new();
    driver.press("A j Enter d b Enter 3 0");
    let text = driver.text();
    assert!(text.contains("any") && !text.contains("126 over"), "{text}");
}

#[test]
fn unconstrained_resource_does_not_shrink() {
    let mut snapshot = fixture::world().snapshot;
    let web = snapshot.fleet.pools.get_mut("web").unwrap();
    web.desired.memory.0 = 0;
    let world = FleetStatus::new(snapshot, fixture::now());
    let mut driver = Driver::on(fixture::model_of(world, fixture::PALETTE));
    for keys in ["j j R", "7 2"] {
        driver.press(keys);
        let text = driver.text();
        let memory = text.lines().find(|line| line.contains("memory GiB"));
        assert!(memory.unwrap().contains("any"), "{text}");
        assert!(!text.contains("shrinks too"), "{text}");
    }
}

#[test]
fn plus_and_minus_toggle_focused_server() {
    let mut driver = Driver::new();
    driver.press("j j R Down Down");
    let FormFocus::Server(name) = form(&driver).cursor.clone() else {
        panic!("{}", driver.text());
    };
    let ticked = form(&driver).ticked.contains(&name);
    driver.press(if ticked { "-" } else { "+" });
    assert_ne!(form(&driver).ticked.contains(&name), ticked);
    assert!(form(&driver).cores.is_empty() && form(&driver).manual);
    assert!(
        driver.text().contains("manual selection"),
        "{}",
        driver.text()
    );
}

#[test]
fn footer_hints_suffice_to_shrink_pool() {
    let mut driver = Driver::new();
    assert!(driver.text().contains("R resize"));
    driver.press("j j R");
    assert!(driver.text().contains("- less"), "{}", driver.text());
    driver.press("-");
    assert!(driver.text().contains("Enter preview"), "{}", driver.text());
    driver.press("Enter");
    assert!(matches!(driver.model.screen(), Screen::Preview(_)));
    assert!(
        driver.text().contains("Shrink web by 1 server"),
        "{}",
        driver.text()
    );
}

/// Returns the excess shown on the row that starts with `line`.
fn over(text: &str, line: &str) -> Option<String> {
    let line = text.lines().find(|it| it.trim_start().starts_with(line))?;
    let (before, _) = line.split_once(" over")?;
    before.split_whitespace().last().map(str::to_owned)
}

#[test]
fn dialog_and_preview_show_same_excess() {
    let mut snapshot = fixture::world().snapshot;
    let pool = snapshot.fleet.pools.get_mut("web").unwrap();
    for member in pool.members.values_mut() {
        member.capacity.memory.0 += 820 << 20;
    }
    let world = FleetStatus::new(snapshot, fixture::now());
    let mut driver = Driver::on(fixture::model_of(world, fixture::PALETTE));
    driver.press("j j R Down 3 0 0");
    let dialog = over(&driver.text(), "memory GiB");
    driver.press("Enter");
    let preview = over(&driver.text(), "GiB total");
    assert!(dialog.is_some(), "{}", driver.text());
    assert_eq!(dialog, preview);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn keys_change_only_focused_field(
        keys in prop::collection::vec(prop::sample::select(vec!["Up", "Down", "Tab", "+", "-", "4", "9", "Backspace"]), 1..25),
    ) {
        let mut driver = Driver::on(fixture::model());
        driver.press("j j R");
        for key in keys {
            let Screen::Form(before) = driver.model.screen().clone() else { break };
            driver.press(key);
            let Screen::Form(after) = driver.model.screen() else { break };
            // A digit typed in the server list moves the focus to the CPU field.
            let number = matches!(before.cursor, FormFocus::Server(_)) && after.cursor == FormFocus::Cores;
            let cpus = before.cursor == FormFocus::Cores || number;
            prop_assert!(before.cores == after.cores || cpus, "{}", key);
            prop_assert!(before.memory == after.memory || before.cursor == FormFocus::Memory, "{}", key);
        }
    }
}
