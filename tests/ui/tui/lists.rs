//! Filtering, sorting and marking lists.

use std::collections::BTreeSet;

use pooldeck::{
    model::ServerName,
    status::ServerRow,
    store::record::OutputLine,
    tui::{Theme, keymap::KeyContext, model::Screen},
};

use super::{driver::Driver, fixture};

#[test]
fn filter_shows_matches_and_count() {
    for (list, text, all) in [
        ("2", "batch", "s09"),
        ("3", "batch", "\nrun"),
        ("4", "s17", "batch"),
        ("5", "confirmed", "succeeded"),
        ("?", "pool", "move down"),
    ] {
        let mut driver = Driver::new();
        driver.press(list);
        driver.press("/");
        driver.type_text(text);
        assert_eq!(driver.model.place(), KeyContext::Text);
        driver.press("Enter");
        let part = driver.text_at(132, 60);
        let expected = format!("(filter: {text})");
        assert!(part.contains(&expected), "{list}: {part}");
        let (shown, of) = driver.model.filter_counts().unwrap();
        assert!(
            0 < shown && shown < of,
            "{list} {all}: {shown} of {of}\n{part}"
        );
        driver.press("Esc");
        let rows = |text: &str| text.lines().filter(|line| !line.trim().is_empty()).count();
        assert!(rows(&driver.text_at(132, 60)) > rows(&part), "{list}");
        assert_eq!(driver.model.filter_counts(), None);
        driver.press("/");
        driver.type_text("nowhere");
        driver.press("Enter");
        assert!(
            driver.text().contains("Esc shows all"),
            "{list}: {}",
            driver.text()
        );
    }
}

#[test]
fn filtered_list_opens_selected_row() {
    let mut driver = Driver::new();
    driver.press("4 / s 1 7 Enter Enter");
    let there = matches!(driver.model.screen(), Screen::Server(name, _) if name.as_str() == "s17");
    assert!(there, "{}", driver.text());
    driver.press("Esc");
    assert_eq!(driver.model.filter(), "s17");
    driver.press("1");
    assert_eq!(
        driver.model.alert_keys().len(),
        driver.model.status.alerts.len()
    );
}

#[test]
fn log_search_jumps_to_match() {
    let mut driver = Driver::new();
    driver.press("3 Enter l n");
    assert!(driver.text().contains("starts a search"));
    let at = |driver: &Driver| match driver.model.screen() {
        Screen::Log(_, _, at) => *at,
        _ => panic!("{}", driver.text()),
    };
    let lines = fixture::lines();
    let word = lines[0].text.split(' ').next().unwrap().to_lowercase();
    let holding = |n: usize| lines[n].text.to_lowercase().contains(&word);
    driver.press("/");
    driver.type_text(&word);
    driver.press("Enter");
    let first = at(&driver).unwrap();
    assert!(holding(first));
    driver.press("n N");
    assert_eq!(at(&driver), Some(first));
    driver.press("/ q q Enter");
    assert!(
        driver.text().contains("no line matches"),
        "{}",
        driver.text()
    );
}

#[test]
fn log_wraps_lines_and_keeps_cursor_visible() {
    let mut driver = Driver::new();
    driver.press("3 Enter l");
    let printed = driver.model.printed.as_mut().unwrap();
    let last = printed.2.last().unwrap().clone();
    let long = |n: usize| OutputLine {
        text: format!("first{n} {}last{n}", "and so on ".repeat(n)),
        ..last.clone()
    };
    printed.2 = (0..60).map(long).collect();
    // The log opens in follow mode.
    assert!(driver.text().contains("last59"), "{}", driver.text());
    driver.press("g");
    for n in 0..60 {
        let text = driver.text();
        let whole = [format!("first{n} "), format!("last{n}")];
        assert!(whole.iter().all(|it| text.contains(it)), "{n}: {text}");
        driver.press("j");
    }
}

#[test]
fn filter_accepts_shortcut_letters() {
    let mut driver = Driver::new();
    driver.press("2 / Y y q R");
    assert_eq!(driver.model.filter(), "YyqR");
}

fn shown(driver: &Driver) -> Vec<ServerName> {
    driver.model.servers.shown.clone()
}

