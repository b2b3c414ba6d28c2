//! Resolves the store's location: `--store`, else the system directory, else the user's state
//! directory.

use std::{
    fs::{self, DirBuilder, Permissions},
    os::unix::fs::{DirBuilderExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::Arc,
};

use etcetera::BaseStrategy;
use rustix::fs::{Access, access};

use super::{
    Store, StoreError,
    memory::MemoryStore,
    sqlite::{FILE_NAME, SqliteStore, companion_path},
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
                StoreError::InvalidLocation(
                    "this user has no home, so no store can be in it\nhint: name a place with `--store sqlite:DIR`"
                        .to_owned(),
                )
            })?;
        Ok(Self {
            shared: PathBuf::from("/var/lib/pooldeck"),
            private: state.join("pooldeck"),
            root: rustix::process::geteuid().is_root(),
        })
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
}

impl StoreLocation {
    /// Parses `--store` (`memory:`, `sqlite:FILE` or `sqlite:DIR`), or picks a default. A path is a
    /// directory if it exists as one or ends in `/`.
    pub fn resolve(spec: Option<&str>, defaults: &DefaultLocations) -> Result<Self, StoreError> {
        let Some(spec) = spec else {
            let writable = access(&defaults.shared, Access::WRITE_OK | Access::EXEC_OK).is_ok();
            return Ok(if defaults.root || writable {
                Self::Shared(defaults.shared.clone())
            } else {
                Self::Private(defaults.private.clone())
            });
        };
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
            scheme => Err(StoreError::InvalidLocation(format!(
                "`{}` is no store\nhint: `--store sqlite:FILE`, `--store sqlite:DIR` or `--store memory:`",
                scheme.map_or_else(|| spec.to_owned(), |(scheme, _)| format!("{scheme}:…"))
            ))),
        }
    }

    /// Like [`StoreLocation::resolve`], but prefers the system store whenever it is readable.
    pub fn resolve_read_only(spec: Option<&str>, defaults: &DefaultLocations) -> Result<Self, StoreError> {
        let readable = access(defaults.shared.join(FILE_NAME), Access::READ_OK).is_ok();
        match spec {
            None if readable => Ok(Self::Shared(defaults.shared.clone())),
            _ => Self::resolve(spec, defaults),
        }
    }

    /// Returns the database path, or `None` for an in-memory store.
        pub fn file(&self) -> Option<PathBuf> {
        match self {
            Self::Memory => None,
            Self::Explicit(file) => Some(file.clone()),
            Self::Shared(dir) | Self::Private(dir) => Some(dir.join(FILE_NAME)),
        }
    }

    /// Opens the store, creating it if necessary.
    pub fn open(&self) -> Result<Arc<dyn Store>, StoreError> {
        Ok(match self {
            Self::Memory => Arc::new(MemoryStore::new()?),
            Self::Explicit(file) => Arc::new(SqliteStore::open(file)?),
            Self::Shared(dir) => {
                create_shared_dir(dir, group_id(GROUP)).map_err(|error| create_error(dir, &error))?;
                Arc::new(SqliteStore::open(&dir.join(FILE_NAME))?.with_display_name(self.display_name()))
            }
            Self::Private(dir) => {
                let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
                created.map_err(|error| create_error(dir, &error))?;
                Arc::new(SqliteStore::open(&dir.join(FILE_NAME))?.with_display_name(self.display_name()))
            }
        })
    }

    /// Opens an existing store for reading.
    pub fn open_read_only(&self) -> Result<Arc<dyn Store>, StoreError> {
        Ok(match self {
            Self::Memory => Arc::new(MemoryStore::new()?),
            Self::Explicit(file) => Arc::new(SqliteStore::open_read_only(file)?),
            Self::Shared(dir) | Self::Private(dir) => {
                Arc::new(SqliteStore::open_read_only(&dir.join(FILE_NAME))?.with_display_name(self.display_name()))
            }
        })
    }

    /// Returns the default path of the wall's view file, or `None` for an in-memory store.
        pub fn view_path(&self) -> Option<PathBuf> {
        match self {
            Self::Memory => None,
            Self::Explicit(file) => Some(companion_path(file, VIEW_SUFFIX)),
            Self::Shared(dir) | Self::Private(dir) => Some(dir.join(FILE_NAME).with_extension(VIEW_SUFFIX)),
        }
    }

    fn display_name(&self) -> String {
        match self {
            Self::Memory => "memory".to_owned(),
            Self::Explicit(path) | Self::Shared(path) => path.display().to_string(),
            Self::Private(path) => format!("private store {}", path.display()),
        }
    }
}

fn create_error(dir: &Path, error: &std::io::Error) -> StoreError {
    StoreError::InvalidLocation(format!(
        "no store can be made at `{}`: {error}\nhint: name a place with `--store sqlite:DIR`",
        dir.display()
    ))
}

/// Creates the system directory: setgid and group-writable if `group` is given, else root-only.
fn create_shared_dir(dir: &Path, group: Option<u32>) -> std::io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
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
        let mut fields = line.split(':');
        (fields.next() == Some(name)).then(|| fields.nth(1)?.parse().ok())?
    })
}

#[cfg(test)]
mod tests;
