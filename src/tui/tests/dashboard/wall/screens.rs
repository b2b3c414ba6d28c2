//! Layout, paging, limited terminals and burn-in protection.

use std::collections::BTreeSet;

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use pooldeck_fixtures::{fleet, fleet::ago};
use pooldeck_model::{BackupStatus, usage::Ratio};
use pooldeck_status::{AlertKind, Health};
use pooldeck_tui::wall::{WallEffect, WallMsg, WallView, update, view::WallPool};
use proptest::prelude::*;
use ratatui::style::{Color, Modifier};

use super::{advance, model_with, render, text, view, view_of};
use crate::widths::{assert_amounts, large_pools, widths};

fn with_pools(count: usize) -> WallView {
    let view = view();
    let pool = |index| WallPool {
        name: format!("p{index:02}"),
        ..view.pools[2].clone()
    };
    WallView {
        pools: (0..count).map(pool).collect(),
        ..view
    }
}

#[test]
fn small_screen() {
    insta::assert_snapshot!(text(&model_with(view()), 80, 24));
}

#[test]
fn large_screen() {
    insta::assert_snapshot!(text(&model_with(view()), 160, 45));
}

#[test]
fn pools_are_paged_only_if_they_do_not_fit() {
    let shown = |view, width, height, pages| {
        let (mut model, mut screens) = (model_with(view), String::new());
        for _ in 0..pages {
            screens += &text(&model, width, height);
            advance(&mut model, 15);
        }
        (0..20)
            .filter(|it| screens.contains(&format!(" p{it:02} ")))
            .count()
    };
    let mut view = with_pools(20);
    assert_eq!(shown(view.clone(), 160, 45, 1), 20);
    assert_eq!(shown(view.clone(), 80, 24, 1), 6);
    assert_eq!(shown(view.clone(), 80, 24, 4), 20);
    view.pools[13].health = Health::Down;
    assert!(text(&model_with(view.clone()), 80, 24).contains(" p13 "));
    assert_eq!(shown(view, 80, 24, 4), 6, "an outage pins its page");
}

#[test]
fn tiles_show_cores_and_gib_at_every_width() {
    for (pools, height, console) in [
        (3, 24, false),
        (6, 24, false),
        (6, 26, true),
        (4, 45, false),
    ] {
        let (status, amounts) = large_pools(pools);
        let mut view = view_of(&status);
        for pool in &mut view.pools {
            pool.last_seen = Some(ago(1));
        }
        let mut model = model_with(view);
        model.console = console;

        for width in widths() {
            // A console has no arrow.
            let screen = text(&model, width, height).replace('>', "→");
            assert_amounts(&screen, &amounts);
            assert_eq!(
                screen.matches("12/16 ").count(),
                amounts.len() - 1,
                "GPUs:\n{screen}"
            );
        }
    }
}

