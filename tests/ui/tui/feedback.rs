//! Immediate feedback for user actions.

use pooldeck::{
    model::{Bytes, Capacity, RunId},
    status::FleetStatus,
    tui::{
        form::Form,
        keymap::KeyContext,
        menu::MenuAction,
        model::{Model, Screen},
    },
};
use proptest::prelude::*;

use super::{
    driver::Driver,
    fixture::{self, blocked_drain},
    onboarding,
};

fn form(driver: &Driver) -> &Form {
    let Screen::Form(form) = driver.model.screen() else {
        panic!("{}", driver.text());
    };
    form
}

#[test]
fn resize_dialog_links_to_blocking_run() {
    for (width, height) in [(60, 16), (80, 24)] {
        let mut driver = Driver::new();
        driver.press("R");
        let text = driver.text_at(width, height);
        assert!(text.contains("run 12 is changing batch"), "{text}");
        assert!(text.contains("Enter run 12"), "{text}");
        driver.press("1 2 Enter");
        assert!(matches!(driver.model.screen(), Screen::Run(RunId(12), _)));
        driver.press("Esc");
        assert_eq!(
            driver.model.place(),
            KeyContext::Resize,
            "Esc should return to the dialog"
        );
    }
    // After the run ends, Enter opens the preview.
    let mut driver = Driver::new();
    driver.press("R 6 0");
    driver.see(fixture::world_without_runs());
    assert!(!driver.text().contains("is changing"), "{}", driver.text());
    driver.press("Enter");
    assert!(!matches!(driver.model.screen(), Screen::Run(..)));
}

#[test]
fn palette_opens_dialog_or_selects_menu_item() {
    let menu = |driver: &mut Driver| {
        driver.press("A");
        let Screen::Menu(menu) = driver.model.screen() else {
            panic!("{}", driver.text());
        };
        let items = menu.items.clone();
        driver.press("Esc");
        items
    };
    for keys in ["g", "j", "j j", "Tab"] {
        let mut driver = Driver::new();
        driver.press(keys);
        for item in menu(&mut driver) {
            driver.press(":");
            driver.type_text(&item.label);
            driver.press("Enter");
            let there = match (&item.does, driver.model.screen()) {
                (MenuAction::Ask(_), Screen::Menu(menu)) => {
                    menu.chosen() == Some(&item) && !menu.armed
                }
                (MenuAction::Resize(pool, _), Screen::Form(form)) => {
                    form.pool.as_ref() == Some(pool)
                }
                (MenuAction::Create(_), Screen::Form(form)) => form.pool.is_none(),
                (MenuAction::Preview(_), Screen::Preview(_))
                | (MenuAction::Question(_), Screen::Question(_)) => true,
                _ => false,
            };
            assert!(there, "{}: {}", item.label, driver.text());
            assert!(driver.asked.is_empty(), "{}", item.label);
            driver.press("Esc");
            assert_eq!(driver.model.place(), KeyContext::Pools, "{}", item.label);
        }
    }
}

#[test]
fn resize_from_alert_targets_its_pool() {
    let alerts = fixture::world().alerts.len();
    for (open, name) in [("Tab", "home"), ("4 g", "alerts")] {
        let mut dialogs = 0;
        for at in 0..alerts {
            let mut driver = Driver::new();
            driver.press(open);
            driver.press(&"j ".repeat(at));
            let of_one = pooldeck::status::AlertTarget::Fleet;
            let target = driver.model.target().unwrap_or(of_one);
            driver.press("R");
            if matches!(driver.model.screen(), Screen::Form(_)) {
                dialogs += 1;
            } else {
                let text = driver.text();
                let explained = text.contains("nothing to resize");
                assert!(explained, "{name} {target:?}: {text}");
            }
        }
        assert!(
            dialogs > 1 && dialogs < alerts,
            "{name}: {dialogs} of {alerts}"
        );
    }
}

