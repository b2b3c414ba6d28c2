//! The temporary directory that stands in for a server's `/`.
//!
//! `chroot` needs root, so the harness rewrites paths instead: `/etc/hosts` becomes `DIRECTORY/etc/hosts`
//! in a script and its input, and is changed back in its output. Tests and fakes use the original paths.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs,
    os::unix::fs::{PermissionsExt, lchown, symlink},
    path::{Path, PathBuf},
};

/// The directories whose paths are prefixed. `/dev` is the real one.
const TOP_LEVEL: [&str; 17] = [
    "bin", "boot", "data", "etc", "home", "lib", "mnt", "opt", "proc", "root", "run", "sbin",
    "srv", "sys", "tmp", "usr", "var",
];

/// The user and group ID of `nobody`, which runs the scripts if the tests run as root.
const NOBODY: u32 = 65534;

/// Returns the ID to switch to, unless the tests already run as an ordinary user.
pub(super) fn unprivileged_id() -> Option<u32> {
    rustix::process::geteuid().is_root().then_some(NOBODY)
}

/// Makes the user that runs the scripts the owner of `path`.
pub(super) fn give_to_script(path: &Path) {
    lchown(path, unprivileged_id(), unprivileged_id()).unwrap();
}

/// The files of a fake server. All paths are absolute, as on the server.
pub struct Root {
    directory: String,
}

/// Every file below a [`Root`], by real path. Strings compare much faster than `PathBuf`s.
pub(super) type Files = BTreeMap<OsString, Entry>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Entry {
    Directory { mode: u32 },
    File { mode: u32, content: Vec<u8> },
    Symlink(PathBuf),
}

impl Root {
    pub(super) fn create(directory: &Path) -> Self {
        let root = Self {
            directory: directory.to_str().unwrap().to_owned(),
        };
        root.create_dir("");
        root
    }

    /// Returns where a server's path really is.
    pub fn real_path(&self, path: &str) -> PathBuf {
        PathBuf::from(format!("{}{path}", self.directory))
    }

    pub fn exists(&self, path: &str) -> bool {
        self.real_path(path).symlink_metadata().is_ok()
    }

    /// Returns a file's text, or `None` if it cannot be read.
    pub fn read(&self, path: &str) -> Option<String> {
        let content = fs::read(self.real_path(path)).ok()?;
        Some(self.strip_prefix(&String::from_utf8_lossy(&content)))
    }

    /// Returns the sorted names in a directory. A missing directory is empty.
    pub fn list(&self, path: &str) -> Vec<String> {
        let entries = fs::read_dir(self.real_path(path)).into_iter().flatten();
        let mut names: Vec<_> = entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect();
        names.sort();
        names
    }

    /// Writes a file, and creates its directories.
    pub fn write(&self, path: &str, text: &str) {
        self.create_parent(path);
        fs::write(self.real_path(path), self.add_prefix(text)).unwrap();
        give_to_script(&self.real_path(path));
    }

    pub fn create_dir(&self, path: &str) {
        if !self.real_path(path).is_dir() {
            self.create_parent(path);
            fs::create_dir(self.real_path(path)).unwrap();
            give_to_script(&self.real_path(path));
        }
    }

    /// Creates or replaces a symbolic link. `target` is a real path, or a relative one.
    pub fn link(&self, path: &str, target: impl AsRef<Path>) {
        self.create_parent(path);
        self.remove(path);
        symlink(target, self.real_path(path)).unwrap();
    }

    /// Removes a file or a directory tree, if it exists.
    pub fn remove(&self, path: &str) {
        let path = self.real_path(path);
        match path.symlink_metadata() {
            Ok(metadata) if metadata.is_dir() => fs::remove_dir_all(path).unwrap(),
            Ok(_) => fs::remove_file(path).unwrap(),
            Err(_) => {}
        }
    }

    /// Makes `path` a command that [`crate::fakes`] or [`super::Host::fake`] implements.
    pub fn install_command(&self, path: &str) {
        self.link(path, Path::new(&self.directory).with_file_name("shim"));
    }

