//! Display of stale and unknown data.

use pooldeck::{
    model::{ConnectError, ConnectErrorKind},
    status::{FleetStatus, ResourceTotals},
    store::{
        audit::AuditEntry,
        heartbeat::{GatewayStatus, SuspectedPartition},
        snapshot::Snapshot,
    },
    tui::{Model, Msg},
};
use ratatui::style::{Color, Style};

use super::{
    driver::Driver,
    fixture::{self, ago, blocked_drain::Story, name},
    screens::{SIZES, snapshots},
};

/// Simulates a partition: the gateway and every third server have been unreachable for two minutes.
fn partitioned() -> Model {
    let mut snapshot = fixture::world().snapshot;
    for n in (1..29).step_by(3) {
        let seen = snapshot
            .observed
            .servers
            .get_mut(&name(&format!("s{n:02}")));
        seen.unwrap().error = Some(ConnectError::new(
            ConnectErrorKind::Unreachable,
            "Connection timed out",
            ago(120),
        ));
    }
    let web = snapshot.observed.pools.get_mut("lab").unwrap();
    web.error = Some("no route to s19".to_owned());
    let captain = snapshot.captain.as_mut().unwrap();
    let reason = "the captain's gateway 10.7.0.1 is unreachable";
    captain.blocked_reason = Some(reason.to_owned());
    captain.partition = Some(SuspectedPartition {
        since: ago(180),
        reason: reason.to_owned(),
    });
    captain.gateway = Some(GatewayStatus {
        address: "10.7.0.1".parse().unwrap(),
        last_attempt: ago(3),
        last_seen: Some(ago(120)),
    });
    fixture::model_of(FleetStatus::new(snapshot, fixture::now()), fixture::PALETTE)
}

#[test]
fn partition_marks_servers_unknown() {
    snapshots("storm", partitioned, "");
    snapshots("storm_servers", partitioned, "2");
    let mut driver = Driver::on(partitioned());
    let silent = |text: &str| text.matches("unreachable").count();
    // Once for the partition, and twice for s17, which was unreachable before it.
    assert_eq!(
        silent(&driver.text_at(200, 60)),
        3,
        "{}",
        driver.text_at(200, 60)
    );
    driver.press("3 Enter");
    let run = driver.text();
    assert!(
        run.contains("SUSPENDED") && run.contains("gateway 10.7.0.1"),
        "{run}"
    );
    assert!(
        run.contains("continues automatically when this clears"),
        "{run}"
    );
}

#[test]
fn read_only_badge_is_always_visible() {
    let now = fixture::world().snapshot;
    let (mut never, mut gone) = (now.clone(), now.clone());
    never.captain = None;
    gone.captain.as_mut().unwrap().at = ago(90_000);
    for (snapshot, wrong) in [
        (now, ""),
        (never, "NO CAPTAIN yet"),
        (gone, "NO CAPTAIN since"),
    ] {
        for keys in ["", "2", "2 Enter", "3 Enter", "4", "5", "?", "O", "Enter"] {
            let world = FleetStatus::new(snapshot.clone(), fixture::now());
            let mut model = fixture::model_of(world, fixture::PALETTE);
            model.read_only = true;
            let mut driver = Driver::on(model);
            driver.press(keys);
            for (width, height) in SIZES {
                let text = driver.text_at(width, height);
                let top = text.lines().next().unwrap();
                assert!(top.starts_with("read only "), "{keys} {width}: {top}");
                assert!(
                    top.contains(wrong) && top.contains(":41:"),
                    "{keys} {width}: {top}"
                );
            }
        }
    }
}

#[test]
fn store_error_is_shown_until_recovery() {
    let mut driver = Driver::new();
    driver.say(Msg::StoreError("the disk is gone".to_owned()));
    for keys in ["", "2", "3 Enter"] {
        driver.press(keys);
        for (width, height) in SIZES {
            let text = driver.text_at(width, height);
            let top = text.lines().next().unwrap();
            assert!(top.contains("STORE READ ERROR"), "{width}: {top}");
        }
    }
    assert!(driver.text().contains("the data below is stale"));
    driver.see(fixture::world());
    assert!(!driver.text().contains("STORE READ ERROR"));
}

/// Returns a model in which s20 was last seen `seconds` ago.
fn seen_last(seconds: i64) -> Model {
    let mut snapshot = fixture::world().snapshot;
    let seen = snapshot.observed.servers.get_mut("s20").unwrap();
    seen.last_seen = Some(ago(seconds));
    fixture::model_of(FleetStatus::new(snapshot, fixture::now()), fixture::PALETTE)
}

