//! Model updates and the effects that they return.

use std::collections::BTreeSet;

use pooldeck::{
    model::ServerName,
    status::FleetStatus,
    tui::{
        Effect,
        keymap::{self, KeyContext, KeyMap, TABLE, UiCommand},
        model::Screen,
    },
};
use proptest::prelude::*;

use super::{driver::Driver, fixture};

/// Keys for the server list, which also serve as filter input.
const KEYS: [&str; 16] = [
    "j", "k", "Space", "V", "*", "s", "S", "v", "f", "G", "g", "/", "2", "Enter", "Esc", "C",
];

/// Generates servers to remove from the inventory.
fn missing() -> impl Strategy<Value = BTreeSet<String>> {
    prop::collection::btree_set((1..30_u32).prop_map(|n| format!("s{n:02}")), 0..12)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn selection_and_marks_track_server_names(
        steps in prop::collection::vec((prop::sample::select(KEYS.to_vec()), prop::option::of(missing())), 1..30),
    ) {
        let mut driver = Driver::new();
        driver.press("2");
        let mut away = BTreeSet::new();
        for (key, missing) in steps {
            driver.press(key);
            let Some(missing) = missing else { continue };
            let stays = |name: &ServerName| !missing.contains(name.as_str());
            let servers = driver.model.servers.clone();
            driver.see(fixture::without(&missing));
            let now = &driver.model.servers;
            // The selection is either preserved or cleared.
            prop_assert_eq!(now.list.selected(), servers.list.selected().filter(|it| stays(it)));
            let kept: BTreeSet<ServerName> = servers.marks.into_iter().filter(stays).collect();
            prop_assert_eq!(&now.marks, &kept);
            if !kept.is_empty() {
                let rest: Vec<ServerName> = servers.shown.into_iter().filter(stays).collect();
                prop_assert_eq!(&now.shown[..rest.len()], &rest[..], "rows moved under marks");
            }
            let came: Vec<&String> = away.difference(&missing).collect();
            let all = now.filter.is_empty();
            prop_assert!(!all || came.iter().all(|it| now.shown.contains(&fixture::name(it))), "a restored server is missing");
            away = missing;
        }
    }

    #[test]
    fn marks_are_visible_or_reported_hidden(
        marks in prop::collection::btree_set(1..60_u32, 1..40),
        filter in "[a-d]?[0-9]{0,2}",
    ) {
        let mut driver = Driver::new();
        driver.press("2");
        let marks: BTreeSet<ServerName> = marks.iter().map(|n| fixture::name(&format!("s{n:02}"))).collect();
        driver.model.servers.marks = marks.clone();
        driver.press("/");
        driver.type_text(&filter);
        driver.press("Enter");
        let text = driver.text();
        for mark in &marks {
            prop_assert!(text.contains(mark.as_str()), "{} is not shown: {}", mark, text);
        }
        if !driver.model.hidden_marks().is_empty() {
            driver.press("R A");
            prop_assert!(matches!(driver.model.place(), KeyContext::Servers), "an action with hidden marks opened");
        }
    }
}

#[test]
fn key_bindings_are_unique() {
    for place in KeyContext::ALL {
        let mut seen = BTreeSet::new();
        for entry in TABLE.iter().filter(|entry| entry.on.contains(&place)) {
            for key in entry.keys {
                assert!(
                    seen.insert(key.to_string()),
                    "{key} is bound twice in {place:?}"
                );
            }
        }
    }
    for a in TABLE {
        for b in TABLE.iter().filter(|b| b.command != a.command) {
            let shared = a.keys.iter().find(|key| b.keys.contains(key));
            assert!(
                shared.is_none(),
                "{shared:?} is both {} and {}",
                a.name,
                b.name
            );
        }
    }
}

#[test]
fn bindings_avoid_multiplexer_and_shell_keys() {
    for entry in TABLE {
        let ctrl: String = entry
            .keys
            .iter()
            .filter(|key| key.ctrl)
            .map(ToString::to_string)
            .collect();
        for taken in ["A", "B", "G", "Q", "S", "O", "T", "P", "N", "H", "W"] {
            assert!(
                !ctrl.ends_with(&format!("-{taken}")),
                "{} is on {ctrl}",
                entry.name
            );
        }
    }
}

#[test]
fn footer_keys_are_bound() {
    for place in KeyContext::ALL {
        for (key, word) in keymap::footer(&KeyMap::default(), place) {
            let entry = TABLE
                .iter()
                .find(|entry| entry.keys.first().is_some_and(|it| it.to_string() == key));
            assert!(
                entry.is_some_and(|entry| entry.on.contains(&place)),
                "{key} {word} at {place:?}"
            );
        }
    }
}

#[test]
fn quit_keys() {
    let leave = |keys: &str| {
        let mut driver = Driver::new();
        driver.press(keys);
        driver.effects.contains(&Effect::Quit)
    };
    assert!(leave("q"));
    assert!(leave("2 Ctrl-c"));
    assert!(leave("2 / Ctrl-c"), "in a filter");
    assert!(leave("A j Enter d Ctrl-c"), "in a name field");
    assert!(!leave("2 q"));
    assert!(leave("2 q q"));
    assert_eq!(
        keymap::at(&KeyMap::default(), KeyContext::Pools, &fixture::key_of("q")),
        Some(UiCommand::Close)
    );
}

