//! The capacity page, and the totals that it shows.

use jiff::SignedDuration;
use pooldeck_fixtures::fleet;
use pooldeck_model::{
    Bytes, Capacity,
    cluster::pool_usage::{Grouping, Metric, step},
    pool::schedule::Schedule,
    usage::HistoryRange,
};
use pooldeck_status::usage_totals::UsageTotals;
use pooldeck_tui::Msg;

use super::driver::Driver;

/// Sums `web` and `lab` over the last `points` points of the history of a day.
fn totals(points: i32) -> UsageTotals {
    let range = HistoryRange::Day;
    let histories =
        ["web", "lab"].map(|pool| fleet::pool_usage::pool_usage(&pool.parse().unwrap(), range));
    UsageTotals::new(
        histories.iter().map(|usage| (usage, "team")),
        Grouping::Label,
        fleet::now() - step(range) * points..fleet::now(),
    )
}

#[test]
fn totals_add_up_pools_and_name_gaps() {
    let complete = totals(10);
    let store = complete.rows.iter().find(|row| row.name == "store");
    let hours = step(HistoryRange::Day).as_secs_f64() * 10.0 / 3600.0;
    // Each of the two pools requests 16 cores for this team.
    let requested = store.unwrap().hours(Metric::CpuRequested).unwrap();
    assert!((requested - 32.0 * hours).abs() < 0.01, "{requested}");
    assert_eq!(complete.gaps(), None);
    assert!(totals(40).gaps().unwrap().contains("lab ("));
}

#[test]
fn page_shows_schedules_shortages_and_usage() {
    let status = fleet::changed(|snapshot| {
        let class = Schedule {
            during: Some("Mon-Fri 08:00-18:00 UTC".parse().unwrap()),
            from: Some(fleet::now() + SignedDuration::from_hours(48)),
            min: Capacity::new(9000, Bytes(0)),
            ..Schedule::default()
        };
        let web = snapshot.fleet.pools.get_mut("web").unwrap();
        web.schedules.insert("class".parse().unwrap(), class);
    });
    let mut ui = Driver::on(status, "");
    ui.choose("Show capacity and schedules");
    ui.shows("(free)").shows("web class: at least");
    ui.shows("overbooked").press("G").shows("Reading");
    ui.press("t G")
        .shows("last 7 days")
        .press("t G")
        .shows("last 24 hours");
    ui.send(Msg::UsageTotals(totals(10)))
        .press("G")
        .shows("Reading");
    let day = SignedDuration::from_hours(24);
    assert!(ui.effects.iter().any(|effect| matches!(effect, pooldeck_tui::Effect::Subscribe(wanted) if wanted.usage_totals == Some(day))));
    let points = day.as_secs() / step(HistoryRange::Day).as_secs();
    ui.send(Msg::UsageTotals(totals(points.try_into().unwrap())))
        .press("G");
    ui.shows("store").shows("lab web").wrote_nothing();
}

#[test]
fn pool_page_says_why_the_pool_has_its_size() {
    let status = fleet::changed(|snapshot| {
        let exam = Schedule {
            until: Some(fleet::now() + SignedDuration::from_hours(2)),
            min: Capacity::new(96, Bytes(0)),
            ..Schedule::default()
        };
        for pool in snapshot.fleet.pools.values_mut() {
            pool.schedules.insert("exam".parse().unwrap(), exam.clone());
        }
    });
    Driver::on(status, "Enter").shows("schedule exam keeps at least 96 cores");
}
