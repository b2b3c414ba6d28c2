//! Redaction, publishing and parsing of the view file.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use pooldeck_fixtures::{
    fleet,
    fleet::{ago, name},
};
use pooldeck_model::{
    ConnectError, ConnectErrorKind, Diagnostic, ErrorKind, MachineId, Repos,
    usage::{UsageHistory, UsageScope},
};
use pooldeck_state::store::{Store, memory::MemoryStore, record::key, snapshot::Snapshot, usage};
use pooldeck_status::{FleetStatus, Health};
use pooldeck_tui::wall::{
    WallView,
    feed::{FeedMessage, ViewReader},
    publish::{ViewFile, spawn},
};

use super::{model_with, receive, text, view, view_of};

/// A sensitive value that no pattern would recognize.
fn canary(of: &str) -> String {
    format!("canary{of}")
}

/// The fixture fleet with a canary in every connection setting and probed identifier.
fn fleet_with_canaries() -> FleetStatus {
    let mut snapshot = Snapshot::read(&fleet::store()).unwrap();
    let all = [&mut snapshot.inventory.servers, &mut snapshot.fleet.servers];
    for server in all
        .into_iter()
        .flat_map(std::collections::BTreeMap::values_mut)
    {
        server.access.host = canary("host");
        server.access.user = Some(canary("user"));
        server.access.key_file = Some(format!("/home/{}/key", canary("key")).into());
        server.zone = Some(canary("host"));
        server.location.file = canary("file").into();
        server.node_address = Some("203.0.113.77".parse().unwrap());
        server.labels.insert(canary("label"), canary("value"));
        server.repos = Repos {
            version: Some(canary("version")),
            packages: Some(format!("https://{}/deb", canary("packages"))),
            packages_key: Some(canary("packageskey")),
            images: Some(canary("images")),
            ..Repos::default()
        };
    }
    for (at, seen) in snapshot.observed.servers.values_mut().enumerate() {
        seen.host_key = Some(canary("hostkey"));
        let facts = seen.facts.get_or_insert_default();
        facts.hostname = canary("hostname");
        facts.machine = Some(MachineId(canary("machine")));
        facts.cluster = Some(canary("cluster"));
        facts.addresses = vec!["203.0.113.78/24".to_owned()];
        facts.listeners = vec![canary("listener")];
        if at % 2 == 0 {
            seen.error = Some(ConnectError::new(
                ConnectErrorKind::Unreachable,
                &leaky_message(),
                ago(40),
            ));
        }
    }
    for cluster in snapshot.observed.pools.values_mut() {
        cluster.error = Some(leaky_message());
    }
    snapshot.inventory.errors = vec![leaky_message()];
    if let Some(captain) = &mut snapshot.captain {
        captain.holder = format!("{} on jump1", canary("holder"));
        captain.networks = vec!["203.0.113.0/24".to_owned()];
        captain.machine = Some(MachineId(canary("captain")));
        captain.blocked_reason = Some(leaky_message());
        captain.backup_error = Some(leaky_message());
        captain.store_free = Some(pooldeck_model::Bytes(1_000_000));
    }
    snapshot.location = format!("/var/lib/{}/pooldeck.db", canary("place"));
    for run in snapshot.runs.values_mut() {
        run.waiting.insert(
            name("s15"),
            Diagnostic::new(ErrorKind::Unavailable, leaky_message())
                .with_cause(leaky_message())
                .with_hint(leaky_message()),
        );
        run.record.by = "ops1@jump1 from 203.0.113.79".into();
        std::sync::Arc::make_mut(&mut run.record.plan).summary.title =
            format!("grow batch, {}", leaky_message());
    }
    FleetStatus::new(snapshot, fleet::now())
}

/// An error message that contains every canary.
fn leaky_message() -> String {
    let words = [
        "host",
        "user",
        "file",
        "packageskey",
        "images",
        "hostkey",
        "hostname",
        "machine",
        "cluster",
    ];
    let words: Vec<String> = words.map(canary).into();
    format!(
        "no answer from {user}@{host}:22 ({all}) at `/home/{key}/key`, [203.0.113.77]:22, 203.0.113.78/24, fe80::203:0:113:77, https://{packages}/deb, run `ssh -i x {user}`",
        all = words.join(" "),
        user = canary("user"),
        host = canary("host"),
        key = canary("key"),
        packages = canary("packages"),
    )
}

