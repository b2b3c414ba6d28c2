//! Redaction, publishing and parsing of the view file.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::PathBuf,
    sync::Arc,
    time::{Duration, SystemTime},
};

use pooldeck::model::Diagnostic;
use pooldeck::model::ErrorKind;
use pooldeck::{
    model::{ConnectError, ConnectErrorKind, MachineId, Repos},
    status::Health,
    store::{Store, memory::MemoryStore, record::key, snapshot::Snapshot},
    tui::FleetStatus,
    wall::{
        WallView,
        feed::{FeedMessage, ViewReader},
        publish::{ViewFile, spawn},
        view::FORMAT,
    },
};

use super::{hear, shows, text, view};
use crate::tui::{
    fixture,
    fixture::{ago, name},
};

/// A word that must never hang on a wall, and looks like a word.
fn canary(of: &str) -> String {
    format!("canary{of}")
}

/// The room with a canary in each field that says how to reach a server, and in all that a server says of itself.
fn room_of_canaries() -> FleetStatus {
    let mut snapshot = Snapshot::read(&fixture::store()).unwrap();
    let all = [&mut snapshot.inventory.servers, &mut snapshot.fleet.servers];
    for server in all
        .into_iter()
        .flat_map(std::collections::BTreeMap::values_mut)
    {
        server.access.host = canary("host");
        server.access.user = Some(canary("user"));
        server.access.key_file = Some(format!("/home/{}/key", canary("key")).into());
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
                &everything(),
                ago(40),
            ));
        }
    }
    for cluster in snapshot.observed.pools.values_mut() {
        cluster.error = Some(everything());
    }
    snapshot.inventory.problems = vec![everything()];
    if let Some(captain) = &mut snapshot.captain {
        captain.holder = format!("{} on jump1", canary("holder"));
        captain.networks = vec!["203.0.113.0/24".to_owned()];
        captain.machine = Some(MachineId(canary("captain")));
        captain.blocked_reason = Some(everything());
        captain.backup_error = Some(everything());
        captain.store_free = Some(pooldeck::model::Bytes(1_000_000));
    }
    snapshot.location = format!("/var/lib/{}/pooldeck.db", canary("place"));
    for run in snapshot.runs.values_mut() {
        run.waiting.insert(
            name("s15"),
            Diagnostic::new(ErrorKind::Unavailable, everything())
                .with_cause(everything())
                .with_hint(everything()),
        );
        run.record.by = format!("ops1@jump1 from {}", "203.0.113.79");
        std::sync::Arc::make_mut(&mut run.record.plan).summary.title =
            format!("grow batch, {}", everything());
    }
    FleetStatus::new(snapshot, fixture::now())
}

