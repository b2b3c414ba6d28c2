//! Missing or old data is never shown as current.

use pooldeck_fixtures::fleet::ago;
use pooldeck_model::{Diagnostic, ErrorKind, usage::Ratio};
use pooldeck_tui::wall::{Freshness, WallView, remote::backoff};
use proptest::prelude::*;

use super::{advance, model_with, receive, text, view};

#[test]
fn every_outage_is_announced() {
    let old = WallView {
        at: ago(16),
        ..view()
    };
    let (mut no_captain, mut stale_pools) = (view(), view());
    no_captain.captain.as_mut().unwrap().at = ago(300);
    for pool in &mut stale_pools.pools {
        pool.last_seen = Some(ago(400));
    }
    let error = Diagnostic::new(ErrorKind::Io, "permission denied");
    for (view, error, expected) in [
        (old.clone(), Some(error), "NO VIEW since 12:40"),
        (old, None, "STALE VIEW since 12:40"),
        (no_captain, None, "NO CAPTAIN since 12:36"),
        (stale_pools, None, "STALE POOLS since 12:34"),
    ] {
        let mut model = model_with(view);
        receive(&mut model, None, error);
        for (width, height) in [(60, 16), (80, 24), (240, 67)] {
            let text = text(&model, width, height);
            assert!(text.contains(expected), "{text}");
            assert_eq!(text.contains("permission denied"), model.error.is_some());
        }
    }
}

#[test]
fn stale_pool_is_marked_whatever_the_clock_offset() {
    for offset in [-100_000, 0, 100_000] {
        for (age, stale) in [(30, false), (31, true)] {
            let mut view = view();
            view.pools[2].last_seen = Some(ago(age));
            let mut model = model_with(view);
            advance(&mut model, offset);
            assert_eq!(model.freshness(), Freshness::Current);
            let text = text(&model, 80, 24);
            assert_eq!(
                (text.contains("STALE 30s"), text.matches("● READY").count()),
                (stale, usize::from(!stale)),
                "{text}"
            );
        }
    }
}

#[test]
fn values_older_than_15_minutes_are_hidden() {
    for (view_age, pool_age, hidden) in [(900, 900, false), (0, 901, true), (901, 0, true)] {
        let screen = |percent: u8| {
            let mut view = WallView {
                at: ago(view_age),
                ..view()
            };
            let pool = &mut view.pools[2];
            pool.last_seen = Some(ago(pool_age));
            pool.cpu.current = Ratio::new(percent.into(), 100);
            pool.memory.trend = vec![Some(percent)];
            text(&model_with(view), 160, 45)
        };
        assert_eq!(screen(10) == screen(80), hidden);
    }
}

#[test]
fn no_alerts_needs_current_data_and_no_acknowledgements() {
    for (view_age, pool_age, acknowledged, expected) in [
        (0, 0, 0, "no alerts"),
        (16, 0, 0, "stale data"),
        (0, 31, 0, "stale data"),
        (0, 0, 2, "2 acknowledged"),
    ] {
        let mut view = view();
        (view.at, view.pools[0].last_seen) = (ago(view_age), Some(ago(pool_age)));
        (view.warnings, view.acknowledged) = (0, acknowledged);
        assert_eq!(model_with(view.clone()).alert_summary(&view).1, expected);
    }
}

proptest! {
    #[test]
    fn reconnect_backoff_is_between_1_and_60_seconds(failures in 0_u32..100, random: u64) {
        let most = 1000 * (1_u128 << failures).min(60);
        prop_assert!(((most / 2).max(1000)..=most).contains(&backoff(failures, random).as_millis()));
    }
}
