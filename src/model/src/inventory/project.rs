//! Locates an inventory and the Ansible project around it.
//!
//! Ansible looks for `ansible.cfg` and relative paths in its working directory. Here that directory
//! is derived from the inventory's path, so that the CLI and the captain agree wherever they start.

use std::{
    os::unix::fs::{MetadataExt, PermissionsExt},
    path::{Path, PathBuf},
};

use super::{Environment, InventoryError, config::AnsibleConfig, enable, value::Errors};

const CONFIG_FILE: &str = "ansible.cfg";
const VARS_DIRS: [&str; 2] = ["group_vars", "host_vars"];
const ROOT_UID: u32 = 0;
const WRITABLE_BY_OTHERS: u32 = 0o002;

/// Locates the inventory, in the order given in `docs/reference/configuration.md`.
///
/// The result may be an Ansible configuration file, which stands for the sources that it lists. An
/// explicit path is returned even if it does not exist.
pub fn find(flag: Option<&Path>, env: &Environment, cwd: &Path) -> Option<PathBuf> {
    if let Some(selected) = find_selected(flag, env, cwd) {
        return Some(selected);
    }

    let config_home = path_variable(env, "XDG_CONFIG_HOME")
        .or_else(|| path_variable(env, "HOME").map(|home| home.join(".config")));
    if let Some(dir) = config_home {
        let inventory = dir.join("pooldeck/inventory");
        if inventory.exists() {
            return Some(inventory);
        }
    }

    // Ansible reads only one configuration file, so a local one hides the global one even if it
    // lists no inventory.
    if local_config(cwd, env).is_some() {
        return None;
    }
    global_config(env).filter(|file| lists_inventory(file, env))
}

/// Like [`find`], without the per-user and system-wide defaults.
pub fn find_selected(flag: Option<&Path>, env: &Environment, cwd: &Path) -> Option<PathBuf> {
    if let Some(path) = flag {
        return Some(path.to_owned());
    }

    for name in ["POOLDECK_INVENTORY", "ANSIBLE_INVENTORY"] {
        if let Some(path) = path_variable(env, name) {
            return Some(path);
        }
    }

    if let Some(config) = local_config(cwd, env)
        && lists_inventory(&config, env)
    {
        return Some(config);
    }

    let inventory = cwd.join("inventory");
    inventory.exists().then_some(inventory)
}

/// Returns the expanded path in the environment variable `name`.
fn path_variable(env: &Environment, name: &str) -> Option<PathBuf> {
    env.get(name).map(|path| env.expand(path))
}

fn lists_inventory(config: &Path, env: &Environment) -> bool {
    AnsibleConfig::read(Some(config.to_owned()), env)
        .is_ok_and(|config| !config.inventory().is_empty())
}

/// Returns whether two paths lead to the same inventory, or one of them to a part of the other.
/// Follows symbolic links and `ansible.cfg`, and reads no inventory file.
pub fn is_same(one: &Path, other: &Path, env: &Environment) -> bool {
    let one = canonical_sources(one, env);
    let other = canonical_sources(other, env);
    is_within(&one, &other) || is_within(&other, &one)
}

/// Resolves the sources that `root` stands for, or `root` itself if it cannot be opened.
fn canonical_sources(root: &Path, env: &Environment) -> Vec<PathBuf> {
    let Ok(project) = Project::open(root, env) else {
        return vec![canonical(root)];
    };
    project
        .sources
        .iter()
        .map(|source| canonical(source))
        .collect()
}

/// Returns whether every path of `part` is at or below a path of `whole`.
fn is_within(part: &[PathBuf], whole: &[PathBuf]) -> bool {
    part.iter()
        .all(|path| whole.iter().any(|source| path.starts_with(source)))
}

/// Returns the files and directories whose changes can affect the inventory at `root`.
pub fn watched_paths(root: &Path, env: &Environment) -> Vec<PathBuf> {
    let Ok(project) = Project::open(root, env) else {
        return vec![root.to_owned()];
    };

    project
        .vars_dirs()
        .into_iter()
        .flat_map(|dir| VARS_DIRS.map(|name| dir.join(name)))
        .chain(project.sources)
        .chain(project.config.file)
        .collect()
}

