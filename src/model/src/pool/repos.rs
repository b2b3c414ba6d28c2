//! The `pooldeck_kubernetes` settings: where a pool's packages and images come from, how they are
//! authenticated, and how Kubernetes is configured.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{overrides::Overrides, release::Releases};
use crate::{
    Diagnostic, auth::credentials::Credentials, cluster::scheduling::is_default,
    text::checksum::sha256,
};

/// A pool's sources and overrides. Serializes to the inventory's syntax, without defaults.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[expect(clippy::struct_excessive_bools, reason = "independent settings")]
pub struct Repos {
    /// Kubernetes version for new pools, such as `v1.37.3`.
    #[serde(skip_serializing_if = "is_default")]
    pub version: Option<String>,
    /// Kubernetes minor versions that the site adds to the built-in release table.
    #[serde(skip_serializing_if = "is_default")]
    pub releases: Releases,
    /// Kubernetes repository: `URL`, or `URL SUITE COMPONENT` for apt. May contain placeholders.
    #[serde(skip_serializing_if = "is_default")]
    pub packages: Option<String>,
    /// URL of the repository's ASCII-armored signing key.
    #[serde(skip_serializing_if = "is_default")]
    pub packages_key: Option<String>,
    /// 40 hex digits. Only signatures from this key are accepted.
    #[serde(skip_serializing_if = "is_default")]
    pub packages_key_fingerprint: Option<String>,
    /// Repository of the `containerd.io` package, in the same form as `packages`.
    #[serde(skip_serializing_if = "is_default")]
    pub containerd_packages: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub containerd_packages_key: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub containerd_packages_key_fingerprint: Option<String>,
    /// Allows a repository without a key. A configured key is always verified.
    #[serde(skip_serializing_if = "is_default")]
    pub allow_unsigned_packages: bool,
    /// Image registry with an optional path, such as `10.77.0.1:5000`.
    #[serde(skip_serializing_if = "is_default")]
    pub images: Option<String>,
    /// A full image reference, like the next three.
    #[serde(skip_serializing_if = "is_default")]
    pub flannel_image: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub flannel_cni_plugin_image: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub smoke_image: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub drill_image: Option<String>,
    /// URL, or directory on the captain's host, that has the add-ons' manifests and charts.
    #[serde(skip_serializing_if = "is_default")]
    pub addon_mirror: Option<String>,
    /// Allows `images` to use plain HTTP. Has no effect on packages.
    #[serde(skip_serializing_if = "is_default")]
    pub insecure_registry: bool,
    /// Mirror URLs by registry host, in order of preference.
    #[serde(skip_serializing_if = "is_default")]
    pub registry_mirrors: BTreeMap<String, Vec<String>>,
    /// By registry or mirror host.
    #[serde(skip_serializing_if = "is_default")]
    pub registry_credentials: BTreeMap<String, Credentials>,
    #[serde(skip_serializing_if = "is_default")]
    pub proxy: Option<Proxy>,
    /// PEM blocks to add to the servers' trust store.
    #[serde(skip_serializing_if = "is_default")]
    pub ca_certificates: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub allow_cgroup_v1: bool,
    /// Sources that host firewalls admit to the kubelet, etcd and VXLAN. Empty selects the subnets
    /// of the enabled servers.
    #[serde(skip_serializing_if = "is_default")]
    pub node_networks: Vec<Ipv4Net>,
    /// Flannel's `DirectRouting`: nodes in the same subnet exchange pod traffic without VXLAN.
    #[serde(skip_serializing_if = "is_default")]
    pub flannel_direct_routing: bool,
    /// The UDP port of Flannel's VXLAN traffic. See [`Self::vxlan_port`].
    #[serde(skip_serializing_if = "is_default")]
    pub flannel_port: Option<u16>,
    #[serde(skip_serializing_if = "is_default")]
    pub cluster_configuration: Overrides,
    #[serde(skip_serializing_if = "is_default")]
    pub kubelet_configuration: Overrides,
    #[serde(skip_serializing_if = "is_default")]
    pub kube_proxy_configuration: Overrides,
    /// The provider that pools can trust. The one that a pool does trust is in its security settings.
    #[serde(skip_serializing_if = "is_default")]
    pub oidc: Option<super::security::OidcProvider>,
}

