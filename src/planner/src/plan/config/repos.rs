//! Resolves a pool's sources to script variables, and checks servers against its version.
//!
//! `load_sources` expands the placeholders that depend on the server, and prefers the variables
//! that end in `_RPM` on the RHEL family.

use pooldeck_model::{
    Facts, Repos,
    auth::credentials::REGISTRY_CREDENTIALS,
    pool::{
        release::{self, DEFAULT_VERSION},
        repos::PackageRepo,
    },
};
use semver::Version;
use serde_json::json;

use super::flannel;
use crate::plan::{
    PlanError,
    script::env::{self, Env, env},
};

const DEFAULT_REGISTRY: &str = "registry.k8s.io";

/// A default repository. Each field has the value for deb, then for rpm.
struct Upstream {
    url: [&'static str; 2],
    key: [&'static str; 2],
    /// To verify it, run `gpg --show-keys` on the key.
    fingerprint: [&'static str; 2],
}

/// From "Installing kubeadm" on kubernetes.io. The key is "isv:kubernetes OBS Project".
const KUBERNETES: Upstream = Upstream {
    url: ["https://pkgs.k8s.io/core:/stable:/v{minor}/{format}/"; 2],
    key: [
        "https://pkgs.k8s.io/core:/stable:/v{minor}/deb/Release.key",
        "https://pkgs.k8s.io/core:/stable:/v{minor}/rpm/repodata/repomd.xml.key",
    ],
    fingerprint: ["DE15B14486CD377B9E876E1A234654DA9A296436"; 2],
};

/// From "Install Docker Engine" on docs.docker.com.
const DOCKER: Upstream = Upstream {
    url: [
        "https://download.docker.com/linux/{distribution} {codename} stable",
        "https://download.docker.com/linux/{distribution}/{release}/{arch}/stable",
    ],
    key: ["https://download.docker.com/linux/{distribution}/gpg"; 2],
    fingerprint: [
        "9DC858229FC7DD38854AE2D88D81803C0EBFCD88",
        "060A61C51B558A7F742B77AAC52FEB6B621E9F35",
    ],
};

/// A package repository with defaults filled in. Each field has the value for deb, then for rpm.
struct ResolvedRepo {
    url: [String; 2],
    key: [String; 2],
    fingerprint: [String; 2],
}

/// A pool's sources for one Kubernetes version, with defaults filled in.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResolvedRepos {
    /// Registry host and path prefix.
    pub images: String,
    pub version: Version,
    repos: Repos,
}

/// Parses a Kubernetes version such as `v1.37.3` or `1.37`. See [`release::parse_version`].
pub(crate) fn parse_version(text: &str) -> Result<Version, PlanError> {
    Ok(release::parse_version(text)?)
}

/// Returns a warning if the minor version differs from the tested one.
pub fn untested(version: &Version) -> Option<String> {
    let tested = parse_version(DEFAULT_VERSION).ok()?;
    (version.minor != tested.minor)
        .then(|| format!("Kubernetes v{version} is untested; the tested version is v{tested}"))
}

/// Returns why a server cannot run `version`, with the remedy.
pub(crate) fn incompatibility(version: &Version, repos: &Repos, facts: &Facts) -> Option<String> {
    // Since 1.35 the kubelet refuses cgroup v1 by default (KEP-5573).
    (facts.cgroup == 1 && !repos.allow_cgroup_v1).then(|| {
        format!(
            "Kubernetes v{version} requires cgroup v2; boot with systemd.unified_cgroup_hierarchy=1, or set `allow_cgroup_v1: true` in `pooldeck_kubernetes`"
        )
    })
}

impl ResolvedRepos {
    /// Resolves `repos` for this Kubernetes version.
    ///
    /// # Errors
    /// If a repository is insecure and `repos` does not allow that.
    pub fn of(repos: &Repos, version: &Version) -> Result<Self, PlanError> {
        repos.check_signing()?;
        Ok(Self {
            images: repos
                .images
                .as_deref()
                .unwrap_or(DEFAULT_REGISTRY)
                .to_owned(),
            version: version.clone(),
            repos: repos.clone(),
        })
    }

    pub const fn releases(&self) -> &release::Releases {
        &self.repos.releases
    }

    /// Returns the oldest containerd that a joining server may keep.
    pub fn min_containerd(&self) -> &Version {
        &self.repos.releases.nearest(&self.version).containerd
    }

    /// Returns the server's containerd version if it has to be replaced.
    pub fn outdated_containerd<'f>(&self, facts: &'f Facts) -> Option<&'f str> {
        let installed = facts.containerd.as_deref()?;
        // A version that cannot be parsed counts as outdated.
        match Version::parse(installed.trim_start_matches('v')) {
            Ok(version) if version >= *self.min_containerd() => None,
            _ => Some(installed),
        }
    }

