//! Exports the fleet as a static (YAML) or dynamic (JSON) Ansible inventory, with a group per pool.
//!
//! Every string is quoted, because Ansible reads YAML 1.1, where `no` and `12:30` are not strings.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Arguments,
};

use serde_json::{Map, Value, json};

use crate::{Fleet, Pool, Role, Server, ServerName};

/// A group name and its hosts.
type LeafGroup<'f> = (String, Vec<&'f str>);

struct ExportGroups<'f> {
    /// Each pool's group, with its control-plane and worker subgroups.
    pools: Vec<(String, [LeafGroup<'f>; 2])>,
    spare: Vec<&'f str>,
}

impl<'f> ExportGroups<'f> {
    fn new(fleet: &'f Fleet, spare: &'f BTreeSet<ServerName>) -> Self {
        let listed = |pool: &'f Pool, role| {
            pool.with_role(role)
                .filter_map(|(name, _)| fleet.servers.get(name).map(Server::inventory_name))
                .collect()
        };
        // Ansible warns about dashes in group names. Pool names contain no `_`, so this cannot
        // collide.
        let group = |pool: &Pool| pool.name.as_str().replace('-', "_");
        let groups: BTreeSet<String> = fleet.pools.values().map(group).collect();
        // The workers of pool `web` must not collide with a pool named `web-workers`.
        let part = |name: &str, part: &str| {
            let subgroup = format!("{name}_{part}");
            if groups.contains(&subgroup) {
                subgroup + "_"
            } else {
                subgroup
            }
        };
        let pools = fleet.pools.values().map(|pool| {
            let name = group(pool);
            let control = (
                part(&name, "control_plane"),
                listed(pool, Role::ControlPlane),
            );
            let workers = (part(&name, "workers"), listed(pool, Role::Worker));
            (name, [control, workers])
        });
        let spare = spare
            .iter()
            .filter_map(|name| fleet.servers.get(name).map(Server::inventory_name));
        Self {
            pools: pools.collect(),
            spare: spare.collect(),
        }
    }
}

/// Renders a YAML inventory that reads back as the same servers. `spare` becomes the group of that
/// name.
pub fn yaml(fleet: &Fleet, spare: &BTreeSet<ServerName>) -> String {
    let groups = ExportGroups::new(fleet, spare);
    let mut text = String::from("all:\n  hosts:\n");
    if fleet.servers.is_empty() {
        text.insert_str(text.len() - 1, " {}");
    }
    for server in fleet.servers.values() {
        line(
            &mut text,
            4,
            format_args!("{}:", quoted(server.inventory_name())),
        );
        for (key, value) in vars(server) {
            line(&mut text, 6, format_args!("{key}: {value}"));
        }
    }
    text.push_str("  children:\n");
    for (pool, parts) in &groups.pools {
        line(&mut text, 4, format_args!("{}:", quoted(pool)));
        line(&mut text, 6, format_args!("children:"));
        for (part, names) in parts {
            line(&mut text, 8, format_args!("{}:", quoted(part)));
            hosts(&mut text, 10, names);
        }
    }
    line(&mut text, 4, format_args!("{}:", quoted("spare")));
    hosts(&mut text, 6, &groups.spare);
    text
}

fn hosts(text: &mut String, indent: usize, names: &[&str]) {
    let empty = if names.is_empty() { " {}" } else { "" };
    line(text, indent, format_args!("hosts:{empty}"));
    for name in names {
        line(text, indent + 2, format_args!("{}:", quoted(name)));
    }
}

fn line(text: &mut String, indent: usize, content: Arguments<'_>) {
    text.extend([" ".repeat(indent), content.to_string(), "\n".to_owned()]);
}

/// A JSON string is also a valid double-quoted YAML scalar.
fn quoted(text: &str) -> Value {
    Value::String(text.to_owned())
}

