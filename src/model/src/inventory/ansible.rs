//! Runs Ansible for what only it can read: vaults, plugins, scripts and complex templates.
//!
//! Its output contains decrypted secrets, so it stays in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    path::{self, Path, PathBuf},
    process::{Command, Output, Stdio},
    sync::mpsc,
    thread,
    time::Duration,
};

use base64::{Engine, prelude::BASE64_STANDARD};
use rustix::process::{Pid, Signal, kill_process_group};
use serde_json::{Value, json};
use tempfile::NamedTempFile;

use super::{
    groups::{Host, Hosts},
    project::Project,
    sudo_password,
    vars::Vars,
    yaml::{Position, YamlNode, YamlValue},
};
use crate::{Diagnostic, ErrorKind};

const DEFAULT_TIMEOUT_SECONDS: u64 = 60;
/// How many words of Ansible's output an error quotes.
const MAX_CAUSE_WORDS: usize = 80;
/// Set for Ansible, because an inventory script may in turn call `pooldeck inventory export`.
const NESTED: &str = "POOLDECK_CALLED_ANSIBLE";
/// Precedes each result, so that parsing does not depend on Ansible's output format.
const MARKER: &str = "pooldeck-result:";
/// Environment variables that override the project's configuration on every call.
const SETTINGS: [(&str, &str); 11] = [
    (NESTED, "1"),
    ("ANSIBLE_ASK_PASS", "0"),
    ("ANSIBLE_ASK_VAULT_PASS", "0"),
    ("ANSIBLE_BECOME_ASK_PASS", "0"),
    // By default, a failing source is a warning and its hosts disappear.
    ("ANSIBLE_INVENTORY_ANY_UNPARSED_IS_FAILED", "1"),
    ("ANSIBLE_INVENTORY_EXPORT", "0"),
    ("ANSIBLE_LOAD_CALLBACK_PLUGINS", "0"),
    ("ANSIBLE_LOG_PATH", "/dev/null"),
    ("ANSIBLE_FORCE_COLOR", "0"),
    ("ANSIBLE_VERBOSITY", "0"),
    // Ansible refuses to start in a locale that is not UTF-8.
    ("LC_ALL", "C.UTF-8"),
];

/// Lists all hosts with their unevaluated variables. `extra` is an additional YAML source.
///
/// Ansible gives no positions, so they come from `known`, or else are `at`.
pub(super) fn list(
    project: &Project<'_>,
    extra: Option<&str>,
    known: &Hosts,
    at: &Position,
) -> Result<Hosts, Diagnostic> {
    let mut command = command("ansible-inventory", project)?;
    let extra = extra.map(temporary_file).transpose()?;
    if let Some(file) = &extra {
        command.arg("-i").arg(file.path());
    }

    let output = run(command.arg("--list"), project)?;
    let mut groups: BTreeMap<String, Value> = match serde_json::from_slice(&output.stdout) {
        Ok(groups) if output.status.success() => groups,
        _ => {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(failed("ansible-inventory --list", &stderr));
        }
    };

    // `_meta` holds the host variables, and every other key is a group.
    let meta = groups.remove("_meta").unwrap_or_default();
    let names: BTreeSet<_> = groups
        .values()
        .filter_map(|group| group["hosts"].as_array())
        .flatten()
        .filter_map(|name| to_node(name, at).as_str().map(str::to_owned))
        .collect();

    let mut hosts = Hosts::new();
    for name in names {
        let host = to_host(&meta["hostvars"][&name], known.get(&name), at);
        hosts.insert(name, host);
    }
    Ok(hosts)
}

/// Converts a host's variables from Ansible's listing. Positions come from `known`, the same host
/// in the static files, or else are `fallback`.
fn to_host(hostvars: &Value, known: Option<&Host>, fallback: &Position) -> Host {
    let at = known.map_or(fallback, |host| &host.at).clone();

    let mut entries = Vec::new();
    for (key, value) in hostvars.as_object().into_iter().flatten() {
        let definition = known.and_then(|host| host.vars.get(key));
        let position = definition.map_or(&at, |node| &node.at);
        entries.push(to_node(value, position).named(key));
    }

    Host {
        at,
        vars: Vars::parse(&entries),
    }
}

