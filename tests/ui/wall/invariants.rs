//! Properties that hold for every view, terminal size and time.

use std::collections::BTreeSet;

use jiff::{SignedDuration, Timestamp};
use pooldeck::{
    model::{Diagnostic, ErrorKind},
    status::Health,
    wall::{
        Freshness, WallEffect, WallModel, WallMsg, WallView,
        draw::{grid, grid::TileGrid},
        remote::backoff,
        schedule, update,
        view::{Utilization, WallAlert, WallPool, WallRun},
    },
};
use proptest::{collection::vec, option, prelude::*, sample::select};

use super::{appearance, empty_model, healthy_view, model_with, receive, text, view, wait};
use crate::tui::{fixture, fixture::ago};

const HEALTH_LEVELS: [Health; 8] = [
    Health::Ok,
    Health::Disabled,
    Health::Maintenance,
    Health::Unavailable,
    Health::Changing,
    Health::Unknown,
    Health::Degraded,
    Health::Down,
];

fn part() -> impl Strategy<Value = Utilization> {
    (
        option::of(any::<u64>()),
        option::of(any::<u64>()),
        any::<bool>(),
    )
        .prop_map(|(used, allocatable, partial)| Utilization {
            used,
            allocatable,
            partial,
        })
}

fn last_seen() -> impl Strategy<Value = Option<Timestamp>> {
    option::of((-1000_i64..100_000).prop_map(ago))
}

fn pool() -> impl Strategy<Value = WallPool> {
    let names = ("[a-z0-9-]{1,63}", option::of("[A-Z]{0,9}"), "[a-z ]{0,20}");
    let sources = (last_seen(), any::<u32>());
    (
        names,
        select(HEALTH_LEVELS.as_slice()),
        sources,
        part(),
        part(),
    )
        .prop_map(
            |(
                (name, env, state),
                health,
                (last_seen, interval_seconds),
                cpu_milli,
                memory_bytes,
            )| {
                WallPool {
                    interval_seconds,
                    name,
                    env,
                    health,
                    state,
                    last_seen,
                    cpu_milli,
                    memory_bytes,
                }
            },
        )
}

fn alert() -> impl Strategy<Value = WallAlert> {
    (
        "\\PC{0,12}",
        "\\PC{0,300}",
        select(HEALTH_LEVELS.as_slice()),
        last_seen(),
    )
        .prop_map(|(subject, text, health, since)| WallAlert {
            health,
            subject,
            text,
            since,
        })
}

fn run() -> impl Strategy<Value = WallRun> {
    ("\\PC{0,60}", "\\PC{0,30}", 0_i64..90_000, any::<usize>()).prop_map(
        |(title, by, age, done)| WallRun {
            health: Health::Changing,
            title,
            by,
            phase: "join s15".to_owned(),
            done,
            all: done,
            since: ago(age),
        },
    )
}

