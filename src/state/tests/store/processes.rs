//! Several processes sharing one store. Each test re-executes itself as the child, passing the
//! store's path in `POOLDECK_TEST_STORE`.

use std::{
    collections::{BTreeMap, BTreeSet},
    env, fs,
    io::{BufRead, BufReader},
    os::unix::{fs::PermissionsExt, process::CommandExt},
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread,
    time::{Duration, Instant},
};

use pooldeck_state::store::{Commit, Store, StoreError, sqlite::SqliteStore};

const STORE: &str = "POOLDECK_TEST_STORE";

/// Returns the store's path in a child process, or `None` in the parent.
fn child_store_path() -> Option<PathBuf> {
    env::var_os(STORE).map(PathBuf::from)
}

fn child_command(program: &Path, test: &str, store: &Path) -> Command {
    let mut command = Command::new(program);
    command
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .env(STORE, store)
        .stdout(Stdio::piped());
    command
}

fn spawn_child(test: &str, store: &Path) -> Child {
    child_command(&env::current_exe().unwrap(), test, store)
        .spawn()
        .unwrap()
}

/// Yields the text after `marker` in each line of the child's output.
fn output_after<'a>(child: &'a mut Child, marker: &'a str) -> impl Iterator<Item = String> + 'a {
    let lines = BufReader::new(child.stdout.as_mut().unwrap()).lines();
    lines.filter_map(move |line| Some(line.unwrap().split_once(marker)?.1.to_owned()))
}

fn put(store: &dyn Store, key: &str, value: &str) -> Result<(), StoreError> {
    store.commit(&Commit {
        writes: BTreeMap::from([(key.to_owned(), Some(value.to_owned()))]),
        ..Commit::default()
    })
}

#[test]
fn acknowledged_commits_survive_sigkill() {
    if let Some(file) = child_store_path() {
        let store = SqliteStore::open(&file).unwrap();
        let epoch = store.campaign("writer").unwrap();
        for number in 0.. {
            let pair = |side| (format!("{side}/{number:06}"), Some("x".repeat(200)));
            let commit = Commit {
                writes: BTreeMap::from([pair("left"), pair("right")]),
                epoch,
                ..Commit::default()
            };
            store.commit(&commit).unwrap();
            println!("committed {number:06}");
        }
    }
    let dir = tempfile::tempdir().unwrap();
    for round in 1..=5 {
        let file = dir.path().join(format!("{round}.db"));
        let mut writer = spawn_child("processes::acknowledged_commits_survive_sigkill", &file);
        let mut acknowledged: Vec<String> = output_after(&mut writer, "committed ")
            .take(17 * round)
            .collect();
        writer.kill().unwrap();
        acknowledged.extend(output_after(&mut writer, "committed "));
        writer.wait().unwrap();
        assert!(acknowledged.len() >= 17 * round);

        let store = SqliteStore::open(&file).unwrap();
        let side = |side: &str| -> BTreeSet<String> {
            let keys = store.list(side).unwrap().into_keys();
            keys.map(|key| key[side.len()..].to_owned()).collect()
        };
        let kept = side("left/");
        assert_eq!(kept, side("right/"), "commits are atomic");
        for number in acknowledged.iter().filter(|number| number.len() == 6) {
            assert!(kept.contains(number), "{number} was acknowledged");
        }
        assert_eq!(
            store.campaign("other").unwrap(),
            None,
            "the lease outlives its holder"
        );
    }
}

