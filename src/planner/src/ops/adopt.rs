//! `pool adopt`: turns an existing kubeadm cluster into a pool by claiming its nodes.
//!
//! The nodes are members from the start of the run and never count as joining, so no failure can
//! lead to a reset or a pending cleanup.

use std::collections::BTreeMap;

use ipnet::{IpNet, Ipv4Net};
use jiff::SignedDuration;
use pooldeck_model::{
    Cni, Diagnostic, Endpoint, ErrorKind, Facts, FlannelRelease, HostPort, Member, Pool, PoolName,
    Repos, Role, ServerName, ServerState, Size,
    cluster::discovery::{ClusterSettings, DiscoveredCluster, DiscoveredNode},
    hint,
    pool::{
        endpoint::API_PORT, labels::PoolScheduling, overrides::Overrides, release,
        settings::PoolSettings,
    },
    server_state, suggest,
};
use serde::{Deserialize, Serialize};

use super::{Create, Draft, Operation};
use crate::plan::{
    Action, MemberChange, OnFailure, PlanContext, PlanError, Quorum, Step, StepScope,
    builder::StepBuilder,
    command::CommandLine,
    config::repos::{ResolvedRepos, parse_version, untested},
    format,
    script::env::{self, env},
    sizing::placement,
};

/// Leaves time to read a preview. The captain inspects the cluster again on confirmation.
const MAX_DISCOVERY_AGE: SignedDuration = SignedDuration::from_mins(15);

const EDIT_CONFIGURATION: &str = "`kubectl -n kube-system edit configmap kubeadm-config`";

/// Takes over a cluster that pooldeck did not create.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, clap::Args)]
pub struct Adopt {
    /// Name of the new pool
    #[arg(value_name = "NAME")]
    pub pool: PoolName,
    /// A control plane of the cluster
    #[arg(long, value_name = "SERVER")]
    pub from: ServerName,
}

impl Operation for Adopt {
    fn plan(&self, context: &PlanContext<'_>) -> Result<Draft, PlanError> {
        if context.fleet.pools.contains_key(&self.pool) {
            let message = format!("pool \"{}\" already exists", self.pool);
            let hint = "choose another name";
            return Err(PlanError::new(ErrorKind::Conflict, message, hint));
        }

        let cluster = self.discovered(context)?;
        let pool = self.new_pool(context, cluster)?;
        let version = parse_version(&pool.version)?;
        let repos = ResolvedRepos::of(&pool.repos, &version)?;

        let mut draft = Draft::for_pool(self.clone().into(), pool.clone(), steps(&pool, cluster));
        draft.policy.adopts = true;
        draft.policy.must_be_enabled = pool.members.keys().cloned().collect();
        draft.baseline(context, &pool);
        draft.note_rollback("nothing is installed or restarted");
        draft.note_rollback("a failure or cancellation only removes pooldeck's claims");

        let summary = &mut draft.summary;
        // Nothing is known about their health until the pool is watched.
        summary.quorum = Quorum::default();
        summary.title = format!(
            "adopt {}: {} and {}",
            pool.name,
            format::count(pool.with_role(Role::ControlPlane).count(), "control plane"),
            format::count(pool.with_role(Role::Worker).count(), "worker")
        );

        let members = pool.members.iter().map(|(name, member)| MemberChange {
            server: name.clone(),
            role: member.role,
            capacity: member.capacity,
            reason: "node of the cluster".to_owned(),
            previous_pool: None,
        });
        summary.incoming = members.collect();

        summary.cautions = limitations(context, &pool, cluster, &repos);
        summary.unknown.extend(untested(&version));
        summary.notes = vec![
            format!(
                "Kubernetes {}; new servers get {}",
                pool.version,
                repos.describe()
            ),
            format!(
                "pod CIDR {}, service CIDR {}, API endpoint {}",
                pool.pod_cidr,
                pool.service_cidr,
                pool.api()
            ),
            format!("SHA-256 fingerprint of the CA: {}", cluster.ca),
            "the pool starts protected, with auto-heal, autoscale and certificate renewal off"
                .to_owned(),
        ];
        Ok(draft)
    }

    fn command(&self) -> CommandLine {
        CommandLine::new("pool adopt", &self.pool).option("from", Some(&self.from))
    }

    fn pool(&self) -> Option<&PoolName> {
        Some(&self.pool)
    }

    fn inspects(&self) -> Option<&ServerName> {
        Some(&self.from)
    }

    fn activity(&self) -> &'static str {
        "adopting"
    }
}

