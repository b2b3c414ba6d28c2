//! Parses and validates `pooldeck_proxmox`, and evaluates the `all` group's settings for VMs.

use std::{net::Ipv4Addr, sync::Arc};

use ipnet::Ipv4Net;
use url::Url;

use super::{
    InventoryError, Report, connection,
    files::read_text,
    groups::{Host, Hosts},
    project::Project,
    repos::{Fields, is_word, items, path, reject, variable_name},
    sudo_password,
    template::{self, Unresolved},
    value::{Errors, bytes, number, ssh_argument, text},
    vars::{Settings, Vars},
    yaml::YamlNode,
};
use crate::{
    Server,
    auth::credentials::PasswordSource,
    host::{
        proxmox::{ProxmoxLogin, ProxmoxSettings, StaticRange},
        vm::{VmSize, parse_public_key},
    },
};

pub(super) const KEY: &str = "pooldeck_proxmox";

/// Placeholder host name with which the templates of `all` are evaluated for VMs. A value that
/// depends on the host's name therefore remains a template, and is rejected as one.
const ANY_VM: &str = "{{ inventory_hostname }}";

/// Variables that describe one machine, or that a VM gets from its record.
const NOT_INHERITED: [&str; 8] = [
    "ansible_ssh_host",
    "ansible_host",
    "pooldeck_use",
    "pooldeck_address",
    "pooldeck_bmc",
    "pooldeck_expect_cores",
    "pooldeck_expect_memory",
    "pooldeck_expect_disks",
];

/// Parses the Proxmox settings from the `pooldeck_proxmox` variable of Ansible's `all` group.
///
/// Returns `None` if the variable is missing or cannot be parsed. Errors are added to `report`.
pub(super) fn resolve(
    all: &Vars,
    mut hosts: Hosts,
    project: &Project<'_>,
    report: &mut Report,
) -> Option<Arc<ProxmoxSettings>> {
    let errors = &mut report.errors;
    let at = all.get(KEY).map(|node| node.at.clone());
    for node in hosts.values().filter_map(|host| host.vars.get(KEY)) {
        let is_misplaced = match &at {
            None => true,
            // Ansible does not say where the variables of a dynamic host are set.
            Some(at) => *at != node.at && !report.needs_ansible,
        };
        if is_misplaced {
            let message = format!("`{KEY}` applies to the whole fleet");
            let hint = "set it once, for the `all` group, in a file that is not encrypted";
            errors.push(InventoryError::new(&node.at, message, hint));
        }
    }

    let at = at?;
    errors.extend(all.faults());

    // Templates are evaluated for a host, so add one that is only in `all`.
    let host = Host {
        at: at.clone(),
        vars: all.clone(),
    };
    hosts.insert(ANY_VM.to_owned(), host);
    let settings = inherited_settings(all, &hosts, project, errors);

    let name = ProxmoxSettings::placeholder_name();
    // Discard the warnings, which are the same as for any other host in `all`.
    let access = connection::access(
        name.as_str(),
        &at,
        &settings,
        project,
        errors,
        &mut Vec::new(),
    );
    let defaults = settings.to_server(name, access, at.location(), errors);

    let node = settings.get(KEY, errors, |_, node, _| Some(node.clone()))?;
    parse(&node, defaults, errors).map(Arc::new)
}

/// Evaluates the settings that VMs inherit from `all` and `ansible.cfg`. `hosts` must contain
/// [`ANY_VM`].
fn inherited_settings(
    all: &Vars,
    hosts: &Hosts,
    project: &Project<'_>,
    errors: &mut Errors,
) -> Settings {
    let config = project.config.defaults();
    let mut settings = Settings::default();
    for key in Settings::keys().flatten() {
        // cloud-init grants the user of a VM passwordless sudo.
        if NOT_INHERITED.contains(key) || sudo_password::is_key(key) {
            continue;
        }
        let Some(node) = all.get(key).or(config.get(key)) else {
            continue;
        };

        let problem = match template::render(node, ANY_VM, hosts, project) {
            Ok(value) if value.is_null() => continue,
            Ok(value) => {
                settings.insert(key, value);
                continue;
            }
            Err(Unresolved::NeedsAnsible) => "needs Ansible".to_owned(),
            Err(Unresolved::Undefined(variable)) => {
                format!("uses `{variable}`, which is undefined")
            }
        };
        let message = format!("`{key}` {problem}, so VMs cannot inherit it");
        let hint = "use a literal value in the `all` group, or move it to another group";
        errors.push(InventoryError::new(&node.at, message, hint));
    }
    settings
}

