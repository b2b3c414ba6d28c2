
use std::{
    fs::{self, Permissions},
    io::ErrorKind,
    os::unix::fs::{OpenOptionsExt, PermissionsExt},
    path::Path,
};

use rusqlite::{Connection, config::DbConfig};
use rustix::fs::OFlags;

use super::{
    file::{SyncMode, connect_writer},
    schema::Schema,
};
use crate::store::{StoreError, place::file_mode_in};

/// Creates the database if it does not exist. It is built under a temporary name, so other
/// processes never see it incomplete. `fill` inserts the initial rows.
pub(super) fn create(
    path: &Path,
    schema: &Schema,
    fill: impl FnOnce(&Connection) -> Result<(), StoreError>,
) -> Result<(), StoreError> {
    if path.symlink_metadata().is_ok() {
        return Ok(());
    }
    reject_orphaned_wal(path)?;
    let dir = path.parent().unwrap_or(Path::new("/"));
    let failed = |error: std::io::Error| {
        StoreError::InvalidLocation(format!(
            "no store can be made at `{}`: {error}\nhint: look at the directory's rights, or name another place with `--store sqlite:DIR`",
            path.display()
        ))
    };
    let temp = tempfile::Builder::new()
        .prefix(".new-")
        .tempfile_in(dir)
        .map_err(failed)?
        // Closed before SQLite opens it: closing any descriptor of a file drops all of a process's locks on it.
        .into_temp_path();
    let mut connection = connect_writer(&temp, SyncMode::Full)?;
    // Checkpoint on close, so that the single file that is renamed has all the data.
    connection.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, false)?;
    schema.initialize(&mut connection)?;
    fill(&connection)?;
    connection.close().map_err(|(_, error)| error)?;
    let mode = file_mode_in(dir).map_err(failed)?;
    let file = fs::OpenOptions::new()
        .read(true)
        .custom_flags(OFlags::NOFOLLOW.bits().cast_signed())
        .open(&temp);
    file
        .and_then(|handle| handle.set_permissions(Permissions::from_mode(mode)))
        .map_err(failed)?;
    match temp.persist_noclobber(path) {
        Ok(()) => fs::File::open(dir)
            .and_then(|dir| dir.sync_all())
            .map_err(failed),
        Err(failure) if failure.error.kind() == ErrorKind::AlreadyExists => Ok(()),
        Err(failure) => Err(failed(failure.error)),
    }
}

/// Rejects a leftover WAL, which SQLite would replay into the new database.
fn reject_orphaned_wal(path: &Path) -> Result<(), StoreError> {
    let mut wal = path.as_os_str().to_owned();
    wal.push("-wal");
    let has_wal = fs::metadata(&wal).is_ok_and(|wal| wal.len() > 0);
    // Another process may just have created both files.
    if !has_wal || path.symlink_metadata().is_ok() {
        return Ok(());
    }
    let (file, wal) = (path.display(), Path::new(&wal).display());
    Err(StoreError::InvalidLocation(format!(
        "`{file}` is gone and `{wal}` is not: it holds what was written last\nhint: move `{wal}` and `{file}-shm` to where the file is now, too"
    )))
}
