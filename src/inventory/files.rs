//! Locates and loads inventory files in the order Ansible uses.

use std::{
    collections::BTreeMap,
    ffi::OsString,
    fs, io,
    io::Read as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    InventoryError,
    value::Errors,
    vars::Vars,
    yaml,
    yaml::{Position, YamlNode, YamlValue},
};

const MAX_FILE_BYTES: u64 = 64_000_000;

/// Locates the inventory: `--inventory`, `POOLDECK_INVENTORY`, `./inventory`, then the XDG
/// configuration directory.
///
/// The first two are returned even if the path does not exist.
pub fn find(
    flag: Option<&Path>,
    env: impl Fn(&str) -> Option<OsString>,
    cwd: &Path,
) -> Option<PathBuf> {
    let env_path = |name: &str| {
        env(name)
            .filter(|value| !value.is_empty())
            .map(PathBuf::from)
    };
    if let Some(explicit) = flag
        .map(Path::to_owned)
        .or_else(|| env_path("POOLDECK_INVENTORY"))
    {
        return Some(explicit);
    }
    let config =
        env_path("XDG_CONFIG_HOME").or_else(|| env_path("HOME").map(|home| home.join(".config")));
    [
        Some(cwd.to_owned()),
        config.map(|config| config.join("pooldeck")),
    ]
    .into_iter()
    .flatten()
    .map(|dir| dir.join("inventory"))
    .find(|root| root.exists())
}

/// Lists the host files under `root`, or `root` itself if it is a file.
pub(super) fn hosts(root: &Path, errors: &mut Errors) -> Vec<PathBuf> {
    let mut files = Vec::new();
    if root.is_file() {
        files.push(root.to_owned());
        return files;
    }
    if let Err(error) = walk(root, &mut files, is_inventory) {
        errors.push(read_error(root, &error));
    } else if files.is_empty() {
        errors.push(InventoryError::new(
            &Position::file(&Arc::from(root)),
            "no `.yaml` or `.yml` files found",
            "list the servers in `hosts.yaml` in this directory; only YAML inventories are supported",
        ));
    }
    files
}

/// Loads variables for `names` from a `group_vars/` or `host_vars/` directory, and appends the
/// files read to `loaded`.
pub(super) fn vars<'n>(
    dir: &Path,
    names: impl Iterator<Item = &'n String>,
    loaded: &mut Vec<PathBuf>,
    errors: &mut Errors,
) -> BTreeMap<String, Vars> {
    let mut found = BTreeMap::new();
    if !dir.is_dir() {
        return found;
    }
    for name in names {
        let mut files = Vec::new();
        // Ansible uses the first of these that exists.
        let candidate = ["", ".yml", ".yaml", ".json"]
            .map(|extension| dir.join(format!("{name}{extension}")))
            .into_iter()
            .find(|path| path.exists());
        match candidate {
            Some(path) if path.is_dir() => {
                if let Err(error) = walk(&path, &mut files, is_vars) {
                    errors.push(read_error(&path, &error));
                }
            }
            Some(path) => files.push(path),
            None => continue,
        }
        let mut vars = Vars::default();
        for file in files {
            if let Some(YamlNode { at, value }) = load(&file, errors) {
                match value {
                    YamlValue::Map(entries) => vars.overlay(&Vars::parse(&entries, errors)),
                    YamlValue::Scalar { text, plain: true } if text.is_empty() => (),
                    _ => errors.push(InventoryError::new(
                        &at,
                        "a variables file must be a mapping",
                        "use one `name: value` per line",
                    )),
                }
            }
            loaded.push(file);
        }
        found.insert(name.clone(), vars);
    }
    found
}

/// Rejects oversized files, and pipes and devices, which could block forever.
fn check_regular_file(file: &Path) -> io::Result<()> {
    let metadata = file.metadata()?;
    let reason = match (metadata.is_file(), metadata.len() <= MAX_FILE_BYTES) {
        (true, true) => return Ok(()),
        (false, _) => "not a regular file",
        (true, false) => "file is larger than 64 MB",
    };
    Err(io::Error::other(reason))
}