/// A sentence that says all of it at once, in one line, as errors do.
fn everything() -> String {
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
fn nothing_that_leads_to_a_server_hangs_on_the_wall() {
    let view = WallView::new(&room_of_canaries(), fixture::now(), None);
    let text = serde_json::to_string(&view).unwrap();
    assert!(view.problems.len() > 10 && !view.runs.is_empty());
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
fn what_people_may_read_is_read_as_it_is() {
    let world = fixture::world();
    let view = view();
    let pools = |light| view.pools.iter().filter(move |pool| pool.light == light);
    assert_eq!(pools(Health::Degraded).next().unwrap().name, "lab");
    let has_no_path = |problem: &&pooldeck::status::Problem| !problem.message.contains("`/");
    for problem in world.problems.iter().filter(has_no_path) {
        let hangs = view
            .problems
            .iter()
            .any(|it| problem.message.starts_with(&it.text));
        assert!(hangs, "{}", problem.message);
    }
    assert_eq!(view.runs[0].title, "grow batch by 2 servers");
    assert_eq!(
        (view.runs[0].by.as_str(), view.runs[0].phase.as_str()),
        ("ops1@jump1", "join s15")
    );
}

#[test]
fn the_walls_numbers_are_the_decks() {
    let world = fixture::world();
    for pool in view().pools {
        let row = world.pool(&pool.name.parse().unwrap()).unwrap();
        let value = |figure: Option<pooldeck::status::Total>| figure.map(|it| it.value);
        assert_eq!(
            (pool.cpu_milli.used, pool.cpu_milli.max),
            (value(row.cpus.used), value(row.cpus.allocatable))
        );
        assert_eq!(
            (pool.memory_bytes.used, pool.memory_bytes.max),
            (value(row.memory.used), value(row.memory.allocatable))
        );
        assert_eq!((pool.light, pool.state.as_str()), (row.health, row.state));
    }
}

#[test]
fn a_view_of_this_release_can_be_read_by_every_later_one() {
    let golden = include_str!("view-1.json");
    if std::env::var("POOLDECK_GOLDEN").is_ok_and(|it| it == "write") {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/deck/wall/view-1.json");
        fs::write(path, serde_json::to_string_pretty(&view()).unwrap() + "\n").unwrap();
        return;
    }
    let view = WallView::parse(golden).unwrap();
    assert_eq!(view, self::view());
    let text = serde_json::to_string_pretty(&view).unwrap() + "\n";
    assert_eq!(
        golden, text,
        "a format is additive: a later release writes more, and this file stays"
    );
}

#[test]
fn a_later_release_may_say_more_and_use_words_that_are_new() {
    let mut later: serde_json::Value = serde_json::from_str(include_str!("view-1.json")).unwrap();
    later["mood"] = "good".into();
    later["pools"][0]["light"] = "haunted".into();
    later.as_object_mut().unwrap().remove("servers");
    let view = WallView::parse(&later.to_string()).unwrap();
    assert_eq!(view.pools[0].light, Health::Unknown);
    later["format"] = (FORMAT + 1).into();
    let reason = WallView::parse(&later.to_string()).unwrap_err();
    assert_eq!(
        reason,
        "the view has format 2 and this pooldeck knows 1\nhint: use the captain's version of pooldeck here, too"
    );
}

#[test]
fn a_file_that_is_no_view_is_a_sentence_on_the_wall_and_the_last_view_stays() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("room.wall.json");
    let whole = include_str!("view-1.json");
    let mut reader = ViewReader::new(vec![file.clone()]);
    assert_eq!(reader.poll(), None);
    assert!(
        reader
            .error
            .as_ref()
            .unwrap()
            .contains("hint: is a captain there?")
    );
    // Every way to cut it off, and things that are not it.
    let cuts = (0..whole.trim_end().len())
        .step_by(29)
        .map(|at| whole[..at].to_owned());
    let others = [
        "null",
        "[]",
        "{\"format\":\"x\"}",
        "\u{0}\u{1}",
        "{\"format\":1}",
    ];
    for text in cuts.chain(others.map(str::to_owned)) {
        drop(fs::remove_file(&file));
        fs::write(&file, &text).unwrap();
        assert_eq!(reader.poll(), None, "{text}");
        let trouble = reader.error.clone().unwrap();
        assert!(trouble.contains("what was read is "), "{trouble}");
        let mut model = shows(view());
        hear(&mut model, None, Some(&trouble));
        assert!(model.view.is_some() && self::text(&model, 80, 24).contains("what was read"));
    }
    fs::write(&file, vec![b'x'; (1 << 20) + 1]).unwrap();
    assert_eq!(reader.poll(), None);
    assert!(
        reader
            .error
            .as_ref()
            .unwrap()
            .contains("larger than any view")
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
fn the_view_is_found_also_where_a_captain_that_comes_later_writes_it() {
    let dir = tempfile::tempdir().unwrap();
    let places = ["readers", "beside"].map(|name| dir.path().join(name));
    let [readers, beside] = places.clone();
    let mut reader = ViewReader::new(places.to_vec());
    assert_eq!(reader.poll(), None);
    assert!(reader.error.as_ref().unwrap().starts_with("`beside`"));
    let write = |file: &PathBuf, age: u64| {
        fs::write(file, include_str!("view-1.json")).unwrap();
        let then = SystemTime::now() - Duration::from_secs(age);
        fs::File::open(file).unwrap().set_modified(then).unwrap();
    };
    write(&readers, 60);
    assert_eq!(reader.poll(), Some(view()));
    // Started in another way since.
    write(&beside, 10);
    assert_eq!(reader.poll(), Some(view()));
    assert_eq!(reader.poll(), None, "the same again");
    write(&readers, 0);
    assert_eq!(reader.poll(), Some(view()));
}

#[test]
fn a_line_of_the_feed_is_one_line() {
    let feed = FeedMessage {
        sent: fixture::now(),
        view: Some(view()),
        trouble: None,
    };
    let line = serde_json::to_string(&feed).unwrap();
    assert!(!line.contains('\n'));
    assert_eq!(serde_json::from_str::<FeedMessage>(&line).unwrap(), feed);
    let beat: FeedMessage = serde_json::from_str("{\"sent\":\"2026-11-21T12:41:07Z\"}").unwrap();
    assert_eq!((beat.view, beat.trouble), (None, None));
}

#[test]
fn the_view_is_renamed_into_place_for_its_group_to_read_and_nobody_else() {
    let dir = tempfile::tempdir().unwrap();
    let hook = ViewFile {
        path: dir.path().join("view.json"),
        group: Some(rustix::process::getegid().as_raw()),
        title: None,
    };
    hook.write(&view()).unwrap();
    let first = fs::File::open(&hook.path).unwrap();
    hook.write(&view()).unwrap();
    let mode = fs::metadata(&hook.path).unwrap().permissions().mode();
    assert_eq!(mode & 0o7777, 0o640);
    // Whoever had opened the first one reads that to its end.
    let old: WallView = serde_json::from_reader(first).unwrap();
    assert_eq!(old, view());
    assert_eq!(
        fs::read_dir(dir.path()).unwrap().count(),
        1,
        "nothing else is left"
    );
    let nowhere = ViewFile {
        path: dir.path().join("not/there.json"),
        ..hook
    };
    assert!(nowhere.write(&view()).is_err());
}

#[test]
fn a_view_hangs_before_the_captain_acts_and_nobody_writes_it_after_its_end() {
    let dir = tempfile::tempdir().unwrap();
    let hook = ViewFile {
        path: dir.path().join("view.json"),
        group: None,
        title: Some("room7".to_owned()),
    };
    let store: Arc<MemoryStore> = Arc::new(fixture::store());
    let hanging = spawn(
        Arc::clone(&store) as Arc<dyn Store>,
        hook.clone(),
        fixture::now,
    )
    .unwrap();
    let text = fs::read_to_string(&hook.path).unwrap();
    assert_eq!(WallView::parse(&text).unwrap(), view());
    let before = store.revision().unwrap();
    drop(hanging);
    assert_eq!(store.revision().unwrap(), before);
    assert!(store.get(key::STOP).unwrap().is_none());
    assert_eq!(fs::read_to_string(&hook.path).unwrap(), text);
}
