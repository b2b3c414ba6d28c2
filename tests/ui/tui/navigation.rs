//! Navigation by keys and by the palette.

use pooldeck::{
    model::RunId,
    status::AlertTarget,
    tui::{
        Effect, Msg,
        keymap::{KeyContext, TABLE, UiCommand},
        model::Screen,
    },
};

use super::{driver::Driver, fixture};

/// Opens the palette from the home screen and types `text`.
fn typed(text: &str) -> Driver {
    let mut driver = Driver::new();
    driver.press(":");
    driver.type_text(text);
    driver
}

#[test]
fn palette_lists_every_command() {
    let driver = typed("");
    let entries = TABLE.iter();
    for entry in entries.filter(|it| it.on.contains(&KeyContext::Pools)) {
        if entry.command != UiCommand::Palette {
            let there = typed(entry.name).text_at(132, 43);
            assert!(there.contains(entry.name), "{}: {there}", entry.name);
        }
    }
    assert_eq!(driver.model.place(), KeyContext::Palette);
}

#[test]
fn palette_opens_objects_by_name() {
    for (name, target) in [
        ("pool lab", AlertTarget::Pool("lab".parse().unwrap())),
        ("server s17", AlertTarget::Server(fixture::name("s17"))),
        ("run 12", AlertTarget::Run(RunId(12))),
    ] {
        let mut driver = typed(name);
        driver.press("Enter");
        assert_eq!(driver.model.target(), Some(target));
        driver.press("Esc");
        assert_eq!(driver.model.place(), KeyContext::Pools, "{name}");
    }
}

#[test]
fn palette_ranks_objects_before_actions() {
    for (typed_so, target) in [
        ("lab", AlertTarget::Pool("lab".parse().unwrap())),
        ("s17", AlertTarget::Server(fixture::name("s17"))),
    ] {
        let mut driver = typed(typed_so);
        driver.press("Enter");
        assert_eq!(driver.model.target(), Some(target), "{}", driver.text());
    }
}

#[test]
fn palette_matches_aliases() {
    for word in ["shrink", "grow", "smaller", "larger"] {
        let text = typed(word).text();
        assert!(text.contains("resize a pool by"), "{word}: {text}");
    }
    for (from, word) in [("", "destroy"), ("", "delete lab"), ("2", "delete lab")] {
        let mut driver = Driver::new();
        driver.press(from);
        driver.press(":");
        driver.type_text(word);
        assert!(driver.text().contains("destroy "), "{}", driver.text());
        driver.press("Enter");
        assert!(
            matches!(driver.model.screen(), Screen::Preview(_)),
            "{word}"
        );
        assert!(driver.asked.is_empty());
    }
}

#[test]
fn selection_resets_on_entry_but_not_on_back() {
    let mut driver = Driver::new();
    driver.press("3");
    let first = driver.model.target();
    driver.press("G Enter Esc");
    assert_ne!(driver.model.target(), first, "Esc changed the selection");
    driver.press("1 3");
    assert_eq!(driver.model.target(), first);
    driver.press("5");
    let newest = driver.model.history.selected().cloned();
    driver.press("G 1 5");
    assert_eq!(driver.model.history.selected().cloned(), newest);
}

#[test]
fn resize_opens_from_run() {
    for keys in ["3 R", "3 Enter R"] {
        let mut driver = Driver::new();
        driver.press(keys);
        assert_eq!(
            driver.model.place(),
            KeyContext::Resize,
            "{}",
            driver.text()
        );
    }
}

#[test]
fn palette_does_not_bypass_confirmation() {
    let mut driver = typed("qRAoY");
    assert_eq!(driver.model.place(), KeyContext::Palette);
    driver.press("Enter");
    assert!(driver.text().contains("no match for `qRAoY`"));
    let mut driver = Driver::new();
    driver.press(":");
    driver.type_text("pause run");
    driver.press("Enter");
    assert_eq!(driver.model.place(), KeyContext::Menu);
    driver.press("y");
    assert!(driver.asked.is_empty(), "a palette's Enter armed the item");
    driver.press("Enter y");
    assert_eq!(driver.asked.len(), 1);
}

#[test]
fn palette_supports_completion_and_editing() {
    let mut driver = typed("pool la");
    driver.press("Tab");
    assert!(driver.text().contains(":pool lab"), "{}", driver.text());
    driver.press("Backspace Backspace Backspace");
    driver.type_text("web");
    driver.press("Enter");
    assert_eq!(driver.model.place(), KeyContext::Pool);
    let mut driver = typed("");
    driver.say(Msg::Paste("server s17\nq".to_owned()));
    driver.press("Enter");
    assert_eq!(
        driver.model.target(),
        Some(AlertTarget::Server(fixture::name("s17")))
    );
}