/// Reads the `pooldeck_proxmox` mapping. `defaults` holds the settings that VMs inherit.
///
/// Each field is validated by itself first. Only if all are valid are the missing ones reported.
fn parse(node: &YamlNode, defaults: Server, errors: &mut Errors) -> Option<ProxmoxSettings> {
    let errors_before = errors.len();
    let mut fields = Fields::new(KEY, node, errors)?;

    let url = fields.get("url", url);
    let ca_file = fields.get("ca_file", path);
    let token_id = fields.get("token_id", token_id);
    let token_file = fields.get("token_file", path).map(PasswordSource::File);
    let token_env = fields.get("token_env", variable_name);

    let template = fields.get("template", identifier);
    let nodes = fields.get("nodes", |key, node, errors| {
        items(key, node, errors)
            .iter()
            .filter_map(|item| identifier(key, item, errors))
            .collect()
    });
    let storage = fields.get("storage", identifier);
    let resource_pool = fields.get("resource_pool", identifier);
    let default_size = VmSize::default();
    let size = VmSize {
        cores: fields.get("cores", number).unwrap_or(default_size.cores),
        memory: fields.get("memory", bytes).unwrap_or(default_size.memory),
        disk: fields.get("disk", bytes).unwrap_or(default_size.disk),
    };

    let range = fields.get("addresses", address_range);
    let gateway = fields.get("gateway", gateway);
    let user = fields.get("user", ssh_argument);
    let ssh_public_keys = fields.get("ssh_public_keys", public_keys);
    let max_automatic_vms = fields.get("max_automatic_vms", limit).unwrap_or(0);

    fields.reject_unknown();
    if let Err(error) = size.validate() {
        errors.push(InventoryError::from_diagnostic(&node.at, error));
    }
    // An invalid value would otherwise be reported as missing too.
    if errors.len() > errors_before {
        return None;
    }

    let mut require = |is_met: bool, what: &str, hint: &str| {
        if !is_met {
            let message = format!("`{KEY}` needs {what}");
            errors.push(InventoryError::new(&node.at, message, hint));
        }
    };
    let user = user.or(defaults.access.user.clone());
    require(url.is_some(), "a `url`", URL_HINT);
    require(token_id.is_some(), "a `token_id`", TOKEN_ID_HINT);
    require(
        token_file.is_some() != token_env.is_some(),
        "either `token_file` or `token_env`",
        "say where the captain reads the token's secret",
    );
    require(
        user.is_some(),
        "a `user`",
        "set it, or set `ansible_user` for the `all` group",
    );
    require(
        !ssh_public_keys.is_empty(),
        "`ssh_public_keys`",
        "list the public key with which the captain logs in",
    );
    require(
        template.is_some() || max_automatic_vms == 0,
        "a `template` for automatic VMs",
        "set `template` to a name or VMID",
    );

    let is_network_valid = match (range, gateway) {
        (Some((subnet, _)), Some(gateway)) => subnet.contains(&gateway),
        (None, None) => true,
        _ => false,
    };
    require(
        is_network_valid,
        "both a range of `addresses` and a `gateway` in their subnet, or neither",
        RANGE_HINT,
    );

    // Each value that is missing here has been reported above.
    Some(ProxmoxSettings {
        login: ProxmoxLogin {
            url: url?,
            ca_file,
            token_id: token_id?,
            token: token_file.or(token_env.map(PasswordSource::Env))?,
        },
        template,
        nodes,
        storage,
        resource_pool,
        size,
        addresses: range
            .zip(gateway)
            .map(|((first, last), gateway)| StaticRange {
                first,
                last,
                gateway,
            }),
        user: user?,
        ssh_public_keys,
        max_automatic_vms,
        defaults,
    })
}

