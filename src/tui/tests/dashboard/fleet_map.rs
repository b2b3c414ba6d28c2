//! The fleet map on the overview.

use pooldeck_fixtures::fleet;
use pooldeck_model::usage::Ratio;
use pooldeck_status::{FleetStatus, Health, ServerCondition};
use ratatui::buffer::Cell;

use super::driver::Driver;

/// Returns the lines inside the map's panel.
fn map(status: FleetStatus, width: u16, height: u16) -> String {
    let screen = Driver::on(status, "").text_at(width, height);
    let lines: Vec<_> = screen
        .lines()
        .skip_while(|line| !line.starts_with("╭ Fleet:"))
        .skip(1)
        .map_while(|line| line.strip_prefix('│')?.split('│').next())
        .collect();
    lines.join("\n")
}

#[test]
fn one_busy_server_among_300_is_visible() {
    let mut status = fleet::world();
    let worker = status.server(&fleet::name("s04")).unwrap().clone();
    status.enabled = 300;
    status.servers = vec![worker; 300];
    for (index, row) in status.servers.iter_mut().enumerate() {
        row.name = fleet::name(&format!("s{index:03}"));
        row.zone = Some(format!("r{}", index / 24));
        row.usage.cpu = Ratio::new(if index == 130 { 95 } else { 5 }, 100);
    }

    for (width, height) in [(120, 36), (160, 45), (240, 67)] {
        let map = map(status.clone(), width, height);
        assert_eq!(
            map.matches("w▇").count() + map.matches("95%").count(),
            1,
            "{map}"
        );
    }
}

#[test]
fn small_panel_counts_the_servers_of_each_zone() {
    let map = map(fleet::world(), 80, 24);
    let words: Vec<_> = map.split_whitespace().collect();
    let text = words.join(" ");
    assert!(
        text.starts_with("ZONE NODES SPARE STATUS a 6 2 ▲ 1 degraded"),
        "{map}"
    );
    assert!(text.contains("b 8 2 1 changing"), "{map}");
}

#[test]
fn one_failed_server_is_visible_at_any_scale() {
    for (servers, zones) in [(24, 2), (200, 10), (1000, 3), (1000, 80), (3000, 900)] {
        let mut status = fleet::world();
        let worker = status.server(&fleet::name("s04")).unwrap().clone();
        status.servers = vec![worker; servers];
        for (index, row) in status.servers.iter_mut().enumerate() {
            row.name = fleet::name(&format!("s{index:04}"));
            row.zone = Some(format!("r{}", index % zones));
        }
        status.servers[servers / 2].health = Health::Down;

        for (width, height) in [(60, 16), (80, 24), (160, 45)] {
            let map = map(status.clone(), width, height);
            assert_eq!(map.replace("✕ down", "").matches('✕').count(), 1, "{map}");
        }
    }
}

#[test]
fn large_map_fills_its_panel_with_cores_and_memory() {
    let map = map(fleet::world(), 240, 67);
    assert!(
        map.contains("5.1/12 cores") && map.contains("15/47 GiB"),
        "{map}"
    );

    let blank = map.lines().filter(|line| line.trim().is_empty()).count();
    assert!(blank * 2 < map.lines().count(), "{map}");
}

#[test]
fn legend_tells_a_shutdown_from_maintenance() {
    for (mut status, expected) in [
        (fleet::world(), "◆ shut down"),
        (
            fleet::in_maintenance("s05", 10),
            "◆ maintenance or shut down",
        ),
    ] {
        status.servers[3].health = Health::Maintenance;
        status.servers[3].condition = ServerCondition::ShutDown;
        let map = map(status, 160, 45);
        assert!(map.contains(expected), "{map}");
    }
}

#[test]
fn new_pool_does_not_change_the_colours_of_the_others() {
    let legend_colours = |status| {
        let screen = Driver::on(status, "").draw(160, 45).content;
        ["b batch ", "l lab ", "w web "].map(|label| {
            let entry = screen
                .windows(label.len())
                .find(|cells| cells.iter().map(Cell::symbol).collect::<String>() == label);
            entry.unwrap()[0].fg
        })
    };

    let mut status = fleet::world();
    let mut added = status.pools[0].clone();
    added.name = "api".parse().unwrap();
    status.pools.insert(0, added);
    assert_eq!(legend_colours(status), legend_colours(fleet::world()));
}
