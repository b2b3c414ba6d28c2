//! Converts YAML nodes to typed values.
//!
//! Each converter returns `None` for a null or invalid value, and records an error if it is
//! invalid.

use std::{collections::BTreeMap, fmt::Display, net::IpAddr, str::FromStr};

use super::{
    InventoryError, split_hint,
    yaml::{YamlKey, YamlNode, YamlValue},
};

pub(super) type Errors = Vec<InventoryError>;

/// Reads a string. Vault-encrypted values are treated as unset.
pub(super) fn text(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    match &node.value {
        YamlValue::Scalar { text, plain } => {
            if is_null(text, *plain) {
                return None;
            }

            if text.contains("{{") || text.contains("{%") {
                errors.push(InventoryError::new(
                    &node.at,
                    format!("`{key}` is a template, and pooldeck does not run templates"),
                    "write the value itself here",
                ));
                return None;
            }
            Some(text.clone())
        }
        // Falling back to the inventory name could connect to the wrong machine.
        YamlValue::Tagged(tag)
            if tag.starts_with("!vault") && ["ansible_host", "ansible_ssh_host"].contains(&key) =>
        {
            errors.push(InventoryError::new(
                &node.at,
                format!("`{key}` is encrypted, and pooldeck never decrypts"),
                "write this one in the clear",
            ));
            None
        }
        YamlValue::Tagged(tag) if tag.starts_with("!vault") => None,
        YamlValue::Tagged(tag) => {
            errors.push(InventoryError::new(
                &node.at,
                format!("`{key}` has the tag `{tag}`, which is not known here"),
                "write the value without a tag",
            ));
            None
        }
        YamlValue::List(_) | YamlValue::Map(_) => {
            errors.push(InventoryError::new(
                &node.at,
                format!("`{key}` is a list or a mapping where one value belongs"),
                format!("write `{key}: VALUE`"),
            ));
            None
        }
    }
}

fn is_null(text: &str, plain: bool) -> bool {
    plain && matches!(text, "" | "~" | "null" | "Null" | "NULL")
}

/// Reads a string that is safe as an ssh argument: non-empty, without whitespace, and not an
/// option.
pub(super) fn ssh_argument(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let text = text(key, node, errors)?;
    let bad = |c: char| c.is_whitespace() || c.is_control();
    if text.is_empty() || text.starts_with('-') || text.contains(bad) {
        errors.push(InventoryError::new(
            &node.at,
            format!("`{text}` cannot be `{key}`"),
            "it must not be empty, hold blanks or begin with `-`",
        ));
        return None;
    }
    Some(text)
}

/// Reads a hostname or IP address. A value with `@` may contain a password, so it is rejected
/// without being echoed.
pub(super) fn host(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let text = ssh_argument(key, node, errors)?;
    if text.contains('@') {
        errors.push(InventoryError::new(
            &node.at,
            format!("`{key}` holds an `@`"),
            "write only the address or name here, the login as `ansible_user`, and a password nowhere",
        ));
        return None;
    }
    let looks_like_ipv4 =
        text.contains('.') && text.chars().all(|c| c == '.' || c.is_ascii_digit());
    if looks_like_ipv4 && text.parse::<IpAddr>().is_err() {
        errors.push(InventoryError::new(
            &node.at,
            format!("`{key}` is `{text}`, which is no address"),
            "write four numbers up to 255, as `10.0.0.5`, or a name",
        ));
        return None;
    }
    Some(text)
}

