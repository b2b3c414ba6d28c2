//! Faults of a whole pool: etcd, the API endpoint, leader elections, the CNI, CoreDNS, admission
//! webhooks and aggregated APIs.

use std::net::IpAddr;

use jiff::SignedDuration;

use super::{Diagnosis, ETCD_SIZE_WARNING_PERCENT, Fault, FaultKind, PoolHealth, Remedy};
use crate::{
    ClusterStatus, Cni, Role,
    cluster::{
        cluster_health::ElectedComponent,
        etcd::{EtcdAlarm, EtcdStatus},
    },
    hint::Words,
};

/// How long an aggregated API may be unavailable while its pod starts or moves. It is the `for` of the
/// Kubernetes mixin's `KubeAggregatedAPIDown`.
const API_STARTUP_TIME: SignedDuration = SignedDuration::from_mins(5);

impl PoolHealth<'_> {
    /// Returns the faults that concern no single server, most severe first.
    pub fn pool_faults(&self) -> Vec<Fault> {
        let etcd = self.etcd().ok().flatten();
        let mut found: Vec<Diagnosis> = Vec::new();

        // Faults that stop the whole cluster from accepting changes.
        if let Some(etcd) = etcd {
            found.extend(self.no_quorum(etcd));
            found.extend(self.alarm(etcd));
        }
        // A virtual IP that cannot move has the same remedy as one that is down, so one is enough.
        found.extend(self.endpoint().or_else(|| self.vip_failover()));

        // No Lease can be renewed during an outage.
        if !found.iter().any(|diagnosis| diagnosis.kind.is_outage()) {
            found.extend(self.leader_election());
        }

        // Faults that put the control plane at risk.
        found.extend(self.unstable_control_plane());
        if let Some(etcd) = etcd {
            found.extend(self.extra_members(etcd));
            found.extend(database_size(etcd));
        }
        found.extend(self.vip_conflict());

        // Faults of pods. None can run until the operator has installed a CNI.
        if let Some(cluster) = self.cluster()
            && !self.observed.awaits_cni(self.pool)
        {
            found.extend(self.missing_cni(cluster));
            found.extend(self.missing_kube_proxy(cluster));
            found.extend(self.dns(cluster));
            found.extend(webhooks(cluster));
            found.extend(self.aggregated_api(cluster));
            found.extend(disruptions(cluster));
        }

        // These come from the history, so they last while the API server is unreachable.
        found.extend(self.upstream_dns());
        found.extend(self.restarts());

        found.extend(self.failed_check());

        found
            .into_iter()
            .map(|diagnosis| self.fault(None, diagnosis))
            .collect()
    }

    /// Returns whether every check could run.
    pub fn is_fully_checked(&self) -> bool {
        self.cluster().is_some() && self.failed_check().is_none()
    }

    fn no_quorum(&self, etcd: &EtcdStatus) -> Option<Diagnosis> {
        if etcd.voters().has_quorum() {
            return None;
        }

        let cause = format!("etcd has no quorum: {}", etcd.describe_unhealthy(self.pool));
        let remedy = Remedy::Manual(etcd.quorum_hint(self.pool));
        Some(Diagnosis::new(FaultKind::EtcdQuorum, cause, remedy))
    }

    /// Reports etcd's most severe alarm, which is the last in the order of [`EtcdAlarm`].
    fn alarm(&self, etcd: &EtcdStatus) -> Option<Diagnosis> {
        let (cause, remedy) = match etcd.alarms.as_ref()?.last()? {
            EtcdAlarm::NoSpace => (
                "etcd has raised its NOSPACE alarm and rejects all writes",
                Remedy::Pool("compact and defragment etcd and clear the alarm"),
            ),
            EtcdAlarm::Corrupt => (
                "etcd has raised its CORRUPT alarm: its members' data differs",
                Remedy::Manual(hint!(
                    "run {}, or see \"Data Corruption\" in the etcd documentation",
                    suggest!("pool restore", "{} --from BACKUP", self.pool.name)
                )),
            ),
        };

        Some(Diagnosis::new(FaultKind::EtcdAlarm, cause, remedy))
    }

    /// Reports etcd members outside the pool. The remedy is for one that is down, if there is one.
    fn extra_members(&self, etcd: &EtcdStatus) -> Option<Diagnosis> {
        let extra: Vec<_> = etcd.extra_members(self.pool).collect();
        let first = extra.iter().min_by_key(|member| member.status.is_ok())?;

        let names: Vec<_> = extra.iter().map(ToString::to_string).collect();
        let cause = format!(
            "etcd has {} outside the pool's control planes: {}; {} are healthy",
            if extra.len() == 1 {
                "a member"
            } else {
                "members"
            },
            names.join(", "),
            etcd.voters()
        );

        let remedy = if !etcd.voters().has_quorum() {
            // etcd cannot remove a member without quorum.
            Remedy::Manual(etcd.quorum_hint(self.pool))
        } else if first.status.is_err() {
            Remedy::Pool("remove the stale member")
        } else if let Some(server) = self.former_control_plane(first) {
            Remedy::Manual(hint!("run {}", suggest!("server clean", "{server}")))
        } else {
            let hint = format!(
                "it is running; find out who added it, and remove it with `kubeadm reset` on {}",
                first.host
            );
            Remedy::Manual(hint.into())
        };
        Some(Diagnosis::new(FaultKind::EtcdExtraMember, cause, remedy))
    }

    /// Reports a virtual IP or external load balancer that does not lead to an API server.
    fn endpoint(&self) -> Option<Diagnosis> {
        let status = self.control_plane().ok()?;
        let error = status.endpoint_error.as_ref()?;

        // Without a ready API server, the endpoint is not the cause.
        if !status.api_servers.values().any(Result::is_ok) {
            return None;
        }

        let endpoint = self.pool.api();
        let label = self.pool.endpoint.label();
        let cause = format!("the {label} {endpoint} does not lead to an API server: {error}");

        let remedy = match self.pool.endpoint.vip() {
            Some(_) => Remedy::Pool("restore keepalived and HAProxy"),
            None => Remedy::Manual("check the load balancer and its DNS name".into()),
        };
        Some(Diagnosis::new(FaultKind::ApiEndpoint, cause, remedy))
    }

    /// Reports a control plane outside maintenance whose keepalived or HAProxy is stopped.
    fn vip_failover(&self) -> Option<Diagnosis> {
        let vip = self.pool.endpoint.vip()?;
        let control_planes = self.pool.with_role(Role::ControlPlane);
        let mut in_service =
            control_planes.filter(|(name, _)| self.fleet.maintenance(name, self.now).is_none());
        let (name, unit) = in_service.find_map(|(name, _)| {
            let mut stopped = self.observed.current_facts(name)?.stopped_services.iter();
            Some((name, stopped.find(|unit| unit.starts_with("kube-api-"))?))
        })?;

        Some(Diagnosis::new(
            FaultKind::VipFailover,
            format!("{unit} is not running on {name}, so the virtual IP {vip} cannot move there"),
            Remedy::Pool("restore keepalived and HAProxy"),
        ))
    }

    /// Reports a virtual IP that is on the interfaces of several control planes.
    fn vip_conflict(&self) -> Option<Diagnosis> {
        let vip = IpAddr::V4(self.pool.endpoint.vip()?);

        let mut holders = Vec::new();
        for (name, _) in self.pool.with_role(Role::ControlPlane) {
            if let Some(facts) = self.observed.current_facts(name)
                && facts.interface_addresses().any(|address| address == vip)
            {
                holders.push(name.as_str());
            }
        }
        if holders.len() <= 1 {
            return None;
        }

        let cause = format!(
            "several servers hold the virtual IP {vip}: {}",
            holders.join(", ")
        );
        let hint = "allow VRRP (IP protocol 112 to 224.0.0.18) between the control planes";
        Some(Diagnosis::manual(FaultKind::VipConflict, cause, hint))
    }

    /// Reports a scheduler or controller manager that has no leader, although a replica seems to work.
    fn leader_election(&self) -> Option<Diagnosis> {
        let cluster = self.cluster()?;
        let component = cluster.leaderless.first()?;

        // If every control plane has a fault of its own, those faults name the cause.
        let api_servers = &self.control_plane().ok()?.api_servers;
        let (server, _) = api_servers.iter().find(|(name, api_server)| {
            let node = cluster.nodes.get(name.as_str());
            api_server.is_ok()
                && node.is_some_and(|node| node.ready && node.control_plane_problem.is_none())
        })?;

        let (effect, kubeconfig) = match component {
            ElectedComponent::ControllerManager => (
                "pods are not replaced and Services are not updated",
                "controller-manager.conf",
            ),
            ElectedComponent::Scheduler => ("new pods are not scheduled", "scheduler.conf"),
        };
        let cause = format!(
            "{component} has no leader, so {effect}: it runs on {server}, but its Lease has expired"
        );
        let hint = format!(
            "see {}, and check that /etc/kubernetes/{kubeconfig} can log in and update the Lease",
            shell!("pooldeck server logs {} {}", server, component)
        );
        Some(Diagnosis::manual(FaultKind::LeaderElection, cause, hint))
    }

    fn missing_cni(&self, cluster: &ClusterStatus) -> Option<Diagnosis> {
        if !cluster.lacks_cni_daemon_set || self.pool.cni != Cni::Flannel {
            return None;
        }

        let cause = "Flannel's DaemonSet does not exist";
        let remedy = Remedy::Pool("install Flannel again");
        Some(Diagnosis::new(FaultKind::CniMissing, cause, remedy))
    }

    /// Reports a missing kube-proxy, but only with Flannel, because other CNIs can replace it.
    fn missing_kube_proxy(&self, cluster: &ClusterStatus) -> Option<Diagnosis> {
        if !cluster.lacks_kube_proxy || self.pool.cni != Cni::Flannel {
            return None;
        }

        let cause = "kube-proxy's DaemonSet does not exist, so Services are not updated";
        let hint = "run `kubeadm upgrade node phase addon kube-proxy` on a control plane";
        Some(Diagnosis::manual(FaultKind::KubeProxyMissing, cause, hint))
    }

    /// Reports that CoreDNS does not work, with its error if the evidence from its node has one.
    fn dns(&self, cluster: &ClusterStatus) -> Option<Diagnosis> {
        let symptom = cluster.dns_problem.as_ref()?;
        let node = cluster.dns_problem_node.as_deref();
        let crash = node.and_then(|node| {
            let (server, _) = self.pool.members.get_key_value(node)?;
            Some((server, self.evidence(server)?.failure("coredns")?))
        });

        let (cause, hint) = match crash {
            Some((server, failure)) => (
                format!("on {server}, {failure}; {symptom}"),
                "fix that error; CoreDNS reads `kubectl -n kube-system get configmap coredns` and the node's resolv.conf",
            ),
            None => (
                symptom.clone(),
                "see `kubectl -n kube-system logs deployment/coredns`, and check its replicas and ConfigMap; `kubeadm upgrade node phase addon coredns` on a control plane recreates its Service",
            ),
        };
        Some(Diagnosis::manual(FaultKind::CoreDns, cause, hint))
    }

    /// Reports the aggregated APIs that have no backend, or whose backend has had time to start.
    fn aggregated_api(&self, cluster: &ClusterStatus) -> Option<Diagnosis> {
        let mut failed = cluster.unavailable_apis.iter().filter(|api| {
            let age = api.since.map(|since| self.now.duration_since(since));
            api.lacks_backend || age.is_none_or(|age| age >= API_STARTUP_TIME)
        });
        let api = failed.next()?;

        // The namespace controller waits until it can list every kind of object.
        let more = and_more(failed.count());
        let cause = format!(
            "APIService {}{more} is unavailable, so namespaces cannot be deleted: {}",
            api.name, api.problem
        );
        let hint = format!(
            "repair its backend, or run {} if it is no longer used",
            shell!("kubectl delete apiservice {}", api.name)
        );
        Some(Diagnosis::manual(FaultKind::AggregatedApi, cause, hint))
    }

    /// Reports the first health check that could not run.
    fn failed_check(&self) -> Option<Diagnosis> {
        // An unreachable API server is reported separately, and explains every check that cannot run.
        let cluster = self.cluster()?;

        let ssh = hint!(
            "check SSH and sudo on the control planes with {}",
            suggest!("server check")
        );
        let etcd = "check the etcd pods, and /etc/kubernetes/pki/etcd/healthcheck-client.crt";

        let (cause, hint) = match (self.control_plane(), self.etcd()) {
            (Err(error), _) => (
                format!("cannot check etcd and the API servers: {error}"),
                ssh,
            ),
            (_, Err(error)) => (format!("cannot check etcd: {error}"), etcd.into()),
            // Reading the alarms needs quorum, whose loss is a fault of its own.
            (_, Ok(Some(status))) if status.alarms.is_none() && status.voters().has_quorum() => {
                ("cannot read etcd's alarms".to_owned(), etcd.into())
            }
            _ if cluster.broken_webhooks.is_none() => (
                "cannot check the admission webhooks and aggregated APIs".to_owned(),
                "check that admin.conf may list webhook configurations, APIServices and EndpointSlices".into(),
            ),
            _ => return None,
        };
        Some(Diagnosis::manual(FaultKind::HealthUnknown, cause, hint))
    }
}

