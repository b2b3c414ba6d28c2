//! Validates Kubernetes versions and resolves package and image repositories.

use semver::Version;

use super::{PlanError, site::TESTED_VERSION};
use crate::model::{Facts, Repos};

/// The first minor version whose kubeadm reads v1beta4 configuration.
const FIRST_MINOR: u64 = 31;
/// The first minor that refuses cgroup v1.
const NO_CGROUP_V1: u64 = 35;
/// The last minor that runs on containerd 1.x.
const LAST_CONTAINERD_1: u64 = 35;
const DEFAULT_REGISTRY: &str = "registry.k8s.io";
/// The "isv:kubernetes OBS Project" key, which signs every repository on pkgs.k8s.io. To verify it,
/// run `gpg --show-keys` on a repository's `Release.key`.
const UPSTREAM_KEY_FINGERPRINT: &str = "DE15B14486CD377B9E876E1A234654DA9A296436";

/// Package and image locations with defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ResolvedRepos {
    /// apt repository.
    pub packages: String,
    /// URL of the signing key. Empty for an unsigned repository.
    pub key: String,
    /// Registry host and path prefix.
    pub images: String,
    /// Whether `images` differs from kubeadm's default.
    pub custom_images: bool,
    /// Fingerprint that apt must verify. Empty if the key is not pinned.
    pub fingerprint: String,
    pub insecure_registry: bool,
}

/// Parses a version such as `v1.33.13`.
///
/// # Errors
/// If it is malformed or unsupported.
pub(crate) fn parse_version(text: &str) -> Result<Version, PlanError> {
    let hint = format!("use a full version such as {TESTED_VERSION}, which is tested");
    let version = Version::parse(text.trim_start_matches('v'))
        .map_err(|_| PlanError::invalid(format!("invalid Kubernetes version \"{text}\""), &hint))?;
    if version.major != 1 || version.minor < FIRST_MINOR {
        let message = format!(
            "unsupported Kubernetes version {text}: requires v1.{FIRST_MINOR} or a later v1"
        );
        return Err(PlanError::invalid(message, hint));
    }
    Ok(version)
}

/// Returns a warning if the minor version differs from the tested one.
pub(crate) fn untested(version: &Version) -> Option<String> {
    let tested = parse_version(TESTED_VERSION).ok()?;
    (version.minor != tested.minor).then(|| {
        format!(
            "Kubernetes v{version} is untested and may not exist; the tested version is v{tested}"
        )
    })
}

/// Returns why a server cannot run `version`, if a reason is known.
pub(crate) fn incompatibility(version: &Version, facts: &Facts) -> Option<String> {
    if facts.cgroup == 1 && version.minor >= NO_CGROUP_V1 {
        return Some(format!(
            "cgroup v1: Kubernetes v{version} requires cgroup v2"
        ));
    }
    let containerd = facts.containerd.as_deref()?;
    (containerd.trim_start_matches('v').starts_with("1.") && version.minor > LAST_CONTAINERD_1)
        .then(|| format!("containerd {containerd}: Kubernetes v{version} requires 2.0 or newer"))
}

impl ResolvedRepos {
    /// Fills in the upstream defaults. pkgs.k8s.io has one repository per minor version.
    ///
    /// # Errors
    /// If the repository is insecure and `repos` does not allow that.
    pub fn of(repos: &Repos, version: &Version) -> Result<Self, PlanError> {
        repos.check_signing()?;
        let upstream = format!(
            "https://pkgs.k8s.io/core:/stable:/v1.{}/deb/",
            version.minor
        );
        let packages = repos.packages.clone().unwrap_or_else(|| upstream.clone());
        let (key, default_fingerprint) = match (&repos.packages_key, &repos.packages) {
            (Some(key), _) => (key.clone(), ""),
            (None, None) => (format!("{upstream}Release.key"), UPSTREAM_KEY_FINGERPRINT),
            (None, Some(_)) => (String::new(), ""),
        };
        let fingerprint = repos.packages_key_fingerprint.as_deref();
        Ok(Self {
            packages,
            key,
            images: repos
                .images
                .clone()
                .unwrap_or_else(|| DEFAULT_REGISTRY.to_owned()),
            custom_images: repos.images.is_some(),
            fingerprint: fingerprint.unwrap_or(default_fingerprint).to_owned(),
            insecure_registry: repos.insecure_registry,
        })
    }

    /// Returns the URLs that preflight must reach, separated by spaces.
    pub fn mirrors(&self) -> String {
        let scheme = if self.insecure_registry && self.custom_images {
            "http"
        } else {
            "https"
        };
        let registry = self.images.split('/').next().unwrap_or_default();
        format!(
            "{} {scheme}://{registry}/v2/",
            self.packages.split(' ').next().unwrap_or_default()
        )
    }

    pub fn describe(&self) -> String {
        let trust = if self.key.is_empty() {
            " (unsigned)"
        } else {
            ""
        };
        format!(
            "packages from {}{trust}; images from {}",
            self.packages, self.images
        )
    }
}