impl Adopt {
    /// Returns the cluster as the captain recently found it through the `--from` server.
    fn discovered<'a>(
        &self,
        context: &PlanContext<'a>,
    ) -> Result<&'a DiscoveredCluster, PlanError> {
        let from = &self.from;
        if !self.adoptable(context, from)?.has_admin_kubeconfig() {
            let reason = "it is not a kubeadm control plane";
            let hint = "pass a server that has /etc/kubernetes/admin.conf to `--from`";
            return Err(PlanError::cannot("adopt", from, reason, hint));
        }

        let status = context.observed.servers.get(from);
        let discovery = status
            .and_then(|status| status.discovery.as_deref())
            .filter(|discovery| context.now.duration_since(discovery.at) < MAX_DISCOVERY_AGE)
            .ok_or_else(|| {
                let message = format!("the cluster of {from} has not been inspected yet");
                let hint = hint!(
                    "wait a moment, or run {}",
                    suggest!("server check", "{from}")
                );
                PlanError::new(ErrorKind::Unavailable, message, hint)
            })?;

        discovery.result.as_ref().map_err(|cause| {
            let message = format!("failed to inspect the cluster of {from}");
            let hint = format!("check that `kubectl --kubeconfig /etc/kubernetes/admin.conf get nodes` works on {from}");
            let error = Diagnostic::new(ErrorKind::Unavailable, message);
            error.with_cause(cause).with_hint(hint).into()
        })
    }

    /// Returns the facts of a server that is enabled, reachable and in no pool of any fleet.
    fn adoptable<'a>(
        &self,
        context: &PlanContext<'a>,
        name: &ServerName,
    ) -> Result<&'a Facts, PlanError> {
        let fleet = context.fleet;
        let server = context.server(name)?;
        let status = context.observed.servers.get(name);
        let state = server_state(fleet, status, name, context.now);
        let reject = |hint: &str| Err(PlanError::cannot("adopt", name, &state, hint));

        if !server.enabled {
            return reject("enable every node with `pooldeck_use: true` in the inventory");
        }
        let Some(facts) = status.and_then(|status| status.facts.as_ref()) else {
            return reject(&context.hint(name, "restore SSH access"));
        };

        let tenancy = fleet.tenancies.get(name);
        if let Some(tenancy) = tenancy
            && !tenancy.allows(&self.pool)
        {
            let hint = "choose a pool name within that scope, or release the server";
            return Err(PlanError::cannot(
                "adopt",
                name,
                tenancy.describe(name),
                hint,
            ));
        }

        // An adoption that could not be rolled back completely may be repeated.
        let is_repeated = facts.claim.as_ref().is_some_and(|claim| {
            claim.belongs_to(&fleet.id) && claim.is_adopted() && claim.pool == self.pool.as_str()
        });
        match state {
            ServerState::Foreign(_) if facts.claim.is_some() => reject(
                "another pooldeck store manages this cluster; if it is lost, run `pooldeck recover`",
            ),
            ServerState::Foreign(_)
            | ServerState::Spare
            | ServerState::InUse(_)
            | ServerState::Ineligible(_) => Ok(facts),
            ServerState::NeedsCleanup(_)
                if is_repeated && !fleet.pending_cleanups.contains_key(name) =>
            {
                Ok(facts)
            }
            _ => reject(&context.hint(name, "every node must be reachable and in no pool")),
        }
    }

    /// Builds the pool's record from the discovered cluster. Fails if pooldeck cannot manage that
    /// cluster.
    fn new_pool(
        &self,
        context: &PlanContext<'_>,
        cluster: &DiscoveredCluster,
    ) -> Result<Pool, PlanError> {
        let settings = &cluster.settings;
        check_settings(cluster, &context.server(&self.from)?.repos.releases)?;

        let mut members = BTreeMap::new();
        for node in &cluster.nodes {
            let name = self.server_of(context, node)?;
            let member = member(cluster, node, name, self.adoptable(context, name)?)?;
            members.insert(name.clone(), member);
        }

        let Some(source) = members
            .get(&self.from)
            .filter(|member| member.role == Role::ControlPlane)
        else {
            let reason = "it is not a control plane of the cluster in its admin.conf";
            let hint = "pass a control plane to `--from`";
            return Err(PlanError::cannot("adopt", &self.from, reason, hint));
        };

        let count = members
            .values()
            .filter(|member| member.role == Role::ControlPlane)
            .count();
        let control_planes = Create::control_planes_for(count);
        if count > control_planes.into() {
            return Err(unsupported(
                &format!("it has {count} control planes"),
                &format!("remove some with kubeadm; pooldeck supports up to {control_planes}"),
            ));
        }

        let mut pool = Pool {
            name: self.pool.clone(),
            desired: Size::default(),
            control_planes,
            endpoint: endpoint(settings, source)?,
            adopted: true,
            external_etcd: settings.external_etcd,
            version: settings.version.clone(),
            pod_cidr: cidr("podSubnet", &settings.pod_subnet)?,
            service_cidr: cidr("serviceSubnet", &settings.service_subnet)?,
            cni: Cni::None,
            flannel: FlannelRelease::LATEST,
            addons: BTreeMap::new(),
            repos: Repos {
                // The inventory's overrides were never applied to this cluster.
                cluster_configuration: Overrides::default(),
                kube_proxy_configuration: Overrides::default(),
                kubelet_configuration: Overrides::default(),
                ..context.server(&self.from)?.repos.clone()
            },
            settings: PoolSettings::initial(true),
            scheduling: PoolScheduling::default(),
            schedules: BTreeMap::new(),
            adjustment: None,
            security: pooldeck_model::pool::security::PoolSecurity::default(),
            generation: 0,
            members,
        };

        // This decides whether control planes count as capacity, so it precedes the desired size.
        let is_untainted =
            |name: &ServerName| cluster.untainted.iter().any(|node| node == name.as_str());
        let runs_workloads = pool
            .with_role(Role::ControlPlane)
            .all(|(name, _)| is_untainted(name));
        pool.scheduling.schedule_on_control_planes = runs_workloads;
        pool.desired = pool.installed_capacity().into();

        let pods = pool.pod_cidr;
        let services = pool.service_cidr;
        if pods.contains(&services) || services.contains(&pods) {
            return Err(unsupported(
                &format!("its pod CIDR {pods} overlaps its service CIDR {services}"),
                &format!("if the configuration is wrong, correct it with {EDIT_CONFIGURATION}"),
            ));
        }
        Ok(pool)
    }

    /// Finds the node's server by the machine ID that was probed over SSH.
    fn server_of<'a>(
        &self,
        context: &PlanContext<'a>,
        node: &DiscoveredNode,
    ) -> Result<&'a ServerName, PlanError> {
        let has_machine = |name: &&ServerName| {
            let status = context.observed.servers.get(*name);
            status.and_then(|status| status.facts.as_ref()?.machine.as_ref()) == Some(&node.machine)
        };
        let servers = &context.fleet.servers;
        let node_name = node.name.as_str();
        let namesake = servers.get_key_value(node_name).map(|(name, _)| name);
        if let Some(name) = namesake.filter(has_machine) {
            return Ok(name);
        }

        // No server has both the node's name and its machine ID. The rest only selects the error.
        if let Some(name) = servers.keys().find(has_machine) {
            return Err(unsupported(
                &format!("node {node_name} is named {name} in the inventory"),
                &format!(
                    "rename the inventory host to {node_name}, and keep its address in `ansible_host`"
                ),
            ));
        }
        let Some(name) = namesake else {
            return Err(unsupported(
                &format!("node {node_name} is not in the inventory"),
                "add it with `pooldeck_use: true`, or delete the Node if its server is gone",
            ));
        };

        // If the server is disabled or was never probed, report that instead of a mismatch.
        self.adoptable(context, name)?;
        let reason = format!("its Node has another machine ID ({})", node.machine);
        let hint = "check its address in the inventory, or delete the Node if it is obsolete";
        Err(PlanError::cannot("adopt", name, reason, hint))
    }
}