impl Repos {
    /// Returns `flannel_port`, or else the Linux kernel's default port for VXLAN.
    pub fn vxlan_port(&self) -> u16 {
        self.flannel_port.unwrap_or(8472)
    }

    /// Returns a short hash that changes with any setting.
    pub fn digest(&self) -> String {
        short_digest(&json!(self).to_string())
    }

    /// Returns the repositories of Kubernetes and of containerd.
    pub fn package_repos(&self) -> [PackageRepo<'_>; 2] {
        [
            PackageRepo {
                setting: "packages",
                url: self.packages.as_deref(),
                key: self.packages_key.as_deref(),
                fingerprint: self.packages_key_fingerprint.as_deref(),
            },
            PackageRepo {
                setting: "containerd_packages",
                url: self.containerd_packages.as_deref(),
                key: self.containerd_packages_key.as_deref(),
                fingerprint: self.containerd_packages_key_fingerprint.as_deref(),
            },
        ]
    }

    /// Checks that packages are authenticated, unless unsigned packages are explicitly allowed.
    ///
    /// # Errors
    /// If a key is missing, its fingerprint is malformed, or it would be fetched over HTTP without
    /// a fingerprint.
    pub fn check_signing(&self) -> Result<(), Diagnostic> {
        self.package_repos()
            .iter()
            .try_for_each(|repo| repo.check_signing(self.allow_unsigned_packages))
    }

    /// Describes the settings that differ from the defaults, by dotted name such as `proxy.url`.
    /// Omits `version`, `releases` and `oidc`, which a pool does not follow by itself.
    pub fn settings(&self) -> BTreeMap<String, String> {
        let digest = |pem: &String| format!("PEM digest {}", short_digest(pem));
        let shown = Self {
            version: None,
            releases: Releases::default(),
            oidc: None,
            ca_certificates: self.ca_certificates.iter().map(digest).collect(),
            ..self.clone()
        };

        let mut settings = BTreeMap::new();
        flatten(&[], &json!(shown), &mut settings);
        settings
    }

    /// Describes each setting that differs in `new`.
    pub fn changes(&self, new: &Self) -> Vec<String> {
        let old_settings = self.settings();
        let new_settings = new.settings();
        let names: BTreeSet<_> = old_settings.keys().chain(new_settings.keys()).collect();

        let mut changes = Vec::new();
        for name in names {
            let old = old_settings.get(name).map_or("the default", String::as_str);
            let new = new_settings.get(name).map_or("the default", String::as_str);
            if old != new {
                changes.push(format!("`{name}` changes from {old} to {new}"));
            }
        }
        changes
    }
}

/// Returns the first 16 hex digits of the SHA-256 of `text`.
fn short_digest(text: &str) -> String {
    sha256(text)[..16].to_owned()
}

/// Adds each leaf of `value` to `settings` under its dotted path. A list counts as one leaf.
fn flatten(path: &[&str], value: &Value, settings: &mut BTreeMap<String, String>) {
    if let Value::Object(fields) = value {
        for (name, value) in fields {
            flatten(&[path, &[name]].concat(), value, settings);
        }
    } else {
        let text = value
            .as_str()
            .map_or_else(|| value.to_string(), str::to_owned);
        settings.insert(path.join("."), text);
    }
}

/// An HTTP proxy for package and image downloads.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Proxy {
    /// Without user information.
    pub url: String,
    /// Hosts, domains and CIDRs to reach directly, besides the pool's own.
    #[serde(default, skip_serializing_if = "is_default")]
    pub no_proxy: Vec<String>,
    #[serde(flatten)]
    pub credentials: Option<Credentials>,
}

