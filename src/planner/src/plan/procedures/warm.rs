//! Warm spares: servers that already have the packages and images of a node.

use pooldeck_model::{
    Facts, FlannelRelease, Fleet, Pool, PoolName, Repos, ServerName, pool::release::DEFAULT_VERSION,
};

use crate::plan::{
    PlanError,
    config::{
        flannel,
        repos::{ResolvedRepos, parse_version},
    },
    script::env,
};

/// What a server downloads before it can join.
pub(crate) struct NodeSoftware<'a> {
    pub repos: ResolvedRepos,
    /// Images besides those of kubeadm.
    pub extra_images: Vec<&'a str>,
}

impl<'a> NodeSoftware<'a> {
    pub fn of_pool(pool: &'a Pool) -> Result<Self, PlanError> {
        Ok(Self {
            repos: ResolvedRepos::of(&pool.repos, &parse_version(&pool.version)?)?,
            extra_images: env::extra_images(pool, false),
        })
    }

    /// Returns the software of a new pool with these inventory settings and the default CNI.
    pub fn of_inventory(repos: &'a Repos) -> Result<Self, PlanError> {
        let version = parse_version(repos.version.as_deref().unwrap_or(DEFAULT_VERSION))?;
        let [daemon, plugin] = flannel::images(repos, FlannelRelease::LATEST);
        Ok(Self {
            repos: ResolvedRepos::of(repos, &version)?,
            extra_images: vec![daemon, plugin, env::smoke_image(repos)],
        })
    }

    /// Returns the script variables that name this software and its sources.
    pub fn env(&self) -> env::Env {
        let mut variables = self.repos.env();
        variables.extend(self.repos.image_env());
        variables.extend(env::env([("EXTRA_IMAGES", self.extra_images.join(" "))]));
        variables
    }

    /// Returns whether the probe found everything that a worker needs.
    pub fn is_installed(&self, facts: &Facts) -> bool {
        let registry = &self.repos.images;
        let version = format!("v{}", self.repos.version);
        let has = |image: &str| facts.images.iter().any(|present| present == image);

        // Only kubeadm knows the tags of these.
        let has_pause_and_dns = ["pause", "coredns"].into_iter().all(|name| {
            let repository = format!("{registry}/{name}");
            facts
                .images
                .iter()
                .any(|image| image.starts_with(&repository))
        });

        facts.kubelet.as_ref() == Some(&version)
            && self.repos.outdated_containerd(facts).is_none()
            && has(&format!("{registry}/kube-proxy:{version}"))
            && has_pause_and_dns
            && self.extra_images.iter().copied().all(has)
    }

    /// Returns whether the probe found the images of a control plane too.
    pub fn is_installed_for_control_plane(&self, facts: &Facts) -> bool {
        // The step pulls all of them together, and only kubeadm knows the tag of etcd.
        let api_server = format!(
            "{}/kube-apiserver:v{}",
            self.repos.images, self.repos.version
        );
        self.is_installed(facts) && facts.images.contains(&api_server)
    }
}

pub(crate) fn is_warm_for(pool: &Pool, facts: &Facts) -> bool {
    !facts.images.is_empty()
        && NodeSoftware::of_pool(pool).is_ok_and(|software| software.is_installed(facts))
}

/// Returns the pools that a spare is warm for, or `None` if it is cold. The list is empty if the
/// spare is warm only for its inventory settings.
pub fn pools(fleet: &Fleet, server: &ServerName, facts: &Facts) -> Option<Vec<PoolName>> {
    if facts.images.is_empty() {
        return None;
    }

    let pools: Vec<_> = fleet
        .pools
        .values()
        .filter(|pool| is_warm_for(pool, facts))
        .map(|pool| pool.name.clone())
        .collect();
    let inventory = NodeSoftware::of_inventory(&fleet.servers.get(server)?.repos);
    let is_warm = !pools.is_empty() || inventory.is_ok_and(|software| software.is_installed(facts));
    is_warm.then_some(pools)
}
