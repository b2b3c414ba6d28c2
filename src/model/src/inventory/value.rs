//! Converts YAML nodes to typed values.
//!
//! Each converter returns `None` for a null or invalid value, and records an error if it is
//! invalid.

use std::{collections::BTreeMap, net::IpAddr, str::FromStr};

use super::{
    InventoryError,
    yaml::{YamlKey, YamlNode, YamlValue, is_template},
};
use crate::{
    Bytes,
    cluster::scheduling::Taint,
    pool::labels::{self, is_label_key, is_label_value},
};

pub(super) type Errors = Vec<InventoryError>;

/// Reads a string.
pub(super) fn text(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    match &node.value {
        YamlValue::Scalar { text, .. } => {
            if node.is_null() {
                return None;
            }

            if is_template(text) {
                errors.push(InventoryError::new(
                    &node.at,
                    format!("`{key}` contains a template that cannot be evaluated"),
                    "use a literal value",
                ));
                return None;
            }
            Some(text.clone())
        }
        YamlValue::Tagged(tag) => {
            errors.push(InventoryError::new(
                &node.at,
                format!("`{key}` has the unsupported tag `{tag}`"),
                "remove the tag",
            ));
            None
        }
        YamlValue::List(_) | YamlValue::Map(_) => {
            errors.push(InventoryError::new(
                &node.at,
                format!("`{key}` must be a single value, not a list or mapping"),
                format!("write `{key}: VALUE`"),
            ));
            None
        }
    }
}

/// Reads a string that is safe as an ssh argument: non-empty, without whitespace, and not an
/// option.
pub(super) fn ssh_argument(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let text = text(key, node, errors)?;
    let has_invalid_char = text.contains(|c: char| c.is_whitespace() || c.is_control());
    if text.is_empty() || text.starts_with('-') || has_invalid_char {
        errors.push(InventoryError::new(
            &node.at,
            format!("invalid value `{text}` for `{key}`"),
            "the value must not be empty, contain whitespace or start with `-`",
        ));
        return None;
    }
    Some(text)
}

/// Reads `[USER@]HOST`. A malformed value may contain a password, so it is not echoed.
pub(super) fn destination(
    key: &str,
    node: &YamlNode,
    errors: &mut Errors,
) -> Option<(Option<String>, String)> {
    let whole = text(key, node, errors)?;
    let (user, host) = split_user(whole.trim());

    let is_valid_host = is_ip_address(host) || is_destination_word(host);
    if !is_valid_host || !user.is_none_or(is_destination_word) {
        errors.push(InventoryError::new(
            &node.at,
            format!("`{key}` must be a hostname or IP address"),
            "set the port with `ansible_port`; password authentication is not supported",
        ));
        return None;
    }

    // A mistyped address such as `10.0.0.256` would otherwise pass as a hostname.
    let looks_like_ipv4 =
        host.contains('.') && host.chars().all(|c| c == '.' || c.is_ascii_digit());
    if looks_like_ipv4 && host.parse::<IpAddr>().is_err() {
        errors.push(InventoryError::new(
            &node.at,
            format!("invalid IP address `{host}` for `{key}`"),
            "use a hostname or an address such as `10.0.0.5`",
        ));
        return None;
    }

    Some((user.map(str::to_owned), host.to_owned()))
}

/// Splits `[USER@]HOST` at its last `@`.
pub(super) fn split_user(destination: &str) -> (Option<&str>, &str) {
    match destination.rsplit_once('@') {
        Some((user, host)) => (Some(user), host),
        None => (None, destination),
    }
}

/// Returns whether `host` is an IP address with an optional zone, such as `fe80::1%eth0`.
fn is_ip_address(host: &str) -> bool {
    match host.split_once('%') {
        Some((address, zone)) => address.parse::<IpAddr>().is_ok() && is_destination_word(zone),
        None => host.parse::<IpAddr>().is_ok(),
    }
}

/// Returns whether `word` is a single user or host name that ssh cannot take for an option.
fn is_destination_word(word: &str) -> bool {
    !word.is_empty()
        && !word.starts_with('-')
        && !word.contains(|c: char| c.is_whitespace() || c.is_control() || ":,".contains(c))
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
                format!("`{key}` must be a boolean"),
                "use `true` or `false`",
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
                format!("invalid number `{text}` for `{key}`"),
                "use a positive integer in range, without leading zeros",
            ));
            None
        }
    }
}

