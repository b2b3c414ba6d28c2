//! The tidy rules. They scan text instead of parsing Rust, so they catch only the usual spellings.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use pooldeck_planner::plan::Action;

/// File contents by path, relative to the repository root.
pub type Files = BTreeMap<String, String>;

/// The layers within a crate, each with the other modules of that crate that it may import.
/// Cargo enforces the layers between crates.
const LAYERS: &[(&str, &[&str])] = &[
    ("src/planner/src/steps/", &[]),
    ("src/planner/src/plan/", &["steps"]),
    ("src/planner/src/ops/", &["steps", "plan"]),
    ("src/state/src/run/", &[]),
    ("src/state/src/store/", &["run"]),
    ("src/state/src/rules/", &["run", "store"]),
    ("src/captain/src/services/", &[]),
    ("src/pooldeck/json/", &[]),
    ("src/pooldeck/api/", &["json"]),
    ("src/pooldeck/cli/", &["json"]),
];

/// The crates whose folders must all be in [`LAYERS`].
const LAYERED_CRATES: [&str; 3] = ["src/planner/src/", "src/state/src/", "src/pooldeck/"];

/// Modules that build on the rest of their crate, which therefore must not import them.
const TOP_LAYERS: [(&str, &str); 2] = [("src/model/src/", "inventory"), ("src/tui/src/", "wall")];

pub fn forbidden_imports(files: &Files) -> Vec<String> {
    let test_files = test_modules(files);
    let mut violations = BTreeSet::new();
    for (path, text) in files.iter().filter(|(path, _)| !test_files.contains(*path)) {
        let Some((root, relative)) = split_at_crate_root(path) else {
            continue;
        };
        let module = relative.split(['/', '.']).next().unwrap();
        let layer = LAYERS.iter().find(|(folder, _)| path.starts_with(folder));
        if layer.is_none() && LAYERED_CRATES.contains(&root) && relative.contains('/') {
            violations.insert(format!("{path}: `{module}` is not listed in LAYERS"));
        }

        let depth = relative.trim_end_matches("/mod.rs").split('/').count();
        let code = code(text);
        let up = "super::".repeat(depth);
        let imported = [first_names(&code, "crate::"), first_names(&code, &up)].concat();
        for other in imported {
            let is_allowed = match layer {
                Some((_, allowed)) => allowed.contains(&other.as_str()),
                None => !TOP_LAYERS.contains(&(root, other.as_str())),
            };
            if !is_allowed && other != module && !other.is_empty() {
                violations.insert(format!("{path}: `{module}` must not import `{other}`"));
            }
        }
    }
    violations.into_iter().collect()
}

/// Splits a path into its crate's source folder and the rest. Returns `None` for a crate's tests.
fn split_at_crate_root(path: &str) -> Option<(&str, &str)> {
    let relative = match path.strip_prefix("src/pooldeck/") {
        Some(relative) => relative,
        None => path.split_once("/src/")?.1,
    };
    Some((path.strip_suffix(relative)?, relative))
}

/// Returns the path segments after `prefix`: `a` and `c` in `crate::{a::{b}, c}`.
fn first_names(code: &str, prefix: &str) -> Vec<String> {
    let name = |text: &str| -> String {
        text.trim_start()
            .chars()
            .take_while(|c| c.is_alphanumeric() || *c == '_')
            .collect()
    };
    let mut names = Vec::new();
    for (at, _) in code.match_indices(prefix) {
        let rest = &code[at + prefix.len()..];
        let Some(group) = rest.strip_prefix('{') else {
            names.push(name(rest));
            continue;
        };
        let mut depth = 0;
        let mut start = 0;
        for (at, c) in group.char_indices() {
            match c {
                '{' => depth += 1,
                '}' if depth > 0 => depth -= 1,
                ',' | '}' if depth == 0 => {
                    names.push(name(&group[start..at]));
                    start = at + 1;
                    if c == '}' {
                        break;
                    }
                }
                _ => {}
            }
        }
    }
    names
}

/// Finds ignored tests, except the slow simulations that CI runs and the replays of recorded hardware.
pub fn ignored_tests(files: &Files) -> Vec<String> {
    let mark = concat!("#[ign", "ore");
    let slow = format!("{mark} = \"slow; .ci/run runs it\"]");
    files
        .iter()
        .filter(|(path, _)| !path.starts_with("tests/scripts/captures/"))
        .flat_map(|(path, text)| {
            if path.starts_with("tests/sim/") {
                lines_with(path, &text.replace(&slow, ""), mark, "ignored test")
            } else {
                lines_with(path, text, mark, "ignored test")
            }
        })
        .collect()
}

