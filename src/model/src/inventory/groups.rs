//! Ansible's group hierarchy and variable precedence.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    InventoryError, Report, host_pattern, nearest,
    value::{self, Errors, duplicate_key},
    vars::Vars,
    yaml::{Position, YamlKey, YamlNode, YamlValue, implicit_type},
};

/// The default of `ansible_group_priority`.
const DEFAULT_PRIORITY: i64 = 1;

/// Hosts by inventory name.
pub(super) type Hosts = BTreeMap<String, Host>;

/// A host with its own and its groups' variables.
pub(super) struct Host {
    /// Position of the first definition.
    pub(super) at: Position,
    pub(super) vars: Vars,
}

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
    pub(super) fn add(&mut self, file: &YamlNode, report: &mut Report) {
        match &file.value {
            YamlValue::Map(groups) => self.add_groups(groups, None, report),
            _ => report.errors.push(InventoryError::new(
                &file.at,
                "an inventory file must be a mapping of groups",
                "start with `all:` and nest `hosts:` or `children:` under it",
            )),
        }
    }

    /// Adds top-level groups, or the children of `parent`.
    fn add_groups(
        &mut self,
        groups: &[(YamlKey, YamlNode)],
        parent: Option<&str>,
        report: &mut Report,
    ) {
        for Definition { key, node, .. } in last_definitions(groups, report) {
            report.errors.extend(invalid_name(key, "group"));
            if let Some(parent) = parent.and_then(|parent| self.groups.get_mut(parent)) {
                parent.children.insert(key.text.clone());
            }
            self.add_group(key, node, report);
        }
    }

    /// Creates a group, or merges another definition into it.
    fn add_group(&mut self, key: &YamlKey, node: &YamlNode, report: &mut Report) {
        self.groups
            .entry(key.text.clone())
            .or_insert_with(|| GroupEntry {
                at: key.at.clone(),
                vars: Vars::default(),
                children: BTreeSet::new(),
                priority: DEFAULT_PRIORITY,
            });

        let mut malformed = Vec::new();
        let sections = value::entries(&key.text, node, &mut malformed).unwrap_or_default();
        for error in malformed {
            report.add(error, has_pooldeck_key(key, node));
        }

        for Definition {
            key: section, node, ..
        } in last_definitions(sections, report)
        {
            match section.text.as_str() {
                "vars" => self.add_vars(&key.text, node, &mut report.errors),
                "children" => {
                    let groups = section_entries("children", node, &mut report.errors);
                    self.add_groups(&groups, Some(&key.text), report);
                }
                "hosts" => {
                    let hosts = section_entries("hosts", node, &mut report.errors);
                    for definition in last_definitions(&hosts, report) {
                        self.add_hosts(&definition, &key.text, report);
                    }
                }
                _ => report.add(unknown_section(section), has_pooldeck_key(section, node)),
            }
        }
    }

    fn add_vars(&mut self, group: &str, node: &YamlNode, errors: &mut Errors) {
        let Some(entries) = value::entries("vars", node, errors) else {
            return;
        };

        let vars = Vars::parse(entries);
        let key = "ansible_group_priority";
        let priority = vars
            .get(key)
            .and_then(|node| value::signed(key, node, errors));

        if let Some(group) = self.groups.get_mut(group) {
            group.vars.overlay(&vars);
            group.priority = priority.unwrap_or(group.priority);
        }
    }

    /// Adds the hosts of one pattern, such as `node[01:20]:2222`, to `group`.
    fn add_hosts(&mut self, definition: &Definition<'_>, group: &str, report: &mut Report) {
        let pattern = definition.key;
        let at = &pattern.at;

        let mut faults = Vec::from_iter(invalid_name(pattern, "server"));
        // A duplicate may be a mistyped name, which points an enabled server at another machine.
        if definition.is_duplicate {
            faults.push(duplicate_key(pattern));
        }
        let entries = value::entries(&pattern.text, definition.node, &mut faults);
        let mut vars = Vars::parse(entries.unwrap_or_default());
        if !faults.is_empty() {
            vars.overlay(&Vars::faulty(faults));
        }

        let (names, port) = match host_pattern::expand(&pattern.text) {
            Ok(expanded) => expanded,
            Err(reason) => {
                let hint = "write ranges as `node[01:20]` or `node[a:d]`";
                report.errors.push(InventoryError::new(at, reason, hint));
                return;
            }
        };
        let port = port.map(|port| {
            Vars::parse(&[YamlNode::string(at, port.to_string()).named("ansible_port")])
        });

        for name in names {
            if self.hosts.len() >= host_pattern::MAX_HOSTS && !self.hosts.contains_key(&name) {
                report.errors.push(InventoryError::new(
                    at,
                    format!(
                        "the inventory has more than {} servers",
                        host_pattern::MAX_HOSTS
                    ),
                    "check the host ranges, or split the fleet across several stores",
                ));
                return;
            }

            let host = self.hosts.entry(name.clone()).or_insert_with(|| HostEntry {
                at: at.clone(),
                // Ansible applies `host:port` only where the host first appears.
                vars: port.clone().unwrap_or_default(),
                groups: BTreeSet::new(),
            });
            if let Some(port) = &port {
                report_conflicts(&name, &host.vars, port, report);
            }
            report_conflicts(&name, &host.vars, &vars, report);

            host.vars.overlay(&vars);
            host.groups.insert(group.to_owned());
        }
    }
}

