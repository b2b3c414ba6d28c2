//! Saves copied text to a private file, because many terminals silently ignore OSC 52.

use std::{
    env, fs, io,
    io::Write,
    os::unix::fs::{DirBuilderExt, PermissionsExt},
    path::{Path, PathBuf},
};

use pooldeck_state::store::location::DefaultLocations;

/// Replaces the previously copied text and returns the file's path.
pub fn save(text: &str) -> io::Result<PathBuf> {
    let runtime = env::var_os("XDG_RUNTIME_DIR").map(PathBuf::from);
    let dir = match runtime.filter(|dir| dir.is_dir()) {
        Some(dir) => dir,
        None => {
            DefaultLocations::detect()
                .map_err(io::Error::other)?
                .private
        }
    };
    save_in(&dir, text)
}

fn save_in(dir: &Path, text: &str) -> io::Result<PathBuf> {
    let path = dir.join("pooldeck-copied");
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(dir)?;

    // Always create a new file: the existing one could be a symlink or belong to another user.
    let mut file = tempfile::Builder::new()
        .permissions(fs::Permissions::from_mode(0o600))
        .tempfile_in(dir)?;
    writeln!(file, "{text}")?;
    file.persist(&path).map_err(|error| error.error)?;
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_is_private_and_symlinks_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let other = dir.path().join("other");
        fs::write(&other, "theirs").unwrap();
        let state = dir.path().join("state");
        fs::create_dir(&state).unwrap();
        std::os::unix::fs::symlink(&other, state.join("pooldeck-copied")).unwrap();
        for text in ["web", "lab"] {
            let path = save_in(&state, text).unwrap();
            assert_eq!(fs::read_to_string(&path).unwrap(), format!("{text}\n"));
            let mode = fs::symlink_metadata(&path).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o600);
        }
        assert_eq!(fs::read_to_string(other).unwrap(), "theirs");
    }
}
