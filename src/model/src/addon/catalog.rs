//! The add-ons that a fleet can enable: the built-in ones and the operator's own.

use std::{collections::BTreeMap, sync::LazyLock};

use serde::{Deserialize, Serialize};

use super::{AddonDefinition, AddonName, Assignment};
use crate::{Diagnostic, ErrorKind};

static BUILT_IN: LazyLock<Vec<AddonDefinition>> = LazyLock::new(|| {
    let files = [
        include_str!("../../../../assets/addons/metallb.yaml"),
        include_str!("../../../../assets/addons/traefik.yaml"),
        include_str!("../../../../assets/addons/haproxy-ingress.yaml"),
        include_str!("../../../../assets/addons/nfs.yaml"),
        include_str!("../../../../assets/addons/local-path.yaml"),
        include_str!("../../../../assets/addons/metrics-server.yaml"),
        include_str!("../../../../assets/addons/prometheus.yaml"),
        include_str!("../../../../assets/addons/logs.yaml"),
        include_str!("../../../../assets/addons/network-policy.yaml"),
        include_str!("../../../../assets/addons/nvidia-device-plugin.yaml"),
        include_str!("../../../../assets/addons/calico.yaml"),
        include_str!("../../../../assets/addons/cilium.yaml"),
    ];
    let parse = |yaml| AddonDefinition::parse(yaml).expect("built-in definitions are valid");
    files.map(parse).into()
});

/// The fleet's add-on configuration. The built-in definitions are not stored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AddonCatalog {
    /// The operator's definitions. Each hides a built-in add-on of the same name, which a later
    /// release of pooldeck may introduce.
    pub custom: BTreeMap<AddonName, AddonDefinition>,
    /// The add-ons that new pools get.
    pub defaults: Vec<AddonName>,
    /// Settings of those add-ons. Each names its add-on.
    pub default_settings: Vec<Assignment>,
}

impl AddonCatalog {
    /// Returns the built-in definitions, then the custom ones.
    pub fn all(&self) -> impl Iterator<Item = &AddonDefinition> {
        BUILT_IN
            .iter()
            .filter(|addon| !self.custom.contains_key(&addon.name))
            .chain(self.custom.values())
    }

    pub fn get(&self, name: &AddonName) -> Option<&AddonDefinition> {
        self.all().find(|addon| addon.name == *name)
    }

    /// Like [`Self::get`], with an error that suggests a name.
    pub fn find(&self, name: &AddonName) -> Result<&AddonDefinition, Diagnostic> {
        self.get(name).ok_or_else(|| {
            let hint = match self.providers(name.as_str()).next() {
                Some(provider) => format!("use {provider}, which provides {name}"),
                None => "run `pooldeck addon list`".to_owned(),
            };
            Diagnostic::new(ErrorKind::NotFound, format!("add-on \"{name}\" not found"))
                .with_hint(hint)
        })
    }

    /// Returns the add-ons that have this name or provide this capability, the preferred one first.
    pub fn providers<'a>(&'a self, requirement: &'a str) -> impl Iterator<Item = &'a AddonName> {
        self.all()
            .filter(move |addon| {
                addon.name.as_str() == requirement
                    || addon
                        .provides
                        .iter()
                        .any(|capability| capability.to_string() == requirement)
            })
            .map(|addon| &addon.name)
    }

    /// Returns `verified`, `unverified` or `custom`.
    pub fn support(&self, definition: &AddonDefinition) -> &'static str {
        if self.custom.contains_key(&definition.name) {
            "custom"
        } else if definition.unverified {
            "unverified"
        } else {
            "verified"
        }
    }
}