/// Reports the settings on which two definitions of the host `name` disagree.
fn report_conflicts(name: &str, earlier: &Vars, later: &Vars, report: &mut Report) {
    for (key, first, second) in earlier.conflicts(later) {
        let conflict = InventoryError::new(
            &second.at,
            format!("server `{name}` has conflicting values for `{key}`"),
            format!("first set at {}; remove one of them", first.at.location()),
        );

        // The order of the definitions must not decide whether a server may be changed.
        let is_error = key == "pooldeck_use";
        report.add(conflict, is_error);
    }
}

/// The effective entry for one key of a mapping.
struct Definition<'e> {
    key: &'e YamlKey,
    node: &'e YamlNode,
    /// It replaced an earlier entry with the same key.
    is_duplicate: bool,
}

/// Reports duplicate keys and, like Ansible, keeps the last definition of each.
fn last_definitions<'e>(
    entries: &'e [(YamlKey, YamlNode)],
    report: &mut Report,
) -> Vec<Definition<'e>> {
    let mut kept = Vec::new();
    let mut indexes = BTreeMap::new();
    for (key, node) in entries {
        let index = *indexes.entry(&key.text).or_insert(kept.len());
        let is_duplicate = index < kept.len();
        let definition = Definition {
            key,
            node,
            is_duplicate,
        };

        if is_duplicate {
            let replaced = std::mem::replace(&mut kept[index], definition);
            report.add(
                duplicate_key(key),
                has_pooldeck_key(replaced.key, replaced.node),
            );
        } else {
            kept.push(definition);
        }
    }
    kept
}

/// Returns whether an entry is or contains a `pooldeck_*` variable.
///
/// Ansible skips misplaced entries with a warning. Skipping such a variable is an error instead,
/// because it may be what keeps a server disabled.
fn has_pooldeck_key(key: &YamlKey, node: &YamlNode) -> bool {
    key.text.starts_with("pooldeck_")
        || match &node.value {
            YamlValue::Map(entries) => entries
                .iter()
                .any(|(key, value)| has_pooldeck_key(key, value)),
            YamlValue::List(items) => items.iter().any(|item| has_pooldeck_key(key, item)),
            _ => false,
        }
}

