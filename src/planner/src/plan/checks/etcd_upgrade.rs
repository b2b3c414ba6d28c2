//! What an upgrade of Kubernetes does to etcd, and the conditions of etcd and kubeadm for that.
//!
//! See "Upgrading etcd clusters and applications" and the guide for each minor version in etcd's
//! documentation. `check-control-plane.sh` and `prepare-upgrade.sh` check the conditions on the hosts.

use pooldeck_model::{
    Pool,
    cluster::etcd::EtcdStatus,
    pool::release::{self, Release, minor},
    shell,
};
use semver::Version;

use crate::plan::{PlanContext, PlanError, PlanSummary};

/// The oldest patch release from which etcd's guides upgrade to the next minor version.
static MIN_PATCH_RELEASES: [Version; 2] = [Version::new(3, 5, 26), Version::new(3, 6, 11)];

/// The versions of etcd before and after an upgrade. Either can be unknown.
pub(crate) struct EtcdUpgrade {
    /// That of the oldest member.
    from: Option<Version>,
    to: Option<Version>,
    /// The inventory sets the tag of etcd's image, which kubeadm then keeps.
    is_pinned: bool,
}

impl EtcdUpgrade {
    /// Checks that etcd can follow when kubeadm applies the settings of `pool` for Kubernetes `target`.
    ///
    /// # Errors
    /// If etcd would skip a minor version or return to an older one, or has a member that kubeadm would wait for in vain.
    pub fn check(
        context: &PlanContext<'_>,
        pool: &Pool,
        target: &Version,
    ) -> Result<Self, PlanError> {
        let status = context.health(pool).etcd().ok().flatten();
        let reject = |reason: String, hint| {
            let message = format!("cannot upgrade pool \"{}\": {reason}", pool.name);
            Err(PlanError::precondition(message, hint))
        };

        if let Some(status) = status
            && let Some(member) = status
                .extra_members(pool)
                .find(|member| !member.is_healthy())
        {
            let reason = format!("kubeadm needs every etcd member, and {member} is down");
            return reject(reason, status.quorum_hint(pool));
        }

        let tag = Self::pinned_tag(pool);
        let upgrade = Self {
            from: status.and_then(EtcdStatus::oldest_version).cloned(),
            to: match tag {
                Some(tag) => release::parse_etcd_tag(tag),
                None => pool.repos.releases.of(target).and_then(Release::etcd),
            },
            is_pinned: tag.is_some(),
        };

        if let (Some(from), Some(to)) = (&upgrade.from, &upgrade.to)
            && to.minor > from.minor + 1
        {
            let reason = format!(
                "etcd cannot skip a minor version from {from} to {}",
                minor(to)
            );
            let hint = format!(
                "upgrade etcd to {}.{} first; see docs/guides/upgrade.md#upgrade-etcd",
                from.major,
                from.minor + 1
            );
            return reject(reason, hint.into());
        }

        if let (Some(from), Some(to)) = (&upgrade.from, &upgrade.to)
            && to.minor < from.minor
            && upgrade.is_pinned
        {
            let reason = format!("etcd {} cannot read the data of {from}", minor(to));
            let hint = "correct `etcd.local.imageTag` in `cluster_configuration`";
            return reject(reason, hint.into());
        }
        Ok(upgrade)
    }

    /// Returns the tag of etcd's image, if the pool's settings have one.
    pub fn pinned_tag(pool: &Pool) -> Option<&str> {
        pool.repos.cluster_configuration.0["etcd"]["local"]["imageTag"].as_str()
    }

    /// Says whether etcd's version changes, and what a restore can undo afterwards.
    pub fn describe(&self, summary: &mut PlanSummary, pool: &Pool) {
        summary.effects.push(format!(
            "{} can return to the backup's data, but not to the old versions of Kubernetes and etcd",
            shell!("pooldeck pool restore {}", pool.name)
        ));

        let (Some(from), Some(to)) = (&self.from, &self.to) else {
            let unknown = "whether kubeadm upgrades etcd to another minor version is unknown";
            summary.unknown.push(unknown.to_owned());
            return;
        };

        // The table has the tag of the default patch release of Kubernetes, and others can differ.
        if to.minor <= from.minor {
            let reason = if self.is_pinned {
                ", because the inventory sets its image tag"
            } else {
                ""
            };
            summary
                .effects
                .push(format!("etcd stays at {}{reason}", minor(from)));
            return;
        }

        // pooldeck does not know the ClusterConfiguration of an adopted pool.
        let condition = if pool.adopted {
            ", unless kubeadm-config sets its image tag"
        } else {
            ""
        };
        summary.cautions.push(format!(
            "etcd changes from {from} to {}{condition}; once every member has, {} cannot read its data",
            minor(to),
            minor(from)
        ));

        // kubeadm's own upgrade starts from an older patch release, so this cannot be a requirement.
        let minimum = MIN_PATCH_RELEASES
            .iter()
            .find(|minimum| minimum.minor == from.minor);
        if let Some(minimum) = minimum.filter(|minimum| from < *minimum) {
            summary.cautions.push(format!(
                "etcd's guide asks for {minimum} or newer first, although kubeadm does not; see docs/guides/upgrade.md#upgrade-etcd"
            ));
        }
    }
}
