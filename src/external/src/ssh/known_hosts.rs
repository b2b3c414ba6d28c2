//! Appends entries to a `known_hosts` file.
//!
//! Existing entries are never replaced or removed. The operator must remove a changed key.

use std::{
    fs, io,
    io::{Read, Seek, SeekFrom, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// The outcome of adding host keys.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyImport {
    pub added: usize,
    /// Entries that were already present.
    pub known: usize,
    /// Hosts skipped because the key is revoked, conflicts with an existing one, or the name is a
    /// wildcard.
    pub conflicts: Vec<String>,
    /// 1-based numbers of malformed lines.
    pub invalid_lines: Vec<usize>,
}

/// One line of `known_hosts`, as described in sshd(8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct KnownHost<'a> {
    /// `@cert-authority` or `@revoked`.
    marker: &'a str,
    names: &'a str,
    kind: &'a str,
    key: &'a str,
}

impl<'a> KnownHost<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let mut fields = line.split_whitespace().peekable();
        let marker = fields.next_if(|field| field.starts_with('@')).unwrap_or("");
        let entry = Self {
            marker,
            names: fields.next()?,
            kind: fields.next()?,
            key: fields.next()?,
        };

        let valid_marker = ["", "@cert-authority", "@revoked"].contains(&marker);
        let valid_kind = ["ssh-", "ecdsa-", "sk-"]
            .iter()
            .any(|kind| entry.kind.starts_with(kind));
        // A key starts with the 32-bit length of its type name, which is always `AAAA` in base64.
        let valid_key = entry.key.starts_with("AAAA")
            && entry
                .key
                .bytes()
                .all(|c| c.is_ascii_alphanumeric() || b"+/=".contains(&c));

        (valid_marker && valid_kind && valid_key).then_some(entry)
    }

    /// Returns whether the entries share an unhashed host name and key type but have different
    /// keys.
    fn conflicts_with(&self, other: &Self) -> bool {
        self.marker.is_empty()
            && other.marker.is_empty()
            && self.kind == other.kind
            && self.key != other.key
            && self.names.split(',').any(|name| other.has_name(name))
    }

    fn has_name(&self, name: &str) -> bool {
        self.names.split(',').any(|candidate| candidate == name)
    }
}

/// Appends the new entries in `text` to the file in a single write. Creates the file (0600) and its
/// directory (0700) if needed.
///
/// # Errors
/// If the file cannot be read or written.
pub fn add(text: &str, path: &Path) -> io::Result<KeyImport> {
    append_new_entries(text, path)
        .map_err(|error| io::Error::new(error.kind(), format!("`{}`: {error}", path.display())))
}

fn append_new_entries(text: &str, path: &Path) -> io::Result<KeyImport> {
    if let Some(dir) = path.parent()
        && !dir.exists()
    {
        fs::DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(dir)?;
    }
    let mut file = fs::OpenOptions::new()
        .read(true)
        .append(true)
        .create(true)
        .mode(0o600)
        .open(path)?;

    // Lock before reading, so that a concurrent import cannot add a conflicting key in between.
    file.lock()?;
    let mut old = String::new();
    file.seek(SeekFrom::Start(0))?;
    file.read_to_string(&mut old)?;

    let (new, summary) = new_entries(&old, text);
    if !new.is_empty() {
        let separator = if old.is_empty() || old.ends_with('\n') {
            ""
        } else {
            "\n"
        };
        file.write_all(format!("{separator}{new}").as_bytes())?;
        file.sync_all()?;
    }
    Ok(summary)
}

/// Returns the host names of an entry.
pub fn names(line: &str) -> impl Iterator<Item = &str> {
    let entry = KnownHost::parse(line);
    entry.into_iter().flat_map(|entry| entry.names.split(','))
}

/// Compares `line` with the `existing` entries for its host, as printed by `ssh-keygen -F`.
///
/// Returns `None` if there is no key of the same type, so the line can be added.
pub fn check_existing(line: &str, existing: &str) -> Option<KeyImport> {
    let new = KnownHost::parse(line)?;
    let same_kind: Vec<_> = existing
        .lines()
        .filter_map(KnownHost::parse)
        .filter(|old| old.marker.is_empty() && old.kind == new.kind)
        .collect();
    if same_kind.is_empty() {
        return None;
    }

    Some(if same_kind.iter().all(|old| old.key == new.key) {
        KeyImport {
            known: 1,
            ..KeyImport::default()
        }
    } else {
        KeyImport {
            conflicts: vec![new.names.to_owned()],
            ..KeyImport::default()
        }
    })
}

