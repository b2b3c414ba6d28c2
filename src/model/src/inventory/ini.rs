//! Parses INI inventories. See `ansible-doc -t inventory ini`.
//!
//! Errors never quote a line, because it may contain a password.

use std::{net::Ipv6Addr, path::Path, sync::Arc};

use super::{
    InventoryError, host_pattern,
    value::Errors,
    yaml::{self, Position, YamlKey, YamlNode, YamlValue},
};

/// Translates each line to the equivalent YAML inventory, so that lines apply in file order.
pub(super) fn parse(file: &Arc<Path>, text: &str) -> Result<Vec<YamlNode>, Errors> {
    let (mut documents, mut errors) = (Vec::new(), Vec::new());
    let (mut group, mut section) = ("ungrouped", "hosts");
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }
        let at = Position::line(file, number);
        let bare = without_comment(line);
        let header = bare.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
        let entry = if let Some(header) = header {
            (group, section) = header.split_once(':').unwrap_or((header, "hosts"));
            (is_group_name(group) && ["hosts", "vars", "children"].contains(&section))
                .then_some(None)
                .ok_or("write `[GROUP]`, `[GROUP:vars]` or `[GROUP:children]`")
        } else {
            match section {
                "hosts" => host(line, &at)
                    .ok_or("write `HOST name=value ...`, and quote values that contain spaces"),
                "vars" => variable(line, &at).ok_or("write `name=value`"),
                "children" => is_group_name(bare)
                    .then(|| YamlNode::null(&at).named(bare))
                    .ok_or("write one group name per line"),
                // The header was reported.
                _ => continue,
            }
            .map(Some)
        };
        match entry {
            Ok(entry) => {
                let sections = YamlNode::map(&at, [YamlNode::map(&at, entry).named(section)]);
                documents.push(YamlNode::map(&at, [sections.named(group)]));
            }
            Err(hint) => errors.push(InventoryError::new(&at, "invalid INI line", hint)),
        }
    }
    if errors.is_empty() {
        Ok(documents)
    } else {
        Err(errors)
    }
}

fn without_comment(text: &str) -> &str {
    text.split('#').next().unwrap_or(text).trim()
}

fn is_group_name(name: &str) -> bool {
    !name.is_empty() && !name.contains(|c: char| c.is_whitespace() || ":]".contains(c))
}

fn host(line: &str, at: &Position) -> Option<(YamlKey, YamlNode)> {
    let words = shlex::split(line)?;
    let (pattern, assignments) = words.split_first()?;
    // Such a name cannot be an address. It is more likely `user:password` or a misplaced variable.
    let is_stray = |name: &String| name.contains([':', '=']) && name.parse::<Ipv6Addr>().is_err();
    if assignments.is_empty()
        && host_pattern::expand(pattern).is_ok_and(|(names, _)| names.iter().any(is_stray))
    {
        return None;
    }
    let vars: Option<Vec<_>> = assignments.iter().map(|it| variable(it, at)).collect();
    Some(YamlNode::map(at, vars?).named(pattern))
}

fn variable(assignment: &str, at: &Position) -> Option<(YamlKey, YamlNode)> {
    let (name, text) = assignment.split_once('=')?;
    let value = literal(text.trim(), at).unwrap_or_else(|| YamlNode::string(at, text.trim()));
    Some(value.named(name.trim()))
}

/// Reads a Python literal, which may be followed by a comment. Anything else is a plain string.
fn literal(text: &str, at: &Position) -> Option<YamlNode> {
    let mut chars = text.chars();
    match (chars.next()?, without_comment(text)) {
        (quote @ ('"' | '\''), _) => {
            let mut value = String::new();
            loop {
                match chars.next()? {
                    '\\' if chars.as_str().starts_with(['\\', '"', '\'']) => {
                        value.extend(chars.next());
                    }
                    c if c == quote => break,
                    c => value.push(c),
                }
            }
            without_comment(chars.as_str())
                .is_empty()
                .then(|| YamlNode::string(at, value))
        }
        ('[' | '{', _) if !text.starts_with("{{") && !text.starts_with("{%") => {
            let mut node = yaml::parse(&at.location().file.into(), text).ok()??;
            relocate(&mut node, at);
            Some(node)
        }
        (_, "None") => Some(YamlNode::null(at)),
        (_, bare) => (["True", "False"].contains(&bare) || bare.parse::<i64>().is_ok())
            .then(|| YamlNode::plain(at, bare)),
    }
}

fn relocate(node: &mut YamlNode, at: &Position) {
    node.at = at.clone();
    match &mut node.value {
        YamlValue::List(items) => items.iter_mut().for_each(|item| relocate(item, at)),
        YamlValue::Map(entries) => {
            for (key, node) in entries {
                key.at = at.clone();
                relocate(node, at);
            }
        }
        YamlValue::Scalar { .. } | YamlValue::Tagged(_) => (),
    }
}
