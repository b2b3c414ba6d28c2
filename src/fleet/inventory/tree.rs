//! Ansible's group hierarchy and variable precedence.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    InventoryError,
    nearest::nearest,
    not_yaml, range,
    value::{self, Errors, duplicate_key},
    vars::Vars,
    word::implicit_type,
    yaml::{Position, YamlKey, YamlNode, YamlValue},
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
                YamlValue::Scalar { text, .. } if not_yaml::is_ini(text) => not_yaml::INI_HINT,
                _ => "begin with `all:`, below it `hosts:` and `children:`",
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
                "this configures an inventory plugin, which pooldeck does not run",
                "move it out of this folder, or let `ansible-inventory --list --yaml` write the hosts into a file",
            ));
            return;
        }
        self.add_groups(groups, None, errors);
    }

    /// Adds top-level groups, or the children of `parent`.
    fn add_groups(&mut self, groups: &[(YamlKey, YamlNode)], parent: Option<&str>, errors: &mut Errors) {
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
            .and_then(|(key, node)| value::parsed::<i64>(&key.text, node, errors));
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
            let names = match range::expand(&key.text) {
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
                        format!("server `{name}` stands twice in group `{group}`"),
                        format!(
                            "it stands at {} already; keep one of the two",
                            first.location()
                        ),
                    ));
                } else {
                    self.add_host(&name, &key.at, group, &vars, errors);
                }
            }
        }
    }

    fn add_host(&mut self, name: &str, at: &Position, group: &str, vars: &Vars, errors: &mut Errors) {
        if self.hosts.len() >= range::MAX_HOSTS && !self.hosts.contains_key(name) {
            if self.hosts.len() == range::MAX_HOSTS {
                errors.push(InventoryError::new(
                    at,
                    format!("the inventory has more than {} servers", range::MAX_HOSTS),
                    "look at the ranges; a fleet of this size needs several stores",
                ));
            }
            return;
        }
        let host = self.hosts.entry(name.to_owned()).or_insert_with(|| HostEntry {
            at: at.clone(),
            vars: Vars::default(),
            groups: BTreeSet::new(),
        });
        for (key, first, second) in host.vars.conflicts(vars) {
            errors.push(InventoryError::new(
                &second.at,
                format!("server `{name}` is described twice: `{key}` differs"),
                format!(
                    "it is said at {} already; keep one of the two",
                    first.at.location()
                ),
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
            "`{}` is read as {yaml_type} by Ansible and cannot name a {kind}",
            key.text
        ),
        if yaml_type == "a boolean" {
            "choose another name; quotes get lost on the way".to_owned()
        } else {
            format!("write it in quotes: `\"{}\"`", key.text)
        },
    ));
    false
}

/// Returns the entries of `hosts:` or `children:`. As in Ansible, a scalar is a single entry.
fn section_entries(section: &str, node: &YamlNode, errors: &mut Errors) -> Vec<(YamlKey, YamlNode)> {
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
        format!("write `{}` below `vars:` of the group", key.text)
    } else {
        match nearest(&key.text, ["hosts", "vars", "children"]) {
            Some(suggestion) => format!("did you mean `{suggestion}`?"),
            None => {
                "a group has `hosts`, `vars` and `children`; groups go below `children`".to_owned()
            }
        }
    };
    InventoryError::new(
        &key.at,
        format!("a group has no `{}`; Ansible passes over it", key.text),
        hint,
    )
}