/// Returns the lines of `text` that can be appended to `old`.
fn new_entries(old: &str, text: &str) -> (String, KeyImport) {
    let mut existing: Vec<KnownHost> = old.lines().filter_map(KnownHost::parse).collect();

    // A revocation also applies to the entries that precede it in `text`.
    let both = old.lines().chain(text.lines()).filter_map(KnownHost::parse);
    let revoked: Vec<&str> = both
        .filter(|entry| entry.marker == "@revoked")
        .map(|entry| entry.key)
        .collect();

    let mut new = String::new();
    let mut summary = KeyImport::default();
    for (number, line) in text.lines().enumerate() {
        let line = line.trim();
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let Some(entry) = KnownHost::parse(line) else {
            summary.invalid_lines.push(number + 1);
            continue;
        };
        if existing.contains(&entry) {
            summary.known += 1;
            continue;
        }

        // A plain key with a wildcard name would be trusted for other hosts too.
        let is_unsafe = entry.marker.is_empty()
            && (revoked.contains(&entry.key) || entry.names.contains(['*', '?']));
        if is_unsafe || existing.iter().any(|known| known.conflicts_with(&entry)) {
            summary.conflicts.push(entry.names.to_owned());
        } else {
            new.extend([line, "\n"]);
            existing.push(entry);
            summary.added += 1;
        }
    }
    (new, summary)
}

/// Returns the first `UserKnownHostsFile` in `ssh -G` output, where ssh itself would add a key.
pub(super) fn first_file(settings: &str, home: &Path) -> Option<PathBuf> {
    let line = settings
        .lines()
        .find_map(|line| line.strip_prefix("userknownhostsfile "))?;
    let file = line
        .split_whitespace()
        .next()
        .filter(|file| *file != "none")?;

    Some(match file.strip_prefix("~/") {
        Some(relative) => home.join(relative),
        None => PathBuf::from(file),
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const OLD: &str = "s01,10.0.0.1 ssh-ed25519 AAAAone\n|1|abc=|def= ssh-ed25519 AAAAhash\n";

    fn file(text: &str) -> (tempfile::TempDir, PathBuf) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("known_hosts");
        fs::write(&path, text).unwrap();
        (dir, path)
    }

    #[test]
    fn appends_only_new_entries() {
        let (_dir, path) = file(OLD.trim_end());
        let text =
            format!("# a comment\n\n{OLD}s02 ssh-ed25519 AAAAtwo\n@revoked * ssh-rsa AAAAbad\n");
        let added = add(&text, &path).unwrap();
        assert_eq!((added.added, added.known), (2, 2));
        let expected = format!("{OLD}s02 ssh-ed25519 AAAAtwo\n@revoked * ssh-rsa AAAAbad\n");
        assert_eq!(fs::read_to_string(&path).unwrap(), expected);
        assert_eq!(
            add(&text, &path).unwrap().added,
            0,
            "adding must be idempotent"
        );
    }

    #[test]
    fn reports_conflicting_key_without_replacing_it() {
        let (_dir, path) = file(OLD);
        let text = "10.0.0.1 ssh-ed25519 AAAAother\n10.0.0.1 ecdsa-sha2-nistp256 AAAAmore\n";
        let added = add(text, &path).unwrap();
        assert_eq!(
            (added.conflicts, added.added),
            (vec!["10.0.0.1".to_owned()], 1)
        );
        assert!(!fs::read_to_string(&path).unwrap().contains("AAAAother"));
    }

    #[test]
    fn skips_revoked_keys_and_wildcards() {
        let (_dir, path) = file("@revoked * ssh-ed25519 AAAAgone\n");
        let text = "s01 ssh-ed25519 AAAAgone\n*.lab ssh-ed25519 AAAAall\ns02 ssh-ed25519 AAAAtwo\n@revoked * ssh-ed25519 AAAAtwo\n";
        let added = add(text, &path).unwrap();
        assert_eq!(added.conflicts, ["s01", "*.lab", "s02"]);
        let now = fs::read_to_string(&path).unwrap();
        let revoked = "@revoked * ssh-ed25519 AAAAgone\n@revoked * ssh-ed25519 AAAAtwo\n";
        assert_eq!(now, revoked, "only the revocation should be added");
    }

    #[test]
    fn reports_malformed_line_numbers() {
        let (_dir, path) = file("");
        let text = "s01 ssh-ed25519 AAAAone\nnonsense\ns02 ssh-ed25519 not-base64!\n@other s03 ssh-rsa AAAAx\n";
        let added = add(text, &path).unwrap();
        assert_eq!((added.added, added.invalid_lines), (1, vec![2, 3, 4]));
    }

    #[test]
    fn creates_file_with_private_permissions() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(".ssh/known_hosts");
        add("s01 ssh-ed25519 AAAAone\n", &path).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
    }

    #[test]
    fn uses_first_user_known_hosts_file() {
        let settings = "user ops\nuserknownhostsfile ~/.ssh/fleet /etc/other\n";
        let found = first_file(settings, Path::new("/home/ops"));
        assert_eq!(found, Some(PathBuf::from("/home/ops/.ssh/fleet")));
        assert_eq!(
            first_file("userknownhostsfile none\n", Path::new("/")),
            None
        );
    }
}
