//! Ansible's group hierarchy and variable precedence.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    InventoryError, host_pattern, nearest, value,
    value::{Errors, duplicate_key},
    vars::Vars,
    yaml,
    yaml::{ImplicitType, Position, YamlKey, YamlNode, YamlValue, implicit_type},
};

/// The groups and hosts of all inventory files, before precedence is applied.
#[derive(Debug, Default)]
pub(super) struct GroupTree {
    pub(super) groups: BTreeMap<String, GroupEntry>,
    pub(super) hosts: BTreeMap<String, HostEntry>,
}

/// A group, merged from all its definitions.
#[derive(Debug)]
pub(super) struct GroupEntry {
    /// Position of the first definition.
    pub(super) at: Position,
    pub(super) vars: Vars,
    pub(super) children: BTreeSet<String>,
    /// `ansible_group_priority`: among groups of equal depth, the highest wins.
    pub(super) priority: i64,
}

/// A host, merged from all its definitions.
#[derive(Debug)]
pub(super) struct HostEntry {
    /// Position of the first definition.
    pub(super) at: Position,
    pub(super) vars: Vars,
    pub(super) groups: BTreeSet<String>,
}

impl GroupTree {
    /// Adds the groups and hosts of one file.
    pub(super) fn add(&mut self, file: &YamlNode, errors: &mut Errors) {
        let YamlValue::Map(groups) = &file.value else {
            let hint = match &file.value {
                // YAML parses an INI host list as a single multi-line scalar.
                YamlValue::Scalar { text, .. } if yaml::is_ini(text) => yaml::INI_HINT,
                _ => "start with `all:` and nest `hosts:` or `children:` under it",
            };
            errors.push(InventoryError::new(
                &file.at,
                "an inventory file must be a mapping of groups",
                hint,
            ));
            return;
        };
        if let Some((key, _)) = groups.iter().find(|(key, _)| key.text == "plugin") {
            errors.push(InventoryError::new(
                &key.at,
                "inventory plugins are not supported",
                "remove the file, or replace it with the output of `ansible-inventory --list --yaml`",
            ));
            return;
        }
        self.add_groups(groups, None, errors);
    }

    /// Adds top-level groups, or the children of `parent`.
    fn add_groups(
        &mut self,
        groups: &[(YamlKey, YamlNode)],
        parent: Option<&str>,
        errors: &mut Errors,
    ) {
        let mut defined = BTreeSet::new();
        for (key, node) in groups {
            if !defined.insert(&key.text) {
                errors.push(duplicate_key(key));
            }
            if check_name(key, "group", errors) {
                if let Some(parent) = parent.and_then(|parent| self.groups.get_mut(parent)) {
                    parent.children.insert(key.text.clone());
                }
                self.add_group(key, node, errors);
            }
        }
    }

    fn add_group(&mut self, key: &YamlKey, node: &YamlNode, errors: &mut Errors) {
        self.groups
            .entry(key.text.clone())
            .or_insert_with(|| GroupEntry {
                at: key.at.clone(),
                vars: Vars::default(),
                children: BTreeSet::new(),
                priority: 1,
            });
        let Some(sections) = value::entries(&key.text, node, errors) else {
            return;
        };
        let mut defined = BTreeSet::new();
        for (section, node) in sections {
            if !defined.insert(&section.text) {
                errors.push(duplicate_key(section));
            }
            match section.text.as_str() {
                "vars" => self.add_vars(&key.text, node, errors),
                "children" => {
                    let groups = section_entries("children", node, errors);
                    self.add_groups(&groups, Some(&key.text), errors);
                }
                "hosts" => {
                    let hosts = section_entries("hosts", node, errors);
                    self.add_hosts(&hosts, &key.text, errors);
                }
                _ => errors.push(unknown_section(section)),
            }
        }
    }

    fn add_vars(&mut self, group: &str, node: &YamlNode, errors: &mut Errors) {
        let Some(entries) = value::entries("vars", node, errors) else {
            return;
        };
        let vars = Vars::parse(entries, errors);
        let priority = entries
            .iter()
            .find(|(key, _)| key.text == "ansible_group_priority")
            .and_then(|(key, node)| value::signed(&key.text, node, errors));
        if let Some(group) = self.groups.get_mut(group) {
            group.vars.overlay(&vars);
            group.priority = priority.unwrap_or(group.priority);
        }
    }