fn unsupported(reason: &str, hint: &str) -> PlanError {
    PlanError::precondition(format!("cannot adopt the cluster: {reason}"), hint)
}

/// Rejects cluster-wide settings that the step scripts cannot work with.
fn check_settings(
    cluster: &DiscoveredCluster,
    releases: &release::Releases,
) -> Result<(), PlanError> {
    let settings = &cluster.settings;
    releases
        .require(&parse_version(&settings.version)?)
        .map_err(|error| {
            let hint = error.hint.unwrap_or_default();
            unsupported(
                &error.message,
                &format!("upgrade it with kubeadm first; {hint}"),
            )
        })?;

    for (field, value, required) in [
        (
            "certificatesDir",
            &settings.certificates_dir,
            "/etc/kubernetes/pki",
        ),
        (
            "etcd.local.dataDir",
            &settings.etcd_data_dir,
            "/var/lib/etcd",
        ),
    ] {
        if !value.is_empty() && value.trim_end_matches('/') != required {
            return Err(unsupported(
                &format!("its `{field}` is {value}"),
                &format!(
                    "move or bind-mount the directory to {required}, and update the manifests and `kubeadm-config`"
                ),
            ));
        }
    }

    if !cluster.has_coredns {
        return Err(unsupported(
            "it has no Deployment `kube-system/coredns` with the label `k8s-app=kube-dns`",
            "new nodes are tested against CoreDNS; install it with `kubeadm init phase addon coredns`",
        ));
    }
    Ok(())
}

