//! The fault of a CoreDNS that cannot reach its upstream resolver.
//!
//! CoreDNS's metrics show the symptom. The same query from the pod's node shows the cause.

use super::{Diagnosis, FaultKind, PoolHealth};
use crate::{ServerName, cluster::upstream_dns::FailedUpstream, host::evidence::ResolverState};

impl<'a> PoolHealth<'a> {
    /// Returns CoreDNS's failed upstreams, each with the server of the pod that cannot reach it.
    pub fn failed_upstreams(&self) -> Vec<(&'a ServerName, FailedUpstream<'a>)> {
        let Some(cluster) = self.observed.pools.get(&self.pool.name) else {
            return Vec::new();
        };

        let failed = cluster.history.forwarding.failed_upstreams();
        failed
            .filter_map(|upstream| {
                let (server, _) = self.pool.members.get_key_value(upstream.node)?;
                Some((server, upstream))
            })
            .collect()
    }

    pub(super) fn upstream_dns(&self) -> Option<Diagnosis> {
        let mut failed = self.failed_upstreams().into_iter();
        failed.find_map(|(server, upstream)| self.explain_upstream(server, upstream))
    }

    /// Returns `None` for an upstream that fails because the site has no internet access.
    fn explain_upstream(
        &self,
        server: &ServerName,
        upstream: FailedUpstream<'_>,
    ) -> Option<Diagnosis> {
        let address = upstream.address.ip();
        let symptom = format!(
            "pods cannot resolve external names: CoreDNS on {server} gets no answer from its upstream {address}"
        );
        let fault =
            |cause, hint: String| Some(Diagnosis::manual(FaultKind::UpstreamDns, cause, hint));

        let evidence = self.evidence(server);
        let nameservers = evidence.map_or(&[][..], |evidence| &evidence.nameservers);
        let state = evidence.and_then(|evidence| evidence.resolvers.get(&address));

        // A pod gets a copy of its node's resolv.conf when it is created.
        let restart = "`kubectl -n kube-system rollout restart deployment/coredns`";
        if !upstream.is_in_corefile
            && !nameservers.contains(&address)
            && let Some(current) = nameservers.first()
        {
            let cause =
                format!("{symptom}, which is outdated; the node's resolv.conf now has {current}");
            return fault(cause, format!("run {restart}"));
        }

        match state {
            Some(ResolverState::Answers) => fault(
                format!("{symptom}, although the node itself does"),
                format!("allow DNS traffic from pods to {address}; check the firewall of {server}, its masquerading, and the NetworkPolicies of kube-system"),
            ),
            Some(ResolverState::CannotRecurse) => None,
            Some(ResolverState::Silent) | None if !upstream.has_answered => None,
            Some(ResolverState::Silent) | None if upstream.is_in_corefile => fault(
                symptom,
                "repair that resolver, or change it with `kubectl -n kube-system edit configmap coredns`".to_owned(),
            ),
            Some(ResolverState::Silent) | None => fault(
                symptom,
                format!("repair that resolver, or change the resolv.conf of every node and run {restart}"),
            ),
        }
    }
}