#[test]
fn view_contains_no_sensitive_values() {
    let view = view_of(&fleet_with_canaries());
    let text = serde_json::to_string(&view).unwrap();
    assert!(view.alerts.len() > 10 && !view.runs.is_empty());
    for secret in ["canary", "203.0.113", "fe80", "ssh -i", "key`"] {
        let at = text.find(secret);
        let around = at.map(|at| &text[at.saturating_sub(80)..(at + 60).min(text.len())]);
        assert!(at.is_none(), "`{secret}`: {around:?}");
    }
    assert!(
        text.contains("ops1@jump1") && text.contains("no answer from"),
        "{text}"
    );
}

#[test]
fn redaction_keeps_harmless_text() {
    let world = fleet::world();
    let view = view();
    let pools = |health| view.pools.iter().filter(move |pool| pool.health == health);
    assert_eq!(pools(Health::Degraded).next().unwrap().name, "lab");
    let has_no_path = |alert: &&pooldeck_status::Alert| !alert.message.contains("`/");
    for alert in world.alerts.iter().filter(has_no_path) {
        let hangs = view
            .alerts
            .iter()
            .any(|it| alert.message.starts_with(&it.text));
        assert!(hangs, "{}", alert.message);
    }
    assert_eq!(view.runs[0].title, "grow batch by 2 servers");
    assert_eq!(
        (view.runs[0].by.as_str(), view.runs[0].phase.as_str()),
        ("ops1@jump1", "join s15")
    );
}

#[test]
fn view_of_10000_servers_is_small_and_keeps_the_failure() {
    let mut status = fleet::world();
    status.servers = vec![status.servers[0].clone(); 10_000];
    for (index, row) in status.servers.iter_mut().enumerate() {
        (row.name, row.zone) = (
            name(&format!("s{index}")),
            Some(format!("rack{}", index / 3)),
        );
    }
    status.servers[7654].health = Health::Down;
    let view = view_of(&status);
    let total = &view.map.merged_counts(1)[0];
    assert_eq!((total.nodes, total.others[&Health::Down]), (10_000, 1));
    assert!(serde_json::to_string(&view).unwrap().len() < 120_000);
}

#[test]
fn invalid_file_is_reported_and_last_view_is_kept() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("fleet.wall.json");
    let whole = serde_json::to_string(&view()).unwrap();
    let mut reader = ViewReader::new(vec![file.clone()]);
    assert_eq!(reader.poll(), None);
    assert!(
        reader
            .error
            .as_ref()
            .unwrap()
            .to_string()
            .contains("hint: start a captain")
    );
    // Truncated views and other invalid documents.
    let cuts = (0..whole.trim_end().len())
        .step_by(499)
        .map(|at| whole[..whole.floor_char_boundary(at)].to_owned());
    let others = [
        "null",
        "[]",
        "{\"format\":\"x\"}",
        "\u{0}\u{1}",
        "{\"format\":4}",
    ];
    for text in cuts.chain(others.map(str::to_owned)) {
        drop(fs::remove_file(&file));
        fs::write(&file, &text).unwrap();
        assert_eq!(reader.poll(), None, "{text}");
        let error = reader.error.clone().unwrap();
        assert!(error.message.contains("invalid view"), "{error}");
        let mut model = model_with(view());
        receive(&mut model, None, Some(error));
        assert!(model.view.is_some() && self::text(&model, 80, 24).contains("invalid view"));
    }
    fs::write(&file, vec![b'x'; (1 << 20) + 1]).unwrap();
    assert_eq!(reader.poll(), None);
    assert!(
        reader
            .error
            .as_ref()
            .unwrap()
            .summary()
            .contains("exceeds the 1 MiB limit")
    );
    fs::remove_file(&file).unwrap();
    fs::write(&file, whole).unwrap();
    assert_eq!(reader.poll(), Some(view()));
    assert_eq!((reader.error.clone(), reader.poll()), (None, None));
    assert!(
        ViewReader::new(vec![dir.path().to_owned()])
            .poll()
            .is_none()
    );
}

