//! Exports the fleet as a static (YAML) or dynamic (JSON) Ansible inventory, with a group per pool.
//!
//! Every string is quoted, because Ansible reads YAML 1.1, where `no` and `12:30` are not strings.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Arguments,
};

use serde_json::{Map, Value, json};

use crate::{Fleet, Pool, Role, Server, ServerName};

/// The control planes or the workers of a pool.
struct RoleGroup<'f> {
    name: String,
    hosts: Vec<&'f str>,
}

/// A pool's group, with its control-plane and worker subgroups.
struct PoolGroup<'f> {
    name: String,
    children: [RoleGroup<'f>; 2],
}

struct ExportGroups<'f> {
    pools: Vec<PoolGroup<'f>>,
    spare: Vec<&'f str>,
}

impl<'f> ExportGroups<'f> {
    fn new(fleet: &'f Fleet, spare: &'f BTreeSet<ServerName>) -> Self {
        let pool_groups: BTreeSet<String> = fleet.pools.values().map(group_name).collect();
        let pools = fleet.pools.values().map(|pool| PoolGroup {
            name: group_name(pool),
            children: [Role::ControlPlane, Role::Worker]
                .map(|role| RoleGroup::new(fleet, pool, role, &pool_groups)),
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

impl<'f> RoleGroup<'f> {
    fn new(fleet: &'f Fleet, pool: &Pool, role: Role, pool_groups: &BTreeSet<String>) -> Self {
        let suffix = match role {
            Role::ControlPlane => "control_plane",
            Role::Worker => "workers",
        };
        let mut name = format!("{}_{suffix}", group_name(pool));
        // The workers of pool `web` must not collide with a pool named `web-workers`.
        if pool_groups.contains(&name) {
            name.push('_');
        }

        let hosts = pool
            .with_role(role)
            .filter_map(|(name, _)| fleet.servers.get(name).map(Server::inventory_name))
            .collect();
        Self { name, hosts }
    }
}

/// Returns the name of a pool's group.
///
/// Ansible warns about dashes in group names. Pool names contain no `_`, so this cannot collide.
fn group_name(pool: &Pool) -> String {
    pool.name.as_str().replace('-', "_")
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
    for pool in &groups.pools {
        line(&mut text, 4, format_args!("{}:", quoted(&pool.name)));
        line(&mut text, 6, format_args!("children:"));
        for child in &pool.children {
            line(&mut text, 8, format_args!("{}:", quoted(&child.name)));
            hosts(&mut text, 10, &child.hosts);
        }
    }

    line(&mut text, 4, format_args!("{}:", quoted("spare")));
    hosts(&mut text, 6, &groups.spare);
    text
}

/// Appends the `hosts:` section of a group.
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

/// Quotes `text` as a JSON string, which is also a valid double-quoted YAML scalar.
fn quoted(text: &str) -> Value {
    Value::String(text.to_owned())
}

/// Returns the dynamic inventory output for `--list`, with host variables under `_meta`.
pub fn list(fleet: &Fleet, spare: &BTreeSet<ServerName>) -> Value {
    let groups = ExportGroups::new(fleet, spare);
    let mut top = Map::new();
    let children: Vec<&str> = groups
        .pools
        .iter()
        .map(|pool| pool.name.as_str())
        .chain(["spare", "ungrouped"])
        .collect();
    top.insert("all".to_owned(), json!({ "children": children }));

    for pool in &groups.pools {
        let [control_planes, workers] = &pool.children;
        top.insert(
            pool.name.clone(),
            json!({ "children": [control_planes.name, workers.name] }),
        );
        for child in &pool.children {
            top.insert(child.name.clone(), json!({ "hosts": child.hosts }));
        }
    }
    top.insert("spare".to_owned(), json!({ "hosts": groups.spare }));

    let ungrouped: Vec<_> = fleet
        .servers
        .values()
        .filter(|server| fleet.pool_of(&server.name).is_none() && !spare.contains(&server.name))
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
    let mut vars = BTreeMap::from([
        ("ansible_host", json!(access.host)),
        ("ansible_port", json!(access.port)),
        ("ansible_user", json!(access.user)),
        ("ansible_ssh_private_key_file", json!(access.key_file)),
        ("ansible_ssh_common_args", json!(access.option_line())),
        ("pooldeck_zone", json!(server.zone)),
        ("pooldeck_expect_gpus", json!(server.expected.gpus)),
        ("pooldeck_expect_cores", json!(server.expected.cores)),
        ("pooldeck_expect_disks", json!(server.expected.disks)),
        ("pooldeck_address", json!(server.node_address)),
        ("pooldeck_bmc", json!(server.bmc)),
    ]);
    vars.retain(|_, value| !value.is_null());

    // The other variables are written only if they differ from their defaults.
    if access.sudo {
        vars.insert("ansible_become", json!(true));
    }
    if server.enabled {
        vars.insert("pooldeck_use", json!(true));
    }
    if server.ignores_gpus {
        vars.insert("pooldeck_use_gpus", json!(false));
    }
    if let Some(memory) = server.expected.memory {
        vars.insert("pooldeck_expect_memory", json!(memory.exact()));
    }

    if !server.labels.is_empty() {
        vars.insert("pooldeck_labels", json!(server.labels));
    }
    if !server.taints.is_empty() {
        let taints: Vec<_> = server.taints.iter().map(ToString::to_string).collect();
        vars.insert("pooldeck_taints", json!(taints));
    }
    if !server.allowed_services.is_empty() {
        vars.insert("pooldeck_allowed_services", json!(server.allowed_services));
    }
    if server.repos != crate::Repos::default() {
        vars.insert("pooldeck_kubernetes", json!(server.repos));
    }

    vars
}