#[test]
fn outdated_palette_item_opens_nothing() {
    let mut driver = Driver::new();
    driver.press(":");
    driver.type_text("pause run");
    driver.see(fixture::world_without_runs());
    driver.press("Enter");
    assert_eq!(driver.model.place(), KeyContext::Pools);
    assert!(
        driver.text().contains("is not possible any more"),
        "{}",
        driver.text()
    );
}

#[test]
fn alerts_and_history_open_their_target() {
    let mut driver = Driver::new();
    driver.press("4");
    let about = driver.model.target().unwrap();
    driver.press("Enter");
    assert_eq!(driver.model.target(), Some(about));
    driver.press("5 Enter");
    assert_eq!(driver.model.place(), KeyContext::Run);
}

#[test]
fn alert_menu_includes_target_actions() {
    let mut driver = Driver::new();
    driver.press("Tab j j");
    let about = driver.model.target();
    assert_eq!(about, Some(AlertTarget::Server(fixture::name("s17"))));
    driver.press("A");
    assert!(driver.text().contains("probe s17 now"), "{}", driver.text());
}

#[test]
fn esc_on_home_does_not_quit() {
    let mut driver = Driver::new();
    driver.press("Esc Backspace");
    assert!(!driver.effects.contains(&Effect::Quit));
    assert!(driver.text().contains("q quits"));
}

#[test]
fn esc_clears_filter_and_enter_keeps_it() {
    let mut driver = Driver::new();
    driver.press("2 / s 1 7 Esc");
    assert_eq!(driver.model.servers.shown.len(), 60);
    driver.press("/ s 1 7 Enter");
    assert_eq!(driver.model.servers.shown.len(), 1);
}

#[test]
fn deferred_sort_applies_on_return() {
    let mut driver = Driver::new();
    let before = driver.model.servers.shown.clone();
    driver.press("3");
    let gone = ["s03", "s21"].map(str::to_owned);
    driver.see(fixture::without(&gone.into()));
    driver.see(fixture::world());
    assert_ne!(driver.model.servers.shown, before, "order should be frozen");
    driver.press("2");
    assert_eq!(driver.model.servers.shown, before);
    assert!(!driver.text().contains("order frozen"));
}

#[test]
fn copy_uses_selection_or_command_line() {
    let copied = |keys: &str| {
        let mut driver = Driver::new();
        driver.plan = Some(fixture::shrink());
        driver.press(keys);
        driver.press("c");
        let text = driver.effects.iter().rev().find_map(|effect| match effect {
            Effect::Copy(text) => Some(text.clone()),
            _ => None,
        });
        text.unwrap_or_else(|| panic!("{keys}: nothing was copied"))
    };
    assert_eq!(copied("j"), "lab");
    assert_eq!(copied("2 / s 1 7 Enter"), "s17");
    assert!(copied("2 Space Space").lines().count() == 2);
    assert_eq!(copied("3"), "12");
    let command = copied("j j R 7 2 Enter Tab");
    assert!(command.starts_with("pooldeck pool resize"), "{command}");
}

#[test]
fn preview_command_includes_fleet_flags() {
    let mut model = fixture::model();
    "pooldeck --store sqlite:/srv/x.db".clone_into(&mut model.program);
    let mut driver = Driver::on(model);
    driver.plan = Some(fixture::shrink());
    driver.press("j j R 7 2 Enter");
    let there = driver.text_at(132, 43);
    assert!(
        there.contains("pooldeck --store sqlite:/srv/x.db pool resize"),
        "{there}"
    );
}

#[test]
fn k9s_opens_selected_pool_unless_read_only() {
    let visited = |read_only: bool, keys: &str| {
        let mut model = fixture::model();
        model.read_only = read_only;
        let mut driver = Driver::on(model);
        driver.press(keys);
        driver.effects.iter().find_map(|effect| match effect {
            Effect::LaunchTool(pool) => Some(pool.to_string()),
            _ => None,
        })
    };
    assert_eq!(visited(false, "j o").as_deref(), Some("lab"));
    assert_eq!(visited(false, "3 Enter o").as_deref(), Some("batch"));
    assert_eq!(
        visited(false, "2 / s 1 7 Enter o"),
        None,
        "s17 is in no pool"
    );
    assert_eq!(visited(true, "j o"), None);
    assert_eq!(
        visited(false, "2 / s 0 2 Enter Space Esc / s 0 5 Enter o"),
        None,
        "a mark is hidden"
    );
}

