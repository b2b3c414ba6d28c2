//! Faults of a whole pool: etcd, the API endpoint, the CNI, CoreDNS and admission webhooks.

use std::net::IpAddr;

use super::{Diagnosis, ETCD_SIZE_WARNING_PERCENT, Fault, FaultKind, PoolHealth, Remedy};
use crate::{
    ClusterStatus, Cni, Role,
    cluster::{
        control_plane::ControlPlaneStatus,
        etcd::{EtcdAlarm, EtcdStatus},
    },
};

impl PoolHealth<'_> {
    /// Returns the faults that concern no single server, most severe first.
    pub fn pool_faults(&self) -> Vec<Fault> {
        let etcd = self.etcd().ok().flatten();
        let control_plane = self.control_plane().ok();
        // Without a CNI, no pod can run yet.
        let cluster = self
            .cluster()
            .filter(|_| !self.observed.awaits_cni(self.pool));
        let found = [
            etcd.and_then(|it| self.no_quorum(it)),
            etcd.and_then(|it| self.alarm(it)),
            (control_plane.and_then(|it| self.endpoint(it))).or_else(|| self.vip_failover()),
            etcd.and_then(|it| self.extra_members(it)),
            etcd.and_then(size),
            self.vip_conflict(),
            cluster.and_then(|it| self.missing_cni(it)),
            cluster.and_then(|it| self.missing_kube_proxy(it)),
            cluster.and_then(|it| self.dns(it)),
            cluster.and_then(webhooks),
            cluster.and_then(disruptions),
            self.unknown(),
        ];
        let found = found.into_iter().flatten();
        found
            .map(|(kind, cause, remedy)| self.fault(kind, None, cause, remedy))
            .collect()
    }

    /// Returns whether every check could run.
    pub fn is_fully_checked(&self) -> bool {
        self.cluster().is_some() && self.unknown().is_none()
    }

    fn no_quorum(&self, etcd: &EtcdStatus) -> Option<Diagnosis> {
        (!etcd.voters().has_quorum()).then(|| {
            let cause = format!("etcd has no quorum: {}", etcd.describe_unhealthy(self.pool));
            (
                FaultKind::EtcdQuorum,
                cause,
                Remedy::Manual(etcd.quorum_hint(self.pool)),
            )
        })
    }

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
        Some((FaultKind::EtcdAlarm, cause.to_owned(), remedy))
    }

    fn extra_members(&self, etcd: &EtcdStatus) -> Option<Diagnosis> {
        let extra: Vec<_> = etcd.extra_members(self.pool).collect();
        let first = extra.iter().min_by_key(|it| it.status.is_ok())?;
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
        let remedy = match self.former_control_plane(first) {
            _ if !etcd.voters().has_quorum() => Remedy::Manual(etcd.quorum_hint(self.pool)),
            _ if first.status.is_err() => Remedy::Pool("remove the stale member"),
            Some(server) => Remedy::Manual(hint!("run {}", suggest!("server clean", "{server}"))),
            None => Remedy::Manual(format!(
                "it is running; find out who added it, and remove it with `kubeadm reset` on {}",
                first.host
            ).into()),
        };
        Some((FaultKind::EtcdExtraMember, cause, remedy))
    }

    fn endpoint(&self, status: &ControlPlaneStatus) -> Option<Diagnosis> {
        // Without a ready API server, the endpoint is not the cause.
        let is_served = status.api_servers.values().any(Result::is_ok);
        let error = status.endpoint_error.as_ref().filter(|_| is_served)?;
        let (endpoint, label) = (self.pool.api(), self.pool.endpoint.label());
        let cause = format!("the {label} {endpoint} does not lead to an API server: {error}");
        let remedy = match self.pool.endpoint.vip() {
            Some(_) => Remedy::Pool("restore keepalived and HAProxy"),
            None => Remedy::Manual("check the load balancer and its DNS name".into()),
        };
        Some((FaultKind::ApiEndpoint, cause, remedy))
    }

    fn vip_failover(&self) -> Option<Diagnosis> {
        let vip = self.pool.endpoint.vip()?;
        let control_planes = self.pool.with_role(Role::ControlPlane);
        let mut in_service =
            control_planes.filter(|(name, _)| self.fleet.maintenance(name, self.now).is_none());
        let (name, unit) = in_service.find_map(|(name, _)| {
            let mut stopped = self.observed.current_facts(name)?.stopped_services.iter();
            Some((name, stopped.find(|it| it.starts_with("kube-api-"))?))
        })?;
        Some((
            FaultKind::VipFailover,
            format!("{unit} is not running on {name}, so the virtual IP {vip} cannot move there"),
            Remedy::Pool("restore keepalived and HAProxy"),
        ))
    }

    fn vip_conflict(&self) -> Option<Diagnosis> {
        let vip = IpAddr::V4(self.pool.endpoint.vip()?);
        let control_planes = self
            .pool
            .with_role(Role::ControlPlane)
            .map(|(name, _)| name);
        let holders = control_planes.filter(|name| {
            let facts = self.observed.current_facts(name);
            facts.is_some_and(|it| it.interface_addresses().any(|address| address == vip))
        });
        let holders: Vec<_> = holders.map(ToString::to_string).collect();
        (holders.len() > 1).then(|| {
            let cause = format!(
                "several servers hold the virtual IP {vip}: {}",
                holders.join(", ")
            );
            let hint = "allow VRRP (IP protocol 112 to 224.0.0.18) between the control planes";
            (FaultKind::VipConflict, cause, Remedy::Manual(hint.into()))
        })
    }

    fn missing_cni(&self, cluster: &ClusterStatus) -> Option<Diagnosis> {
        (cluster.lacks_cni_daemon_set && self.pool.cni == Cni::Flannel).then(|| {
            let cause = "Flannel's DaemonSet does not exist".to_owned();
            (
                FaultKind::CniMissing,
                cause,
                Remedy::Pool("install Flannel again"),
            )
        })
    }

    /// Reports it only with Flannel, because other CNIs can replace kube-proxy.
    fn missing_kube_proxy(&self, cluster: &ClusterStatus) -> Option<Diagnosis> {
        (cluster.lacks_kube_proxy && self.pool.cni == Cni::Flannel).then(|| {
            let cause = "kube-proxy's DaemonSet does not exist, so Services are not updated";
            let hint = "run `kubeadm upgrade node phase addon kube-proxy` on a control plane";
            (
                FaultKind::KubeProxyMissing,
                cause.to_owned(),
                Remedy::Manual(hint.into()),
            )
        })
    }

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
        Some((FaultKind::CoreDns, cause, Remedy::Manual(hint.into())))
    }

    /// An unreachable API server is reported separately, and explains every check that cannot run.
    fn unknown(&self) -> Option<Diagnosis> {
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
            (_, Ok(Some(status))) if status.alarms.is_none() && status.voters().has_quorum() => {
                ("cannot read etcd's alarms".to_owned(), etcd.into())
            }
            _ if cluster.broken_webhooks.is_none() => (
                "cannot check the admission webhooks".to_owned(),
                "check that admin.conf may list webhook configurations and EndpointSlices".into(),
            ),
            _ => return None,
        };
        Some((FaultKind::HealthUnknown, cause, Remedy::Manual(hint)))
    }
}