#[test]
fn metrics_sort_descending() {
    let mut driver = Driver::new();
    driver.press("2 v v");
    let mut values = |of: fn(&ServerRow) -> f64| {
        driver.press("s");
        let rows = shown(&driver).into_iter();
        let rows = rows.map(|name| of(driver.model.status.server(&name).unwrap()));
        rows.collect::<Vec<f64>>()
    };
    for (what, of) in [
        (
            "state",
            (|row| f64::from(row.health as u8)) as fn(&ServerRow) -> f64,
        ),
        ("cpus", |row| row.capacity.unwrap_or_default().cores.into()),
        ("memory", |row| {
            let memory = row.capacity.unwrap_or_default().memory;
            f64::from(u32::try_from(memory.0 >> 20).unwrap())
        }),
        ("load", |row| {
            row.usage.cpu.map_or(-1.0, |it| it.percent().into())
        }),
    ] {
        let values = values(of);
        assert!(values.is_sorted_by(|a, b| a >= b), "{what}: {values:?}");
        assert!(values.first() > values.last(), "{what}: {values:?}");
    }
}

#[test]
fn reverse_sort_keeps_group_order() {
    let mut driver = Driver::new();
    driver.press("2 v v");
    let before = shown(&driver);
    driver.press("S");
    let mut after = shown(&driver);
    assert!(
        driver.text().contains("by name, reversed"),
        "{}",
        driver.text()
    );
    after.reverse();
    assert_eq!(after, before);
    driver.press("v");
    assert_eq!(driver.model.servers.heads[0].1, "pool batch");
    driver.press("s");
    assert!(
        !driver.text().contains("reversed"),
        "changing the column should reset the direction"
    );
}

#[test]
fn range_mark_uses_display_order() {
    let mut driver = Driver::new();
    driver.press("2 V");
    assert!(driver.text().contains("a range begins at a mark"));
    driver.press("j Space j j j V");
    let range: BTreeSet<ServerName> = shown(&driver)[1..=5].iter().cloned().collect();
    assert_eq!(driver.model.servers.marks, range);
}

#[test]
fn frozen_order_survives_updates() {
    let mut driver = Driver::new();
    driver.press("2 f");
    let before = shown(&driver);
    let gone = BTreeSet::from(["s03".to_owned()]);
    driver.see(fixture::without(&gone));
    driver.see(fixture::world());
    assert_eq!(
        shown(&driver).last(),
        Some(&fixture::name("s03")),
        "a row moved"
    );
    assert!(driver.text().contains("f unfreezes"), "{}", driver.text());
    driver.press("f");
    assert_eq!(shown(&driver), before);
}

#[test]
fn theme_key_cycles_themes() {
    let mut driver = Driver::new();
    driver.press("t");
    assert_eq!(driver.model.appearance.theme, Theme::LIGHT);
    assert!(driver.text().contains("--theme light"), "{}", driver.text());
    driver.press("t t t t");
    assert_eq!(driver.model.appearance.theme, Theme::PALETTE);
}

#[test]
fn removed_servers_are_unmarked() {
    let mut driver = Driver::new();
    driver.press("2 / s 2 Enter * Esc");
    let before = driver.model.servers.marks.len();
    driver.see(fixture::without(&BTreeSet::from([
        "s21".to_owned(),
        "s22".to_owned(),
    ])));
    assert_eq!(driver.model.servers.marks.len(), before - 2);
    let text = driver.text();
    assert!(text.contains("unmarked removed servers: s21 s22"), "{text}");
}

#[test]
fn star_filter_lists_all_marks() {
    let mut driver = Driver::new();
    driver.press("2 *");
    let text = driver.text();
    assert!(
        text.contains("marked 60: ") && text.contains(" more") && text.contains("in all"),
        "{text}"
    );
    driver.press("C / s 0 Enter * Esc / * Enter");
    assert_eq!(shown(&driver).len(), 9, "{}", driver.text());
    let marks: BTreeSet<ServerName> = shown(&driver).into_iter().collect();
    assert_eq!(marks, driver.model.servers.marks);
}

#[test]
fn menu_names_servers_and_pool() {
    let mut driver = Driver::new();
    driver.press("2 / s 0 Enter * A");
    let text = driver.text();
    assert!(text.contains("these 9 servers"), "{text}");
    for n in 1..=9 {
        assert!(text.contains(&format!("s0{n}")), "{text}");
    }
    let mut driver = Driver::new();
    driver.press("2 / s 0 5 Enter A");
    let text = driver.text();
    assert!(text.contains(" s05 ─ web PROD "), "{text}");
    driver.press("j j Enter");
    assert!(driver.text().contains("┌ web PROD "), "{}", driver.text());
    let mut driver = Driver::new();
    driver.press("j j A");
    assert!(
        driver.text().contains(" pool web PROD "),
        "{}",
        driver.text()
    );
}

#[test]
fn slash_opens_palette_on_unfiltered_screen() {
    let mut driver = Driver::new();
    driver.press("/");
    assert_eq!(driver.model.place(), KeyContext::Palette);
    driver.press("b a t c h Enter");
    assert_eq!(driver.model.place(), KeyContext::Pool, "{}", driver.text());
    assert!(driver.text().contains("batch"), "{}", driver.text());
}