const URL_HINT: &str = "use `url: https://HOST:8006`";
const TOKEN_ID_HINT: &str = "use `token_id: USER@REALM!NAME`, without the secret";
const RANGE_HINT: &str =
    "use `addresses: dhcp`, or `addresses: 10.0.0.100-10.0.0.149/24` and `gateway: 10.0.0.1`";

/// Reads a string and converts it. An invalid value may be a secret, so it is not echoed.
fn convert<T>(
    key: &str,
    node: &YamlNode,
    errors: &mut Errors,
    hint: &str,
    parse: impl FnOnce(&str) -> Option<T>,
) -> Option<T> {
    parse(&text(key, node, errors)?)
        .or_else(|| reject(node, errors, format!("invalid value for `{key}`"), hint))
}

/// Reads an HTTPS URL and returns its origin. The path `/api2/json` is optional, as in other
/// Proxmox clients.
fn url(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    convert(key, node, errors, URL_HINT, |text| {
        let url = Url::parse(text).ok()?;
        let is_valid = url.scheme() == "https"
            && ["", "/api2/json"].contains(&url.path().trim_end_matches('/'))
            && !text.contains(['@', '?', '#']);
        is_valid.then(|| url.origin().ascii_serialization())
    })
}

/// Reads `USER@REALM!NAME`.
fn token_id(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    convert(key, node, errors, TOKEN_ID_HINT, |text| {
        let (user, name) = text.split_once('!')?;
        (user.contains('@') && is_word(user, "-_.@") && is_word(name, "-_."))
            .then(|| text.to_owned())
    })
}

/// Reads the name of a template, node, storage or resource pool.
fn identifier(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    convert(
        key,
        node,
        errors,
        "use the name that Proxmox shows",
        |text| is_word(text, "-_./").then(|| text.to_owned()),
    )
}

fn limit(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<u32> {
    convert(key, node, errors, "use 0 or a positive integer", |text| {
        text.parse().ok()
    })
}

fn gateway(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Ipv4Addr> {
    convert(key, node, errors, RANGE_HINT, |text| text.parse().ok())
}

/// Reads `FIRST-LAST/PREFIX`. Returns `None` for `dhcp`.
fn address_range(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<(Ipv4Net, Ipv4Addr)> {
    if node.as_str() == Some("dhcp") {
        return None;
    }

    convert(key, node, errors, RANGE_HINT, |text| {
        let (first, last) = text.split_once('-')?;
        let last: Ipv4Net = last.trim().parse().ok()?;
        let first = Ipv4Net::new(first.trim().parse().ok()?, last.prefix_len()).ok()?;
        let is_valid = first.addr() <= last.addr() && first.trunc() == last.trunc();
        is_valid.then(|| (first, last.addr()))
    })
}

/// Reads inline keys, and files with one key per line.
fn public_keys(key: &str, node: &YamlNode, errors: &mut Errors) -> Vec<String> {
    items(key, node, errors)
        .iter()
        .filter_map(|item| public_key_entry(key, item, errors))
        .flatten()
        .collect()
}

/// Reads one item of `ssh_public_keys`, which is either keys or the path of a file with keys.
fn public_key_entry(key: &str, item: &YamlNode, errors: &mut Errors) -> Option<Vec<String>> {
    let value = text(key, item, errors)?;

    // A value with a space is never taken for a path. It may be a private key, which an error about
    // the path would quote.
    let contents = if value.contains(' ') {
        value
    } else {
        let file = path(key, item, errors)?;
        match read_text(&file) {
            Ok(contents) => contents,
            Err(error) => {
                let message = format!("{}: {}", file.display(), error.message);
                return reject(item, errors, message, "check the path and its permissions");
            }
        }
    };

    let keys: Option<Vec<_>> = contents
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .map(parse_public_key)
        .collect();
    if keys.is_none() {
        let message = format!("`{key}` has an entry that is not an SSH public key");
        return reject(item, errors, message, "give a `.pub` file or its contents");
    }
    keys
}