    /// Returns the variables of the steps that download packages and images.
    pub fn env(&self) -> Env {
        let repos = &self.repos;
        let mirrors: Vec<_> = repos
            .registry_mirrors
            .iter()
            .map(|(host, urls)| format!("{host} {}", urls.join(" ")))
            .collect();

        let flag = |on: bool| u8::from(on).to_string();
        let mut variables = env([
            ("VERSION", format!("v{}", self.version)),
            ("CONTAINERD_MIN", self.min_containerd().to_string()),
            (
                "CONTAINERD_SERIES",
                repos
                    .releases
                    .nearest(&self.version)
                    .containerd_series
                    .clone(),
            ),
            ("IMAGES", self.images.clone()),
            ("MIRRORS", self.mirrors()),
            ("REGISTRY_MIRRORS", mirrors.join("\n")),
            ("CA_CERTIFICATES", repos.ca_certificates.join("\n")),
            ("ALLOW_UNSIGNED", flag(repos.allow_unsigned_packages)),
            ("ALLOW_CGROUP_V1", flag(repos.allow_cgroup_v1)),
            ("INSECURE_REGISTRY", flag(repos.insecure_registry)),
        ]);

        for (repo, upstream) in repos.package_repos().into_iter().zip([KUBERNETES, DOCKER]) {
            variables.extend(self.repo_env(repo, &upstream));
        }

        if !repos.registry_credentials.is_empty() {
            let credentials = json!(repos.registry_credentials).to_string();
            variables.insert(REGISTRY_CREDENTIALS.to_owned(), credentials);
        }
        if let Some(path) = repos.kubelet_configuration.0["resolvConf"].as_str() {
            variables.extend(env([("RESOLV_CONF", path.to_owned())]));
        }
        variables.extend(env::proxy(repos));
        variables.extend(flannel::port_env(repos));
        variables
    }

    /// Returns the variables of one package repository. Each has the value for deb, and a variant that
    /// ends in `_RPM` if the value for rpm differs.
    fn repo_env(&self, repo: PackageRepo<'_>, upstream: &Upstream) -> Env {
        let resolved = self.resolve(repo, upstream);
        let mut values = vec![
            ("", resolved.url),
            ("_KEY", resolved.key),
            ("_KEY_FINGERPRINT", resolved.fingerprint),
        ];
        if let Some(urls) = self.key_copies(repo, upstream) {
            values.push(("_KEY_COPIES", urls));
        }
        if let Some(urls) = self.original_key(repo, upstream) {
            values.push(("_KEY_ORIGINAL", urls));
        }

        let mut variables = Env::new();
        for (suffix, [deb, rpm]) in values {
            let name = format!("POOLDECK_{}{suffix}", repo.setting.to_ascii_uppercase());
            if rpm != deb {
                variables.insert(format!("{name}_RPM"), rpm);
            }
            variables.insert(name, deb);
        }
        variables
    }

    /// Returns the variables with which preflight looks up kubeadm's images before kubeadm is installed.
    pub fn image_env(&self) -> Env {
        // The release table has the tags of one patch release. For any other, they are a guess.
        let release = self.repos.releases.of(&self.version);
        let is_presumed = release.is_some_and(|release| release.version != self.version);
        let presumed = if is_presumed {
            env::space_separated(self.tagged_images())
        } else {
            String::new()
        };

        env([
            ("KUBEADM_IMAGES", self.kubeadm_images().join(" ")),
            ("PRESUMED_IMAGES", presumed),
        ])
    }

    /// Returns the images that `kubeadm config images list` prints. Those with tags of their own are
    /// exact only for the patch release in the release table, and are omitted if it lacks them.
    pub fn kubeadm_images(&self) -> Vec<String> {
        let components = ["apiserver", "controller-manager", "scheduler", "proxy"];
        let image = |component| format!("{}/kube-{component}:v{}", self.images, self.version);
        let images = components.into_iter().map(image);
        images.chain(self.tagged_images()).collect()
    }

    /// Returns kubeadm's images whose tag is not the Kubernetes version, from the release table.
    fn tagged_images(&self) -> impl Iterator<Item = String> {
        let release = self.repos.releases.of(&self.version);
        let paths = release.into_iter().flat_map(|release| &release.images);
        paths.map(|path| {
            // kubeadm uses the directory `coredns/` only in its default registry.
            let path = match path.strip_prefix("coredns/") {
                Some(short) if self.images != DEFAULT_REGISTRY => short,
                _ => path,
            };
            format!("{}/{path}", self.images)
        })
    }