/// Checks a node against its server's facts and the assumptions of the step scripts.
fn member(
    cluster: &DiscoveredCluster,
    node: &DiscoveredNode,
    name: &ServerName,
    facts: &Facts,
) -> Result<Member, PlanError> {
    let reject = |reason: String, hint: &str| Err(PlanError::cannot("adopt", name, reason, hint));
    if facts.cluster.is_none() {
        let reason = "it has no /etc/kubernetes/kubelet.conf".to_owned();
        return reject(reason, "delete its Node if it has left the cluster");
    }
    if !node.runtime.starts_with("containerd://") {
        let reason = format!("its container runtime is {}", node.runtime);
        return reject(reason, "migrate the node to containerd");
    }

    let version = &cluster.settings.version;
    if node.version != *version {
        let reason = format!(
            "its kubelet is {}, but the cluster is {version}",
            node.version
        );
        return reject(reason, "finish the upgrade first");
    }

    let assigned: Vec<_> = facts
        .addresses
        .iter()
        .filter_map(|text| text.parse::<IpNet>().ok())
        .map(|network| network.addr())
        .collect();
    let Some(address) = node
        .address
        .filter(|address| address.is_ipv4() && assigned.contains(address))
    else {
        let reason = "the first InternalIP of its Node is not one of its IPv4 addresses".to_owned();
        return reject(reason, "set the kubelet's `--node-ip`");
    };

    if node.role == Role::ControlPlane {
        let api = format!("{address}:{API_PORT}");
        require_advertised(
            name,
            "kube-apiserver",
            cluster.api_servers.get(&node.name),
            &api,
        )?;
        if !cluster.settings.external_etcd {
            let etcd = format!("https://{address}:2379");
            require_advertised(name, "etcd", cluster.etcd_members.get(&node.name), &etcd)?;
        }
    }

    Ok(Member {
        role: node.role,
        machine: node.machine.clone(),
        address,
        capacity: facts.capacity,
    })
}

/// Fails unless a component of the control plane `name` advertises the `required` address.
fn require_advertised(
    name: &ServerName,
    component: &str,
    advertised: Option<&String>,
    required: &str,
) -> Result<(), PlanError> {
    let reject = |reason: String, hint: &str| Err(PlanError::cannot("adopt", name, reason, hint));
    match advertised {
        Some(found) if found == required => Ok(()),
        Some(found) => reject(
            format!("its {component} is at {found}, not {required}"),
            "pooldeck requires the default ports, on the Node's InternalIP",
        ),
        None => reject(
            format!("it has no {component} pod that kubeadm created"),
            "check `kubectl -n kube-system get pods -l tier=control-plane`",
        ),
    }
}

/// Returns the cluster's `controlPlaneEndpoint`, or else the address of the control plane `source`.
fn endpoint(settings: &ClusterSettings, source: &Member) -> Result<Endpoint, PlanError> {
    let text = &settings.endpoint;
    if text.is_empty() {
        return Ok(Endpoint::Direct(source.address));
    }

    let endpoint = HostPort::from_kubeadm(text).map_err(|_| {
        unsupported(
            &format!("its `controlPlaneEndpoint` is {text}"),
            "pooldeck requires a DNS name or an IPv4 address",
        )
    })?;
    Ok(Endpoint::External(endpoint))
}

/// Parses a field of kubeadm's `networking` section.
fn cidr(field: &str, text: &str) -> Result<Ipv4Net, PlanError> {
    if text.is_empty() {
        return Err(unsupported(
            &format!("its `networking.{field}` is not set"),
            &format!("add the range that the cluster uses with {EDIT_CONFIGURATION}"),
        ));
    }

    text.parse().map_err(|_| {
        unsupported(
            &format!("its `networking.{field}` is {text}"),
            "pooldeck supports one IPv4 range, and neither IPv6 nor dual-stack",
        )
    })
}