pub fn impure(files: &Files) -> Vec<String> {
    const SIDE_EFFECTS: [&str; 7] = [
        "Instant",
        "SystemTime",
        "::now()",
        "tokio",
        "TcpStream",
        "std::env",
        "std::process",
    ];
    const DISK: [&str; 3] = ["std::fs", ", fs}", "fs::"];
    let mut violations = Vec::new();
    for (path, text) in files {
        let pure = [
            "src/captain/src/services/automation/",
            "src/client/src/declarative/",
            "src/cluster/src/",
            "src/model/src/",
            "src/state/src/rules/",
            "src/planner/src/steps/",
            "src/planner/src/ops/",
            "src/planner/src/plan/",
            "src/state/src/run/",
        ]
        .iter()
        .any(|module| path.starts_with(module))
            && ![
                "src/model/src/inventory/ansible.rs",
                "src/model/src/inventory/environment.rs",
            ]
            .contains(&path.as_str());
        let reads = path.starts_with("src/model/src/inventory");
        let code = code(text);
        let words = SIDE_EFFECTS
            .iter()
            .chain(if reads { [].iter() } else { DISK.iter() });
        let found: Vec<_> = words.filter(|word| pure && code.contains(*word)).collect();
        violations.extend(
            found
                .iter()
                .map(|word| format!("{path}: `{word}` in a pure module")),
        );
    }
    violations
}

/// Reports engine code that depends on a particular operation or step, or on the plan's preview.
/// Such decisions belong in the plan's policy or the step's spec.
pub fn engine_special_cases(files: &Files) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, text) in files {
        if !path.starts_with("src/state/src/run/") && captain_module(path).is_none() {
            continue;
        }
        let code = code(text)
            .replace("Request::from", "")
            .replace("PowerAction::", "")
            .replace(".summary.title", "")
            .replace(".summary.confirm", "")
            .replace(".summary()", "");
        for needle in ["Request::", "Action::", ".summary"] {
            violations.extend(lines_with(
                path,
                &code,
                needle,
                &format!("`{needle}` in the engine"),
            ));
        }
    }
    violations
}

pub fn missing_module_docs(files: &Files) -> Vec<String> {
    let undocumented = files.iter().filter(|(_, text)| !text.starts_with("//! "));
    undocumented
        .map(|(path, _)| format!("{path}: missing module doc"))
        .collect()
}

pub fn embedded(
    files: &Files,
    embedded: impl Fn(&str) -> Option<&'static str>,
    actions: &[Action],
) -> Vec<String> {
    let name = |path: &str| {
        let file = path.rsplit('/').next().unwrap();
        let is_program = path.contains("/programs/");
        (if is_program {
            file
        } else {
            file.trim_end_matches(".sh")
        })
        .to_owned()
    };
    let missing = files
        .iter()
        .filter(|(path, text)| embedded(&name(path)) != Some(text.as_str()));
    let needed = actions.iter().map(|action| action.script());
    missing
        .map(|(path, _)| format!("{path}: is not embedded"))
        .chain(
            needed
                .filter(|script| !files.keys().any(|path| name(path) == *script))
                .map(|script| format!("assets/steps/*/{script}.sh: an action needs it")),
        )
        .collect()
}

/// Strips comments, string literals and the trailing test module. Line numbers are preserved.
fn code(text: &str) -> String {
    let end = text.find("#[cfg(test)]\nmod tests {").unwrap_or(text.len());
    let mut code = String::new();
    let mut rest = &text[..end];
    while let Some(at) = rest.find(['/', '"', '\'']) {
        let (before, found) = rest.split_at(at);
        code.push_str(before);
        let length = if found.starts_with("//") {
            found.find('\n').unwrap_or(found.len())
        } else if found.starts_with('"') {
            string_literal_len(before, found)
        } else if found.starts_with("'\"'") || found.starts_with("'\\'") {
            3 + usize::from(found.starts_with("'\\''"))
        } else {
            code.push_str(&found[..1]);
            1
        };
        code.extend(found[..length].matches('\n'));
        rest = &found[length..];
    }
    code + rest
}

fn string_literal_len(before: &str, found: &str) -> usize {
    let hashes = before.len() - before.trim_end_matches('#').len();
    if before[..before.len() - hashes].ends_with('r') {
        let end = format!("\"{}", "#".repeat(hashes));
        return found[1..]
            .find(&end)
            .map_or(found.len(), |at| 1 + at + end.len());
    }
    let mut escaped = false;
    let end = found[1..].find(|c| {
        let ends = c == '"' && !escaped;
        escaped = c == '\\' && !escaped;
        ends
    });
    end.map_or(found.len(), |at| at + 2)
}

