//! A deterministic fleet of 60 servers and three pools.

mod files;
mod pools;
mod runs;
pub mod waits;

pub use self::{
    files::Files,
    runs::{lines, shrink},
};

use std::{
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use jiff::{SignedDuration, Timestamp};
use pooldeck::{
    deck::{Appearance, Model, Theme, FleetStatus},
    fleet::{
        SshAccess, BackupStatus, BootId, Bytes, Capacity, PendingCleanup, ExpectedHardware, Facts, FleetId, MachineId, FileLocation,
        RunId, Server, ServerName, ServerStatus, Repos, ConnectError, ConnectErrorKind, Usage,
        cluster::Certificate,
    },
    store::{
        Commit, Store,
        machine::BootTime,
        memory::MemoryStore,
        record::{ControllerStatus, InventoryRecord, ServerRecord, key, seen_key},
        snapshot::Snapshot,
    },
};
use serde::Serialize;

/// 12:41:07 on a day in November.
pub fn now() -> Timestamp {
    "2026-11-21T12:41:07Z".parse().unwrap()
}

/// So long before [`now`].
pub fn ago(seconds: i64) -> Timestamp {
    now() - SignedDuration::from_secs(seconds)
}

/// A server's name.
pub fn name(text: &str) -> ServerName {
    text.parse().unwrap()
}

/// The machine behind a name.
pub fn machine(server: &ServerName) -> MachineId {
    MachineId(format!("machine-{server}"))
}

/// A store with nothing in it.
pub fn empty() -> MemoryStore {
    let clock = Arc::new(|| BootTime {
        boot: BootId("boot".to_owned()),
        uptime: std::time::Duration::from_secs(1),
    });
    MemoryStore::with(FleetId("91c2000000000000".to_owned()), clock)
}

/// Writes durable values.
pub fn write<T: Serialize>(store: &dyn Store, values: impl IntoIterator<Item = (String, T)>) {
    let text = |value: T| Some(serde_json::to_string(&value).unwrap());
    let writes = values
        .into_iter()
        .map(|(key, value)| (key, text(value)))
        .collect();
    let commit = Commit {
        writes,
        ..Commit::default()
    };
    store.commit(&commit).unwrap();
}

/// Writes what is seen.
pub fn see<T: Serialize>(store: &dyn Store, values: impl IntoIterator<Item = (String, T)>) {
    let text = |value: T| Some(serde_json::to_string(&value).unwrap());
    let seen: BTreeMap<_, _> = values
        .into_iter()
        .map(|(key, value)| (key, text(value)))
        .collect();
    store.write_cache(&seen).unwrap();
}

/// A server as it is listed.
pub fn listed(name: &ServerName, line: u32, zone: &str, offered: bool) -> Server {
    Server {
        name: name.clone(),
        access: SshAccess {
            host: name.to_string(),
            port: None,
            user: Some("ops".to_owned()),
            key_file: None,
            sudo: true,
        },
        enabled: offered,
        zone: Some(zone.to_owned()),
        labels: BTreeMap::new(),
        expected: ExpectedHardware::default(),
        node_address: None,
        repos: Repos::default(),
        location: FileLocation {
            file: "inventory/room7.yaml".into(),
            line,
            column: 7,
        },
    }
}

/// A server as a probe saw it two seconds ago.
pub fn seen(server: &ServerName, capacity: Capacity, load: f64, used: u64) -> ServerStatus {
    // As `pools` has it: the address ends like the name.
    let number: u8 = server.as_str()[1..].parse().unwrap();
    ServerStatus {
        last_attempt: Some(ago(2)),
        last_seen: Some(ago(2)),
        error: None,
        host_key: Some("SHA256:abc".to_owned()),
        facts: Some(Facts {
            hostname: server.to_string(),
            machine: Some(machine(server)),
            boot: Some(BootId("b1".to_owned())),
            capacity,
            sockets: 2,
            disk_total: Bytes::gib(800),
            disk_free: Bytes::gib(710),
            os: "debian12".to_owned(),
            kernel: "6.1.0-40-amd64".to_owned(),
            arch: "x86_64".to_owned(),
            cgroup: 2,
            root: true,
            resolves_itself: true,
            ssh_address: Some([10, 7, 0, number].into()),
            addresses: vec![format!("10.7.0.{number}/16")],
            ..Facts::default()
        }),
        usage: Some(Usage {
            load,
            memory: Some(Bytes::gib(used)),
            uptime: 400_000,
        }),
    }
}

/// The store of the room.
pub fn store() -> MemoryStore {
    let store = empty();
    list(&store, true);
    pools::add(&store);
    runs::add(&store);
    see(&store, [(seen_key::CAPTAIN.to_owned(), captain())]);
    store
}

/// The room's servers as they are listed and were seen: the first 29 offered, or none, with more on them that is not ours.
pub fn list(store: &dyn Store, is_offered: bool) {
    let mut servers = BTreeMap::new();
    let mut observed = Vec::new();
    let mut records = Vec::new();
    for n in 1..=60_u32 {
        let name = name(&format!("s{n:02}"));
        let zone = ["a", "b", "c"][n as usize % 3];
        let offered = n <= 29;
        let is = listed(&name, n + 3, zone, offered && is_offered);
        servers.insert(name.clone(), is);
        let capacity = match n {
            1..=3 | 12 | 19 => Capacity::new(4, Bytes::gib(16)),
            17 | 18 | 23..=29 => Capacity::new(16, Bytes::gib(63)),
            _ => Capacity::new(12, Bytes::gib(47)),
        };
        if offered {
            let busy = matches!(n, 4..=11);
            let (load, used) = if busy { (5.1, 15) } else { (0.1, 2) };
            let mut it = seen(&name, capacity, load, used);
            if let (1 | 12, Some(facts)) = (n, &mut it.facts) {
                facts.certificates = vec![Certificate {
                    file: "apiserver.crt".to_owned(),
                    expires: ago(-86_400 * if n == 1 { 21 } else { 200 }),
                }];
            }
            if let Some(facts) = &mut it.facts {
                facts.backup = backup(n);
            }
            match n {
                17 => {
                    it.last_attempt = Some(ago(10));
                    it.last_seen = Some(ago(250));
                    it.error = Some(ConnectError {
                        kind: ConnectErrorKind::Unreachable,
                        text: "no answer from `s17` within 5 s\nhint: is it powered on? `ssh s17` by hand says more".to_owned(),
                        since: ago(250),
                    });
                }
                26 => {
                    if let Some(facts) = &mut it.facts {
                        facts.listeners = vec!["tcp 389 slapd".to_owned()];
                    }
                }
                24 | 25 | 27 if !is_offered => not_ours(n, &mut it),
                _ => (),
            }
            observed.push((seen_key::server(&name), it));
        }
        let mut record = ServerRecord {
            machine: Some(machine(&name)),
            generation: 1,
            ..ServerRecord::default()
        };
        if n == 18 && is_offered {
            record.pending_cleanup = Some(PendingCleanup {
                pool: "lab".parse().unwrap(),
                machine: machine(&name),
                run: RunId(9),
                since: ago(7200),
                reason: "clean: `/var/lib/etcd` is a mount point".to_owned(),
                cidr_index: None,
            });
        }
        if matches!(n, 15 | 16) && is_offered {
            record.busy = Some(RunId(12));
        }
        records.push((key::server(&name), record));
    }
    let listed = InventoryRecord {
        servers,
        path: "inventory".to_owned(),
        loaded_at: Some(ago(600)),
        ..InventoryRecord::default()
    };
    write(store, [(key::INVENTORY.to_owned(), listed)]);
    write(store, records);
    see(store, observed);
    see(store, [(seen_key::CAPTAIN.to_owned(), captain())]);
}

/// The first control plane of web knows of a backup, lab was made this morning, of batch nothing is known.
fn backup(n: u32) -> BackupStatus {
    match n {
        1 => BackupStatus::Taken {
            at: ago(3 * 3600 + 60),
            size: 1_482_211,
            sha256: "5f2a90c17b3e4d68".repeat(4),
        },
        19 => BackupStatus::Never { since: ago(7200) },
        _ => BackupStatus::Unknown,
    }
}

/// What a room has that nobody prepared: a key that nobody compared, a sudo that wants a password, somebody else's node.
fn not_ours(n: u32, it: &mut ServerStatus) {
    let trouble = |kind, text: &str| ConnectError {
        kind,
        text: text.to_owned(),
        since: ago(40),
    };
    match n {
        24 => {
            it.error = Some(trouble(
                ConnectErrorKind::HostKeyUnknown,
                "`s24` has a host key that is not known: No ED25519 host key is known for s24; it shows ED25519 SHA256:Vw3kQmZt5yT1uB8sXo2pLr9cNf6hJd4aGe7iKq0vEzM\nhint: compare its fingerprint at the machine and run `pooldeck server trust s24`",
            ));
        }
        25 => {
            it.error = Some(trouble(
                ConnectErrorKind::SudoRefused,
                "`s25` refuses sudo: sudo: a password is required\nhint: allow its user `NOPASSWD: ALL` in sudoers",
            ));
        }
        _ => {
            if let Some(facts) = &mut it.facts {
                facts.kubernetes = vec!["kubelet-running".to_owned()];
                facts.cluster = Some("https://old-a:6443".to_owned());
            }
        }
    }
    if it.error.is_some() {
        (it.facts, it.usage, it.last_seen) = (None, None, None);
    }
}

/// A captain that is there.
pub fn captain() -> ControllerStatus {
    ControllerStatus {
        holder: "ops1 on jump1".to_owned(),
        host: "jump1".to_owned(),
        pid: 812,
        at: ago(1),
        until_idle: false,
        forwarded_agent: false,
        networks: vec!["10.7.0.0/16".to_owned()],
        machine: None,
        store_free: Some(Bytes::gib(80)),
        ..ControllerStatus::default()
    }
}

/// The room as the deck reads it.
pub fn world() -> FleetStatus {
    static WORLD: OnceLock<FleetStatus> = OnceLock::new();
    let read = || FleetStatus::new(Snapshot::read(&store()).unwrap(), now());
    WORLD.get_or_init(read).clone()
}

/// The same room when its runs have ended and are forgotten.
pub fn world_without_runs() -> FleetStatus {
    let mut snapshot = Snapshot::read(&store()).unwrap();
    snapshot.runs.clear();
    FleetStatus::new(snapshot, now())
}

/// Colours and line drawing.
pub const PALETTE: Appearance = Appearance {
    theme: Theme::PALETTE,
    ascii: false,
};

/// The deck on the room.
pub fn model() -> Model {
    model_of(world(), PALETTE)
}

/// The deck on a world.
pub fn model_of(world: FleetStatus, look: Appearance) -> Model {
    Model::new(Arc::new(world), now(), jiff::tz::TimeZone::UTC, false, look)
}

/// Two workers of web are marked: pods on them lose something, and a budget keeps one.
pub fn marked() -> Model {
    let mut model = model();
    model.servers.marks = ["s10", "s11"].map(name).into();
    model
}

/// The keys to the preview that takes them out.
pub const TO_A_LOSS: &str = "2 R Enter";

/// A key by its name: `j`, `Enter`, `Space`, `Ctrl-z`.
pub fn key_of(word: &str) -> crossterm::event::KeyEvent {
    use crossterm::event::{KeyCode, KeyEvent, KeyModifiers};
    let (ctrl, word) = word
        .strip_prefix("Ctrl-")
        .map_or((false, word), |rest| (true, rest));
    let code = match word {
        "Enter" => KeyCode::Enter,
        "Esc" => KeyCode::Esc,
        "Space" => KeyCode::Char(' '),
        "Tab" => KeyCode::Tab,
        "Shift-Tab" => KeyCode::BackTab,
        "Up" => KeyCode::Up,
        "Down" => KeyCode::Down,
        "Backspace" => KeyCode::Backspace,
        "F1" => KeyCode::F(1),
        _ => KeyCode::Char(word.chars().next().unwrap()),
    };
    let modifiers = if ctrl {
        KeyModifiers::CONTROL
    } else {
        KeyModifiers::NONE
    };
    KeyEvent::new(code, modifiers)
}

/// The room without some of its servers.
pub fn without(gone: &std::collections::BTreeSet<String>) -> FleetStatus {
    let mut snapshot = world().snapshot;
    snapshot
        .fleet
        .servers
        .retain(|name, _| !gone.contains(name.as_str()));
    FleetStatus::new(snapshot, now())
}