/// Reports an etcd database that is close to its quota.
fn database_size(etcd: &EtcdStatus) -> Option<Diagnosis> {
    // A full database is already reported as an alarm.
    if etcd.has_alarm(EtcdAlarm::NoSpace) {
        return None;
    }

    let fullest = etcd.fullest()?;
    let percent = fullest.percent_of_quota();
    if percent < ETCD_SIZE_WARNING_PERCENT {
        return None;
    }

    let cause = format!(
        "etcd's database uses {percent}% of its quota of {}",
        fullest.quota
    );
    let remedy = Remedy::Pool("compact and defragment etcd");
    Some(Diagnosis::new(FaultKind::EtcdSize, cause, remedy))
}

/// Reports the workloads that have not recovered from a run, and names one of the newest run.
fn disruptions(cluster: &ClusterStatus) -> Option<Diagnosis> {
    let [first, others @ ..] = &cluster.disruptions[..] else {
        return None;
    };

    let more = and_more(others.len());
    let cause = format!("since run {}, {}{more}", first.run, first.workload);
    let remedy = Remedy::Manual(first.workload.hint().into());
    Some(Diagnosis::new(FaultKind::Workload, cause, remedy))
}

/// Reports broken admission webhooks, and names one that rejects pods if there is one.
fn webhooks(cluster: &ClusterStatus) -> Option<Diagnosis> {
    let broken = cluster.broken_webhooks.as_ref()?;
    let webhook = broken.iter().min_by_key(|webhook| !webhook.rejects_pods)?;

    let more = and_more(broken.len() - 1);
    let cause = format!(
        "admission webhook {}{more} rejects {}: {}",
        webhook.name,
        if webhook.rejects_pods {
            "new pods"
        } else {
            "the requests that it matches"
        },
        webhook.problem
    );

    let hint = format!(
        "repair its backend, or run {} if it is no longer used",
        shell!(
            "kubectl delete {}",
            Words::new(webhook.configuration.splitn(2, ' '))
        )
    );
    Some(Diagnosis::manual(FaultKind::Webhook, cause, hint))
}

/// Returns the suffix that counts the items that a cause does not name.
pub(super) fn and_more(count: usize) -> String {
    if count == 0 {
        String::new()
    } else {
        format!(" (and {count} more)")
    }
}
