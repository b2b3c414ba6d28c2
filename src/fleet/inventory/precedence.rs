
use std::collections::{BTreeMap, BTreeSet};

use super::{
    InventoryError,
    tree::{HostEntry, GroupTree},
    value::Errors,
    vars::Vars,
};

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
                    format!("group `{name}` lies within itself, or in a group that does"),
                    "take it out of the `children` of a group below it",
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
