//! Supported Kubernetes releases, from `assets/kubernetes-releases.yaml`.

use std::sync::LazyLock;

use jiff::{Timestamp, civil::Date, tz::Offset};
use semver::Version;
use serde::Deserialize;

use super::Diagnostic;

/// The version of new pools. The lab runs it end to end.
pub const DEFAULT_VERSION: &str = "v1.37.3";

static RELEASES: LazyLock<Vec<Release>> = LazyLock::new(|| {
    serde_yaml::from_str(include_str!("../../assets/kubernetes-releases.yaml"))
        .expect("the embedded release table is valid")
});

/// A supported minor version.
#[derive(Debug, Deserialize)]
pub struct Release {
    /// The default patch release.
    pub version: Version,
    /// The last day of upstream support, in UTC.
    pub end_of_life: Date,
    /// The oldest containerd that a joining server may keep.
    pub containerd: Version,
    /// The containerd minor version to install if the repository has it, such as `2.3`.
    pub containerd_series: String,
    /// kubeadm's images for `version` that have tags of their own, without the registry.
    pub images: Vec<String>,
}

impl Release {
    /// Returns the release that `version` belongs to, if it is supported.
    pub fn of(version: &Version) -> Option<&'static Self> {
        Some(Self::nearest(version))
            .filter(|it| (it.version.major, it.version.minor) == (version.major, version.minor))
    }

    /// Returns the release of the minor version after `version`, if it is supported.
    pub fn after(version: &Version) -> Option<&'static Self> {
        Self::of(&Version::new(version.major, version.minor + 1, 0))
    }

    /// Like [`Self::of`], but falls back to the closest release, because an existing pool can run
    /// any version.
    pub fn nearest(version: &Version) -> &'static Self {
        let mut releases = RELEASES.iter();
        releases
            .rfind(|it| it.version.minor <= version.minor)
            .unwrap_or(&RELEASES[0])
    }
}

/// Parses `v1.37.3`, `1.37.3` or a supported minor version such as `1.37`.
pub fn parse_version(text: &str) -> Result<Version, Diagnostic> {
    let bare = text.strip_prefix('v').unwrap_or(text);
    if let Ok(first_patch) = Version::parse(&format!("{bare}.0"))
        && bare.split('.').count() == 2
    {
        return Ok(require_supported(&first_patch)?.version.clone());
    }
    Version::parse(bare).map_err(|_| version_error(format!("invalid Kubernetes version `{text}`")))
}

/// Fails unless a new pool can use `version`.
pub fn require_supported(version: &Version) -> Result<&'static Release, Diagnostic> {
    Release::of(version)
        .ok_or_else(|| version_error(format!("Kubernetes {} is not supported", minor(version))))
}

fn version_error(message: String) -> Diagnostic {
    let minors: Vec<_> = RELEASES.iter().map(|it| minor(&it.version)).collect();
    let minors = minors.join(", ");
    let hint = format!("use {minors} or one of their patch releases, such as {DEFAULT_VERSION}");
    Diagnostic::invalid_input(message, hint)
}

/// Formats the minor version: `1.37`.
pub fn minor(version: &Version) -> String {
    format!("{}.{}", version.major, version.minor)
}

/// Describes an end of life that has passed or is less than `notice_days` away.
///
/// Releases leave the table only after their end of life. Nothing is known about newer ones.
pub fn end_of_life(version: &Version, now: Timestamp, notice_days: i32) -> Option<String> {
    let minor = minor(version);
    let Some(release) = Release::of(version) else {
        return (*version < RELEASES[0].version)
            .then(|| format!("Kubernetes {minor} is past its end of life"));
    };
    let date = release.end_of_life;
    let days_left = (date - Offset::UTC.to_datetime(now).date()).get_days();
    let verb = if days_left < 0 { "reached" } else { "reaches" };
    (days_left < notice_days).then(|| format!("Kubernetes {minor} {verb} end of life on {date}"))
}