#[test]
fn pool_screen_opens_members_and_resize() {
    let mut driver = Driver::new();
    driver.press("Enter");
    let Screen::Pool(pool, members) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    let (pool, first) = (pool.clone(), members.selected().cloned().unwrap());
    assert_eq!(driver.model.members(&pool).first(), Some(&first));
    driver.press("j Enter");
    let second = driver.model.members(&pool)[1].clone();
    assert!(
        matches!(driver.model.screen(), Screen::Server(name, _) if *name == second),
        "{}",
        driver.text()
    );
    driver.press("Esc R");
    let Screen::Form(form) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    assert_eq!(form.pool.as_ref(), Some(&pool));
}

#[test]
fn pool_menu_includes_selected_member() {
    let mut driver = Driver::new();
    driver.press("Enter j");
    let Screen::Pool(pool, members) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    let (pool, second) = (pool.clone(), members.selected().cloned().unwrap());
    driver.press("A");
    let text = driver.text();
    for item in [format!("resize {pool}"), format!("probe {second} now")] {
        assert!(text.contains(&item), "{text}");
    }
}

#[test]
fn scrolls_up_immediately_after_end() {
    // Skip the header, which contains the clock.
    let shown = |driver: &Driver| driver.text().split_once('\n').unwrap().1.to_owned();
    let mut driver = Driver::new();
    driver.press("? G");
    let end = shown(&driver);
    driver.model.scrolls = driver.scrolls();
    driver.press("k");
    assert_ne!(shown(&driver), end);
    driver.press("j");
    assert_eq!(shown(&driver), end);
}

#[test]
fn output_resumes_after_closing_overlay() {
    let mut driver = Driver::new();
    driver.press("3 Enter");
    let followed = driver.effects.last().cloned();
    assert!(matches!(followed, Some(Effect::Follow(Some(_)))));
    for way in ["A Esc", "l ? Esc"] {
        driver.effects.clear();
        driver.press(way);
        assert_eq!(driver.effects.last().cloned(), followed, "{way}");
    }
}

#[test]
fn destroyed_pool_has_no_actions() {
    let mut driver = Driver::new();
    driver.press("Enter");
    let mut snapshot = fixture::world().snapshot;
    let Screen::Pool(pool, _) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    snapshot.fleet.pools.remove(pool);
    driver.see(FleetStatus::new(snapshot, fixture::now()));
    driver.press("A");
    let Screen::Menu(menu) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    let labels: Vec<&str> = menu.items.iter().map(|it| it.label.as_str()).collect();
    assert_eq!(labels, ["new pool …"], "unexpected pool actions");
    driver.press("Esc");
    assert!(
        driver.text().contains("no longer exists"),
        "{}",
        driver.text()
    );
    driver.press("R");
    assert!(!matches!(driver.model.screen(), Screen::Form(_)));
}

#[test]
fn resize_dialog_resets_when_pool_changes() {
    let mut driver = Driver::new();
    driver.press("R -");
    let Screen::Form(form) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    let pool = form.pool.clone().unwrap();
    assert!(!form.cores.is_empty());
    let mut snapshot = fixture::world().snapshot;
    let members = &mut snapshot.fleet.pools.get_mut(&pool).unwrap().members;
    let worker = members.keys().next_back().unwrap().clone();
    members.remove(&worker);
    driver.see(FleetStatus::new(snapshot, fixture::now()));
    let Screen::Form(form) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    assert!(form.cores.is_empty(), "outdated input should be cleared");
    assert!(driver.text().contains("has changed"), "{}", driver.text());
}

#[test]
fn unavailable_server_is_deselected() {
    let mut driver = Driver::new();
    driver.press("R");
    let Some(Screen::Form(form)) = driver.model.stack.last_mut() else {
        panic!("no dialog");
    };
    let spare = form.rows.iter().find(|it| !form.workers.contains(*it));
    let spare = spare.cloned().unwrap();
    form.ticked.insert(spare.clone());
    let gone = BTreeSet::from([spare.to_string()]);
    driver.see(fixture::without(&gone));
    assert!(driver.text().contains("deselected"), "{}", driver.text());
}

#[test]
fn first_pool_is_selected() {
    let mut driver = Driver::new();
    let mut none = fixture::world().snapshot;
    none.fleet.pools.clear();
    driver.see(FleetStatus::new(none, fixture::now()));
    driver.see(fixture::world());
    driver.press("Enter");
    assert!(
        matches!(driver.model.screen(), Screen::Pool(..)),
        "{}",
        driver.text()
    );
}

#[test]
fn first_run_is_selected() {
    let mut driver = Driver::new();
    let mut none = fixture::world().snapshot;
    none.runs.clear();
    driver.see(FleetStatus::new(none, fixture::now()));
    driver.press("3");
    driver.model.runs = pooldeck::tui::list::List::default();
    driver.see(fixture::world());
    driver.press("Enter");
    assert!(
        matches!(driver.model.screen(), Screen::Run(..)),
        "{}",
        driver.text()
    );
}
