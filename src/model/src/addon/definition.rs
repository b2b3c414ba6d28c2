//! The format of an add-on definition. `docs/reference/addons.md` describes it for operators.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{AddonName, Capability, SettingSpec, render};
use crate::{Diagnostic, cluster::scheduling::is_default, name::is_label, text::checksum};

/// Everything needed to install an add-on. Fields that are templates use Jinja syntax.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AddonDefinition {
    pub name: AddonName,
    pub version: String,
    pub description: String,
    /// The add-on has never run in the project's tests.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unverified: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    pub provides: BTreeSet<Capability>,
    /// Templates of the names of add-ons or capabilities. Those that render as empty are dropped.
    #[serde(default, skip_serializing_if = "is_default")]
    pub requires: Vec<String>,
    /// The `IngressClass`, CSI driver or provisioner that the add-on serves, which identifies its users.
    #[serde(default, skip_serializing_if = "is_default")]
    pub class: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub settings: BTreeMap<String, SettingSpec>,
    /// Every image that the add-on runs, with its registry and tag.
    #[serde(default, skip_serializing_if = "is_default")]
    pub images: Vec<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub nodes: NodeRequirements,
    /// Template of `SERVER:/PATH`. Every node must be able to write to it before anything is installed.
    #[serde(default, skip_serializing_if = "is_default")]
    pub nfs_export: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    pub manifests: Vec<Manifest>,
    /// Template of Kubernetes objects, applied together with `manifests`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub template: String,
    /// Template of a kustomize `patches` list for `manifests`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub patches: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub helm: Option<Helm>,
    /// Template of objects that are applied once the workloads are ready, such as custom resources.
    #[serde(default, skip_serializing_if = "is_default")]
    pub configure: String,
    /// Readiness conditions besides that of all Deployments, `DaemonSet`s and `StatefulSet`s.
    #[serde(default, skip_serializing_if = "is_default")]
    pub wait: Vec<WaitCondition>,
    /// How long the add-on may take to become ready.
    #[serde(default = "default_timeout")]
    pub timeout_seconds: u16,
}

const fn default_timeout() -> u16 {
    600
}

/// A file of Kubernetes objects that is downloaded and verified.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    pub url: String,
    /// 64 lowercase hex digits.
    pub sha256: String,
}

impl Manifest {
    /// Returns where a mirror has the file: the URL without its scheme, as `wget -x` stores it.
    pub fn mirror_path(&self) -> &str {
        self.url
            .split_once("://")
            .map_or(&self.url, |(_, path)| path)
    }
}

/// A Helm release, named after the add-on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Helm {
    pub chart: Chart,
    pub namespace: String,
    /// Template of the chart's values.
    #[serde(default, skip_serializing_if = "is_default")]
    pub values: String,
}

/// One version of a Helm chart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Chart {
    /// A name in `repository`, an `oci://` reference, or a directory or archive on the captain's host.
    pub name: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub repository: Option<String>,
    /// An exact version, which the chart must have.
    pub version: String,
    /// The checksum of the chart's archive.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sha256: Option<String>,
}

impl Chart {
    /// Returns whether `name` is a path.
    pub fn is_local(&self) -> bool {
        self.repository.is_none() && !self.name.starts_with("oci://")
    }

    /// Returns where a mirror has the chart, under the name that `helm pull` gives it.
    pub fn mirror_path(&self) -> String {
        let name = self.name.rsplit('/').next().unwrap_or_default();
        format!("charts/{name}-{}.tgz", self.version)
    }

    /// Says where the chart comes from.
    pub fn describe(&self) -> String {
        match &self.repository {
            Some(url) => format!("{} {} from {url}", self.name, self.version),
            None => format!("{} {}", self.name, self.version),
        }
    }
}

/// What an add-on needs on every node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeRequirements {
    /// Such as `7946/udp`. Host firewalls admit the node networks to them.
    #[serde(skip_serializing_if = "is_default")]
    pub ports: BTreeSet<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub deb_packages: BTreeSet<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub rpm_packages: BTreeSet<String>,
    /// The kubelet's serving certificate must be signed by the cluster's CA.
    #[serde(skip_serializing_if = "is_default")]
    pub serving_certificates: bool,
}

impl<'a> FromIterator<&'a Self> for NodeRequirements {
    fn from_iter<I: IntoIterator<Item = &'a Self>>(all: I) -> Self {
        all.into_iter().fold(Self::default(), |sum, next| Self {
            ports: &sum.ports | &next.ports,
            deb_packages: &sum.deb_packages | &next.deb_packages,
            rpm_packages: &sum.rpm_packages | &next.rpm_packages,
            serving_certificates: sum.serving_certificates || next.serving_certificates,
        })
    }
}

/// The arguments of one `kubectl wait`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WaitCondition {
    /// `TYPE/NAME`.
    pub resource: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub namespace: Option<String>,
    /// Template of the value of `--for`, such as `condition=Available`.
    #[serde(rename = "for")]
    pub condition: String,
}