#[test]
fn ineligible_server_shows_full_reason() {
    let mut driver = Driver::on(onboarding::model());
    driver.press("g");
    let mut refused = 0;
    for _ in 0..driver.model.offer.rows.len() {
        let ticked = driver.model.offer.ticked.clone();
        let name = driver.model.offer.list.selected().unwrap().to_string();
        driver.press("Space");
        if driver.model.offer.ticked == ticked {
            refused += 1;
            let notice = driver.model.notice.clone().unwrap();
            assert!(notice.contains(&name), "{notice}");
            let shown = driver.text_at(60, 16).replace('\n', " ");
            let last = notice.split_whitespace().last().unwrap();
            assert!(shown.contains(last), "{notice}: {shown}");
            driver.press("j");
        }
    }
    assert!(refused > 5, "{refused}");
}

#[test]
fn footer_shows_contextual_keys() {
    let mut driver = Driver::new();
    driver.press("A");
    while !driver.text().lines().last().unwrap().contains("applies it") {
        driver.press("Esc A");
        let Screen::Menu(menu) = driver.model.screen() else {
            panic!("{}", driver.text());
        };
        let at = menu
            .items
            .iter()
            .position(|it| matches!(it.does, MenuAction::Ask(_)));
        driver.press(&"j ".repeat(at.unwrap()));
        driver.press("Enter");
    }
    let text = driver.text();
    assert!(text.lines().last().unwrap().starts_with('y'), "{text}");
    let mut driver = Driver::new();
    driver.press("j j R 7 2");
    for (width, height) in [(60, 16), (80, 24), (132, 43)] {
        let text = driver.text_at(width, height);
        let last = text.lines().last().unwrap();
        assert!(
            last.contains("Enter preview") && last.contains("Esc back"),
            "{text}"
        );
    }
}

fn with_notice(notice: &str) -> Model {
    let mut model = fixture::model();
    model.notice = Some(notice.to_owned());
    model
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    #[test]
    fn truncated_notice_ends_with_ellipsis(
        words in prop::collection::vec("[a-z]{1,12}", 1..60), width in 60_u16..140, height in 16_u16..40,
    ) {
        let driver = Driver::on(with_notice(&words.join(" ")));
        let text = driver.text_at(width, height);
        let shown: Vec<&str> = text.split_whitespace().collect();
        let whole = shown.ends_with(&words.iter().map(String::as_str).collect::<Vec<_>>());
        prop_assert!(whole || text.trim_end().ends_with('…'), "{text}");
        // The notice must not cover the list.
        prop_assert!(text.contains("POOL"), "{text}");
    }
}

#[test]
fn unconstrained_resource_is_shown_as_any() {
    let mut snapshot = fixture::world().snapshot;
    let pool = snapshot.fleet.pools.get_mut("web").unwrap();
    pool.desired = Capacity::new(24, Bytes(0));
    let world = FleetStatus::new(snapshot, fixture::now());
    let mut driver = Driver::on(fixture::model_of(world, fixture::PALETTE));
    driver.press("j j Enter");
    let text = driver.text();
    assert!(
        text.contains("desired 24") && text.contains("desired any"),
        "{text}"
    );
    assert!(!text.contains("desired 0"), "{text}");
    assert_eq!(
        Capacity::new(0, Bytes::gib(64)).format_desired(),
        "any CPUs, 64 GiB"
    );
}

#[test]
fn resize_dialog_shows_capacity_change() {
    let mut driver = Driver::new();
    driver.press("j j R - -");
    let gone = form(&driver)
        .workers
        .difference(&form(&driver).ticked)
        .count();
    let text = driver.text();
    assert!(
        text.contains(&format!("leave: {} CPUs", gone * 12)),
        "{text}"
    );
}

#[test]
fn suggest_label_does_not_imply_input() {
    let mut driver = Driver::on(blocked_drain::Story::blocked().model());
    driver.press("3 g Enter A");
    let text = driver.text();
    assert!(text.contains("resolve s11"), "{text}");
    assert!(text.contains("suggest another server"), "{text}");
}
