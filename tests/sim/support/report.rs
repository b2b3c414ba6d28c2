//! Machine-readable test statistics.

use std::{fs::OpenOptions, io::Write as _};

/// Appends one JSON line to the file named by `POOLDECK_PROOF`, if set.
pub fn append_report(entry: &serde_json::Value) {
    if let Some(path) = std::env::var_os("POOLDECK_PROOF") {
        let mut file = OpenOptions::new().append(true).create(true).open(path);
        writeln!(file.as_mut().unwrap(), "{entry}").unwrap();
    }
}
