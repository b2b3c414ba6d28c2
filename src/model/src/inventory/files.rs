//! Loads inventory sources and variable files in the order Ansible uses.

use std::{
    collections::BTreeMap,
    ffi::OsStr,
    fs, io,
    io::Read as _,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    InventoryError, Report, ansible,
    groups::{GroupTree, Hosts, VarResolver},
    ini,
    project::Project,
    vars::Vars,
    yaml::{self, Position, YamlValue},
};

const MAX_FILE_BYTES: u64 = 64_000_000;
const VAULT_HEADER: &str = "$ANSIBLE_VAULT";

/// Collects the hosts of a project.
#[derive(Default)]
pub(super) struct Loader {
    tree: GroupTree,
    report: Report,
    /// Sources that only Ansible can read, each with a description.
    dynamic: Vec<(Position, &'static str)>,
}

impl Loader {
    /// Returns every host with its unevaluated variables, and those of the `all` group.
    pub(super) fn load(
        project: &Project<'_>,
        extra: Option<(&Path, &str)>,
    ) -> (Hosts, Vars, Report) {
        let mut loader = Self::default();
        loader.report.files.extend(project.config.file.clone());
        loader.report.warnings.clone_from(&project.warnings);
        for source in &project.sources {
            loader.add_source(source, project);
        }
        if let Some((file, text)) = extra {
            loader.add_yaml(&file.into(), text);
        }
        let Self {
            tree,
            mut report,
            dynamic,
        } = loader;
        let dirs = project.vars_dirs();
        let (mut group_vars, mut host_vars) = (Vec::new(), Vec::new());
        for dir in &dirs {
            let groups = tree
                .groups
                .keys()
                .map(String::as_str)
                .chain(["all", "ungrouped"]);
            group_vars.push(vars(&dir.join("group_vars"), groups, &mut report));
            let hosts = tree.hosts.keys().map(String::as_str);
            host_vars.push(vars(&dir.join("host_vars"), hosts, &mut report));
        }
        let resolver = VarResolver::new(&tree, &group_vars, &mut report.errors);
        let all = resolver.merge(&["all"]);
        let mut hosts = resolver.resolve(&host_vars);

        let mut plugin_dirs = dirs.iter().map(|dir| dir.join("vars_plugins"));
        let plugins = plugin_dirs
            .find(|dir| dir.is_dir())
            .map(|dir| Position::file(&dir.into()));
        let custom = project.config.custom_loader().or(plugins);
        let vault = hosts.values().find_map(|host| host.vars.vaults().next());
        let Some(at) = dynamic
            .first()
            .map(|it| &it.0)
            .or(custom.as_ref())
            .or(vault)
        else {
            return (hosts, all, report);
        };
        report.needs_ansible = true;
        let error = match ansible::list(project, extra.map(|it| it.1), &hosts, at) {
            Ok(listed) => return (listed, all, report),
            Err(error) => error,
        };
        let unreadable =
            |at: &Position, subject: &str| InventoryError::from_ansible(at, subject, &error);
        report
            .errors
            .extend(dynamic.iter().map(|(at, subject)| unreadable(at, subject)));
        for host in hosts.values_mut() {
            let vaults = host.vars.vaults().map(|at| unreadable(at, "this vault"));
            let custom = custom
                .iter()
                .map(|at| unreadable(at, "variables with this configuration"));
            let faults = Vars::faulty(vaults.chain(custom).collect());
            host.vars.overlay(&faults);
        }
        (hosts, all, report)
    }

    fn add_source(&mut self, source: &Path, project: &Project<'_>) {
        if !source.is_dir() {
            return self.add_file(source, true);
        }
        let is_source = |name: &str, _: &Path| !project.config.ignores(name);
        let (mut files, loaded) = (Vec::new(), self.report.files.len());
        if let Err(error) = walk(source, &mut files, &is_source) {
            return self.report.errors.push(read_error(source, &error));
        }
        for file in &files {
            self.add_file(file, files.len() == 1);
        }
        if self.report.files.len() == loaded && self.report.errors.is_empty() {
            let hint = "create one with `pooldeck init HOST...`";
            self.report.errors.push(InventoryError::in_file(
                source,
                "no inventory files found",
                hint,
            ));
        }
    }

    /// Inventory directories also hold keys and other files. Unless a file is `required`, it is
    /// skipped with a warning if nothing suggests that it is an inventory.
    fn add_file(&mut self, path: &Path, required: bool) {
        let file = Arc::from(path);
        let at = Position::file(&file);
        if is_program(path) {
            self.report.files.push(path.to_owned());
            return self.dynamic.push((at, "this inventory script"));
        }
        let extension = path.extension().and_then(OsStr::to_str).unwrap_or_default();
        let is_yaml = matches!(extension, "yaml" | "yml" | "json");
        let required =
            required || is_yaml || matches!(extension, "ini" | "toml") || path.ends_with("hosts");
        let text = match read_text(path) {
            Ok(text) => text,
            Err(error) => return self.report.add(error, required || extension.is_empty()),
        };
        let mut lines = text.lines().map(str::trim);
        let first = lines
            .find(|it| !it.is_empty() && !it.starts_with(['#', ';']))
            .unwrap_or_default();
        let word = first.split_whitespace().next().unwrap_or_default();
        let looks_yaml = word.ends_with(':') || word == "---" || word.starts_with(['{', '%']);
        let looks_ini = !looks_yaml && (word.starts_with('[') || first.contains(" ansible_"));
        let may_be_source = required || extension.is_empty();
        if text.starts_with(VAULT_HEADER) && may_be_source {
            self.dynamic.push((at, "this vault"));
        } else if extension == "toml" {
            self.dynamic.push((at, "this TOML inventory"));
        } else if is_yaml && !looks_ini || looks_yaml && may_be_source {
            self.add_yaml(&file, &text);
        } else {
            let required = required || looks_ini || !looks_yaml && text.contains("pooldeck_");
            match ini::parse(&file, &text) {
                Ok(lines) if required || may_be_source || text.contains("\n[") => {
                    for line in &lines {
                        self.tree.add(line, &mut self.report);
                    }
                }
                Err(errors) if required => self.report.errors.extend(errors),
                _ => {
                    let hint = "if it is one, give it the extension `.ini` or `.yaml`";
                    let message = "ignoring a file that does not look like an inventory";
                    return self
                        .report
                        .warnings
                        .push(InventoryError::new(&at, message, hint));
                }
            }
        }
        self.report.files.push(path.to_owned());
    }

