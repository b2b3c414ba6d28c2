//! What the dashboard shows at every terminal width.

use std::collections::BTreeSet;

use pooldeck_fixtures::{fleet, sampling::sample};
use pooldeck_model::usage::{Ratio, Utilization};
use pooldeck_status::{FleetStatus, ResourceTotals, Total};
use pooldeck_tui::Msg;
use ratatui::{layout::Position, style::Modifier};

use super::driver::Driver;

/// Returns terminal widths up to 240, starting with the narrowest, which is the likeliest to truncate.
pub fn widths() -> impl Iterator<Item = u16> {
    [80].into_iter().chain(sample(12, 81..=240))
}

/// Returns a fleet of `count` pools with long names, GPUs and four-digit amounts, and the cores and
/// GiB that each must show. The first pool reports no usage.
pub fn large_pools(count: u64) -> (FleetStatus, Vec<[String; 2]>) {
    let mut status = fleet::world();
    let web = status.pools[2].clone();
    let gpus = |value| {
        Some(Total {
            value,
            partial: false,
        })
    };
    status.pools = vec![status.pools[0].clone()];
    status.pools[0].usage = Utilization::default();

    let mut amounts = vec![["24→48".to_owned(), "94→188".to_owned()]];
    for index in 1..count {
        let cores = 1100 + index;
        let gib = 4700 + index;

        let mut row = web.clone();
        row.name = format!("machine-learning-team-{index:02}").parse().unwrap();
        row.usage.cpu = Ratio::new(cores * 1000, 1_600_000);
        row.usage.memory = Ratio::new(gib << 30, 9408 << 30);
        row.gpus = Some(ResourceTotals {
            requested: gpus(12),
            allocatable: gpus(16),
            capacity: gpus(16),
            planned: None,
        });
        status.pools.push(row);
        amounts.push([format!("{cores}/1600"), format!("{gib}/9408")]);
    }
    (status, amounts)
}

/// Asserts that each pair of `amounts` is on one line of `screen`.
#[track_caller]
pub fn assert_amounts(screen: &str, amounts: &[[String; 2]]) {
    for [cores, gib] in amounts {
        let is_shown = screen
            .lines()
            .any(|line| line.contains(cores) && line.contains(gib));
        assert!(is_shown, "no {cores} and {gib} in:\n{screen}");
    }
}

#[test]
fn overview_shows_cores_and_gib_at_every_width() {
    let small = [
        ["24→48", "94→188"],
        ["0.3/36", "6/141"],
        ["41/96", "120/376"],
    ];
    let small = small.map(|pair| pair.map(str::to_owned)).to_vec();

    for (status, amounts) in [(fleet::world(), small), large_pools(12)] {
        let mut ui = Driver::on(status, "");
        for width in widths() {
            assert_amounts(&ui.text_at(width, 24), &amounts);
        }
    }
}

#[test]
fn total_includes_the_workers_that_do_not_report() {
    let mut status = fleet::world();
    status.pools[2].usage.cpu = Ratio::new(9_990, 24_000).map(|ratio| Ratio {
        partial: true,
        ..ratio
    });
    Driver::on(status, "").shows("10*/96");
}

#[test]
fn similar_long_pool_names_stay_distinct() {
    Driver::on(large_pools(3).0, "")
        .shows("-01 PROD")
        .shows("-02 PROD");
}

/// Returns the complete words and figures in the table that has the column `heading`.
fn table_words(screen: &str, heading: &str) -> BTreeSet<String> {
    screen
        .lines()
        .skip_while(|line| !line.contains(heading))
        .take_while(|line| line.starts_with('│'))
        .flat_map(|line| line.split([' ', '│', '■', '·', '↓']))
        .filter(|word| word.is_ascii())
        .map(str::to_owned)
        .collect()
}

#[test]
fn widening_removes_nothing_from_a_table() {
    for (mut ui, heading) in [
        (Driver::at(""), "STATUS"),
        (Driver::on(large_pools(4).0, ""), "STATUS"),
        (Driver::at("jj Enter"), "STATUS"),
        (Driver::at("2"), "STATUS"),
        (Driver::at("3"), "OPERATION"),
        (Driver::at("4"), "SEVERITY"),
        (Driver::on(long_history(), "5"), "EVENT"),
    ] {
        let mut before = BTreeSet::new();
        for width in widths() {
            let screen = ui.text_at(width, 24);
            let words = table_words(&screen, heading);
            assert!(words.contains(heading), "{screen}");

            let lost: Vec<_> = before.difference(&words).collect();
            assert!(lost.is_empty(), "{width} columns lose {lost:?}:\n{screen}");
            before = words;
        }
    }
}

#[test]
fn only_a_wide_server_page_charts_the_disk() {
    for (keys, width, has_disk) in [
        ("jj", 240, false),
        (":s04 Enter", 120, false),
        (":s04 Enter", 160, true),
    ] {
        let screen = Driver::at(keys).text_at(width, 45);
        assert_eq!(
            screen.contains("╭ Disk") || screen.contains(": Disk"),
            has_disk,
            "{screen}"
        );
    }
}

#[test]
fn run_does_not_narrow_the_gauges() {
    let row_of_web = |status| {
        let screen = Driver::on(status, "").text();
        screen
            .lines()
            .find(|line| line.contains("web PROD"))
            .unwrap()
            .to_owned()
    };
    let idle = row_of_web(fleet::changed(|snapshot| snapshot.runs.clear()));
    assert_eq!(row_of_web(fleet::world()), idle);

    let mut degraded = fleet::world();
    degraded.pools[1].activity = degraded.pools[0].activity;
    assert_eq!(row_of_web(degraded), idle);
}

#[test]
fn whole_selected_row_is_highlighted() {
    let screen = Driver::at("").draw(80, 24);
    let is_highlighted = |x, y| screen[(x, y)].modifier.contains(Modifier::REVERSED);
    assert!((3..78).all(|x| is_highlighted(x, 3) && !is_highlighted(x, 4)));
}

#[test]
fn narrow_server_list_offers_sorting() {
    Driver::at("2").shows("> sort").press("End").shows("> sort");
}

/// Returns a fleet whose three history entries each need several lines at 80 columns.
fn long_history() -> FleetStatus {
    let mut status = fleet::world();
    for (index, entry) in status.timeline.iter_mut().enumerate() {
        entry.by = Some("captain (autoscale)".to_owned());
        entry.description = format!("{}end{index}", "a long description ".repeat(7));
    }
    status
}

#[test]
fn history_wraps_sources_and_events() {
    let mut ui = Driver::on(long_history(), "5");
    ui.shows("(autoscale)")
        .shows("end0")
        .shows("end2")
        .lacks("…");

    // A click on the last line of a row selects that row.
    let line = ui.text().lines().position(|line| line.contains("end1"));
    let position = Position::new(40, line.unwrap().try_into().unwrap());
    ui.send(Msg::Click(position)).shows("▶ 12:16");

    let scrolled = ui.press("End").text_at(80, 16);
    assert!(
        scrolled.contains("end2") && scrolled.contains("2-3 of 3"),
        "{scrolled}"
    );
}
