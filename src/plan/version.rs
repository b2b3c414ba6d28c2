
use std::collections::BTreeSet;

use super::{PlanError, world::PlanContext};
use crate::fleet::{Pool, ServerName};

/// Returns the version that the nodes report, which differs from the record after a manual `kubeadm
/// upgrade`. Ignores nodes that are leaving, lost or in maintenance.
///
/// # Errors
/// If the nodes report different versions.
pub(super) fn current_version(
    context: &PlanContext<'_>,
    pool: &Pool,
    outgoing: &[ServerName],
) -> Result<String, PlanError> {
    let observed = context.observed.pools.get(&pool.name).map(|it| &it.nodes);
    let relevant = pool.members.keys().filter(|name| {
        !outgoing.contains(name)
            && !context.fleet.maintenance_windows.contains_key(*name)
            && !context.observed.is_lost(&pool.name, name)
    });
    let nodes = relevant.filter_map(|name| observed?.get(name.as_str()));
    let versions: BTreeSet<&str> = nodes.map(|node| node.version.as_str()).collect();
    let mut versions = versions.into_iter().filter(|it| !it.is_empty());
    match (versions.next(), versions.next()) {
        (None, _) => Ok(pool.version.clone()),
        (Some(first), None) => Ok(first.to_owned()),
        (Some(first), Some(other)) => Err(PlanError::Setting(format!(
            "some nodes of `{}` have {first}, and some {other}\nhint: end its upgrade first (`kubeadm upgrade node`, then kubelet); `kubectl get nodes` shows each",
            pool.name
        ))),
    }
}