    fn add_hosts(&mut self, hosts: &[(YamlKey, YamlNode)], group: &str, errors: &mut Errors) {
        let mut defined = BTreeMap::new();
        for (key, node) in hosts {
            if !check_name(key, "server", errors) {
                continue;
            }
            let mut vars = match value::entries(&key.text, node, errors) {
                Some(entries) => Vars::parse(entries, errors),
                None => Vars::default(),
            };
            let names = match host_pattern::expand(&key.text) {
                Ok((names, port)) => {
                    vars.port(key, port);
                    names
                }
                Err(reason) => {
                    errors.push(InventoryError::new(
                        &key.at,
                        reason,
                        "write ranges as `node[01:20]` or `node[a:d]`",
                    ));
                    continue;
                }
            };
            for name in names {
                if let Some(first) = defined.insert(name.clone(), &key.at) {
                    errors.push(InventoryError::new(
                        &key.at,
                        format!("duplicate server `{name}` in group `{group}`"),
                        format!("first defined at {}; remove one of them", first.location()),
                    ));
                } else {
                    self.add_host(&name, &key.at, group, &vars, errors);
                }
            }
        }
    }

    fn add_host(
        &mut self,
        name: &str,
        at: &Position,
        group: &str,
        vars: &Vars,
        errors: &mut Errors,
    ) {
        if self.hosts.len() >= host_pattern::MAX_HOSTS && !self.hosts.contains_key(name) {
            if self.hosts.len() == host_pattern::MAX_HOSTS {
                errors.push(InventoryError::new(
                    at,
                    format!(
                        "the inventory has more than {} servers",
                        host_pattern::MAX_HOSTS
                    ),
                    "check the host ranges, or split the fleet across several stores",
                ));
            }
            return;
        }
        let host = self
            .hosts
            .entry(name.to_owned())
            .or_insert_with(|| HostEntry {
                at: at.clone(),
                vars: Vars::default(),
                groups: BTreeSet::new(),
            });
        for (key, first, second) in host.vars.conflicts(vars) {
            errors.push(InventoryError::new(
                &second.at,
                format!("server `{name}` has conflicting values for `{key}`"),
                format!("first set at {}; remove one of them", first.at.location()),
            ));
        }
        host.vars.overlay(vars);
        host.groups.insert(group.to_owned());
    }
}

/// Reports a name that YAML 1.1 does not read as a string. Returns whether it is valid.
fn check_name(key: &YamlKey, kind: &str, errors: &mut Errors) -> bool {
    let Some(yaml_type) = implicit_type(key) else {
        return true;
    };
    errors.push(InventoryError::new(
        &key.at,
        format!(
            "invalid {kind} name `{}`: Ansible reads it as a YAML {yaml_type}",
            key.text
        ),
        if yaml_type == ImplicitType::Boolean {
            "choose another name; tools that rewrite YAML often drop quotes".to_owned()
        } else {
            format!("quote it: `\"{}\"`", key.text)
        },
    ));
    false
}

/// Returns the entries of `hosts:` or `children:`. As in Ansible, a scalar is a single entry.
fn section_entries(
    section: &str,
    node: &YamlNode,
    errors: &mut Errors,
) -> Vec<(YamlKey, YamlNode)> {
    match &node.value {
        YamlValue::Scalar { .. } => value::text(section, node, errors)
            .map(|text| {
                let key = YamlKey {
                    at: node.at.clone(),
                    text,
                    plain: true,
                };
                let null = YamlValue::Scalar {
                    text: String::new(),
                    plain: true,
                };
                let node = YamlNode {
                    at: node.at.clone(),
                    value: null,
                };
                vec![(key, node)]
            })
            .unwrap_or_default(),
        _ => value::entries(section, node, errors)
            .map(<[_]>::to_vec)
            .unwrap_or_default(),
    }
}

fn unknown_section(key: &YamlKey) -> InventoryError {
    let hint = if key.text.starts_with("pooldeck_") || key.text.starts_with("ansible_") {
        format!("move `{}` under the group's `vars:`", key.text)
    } else {
        match nearest(&key.text, ["hosts", "vars", "children"]) {
            Some(suggestion) => format!("did you mean `{suggestion}`?"),
            None => "valid keys are `hosts`, `vars` and `children`; nest groups under `children`"
                .to_owned(),
        }
    };
    InventoryError::new(&key.at, format!("unknown group key `{}`", key.text), hint)
}