/// Reads a boolean in any spelling that Ansible accepts, quoted or not.
pub(super) fn boolean(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<bool> {
    let text = text(key, node, errors)?;
    match text.to_ascii_lowercase().as_str() {
        "true" | "yes" | "on" | "y" | "t" | "1" | "1.0" => Some(true),
        "false" | "no" | "off" | "n" | "f" | "0" | "0.0" => Some(false),
        _ => {
            errors.push(InventoryError::new(
                &node.at,
                // Do not echo the value: it may have been meant for `ansible_become_password`.
                format!("`{key}` is neither yes nor no"),
                "write `true` or `false`",
            ));
            None
        }
    }
}

/// Reads a positive integer.
pub(super) fn number<T>(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<T>
where
    T: FromStr + Default + PartialEq,
{
    let text = text(key, node, errors)?;
    // Leading zeros are ambiguous: YAML 1.1 reads `022` as octal.
    match text.parse::<T>() {
        Ok(number) if !text.starts_with(['0', '+']) && number != T::default() => Some(number),
        _ => {
            errors.push(InventoryError::new(
                &node.at,
                format!("`{text}` is not a number that `{key}` can be"),
                "write a whole number above 0 in digits, without a 0 in front",
            ));
            None
        }
    }
}

pub(super) fn parsed<T>(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<T>
where
    T: FromStr<Err: Display>,
{
    let text = text(key, node, errors)?;
    text.parse()
        .map_err(|error: T::Err| {
            let (text, hint) = split_hint(&error.to_string());
            errors.push(InventoryError::new(
                &node.at,
                format!("{text}, for `{key}`"),
                hint,
            ));
        })
        .ok()
}

pub(super) fn address(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<IpAddr> {
    let text = text(key, node, errors)?;
    let address = text.parse().ok();
    if address.is_none() {
        errors.push(InventoryError::new(
            &node.at,
            format!("`{text}` is not an IP address, for `{key}`"),
            "write it as `10.0.0.5`; a name belongs into `ansible_host`",
        ));
    }
    address
}

/// Reads a mapping.
pub(super) fn entries<'n>(
    key: &str,
    node: &'n YamlNode,
    errors: &mut Errors,
) -> Option<&'n [(YamlKey, YamlNode)]> {
    match &node.value {
        YamlValue::Map(entries) => Some(entries),
        YamlValue::Tagged(_) => {
            drop(text(key, node, errors));
            None
        }
        YamlValue::Scalar { text, plain } if is_null(text, *plain) => None,
        YamlValue::Scalar { .. } | YamlValue::List(_) => {
            errors.push(InventoryError::new(
                &node.at,
                format!("`{key}` must be a mapping"),
                "write its entries below it, one `name: value` each, two blanks further in",
            ));
            None
        }
    }
}

/// Reads node labels and validates them against the Kubernetes label syntax.
pub(super) fn labels(
    key: &str,
    node: &YamlNode,
    errors: &mut Errors,
) -> Option<BTreeMap<String, String>> {
    let mut labels = BTreeMap::new();
    for (label, node) in entries(key, node, errors)? {
        let value = text(&label.text, node, errors).unwrap_or_default();
        let (prefix, name) = label.text.rsplit_once('/').unwrap_or(("", &label.text));
        let prefix_valid = prefix.len() <= 253
            && prefix
                .bytes()
                .all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b"-.".contains(&b));
        if name.is_empty() || !is_label_value(name) || !prefix_valid {
            errors.push(InventoryError::new(
                &label.at,
                format!("`{}` is not a label that Kubernetes accepts", label.text),
                "use at most 63 letters, digits, `-`, `_`, `.`, with a letter or digit at both ends; `example.org/` may stand in front",
            ));
        } else if let Some(error) = bad_label_value(&value, node) {
            errors.push(error);
        } else if labels.insert(label.text.clone(), value).is_some() {
            errors.push(duplicate_key(label));
        }
    }
    Some(labels)
}

/// Reads a zone, which must be a valid label value.
pub(super) fn zone(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let zone = text(key, node, errors)?;
    let error = bad_label_value(&zone, node);
    let valid = error.is_none() && !zone.is_empty();
    errors.extend(error);
    valid.then_some(zone)
}

fn bad_label_value(value: &str, node: &YamlNode) -> Option<InventoryError> {
    (!is_label_value(value)).then(|| {
        InventoryError::new(
            &node.at,
            format!("`{value}` is not a label value that Kubernetes accepts"),
            "use at most 63 letters, digits, `-`, `_`, `.`, with a letter or digit at both ends",
        )
    })
}

fn is_label_value(text: &str) -> bool {
    text.len() <= 63
        && text
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b))
        && !text.starts_with(['-', '_', '.'])
        && !text.ends_with(['-', '_', '.'])
}

pub(super) fn duplicate_key(key: &YamlKey) -> InventoryError {
    InventoryError::new(
        &key.at,
        format!("`{}` stands twice in the same mapping", key.text),
        "keep one of the two",
    )
}