/// The values of the requested variables, in order, by host.
pub(super) type Evaluated = BTreeMap<String, Result<Vec<Value>, Diagnostic>>;

/// Evaluates the `wanted` variables of each host. The `debug` module connects to none of them.
pub(super) fn evaluate(
    project: &Project<'_>,
    wanted: &BTreeMap<&str, Vec<&str>>,
) -> Result<Evaluated, Diagnostic> {
    let mut command = command("ansible", project)?;
    let limit = temporary_file(&wanted.keys().copied().collect::<Vec<_>>().join("\n"))?;
    let vars = temporary_file(&json!({ "pooldeck_wanted": wanted }).to_string())?;

    let result = "[inventory_hostname, query('vars', *pooldeck_wanted[inventory_hostname])]";
    command
        .args(["all", "-m", "ansible.builtin.debug", "-a"])
        .arg(format!(
            "msg={MARKER}{{{{ {result} | to_json | b64encode }}}}"
        ))
        .arg(format!("--limit=@{}", limit.path().display()))
        .arg(format!("--extra-vars=@{}", vars.path().display()));

    let output = run(&mut command, project)?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);

    // Each host succeeds or fails by itself, so the exit status is not checked.
    let mut values: BTreeMap<_, _> = stdout.split(MARKER).filter_map(decode_result).collect();
    let mut results = Evaluated::new();
    for &host in wanted.keys() {
        let result = values
            .remove(host)
            .ok_or_else(|| evaluation_error(host, wanted, &stdout, &stderr));
        results.insert(host.to_owned(), result);
    }
    Ok(results)
}

/// Decodes the host name and values from the text that follows a [`MARKER`].
fn decode_result(text: &str) -> Option<(String, Vec<Value>)> {
    let encoded = text.split(['"', '\n']).next()?;
    serde_json::from_slice(&BASE64_STANDARD.decode(encoded).ok()?).ok()
}

/// Explains why Ansible printed no result for `host`, without revealing a sudo password.
fn evaluation_error(
    host: &str,
    wanted: &BTreeMap<&str, Vec<&str>>,
    stdout: &str,
    stderr: &str,
) -> Diagnostic {
    let heading = format!("{host} |");
    let host_message = stdout
        .lines()
        .skip_while(|line| !line.starts_with(&heading))
        .find_map(|line| line.trim().strip_prefix("\"msg\": "));
    let error = failed(
        "ansible HOST -m debug -a var=NAME",
        host_message.unwrap_or(stderr),
    );

    // Ansible quotes a value that it cannot evaluate, and stderr covers every host.
    let may_quote_password = wanted
        .iter()
        .filter(|(name, _)| host_message.is_none() || **name == host)
        .flat_map(|(_, keys)| keys)
        .any(|key| sudo_password::LITERAL.contains(key));
    if !may_quote_password {
        return error;
    }

    error
        .with_cause("Ansible's message is not shown, because it may contain the sudo password")
        .with_hint("check the vault password; if the sudo password contains `{{` or `{%`, use `pooldeck_become_password_file`")
}

/// Converts a value from Ansible's JSON output.
pub(super) fn to_node(value: &Value, at: &Position) -> YamlNode {
    let value = match value {
        Value::Null => return YamlNode::null(at),
        Value::String(text) => return YamlNode::string(at, text),
        Value::Bool(_) | Value::Number(_) => return YamlNode::plain(at, value.to_string()),
        Value::Array(items) => {
            YamlValue::List(items.iter().map(|item| to_node(item, at)).collect())
        }
        Value::Object(map) if map.contains_key("__ansible_vault") => {
            YamlValue::Tagged("!vault".to_owned())
        }
        Value::Object(map) => match map.get("__ansible_unsafe").and_then(Value::as_str) {
            Some(text) => YamlValue::untemplated(text),
            None => YamlValue::Map(
                map.iter()
                    .map(|(key, field)| to_node(field, at).named(key))
                    .collect(),
            ),
        },
    };
    YamlNode {
        at: at.clone(),
        value,
    }
}