/// Reports files in `cwd` that Ansible would use there, but that do not apply to `root`.
pub fn unused_files(root: &Path, env: &Environment, cwd: &Path) -> Vec<InventoryError> {
    let Ok(project) = Project::open(root, env) else {
        return Vec::new();
    };

    let mut warnings = Vec::new();
    let config = cwd.join(CONFIG_FILE);
    if config.is_file()
        && !is_world_writable(cwd)
        && env.get("ANSIBLE_CONFIG").is_none()
        && project.config.file.as_deref().map(canonical) != Some(canonical(&config))
    {
        warnings.push(InventoryError::in_file(
            &config,
            "ignoring this file: the inventory belongs to another directory",
            "to use it, set ANSIBLE_CONFIG for both the CLI and the captain",
        ));
    }

    let used: Vec<_> = project
        .vars_dirs()
        .iter()
        .map(|dir| canonical(dir))
        .collect();
    for dir in [cwd, &project.dir.join("playbooks")] {
        if has_vars(dir) && !used.contains(&canonical(dir)) {
            warnings.push(InventoryError::in_file(
                dir,
                "ignoring `group_vars` and `host_vars` in this directory",
                "to use them, set `playbook_dir` in ansible.cfg",
            ));
        }
    }

    warnings
}

/// Inventory sources with the configuration that applies to them.
pub(super) struct Project<'e> {
    /// The absolute directory that Ansible would be run in.
    pub(super) dir: PathBuf,
    /// Absolute. Holds the playbook-level `group_vars` and `host_vars`.
    pub(super) playbook_dir: PathBuf,
    /// Files and directories, in order. Never empty.
    pub(super) sources: Vec<PathBuf>,
    pub(super) config: AnsibleConfig<'e>,
    pub(super) warnings: Errors,
}

impl<'e> Project<'e> {
    /// Opens the project of `root`, which is an inventory source or a configuration that lists some.
    pub(super) fn open(root: &Path, env: &'e Environment) -> Result<Self, InventoryError> {
        let base = canonical(directory_of(root));

        let mut warnings = Vec::new();
        let (dir, mut sources, config) = if let Some(config) = read_as_config(root, env) {
            (base, config.inventory(), config)
        } else if root.ends_with(CONFIG_FILE) {
            // Report a read or syntax error in preference to the missing setting.
            AnsibleConfig::read(Some(root.to_owned()), env)?;
            let hint = "set `inventory` under `[defaults]`";
            return Err(InventoryError::in_file(
                root,
                "no inventory is configured",
                hint,
            ));
        } else {
            let dir = project_dir(&base, &mut warnings).to_owned();
            let file = local_config(&dir, env).or_else(|| global_config(env));
            (dir, vec![root.to_owned()], AnsibleConfig::read(file, env)?)
        };

        // A directory contains the files that enable servers. Those of a single file lie beside it.
        if sources[0].is_file() {
            let generated = enable::file_names(&sources[0]).filter(|file| file.exists());
            sources.extend(generated.collect::<Vec<_>>());
        }

        Ok(Self {
            playbook_dir: canonical(config.playbook_dir().as_ref().unwrap_or(&dir)),
            dir,
            sources,
            config,
            warnings,
        })
    }

    /// Returns the parents of `group_vars` and `host_vars`, from lowest to highest precedence.
    pub(super) fn vars_dirs(&self) -> Vec<PathBuf> {
        let mut dirs = Vec::<PathBuf>::new();
        let beside_sources = self.sources.iter().map(|source| directory_of(source));
        for dir in beside_sources.chain([self.playbook_dir.as_path()]) {
            if !dirs.iter().any(|known| canonical(known) == canonical(dir)) {
                dirs.push(dir.to_owned());
            }
        }
        dirs
    }
}

