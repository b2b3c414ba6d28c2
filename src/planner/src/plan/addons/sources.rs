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
/// If `version` is not the default patch release of a minor version whose images are known, such as `1.37`.
pub fn of_pool(version: &str) -> Result<Vec<Source>, PlanError> {
    let repos = Repos::default();
    let version = parse_version(version)?;
    let release = repos.releases.of(&version);
    if release.is_none_or(|release| release.version != version || release.images.is_empty()) {
        return Err(PlanError::invalid(
            format!("the images of Kubernetes v{version} are not known"),
            "list those of 1.37, and replace kubeadm's with the output of `kubeadm config images list`",
        ));
    }

    let resolved = ResolvedRepos::of(&repos, &version)?;
    let mut images = resolved.kubeadm_images();
    images.extend(flannel::images(&repos, FlannelRelease::LATEST).map(str::to_owned));
    images.push(env::smoke_image(&repos).to_owned());
    images.push(env::drill_image(&repos).to_owned());

    let mut sources = Vec::new();
    for url in resolved.repositories() {
        sources.push(Source::new("pool", SourceKind::Repository, &url));
    }
    for image in images {
        sources.push(Source::new("pool", SourceKind::Image, &image));
    }
    Ok(sources)
}

/// Returns the files, images and distribution packages of an add-on. A local chart is omitted.
pub fn of_addon(definition: &AddonDefinition) -> Vec<Source> {
    let name = definition.name.as_str();
    let mut sources = Vec::new();

    for manifest in &definition.manifests {
        sources.push(Source {
            mirror_path: Some(manifest.mirror_path().to_owned()),
            sha256: Some(manifest.sha256.clone()),
            ..Source::new(name, SourceKind::Manifest, &manifest.url)
        });
    }
    if let Some(helm) = &definition.helm
        && !helm.chart.is_local()
    {
        sources.push(Source {
            mirror_path: Some(helm.chart.mirror_path()),
            sha256: helm.chart.sha256.clone(),
            ..Source::new(name, SourceKind::Chart, &helm.chart.describe())
        });
    }

    for image in &definition.images {
        sources.push(Source::new(name, SourceKind::Image, image));
    }
    for package in &definition.nodes.deb_packages {
        sources.push(Source::new(name, SourceKind::DebPackage, package));
    }
    for package in &definition.nodes.rpm_packages {
        sources.push(Source::new(name, SourceKind::RpmPackage, package));
    }
    sources
}
