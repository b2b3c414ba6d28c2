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
    let mut documents = Vec::new();
    let mut errors = Vec::new();
    let mut group = "ungrouped";
    let mut section = "hosts";

    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with(['#', ';']) {
            continue;
        }

        let at = Position::line(file, number);
        let bare = without_comment(line);
        let header = bare
            .strip_prefix('[')
            .and_then(|rest| rest.strip_suffix(']'));
        // A header has no entry, but still creates its group. An error is the hint for the line.
        let entry = if let Some(header) = header {
            (group, section) = header.split_once(':').unwrap_or((header, "hosts"));
            if is_group_name(group) && ["hosts", "vars", "children"].contains(&section) {
                Ok(None)
            } else {
                Err("write `[GROUP]`, `[GROUP:vars]` or `[GROUP:children]`")
            }
        } else {
            match section {
                "hosts" => host(line, &at)
                    .ok_or("write `HOST name=value ...`, and quote values that contain spaces"),
                "vars" => variable(line, &at).ok_or("write `name=value`"),
                "children" if is_group_name(bare) => Ok(YamlNode::null(&at).named(bare)),
                "children" => Err("write one group name per line"),
                // The invalid header of this section has already been reported.
                _ => continue,
            }
            .map(Some)
        };

        match entry {
            Ok(entry) => {
                // `{GROUP: {SECTION: {ENTRY}}}`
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

/// Parses `PATTERN name=value ...`.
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

    let vars: Option<Vec<_>> = assignments.iter().map(|word| variable(word, at)).collect();
    Some(YamlNode::map(at, vars?).named(pattern))
}

/// Parses `name=value`.
fn variable(assignment: &str, at: &Position) -> Option<(YamlKey, YamlNode)> {
    let (name, text) = assignment.split_once('=')?;
    let value = literal(text.trim(), at).unwrap_or_else(|| YamlNode::string(at, text.trim()));
    Some(value.named(name.trim()))
}

/// Reads a Python literal, which may be followed by a comment. Anything else is a plain string.
fn literal(text: &str, at: &Position) -> Option<YamlNode> {
    if text.starts_with(['"', '\'']) {
        return string_literal(text).map(|value| YamlNode::string(at, value));
    }

    // Lists and dictionaries are read as YAML flow collections.
    let starts_template = text.starts_with("{{") || text.starts_with("{%");
    if text.starts_with(['[', '{']) && !starts_template {
        let mut node = yaml::parse(&at.location().file.into(), text).ok()??;
        relocate(&mut node, at);
        return Some(node);
    }

    match without_comment(text) {
        "None" => Some(YamlNode::null(at)),
        boolean @ ("True" | "False") => Some(YamlNode::plain(at, boolean)),
        number if number.parse::<i64>().is_ok() => Some(YamlNode::plain(at, number)),
        _ => None,
    }
}

/// Unescapes a string whose first character is its quote. Only a comment may follow it.
fn string_literal(text: &str) -> Option<String> {
    let mut chars = text.chars();
    let quote = chars.next()?;

    let mut value = String::new();
    loop {
        match chars.next()? {
            '\\' if chars.as_str().starts_with(['\\', '"', '\'']) => value.extend(chars.next()),
            c if c == quote => break,
            c => value.push(c),
        }
    }

    without_comment(chars.as_str()).is_empty().then_some(value)
}

/// Sets every position in `node` to `at`. The YAML parser saw only the value, not its INI file.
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
