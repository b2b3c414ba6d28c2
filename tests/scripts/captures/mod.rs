//! Replays recordings of real hardware through the probe and its parsers.
//!
//! Run it with `cargo xtask captures=DIRECTORY`. Each module replays one kind of recording.
//!
//! `DIRECTORY/SOURCES.md` has a table row `| FOLDER/FILE | ORIGIN | EXPECTED |` for each file. Every folder is optional.
//!
//! | Folder | Each file holds | Expected values |
//! |---|---|---|
//! | `smart` | The output of `smartctl --json` | `none`, `warning`, `error`, `warning or error`, `no error`, `warning (wear)`, `health shown as unknown` |
//! | `smart-text` | The output of `smartctl -x` or `-a`, which the suite converts to JSON | The same |
//! | `network` | Lines of `ip addr`, `ip route` or `ss -ltunp`, by the file name's start: `addr`, `route` or `ss` | `usable as the node address: A, B`; `every prefix is read`; `no listeners`, or `in use` followed by the processes that must not count, in backticks |
//! | `sysfs` | Lines of `PATH:CONTENT` or `PATH -> LINK` | `16 CPUs, 2 sockets, 33624072192 bytes, 0 GPUs`, or some of these |
//! | `mdraid` | The same | `none`, `warning`, `error`, `warning or error`, `no error` |
//! | `redfish` | A JSON object from URL paths to responses | Clauses joined by `; `: `verified`, `cycle works`, `the BMC reports critical storage`, `no identity: cycle refused`, `host Node0 with the path of Node1: cycle refused` |

mod network;
mod redfish;
mod smart;
mod smart_text;
mod sysfs;

use std::{collections::BTreeMap, fs, path::PathBuf};

use pooldeck_model::PreflightFinding;

/// One recording.
pub struct Capture {
    /// The file's name within its folder.
    pub name: String,
    pub text: String,
    /// The column "Expected" of its row in `SOURCES.md`.
    pub expected: String,
}

/// Passes each file of `folder` to `check`, which describes any difference from the expected value.
/// A directory need not have every folder.
///
/// # Panics
///
/// After the last file, if any of them differs, has no expected value or is missing.
pub fn replay(folder: &str, mut check: impl FnMut(&Capture) -> Result<(), String>) {
    let directory = std::env::var_os("POOLDECK_CAPTURES").expect("POOLDECK_CAPTURES is not set");
    let directory = PathBuf::from(directory);
    let sources = fs::read_to_string(directory.join("SOURCES.md")).expect("cannot read SOURCES.md");
    let mut expectations = expectations(&sources, folder);

    let files = fs::read_dir(directory.join(folder)).into_iter().flatten();
    let mut paths: Vec<_> = files.map(|file| file.unwrap().path()).collect();
    paths.sort();

    let mut failures = Vec::new();
    for path in &paths {
        let name = path.file_name().unwrap().to_string_lossy().into_owned();
        let Some(expected) = expectations.remove(&name) else {
            failures.push(format!("{folder}/{name}: SOURCES.md has no row for it"));
            continue;
        };

        let capture = Capture {
            name,
            text: String::from_utf8_lossy(&fs::read(path).unwrap()).into_owned(),
            expected,
        };
        if let Err(found) = check(&capture) {
            let Capture { name, expected, .. } = capture;
            failures.push(format!("{folder}/{name}: expected {expected}; {found}"));
        }
    }

    let right = paths.len() - failures.len();
    eprintln!("{folder}: {right} of {} as expected", paths.len());
    for name in expectations.keys() {
        failures.push(format!("{folder}/{name}: the file is missing"));
    }
    assert!(failures.is_empty(), "\n{}", failures.join("\n"));
}

/// Returns the expected values by file name, from rows like `| FOLDER/FILE | ORIGIN | EXPECTED |`.
fn expectations(sources: &str, folder: &str) -> BTreeMap<String, String> {
    let rows = sources.lines().filter_map(|line| {
        let mut cells = line.strip_prefix('|')?.split('|').map(str::trim);
        let name = cells.next()?.strip_prefix(folder)?.strip_prefix('/')?;
        Some((name.to_owned(), cells.nth(1)?.to_owned()))
    });
    rows.collect()
}

/// Compares the most severe of `faults` with an expected value such as `none` or `warning or error`.
fn check_severity(expected: &str, faults: &[PreflightFinding]) -> Result<(), String> {
    let severity = if faults.iter().any(PreflightFinding::is_error) {
        "error"
    } else if faults.is_empty() {
        "none"
    } else {
        "warning"
    };

    let is_expected = match expected {
        "no error" => severity != "error",
        _ => expected.split(" or ").any(|allowed| allowed == severity),
    };
    if is_expected {
        return Ok(());
    }

    let messages: Vec<_> = faults.iter().map(|fault| &fault.message).collect();
    Err(format!("found {severity}: {messages:?}"))
}
