//! Parses kubeadm, kubelet and kube-proxy overrides.
//!
//! Those programs only warn about unknown fields, so names and types are checked here, against
//! `assets/kubernetes-fields.yaml`.

use std::sync::LazyLock;

use serde_json::{Map, Value};

use super::{
    InventoryError, nearest,
    repos::{items, unique_entries},
    value::{Errors, boolean, text},
    yaml::{YamlNode, YamlValue},
};
use crate::pool::overrides::Overrides;

static FIELDS: LazyLock<Value> = LazyLock::new(|| {
    serde_yaml::from_str(include_str!("../../../../assets/kubernetes-fields.yaml"))
        .expect("the embedded field list is valid")
});

/// Returns the hint for the operator if pooldeck's steps depend on the field or `extraArgs` entry
/// at `path`, which therefore must not be overridden.
fn managed_hint(path: &str) -> Option<&'static str> {
    let (_document, field) = path.split_once('.')?;
    Some(match field {
        "kubernetesVersion" => "set `version` in `pooldeck_kubernetes` instead",
        "imageRepository" | "dns.imageRepository" | "etcd.local.imageRepository" => {
            "set `images` in `pooldeck_kubernetes` instead"
        }
        "failCgroupV1" => "set `allow_cgroup_v1` in `pooldeck_kubernetes` instead",
        "networking"
        | "clusterCIDR"
        | "podCIDR"
        | "apiServer.extraArgs.service-cluster-ip-range"
        | "controllerManager.extraArgs.service-cluster-ip-range"
        | "controllerManager.extraArgs.cluster-cidr" => {
            "pass `--pod-cidr` or `--service-cidr` to `pool create` instead"
        }
        "controlPlaneEndpoint" => "add other API server names to `apiServer.certSANs`",
        "apiVersion"
        | "kind"
        | "clusterName"
        | "certificatesDir"
        | "dns.disabled"
        | "etcd.external"
        | "etcd.local.dataDir"
        | "etcd.local.extraArgs.data-dir"
        | "etcd.local.extraArgs.name"
        | "etcd.local.extraArgs.initial-cluster"
        | "apiServer.extraArgs.advertise-address"
        | "apiServer.extraArgs.secure-port"
        | "apiServer.extraArgs.etcd-servers"
        | "controllerManager.extraArgs.allocate-node-cidrs"
        | "controllerManager.extraArgs.node-cidr-mask-size"
        | "controllerManager.extraArgs.node-cidr-mask-size-ipv4"
        | "cgroupDriver"
        | "clusterDomain"
        | "containerRuntimeEndpoint"
        | "port"
        | "registerNode"
        | "registerWithTaints"
        | "staticPodPath"
        | "hostnameOverride" => "remove it",
        _ => return None,
    })
}

/// Reads the overrides in the setting `key`, such as `kubelet_configuration`.
pub(super) fn parse_overrides(key: &str, node: &YamlNode, errors: &mut Errors) -> Overrides {
    Overrides(convert(key, &FIELDS[key], node, errors).unwrap_or_default())
}

/// Converts `node` to the type that `schema` gives, or infers the type if `schema` is null.
fn convert(path: &str, schema: &Value, node: &YamlNode, errors: &mut Errors) -> Option<Value> {
    match (schema, &node.value) {
        (Value::Object(_), _) | (Value::Null, YamlValue::Map(_)) => {
            mapping(path, schema, node, errors)
        }
        (Value::Array(_), _) | (Value::Null, YamlValue::List(_)) => {
            Some(list(path, &schema[0], node, errors))
        }
        (Value::Null, YamlValue::Scalar { plain: true, .. }) => {
            let text = text(path, node, errors)?;
            Some(text.parse().unwrap_or(Value::String(text)))
        }
        _ if schema == "boolean" => boolean(path, node, errors).map(Value::Bool),
        _ if schema == "number" => {
            let number = text(path, node, errors)?.parse().ok();
            if number.is_none() {
                let message = format!("`{path}` must be a number");
                errors.push(InventoryError::new(
                    &node.at,
                    message,
                    "write it without a unit",
                ));
            }
            number.map(Value::Number)
        }
        _ => text(path, node, errors).map(Value::String),
    }
}

/// Converts the items of a list, and reports those that pooldeck manages.
fn list(path: &str, item_schema: &Value, node: &YamlNode, errors: &mut Errors) -> Value {
    let mut values = Vec::new();
    for item in items(path, node, errors) {
        let Some(value) = convert(path, item_schema, item, errors) else {
            continue;
        };

        // An item of `extraArgs` is identified by its `name`.
        let name = value["name"].as_str().unwrap_or_default();
        errors.extend(managed_error(&format!("{path}.{name}"), item));
        values.push(value);
    }
    Value::Array(values)
}

/// Converts a mapping, and reports managed and unknown fields. `*` in `schema` matches any key.
fn mapping(path: &str, schema: &Value, node: &YamlNode, errors: &mut Errors) -> Option<Value> {
    let mut fields = Map::new();
    for (key, node) in unique_entries(path, node, errors)? {
        let path = format!("{path}.{}", key.text);
        let field = schema.get(&key.text).or_else(|| schema.get("*"));

        if let Some(error) = managed_error(&path, node) {
            errors.push(error);
        } else if field.is_none()
            && let Some(known) = schema.as_object()
        {
            let hint = match nearest(&key.text, known.keys().map(String::as_str)) {
                Some(suggestion) => format!("did you mean `{suggestion}`?"),
                None => "see https://kubernetes.io/docs/reference/config-api/".to_owned(),
            };
            errors.push(InventoryError::new(
                &key.at,
                format!("unknown field `{path}`"),
                hint,
            ));
        } else if let Some(value) = convert(&path, field.unwrap_or(&Value::Null), node, errors) {
            fields.insert(key.text.clone(), value);
        }
    }
    Some(Value::Object(fields))
}

fn managed_error(path: &str, node: &YamlNode) -> Option<InventoryError> {
    let hint = managed_hint(path)?;
    Some(InventoryError::new(
        &node.at,
        format!("`{path}` is managed by pooldeck"),
        hint,
    ))
}
