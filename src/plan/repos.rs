//! Validates Kubernetes versions and resolves package and image repositories.

use semver::Version;

use super::PlanError;
use crate::model::{Facts, Repos};

/// The first minor version whose kubeadm reads v1beta4 configuration.
const FIRST_MINOR: u64 = 31;
/// The first minor that refuses cgroup v1.
const NO_CGROUP_V1: u64 = 35;
/// The last minor that runs on containerd 1.x.
const LAST_CONTAINERD_1: u64 = 35;
const DEFAULT_REGISTRY: &str = "registry.k8s.io";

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
    /// Plain http and an unsigned repository are allowed.
    pub plain_http: bool,
}

/// Parses a version such as `v1.33.13`.
///
/// # Errors
/// If it is malformed or unsupported.
pub(crate) fn parse_version(text: &str) -> Result<Version, PlanError> {
    let version = Version::parse(text.trim_start_matches('v')).map_err(|_| {
        PlanError::Setting(format!(
            "`{text}` is not a version of Kubernetes\nhint: write it whole, such as `{}`",
            super::site::TESTED_VERSION
        ))
    })?;
    if version.major > 1 {
        return Err(PlanError::Setting(format!(
            "`{text}` is no version of Kubernetes that there is\nhint: `{}` is tested",
            super::site::TESTED_VERSION
        )));
    }
    if version.major < 1 || version.minor < FIRST_MINOR {
        return Err(PlanError::Setting(format!(
            "`{text}` is too old: kubeadm reads its configuration in the format v1beta4 from v1.{FIRST_MINOR} on\nhint: `{}` is tested",
            super::site::TESTED_VERSION
        )));
    }
    Ok(version)
}

/// Returns a warning if the minor version differs from the tested one.
pub(crate) fn untested(version: &Version) -> Option<String> {
    let tested = parse_version(super::site::TESTED_VERSION).ok()?;
    (version.minor != tested.minor).then(|| {
        format!(
            "whether Kubernetes v{version} exists and comes up: tested is v{tested}, and v1.{FIRST_MINOR} is the oldest that can be"
        )
    })
}

/// Returns why a server cannot run `version`, if a reason is known.
pub(crate) fn incompatibility(version: &Version, facts: &Facts) -> Option<String> {
    if facts.cgroup == 1 && version.minor >= NO_CGROUP_V1 {
        return Some(format!("cgroup v1: Kubernetes v{version} wants cgroup v2"));
    }
    let containerd = facts.containerd.as_deref()?;
    (containerd.trim_start_matches('v').starts_with("1.") && version.minor > LAST_CONTAINERD_1)
        .then(|| format!("containerd {containerd}: Kubernetes v{version} wants 2.0 or newer"))
}

impl ResolvedRepos {
    /// Fills in the upstream defaults. pkgs.k8s.io has one repository per minor version.
    ///
    /// # Errors
    /// If the repository is insecure and `sources` does not allow that.
    pub fn of(sources: &Repos, version: &Version) -> Result<Self, PlanError> {
        let upstream = format!(
            "https://pkgs.k8s.io/core:/stable:/v1.{}/deb/",
            version.minor
        );
        let packages = sources.packages.clone().unwrap_or_else(|| upstream.clone());
        let key = match (&sources.packages_key, &sources.packages) {
            (Some(key), _) => key.clone(),
            (None, None) => format!("{upstream}Release.key"),
            (None, Some(_)) => String::new(),
        };
        if !sources.plain_http {
            if key.is_empty() {
                return Err(PlanError::Setting(format!(
                    "the package repository `{packages}` has no signing key\nhint: name it as `packages_key` in `pooldeck_kubernetes`, or say `plain_http: true` for a mirror of your own"
                )));
            }
            if packages.starts_with("http://") {
                return Err(PlanError::Setting(format!(
                    "the package repository `{packages}` is plain http\nhint: say `plain_http: true` in `pooldeck_kubernetes` where that is meant"
                )));
            }
        }
        Ok(Self {
            packages,
            key,
            images: sources
                .images
                .clone()
                .unwrap_or_else(|| DEFAULT_REGISTRY.to_owned()),
            custom_images: sources.images.is_some(),
            plain_http: sources.plain_http,
        })
    }

    /// Returns the URLs that preflight must reach, separated by spaces.
    pub fn mirrors(&self) -> String {
        let scheme = if self.plain_http && self.custom_images {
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
            ", unsigned as allowed"
        } else {
            ""
        };
        format!(
            "packages from {}{trust}; images from {}",
            self.packages, self.images
        )
    }
}