fn size(etcd: &EtcdStatus) -> Option<Diagnosis> {
    let fullest = etcd
        .fullest()
        .filter(|_| !etcd.has_alarm(EtcdAlarm::NoSpace))?;
    let percent = fullest.percent_of_quota();
    (percent >= ETCD_SIZE_WARNING_PERCENT).then(|| {
        let cause = format!(
            "etcd's database uses {percent}% of its quota of {}",
            fullest.quota
        );
        (
            FaultKind::EtcdSize,
            cause,
            Remedy::Pool("compact and defragment etcd"),
        )
    })
}

fn disruptions(cluster: &ClusterStatus) -> Option<Diagnosis> {
    let [first, others @ ..] = &cluster.disruptions[..] else {
        return None;
    };
    let more = match others.len() {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
    let cause = format!("since run {}, {}{more}", first.run, first.workload);
    let remedy = Remedy::Manual(first.workload.hint().into());
    Some((FaultKind::Workload, cause, remedy))
}

fn webhooks(cluster: &ClusterStatus) -> Option<Diagnosis> {
    let broken = cluster.broken_webhooks.as_ref()?;
    let webhook = broken.iter().min_by_key(|it| !it.rejects_pods)?;
    let more = match broken.len() - 1 {
        0 => String::new(),
        count => format!(" (and {count} more)"),
    };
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
        "repair its backend, or run `kubectl delete {}` if it is no longer used",
        webhook.configuration
    );
    Some((FaultKind::Webhook, cause, Remedy::Manual(hint.into())))
}