#[test]
fn failures_have_a_solid_frame() {
    let mut view = with_pools(2);
    (view.pools[0].health, view.critical) = (Health::Down, 1);
    let text = text(&model_with(view), 80, 24);
    for expected in ["█ p00", "╭ p01", "█ Alerts ▀", "✕ 1 critical"] {
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn emergency_stop_has_a_banner_and_leaves_the_data_current() {
    let model = model_with(view_of(&fleet::stopped()));
    for (width, height) in [(60, 16), (80, 24), (240, 67)] {
        let text = text(&model, width, height);
        assert!(
            text.contains("EMERGENCY STOP by ops1@jump1 since 12:40"),
            "{text}"
        );
    }

    // A bar of two cells would look the same for every load.
    assert!(!text(&model, 80, 24).contains("% ■· "));

    assert!(text(&model, 240, 67).contains("◆ ON HOLD"));
    let cells = render(&model, 240, 67).content;
    assert!(cells.iter().any(|cell| cell.fg == Color::Green));
}

#[test]
fn growing_pool_is_busy_and_shows_its_planned_size() {
    let view = view();
    assert_eq!(view.pools[0].health, Health::Changing);

    let text = text(&model_with(view), 240, 67);
    for expected in ["◐ GROWING", "/24→48 cores", "/94→188 GiB"] {
        assert!(text.contains(expected), "{text}");
    }
}

#[test]
fn standing_advice_gets_no_headline() {
    let has_headline = |status| {
        let mut view = view_of(&status);
        view.runs.clear();
        let text = text(&model_with(view), 160, 45);
        text.lines()
            .skip_while(|line| !line.contains("╭ Alerts"))
            .any(|line| line.contains('█'))
    };

    let mut status = fleet::changed(|snapshot| {
        let facts = snapshot
            .observed
            .servers
            .get_mut("s19")
            .unwrap()
            .facts
            .as_mut();
        facts.unwrap().backup = BackupStatus::Never {
            since: ago(30 * 86_400),
        };
    });
    assert!(has_headline(status.clone()));

    status
        .alerts
        .retain(|alert| alert.kind == AlertKind::Backup);
    assert_eq!(status.alerts.len(), 1);
    assert!(!has_headline(status));
}

#[test]
fn idle_wall_redraws_only_the_clock() {
    let mut model = model_with(view());
    let before = render(&model, 160, 45);
    update(&mut model, WallMsg::Time(ago(-1)));
    assert_eq!(before.diff(&render(&model, 160, 45)).len(), 1);
}

#[test]
fn display_moves_to_prevent_burn_in() {
    let mut model = model_with(view());
    assert_eq!(update(&mut model, WallMsg::Time(ago(-1))), None);
    assert_eq!(
        update(&mut model, WallMsg::Time(ago(-600))),
        Some(WallEffect::Repaint)
    );
    let title_position = |_| {
        advance(&mut model, 600);
        text(&model, 80, 24)
            .lines()
            .enumerate()
            .find_map(|(y, line)| Some((y, line.find("room7")?)))
            .unwrap()
    };
    let expected = [0, 1, 22, 23].into_iter().flat_map(|y| [(y, 1), (y, 2)]);
    assert_eq!(
        (0..12).map(title_position).collect::<BTreeSet<_>>(),
        expected.collect()
    );
}

#[test]
fn night_mode_dims_all_but_alarms() {
    let mut model = model_with(WallView {
        critical: 1,
        ..view()
    });
    model.dim = true;
    for night in [false, true] {
        let cells = render(&model, 80, 24).content;
        let only_alarms = cells
            .iter()
            .all(|it| it.modifier.contains(Modifier::DIM) != (it.fg == Color::Red));
        assert_eq!(only_alarms, night);
        advance(&mut model, 10 * 3600);
    }
}

#[test]
fn ignore_keys_disables_quit_keys() {
    let mut model = model_with(view());
    for (ignore, effect) in [(false, Some(WallEffect::Quit)), (true, None)] {
        model.ignore_keys = ignore;
        for (key, modifiers) in [('q', KeyModifiers::NONE), ('c', KeyModifiers::CONTROL)] {
            let key = KeyEvent::new(KeyCode::Char(key), modifiers);
            assert_eq!(update(&mut model, WallMsg::Key(key)), effect);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]

    #[test]
    fn any_view_renders_with_supported_symbols(
        pools in prop_oneof![0_usize..4, 0_usize..60], name in "[a-z0-9-]{1,63}", message in "\\PC{0,300}",
        width in 50_u16..300, height in 12_u16..90, age in 0_i64..20,
        used: u64, total: u64, ascii: bool, console: bool,
    ) {
        let mut view = WallView { at: ago(age), ..with_pools(pools) };
        if let Some(pool) = view.pools.first_mut() {
            (pool.name, pool.cpu.current) = (name, Ratio::new(used, total));
        }
        (view.runs[0].title, view.alerts[0].text) = (message.clone(), message);
        let mut model = model_with(view);
        (model.appearance.ascii, model.console) = (ascii, console);
        let text = text(&model, width, height);
        prop_assert_eq!(text.contains("too small"), width < 60 || height < 16);
        prop_assert!(!ascii || text.is_ascii());
        prop_assert!(!console || text.chars().all(|it| it.is_ascii() || "┌┐└┘─│┤█▒░■·".contains(it)));
    }
}
