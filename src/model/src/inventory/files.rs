//! Loads inventory sources and variable files in the order Ansible uses.
//!
//! Static files are always read first. If anything needs Ansible, its listing then replaces the
//! hosts. The static result still supplies the `all` group and the positions for error messages.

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
    yaml::{self, Position, YamlNode, YamlValue},
};

const MAX_FILE_BYTES: u64 = 64_000_000;
const VAULT_HEADER: &str = "$ANSIBLE_VAULT";
/// The execute bits of the owner, the group and others.
const ANY_EXECUTE: u32 = 0o111;

/// Collects the hosts of a project.
#[derive(Default)]
pub(super) struct Loader {
    tree: GroupTree,
    report: Report,
    dynamic: Vec<DynamicSource>,
}

/// A source that only Ansible can read.
struct DynamicSource {
    at: Position,
    /// What errors call it, such as `this vault`.
    description: &'static str,
}

/// What a file's place in its source says about it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum FileRole {
    /// It is the source, or the only file in it, and so must be an inventory.
    OnlySource,
    /// It shares a directory with other files, and may be anything.
    OneOfSeveral,
}

/// The syntax that a file's first significant line suggests.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Syntax {
    Yaml,
    Ini,
    Unknown,
}

impl Syntax {
    fn guess(text: &str) -> Self {
        let line = text
            .lines()
            .map(str::trim)
            .find(|line| !line.is_empty() && !line.starts_with(['#', ';']))
            .unwrap_or_default();
        let word = line.split_whitespace().next().unwrap_or_default();

        if word.ends_with(':') || word == "---" || word.starts_with(['{', '%']) {
            Self::Yaml
        } else if word.starts_with('[') || line.contains(" ansible_") {
            Self::Ini
        } else {
            Self::Unknown
        }
    }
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

