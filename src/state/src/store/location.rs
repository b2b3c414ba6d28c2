//! Resolves the store's location: `--store`, else the system directory, else the user's state
//! directory.

use std::{
    fs,
    fs::{DirBuilder, Permissions},
    os::unix::fs::{DirBuilderExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::Arc,
};

use etcetera::BaseStrategy;
use rustix::fs::{Access, access};

use super::{
    Store, StoreError,
    etcd_url::{self, EtcdUrl},
    memory::MemoryStore,
    migrate,
    sqlite::{FILE_NAME, SqliteStore, companion_path, sibling_path},
    upgrade,
};

/// Members of this group share the system store.
const GROUP: &str = "pooldeck";
/// File name suffix of the wall's view file.
const VIEW_SUFFIX: &str = "wall.json";

/// Returns the mode for a new file in `dir`: 0660 if the directory is group-writable, else 0600.
pub fn file_mode_in(dir: &Path) -> std::io::Result<u32> {
    let shared = fs::metadata(dir)?.permissions().mode() & 0o020 != 0;
    Ok(if shared { 0o660 } else { 0o600 })
}

/// The candidate directories when `--store` is not given.
#[derive(Debug, Clone)]
pub struct DefaultLocations {
    /// The system-wide directory.
    pub shared: PathBuf,
    /// The user's XDG state directory.
    pub private: PathBuf,
    /// Whether this process runs as root and can create the system directory.
    pub root: bool,
}

impl DefaultLocations {
    /// Returns the defaults for the current user. Fails if the user has no home directory.
    pub fn detect() -> Result<Self, StoreError> {
        let state = etcetera::choose_base_strategy()
            .ok()
            .and_then(|base| base.state_dir())
            .ok_or_else(|| {
                StoreError::location(
                    "cannot locate the store: this user has no home directory",
                    "choose a local directory with `--store sqlite:DIR`",
                )
            })?;

        Ok(Self {
            shared: PathBuf::from("/var/lib/pooldeck"),
            private: state.join("pooldeck"),
            root: rustix::process::geteuid().is_root(),
        })
    }

    /// Returns whether this user can create or write to the system directory.
    fn prefers_shared(&self) -> bool {
        self.root || access(&self.shared, Access::WRITE_OK | Access::EXEC_OK).is_ok()
    }
}

/// Where a store is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoreLocation {
    Memory,
    /// A database file given with `--store`.
    Explicit(PathBuf),
    /// The system directory, owned by the `pooldeck` group if it exists.
    Shared(PathBuf),
    /// The user's state directory.
    Private(PathBuf),
    Etcd(Box<EtcdLocation>),
}

/// An etcd store, and the directory of the files that each host keeps for itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EtcdLocation {
    pub url: EtcdUrl,
    pub dir: PathBuf,
    /// Whether `dir` is the system directory.
    pub shared: bool,
}

impl EtcdLocation {
    /// Selects the directory for this host's files, such as the cache: the one set in `url`, or else
    /// `/var/lib/pooldeck` or the user's state directory.
    fn new(url: EtcdUrl, defaults: &DefaultLocations) -> Self {
        let shared = url.dir.is_none() && defaults.prefers_shared();
        let default = if shared {
            &defaults.shared
        } else {
            &defaults.private
        };
        let dir = url.dir.clone().unwrap_or_else(|| default.clone());
        Self { url, dir, shared }
    }

    /// Returns `DIR/etcd-PREFIX.NAME`, so that stores can share a directory.
    pub fn local_file(&self, name: &str) -> PathBuf {
        self.dir.join(format!("etcd-{}.{name}", self.url.prefix))
    }

    pub fn cache_file(&self) -> PathBuf {
        self.local_file("cache.db")
    }

    #[cfg(feature = "etcd")]
    fn open(&self, mode: OpenMode) -> Result<Option<Arc<dyn Store>>, StoreError> {
        if mode != OpenMode::ReadOnly {
            let created = if self.shared {
                create_shared_dir(&self.dir, group_id(GROUP))
            } else {
                create_private_dir(&self.dir)
            };
            created.map_err(|error| create_error(&self.dir, &error))?;
        }

        let store = super::etcd::EtcdStore::open(self, mode)?;
        Ok(store.map(|store| Arc::new(store) as Arc<dyn Store>))
    }

    #[cfg(not(feature = "etcd"))]
    fn open(&self, _: OpenMode) -> Result<Option<Arc<dyn Store>>, StoreError> {
        Err(StoreError::location(
            format!(
                "cannot open {}: this pooldeck was built without etcd support",
                self.url
            ),
            "install protoc, then run `cargo install --locked --path . --features etcd`",
        ))
    }
}

/// How [`StoreLocation::open_as`] opens a store.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OpenMode {
    ReadOnly,
    /// For writing, if it exists.
    Existing,
    /// For writing, creating it if necessary.
    Create,
}

