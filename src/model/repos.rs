//! Where a pool's packages and images come from, and how they are authenticated.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::Diagnostic;

/// Package and image repositories. Unset values default to pkgs.k8s.io and registry.k8s.io.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Repos {
    /// Kubernetes version for new pools, such as `v1.33.13`.
    pub version: Option<String>,
    /// apt repository URL. HTTP is acceptable because apt verifies signatures.
    pub packages: Option<String>,
    /// URL of the repository's ASCII-armored signing key.
    pub packages_key: Option<String>,
    /// 40 hex digits. apt accepts signatures from this key only.
    pub packages_key_fingerprint: Option<String>,
    /// Allows `packages` without `packages_key`. A configured key is always verified.
    pub allow_unsigned_packages: bool,
    /// Image registry with an optional path, such as `10.77.0.1:5000`.
    pub images: Option<String>,
    /// Allows `images` to use plain HTTP. Has no effect on packages.
    pub insecure_registry: bool,
}

impl Repos {
    /// Returns whether packages come from a custom repository that has no signing key.
    pub fn is_unsigned(&self) -> bool {
        self.packages.is_some() && self.packages_key.is_none()
    }

    /// Checks that packages are authenticated, unless unsigned packages are explicitly allowed.
    ///
    /// # Errors
    /// If the key is missing, its fingerprint is malformed, or it would be fetched over HTTP
    /// without a fingerprint.
    pub fn check_signing(&self) -> Result<(), Diagnostic> {
        let fingerprint = self.packages_key_fingerprint.as_deref();
        let is_valid = |hex: &str| hex.len() == 40 && hex.bytes().all(|c| c.is_ascii_hexdigit());
        let key_uses_https = self
            .packages_key
            .as_ref()
            .is_none_or(|url| url.starts_with("https://"));
        let (message, hint) = match fingerprint {
            Some(hex) if !is_valid(hex) => (
                "`packages_key_fingerprint` must be 40 hex digits",
                "print it with `gpg --show-keys Release.key`",
            ),
            Some(_) if self.is_unsigned() => (
                "`packages_key_fingerprint` is set without `packages_key`",
                "set `packages_key` to the URL of the signing key",
            ),
            None if self.is_unsigned() && !self.allow_unsigned_packages => (
                "the package repository has no signing key",
                "in `pooldeck_kubernetes`, set `packages_key`, or `allow_unsigned_packages: true` to skip verification",
            ),
            None if !key_uses_https => (
                "`packages_key` does not use HTTPS and is not pinned",
                "set `packages_key_fingerprint`, or use an HTTPS URL",
            ),
            _ => return Ok(()),
        };
        Err(Diagnostic::invalid_input(message, hint))
    }
}

impl fmt::Display for Repos {
    /// Lists every setting that affects what a server trusts.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.packages.as_deref().unwrap_or("pkgs.k8s.io"))?;
        if let Some(key) = self
            .packages_key_fingerprint
            .as_ref()
            .or(self.packages_key.as_ref())
        {
            write!(f, " (key {key})")?;
        }
        if self.is_unsigned() {
            f.write_str(" (unsigned)")?;
        }
        write!(
            f,
            " and {}",
            self.images.as_deref().unwrap_or("registry.k8s.io")
        )?;
        if self.insecure_registry {
            f.write_str(" (HTTP allowed)")?;
        }
        Ok(())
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
            assert_eq!(repos.check_signing().is_ok(), valid, "{repos}");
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
        let descriptions: std::collections::BTreeSet<_> =
            variants.iter().map(Repos::to_string).collect();
        assert_eq!(descriptions.len(), variants.len());
    }
}