/// Reads an integer that may be zero or negative.
pub(super) fn signed(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<i64> {
    let number = text(key, node, errors)?.parse().ok();
    if number.is_none() {
        errors.push(InventoryError::new(
            &node.at,
            format!("`{key}` must be an integer"),
            "use a number such as `10`",
        ));
    }
    number
}

/// Reads a size with a unit, such as `128GB`.
pub(super) fn bytes(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Bytes> {
    match text(key, node, errors)?.parse() {
        Ok(size) => Some(size),
        Err(error) => {
            errors.push(InventoryError::from_diagnostic(&node.at, error));
            None
        }
    }
}

/// Reads an IP address.
pub(super) fn address(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<IpAddr> {
    let text = text(key, node, errors)?;
    let address = text.parse().ok();
    if address.is_none() {
        errors.push(InventoryError::new(
            &node.at,
            format!("invalid IP address `{text}` for `{key}`"),
            "use an address such as `10.0.0.5`; hostnames go in `ansible_host`",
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
            // `text` reports the unsupported tag.
            drop(text(key, node, errors));
            None
        }
        YamlValue::Scalar { .. } if node.is_null() => None,
        YamlValue::Scalar { .. } | YamlValue::List(_) => {
            errors.push(InventoryError::new(
                &node.at,
                format!("`{key}` must be a mapping"),
                "indent one `name: value` per line under it",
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
    // Local volumes and DaemonSets find their nodes by these.
    const KUBELET_LABELS: [&str; 3] = [
        "kubernetes.io/hostname",
        "kubernetes.io/os",
        "kubernetes.io/arch",
    ];

    let mut labels = BTreeMap::new();
    for (label, node) in entries(key, node, errors)? {
        let value = text(&label.text, node, errors).unwrap_or_default();

        if label.text.starts_with(labels::PREFIX) {
            let message = format!("the label prefix `{}` is reserved", labels::PREFIX);
            errors.push(InventoryError::new(
                &label.at,
                message,
                "use another prefix, or none",
            ));
        } else if KUBELET_LABELS.contains(&label.text.trim_start_matches("beta.")) {
            let message = format!("the kubelet sets the label `{}`", label.text);
            errors.push(InventoryError::new(&label.at, message, "remove it"));
        } else if !is_label_key(&label.text) {
            errors.push(InventoryError::new(
                &label.at,
                format!("invalid Kubernetes label key `{}`", label.text),
                "use at most 63 letters, digits, `-`, `_`, `.`, with a letter or digit at both ends and an optional prefix such as `example.org/`",
            ));
        } else if let Some(error) = bad_label_value(&value, node) {
            errors.push(error);
        } else if labels.insert(label.text.clone(), value).is_some() {
            errors.push(duplicate_key(label));
        }
    }
    Some(labels)
}

/// Reads a list of taints in kubectl's syntax.
pub(super) fn taints(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Vec<Taint>> {
    if node.is_null() {
        return None;
    }

    let mut taints: Vec<Taint> = Vec::new();
    for item in super::repos::items(key, node, errors) {
        let Some(text) = text(key, item, errors) else {
            continue;
        };
        let taint = match text.parse::<Taint>() {
            Ok(taint) => taint,
            Err(error) => {
                errors.push(InventoryError::from_diagnostic(&item.at, error));
                continue;
            }
        };

        let is_duplicate = taints
            .iter()
            .any(|other| other.key == taint.key && other.effect == taint.effect);
        if is_duplicate {
            let message = format!("duplicate taint `{}:{}`", taint.key, taint.effect);
            errors.push(InventoryError::new(&item.at, message, "remove one of them"));
        } else {
            taints.push(taint);
        }
    }
    Some(taints)
}

/// Reads a list of process names, `PORT/tcp` and `PORT/udp`.
pub(super) fn services(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<Vec<String>> {
    if node.is_null() {
        return None;
    }

    let mut services = Vec::new();
    for item in super::repos::items(key, node, errors) {
        let Some(service) = text(key, item, errors) else {
            continue;
        };
        let is_valid = match service.split_once('/') {
            Some((port, protocol)) => {
                port.parse::<u16>().is_ok() && ["tcp", "udp"].contains(&protocol)
            }
            None => !service.contains(',') && !service.bytes().all(|byte| byte.is_ascii_digit()),
        };

        if !is_valid {
            errors.push(InventoryError::new(
                &item.at,
                format!("invalid service `{service}` in `{key}`"),
                "use a list of process names and ports, such as `[nginx, 9443/tcp]`",
            ));
        }
        services.push(service);
    }
    Some(services)
}

/// Reads a zone, which must be a valid label value.
pub(super) fn zone(key: &str, node: &YamlNode, errors: &mut Errors) -> Option<String> {
    let zone = text(key, node, errors)?;
    if let Some(error) = bad_label_value(&zone, node) {
        errors.push(error);
        return None;
    }
    (!zone.is_empty()).then_some(zone)
}

fn bad_label_value(value: &str, node: &YamlNode) -> Option<InventoryError> {
    if is_label_value(value) {
        return None;
    }
    Some(InventoryError::new(
        &node.at,
        format!("invalid Kubernetes label value `{value}`"),
        "use at most 63 letters, digits, `-`, `_`, `.`, with a letter or digit at both ends",
    ))
}

pub(super) fn duplicate_key(key: &YamlKey) -> InventoryError {
    InventoryError::new(
        &key.at,
        format!("duplicate key `{}`", key.text),
        "remove one of them",
    )
}
