//! A `ConfigMap` of `kube-system`, where steps keep their state out of reach of nodes and users.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1 as api;
use pooldeck_model::cluster::scheduling::Labels;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ConfigMap {
    pub name: String,
    /// `None` if it does not exist yet.
    pub resource_version: Option<String>,
    pub labels: Labels,
    pub data: BTreeMap<String, String>,
}

impl ConfigMap {
    pub fn of(map: &api::ConfigMap) -> Self {
        Self {
            name: map.metadata.name.clone().unwrap_or_default(),
            resource_version: map.metadata.resource_version.clone(),
            labels: map.metadata.labels.clone().unwrap_or_default(),
            data: map.data.clone().unwrap_or_default(),
        }
    }

    /// Returns one that does not exist yet.
    pub fn named(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..Self::default()
        }
    }

    /// Returns the value of a key, or an empty string.
    pub fn get(&self, key: &str) -> &str {
        self.data.get(key).map_or("", String::as_str)
    }

    pub fn set(&mut self, key: &str, value: String) {
        self.data.insert(key.to_owned(), value);
    }
}