#[test]
fn reader_follows_the_newest_path() {
    let dir = tempfile::tempdir().unwrap();
    let places = ["readers", "beside"].map(|name| dir.path().join(name));
    let [readers, beside] = places.clone();
    let mut reader = ViewReader::new(places.to_vec());
    assert_eq!(reader.poll(), None);
    assert!(reader.error.as_ref().unwrap().message.ends_with("`beside`"));
    let write = |file: &PathBuf, age: u64| {
        fs::write(file, serde_json::to_string(&view()).unwrap()).unwrap();
        let then = SystemTime::now() - Duration::from_secs(age);
        fs::File::open(file).unwrap().set_modified(then).unwrap();
    };
    write(&readers, 60);
    assert_eq!(reader.poll(), Some(view()));
    // The captain restarted with different options.
    write(&beside, 10);
    assert_eq!(reader.poll(), Some(view()));
    assert_eq!(reader.poll(), None, "unchanged file was read again");
    write(&readers, 0);
    assert_eq!(reader.poll(), Some(view()));
}

#[test]
fn view_is_replaced_atomically_and_group_readable() {
    let dir = tempfile::tempdir().unwrap();
    let target = ViewFile {
        path: dir.path().join("view.json"),
        group: Some(rustix::process::getegid().as_raw()),
        title: None,
    };
    target.write(&view()).unwrap();
    let first = fs::File::open(&target.path).unwrap();
    target.write(&view()).unwrap();
    let mode = fs::metadata(&target.path).unwrap().permissions().mode();
    assert_eq!(mode & 0o7777, 0o640);
    // An open handle still reads the complete previous view.
    let old: WallView = serde_json::from_reader(first).unwrap();
    assert_eq!(old, view());
    assert_eq!(
        fs::read_dir(dir.path()).unwrap().count(),
        1,
        "temporary file was left behind"
    );
    let nowhere = ViewFile {
        path: dir.path().join("not/there.json"),
        ..target
    };
    assert!(nowhere.write(&view()).is_err());
}

#[test]
fn publisher_writes_immediately_and_stops_on_drop() {
    let dir = tempfile::tempdir().unwrap();
    let target = ViewFile {
        path: dir.path().join("view.json"),
        group: None,
        title: Some("room7".to_owned()),
    };
    let store: Arc<MemoryStore> = Arc::new(fleet::store());
    let web = fleet::world().pools.pop().unwrap();
    let mut history = UsageHistory::default();
    history.record(fleet::now(), web.usage, jiff::SignedDuration::from_secs(10));
    store
        .write_cache(&usage::entries(&UsageScope::Pool(web.name), &history))
        .unwrap();
    let publisher = spawn(
        Arc::clone(&store) as Arc<dyn Store>,
        target.clone(),
        fleet::now,
    )
    .unwrap();
    let text = fs::read_to_string(&target.path).unwrap();
    let pool = WallView::parse(&text).unwrap().pools.pop().unwrap();
    for (published, expected) in [(pool.cpu, web.usage.cpu), (pool.memory, web.usage.memory)] {
        assert_eq!(published.current, expected);
        assert_eq!(
            published.trend[118..],
            [None, Some(expected.unwrap().percent())]
        );
    }
    let before = store.revision().unwrap();
    drop(publisher);
    assert_eq!(store.revision().unwrap(), before);
    assert!(store.get(key::STOP).unwrap().is_none());
    assert_eq!(fs::read_to_string(&target.path).unwrap(), text);
}

#[test]
fn feed_rejects_another_format() {
    let line = r#"{"sent":"2026-11-21T12:41:07Z","view":{"format":1}}"#;
    let error = serde_json::from_str::<FeedMessage>(line).unwrap_err();
    assert!(error.to_string().contains("unsupported view format 1"));
}
