//! Dashboard benchmarks: drawing, key handling and status updates with up to 10,000 servers.

use std::{collections::BTreeMap, sync::Arc};

use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
use divan::{Bencher, black_box};
use jiff::{SignedDuration, Timestamp, tz::TimeZone};
use pooldeck::{
    model::{
        Bytes, Capacity, ExpectedHardware, Facts, FileLocation, Fleet, FleetId, MachineId,
        Observed, Repos, Server, ServerName, ServerStatus, SshAccess, Usage,
    },
    status::FleetStatus,
    store::{record::InventoryRecord, snapshot::Snapshot},
    tui::{Appearance, Model, Msg, Theme, update, view},
};
use ratatui::{Terminal, backend::TestBackend};

fn main() {
    divan::main();
}

fn server(name: &ServerName) -> Server {
    Server {
        name: name.clone(),
        access: SshAccess {
            host: name.to_string(),
            port: None,
            user: None,
            key_file: None,
            sudo: true,
        },
        enabled: true,
        zone: Some("a".to_owned()),
        labels: BTreeMap::new(),
        expected: ExpectedHardware::default(),
        node_address: None,
        repos: Repos::default(),
        location: FileLocation::default(),
    }
}

fn server_status(name: &ServerName, now: Timestamp) -> ServerStatus {
    ServerStatus {
        last_attempt: Some(now),
        last_seen: Some(now),
        facts: Some(Facts {
            machine: Some(MachineId(name.to_string())),
            capacity: Capacity::new(16, Bytes::gib(63)),
            os: "debian12".to_owned(),
            root: true,
            ..Facts::default()
        }),
        usage: Some(Usage {
            cpu: Some(400),
            cpu_times: None,
            load: 0.4,
            memory: Some(Bytes::gib(3)),
            uptime: 9000,
        }),
        ..ServerStatus::default()
    }
}

fn snapshot(servers: u32, now: Timestamp) -> Snapshot {
    let names: Vec<ServerName> = (0..servers)
        .filter_map(|n| format!("rack{:03}-{:02}", n / 40, n % 40).parse().ok())
        .collect();
    let mut fleet = Fleet::empty(FleetId("bench".to_owned()));
    fleet.servers = names
        .iter()
        .map(|name| (name.clone(), server(name)))
        .collect();
    Snapshot {
        revision: 0,
        observed: Observed {
            servers: names
                .iter()
                .map(|name| (name.clone(), server_status(name, now)))
                .collect(),
            pools: BTreeMap::new(),
        },
        inventory: InventoryRecord {
            servers: fleet.servers.clone(),
            ..InventoryRecord::default()
        },
        fleet,
        runs: BTreeMap::new(),
        commands: BTreeMap::new(),
        acknowledged: BTreeMap::new(),
        audit_log: BTreeMap::new(),
        records: BTreeMap::new(),
        captain: None,
        lease: None,
        stop: None,
        recovered: None,
        location: "memory".to_owned(),
        revisions: BTreeMap::new(),
    }
}

fn model(servers: u32) -> Model {
    let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(9);
    let status = Arc::new(FleetStatus::new(snapshot(servers, now), now));
    let look = Appearance {
        theme: Theme::PALETTE,
        ascii: false,
    };
    Model::new(status, now, TimeZone::UTC, false, look)
}

fn press(model: &mut Model, code: KeyCode) {
    let key = KeyEvent::new(code, KeyModifiers::NONE);
    drop(update(model, Msg::Key(key)));
}

#[divan::bench(args = [60, 10_000])]
fn draw_servers_80x24(bencher: Bencher, servers: u32) {
    let mut model = model(servers);
    press(&mut model, KeyCode::Char('2'));
    press(&mut model, KeyCode::Char('G'));
    let Ok(mut terminal) = Terminal::new(TestBackend::new(80, 24));
    bencher.bench_local(|| {
        let drawn = terminal.draw(|frame| {
            view(black_box(&model), frame);
        });
        drawn.map(|frame| frame.count).is_ok()
    });
}

#[divan::bench(args = [60, 10_000])]
fn draw_pools_80x24(bencher: Bencher, servers: u32) {
    let model = model(servers);
    let Ok(mut terminal) = Terminal::new(TestBackend::new(80, 24));
    bencher.bench_local(|| {
        let drawn = terminal.draw(|frame| {
            view(black_box(&model), frame);
        });
        drawn.map(|frame| frame.count).is_ok()
    });
}

#[divan::bench(args = [60, 10_000])]
fn move_cursor(bencher: Bencher, servers: u32) {
    let mut model = model(servers);
    press(&mut model, KeyCode::Char('2'));
    bencher.bench_local(|| press(&mut model, KeyCode::Char('j')));
}

#[divan::bench(args = [60, 10_000], sample_count = 20)]
fn derive_status(bencher: Bencher, servers: u32) {
    let now = Timestamp::UNIX_EPOCH + SignedDuration::from_hours(9);
    let snapshot = snapshot(servers, now);
    bencher
        .with_inputs(|| snapshot.clone())
        .bench_values(|snapshot| FleetStatus::new(snapshot, now));
}

#[divan::bench(args = [60, 10_000], sample_count = 20)]
fn apply_status_update(bencher: Bencher, servers: u32) {
    let mut model = model(servers);
    press(&mut model, KeyCode::Char('2'));
    let status = Arc::clone(&model.status);
    bencher.bench_local(|| update(&mut model, Msg::Status(Arc::clone(&status))));
}