/// Reads `root` if it is an Ansible configuration that lists inventory sources.
fn read_as_config<'e>(root: &Path, env: &'e Environment) -> Option<AnsibleConfig<'e>> {
    let extension = root.extension()?;
    if extension != "cfg" && extension != "ini" {
        return None;
    }

    // Some inventories are called `hosts.cfg`, so the name alone does not decide.
    let config = AnsibleConfig::read(Some(root.to_owned()), env).ok()?;
    if config.inventory().is_empty() {
        return None;
    }
    Some(config)
}

/// Finds the project of the inventory in the absolute directory `base`.
///
/// The first trusted candidate wins: an ancestor with `ansible.cfg`, the parent of a nearby
/// `inventory` or `inventories`, then a nearby ancestor with variables. The default is `base`.
fn project_dir<'p>(base: &'p Path, warnings: &mut Errors) -> &'p Path {
    let configured = base
        .ancestors()
        .filter(|dir| dir.join(CONFIG_FILE).is_file());
    let conventional = base
        .ancestors()
        .take(3)
        .filter(|dir| dir.ends_with("inventory") || dir.ends_with("inventories"))
        .filter_map(Path::parent);
    let with_vars = base.ancestors().skip(1).take(2).filter(|dir| has_vars(dir));

    for dir in configured.chain(conventional).chain(with_vars) {
        // Templates can run commands, so the search trusts only root and the inventory's owner.
        let (message, hint) = if is_world_writable(dir) {
            (
                "ignoring the Ansible configuration in this world-writable directory",
                "run `chmod o-w` on the directory",
            )
        } else if owner(dir) != Some(ROOT_UID) && owner(dir) != owner(base) {
            (
                "ignoring the Ansible configuration in this directory: another user owns it",
                "give it the same owner as the inventory, or pass its ansible.cfg as `--inventory`",
            )
        } else {
            return dir;
        };

        if dir.join(CONFIG_FILE).exists() || has_vars(dir) {
            warnings.push(InventoryError::in_file(dir, message, hint));
        }
    }

    base
}

/// Finds the configuration that `ANSIBLE_CONFIG` names, or else the one in `dir`.
///
/// This is the first half of Ansible's search (`find_ini_config_file` in `config/manager.py`).
fn local_config(dir: &Path, env: &Environment) -> Option<PathBuf> {
    let mut candidates = Vec::new();
    if let Some(path) = path_variable(env, "ANSIBLE_CONFIG") {
        // The variable may name the file or its directory.
        candidates.extend([path.join(CONFIG_FILE), path]);
    }
    if !is_world_writable(dir) {
        candidates.push(dir.join(CONFIG_FILE));
    }

    candidates.into_iter().find(|file| file.is_file())
}

/// Finds the user's configuration, or else the system's.
fn global_config(env: &Environment) -> Option<PathBuf> {
    let home = env
        .get("HOME")
        .map(|home| Path::new(home).join(".ansible.cfg"));
    let mut files = home.into_iter().chain(env.system_config.clone());
    files.find(|file| file.is_file())
}

fn has_vars(dir: &Path) -> bool {
    VARS_DIRS.iter().any(|name| dir.join(name).is_dir())
}

fn owner(path: &Path) -> Option<u32> {
    Some(path.metadata().ok()?.uid())
}

fn is_world_writable(dir: &Path) -> bool {
    dir.metadata()
        .is_ok_and(|metadata| metadata.permissions().mode() & WRITABLE_BY_OTHERS != 0)
}

/// Returns a directory itself, or the parent of a file.
pub(super) fn directory_of(source: &Path) -> &Path {
    match source.parent() {
        Some(parent) if !source.is_dir() => parent,
        _ => source,
    }
}

/// Resolves a path if it exists. The empty path is the working directory.
pub(super) fn canonical(path: &Path) -> PathBuf {
    let resolved = Path::new(".").join(path).canonicalize();
    resolved.unwrap_or_else(|_| path.to_owned())
}