/// Parses one file. Returns `None` if it is empty, encrypted or invalid.
pub(super) fn load(file: &Path, errors: &mut Errors) -> Option<YamlNode> {
    let text = match check_regular_file(file).and_then(|()| fs::read_to_string(file)) {
        Ok(text) => text,
        Err(error) => {
            errors.push(read_error(file, &error));
            return None;
        }
    };
    yaml::parse(&Arc::from(file), &text)
        .map_err(|problem| errors.push(problem))
        .ok()
        .flatten()
}

fn walk(dir: &Path, files: &mut Vec<PathBuf>, include: fn(&str, &Path) -> bool) -> io::Result<()> {
    walk_recursive(dir, files, include, &mut Vec::new())
}

/// `ancestors` holds canonical parent paths, to skip symlink cycles. Two such links would otherwise
/// yield 2^40 paths.
fn walk_recursive(
    dir: &Path,
    files: &mut Vec<PathBuf>,
    include: fn(&str, &Path) -> bool,
    ancestors: &mut Vec<PathBuf>,
) -> io::Result<()> {
    let canonical = dir.canonicalize()?;
    if ancestors.contains(&canonical) {
        return Ok(());
    }
    ancestors.push(canonical);
    let mut entries = fs::read_dir(dir)?.collect::<io::Result<Vec<_>>>()?;
    entries.sort_by_key(fs::DirEntry::file_name);
    for entry in entries {
        let path = entry.path();
        let name = entry.file_name();
        let name = name.to_string_lossy();
        if name.starts_with('.') || name.ends_with('~') || !include(&name, &path) {
            continue;
        }
        if path.is_dir() {
            walk_recursive(&path, files, include, ancestors)?;
        } else {
            files.push(path);
        }
    }
    ancestors.pop();
    Ok(())
}

/// Lists files that Ansible may read but pooldeck ignores: vault-encrypted and non-YAML files.
pub fn ignored_files(root: &Path, loaded: &[PathBuf]) -> Vec<PathBuf> {
    let is_encrypted = |file: &&PathBuf| {
        let mut header = [0; 14];
        let opened = fs::File::open(file).and_then(|mut it| it.read_exact(&mut header));
        opened.is_ok() && header == *b"$ANSIBLE_VAULT"
    };
    let mut found: Vec<PathBuf> = loaded.iter().filter(is_encrypted).cloned().collect();
    let mut all = Vec::new();
    if root.is_dir() && walk(root, &mut all, is_ansible_source).is_ok() {
        found.extend(all.into_iter().filter(|file| !loaded.contains(file)));
    }
    found
}

/// Returns whether Ansible would treat this entry as an inventory source.
fn is_ansible_source(name: &str, path: &Path) -> bool {
    const IGNORED_EXTENSIONS: [&str; 9] = [
        "bak", "cfg", "md", "orig", "pyc", "pyo", "retry", "rst", "txt",
    ];
    if path.is_dir() {
        return is_inventory(name, path);
    }
    let extension = path.extension().and_then(|extension| extension.to_str());
    !extension.is_some_and(|extension| IGNORED_EXTENSIONS.contains(&extension))
}

fn is_inventory(name: &str, path: &Path) -> bool {
    if path.is_dir() {
        return !matches!(name, "group_vars" | "host_vars" | "vars_plugins");
    }
    let extension = path.extension().and_then(|extension| extension.to_str());
    matches!(extension, Some("yaml" | "yml" | "json"))
}

fn is_vars(_: &str, path: &Path) -> bool {
    match path.extension().and_then(|extension| extension.to_str()) {
        None => true,
        Some(extension) => !path.is_dir() && matches!(extension, "yml" | "yaml" | "json"),
    }
}

fn read_error(path: &Path, error: &io::Error) -> InventoryError {
    let hint = if error.kind() == io::ErrorKind::NotFound {
        "pass `--inventory DIR`, or try `pooldeck demo`, which needs no inventory"
    } else {
        "check the path and its permissions; files must be UTF-8"
    };
    InventoryError::new(
        &Position::file(&Arc::from(path)),
        format!("failed to read: {error}"),
        hint,
    )
}
