//! Lists what a site without internet access must mirror for a set of add-ons.

use pooldeck_model::{FlannelRelease, Repos, addon::AddonDefinition};
use schemars::JsonSchema;
use serde::Serialize;

use crate::plan::{
    PlanError,
    config::{
        flannel,
        repos::{ResolvedRepos, parse_version},
    },
    script::env,
};

/// One thing to mirror.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Source {
    /// The add-on that needs it, or `pool` for what every pool needs.
    pub used_by: String,
    pub kind: SourceKind,
    /// A URL, an image reference, a chart or a package name.
    pub source: String,
    /// Where the captain looks for it, relative to `addon_mirror`.
    pub mirror_path: Option<String>,
    pub sha256: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum SourceKind {
    /// A package repository or its signing key. `{format}` and the like depend on the server.
    Repository,
    Manifest,
    Chart,
    Image,
    DebPackage,
    RpmPackage,
}

impl Source {
    fn new(used_by: &str, kind: SourceKind, source: &str) -> Self {
        Self {
            used_by: used_by.to_owned(),
            kind,
            source: source.to_owned(),
            mirror_path: None,
            sha256: None,
        }
    }
}

/// Returns the repositories and images of a pool without add-ons, as upstream publishes them.
///
/// # Errors
/// If `version` is not the default patch release of a supported minor version, such as `1.37`.
pub fn of_pool(version: &str) -> Result<Vec<Source>, PlanError> {
    let (repos, version) = (Repos::default(), parse_version(version)?);
    let release = repos
        .releases
        .of(&version)
        .filter(|it| it.version == version);
    release.ok_or_else(|| {
        PlanError::invalid(
            format!("the images of Kubernetes v{version} are not known"),
            "pass a minor version such as 1.37, and compare with `kubeadm config images list`",
        )
    })?;
    let resolved = ResolvedRepos::of(&repos, &version)?;
    let own = flannel::images(&repos, FlannelRelease::LATEST)
        .into_iter()
        .chain([env::smoke_image(&repos), env::drill_image(&repos)]);
    let images = (resolved.kubeadm_images().into_iter())
        .chain(own.map(str::to_owned))
        .map(|it| (SourceKind::Image, it));
    let repositories = resolved.repositories().into_iter();
    let all = repositories
        .map(|it| (SourceKind::Repository, it))
        .chain(images);
    Ok(all
        .map(|(kind, source)| Source::new("pool", kind, &source))
        .collect())
}

/// Returns the files, images and distribution packages of an add-on. A local chart is omitted.
pub fn of_addon(definition: &AddonDefinition) -> Vec<Source> {
    let new = |kind, source: &str| Source::new(definition.name.as_str(), kind, source);
    let manifests = definition.manifests.iter().map(|it| Source {
        mirror_path: Some(it.mirror_path().to_owned()),
        sha256: Some(it.sha256.clone()),
        ..new(SourceKind::Manifest, &it.url)
    });
    let charts = definition.helm.iter().map(|it| &it.chart);
    let charts = charts.filter(|it| !it.is_local()).map(|it| Source {
        mirror_path: Some(it.mirror_path()),
        sha256: it.sha256.clone(),
        ..new(SourceKind::Chart, &it.describe())
    });
    let mut sources: Vec<_> = manifests.chain(charts).collect();
    sources.extend(
        definition
            .images
            .iter()
            .map(|it| new(SourceKind::Image, it)),
    );
    for (kind, packages) in [
        (SourceKind::DebPackage, &definition.nodes.deb_packages),
        (SourceKind::RpmPackage, &definition.nodes.rpm_packages),
    ] {
        sources.extend(packages.iter().map(|it| new(kind, it)));
    }
    sources
}