/// Returns the dynamic inventory output for `--list`, with host variables under `_meta`.
pub fn list(fleet: &Fleet, spare: &BTreeSet<ServerName>) -> Value {
    let groups = ExportGroups::new(fleet, spare);
    let mut top = Map::new();
    let names: Vec<&str> = groups.pools.iter().map(|(pool, _)| pool.as_str()).collect();
    let children: Vec<&str> = names.into_iter().chain(["spare", "ungrouped"]).collect();
    top.insert("all".to_owned(), json!({ "children": children }));
    for (pool, parts) in &groups.pools {
        let [control, workers] = parts;
        top.insert(pool.clone(), json!({ "children": [control.0, workers.0] }));
        for (part, names) in parts {
            top.insert(part.clone(), json!({ "hosts": names }));
        }
    }
    top.insert("spare".to_owned(), json!({ "hosts": groups.spare }));
    let is_ungrouped =
        |it: &&Server| fleet.pool_of(&it.name).is_none() && !spare.contains(&it.name);
    let ungrouped: Vec<_> = fleet
        .servers
        .values()
        .filter(is_ungrouped)
        .map(Server::inventory_name)
        .collect();
    top.insert("ungrouped".to_owned(), json!({ "hosts": ungrouped }));
    let hostvars: BTreeMap<_, _> = fleet
        .servers
        .values()
        .map(|server| (server.inventory_name(), vars(server)))
        .collect();
    top.insert("_meta".to_owned(), json!({ "hostvars": hostvars }));
    Value::Object(top)
}

/// Returns the dynamic inventory output for `--host NAME`, or `None` for an unknown server.
pub fn host(fleet: &Fleet, name: &ServerName) -> Option<Value> {
    fleet.servers.get(name).map(|server| json!(vars(server)))
}

/// Returns the inventory variables that are set for a server.
fn vars(server: &Server) -> BTreeMap<&'static str, Value> {
    let access = &server.access;
    let mut vars = BTreeMap::from([("ansible_host", json!(access.host))]);
    let mut put = |key, value: Option<Value>| {
        if let Some(value) = value {
            vars.insert(key, value);
        }
    };
    put("ansible_port", access.port.map(|port| json!(port)));
    put("ansible_user", access.user.as_ref().map(|user| json!(user)));
    put(
        "ansible_ssh_private_key_file",
        access.key_file.as_ref().map(|file| json!(file)),
    );
    put(
        "ansible_ssh_common_args",
        access.option_line().map(Value::String),
    );
    put("ansible_become", access.sudo.then_some(Value::Bool(true)));
    put("pooldeck_use", server.enabled.then_some(Value::Bool(true)));
    put(
        "pooldeck_zone",
        server.zone.as_ref().map(|zone| json!(zone)),
    );
    put(
        "pooldeck_labels",
        (!server.labels.is_empty()).then(|| json!(server.labels)),
    );
    let taints: Vec<_> = server.taints.iter().map(ToString::to_string).collect();
    put(
        "pooldeck_taints",
        (!taints.is_empty()).then(|| json!(taints)),
    );
    put(
        "pooldeck_use_gpus",
        server.ignores_gpus.then_some(Value::Bool(false)),
    );
    put(
        "pooldeck_expect_gpus",
        server.expected.gpus.map(|gpus| json!(gpus)),
    );
    put(
        "pooldeck_allowed_services",
        (!server.allowed_services.is_empty()).then(|| json!(server.allowed_services)),
    );
    put(
        "pooldeck_expect_cores",
        server.expected.cores.map(|cores| json!(cores)),
    );
    put(
        "pooldeck_expect_memory",
        server.expected.memory.map(|memory| json!(memory.exact())),
    );
    put(
        "pooldeck_address",
        server.node_address.map(|address| json!(address)),
    );
    put("pooldeck_kubernetes", repo_vars(server));
    put("pooldeck_bmc", server.bmc.as_ref().map(|bmc| json!(bmc)));
    vars
}

fn repo_vars(server: &Server) -> Option<Value> {
    let repos = &server.repos;
    (*repos != crate::Repos::default()).then(|| json!(repos))
}