/// Returns `(text, is_dim)` for the LOAD and USED cells of s20, and the full row.
fn row(model: Model, keys: &str) -> (Vec<(String, bool)>, String) {
    let mut driver = Driver::on(model);
    driver.press(keys);
    let text = driver.text_at(132, 60);
    let lines: Vec<&str> = text.lines().collect();
    let head = lines.iter().find(|line| line.contains("SERVER")).unwrap();
    let is_row = |line: &&str| line.trim_start().starts_with("s20 ");
    let y = lines.iter().position(is_row).unwrap();
    let terminal = driver.draw(132, 60);
    let cell = |head_word: &str| {
        let at = head.find(head_word).unwrap();
        let end = head[..at].chars().count() + head_word.len() - 1;
        let under: String = lines[y].chars().take(end + 1).collect();
        let word = under.split_whitespace().last().unwrap_or_default();
        let at = (u16::try_from(end).unwrap(), u16::try_from(y).unwrap());
        let is_dim = terminal.backend().buffer()[at].modifier;
        let dim = is_dim.contains(ratatui::style::Modifier::DIM);
        (word.to_owned(), dim)
    };
    (["LOAD", "USED"].map(cell).to_vec(), lines[y].to_owned())
}

#[test]
fn stale_usage_is_dimmed_then_hidden() {
    for keys in ["2", "j Enter"] {
        let of = |seconds| row(seen_last(seconds), keys);
        let cells =
            |load: &str, used: &str, dim| vec![(load.to_owned(), dim), (used.to_owned(), dim)];
        assert_eq!(of(2).0, cells("0.1", "2", false), "{keys}");
        let (old, line) = of(300);
        assert_eq!(old, cells("0.1", "2", true), "{keys}: {line}");
        assert!(line.ends_with(" 5m"), "{line}");
        let (gone, line) = of(900);
        assert_eq!(gone, cells("-", "-", true), "{keys}: {line}");
        assert!(line.ends_with(" 15m"), "{line}");
    }
    let detail = |seconds| {
        let mut driver = Driver::on(seen_last(seconds));
        driver.press("2 / s 2 0 Enter Enter");
        let text = driver.text_at(132, 60);
        let line = text.lines().find(|line| line.starts_with("usage"));
        line.unwrap().to_owned()
    };
    assert!(detail(300).contains("load 0.1, 2 GiB in use") && detail(300).ends_with("5m ago"));
    assert!(
        detail(900).contains("load -, - GiB in use"),
        "{}",
        detail(900)
    );
}

type Change = fn(&mut Snapshot);

#[test]
fn node_status_is_shown_separately() {
    let node = |change: Change| {
        let mut snapshot = fixture::world().snapshot;
        change(&mut snapshot);
        let world = FleetStatus::new(snapshot, fixture::now());
        let mut driver = Driver::on(fixture::model_of(world, fixture::PALETTE));
        driver.press("2 / s 0 4 Enter Enter");
        let text = driver.text_at(132, 43);
        let line = text.lines().find(|line| line.starts_with("node "));
        line.unwrap()
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
    };
    assert_eq!(
        node(|_| ()),
        "node ● Ready 21 pods, req 7.3 of 12 CPUs, 23 of 46 GiB v1.33.13"
    );
    let cases: [(Change, &str); 6] = [
        (|it| of_s04(it).ready = false, "▲ NotReady"),
        (|it| of_s04(it).cordoned = true, "▲ Ready, cordoned"),
        (
            |it| {
                of_s04(it).ready = false;
                of_s04(it).not_ready_since = Some(ago(120));
            },
            "▲ NotReady for 2m",
        ),
        (
            |it| {
                of_s04(it).ready = false;
            },
            "▲ NotReady for -",
        ),
        (
            |it| {
                let pool = it.observed.pools.get_mut("web").unwrap();
                pool.error = Some("no way".to_owned());
            },
            "? was Ready",
        ),
        (
            |it| drop(it.observed.pools.remove("web")),
            "? - the API server was never reached",
        ),
    ];
    for (change, expected) in cases {
        let line = node(change);
        assert!(
            line.starts_with(&format!("node {expected}")),
            "{expected}: {line}"
        );
    }
}