/// The settings of one package repository. Unset values default to upstream's.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackageRepo<'a> {
    /// The inventory key of `url`, and the prefix of the other two.
    pub setting: &'static str,
    pub url: Option<&'a str>,
    pub key: Option<&'a str>,
    pub fingerprint: Option<&'a str>,
}

impl PackageRepo<'_> {
    /// Returns whether this is a custom repository that has no signing key.
    pub fn is_unsigned(&self) -> bool {
        self.url.is_some() && self.key.is_none()
    }

    /// Applies the rules of [`Repos::check_signing`] to this repository.
    fn check_signing(&self, allow_unsigned: bool) -> Result<(), Diagnostic> {
        let name = self.setting;
        let is_valid = |hex: &str| hex.len() == 40 && hex.bytes().all(|c| c.is_ascii_hexdigit());

        let (message, hint) = match self.fingerprint {
            Some(hex) if !is_valid(hex) => (
                format!("`{name}_key_fingerprint` must be 40 hex digits"),
                "print it with `gpg --show-keys Release.key`".to_owned(),
            ),
            Some(_) if self.is_unsigned() => (
                format!("`{name}_key_fingerprint` is set without `{name}_key`"),
                format!("set `{name}_key` to the URL of the signing key"),
            ),
            None if self.is_unsigned() && !allow_unsigned => (
                "the package repository has no signing key".to_owned(),
                format!(
                    "in `pooldeck_kubernetes`, set `{name}_key`, or `allow_unsigned_packages: true` to skip verification"
                ),
            ),
            // A key that is fetched without HTTPS could be replaced on the way, unless it is pinned.
            // The default repositories have built-in fingerprints.
            None if self.url.is_some()
                && self.key.is_some_and(|url| !url.starts_with("https://")) =>
            {
                (
                    format!("`{name}_key` does not use HTTPS and is not pinned"),
                    format!("set `{name}_key_fingerprint`, or use an HTTPS URL"),
                )
            }
            _ => return Ok(()),
        };

        Err(Diagnostic::invalid_input(message, hint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mirror(key: Option<&str>, fingerprint: Option<&str>) -> Repos {
        Repos {
            packages: Some("http://mirror/apt".to_owned()),
            packages_key: key.map(str::to_owned),
            packages_key_fingerprint: fingerprint.map(str::to_owned),
            insecure_registry: true,
            ..Repos::default()
        }
    }

    #[test]
    fn insecure_registry_does_not_allow_unsigned_packages() {
        let mut repos = mirror(None, None);
        assert!(repos.check_signing().is_err());
        repos.allow_unsigned_packages = true;
        assert_eq!(repos.check_signing(), Ok(()));
    }

    #[test]
    fn key_must_be_pinned_or_fetched_over_https() {
        let pin = "AB".repeat(20);
        for (key, fingerprint, valid) in [
            (Some("https://mirror/key"), None, true),
            (Some("http://mirror/key"), Some(pin.as_str()), true),
            (Some("http://mirror/key"), None, false),
            (Some("http://mirror/key"), Some("AB trusted=yes"), false),
            (None, Some(pin.as_str()), false),
        ] {
            let repos = Repos {
                allow_unsigned_packages: true,
                ..mirror(key, fingerprint)
            };
            assert_eq!(repos.check_signing().is_ok(), valid, "{repos:?}");
        }
    }

    /// Confirmation compares descriptions, so a weaker setting must never read the same.
    #[test]
    fn description_changes_with_trust() {
        let key = Some("https://mirror/key");
        let variants = [
            mirror(key, Some("AB")),
            mirror(key, Some("CD")),
            mirror(key, None),
            mirror(None, None),
            Repos {
                insecure_registry: false,
                ..mirror(None, None)
            },
        ];
        let descriptions: BTreeSet<_> = variants.iter().map(Repos::settings).collect();
        assert_eq!(descriptions.len(), variants.len());
    }
}