prop_compose! {
    fn any_view()(
        pools in vec(pool(), 0..30),
        alerts in vec(alert(), 0..12),
        runs in vec(run(), 0..5),
        at in -1000_i64..100_000,
        omitted in 0_usize..3,
    ) -> WallView {
        WallView { at: ago(at), pools, alerts, runs, omitted, ..view() }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(160))]

    #[test]
    fn any_view_renders_at_any_size(
        view in any_view(), width in 0_u16..420, height in 0_u16..120,
        later in 0_i64..100_000, colour: bool, ascii: bool, dim: bool,
    ) {
        let mut model = model_with(view);
        model.appearance = appearance(colour, ascii);
        model.dim = dim;
        wait(&mut model, later);
        let text = text(&model, width, height);
        prop_assert!(!ascii || text.is_ascii());
        if width >= 60 && height >= 16 && model.freshness() == Freshness::Current {
            prop_assert!(text.contains("page "), "{text}");
        }
    }

    #[test]
    fn values_older_than_15_minutes_are_hidden(
        one in part(), other in part(), age in 901_i64..90_000, dead: bool,
    ) {
        let picture = |part: Utilization| {
            let mut view = view();
            for pool in &mut view.pools {
                (pool.cpu_milli, pool.memory_bytes, pool.last_seen) = (part, part, Some(ago(age)));
            }
            view.pools[0].last_seen = if dead { view.pools[0].last_seen } else { Some(ago(1)) };
            (view.pools[0].cpu_milli, view.pools[0].memory_bytes) = Default::default();
            view.at = if dead { ago(age) } else { view.at };
            text(&model_with(view), 80, 24)
        };
        let without_mark = |part: Utilization| Utilization { partial: false, ..part };
        prop_assert_eq!(picture(without_mark(one)), picture(without_mark(other)));
    }

    #[test]
    fn missing_captain_or_view_is_always_announced(
        view in any_view(), width in 60_u16..400, height in 16_u16..100, age in 16_i64..90_000,
        of_the_view: bool, unread: bool,
    ) {
        let mut view = WallView { at: ago(if of_the_view { age } else { 1 }), ..view };
        view.captain.iter_mut().for_each(|it| it.at = ago(age + 1));
        let mut model = model_with(view);
        let reason = "`view.json` cannot be read: Permission denied (os error 13)";
        receive(&mut model, None, unread.then(|| Diagnostic::new(ErrorKind::Unavailable, reason)));
        let word = match (of_the_view, unread) {
            (true, true) => "NO VIEW",
            (true, false) => "STALE VIEW",
            (false, _) => "NO CAPTAIN",
        };
        let text = text(&model, width, height);
        prop_assert!(text.contains(&format!("{word} since")), "{text}");
        prop_assert!(!of_the_view || !text.contains("NO CAPTAIN"), "{text}");
        prop_assert!(!unread || text.contains("cannot be read"), "{text}");
    }

    #[test]
    fn tiles_fit_at_the_largest_possible_scale(
        tiles in 0_usize..60, columns in 59_u16..400, rows in 8_u16..100,
    ) {
        let grid = TileGrid::fit(tiles, columns, rows);
        prop_assert!(grid.total_height() <= rows);
        let across = u16::try_from(grid.columns).unwrap() * grid::width(grid.scale);
        prop_assert!(across <= columns);
        prop_assert!(grid.tiles_per_page() >= tiles || grid.scale == 1);
        if grid.scale > 1 && grid.tiles_per_page() >= tiles {
            let fewer = TileGrid::fit(1, columns, rows);
            prop_assert!(fewer.scale >= grid.scale);
        }
    }

    #[test]
    fn all_pages_rotate_unless_pinned(
        second in 0_i64..4_000_000_000, every in 1_u32..3600, pages in 1_usize..20, held in 0_usize..20,
    ) {
        let at = |turn: usize| {
            let later = second + i64::try_from(turn).unwrap() * i64::from(every);
            schedule::page(Timestamp::from_second(later).unwrap(), every, pages, held)
        };
        let shown: BTreeSet<usize> = (0..pages).map(at).collect();
        let now = Timestamp::from_second(second).unwrap();
        let left = schedule::next_page(now, every).duration_since(now).as_secs();
        prop_assert!(left >= 1 && left <= i64::from(every));
        let due = if held == 0 { pages } else { held.min(pages) };
        prop_assert_eq!(shown, (0..due).collect());
    }

    #[test]
    fn display_shifts_by_one_cell_cyclically(second in 0_i64..4_000_000_000) {
        let at = |moves: i64| {
            let later = second + moves * schedule::SHIFT_SECONDS;
            schedule::origin(Timestamp::from_second(later).unwrap())
        };
        let (one, next) = (at(0), at(1));
        prop_assert_eq!(one.0.abs_diff(next.0) + one.1.abs_diff(next.1), 1);
        prop_assert_eq!(one, at(4));
    }

    #[test]
    fn reconnect_backoff_is_between_1_and_60_seconds(
        tries: u32, chance: u64,
    ) {
        let pause = backoff(tries, chance).as_millis();
        prop_assert!((1000..=60_000).contains(&pause));
        let most = 1000 * (1_u128 << tries.min(6)).min(60);
        prop_assert!(pause >= most / 2 && pause <= most.max(1000));
    }

    #[test]
    fn clock_offset_does_not_affect_ages(
        wrong in -100_000_i64..100_000, age in 0_i64..3000,
    ) {
        let mut here = empty_model(fixture::now() + SignedDuration::from_secs(wrong), fixture::PALETTE);
        let mut there = healthy_view();
        there.pools[0].last_seen = Some(ago(age));
        let feed = pooldeck::wall::feed::FeedMessage {
            sent: fixture::now(),
            view: Some(there.clone()),
            error: None,
        };
        update(&mut here, WallMsg::Feed(Box::new(feed)));
        prop_assert_eq!(here.freshness(), Freshness::Current);
        let stale = here.stale_age(&there.pools[0]);
        prop_assert_eq!(stale, (age > 30).then(|| SignedDuration::from_secs(age)));
    }
}

