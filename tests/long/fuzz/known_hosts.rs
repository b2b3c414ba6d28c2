//! Fuzzes `known_hosts` import.

use std::fs;

use pooldeck_external::ssh::known_hosts::{add, check_existing, names};
use tempfile::TempDir;

use super::text;

thread_local! {
    static DIR: Option<TempDir> = TempDir::with_prefix("pooldeck-known-hosts-").ok();
}

/// Imports the text after a `---` line into the text before it. The import must be append-only and
/// idempotent.
pub fn known_hosts(data: &[u8]) {
    let text = text(data);
    let (old, new) = text.split_once("\n---\n").unwrap_or(("", &text));
    DIR.with(|dir| {
        let dir = dir.as_ref().expect("create temporary directory");
        let file = dir.path().join("known_hosts");
        fs::write(&file, old).expect("write temporary file");
        let first = add(new, &file).expect("first import");
        let after = fs::read_to_string(&file).expect("read temporary file");
        assert!(after.starts_with(old), "existing entries must be preserved");
        let second = add(new, &file).expect("second import");
        assert_eq!(second.added, 0, "twice: {first:?} {second:?}");
        assert_eq!(second.known, first.added + first.known);
        assert_eq!(
            (second.conflicts, second.invalid_lines),
            (first.conflicts, first.invalid_lines)
        );
        assert_eq!(fs::read_to_string(&file).ok(), Some(after));
    });
    for line in new.lines() {
        let name_count = names(line).count();
        let existing = check_existing(line, old);
        assert!(existing.is_none() || 0 < name_count, "{line}");
        if let Some(itself) = check_existing(line, line) {
            assert!(itself.known == 1 && itself.conflicts.is_empty(), "{line}");
        }
    }
}
