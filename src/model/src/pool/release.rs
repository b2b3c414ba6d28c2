//! Supported Kubernetes releases: those in `assets/kubernetes-releases.yaml`, and a site's own.

use std::sync::LazyLock;

use jiff::{Timestamp, civil::Date, tz::Offset};
use semver::Version;
use serde::{Deserialize, Serialize};

use crate::Diagnostic;

/// The version of new pools. The lab runs it end to end.
pub const DEFAULT_VERSION: &str = "v1.37.3";

static BUILT_IN: LazyLock<Vec<Release>> = LazyLock::new(|| {
    serde_yaml::from_str(include_str!("../../../../assets/kubernetes-releases.yaml"))
        .expect("the embedded release table is valid")
});

/// A supported minor version.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Release {
    /// The default patch release.
    pub version: Version,
    /// The last day of upstream support, in UTC.
    pub end_of_life: Date,
    /// The minimum containerd version for this Kubernetes release.
    pub containerd: Version,
    /// The containerd series to install if the repository has it, such as `2.3`, or `2` for the newest.
    pub containerd_series: String,
    /// kubeadm's images for `version` that have tags of their own, without the registry. Empty if they
    /// are not known, as for a site's release.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<String>,
    /// The feature gates of the previous minor version with which a component of this one does not start.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub removed_feature_gates: Vec<String>,
}

impl Release {
    /// Returns the version of etcd that kubeadm installs with the default patch release, if it is known.
    pub fn etcd(&self) -> Option<Version> {
        let tag = self
            .images
            .iter()
            .find_map(|image| image.strip_prefix("etcd:"))?;
        parse_etcd_tag(tag)
    }

    /// Returns whether `version` is a patch release of this minor version.
    fn includes(&self, version: &Version) -> bool {
        (self.version.major, self.version.minor) == (version.major, version.minor)
    }
}

/// Looks up Kubernetes releases in the built-in table, then in the list that the inventory adds.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Releases(pub Vec<Release>);

impl Releases {
    /// Returns the built-in releases, then those of the site. A site cannot replace a built-in one.
    fn all(&self) -> impl Iterator<Item = &Release> {
        let added = self.0.iter().filter(|own| {
            !BUILT_IN
                .iter()
                .any(|release| release.includes(&own.version))
        });
        BUILT_IN.iter().chain(added)
    }

    /// Returns the release that `version` belongs to, if it is supported.
    pub fn of(&self, version: &Version) -> Option<&Release> {
        self.all().find(|release| release.includes(version))
    }

    /// Like [`Self::of`], but falls back to the closest release, because an existing pool can run
    /// any version.
    pub fn nearest(&self, version: &Version) -> &Release {
        let older = self
            .all()
            .filter(|release| release.version.minor <= version.minor);
        older
            .max_by_key(|release| release.version.minor)
            .unwrap_or(&BUILT_IN[0])
    }

    /// Parses `v1.37.3`, `1.37.3` or a supported minor version such as `1.37`.
    pub fn parse(&self, text: &str) -> Result<Version, Diagnostic> {
        let bare = text.strip_prefix('v').unwrap_or(text);

        // A minor version stands for its default patch release.
        if let Ok(first_patch) = Version::parse(&format!("{bare}.0"))
            && bare.split('.').count() == 2
        {
            return Ok(self.require(&first_patch)?.version.clone());
        }

        Version::parse(bare).map_err(|_| self.error(format!("invalid Kubernetes version `{text}`")))
    }

    /// Fails unless a pool can be created at `version` or upgraded to it.
    pub fn require(&self, version: &Version) -> Result<&Release, Diagnostic> {
        if let Some(release) = self.of(version) {
            return Ok(release);
        }

        let mut error = self.error(format!("Kubernetes {} is not supported", minor(version)));

        // A release older than the whole table is past its end of life, so do not suggest adding it.
        if *version > BUILT_IN[0].version
            && let Some(hint) = &mut error.hint
        {
            *hint = hint!(
                "{}, or add it to `releases` in `pooldeck_kubernetes`",
                &*hint
            );
        }
        Err(error)
    }

    /// Returns an error whose hint lists the supported minor versions.
    fn error(&self, message: String) -> Diagnostic {
        let minors: Vec<_> = self.all().map(|release| minor(&release.version)).collect();
        let minors = minors.join(", ");
        let hint =
            format!("use {minors} or one of their patch releases, such as {DEFAULT_VERSION}");
        Diagnostic::invalid_input(message, hint)
    }

    /// Describes an end of life that has passed or is less than `notice_days` away.
    ///
    /// Releases leave the table only after their end of life. Nothing is known about newer ones.
    pub fn end_of_life(
        &self,
        version: &Version,
        now: Timestamp,
        notice_days: i32,
    ) -> Option<String> {
        let minor = minor(version);
        let Some(release) = self.of(version) else {
            return (*version < BUILT_IN[0].version)
                .then(|| format!("Kubernetes {minor} is past its end of life"));
        };

        let date = release.end_of_life;
        let days_left = (date - Offset::UTC.to_datetime(now).date()).get_days();
        if days_left >= notice_days {
            return None;
        }

        let verb = if days_left < 0 { "reached" } else { "reaches" };
        Some(format!("Kubernetes {minor} {verb} end of life on {date}"))
    }
}

/// Like [`Releases::parse`], with only the built-in minor versions.
pub fn parse_version(text: &str) -> Result<Version, Diagnostic> {
    Releases::default().parse(text)
}

/// Returns etcd's version from the tag of its image, such as `3.7.0-0` or `v3.7.0`.
pub fn parse_etcd_tag(tag: &str) -> Option<Version> {
    let version = Version::parse(tag.strip_prefix('v').unwrap_or(tag)).ok()?;
    Some(Version::new(version.major, version.minor, version.patch))
}

/// Formats the minor version: `1.37`.
pub fn minor(version: &Version) -> String {
    format!("{}.{}", version.major, version.minor)
}

/// Returns whether `version`, such as `v1.37.3`, belongs to Kubernetes 1.`minor` or a later release.
/// Returns `false` if it is not a version.
pub fn is_at_least(version: &str, minor: u64) -> bool {
    let bare = version.strip_prefix('v').unwrap_or(version);
    Version::parse(bare).is_ok_and(|version| version.minor >= minor)
}
