
use std::{
    fs::{self, DirBuilder, Permissions},
    io,
    os::unix::fs::{DirBuilderExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::Arc,
};

use jiff::Timestamp;

use super::hang::{PublisherHandle, ViewFile, spawn};
use crate::store::{
    Store, StoreError,
    place::{self, DefaultLocations, StoreLocation},
};

/// Default directory when a reader group is set, since that group cannot enter the store's
/// directory.
const SHARED_DIR: &str = "/run/pooldeck-wall";
const FILE_NAME: &str = "view.json";

/// Command-line settings for the view file.
#[derive(Debug, Clone, Default)]
pub struct PublishOptions {
    pub file: Option<PathBuf>,
    /// Name of the Unix group that may read the view.
    pub group: Option<String>,
    /// Title shown in the wall's header.
    pub title: Option<String>,
}

/// Starts publishing to the configured file, the shared directory or next to the store, in that
/// order.
///
/// Returns `None` if the default location is unusable, which must not stop the captain.
///
/// # Errors
/// If an explicitly configured file or group is unusable.
pub fn start(
    store: &Arc<dyn Store>,
    location: &StoreLocation,
    options: PublishOptions,
) -> Result<Option<PublisherHandle>, StoreError> {
    let explicit = options.file.is_some() || options.group.is_some();
    let group = options.group.as_deref().map(group_id).transpose()?;
    let file = match (options.file, group) {
        (Some(file), _) => Some(file),
        (None, Some(group)) => Some(shared_path(Path::new(SHARED_DIR), group)?),
        (None, None) => location.view_path(),
    };
    let Some(file) = file else {
        return Ok(None);
    };
    let target = ViewFile {
        path: file.clone(),
        group,
        title: options.title,
    };
    match spawn(Arc::clone(store), target, Timestamp::now) {
        Ok(handle) => Ok(Some(handle)),
        Err(error) if explicit => Err(StoreError::InvalidLocation(format!(
            "the wall's view cannot be written to `{}`: {error}\nhint: `--view FILE` names another place; its folder must be there, and the captain able to write to it",
            file.display()
        ))),
        Err(error) => {
            tracing::warn!("not publishing the wall view: {error}");
            Ok(None)
        }
    }
}

/// Returns the paths where a captain may publish the view, most likely last. Does not open the
/// store.
///
/// # Errors
/// If the store location is invalid or in memory.
pub fn view_paths(file: Option<PathBuf>, store: Option<&str>) -> Result<Vec<PathBuf>, StoreError> {
    if let Some(file) = file {
        return Ok(vec![file]);
    }
    let location = StoreLocation::resolve_read_only(store, &DefaultLocations::detect()?)?;
    let next_to_store = location.view_path().ok_or_else(|| {
        let text = "a store in memory has no view\nhint: `--view FILE` names the file";
        StoreError::InvalidLocation(text.to_owned())
    })?;
    let shared = Path::new(SHARED_DIR).join(FILE_NAME);
    let shared = store.is_none().then_some(shared);
    Ok(shared.into_iter().chain([next_to_store]).collect())
}

fn group_id(group: &str) -> Result<u32, StoreError> {
    place::group_id(group).ok_or_else(|| {
        StoreError::InvalidLocation(format!(
            "there is no group `{group}` that could read the wall's view\nhint: `groupadd --system {group}`"
        ))
    })
}

/// Returns the view path in `dir`, creating the directory for `group` if needed.
fn shared_path(dir: &Path, group: u32) -> Result<PathBuf, StoreError> {
    create_group_dir(dir, group).map_err(|error| {
        StoreError::InvalidLocation(format!(
            "`{}` cannot be made for those who read the wall's view: {error}\nhint: `RuntimeDirectory=pooldeck-wall` in the captain's unit makes it, or `--view FILE` names another place",
            dir.display()
        ))
    })?;
    Ok(dir.join(FILE_NAME))
}

fn create_group_dir(dir: &Path, group: u32) -> io::Result<()> {
    if dir.is_dir() {
        return Ok(());
    }
    DirBuilder::new().mode(0o700).create(dir)?;
    chown(dir, None, Some(group))?;
    fs::set_permissions(dir, Permissions::from_mode(0o750))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shared_directory_is_restricted_to_the_group() {
        let dir = tempfile::tempdir().unwrap();
        let folder = dir.path().join("pooldeck-wall");
        let gid = rustix::process::getegid().as_raw();
        let file = shared_path(&folder, gid).unwrap();
        assert_eq!(file, folder.join("view.json"));
        let mode = fs::metadata(&folder).unwrap().permissions().mode();
        assert_eq!(mode & 0o7777, 0o750);
        assert!(shared_path(&folder, gid).is_ok());
        let error = shared_path(&dir.path().join("not/there"), gid).unwrap_err();
        assert!(error.to_string().contains("hint: `RuntimeDirectory="));
    }

    #[test]
    fn view_paths_follow_the_explicit_file_or_store() {
        let file = PathBuf::from("/somewhere/view.json");
        assert_eq!(view_paths(Some(file.clone()), None).unwrap(), [file]);
        let next_to_store = view_paths(None, Some("sqlite:/tmp/room.db")).unwrap();
        assert_eq!(next_to_store, [Path::new("/tmp/room.wall.json")]);
        assert!(view_paths(None, Some("memory:")).is_err());
    }
}