impl StoreLocation {
    /// Parses `--store` (`memory:`, `sqlite:FILE`, `sqlite:DIR` or an [`EtcdUrl`]), or picks a
    /// default. A path is a directory if it exists as one or ends in `/`.
    pub fn resolve(spec: Option<&str>, defaults: &DefaultLocations) -> Result<Self, StoreError> {
        let Some(spec) = spec else {
            return Ok(if defaults.prefers_shared() {
                Self::Shared(defaults.shared.clone())
            } else {
                Self::Private(defaults.private.clone())
            });
        };

        if let Some(rest) = spec.strip_prefix(etcd_url::SCHEME) {
            let url = EtcdUrl::parse(rest, |name| std::env::var_os(name).map(PathBuf::from))?;
            return Ok(Self::Etcd(Box::new(EtcdLocation::new(url, defaults))));
        }

        match spec.split_once(':') {
            Some(("memory", "")) => Ok(Self::Memory),
            Some(("sqlite", path)) if !path.is_empty() => Ok(Self::Explicit(
                if path.ends_with('/') || Path::new(path).is_dir() {
                    Path::new(path).join(FILE_NAME)
                } else {
                    PathBuf::from(path)
                },
            )),
            // Print only the scheme: the rest may contain a password.
            scheme => Err(StoreError::location(
                format!(
                    "invalid store location `{}`",
                    scheme.map_or_else(|| spec.to_owned(), |(scheme, _)| format!("{scheme}:…"))
                ),
                "use `--store sqlite:FILE`, `--store sqlite:DIR`, `--store etcd://HOST,HOST,HOST/PREFIX` or `--store memory:`",
            )),
        }
    }

    /// Like [`StoreLocation::resolve`], but prefers the system store whenever it is readable.
    pub fn resolve_read_only(
        spec: Option<&str>,
        defaults: &DefaultLocations,
    ) -> Result<Self, StoreError> {
        let readable = access(defaults.shared.join(FILE_NAME), Access::READ_OK).is_ok();
        match spec {
            None if readable => Ok(Self::Shared(defaults.shared.clone())),
            _ => Self::resolve(spec, defaults),
        }
    }

    /// Like [`Store::local_file`], but works even if the store cannot be opened.
    pub fn local_file(&self, name: &str) -> Option<PathBuf> {
        match self {
            Self::Etcd(location) => Some(location.local_file(name)),
            _ => Some(sibling_path(&self.file()?, name)),
        }
    }

    /// Returns the database path, or `None` if the store is not in SQLite.
    pub fn file(&self) -> Option<PathBuf> {
        match self {
            Self::Memory | Self::Etcd(_) => None,
            Self::Explicit(file) => Some(file.clone()),
            Self::Shared(dir) | Self::Private(dir) => Some(dir.join(FILE_NAME)),
        }
    }

    /// Opens the store for writing. A SQLite store is created if necessary. An etcd store is not,
    /// because a mistyped prefix would look like a lost fleet.
    ///
    /// # Errors
    /// Also fails if the store needs an upgrade, or the fleet was migrated to another store.
    pub fn open(&self) -> Result<Arc<dyn Store>, StoreError> {
        let store = self.open_writable()?;
        upgrade::require_current(&*store)?;
        migrate::require_not_migrated(&*store)?;
        Ok(store)
    }

    /// Returns `None` if the store does not exist and `mode` does not create it. Unlike
    /// [`Self::open`], it accepts the source of a migration.
    pub fn open_as(&self, mode: OpenMode) -> Result<Option<Arc<dyn Store>>, StoreError> {
        let store = self.open_for_upgrade(mode)?;
        if let Some(store) = &store {
            upgrade::require_current(store.as_ref())?;
        }
        Ok(store)
    }

    /// Like [`Self::open_as`], but also accepts a format that [`upgrade::Upgrade`] can convert.
    pub fn open_for_upgrade(&self, mode: OpenMode) -> Result<Option<Arc<dyn Store>>, StoreError> {
        let is_missing = self.file().is_some_and(|file| !file.exists());
        match (self, mode) {
            (Self::Etcd(etcd), _) => etcd.open(mode),
            (_, OpenMode::ReadOnly | OpenMode::Existing) if is_missing => Ok(None),
            (_, OpenMode::ReadOnly) => self.open_reader().map(Some),
            _ => self.open_writable().map(Some),
        }
    }

    /// Returns the error for a store that does not exist.
    pub fn not_found(&self) -> StoreError {
        StoreError::location(
            format!("there is no store at {}", self.display_name()),
            "check `--store`; a captain creates a new store when it starts",
        )
    }

    /// Opens the backend for writing, even if the store needs an upgrade or was migrated.
    fn open_writable(&self) -> Result<Arc<dyn Store>, StoreError> {
        Ok(match self {
            Self::Etcd(etcd) => etcd
                .open(OpenMode::Existing)?
                .ok_or_else(|| self.not_found())?,
            Self::Memory => Arc::new(MemoryStore::new()?),
            Self::Explicit(file) => Arc::new(SqliteStore::open(file)?),
            Self::Shared(dir) => {
                create_shared_dir(dir, group_id(GROUP))
                    .map_err(|error| create_error(dir, &error))?;
                Arc::new(
                    SqliteStore::open(&dir.join(FILE_NAME))?.with_display_name(self.display_name()),
                )
            }
            Self::Private(dir) => {
                create_private_dir(dir).map_err(|error| create_error(dir, &error))?;
                Arc::new(
                    SqliteStore::open(&dir.join(FILE_NAME))?.with_display_name(self.display_name()),
                )
            }
        })
    }