    fn add_yaml(&mut self, file: &Arc<Path>, text: &str) {
        match yaml::parse(file, text) {
            Ok(Some(node)) => match &node.value {
                YamlValue::Map(entries)
                    if entries
                        .iter()
                        .any(|(key, it)| key.text == "plugin" && it.as_str().is_some()) =>
                {
                    self.dynamic.push((node.at, "this inventory plugin"));
                }
                _ => self.tree.add(&node, &mut self.report),
            },
            Ok(None) => (),
            Err(error) => self.report.errors.push(error),
        }
    }
}

/// The mode alone is not enough: static inventories are often executable by accident.
fn is_program(file: &Path) -> bool {
    let mut magic = [0; 4];
    file.metadata()
        .is_ok_and(|it| it.is_file() && it.permissions().mode() & 0o111 != 0)
        && fs::File::open(file)
            .and_then(|mut it| it.read_exact(&mut magic))
            .is_ok()
        && (magic.starts_with(b"#!") || magic == *b"\x7fELF")
}

/// Loads the variables for `names` from a `group_vars/` or `host_vars/` directory.
fn vars<'n>(
    dir: &Path,
    names: impl Iterator<Item = &'n str>,
    report: &mut Report,
) -> BTreeMap<String, Vars> {
    let mut found = BTreeMap::new();
    if !dir.is_dir() {
        return found;
    }
    // Ansible skips names that are absolute paths, which denote chroots.
    for name in names.filter(|name| !name.starts_with('/')) {
        let mut files = Vec::new();
        // Ansible uses the first of these that exists.
        let candidate = ["", ".yml", ".yaml", ".json"]
            .map(|extension| dir.join(format!("{name}{extension}")))
            .into_iter()
            .find(|path| path.exists() && !found.contains_key(name));
        match candidate {
            Some(path) if path.is_dir() => {
                if let Err(error) = walk(&path, &mut files, &is_vars) {
                    report.errors.push(read_error(&path, &error));
                }
            }
            Some(path) => files.push(path),
            None => continue,
        }
        let mut vars = Vars::default();
        for file in files {
            match vars_file(&file.as_path().into()) {
                Ok(loaded) => vars.overlay(&loaded),
                Err(error) => report.errors.push(error),
            }
            report.files.push(file);
        }
        found.insert(name.to_owned(), vars);
    }
    found
}

/// A syntax error affects only the file's hosts, unless it may hide whether they are enabled.
fn vars_file(file: &Arc<Path>) -> Result<Vars, InventoryError> {
    let text = read_text(file)?;
    if text.starts_with(VAULT_HEADER) {
        return Ok(Vars::encrypted(Position::file(file)));
    }
    let error = match yaml::parse(file, &text) {
        Ok(None) => return Ok(Vars::default()),
        Ok(Some(node)) => match &node.value {
            YamlValue::Map(entries) => return Ok(Vars::parse(entries)),
            _ => InventoryError::new(
                &node.at,
                "a variables file must be a mapping",
                "use one `name: value` per line",
            ),
        },
        Err(error) => error,
    };
    if text.contains("pooldeck_use") {
        return Err(error);
    }
    Ok(Vars::faulty(vec![error]))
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

/// Reads a UTF-8 file without its byte order mark.
pub(super) fn read_text(file: &Path) -> Result<String, InventoryError> {
    check_regular_file(file)
        .and_then(|()| fs::read_to_string(file))
        .map(|text| text.trim_start_matches('\u{feff}').to_owned())
        .map_err(|error| read_error(file, &error))
}

fn walk(
    dir: &Path,
    files: &mut Vec<PathBuf>,
    include: &dyn Fn(&str, &Path) -> bool,
) -> io::Result<()> {
    walk_recursive(dir, files, include, &mut Vec::new())
}

/// `ancestors` holds canonical parent paths, to skip symlink cycles. Two such links would otherwise
/// yield 2^40 paths.
fn walk_recursive(
    dir: &Path,
    files: &mut Vec<PathBuf>,
    include: &dyn Fn(&str, &Path) -> bool,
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

fn is_vars(_: &str, path: &Path) -> bool {
    match path.extension().and_then(|extension| extension.to_str()) {
        None => true,
        Some(extension) => !path.is_dir() && matches!(extension, "yml" | "yaml" | "json"),
    }
}

fn read_error(path: &Path, error: &io::Error) -> InventoryError {
    let hint = if error.kind() == io::ErrorKind::NotFound {
        "check the path, create an inventory with `pooldeck init HOST...`, or try `pooldeck demo`"
    } else {
        "check the path and its permissions; files must be UTF-8"
    };
    InventoryError::in_file(path, format!("failed to read: {error}"), hint)
}