/// Applies Ansible's variable precedence. From lowest to highest:
///
/// 1. Inline variables of `all`.
/// 2. Inline variables of other groups, by depth, `ansible_group_priority`, then name.
/// 3. `group_vars/`, in the same order.
/// 4. Inline host variables.
/// 5. `host_vars/`.
///
/// Source: `vars/manager.py` in ansible-core 2.14. The `ansible-agrees` test compares the two.
pub(super) struct VarResolver<'t> {
    tree: &'t GroupTree,
    /// Distance of each group from `all`.
    depth: BTreeMap<&'t str, usize>,
    parents: BTreeMap<&'t str, Vec<&'t str>>,
    group_vars: &'t BTreeMap<String, Vars>,
    /// Merged variables per set of groups. Many hosts share the same set.
    cache: BTreeMap<BTreeSet<&'t str>, Vars>,
}

impl<'t> VarResolver<'t> {
    /// Computes group depths and reports cycles.
    pub(super) fn new(
        tree: &'t GroupTree,
        group_vars: &'t BTreeMap<String, Vars>,
        errors: &mut Errors,
    ) -> Self {
        let mut parents: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (name, group) in &tree.groups {
            for child in &group.children {
                parents.entry(child).or_default().push(name);
            }
        }
        let mut resolver = Self {
            tree,
            depth: BTreeMap::new(),
            parents,
            group_vars,
            cache: BTreeMap::new(),
        };
        for (name, group) in &tree.groups {
            if resolver.depth_of(name, &mut Vec::new()).is_none() {
                errors.push(InventoryError::new(
                    &group.at,
                    format!("group `{name}` or one of its parents is part of a cycle"),
                    "remove the group from the `children` of its descendants",
                ));
            }
        }
        resolver
    }

    /// Returns the length of the longest path from `all`, or `None` if there is a cycle.
    fn depth_of(&mut self, name: &'t str, path: &mut Vec<&'t str>) -> Option<usize> {
        if let Some(depth) = self.depth.get(name) {
            return Some(*depth);
        }
        if path.contains(&name) {
            return None;
        }
        path.push(name);
        let mut depth = usize::from(name != "all");
        for parent in self.parents.get(name).cloned().unwrap_or_default() {
            depth = depth.max(self.depth_of(parent, path)? + 1);
        }
        path.pop();
        self.depth.insert(name, depth);
        Some(depth)
    }

    /// Returns a host's effective variables.
    pub(super) fn resolve(&mut self, host: &'t HostEntry, host_vars: Option<&Vars>) -> Vars {
        let groups: BTreeSet<&str> = host.groups.iter().map(String::as_str).collect();
        let cached = self.cache.get(&groups).cloned();
        let mut vars = cached.unwrap_or_else(|| self.merge_groups(&groups));
        self.cache.entry(groups).or_insert_with(|| vars.clone());

        vars.overlay(&host.vars);
        if let Some(host_vars) = host_vars {
            vars.overlay(host_vars);
        }
        vars
    }

    fn merge_groups(&self, direct: &BTreeSet<&'t str>) -> Vars {
        let mut groups = BTreeSet::new();
        let mut pending: Vec<&str> = direct.iter().copied().collect();
        while let Some(name) = pending.pop() {
            if groups.insert(name) {
                pending.extend(self.parents.get(name).into_iter().flatten());
            }
        }
        // In Ansible, `ungrouped` contains exactly the hosts that are in no other group.
        groups.remove("all");
        groups.remove("ungrouped");
        if groups.is_empty() {
            groups.insert("ungrouped");
        }
        let mut order: Vec<&str> = groups.into_iter().collect();
        order.sort_by_key(|name| {
            let priority = self
                .tree
                .groups
                .get(*name)
                .map_or(1, |group| group.priority);
            (self.depth.get(name).copied().unwrap_or(1), priority, *name)
        });
        order.insert(0, "all");

        let mut vars = Vars::default();
        for group in order.iter().filter_map(|name| self.tree.groups.get(*name)) {
            vars.overlay(&group.vars);
        }
        for file in order.iter().filter_map(|name| self.group_vars.get(*name)) {
            vars.overlay(file);
        }
        vars
    }
}
