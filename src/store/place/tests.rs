
use super::*;

fn defaults_in(dir: &Path, root: bool) -> DefaultLocations {
    DefaultLocations {
        shared: dir.join("shared"),
        private: dir.join("state/pooldeck"),
        root,
    }
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o7777
}

#[test]
fn parses_file_directory_and_memory_specs() {
    let dir = tempfile::tempdir().unwrap();
    let defaults = defaults_in(dir.path(), false);
    let resolve = |spec: &str| StoreLocation::resolve(Some(spec), &defaults);
    let named = dir.path().display();
    assert_eq!(
        resolve(&format!("sqlite:{named}")).unwrap(),
        StoreLocation::Explicit(dir.path().join(FILE_NAME))
    );
    assert_eq!(
        resolve("sqlite:/new/").unwrap(),
        StoreLocation::Explicit(PathBuf::from("/new").join(FILE_NAME))
    );
    assert_eq!(
        resolve("sqlite:/new/x.db").unwrap(),
        StoreLocation::Explicit(PathBuf::from("/new/x.db"))
    );
    assert_eq!(resolve("memory:").unwrap(), StoreLocation::Memory);
    for invalid in [
        "",
        "sqlite:",
        "sqlite",
        "memory",
        "memory:x",
        "etcd:host",
        "/a/path",
    ] {
        let error = resolve(invalid).unwrap_err().to_string();
        assert!(error.contains("hint: `--store sqlite:FILE`"), "{error}");
    }
    let error = resolve("etcd:user:canary@host").unwrap_err().to_string();
    assert!(!error.contains("canary"), "{error}");
}

#[test]
fn defaults_to_shared_store_only_when_writable() {
    let dir = tempfile::tempdir().unwrap();
    let location = |root| StoreLocation::resolve(None, &defaults_in(dir.path(), root)).unwrap();
    assert_eq!(location(true), StoreLocation::Shared(dir.path().join("shared")));
    assert_eq!(
        location(false),
        StoreLocation::Private(dir.path().join("state/pooldeck"))
    );
    fs::create_dir(dir.path().join("shared")).unwrap();
    assert_eq!(location(false), StoreLocation::Shared(dir.path().join("shared")));
}

#[test]
fn private_store_is_owner_only() {
    let dir = tempfile::tempdir().unwrap();
    let private = StoreLocation::Private(dir.path().join("state/pooldeck"));
    let store = private.open().unwrap();
    assert!(
        store.location().starts_with("private store /"),
        "{}",
        store.location()
    );
    assert_eq!(mode(&dir.path().join("state/pooldeck")), 0o700);
    for file in [
        "pooldeck.db",
        "pooldeck.db-wal",
        "pooldeck.db-shm",
        "seen.db",
    ] {
        assert_eq!(
            mode(&dir.path().join("state/pooldeck").join(file)),
            0o600,
            "{file}"
        );
    }
}

#[test]
fn shared_store_is_group_writable_only_with_a_group() {
    let dir = tempfile::tempdir().unwrap();
    let (with, without) = (dir.path().join("with"), dir.path().join("without"));
    create_shared_dir(&without, None).unwrap();
    assert_eq!(mode(&without), 0o700);
    create_shared_dir(&with, Some(rustix::process::getegid().as_raw())).unwrap();
    assert_eq!(mode(&with), 0o2770);
    let _store = StoreLocation::Shared(with.clone()).open().unwrap();
    for file in [
        "pooldeck.db",
        "pooldeck.db-wal",
        "pooldeck.db-shm",
        "seen.db",
    ] {
        assert_eq!(mode(&with.join(file)), 0o660, "{file}");
    }
}

#[test]
fn read_only_prefers_existing_shared_store() {
    let dir = tempfile::tempdir().unwrap();
    let defaults = defaults_in(dir.path(), false);
    let resolve = || StoreLocation::resolve_read_only(None, &defaults).unwrap();
    assert_eq!(resolve(), StoreLocation::Private(defaults.private.clone()));
    assert!(
        resolve().open_read_only().is_err(),
        "a read-only open must not create a store"
    );
    StoreLocation::Shared(defaults.shared.clone()).open().unwrap();
    assert_eq!(resolve(), StoreLocation::Shared(defaults.shared.clone()));
    assert_eq!(
        resolve().open_read_only().unwrap().location(),
        defaults.shared.display().to_string()
    );
}

#[test]
fn group_lookup_matches_exact_name() {
    let text = "root:x:0:\npooldecks:x:7:\npooldeck:x:991:ops1,ops2\n";
    assert_eq!(parse_group_id(text, "pooldeck"), Some(991));
    assert_eq!(parse_group_id(text, "deck"), None);
}

#[test]
fn file_mode_follows_directory_mode() {
    let dir = tempfile::tempdir().unwrap();
    for (dir_mode, file) in [(0o2770, 0o660), (0o755, 0o600), (0o700, 0o600)] {
        fs::set_permissions(dir.path(), Permissions::from_mode(dir_mode)).unwrap();
        assert_eq!(file_mode_in(dir.path()).unwrap(), file);
    }
}