        let dirs = project.vars_dirs();
        let (hosts, all) = loader.resolve_vars(&dirs);
        let hosts =
            loader.list_with_ansible_if_needed(hosts, project, &dirs, extra.map(|(_, text)| text));
        (hosts, all, loader.report)
    }

    /// Loads `group_vars` and `host_vars` from `dirs`, and returns the effective variables of the
    /// hosts and of the `all` group.
    fn resolve_vars(&mut self, dirs: &[PathBuf]) -> (Hosts, Vars) {
        let mut group_vars = Vec::new();
        let mut host_vars = Vec::new();
        for dir in dirs {
            // `all` and `ungrouped` exist even if no source defines them.
            let groups = self
                .tree
                .groups
                .keys()
                .map(String::as_str)
                .chain(["all", "ungrouped"]);
            group_vars.push(load_vars(&dir.join("group_vars"), groups, &mut self.report));

            let hosts = self.tree.hosts.keys().map(String::as_str);
            host_vars.push(load_vars(&dir.join("host_vars"), hosts, &mut self.report));
        }

        let resolver = VarResolver::new(&self.tree, &group_vars, &mut self.report.errors);
        let all = resolver.merge(&["all"]);
        (resolver.resolve(&host_vars), all)
    }

    /// Replaces `hosts` with Ansible's listing if the project has a dynamic source, a custom way
    /// to load variables or an encrypted variables file.
    fn list_with_ansible_if_needed(
        &mut self,
        mut hosts: Hosts,
        project: &Project<'_>,
        vars_dirs: &[PathBuf],
        extra: Option<&str>,
    ) -> Hosts {
        let plugins = vars_dirs
            .iter()
            .map(|dir| dir.join("vars_plugins"))
            .find(|dir| dir.is_dir())
            .map(|dir| Position::file(&dir.into()));
        let custom_loader = project.config.custom_loader().or(plugins);
        let vault = hosts.values().find_map(|host| host.vars.vaults().next());
        let dynamic = self.dynamic.first().map(|source| &source.at);
        let Some(at) = dynamic.or(custom_loader.as_ref()).or(vault) else {
            return hosts;
        };

        self.report.needs_ansible = true;
        let error = match ansible::list(project, extra, &hosts, at) {
            Ok(listed) => return listed,
            Err(error) => error,
        };

        // An unreadable source fails the load, because its hosts are unknown.
        for source in &self.dynamic {
            let unreadable = InventoryError::from_ansible(&source.at, source.description, &error);
            self.report.errors.push(unreadable);
        }

        // Unreadable variables are faults of their hosts, which are errors only for enabled ones.
        for host in hosts.values_mut() {
            let mut faults: Vec<_> = host
                .vars
                .vaults()
                .map(|at| InventoryError::from_ansible(at, "this vault", &error))
                .collect();
            if let Some(at) = &custom_loader {
                let subject = "variables with this configuration";
                faults.push(InventoryError::from_ansible(at, subject, &error));
            }
            host.vars.overlay(&Vars::faulty(faults));
        }
        hosts
    }

    /// Adds an inventory file, or all those in a directory.
    fn add_source(&mut self, source: &Path, project: &Project<'_>) {
        if !source.is_dir() {
            self.add_file(source, FileRole::OnlySource);
            return;
        }

        let is_source = |name: &str, _: &Path| !project.config.ignores(name);
        let mut files = Vec::new();
        if let Err(error) = walk(source, &mut files, &is_source) {
            self.report.errors.push(read_error(source, &error));
            return;
        }

        let loaded_before = self.report.files.len();
        let role = if files.len() == 1 {
            FileRole::OnlySource
        } else {
            FileRole::OneOfSeveral
        };
        for file in &files {
            self.add_file(file, role);
        }

        if self.report.files.len() == loaded_before && self.report.errors.is_empty() {
            let hint = "create one with `pooldeck init HOST...`";
            self.report.errors.push(InventoryError::in_file(
                source,
                "no inventory files found",
                hint,
            ));
        }
    }

    /// Detects the format of a file and adds its hosts.
    ///
    /// Inventory directories also hold keys and other files. One of several files is therefore
    /// skipped with a warning if neither its name nor its contents suggest an inventory.
    fn add_file(&mut self, path: &Path, role: FileRole) {
        let file = Arc::from(path);
        let at = Position::file(&file);
        if is_program(path) {
            self.report.files.push(path.to_owned());
            self.add_dynamic(at, "this inventory script");
            return;
        }

        let extension = path.extension().and_then(OsStr::to_str).unwrap_or_default();
        let has_yaml_extension = matches!(extension, "yaml" | "yml" | "json");
        let must_be_source = role == FileRole::OnlySource
            || has_yaml_extension
            || matches!(extension, "ini" | "toml")
            || path.ends_with("hosts");
        let may_be_source = must_be_source || extension.is_empty();

        let text = match read_text(path) {
            Ok(text) => text,
            Err(error) => {
                self.report.add(error, may_be_source);
                return;
            }
        };
        let syntax = Syntax::guess(&text);
        let is_yaml = match syntax {
            Syntax::Yaml => may_be_source,
            Syntax::Ini => false,
            Syntax::Unknown => has_yaml_extension,
        };

        // A vault can have any extension, so its header is checked first.
        if text.starts_with(VAULT_HEADER) && may_be_source {
            self.add_dynamic(at, "this vault");
        } else if extension == "toml" {
            self.add_dynamic(at, "this TOML inventory");
        } else if is_yaml {
            self.add_yaml(&file, &text);
        } else {
            // Any file with one word per line is valid INI, so parsing alone proves nothing.
            let must_parse = must_be_source
                || syntax == Syntax::Ini
                || (syntax == Syntax::Unknown && text.contains("pooldeck_"));
            match ini::parse(&file, &text) {
                Ok(lines) if must_parse || may_be_source || text.contains("\n[") => {
                    for line in &lines {
                        self.tree.add(line, &mut self.report);
                    }
                }
                Err(errors) if must_parse => self.report.errors.extend(errors),
                _ => {
                    let hint = "if it is one, give it the extension `.ini` or `.yaml`";
                    let message = "ignoring a file that does not look like an inventory";
                    self.report
                        .warnings
                        .push(InventoryError::new(&at, message, hint));
                    return;
                }
            }
        }

        self.report.files.push(path.to_owned());
    }

    fn add_yaml(&mut self, file: &Arc<Path>, text: &str) {
        match yaml::parse(file, text) {
            Ok(Some(node)) if is_plugin_config(&node) => {
                self.add_dynamic(node.at, "this inventory plugin");
            }
            Ok(Some(node)) => self.tree.add(&node, &mut self.report),
            Ok(None) => (),
            Err(error) => self.report.errors.push(error),
        }
    }

    fn add_dynamic(&mut self, at: Position, description: &'static str) {
        self.dynamic.push(DynamicSource { at, description });
    }
}

