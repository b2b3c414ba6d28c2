//! Lists what a site without internet access must mirror for a set of add-ons.

use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    model::{Repos, addon::AddonDefinition},
    plan::env,
};

/// One thing to mirror.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Source {
    /// The add-on that needs it, or `pool` for what every pool with the default settings needs.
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

/// Returns the images that pooldeck runs in a pool besides those of kubeadm and of add-ons.
pub fn of_pool() -> Vec<Source> {
    let repos = Repos::default();
    let images = crate::plan::flannel::images(&repos).into_iter();
    images
        .chain([env::smoke_image(&repos)])
        .map(|image| Source::new("pool", SourceKind::Image, image))
        .collect()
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