#[test]
fn night_mode_dims_all_but_alarms() {
    use ratatui::style::{Color, Modifier};
    let mut model = model_with(view());
    model.dim = true;
    let bright = |model: &WallModel| {
        let terminal = super::draw(model, 80, 24);
        let cells = terminal.backend().buffer().content.clone();
        let bright = move |cell: &&ratatui::buffer::Cell| {
            cell.symbol() != " " && cell.fg != Color::Red && !cell.modifier.contains(Modifier::DIM)
        };
        cells.iter().filter(bright).count()
    };
    assert!(bright(&model) > 100);
    wait(&mut model, 10 * 3600);
    let now = model.now;
    let fresh = WallView { at: now, ..view() };
    receive(&mut model, Some(fresh), None);
    assert_eq!(bright(&model), 0);
}

#[test]
fn header_and_footer_swap_hourly() {
    let mut model = model_with(view());
    let row_of_the_clock = |model: &WallModel| {
        let clock = model.now.strftime("%H:%M:%S").to_string();
        let text = text(model, 80, 24);
        text.lines()
            .position(|line| line.ends_with(&clock))
            .unwrap()
    };
    assert!(row_of_the_clock(&model) < 2);
    wait(&mut model, 3600);
    assert!(row_of_the_clock(&model) > 20);
    wait(&mut model, 3600);
    assert!(row_of_the_clock(&model) < 2);
}

/// Approximates the model's size in bytes.
fn model_size(model: &WallModel) -> usize {
    format!("{model:?}").len()
}

#[test]
fn model_does_not_grow_over_a_month() {
    let mut model = empty_model(fixture::now(), fixture::PALETTE);
    let first = view();
    receive(&mut model, Some(first.clone()), None);
    let (begin, before) = (fixture::now(), model_size(&model));
    let (mut repaints, mut corners, mut conditions) = (0, BTreeSet::new(), BTreeSet::new());
    let mut heaviest = 0;
    // Every 30 s for 30 days: a new view, a heartbeat, nothing, or a disconnect.
    for half in 1..=30 * 24 * 120_i64 {
        let now = begin + SignedDuration::from_secs(half * 30);
        if update(&mut model, WallMsg::Time(now)) == Some(WallEffect::Repaint) {
            repaints += 1;
        }
        match half % 1000 {
            900..940 => (),
            940..990 => drop(update(
                &mut model,
                WallMsg::Disconnected(Diagnostic::new(
                    ErrorKind::Unavailable,
                    format!("disconnect {half}"),
                )),
            )),
            990..1000 => receive(&mut model, None, None),
            _ => {
                let mut view = first.clone();
                let shift = now.duration_since(fixture::now());
                view.at = now;
                view.captain.iter_mut().for_each(|it| it.at = now);
                view.pools
                    .iter_mut()
                    .for_each(|it| it.last_seen = it.last_seen.map(|at| at + shift));
                receive(&mut model, Some(view), None);
            }
        }
        corners.insert(schedule::origin(now));
        conditions.insert(
            format!("{:?}", model.freshness())
                .split('(')
                .next()
                .unwrap()
                .to_owned(),
        );
        if half % 50 == 0 {
            heaviest = heaviest.max(model_size(&model));
            let text = text(&model, 80, 24);
            let page = text.split("page ").nth(1).unwrap();
            let (at, of) = page.split_once(" of ").unwrap();
            let of: usize = of.split([' ', ',', '\n']).next().unwrap().parse().unwrap();
            assert!(at.parse::<usize>().unwrap() <= of, "{text}");
        }
    }
    assert_eq!(repaints, 30 * 24 * 6);
    assert_eq!(corners.len(), 4);
    assert_eq!(
        conditions.into_iter().collect::<Vec<_>>(),
        ["Current", "NoView", "StaleView"]
    );
    assert!(heaviest < before + 200, "{before} grew to {heaviest}");
}

#[test]
fn ignore_keys_disables_quit_keys() {
    for (ignores, left) in [(false, Some(WallEffect::Quit)), (true, None)] {
        let mut model = empty_model(fixture::now(), appearance(true, false));
        model.ignore_keys = ignores;
        for key in ["q", "Ctrl-c"] {
            let key = WallMsg::Key(fixture::key_of(key));
            assert_eq!(update(&mut model, key), left);
        }
    }
}
