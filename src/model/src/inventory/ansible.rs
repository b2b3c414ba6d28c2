//! Runs Ansible for what only it can read: vaults, plugins, scripts and complex templates.
//!
//! Its output contains decrypted secrets, so it stays in memory.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    path::{self, Path},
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
/// Set for Ansible, because an inventory script may in turn call `pooldeck inventory export`.
const NESTED: &str = "POOLDECK_CALLED_ANSIBLE";
/// Precedes each result, so that parsing does not depend on Ansible's output format.
const MARKER: &str = "pooldeck-result:";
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
    let listing = serde_json::from_slice::<BTreeMap<String, Value>>(&output.stdout).ok();
    let Some(mut groups) = listing.filter(|_| output.status.success()) else {
        return Err(failed(
            "ansible-inventory --list",
            &String::from_utf8_lossy(&output.stderr),
        ));
    };
    let meta = groups.remove("_meta").unwrap_or_default();
    let names = |list: &Value| -> Vec<String> {
        let items = list.as_array().into_iter().flatten();
        items
            .filter_map(|it| Some(to_node(it, at).as_str()?.to_owned()))
            .collect()
    };
    let listed: BTreeSet<_> = groups.values().flat_map(|it| names(&it["hosts"])).collect();
    let hosts = listed.into_iter().map(|name| {
        let known = known.get(&name);
        let at = known.map_or(at, |host| &host.at).clone();
        let values = meta["hostvars"][&name].as_object().into_iter().flatten();
        let entries = values.map(|(key, value)| {
            let defined = known.and_then(|host| host.vars.get(key));
            to_node(value, defined.map_or(&at, |node| &node.at)).named(key)
        });
        let vars = Vars::parse(&entries.collect::<Vec<_>>());
        (name, Host { at, vars })
    });
    Ok(hosts.collect())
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
    let [stdout, stderr] = [&output.stdout, &output.stderr].map(|it| String::from_utf8_lossy(it));
    let decode = |text: &str| -> Option<(String, Vec<Value>)> {
        let encoded = text.split(['"', '\n']).next()?;
        serde_json::from_slice(&BASE64_STANDARD.decode(encoded).ok()?).ok()
    };
    let mut values: BTreeMap<_, _> = stdout.split(MARKER).filter_map(decode).collect();
    let results = wanted.keys().map(|&host| {
        let result = values.remove(host).ok_or_else(|| {
            let heading = format!("{host} |");
            let mut report = stdout.lines().skip_while(|it| !it.starts_with(&heading));
            let cause = report.find_map(|line| line.trim().strip_prefix("\"msg\": "));
            let error = failed(
                "ansible HOST -m debug -a var=NAME",
                cause.unwrap_or(&stderr),
            );
            // Ansible quotes a value that it cannot evaluate, and stderr covers every host.
            let mut quoted = wanted.iter().filter(|it| cause.is_none() || *it.0 == host);
            if quoted.any(|(_, keys)| keys.iter().any(|it| sudo_password::LITERAL.contains(it))) {
                return error
                    .with_cause("Ansible's message is not shown, because it may contain the sudo password")
                    .with_hint("check the vault password; tag a password that contains `{{` or `{%` with `!unsafe`, or use `pooldeck_become_password_file`");
            }
            error
        });
        (host.to_owned(), result)
    });
    Ok(results.collect())
}

/// Converts a value from Ansible's JSON output.
pub(super) fn to_node(value: &Value, at: &Position) -> YamlNode {
    let value = match value {
        Value::Null => return YamlNode::null(at),
        Value::String(text) => return YamlNode::string(at, text),
        Value::Bool(_) | Value::Number(_) => return YamlNode::plain(at, value.to_string()),
        Value::Array(items) => YamlValue::List(items.iter().map(|it| to_node(it, at)).collect()),
        Value::Object(map) if map.contains_key("__ansible_vault") => {
            YamlValue::Tagged("!vault".to_owned())
        }
        Value::Object(map) => match map.get("__ansible_unsafe").and_then(Value::as_str) {
            Some(text) => YamlValue::untemplated(text),
            None => YamlValue::Map(
                map.iter()
                    .map(|(key, it)| to_node(it, at).named(key))
                    .collect(),
            ),
        },
    };
    YamlNode {
        at: at.clone(),
        value,
    }
}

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
    let absolute = |path: &Path| path::absolute(path).map_err(io_error);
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

fn failed(command: &str, output: &str) -> Diagnostic {
    let words: Vec<_> = output.split_whitespace().take(80).collect();
    let hint = format!(
        "`{command}` must work without a prompt; for a vault, set `vault_password_file` in ansible.cfg"
    );
    Diagnostic::invalid_input("Ansible failed", hint).with_cause(words.join(" "))
}