fn test_modules(files: &Files) -> BTreeSet<String> {
    let mut test_files = BTreeSet::new();
    for (path, text) in files {
        let inside = path
            .strip_suffix("/mod.rs")
            .or_else(|| path.strip_suffix(".rs"))
            .unwrap_or(path);
        for (at, mark) in text.match_indices("#[cfg(test)]\nmod ") {
            if let Some((name, _)) = text[at + mark.len()..].split_once(';') {
                test_files.insert(format!("{inside}/{name}.rs"));
            }
        }
    }
    test_files
}

fn lines_with(path: &str, text: &str, needle: &str, message: &str) -> Vec<String> {
    let found = text
        .lines()
        .enumerate()
        .filter(|(_, line)| line.contains(needle));
    found
        .map(|(at, _)| format!("{path}:{}: {message}", at + 1))
        .collect()
}

pub fn read(folder: &str, extensions: &[&str]) -> Files {
    let mut files = Files::new();
    let Ok(entries) = fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)) else {
        return files;
    };
    for entry in entries {
        let entry = entry.unwrap();
        let path = format!("{folder}/{}", entry.file_name().to_str().unwrap());
        if entry.file_type().unwrap().is_dir() {
            files.extend(read(&path, extensions));
        } else if extensions
            .iter()
            .any(|extension| path.ends_with(&format!(".{extension}")))
        {
            files.insert(path, fs::read_to_string(entry.path()).unwrap());
        }
    }
    files
}

/// Reports patches with a hunk whose original lines are no longer in the source file.
pub fn stale_patches(patches: &Files, sources: &Files) -> Vec<String> {
    let mut violations = Vec::new();
    for (path, patch) in patches {
        let mut file = "";
        // A header may name the test that catches the mutant.
        let patch = &patch[patch.find("diff ").unwrap_or(0)..];
        for part in patch.split("\n@@ ").flat_map(|part| part.split("\ndiff ")) {
            if let Some((_, name)) = part.split_once("\n+++ b/") {
                file = name.trim();
                continue;
            }
            // Skip the hunk header. An empty context line may have lost its leading space.
            let lines = part.lines().skip(1).filter(|line| !line.starts_with('+'));
            let original: Vec<&str> = lines.map(|line| line.get(1..).unwrap_or("")).collect();
            let original = original.join("\n");
            let applies = sources
                .get(file)
                .is_some_and(|text| text.contains(original.trim_end()));
            if !applies {
                violations.push(format!("{path}: no longer applies to {file}"));
            }
        }
    }
    violations
}

/// Returns the name of the module in `path` if it is part of the captain, but not of its services.
fn captain_module(path: &str) -> Option<&str> {
    let relative = path.strip_prefix("src/captain/src/")?;
    if relative.starts_with("services/") {
        return None;
    }
    Some(relative.strip_suffix(".rs")?.trim_end_matches("/mod"))
}

/// Returns every path that `code` imports from its own crate, such as `runs/engine` for `module`
/// `runs/transfer` and `use super::engine::Engine`. Each prefix of a path is included.
fn imported_paths(module: &str, code: &str) -> Vec<String> {
    let folder = &module[..module.rfind('/').map_or(0, |slash| slash + 1)];
    let siblings = first_names(code, "super::").into_iter();
    let mut paths: Vec<String> = siblings.map(|name| format!("{folder}{name}")).collect();

    for top in first_names(code, "crate::") {
        let children = first_names(code, &format!("{top}::"));
        paths.extend(children.iter().map(|child| format!("{top}/{child}")));
        paths.push(top);
    }
    paths
}

/// Returns the files of the captain that import each other, directly or through others.
pub fn captain_cycles(files: &Files) -> Vec<String> {
    let mut imports: BTreeMap<&str, Vec<String>> = files
        .iter()
        .filter_map(|(path, text)| {
            let name = captain_module(path)?;
            // `channel` only lists the message types of the files that send on it.
            (name != "channel").then(|| (name, imported_paths(name, &code(text))))
        })
        .collect();

    // What remains after repeatedly removing the files without imports is in or above a cycle.
    loop {
        let names: BTreeSet<_> = imports.keys().copied().collect();
        imports.retain(|_, used| used.iter().any(|it| names.contains(it.as_str())));
        if imports.len() == names.len() {
            return names.into_iter().map(str::to_owned).collect();
        }
    }
}