#[test]
fn mouse_toggle_and_wheel_scroll() {
    let mut driver = Driver::new();
    driver.press("2 m");
    assert_eq!(driver.effects.last(), Some(&Effect::Mouse(true)));
    driver.say(Msg::Wheel(3));
    assert_eq!(
        driver.model.servers.list.selected(),
        driver.model.servers.shown.get(3)
    );
    driver.press("m");
    assert_eq!(driver.effects.last(), Some(&Effect::Mouse(false)));
}

#[test]
fn help_fits_minimum_width() {
    for place in KeyContext::ALL.into_iter().filter(|place| !place.is_text()) {
        let mut driver = Driver::new();
        driver
            .model
            .stack
            .push(pooldeck::tui::model::Screen::Help(place, 0));
        let text = driver.text_at(60, 200);
        let flat: Vec<&str> = text.split_whitespace().collect();
        let flat = flat.join(" ");
        for entry in TABLE.iter().filter(|entry| entry.on.contains(&place)) {
            let words: Vec<&str> = entry.help.split_whitespace().collect();
            assert!(
                words.iter().all(|word| flat.contains(word)),
                "{place:?}: {}: {text}",
                entry.help
            );
        }
        let cut = text.lines().find(|line| line.ends_with('…'));
        assert_eq!(cut, None, "{place:?}");
        assert!(flat.contains("both ask for confirmation"), "{text}");
    }
}

#[test]
fn removed_menu_item_is_disarmed() {
    let mut driver = Driver::new();
    driver.press("A j j Enter");
    assert!(driver.text().contains("applies it"), "{}", driver.text());
    driver.see(fixture::world());
    assert!(
        driver.text().contains("applies it"),
        "an unchanged status disarmed the item"
    );
    driver.see(fixture::world_without_runs());
    let text = driver.text();
    assert!(!text.contains("│ pause run 12:"), "{text}");
    assert!(text.contains("is not possible any more"), "{text}");
    driver.press("y");
    assert!(driver.asked.is_empty());
}

#[test]
fn removed_menu_item_clears_selection() {
    let mut driver = Driver::new();
    driver.press("A j j");
    driver.see(fixture::world_without_runs());
    assert!(!driver.text().contains("applies it"));
    let before = driver.model.stack.len();
    driver.say(Msg::Key(fixture::key_of("Enter")));
    driver.press("Enter y");
    assert_eq!(
        driver.model.stack.len(),
        before,
        "something was chosen: {}",
        driver.text()
    );
    driver.press("j Enter");
    assert_eq!(
        driver.model.place(),
        KeyContext::Resize,
        "the first move goes to the top"
    );
}

#[test]
fn type_ahead_cannot_confirm_menu_item() {
    let mut driver = Driver::new();
    for key in ["A", "j", "j", "Enter", "y"] {
        driver.say(Msg::Key(fixture::key_of(key)));
    }
    assert!(driver.asked.is_empty());
    driver.press("y");
    assert_eq!(driver.asked.len(), 1);
}

#[test]
fn menu_result_does_not_affect_preview() {
    let mut driver = Driver::new();
    driver.plan = Some(fixture::shrink());
    driver.press("A j j Enter y Esc j j R 7 2 Enter Tab");
    assert_eq!(driver.model.place(), KeyContext::Preview);
    driver.say(Msg::Submitted(Err("the store is full".to_owned())));
    let text = driver.text();
    assert!(text.contains("the store is full"), "{text}");
    assert!(!text.contains("CHANGED since"), "{text}");
    driver.press("Esc");
    assert_eq!(driver.model.place(), KeyContext::Resize);
}

#[test]
fn future_heartbeat_counts_as_no_captain() {
    let store = fixture::store();
    let mut captain = fixture::captain();
    captain.at = fixture::ago(-3600);
    fixture::see(
        &store,
        [(
            pooldeck::store::record::cache_key::CAPTAIN.to_owned(),
            captain,
        )],
    );
    let snapshot = pooldeck::store::snapshot::Snapshot::read(&store).unwrap();
    let world = pooldeck::status::FleetStatus::new(snapshot, fixture::now());
    let text = Driver::on(fixture::model_of(world, fixture::PALETTE)).text();
    assert!(text.contains("NO CAPTAIN since"), "{text}");
}