impl AddonDefinition {
    /// Parses and validates a definition.
    ///
    /// # Errors
    /// The first problem, with its line or field.
    pub fn parse(yaml: &str) -> Result<Self, Diagnostic> {
        let definition: Self = serde_yaml::from_str(yaml).map_err(|error| {
            Diagnostic::invalid_input(error.to_string(), "see docs/reference/addons.md")
        })?;
        definition.validate()?;
        Ok(definition)
    }

    /// Returns 16 hex digits that change whenever the definition does.
    pub fn digest(&self) -> String {
        checksum::sha256(json!(self).to_string())[..16].to_owned()
    }

    /// Checks what does not depend on a pool's settings, and returns the first problem.
    fn validate(&self) -> Result<(), Diagnostic> {
        let has_objects = !self.manifests.is_empty() || !self.template.is_empty();
        let has_one_source = has_objects != self.helm.is_some();
        let has_stray_patches = !has_objects && !self.patches.is_empty();
        require(
            has_one_source && !has_stray_patches,
            "the definition needs either `helm`, or `manifests` and `template`",
            "put objects that accompany a chart into `configure`",
        )?;

        require(
            is_word(&self.version, ".+-_"),
            "`version` is invalid",
            "use letters, digits and dots, such as v1.2.3",
        )?;
        require(
            self.timeout_seconds > 0,
            "`timeout_seconds` is 0",
            "remove it to wait for ten minutes",
        )?;

        for manifest in &self.manifests {
            require_url("manifests", &manifest.url)?;
            require_checksum("manifests", &manifest.sha256)?;
        }
        if let Some(helm) = &self.helm {
            helm.validate()?;
        }
        for image in &self.images {
            render::require_pinned(image)?;
        }

        for (key, setting) in &self.settings {
            require(
                is_word(key, "_"),
                &format!("invalid setting name `{key}`"),
                "use letters, digits and `_`",
            )?;
            setting.regex().map_err(|error| error.context(key))?;
            if let Some(default) = &setting.default {
                setting
                    .parse(default)
                    .map_err(|error| error.context(format!("default of `{key}`")))?;
            }
        }

        for wait in &self.wait {
            require(
                is_word(&wait.resource, "./-:") && wait.namespace.as_deref().is_none_or(is_label),
                &format!(
                    "`wait` has an invalid resource or namespace: `{}`",
                    wait.resource
                ),
                "write the resource as TYPE/NAME",
            )?;
        }

        self.nodes.validate()?;
        render::check_syntax(self)
    }
}

impl Helm {
    fn validate(&self) -> Result<(), Diagnostic> {
        let chart = &self.chart;
        require(
            is_label(&self.namespace),
            "`helm.namespace` is invalid",
            "use lowercase letters, digits and `-`",
        )?;
        require(
            semver::Version::parse(chart.version.trim_start_matches('v')).is_ok(),
            "`helm.chart.version` is not an exact version",
            "write it as 1.2.3; ranges are not allowed",
        )?;
        require(
            chart.is_local() || is_word(&chart.name, "._-/:"),
            "`helm.chart.name` is invalid",
            "use a chart name or an oci:// reference without credentials",
        )?;

        if let Some(url) = &chart.repository {
            require_url("helm.chart.repository", url)?;
        }
        if let Some(sha256) = &chart.sha256 {
            require_checksum("helm.chart", sha256)?;
        }
        Ok(())
    }
}

impl NodeRequirements {
    fn validate(&self) -> Result<(), Diagnostic> {
        for port in &self.ports {
            let is_valid = port.split_once('/').is_some_and(|(number, protocol)| {
                is_word(number, "")
                    && number.parse::<u16>().is_ok_and(|number| number > 0)
                    && ["tcp", "udp"].contains(&protocol)
            });
            require(
                is_valid,
                &format!("`nodes.ports` has the invalid port `{port}`"),
                "write it as 7946/tcp or 7946/udp",
            )?;
        }

        for name in self.deb_packages.iter().chain(&self.rpm_packages) {
            require(
                // To apt, a final hyphen means "remove".
                is_word(name, ".+-_") && !name.ends_with('-'),
                &format!("`nodes` has the invalid package name `{name}`"),
                "list one name per item, without a version",
            )?;
        }
        Ok(())
    }
}

fn require(is_valid: bool, message: &str, hint: &str) -> Result<(), Diagnostic> {
    if is_valid {
        Ok(())
    } else {
        Err(Diagnostic::invalid_input(message, hint))
    }
}

/// Checks an HTTP or HTTPS URL. The error does not quote it, because it may contain a password.
fn require_url(field: &str, url: &str) -> Result<(), Diagnostic> {
    let rest = url.strip_prefix("https://").or(url.strip_prefix("http://"));
    require(
        rest.is_some_and(|rest| is_word(rest, "./:-_+~%") && !rest.contains("..")),
        &format!("`{field}` has an invalid URL"),
        "use an http or https URL without credentials or a query",
    )
}

fn require_checksum(field: &str, hex: &str) -> Result<(), Diagnostic> {
    require(
        hex.len() == 64
            && hex
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f')),
        &format!("`{field}` has the invalid sha256 `{hex}`"),
        "compute it with `sha256sum FILE`",
    )
}

/// Returns whether `text` starts with an ASCII letter or digit, and has only those and `others`.
pub(super) fn is_word(text: &str, others: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphanumeric())
        && text
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || others.contains(c))
}