    /// Returns the URLs of the key for the other minor versions, separated by spaces, for deb and for
    /// rpm. One of them may have a later expiry. `None` if the URL does not depend on the version.
    fn key_copies(&self, repo: PackageRepo<'_>, upstream: &Upstream) -> Option<[String; 2]> {
        let templates = match (repo.url, repo.key) {
            (None, None) => upstream.key,
            (_, key) => [key?; 2],
        };
        if !templates[0].contains("{minor}") {
            return None;
        }

        // Newer versions get more releases, and may be unknown to this build.
        let Version { major, minor, .. } = self.version;
        let others = (minor.saturating_sub(2)..=minor + 3).filter(|other| *other != minor);
        Some(templates.map(|template| {
            let url = |other| template.replace("{minor}", &format!("{major}.{other}"));
            env::space_separated(others.clone().map(url))
        }))
    }

    /// Returns the URL of upstream's own copy of its key, for deb and for rpm, if the inventory names
    /// another copy. sqv needs the copy that was current when the repository was signed.
    fn original_key(&self, repo: PackageRepo<'_>, upstream: &Upstream) -> Option<[String; 2]> {
        if repo.url.is_some() || repo.key.is_none() {
            return None;
        }
        let minor = release::minor(&self.version);
        Some(upstream.key.map(|url| url.replace("{minor}", &minor)))
    }

    /// Returns the URL, key and fingerprint, each for deb and for rpm. Upstream's key and fingerprint
    /// apply only to upstream's repository.
    fn resolve(&self, repo: PackageRepo<'_>, upstream: &Upstream) -> ResolvedRepo {
        let (key, fingerprint) = match repo.url {
            None => (upstream.key, upstream.fingerprint),
            Some(_) => Default::default(),
        };
        ResolvedRepo {
            url: self.expand(repo.url, upstream.url),
            key: self.expand(repo.key, key),
            fingerprint: self.expand(repo.fingerprint, fingerprint),
        }
    }

    /// Returns `custom`, or else the default, with `{minor}` replaced, for deb and for rpm.
    fn expand(&self, custom: Option<&str>, defaults: [&str; 2]) -> [String; 2] {
        let minor = release::minor(&self.version);
        defaults.map(|default| custom.unwrap_or(default).replace("{minor}", &minor))
    }

    /// Returns the URL of the deb repository, without its suite and components.
    fn base_url(&self, repo: PackageRepo<'_>, upstream: &Upstream) -> String {
        let [url, _] = self.resolve(repo, upstream).url;
        url.split(' ').next().unwrap_or_default().to_owned()
    }

    /// Returns the URL and signing key of each package repository, for deb and for rpm.
    pub fn repositories(&self) -> Vec<String> {
        let repos = self
            .repos
            .package_repos()
            .into_iter()
            .zip([KUBERNETES, DOCKER]);

        let mut all = Vec::new();
        for (repo, upstream) in repos {
            let resolved = self.resolve(repo, &upstream);
            all.extend(resolved.url);
            all.extend(resolved.key);
        }
        all.dedup();
        all
    }

    /// Returns the URLs that preflight must reach, separated by spaces.
    pub fn mirrors(&self) -> String {
        let repos = &self.repos;
        let host = self.images.split('/').next().unwrap_or_default();
        let registry = match repos
            .registry_mirrors
            .get(host)
            .and_then(|urls| urls.first())
        {
            // Keep only `SCHEME://HOST`.
            Some(mirror) => mirror.split('/').take(3).collect::<Vec<_>>().join("/"),
            None if repos.insecure_registry && host != DEFAULT_REGISTRY => format!("http://{host}"),
            None => format!("https://{host}"),
        };

        let [kubernetes, _] = repos.package_repos();
        format!("{} {registry}/v2/", self.base_url(kubernetes, &KUBERNETES))
    }

    /// Names an upstream repository by its host, and any other by its URL.
    fn describe_repo(&self, repo: PackageRepo<'_>, upstream: &Upstream) -> String {
        let url = self.base_url(repo, upstream);
        match repo.url {
            None => url.split('/').nth(2).unwrap_or_default().to_owned(),
            Some(_) if repo.is_unsigned() => format!("{url} (unsigned)"),
            Some(_) => url,
        }
    }

    /// Says where packages and images come from, for a preview.
    pub fn describe(&self) -> String {
        let [kubernetes, containerd] = self.repos.package_repos();
        format!(
            "packages from {}; containerd from {}; images from {}",
            self.describe_repo(kubernetes, &KUBERNETES),
            self.describe_repo(containerd, &DOCKER),
            self.images
        )
    }
}