    fn create_parent(&self, path: &str) {
        if let Some((parent, _)) = path.rsplit_once('/') {
            self.create_dir(parent);
        }
    }

    /// Prefixes the absolute paths in a script or in data.
    pub(super) fn add_prefix(&self, text: &str) -> String {
        let mut result = String::with_capacity(text.len());
        let mut copied = 0;
        for (slash, _) in text.match_indices('/') {
            if starts_absolute_path(&text[..slash], &text[slash + 1..]) {
                result.extend([&text[copied..slash], &self.directory]);
                copied = slash;
            }
        }
        result + &text[copied..]
    }

    pub(super) fn strip_prefix(&self, text: &str) -> String {
        text.replace(&self.directory, "")
    }

    pub(super) fn save(&self) -> Files {
        let mut files = Files::new();
        collect(Path::new(&self.directory), &mut files);
        files
    }

    pub(super) fn restore(&self, files: &Files) {
        self.remove("");
        // The map lists a directory before its contents.
        for (path, entry) in files {
            match entry {
                Entry::Directory { .. } => fs::create_dir(path).unwrap(),
                Entry::File { content, .. } => fs::write(path, content).unwrap(),
                Entry::Symlink(target) => symlink(target, path).unwrap(),
            }
            give_to_script(Path::new(path));
            if let Entry::Directory { mode } | Entry::File { mode, .. } = entry {
                fs::set_permissions(path, fs::Permissions::from_mode(*mode)).unwrap();
            }
        }
    }
}

/// Whether the slash between `before` and `after` starts a path, rather than continuing a path or URL.
fn starts_absolute_path(before: &str, after: &str) -> bool {
    let is_name = |character: char| character.is_ascii_alphanumeric() || "_.-".contains(character);
    let continues = before.ends_with(is_name) || before.ends_with(['/', '}', ')', '*', ']', '\\']);
    // `${VARIABLE:-/etc/default}` and `"$directory"/etc`.
    let is_default = before.ends_with(":-");
    let follows_variable = (before.strip_suffix('"'))
        .is_some_and(|quoted| quoted.trim_end_matches(is_name).ends_with("\"$"));
    let name = &after[..after.find(|next| !is_name(next)).unwrap_or(after.len())];
    // A script's own file descriptors are in the real `/proc`.
    let is_descriptor = after.starts_with("proc/$self/fd/");
    (is_default || !(continues || follows_variable || is_descriptor)) && TOP_LEVEL.contains(&name)
}

/// Adds a tree to `files`. Skips what a running script removes in the meantime.
fn collect(path: &Path, files: &mut Files) {
    let Ok(metadata) = path.symlink_metadata() else {
        return;
    };
    let mode = metadata.permissions().mode();
    let entry = if metadata.is_dir() {
        for child in fs::read_dir(path).into_iter().flatten().flatten() {
            collect(&child.path(), files);
        }
        Ok(Entry::Directory { mode })
    } else if metadata.is_symlink() {
        fs::read_link(path).map(Entry::Symlink)
    } else {
        fs::read(path).map(|content| Entry::File { mode, content })
    };
    files.extend(entry.map(|entry| (path.into(), entry)));
}

#[test]
fn only_absolute_paths_are_prefixed() {
    let root = Root {
        directory: "/R".to_owned(),
    };
    for expected in [
        r#"rm -rf /R/var/lib/etcd "/R/etc/$name" </R/proc/uptime >/dev/null"#,
        r#"PATH=/R/usr/bin:/R/bin; cat "${FILE:-/R/etc/hosts}""#,
        r#"cp "$work"/etc/a "$work/etc/a" ${work}/etc /R/run/*/etc"#,
        "curl https://example.com/etc /v3/kv /etcd unix:///run/a",
    ] {
        assert_eq!(root.add_prefix(&root.strip_prefix(expected)), expected);
    }
}