#[test]
fn concurrent_creation_yields_one_fleet() {
    const TEST: &str = "processes::concurrent_creation_yields_one_fleet";
    if let Some(file) = child_store_path() {
        let store = SqliteStore::open(&file).unwrap();
        put(&store, &format!("process/{}", std::process::id()), "here").unwrap();
        println!("fleet {}", store.fleet());
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("pooldeck.db");
    let mut children: Vec<Child> = (0..6).map(|_| spawn_child(TEST, &file)).collect();
    let fleets: BTreeSet<String> = children
        .iter_mut()
        .flat_map(|child| output_after(child, "fleet ").collect::<Vec<_>>())
        .collect();
    for child in &mut children {
        assert!(child.wait().unwrap().success());
    }
    assert_eq!(fleets.len(), 1, "{fleets:?}");
    assert_eq!(
        SqliteStore::open(&file)
            .unwrap()
            .list("process/")
            .unwrap()
            .len(),
        6
    );
}

#[test]
fn commits_are_visible_across_processes() {
    if let Some(file) = child_store_path() {
        let store = SqliteStore::open(&file).unwrap();
        let epoch = store.campaign("the other process").unwrap().unwrap();
        let mut version = store.version().unwrap();
        println!("captain {epoch}");
        loop {
            let now = store.version().unwrap();
            if now != version && store.get("ask/1").unwrap().is_some() {
                put(&store, "answer/1", "done").unwrap();
                return;
            }
            version = now;
            thread::sleep(Duration::from_millis(5));
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("pooldeck.db");
    let store = SqliteStore::open(&file).unwrap();
    let mut other = spawn_child("processes::commits_are_visible_across_processes", &file);
    assert_eq!(output_after(&mut other, "captain ").next().unwrap(), "1");
    assert_eq!(store.campaign("this one").unwrap(), None);
    assert_eq!(store.lease().unwrap().unwrap().holder, "the other process");
    put(&store, "ask/1", "please").unwrap();
    let start = Instant::now();
    while store.get("answer/1").unwrap().is_none() {
        assert!(
            start.elapsed() < Duration::from_mins(2),
            "timed out waiting for the child"
        );
        thread::sleep(Duration::from_millis(5));
    }
    assert!(other.wait().unwrap().success());
}

#[test]
fn read_only_user_can_read_without_a_writer() {
    const TEST: &str = "processes::read_only_user_can_read_without_a_writer";
    const NOBODY: u32 = 65534;
    if let Some(file) = child_store_path() {
        assert!(
            fs::File::options().append(true).open(&file).is_err(),
            "the file must be read-only"
        );
        let store = SqliteStore::open_read_only(&file).unwrap();
        let version = store.version().unwrap();
        println!("reads {}", store.get("a").unwrap().unwrap().value);
        assert_eq!(store.read_cache("").unwrap().len(), 1);
        let start = Instant::now();
        while store.get("a").unwrap().unwrap().value == "1" {
            assert!(
                start.elapsed() < Duration::from_mins(2),
                "timed out waiting for the update"
            );
            thread::sleep(Duration::from_millis(5));
        }
        assert_ne!(store.version().unwrap(), version);
        println!("then {}", store.get("a").unwrap().unwrap().value);
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("pooldeck.db");
    let captain = SqliteStore::open(&file).unwrap();
    put(&captain, "a", "1").unwrap();
    captain
        .write_cache(&BTreeMap::from([("s".to_owned(), Some("up".to_owned()))]))
        .unwrap();
    drop(captain);
    // Copy the test binary to where another user can run it. Use `cp`: a child forked by a
    // concurrent test would inherit our write descriptor and cause ETXTBSY.
    let program = dir.path().join("program");
    let copied = Command::new("cp")
        .arg(env::current_exe().unwrap())
        .arg(&program)
        .status()
        .unwrap();
    assert!(copied.success());
    let set_modes = |file_mode, dir_mode| {
        let files = [
            "pooldeck.db",
            "pooldeck.db-wal",
            "pooldeck.db-shm",
            "cache.db",
            "cache.db-wal",
            "cache.db-shm",
        ];
        for file in files {
            fs::set_permissions(dir.path().join(file), fs::Permissions::from_mode(file_mode))
                .unwrap();
        }
        fs::set_permissions(dir.path(), fs::Permissions::from_mode(dir_mode)).unwrap();
    };
    set_modes(0o444, 0o555);
    let mut wall = child_command(&program, TEST, &file);
    // Root bypasses file permissions.
    if rustix::process::geteuid().is_root() {
        wall.uid(NOBODY).gid(NOBODY);
    }
    let mut wall = wall.spawn().unwrap();
    assert_eq!(output_after(&mut wall, "reads ").next().unwrap(), "1");
    set_modes(0o644, 0o755);
    put(&SqliteStore::open(&file).unwrap(), "a", "2").unwrap();
    assert_eq!(output_after(&mut wall, "then ").next().unwrap(), "2");
    assert!(wall.wait().unwrap().success());
}
