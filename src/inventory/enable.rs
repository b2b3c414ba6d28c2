//! Generates the inventory file that sets `pooldeck_use: true` for selected servers.
//!
//! The result is validated against the rest of the inventory. Writing it is up to the caller.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use super::{InventoryError, read_with};
use crate::model::ServerName;

/// A number is appended if the user has edited the file with this name.
const FILE_STEM: &str = "pooldeck-offer";
const MAX_FILES: usize = 99;
const HEADER: &str = "\
# Servers that pooldeck may use. It wrote this file, and never writes one again
# that you edited. A server that leaves the inventory has to leave it here, too.
all:
  hosts:
";

/// A generated inventory file that has not been written yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnableFile {
    pub file: PathBuf,
    /// The complete new contents.
    pub text: String,
    /// The current contents, if the file was generated before.
    pub previous: Option<String>,
    /// Set if the inventory is this single file. Sibling files are not read, so the user must merge
    /// the text into it.
    pub single_file: Option<PathBuf>,
    /// A previously generated file that the user edited, which is preserved.
    pub edited_file: Option<PathBuf>,
}

/// Generates a file that enables `names` and any servers the existing generated file enables.
///
/// # Errors
/// If a server is unknown, would stay disabled, or the resulting inventory is invalid.
pub fn generate(root: &Path, names: &BTreeSet<ServerName>) -> Result<EnableFile, String> {
    let single_file = root.is_file().then(|| root.to_owned());
    let dir = match &single_file {
        Some(file) => file.parent().unwrap_or(file),
        None => root,
    };
    if !dir.is_dir() {
        return Err(format!(
            "`{}` is no inventory that lines can stand beside\nhint: name one with `--inventory DIR`",
            root.display()
        ));
    }
    let mut edited_file = None;
    for number in 1..=MAX_FILES {
        let file = dir.join(match number {
            1 => format!("{FILE_STEM}.yaml"),
            n => format!("{FILE_STEM}-{n}.yaml"),
        });
        let previous = match fs::read_to_string(&file) {
            Ok(text) => Some(text),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
            Err(error) => return Err(format!("`{}` cannot be read: {error}", file.display())),
        };
        let Some(enabled) = previous
            .as_deref()
            .map_or(Some(BTreeSet::new()), parse_generated)
        else {
            edited_file = Some(file);
            continue;
        };
        let generated = EnableFile {
            text: render(names.iter().chain(&enabled)),
            file,
            previous,
            single_file,
            edited_file,
        };
        return validate(root, names, generated);
    }
    Err(format!(
        "`{}` has {MAX_FILES} edited files of offers\nhint: put their lines where the servers stand",
        dir.display()
    ))
}

/// Renders a file that enables `names`.
pub fn render<'n>(names: impl IntoIterator<Item = &'n ServerName>) -> String {
    let names: BTreeSet<&ServerName> = names.into_iter().collect();
    let line = |name: &ServerName| {
        // Quote names that YAML would read as a number or null.
        let plain = name.as_str().starts_with(|c: char| c.is_ascii_alphabetic());
        if plain && name.as_str() != "null" {
            format!("    {name}: {{ pooldeck_use: true }}\n")
        } else {
            format!("    \"{name}\": {{ pooldeck_use: true }}\n")
        }
    };
    names
        .into_iter()
        .fold(HEADER.to_owned(), |render, name| render + &line(name))
}

/// Returns the servers in a generated file, or `None` if it has been edited.
fn parse_generated(previous: &str) -> Option<BTreeSet<ServerName>> {
    let name = |line: &str| -> Option<ServerName> {
        line.trim()
            .split(':')
            .next()?
            .trim_matches('"')
            .parse()
            .ok()
    };
    let lines = previous.strip_prefix(HEADER)?.lines();
    let names: BTreeSet<ServerName> = lines.map(name).collect::<Option<_>>()?;
    (render(&names) == previous).then_some(names)
}

/// Checks that the inventory loads with the new file and that it enables all of `names`.
fn validate(
    root: &Path,
    names: &BTreeSet<ServerName>,
    generated: EnableFile,
) -> Result<EnableFile, String> {
    let describe = |errors: Vec<InventoryError>| {
        let all: Vec<String> = errors.iter().map(ToString::to_string).collect();
        all.join("\n")
    };
    let current = read_with(root, None).map_err(describe)?;
    if let Some(name) = names
        .iter()
        .find(|name| !current.servers.contains_key(*name))
    {
        return Err(format!(
            "there is no server `{name}` in the inventory\nhint: `pooldeck server list` shows every server"
        ));
    }
    let updated = read_with(root, Some((&generated.file, &generated.text))).map_err(describe)?;
    let still_disabled = names.iter().find(|name| {
        let server = updated.servers.get(*name);
        !server.is_some_and(|server| server.enabled)
    });
    still_disabled.map_or(Ok(generated), |name| {
        Err(format!(
            "`{name}` would still not be offered: its host_vars say no\nhint: change `pooldeck_use` there"
        ))
    })
}