#[test]
fn unreachable_api_makes_node_state_unknown() {
    let state = |change: fn(&mut Snapshot)| {
        let mut snapshot = fixture::world().snapshot;
        change(&mut snapshot);
        let world = FleetStatus::new(snapshot, fixture::now());
        let row = world.servers.iter().find(|it| it.name.as_str() == "s04");
        row.unwrap().condition.to_string()
    };
    assert_eq!(state(|_| ()), "ok");
    let silent = |it: &mut Snapshot| {
        it.observed.pools.get_mut("web").unwrap().error = Some("no way".to_owned());
    };
    assert_eq!(state(silent), "no API");
    // The last reported cordon is equally unreliable.
    let cordoned = |it: &mut Snapshot| {
        of_s04(it).cordoned = true;
        it.observed.pools.get_mut("web").unwrap().error = Some("no way".to_owned());
    };
    assert_eq!(state(cordoned), "no API");
}

fn of_s04(snapshot: &mut Snapshot) -> &mut pooldeck::model::NodeStatus {
    let pool = snapshot.observed.pools.get_mut("web").unwrap();
    pool.nodes.get_mut("s04").unwrap()
}

/// Returns a memory cell's colour for the given percentages of allocatable memory.
fn colour(used: u64, requested: u64, column: &str) -> Color {
    let mut world = fixture::world();
    let web = world
        .pools
        .iter_mut()
        .find(|it| it.name.as_str() == "web")
        .unwrap();
    let ResourceTotals {
        allocatable: max, ..
    } = web.memory;
    let part = |percent: u64| {
        max.map(|mut it| {
            // Round up to reach the threshold.
            it.value = (it.value * percent).div_ceil(100);
            it
        })
    };
    let (used, requested) = (part(used), part(requested));
    web.usage.memory.as_mut().unwrap().used = used.unwrap().value;
    web.memory.requested = requested;
    let driver = Driver::on(fixture::model_of(world, fixture::PALETTE));
    let text = driver.text_at(132, 43);
    let lines: Vec<&str> = text.lines().collect();
    let head = lines.iter().find(|line| line.starts_with("POOL")).unwrap();
    let at = head[..head.rfind(column).unwrap()].chars().count() + column.len() - 1;
    let y = lines
        .iter()
        .position(|line| line.starts_with("web "))
        .unwrap();
    let at = (u16::try_from(at).unwrap(), u16::try_from(y).unwrap());
    driver.draw(132, 43).backend().buffer()[at].fg
}

#[test]
fn memory_warning_thresholds() {
    let look = fixture::PALETTE;
    let fg = |style: Style| style.fg.unwrap_or(Color::Reset);
    let (plain, warn, alarm) = (Color::Reset, fg(look.warn()), fg(look.alarm()));
    for (used, wanted) in [
        (84, plain),
        (85, warn),
        (94, warn),
        (95, alarm),
        (100, alarm),
    ] {
        assert_eq!(colour(used, 100, " used"), wanted, "{used} % used");
    }
    for (requested, wanted) in [(89, plain), (90, warn), (99, warn), (100, alarm)] {
        assert_eq!(
            colour(10, requested, " req"),
            wanted,
            "{requested} % requested"
        );
    }
}

#[test]
fn sparkline_appears_from_110_columns() {
    let shows = |width| {
        let text = Driver::new().text_at(width, 24);
        text.contains("5 minutes")
    };
    assert!(shows(110) && shows(120) && shows(132) && !shows(100));
}

#[test]
fn history_includes_operator_actions() {
    let mut snapshot = fixture::world().snapshot;
    let refused = "run 7 has ended\nhint: `pooldeck run list`";
    for (name, seconds, what, reason) in [
        ("1", 600, "protect lab", None),
        ("2", 60, "pause run 7", Some(refused)),
    ] {
        let it = AuditEntry::new("op2@jump1", ago(seconds), what.to_owned(), reason);
        snapshot.audit_log.insert(name.to_owned(), it);
    }
    let world = FleetStatus::new(snapshot, fixture::now());
    let mut driver = Driver::on(fixture::model_of(world, fixture::PALETTE));
    driver.press("5");
    insta::assert_snapshot!("acts_80x24", driver.text());
    insta::assert_snapshot!("acts_60x16", driver.text_at(60, 16));
    driver.press("Enter");
    assert!(driver.text().contains("History"), "there is no run to open");
}

#[test]
fn history_includes_run_resolutions() {
    let mut driver = Driver::on(Story::answered().model());
    driver.press("5");
    let text = driver.text_at(132, 43);
    assert!(text.contains("resolved s11: "), "{text}");
}