/// Rejects a name that YAML 1.1 does not read as a string.
fn invalid_name(key: &YamlKey, kind: &str) -> Option<InventoryError> {
    let yaml_type = implicit_type(key)?;
    let name = &key.text;
    Some(InventoryError::new(
        &key.at,
        format!("invalid {kind} name `{name}`: Ansible reads it as a YAML {yaml_type}"),
        format!("quote it: `\"{name}\"`"),
    ))
}

/// Returns the entries of `hosts:` or `children:`. As in Ansible, a scalar is a single entry.
fn section_entries(
    section: &str,
    node: &YamlNode,
    errors: &mut Errors,
) -> Vec<(YamlKey, YamlNode)> {
    match &node.value {
        YamlValue::Scalar { .. } => value::text(section, node, errors)
            .map(|text| vec![YamlNode::null(&node.at).named(text)])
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
/// 3. `group_vars/all` beside the inventory, then in the playbook directory.
/// 4. Other `group_vars/` beside the inventory, then in the playbook directory.
/// 5. Inline host variables.
/// 6. `host_vars/` beside the inventory, then in the playbook directory.
///
/// Source: `vars/manager.py` in ansible-core 2.14. The `ansible-agrees` test compares the two.
pub(super) struct VarResolver<'t> {
    tree: &'t GroupTree,
    /// Distance of each group from `all`.
    depth: BTreeMap<&'t str, usize>,
    parents: BTreeMap<&'t str, Vec<&'t str>>,
    group_vars: &'t [BTreeMap<String, Vars>],
    /// Merged variables per set of groups. Many hosts share the same set.
    cache: BTreeMap<BTreeSet<&'t str>, Vars>,
}

impl<'t> VarResolver<'t> {
    /// Computes group depths and reports cycles.
    pub(super) fn new(
        tree: &'t GroupTree,
        group_vars: &'t [BTreeMap<String, Vars>],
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
        // A group without a parent is implicitly a child of `all`.
        let mut depth = usize::from(name != "all");
        for parent in self.parents.get(name).cloned().unwrap_or_default() {
            depth = depth.max(self.depth_of(parent, path)? + 1);
        }
        path.pop();

        self.depth.insert(name, depth);
        Some(depth)
    }

    /// Returns every host with its effective variables.
    pub(super) fn resolve(mut self, host_vars: &[BTreeMap<String, Vars>]) -> Hosts {
        let hosts = self.tree.hosts.iter().map(|(name, host)| {
            let mut vars = self.inherited(host);
            vars.overlay(&host.vars);
            for file in host_vars.iter().filter_map(|dir| dir.get(name)) {
                vars.overlay(file);
            }
            let at = host.at.clone();
            (name.clone(), Host { at, vars })
        });
        hosts.collect()
    }

    /// Returns the variables that a host gets from its groups.
    fn inherited(&mut self, host: &'t HostEntry) -> Vars {
        let groups: BTreeSet<&str> = host.groups.iter().map(String::as_str).collect();
        if let Some(cached) = self.cache.get(&groups) {
            return cached.clone();
        }

        let vars = self.merge_groups(&groups);
        self.cache.insert(groups, vars.clone());
        vars
    }

    /// Merges the variables of the `direct` groups and all their ancestors.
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
                .map_or(DEFAULT_PRIORITY, |group| group.priority);
            (self.depth.get(name).copied().unwrap_or(1), priority, *name)
        });
        order.insert(0, "all");
        self.merge(&order)
    }

    /// Merges the variables of these groups, of which `all` must be the first.
    pub(super) fn merge(&self, order: &[&str]) -> Vars {
        let mut vars = Vars::default();
        for group in order.iter().filter_map(|name| self.tree.groups.get(*name)) {
            vars.overlay(&group.vars);
        }

        // `group_vars/all` in any directory ranks below the files of all other groups.
        let (all, others) = order.split_at(1);
        for names in [all, others] {
            for dir in self.group_vars {
                for file in names.iter().filter_map(|name| dir.get(*name)) {
                    vars.overlay(file);
                }
            }
        }
        vars
    }
}