/// Returns the steps that claim the nodes and verify the pool. Control planes are claimed last, so
/// that recovery can tell an interrupted adoption from a pool.
fn steps(pool: &Pool, cluster: &DiscoveredCluster) -> Vec<Step> {
    let mut builder = StepBuilder::new(OnFailure::RollBack);
    let mut variables = env([("CA", cluster.ca.clone()), ("API", pool.api().to_string())]);
    if pool.external_etcd {
        variables.extend(env([("EXTERNAL_ETCD", "1".to_owned())]));
    }

    let mut claimed = Vec::new();
    for role in [Role::Worker, Role::ControlPlane] {
        let needs = std::mem::take(&mut claimed);
        for (name, _) in pool.with_role(role) {
            claimed.push(builder.add(Action::Adopt, name, &needs, variables.clone()));
        }
    }

    if let Some((name, _)) = pool.with_role(Role::ControlPlane).next() {
        let env = env::verify(pool, std::iter::empty());
        let verify = builder.add(Action::VerifyPool, name, &claimed, env);
        builder.policy(verify).scope = StepScope::Pool;
    }
    builder.steps
}

/// Describes the limits of a pool whose members have different CPU architectures. Returns `None` if
/// they all have the same.
fn mixed_architectures(context: &PlanContext<'_>, pool: &Pool) -> Option<String> {
    let arch = placement::architecture(context, pool)?;
    let has_other_arch = |name: &&ServerName| {
        let facts = context.facts(name);
        facts.is_some_and(|facts| !facts.arch.is_empty() && facts.arch != arch)
    };
    let others: Vec<_> = pool.members.keys().filter(has_other_arch).collect();
    if others.is_empty() {
        return None;
    }

    Some(format!(
        "the cluster mixes CPU architectures, and only {arch} servers can join it: {} can be removed, but cannot be added again or replaced by the same architecture",
        format::list(&others, 4)
    ))
}

/// Lists what pooldeck will not manage in this cluster.
fn limitations(
    context: &PlanContext<'_>,
    pool: &Pool,
    cluster: &DiscoveredCluster,
    repos: &ResolvedRepos,
) -> Vec<String> {
    const KUBEADM_MANIFESTS: [&str; 4] = [
        "etcd.yaml",
        "kube-apiserver.yaml",
        "kube-controller-manager.yaml",
        "kube-scheduler.yaml",
    ];
    const LISTED_NAMES: usize = 4;

    let settings = &cluster.settings;
    let api = pool.api();
    let mut daemon_sets = cluster.daemon_sets.clone();
    daemon_sets.retain(|name| name != "kube-system/kube-proxy");
    let mut manifests = cluster.manifests.clone();
    manifests.retain(|file| !KUBEADM_MANIFESTS.contains(&file.as_str()));

    let mut found = vec![match &daemon_sets[..] {
        [] => "not managed: the CNI and add-ons".to_owned(),
        names => format!(
            "not managed: the CNI and add-ons ({})",
            format::list(names, LISTED_NAMES)
        ),
    }];

    found.push(match (&pool.endpoint, pool.endpoint_owner()) {
        (Endpoint::Direct(_), _) => {
            "the cluster has no `controlPlaneEndpoint`, so its control plane cannot be changed".to_owned()
        }
        (_, Some(name)) => format!("the API endpoint {api} is the address of {name}, so it does not survive the loss of that server"),
        _ => format!("not managed: the load balancer at {api}, which new servers must resolve and reach"),
    });

    let count = pool.with_role(Role::ControlPlane).count();
    if count < pool.control_planes.into() && !pool.external_etcd {
        found.push(format!(
            "{count} etcd members tolerate no more failures than {}",
            count - 1
        ));
    }
    if pool.external_etcd {
        found.push("not managed: external etcd, with its backups, upgrades and certificates; control planes cannot be changed".to_owned());
    }
    if let Some(name) = context.observed.external_ca(pool) {
        found.push(format!(
            "{name} lacks the key of a CA, so certificates cannot be renewed and joins may fail"
        ));
    }

    for (what, files) in [
        ("static pods", &manifests),
        ("files that control-plane pods mount", &settings.host_paths),
    ] {
        if !files.is_empty() {
            found.push(format!(
                "not copied to new control planes: {what} ({})",
                format::list(files, LISTED_NAMES)
            ));
        }
    }

    found.extend(mixed_architectures(context, pool));
    if settings.image_repository != repos.images {
        found.push(format!(
            "the cluster's images come from {}, but `images` in `pooldeck_kubernetes` is {}",
            settings.image_repository, repos.images
        ));
    }
    found.push("removing a node later resets it and deletes its container images; its packages and system settings stay".to_owned());
    found
}