/// The format of a file that lists hosts.
pub(super) enum FileFormat {
    Yaml,
    Json,
    Ini,
    Toml,
}

/// Returns the format of an inventory file, or `None` for a script, plugin, vault or directory.
pub(super) fn format_of(path: &Path) -> Option<FileFormat> {
    let text = read_text(path).ok()?;
    if is_program(path) || text.starts_with(VAULT_HEADER) || path.ends_with("ansible.cfg") {
        return None;
    }
    if let Ok(Some(document)) = yaml::parse(&path.into(), &text)
        && is_plugin_config(&document)
    {
        return None;
    }

    let extension = path.extension().and_then(OsStr::to_str).unwrap_or_default();
    Some(match (Syntax::guess(&text), extension) {
        (_, "toml") => FileFormat::Toml,
        (Syntax::Yaml, "json") => FileFormat::Json,
        (Syntax::Yaml, _) | (Syntax::Unknown, "yaml" | "yml") => FileFormat::Yaml,
        _ => FileFormat::Ini,
    })
}

/// Returns whether a YAML document names an inventory plugin instead of listing groups.
fn is_plugin_config(document: &YamlNode) -> bool {
    let YamlValue::Map(entries) = &document.value else {
        return false;
    };
    entries
        .iter()
        .any(|(key, value)| key.text == "plugin" && value.as_str().is_some())
}

/// Returns whether a file is an executable script or ELF binary.
///
/// The mode alone is not enough: static inventories are often executable by accident.
fn is_program(path: &Path) -> bool {
    let is_executable = path.metadata().is_ok_and(|metadata| {
        metadata.is_file() && metadata.permissions().mode() & ANY_EXECUTE != 0
    });
    if !is_executable {
        return false;
    }

    let mut magic = [0; 4];
    let read = fs::File::open(path).and_then(|mut file| file.read_exact(&mut magic));
    read.is_ok() && (magic.starts_with(b"#!") || magic == *b"\x7fELF")
}

/// Loads the variables for `names` from a `group_vars/` or `host_vars/` directory.
fn load_vars<'n>(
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
        if found.contains_key(name) {
            continue;
        }

        // Ansible uses the first of these that exists.
        let candidate = ["", ".yml", ".yaml", ".json"]
            .map(|extension| dir.join(format!("{name}{extension}")))
            .into_iter()
            .find(|path| path.exists());
        let mut files = Vec::new();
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

/// Reads one variables file.
///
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
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    if metadata.len() > MAX_FILE_BYTES {
        return Err(io::Error::other("file is larger than 64 MB"));
    }
    Ok(())
}

/// Reads a UTF-8 file without its byte order mark.
pub(super) fn read_text(file: &Path) -> Result<String, InventoryError> {
    check_regular_file(file)
        .and_then(|()| fs::read_to_string(file))
        .map(|text| text.trim_start_matches('\u{feff}').to_owned())
        .map_err(|error| read_error(file, &error))
}

/// Appends the files below `dir` in order of their names. Skips hidden entries, editor backups,
/// and entries whose name and path `include` rejects.
fn walk(
    dir: &Path,
    files: &mut Vec<PathBuf>,
    include: &dyn Fn(&str, &Path) -> bool,
) -> io::Result<()> {
    walk_recursive(dir, files, include, &mut Vec::new())
}

/// Implements [`walk`]. `ancestors` holds canonical parent paths, to skip symlink cycles. Two such
/// links would otherwise yield 2^40 paths.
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
    entries.sort_unstable_by_key(fs::DirEntry::file_name);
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

/// Returns whether to load an entry in the variables directory of a group or host.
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