/// Prepares the Ansible program `name` to run with the project's sources and configuration.
fn command(name: &str, project: &Project<'_>) -> Result<Command, Diagnostic> {
    let env = project.config.env;
    if env.get(NESTED).is_some() {
        return Err(Diagnostic::invalid_input(
            "an inventory script calls pooldeck recursively",
            "move the script out of pooldeck's inventory",
        ));
    }

    let program = env.find_program(name).ok_or_else(|| {
        Diagnostic::new(ErrorKind::NotFound, format!("`{name}` is not installed"))
            .with_hint("install ansible-core, and add it to the PATH of the CLI and the captain")
    })?;

    // A new session has no terminal to prompt on, and can be killed as a whole.
    let mut command = Command::new("setsid");
    command
        .arg(program)
        .arg("--playbook-dir")
        .arg(&project.playbook_dir)
        .current_dir(&project.dir)
        .env_clear()
        .envs(&env.vars)
        .envs(SETTINGS)
        .env(
            "ANSIBLE_INVENTORY_IGNORE",
            project.config.ignored_suffixes(),
        );

    // Ansible runs in the project's directory, where a relative path would name another file.
    if let Some(file) = &project.config.file {
        command.env("ANSIBLE_CONFIG", absolute(file)?);
    }
    if let Some(file) = env.get("ANSIBLE_VAULT_PASSWORD_FILE") {
        command.env("ANSIBLE_VAULT_PASSWORD_FILE", absolute(&env.expand(file))?);
    }
    for source in &project.sources {
        command.arg("-i").arg(absolute(source)?);
    }
    Ok(command)
}

fn absolute(path: &Path) -> Result<PathBuf, Diagnostic> {
    path::absolute(path).map_err(io_error)
}

/// Runs `command` and captures its output. On a timeout, kills its whole process group.
fn run(command: &mut Command, project: &Project<'_>) -> Result<Output, Diagnostic> {
    let seconds = match project.config.env.get("POOLDECK_ANSIBLE_TIMEOUT") {
        None => DEFAULT_TIMEOUT_SECONDS,
        Some(text) => text.parse().map_err(|_| {
            Diagnostic::invalid_input(
                "invalid POOLDECK_ANSIBLE_TIMEOUT",
                "use a number of seconds",
            )
        })?,
    };

    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let child = command.spawn().map_err(io_error)?;
    let group = Pid::from_child(&child);

    // `wait_with_output` has no timeout, so another thread waits.
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || drop(sender.send(child.wait_with_output())));
    let Ok(output) = receiver.recv_timeout(Duration::from_secs(seconds)) else {
        _ = kill_process_group(group, Signal::KILL);
        return Err(Diagnostic::new(
            ErrorKind::Timeout,
            format!("Ansible timed out after {seconds}s"),
        )
        .with_hint("check `ansible-inventory --list`, or raise POOLDECK_ANSIBLE_TIMEOUT"));
    };
    output.map_err(io_error)
}

fn temporary_file(text: &str) -> Result<NamedTempFile, Diagnostic> {
    let mut file = NamedTempFile::with_suffix(".yaml").map_err(io_error)?;
    file.write_all(text.as_bytes()).map_err(io_error)?;
    Ok(file)
}

fn io_error(error: io::Error) -> Diagnostic {
    Diagnostic::new(ErrorKind::Io, "failed to run Ansible")
        .with_cause(error)
        .with_hint("check that `setsid ansible --version` works and TMPDIR is writable")
}

/// Builds an error that quotes `output` and suggests `command` for reproducing the failure.
fn failed(command: &str, output: &str) -> Diagnostic {
    let words: Vec<_> = output.split_whitespace().take(MAX_CAUSE_WORDS).collect();
    let hint = format!(
        "`{command}` must work without a prompt; for a vault, set `vault_password_file` in ansible.cfg"
    );
    Diagnostic::invalid_input("Ansible failed", hint).with_cause(words.join(" "))
}