    /// Opens an existing store for reading.
    pub fn open_read_only(&self) -> Result<Arc<dyn Store>, StoreError> {
        let store = self.open_reader()?;
        upgrade::require_current(&*store)?;
        Ok(store)
    }

    /// Opens the backend for reading, even if the store needs an upgrade.
    fn open_reader(&self) -> Result<Arc<dyn Store>, StoreError> {
        Ok(match self {
            Self::Memory => Arc::new(MemoryStore::new()?),
            Self::Explicit(file) => Arc::new(SqliteStore::open_read_only(file)?),
            Self::Etcd(etcd) => etcd
                .open(OpenMode::ReadOnly)?
                .ok_or_else(|| self.not_found())?,
            Self::Shared(dir) | Self::Private(dir) => Arc::new(
                SqliteStore::open_read_only(&dir.join(FILE_NAME))?
                    .with_display_name(self.display_name()),
            ),
        })
    }

    /// Returns the default path of the wall's view file, or `None` for an in-memory store.
    pub fn view_path(&self) -> Option<PathBuf> {
        match self {
            Self::Memory => None,
            Self::Etcd(etcd) => Some(etcd.local_file(VIEW_SUFFIX)),
            Self::Explicit(file) => Some(companion_path(file, VIEW_SUFFIX)),
            Self::Shared(dir) | Self::Private(dir) => {
                Some(dir.join(FILE_NAME).with_extension(VIEW_SUFFIX))
            }
        }
    }

    /// Returns the location for messages.
    pub fn display_name(&self) -> String {
        match self {
            Self::Etcd(etcd) => etcd.url.to_string(),
            Self::Memory => "memory".to_owned(),
            Self::Explicit(path) | Self::Shared(path) => path.display().to_string(),
            Self::Private(path) => format!("private store {}", path.display()),
        }
    }
}

fn create_error(dir: &Path, error: &std::io::Error) -> StoreError {
    StoreError::io("create store directory", dir, error)
}

/// Creates a directory, and any missing parents, that only this user can access.
fn create_private_dir(dir: &Path) -> std::io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)
}

/// Creates the system directory: setgid and group-writable if `group` is given, else root-only.
fn create_shared_dir(dir: &Path, group: Option<u32>) -> std::io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }

    // The directory stays private until it has the right group.
    DirBuilder::new().mode(0o700).create(dir)?;
    if let Some(group) = group {
        chown(dir, None, Some(group))?;
        fs::set_permissions(dir, Permissions::from_mode(0o2770))?;
    }
    Ok(())
}

/// Looks up a GID in `/etc/group`. Groups known only to a directory service are not found; the
/// administrator must then create the directory.
pub fn group_id(name: &str) -> Option<u32> {
    parse_group_id(&fs::read_to_string("/etc/group").unwrap_or_default(), name)
}

fn parse_group_id(groups: &str, name: &str) -> Option<u32> {
    groups.lines().find_map(|line| {
        // NAME:PASSWORD:GID:MEMBERS
        let mut fields = line.split(':');
        if fields.next() != Some(name) {
            return None;
        }
        fields.nth(1)?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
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
            assert!(error.contains("hint: use `--store sqlite:FILE`"), "{error}");
        }
        let error = resolve("etcd:user:canary@host").unwrap_err().to_string();
        assert!(!error.contains("canary"), "{error}");
    }

    #[cfg(not(feature = "etcd"))]
    #[test]
    fn etcd_store_names_the_missing_feature() {
        let defaults = defaults_in(Path::new("/nonexistent"), false);
        let location = StoreLocation::resolve(Some("etcd://localhost/x"), &defaults).unwrap();
        let error = location.open().err().unwrap().to_string();
        assert!(error.contains("--features etcd"), "{error}");
    }

    #[test]
    fn defaults_to_shared_store_only_when_writable() {
        let dir = tempfile::tempdir().unwrap();
        let location = |root| StoreLocation::resolve(None, &defaults_in(dir.path(), root)).unwrap();
        assert_eq!(
            location(true),
            StoreLocation::Shared(dir.path().join("shared"))
        );
        assert_eq!(
            location(false),
            StoreLocation::Private(dir.path().join("state/pooldeck"))
        );
        fs::create_dir(dir.path().join("shared")).unwrap();
        assert_eq!(
            location(false),
            StoreLocation::Shared(dir.path().join("shared"))
        );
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
            "cache.db",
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
            "cache.db",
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
        StoreLocation::Shared(defaults.shared.clone())
            .open()
            .unwrap();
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
}
