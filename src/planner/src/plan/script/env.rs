//! Script variables that are fixed at planning time.
//!
//! They are stored with the plan and embedded in the script text, so they must not contain secrets.

use std::{collections::BTreeMap, net::IpAddr};

use pooldeck_model::{
    Cni, MIN_DISK, Member, Pool, Repos, Role, RunId, ServerName,
    auth::credentials::PROXY_CREDENTIALS,
};
use serde_json::json;

use crate::plan::{
    PlanContext, Step,
    config::{
        flannel, kubeadm,
        repos::{ResolvedRepos, parse_version},
        security,
    },
};

/// Script variables by full name, including the `POOLDECK_` prefix.
pub(crate) type Env = BTreeMap<String, String>;

/// Addresses of the etcd members after a control plane has joined, its own last.
pub(crate) const ETCD: &str = "POOLDECK_ETCD";

/// Set on a step that needs the names of all nodes, which are added when its script is sent.
pub(crate) const ALL_NODES: &str = "POOLDECK_ALL_NODES";

/// Whether a control plane runs workloads: `1` or `0`. If it is unset, the Node keeps its state.
pub(crate) const SCHEDULABLE: &str = "POOLDECK_SCHEDULABLE";

/// Free bytes a control plane needs in `/var/lib`: the node minimum plus its images and etcd data.
pub(crate) const CONTROL_PLANE_DISK: u64 = MIN_DISK.0 + (1 << 30);

/// Builds variables from pairs, adding the `POOLDECK_` prefix.
pub fn env<const N: usize>(pairs: [(&str, String); N]) -> Env {
    pairs
        .into_iter()
        .map(|(key, value)| (format!("POOLDECK_{key}"), value))
        .collect()
}

/// Returns the pool's sources, and its addresses that must bypass any proxy.
/// Returns `None` for a non-member or invalid settings, which planning rules out.
pub fn sources(pool: &Pool, name: &ServerName) -> Option<Env> {
    let member = pool.members.get(name)?;
    let repos = ResolvedRepos::of(&pool.repos, &parse_version(&pool.version).ok()?).ok()?;

    let mut direct = vec![
        pool.api().host,
        pool.pod_cidr.to_string(),
        pool.service_cidr.to_string(),
    ];
    // containerd does not connect to other workers, and listing them would be quadratic.
    let nodes = pool
        .members
        .values()
        .filter(|node| node.role == Role::ControlPlane || *node == member);
    direct.extend(nodes.map(|node| node.address.to_string()));

    let mut variables = repos.env();
    variables.extend(env([
        ("POD_CIDR", pool.pod_cidr.to_string()),
        ("POOL_NO_PROXY", direct.join(",")),
    ]));
    Some(variables)
}

/// Returns the variables with which preflight verifies the images of a joining server.
pub(crate) fn preflight(pool: &Pool, creates_pool: bool) -> Env {
    let repos =
        parse_version(&pool.version).and_then(|version| ResolvedRepos::of(&pool.repos, &version));
    let mut variables = repos.map(|repos| repos.image_env()).unwrap_or_default();
    if creates_pool {
        variables.extend(env([("CREATES_POOL", "1".to_owned())]));
    }
    variables
}

/// Returns the proxy settings, which are empty without a proxy.
pub(crate) fn proxy(repos: &Repos) -> Env {
    let Some(proxy) = &repos.proxy else {
        return Env::new();
    };

    let mut variables = env([
        ("PROXY", proxy.url.clone()),
        ("NO_PROXY", proxy.no_proxy.join(",")),
    ]);
    if let Some(credentials) = &proxy.credentials {
        variables.insert(PROXY_CREDENTIALS.to_owned(), json!(credentials).to_string());
    }
    variables
}

/// Returns the API's host name, and the addresses at which `member` reaches it.
pub(crate) fn prepare(pool: &Pool, member: &Member) -> Env {
    env([
        ("ENDPOINT", pool.api().host),
        ("ENDPOINT_IP", space_separated(pool.api_addresses(member))),
    ])
}

pub(crate) fn init(pool: &Pool, name: &ServerName, member: &Member, repos: &ResolvedRepos) -> Env {
    let mut variables = bootstrap(kubeadm::init(pool, name, member, repos), member, pool);
    variables.extend(env([("API", pool.api().to_string())]));
    variables
}

/// Returns what `load-backup.sh` needs to adapt a backup's kubeadm configuration to a control plane.
pub(crate) fn restore_configuration(pool: &Pool, name: &ServerName, repos: &ResolvedRepos) -> Env {
    let configuration = kubeadm::restore(pool, name, &pool.members[name], repos);
    let mut variables = env([
        ("INIT", configuration.init),
        ("CLUSTER_PATCH", configuration.cluster_patch),
        ("CLUSTER_FALLBACK", configuration.cluster_fallback),
        ("ADOPTED", if pool.adopted { "1" } else { "" }.to_owned()),
    ]);

    let generated = kubeadm::cluster_configuration(pool, &pool.members[name], repos);
    variables.extend(security::restore_env(pool, &generated));
    variables
}

/// Returns the variables that `kubeadm init` and `kubeadm join` share.
fn bootstrap(configuration: String, member: &Member, pool: &Pool) -> Env {
    let mut variables = env([
        ("KUBEADM", configuration),
        ("KUBELET_PATCH", kubeadm::kubelet_drop_in(member, pool)),
        (
            "ALLOW_CGROUP_V1",
            u8::from(pool.repos.allow_cgroup_v1).to_string(),
        ),
    ]);
    if member.role == Role::ControlPlane {
        variables.extend(security::files_env(pool));
    }
    variables
}

/// Returns the variables of `kubeadm join`.
///
/// `etcd` lists the etcd members after the join, and is empty for a worker. A `tainted` node
/// registers with the startup taint.
pub(crate) fn join(
    name: &ServerName,
    member: &Member,
    etcd: &[IpAddr],
    pool: &Pool,
    tainted: bool,
) -> Env {
    let mut env = bootstrap(kubeadm::join(name, member, tainted), member, pool);
    env.extend(etcd_members(etcd));
    env
}

/// Returns the addresses of the pool's control planes, separated by spaces.
pub(crate) fn control_plane_addresses(pool: &Pool) -> String {
    space_separated(
        pool.with_role(Role::ControlPlane)
            .map(|(_, member)| member.address),
    )
}

/// Returns the entry for [`ETCD`], unless there are no members.
pub(crate) fn etcd_members(etcd: &[IpAddr]) -> Option<(String, String)> {
    (!etcd.is_empty()).then(|| (ETCD.to_owned(), space_separated(etcd)))
}

/// Returns the variables for removing the etcd member of `name`. `voters` must be healthy then, and
/// `failed` are the other members that may still exist.
pub(crate) fn leave_etcd(
    pool: &Pool,
    name: &ServerName,
    voters: &[ServerName],
    failed: &[ServerName],
) -> Env {
    let address = |name| pool.members[name].address;
    let mut variables = node(pool, name);
    variables.extend(env([
        ("NODE_IP", address(name).to_string()),
        ("ETCD", space_separated(voters.iter().map(address))),
        (
            "ETCD_OPTIONAL",
            space_separated(failed.iter().chain([name]).map(address)),
        ),
    ]));
    variables
}

pub(crate) fn await_ready(
    context: &PlanContext<'_>,
    pool: &Pool,
    name: &ServerName,
    member: &Member,
) -> Env {
    let mut variables = labels(context, pool, name);
    variables.extend(env([
        ("CNI", pool.cni.to_string()),
        ("NODE_IP", member.address.to_string()),
        ("VERSION", pool.version.clone()),
    ]));
    variables
}

/// Returns the variables that give a Node its labels and taints.
pub(crate) fn labels(context: &PlanContext<'_>, pool: &Pool, name: &ServerName) -> Env {
    let server = context.fleet.servers.get(name);
    let labels = server
        .into_iter()
        .flat_map(|server| server.node_labels(context.facts(name)));

    let mut variables = node(pool, name);
    variables.extend(env([
        (
            "LABELS",
            space_separated(labels.map(|(key, value)| format!("{key}={value}"))),
        ),
        (
            "TAINTS",
            space_separated(server.into_iter().flat_map(|server| &server.taints)),
        ),
    ]));

    if pool.is_control_plane(name) && pool.scheduling.schedule_on_control_planes {
        variables.insert(SCHEDULABLE.to_owned(), "1".to_owned());
    }
    variables
}

/// Returns whether the inventory's taints allow CoreDNS on the server.
pub(crate) fn admits_dns(context: &PlanContext<'_>, name: &ServerName) -> bool {
    let server = context.fleet.servers.get(name);
    server.is_none_or(|server| server.taint_against_dns().is_none())
}

pub(crate) fn smoke_test(context: &PlanContext<'_>, pool: &Pool, name: &ServerName) -> Env {
    let mut env = node(pool, name);
    env.insert(
        "POOLDECK_SMOKE_IMAGE".to_owned(),
        smoke_image(&pool.repos).to_owned(),
    );
    env.extend(flannel::port_env(&pool.repos));

    // If no other node can run CoreDNS, the test uses the replicas on its own node.
    let mut others = pool.members.keys().filter(|member| *member != name);
    let has_peer = others.any(|other| admits_dns(context, other));
    if !has_peer
        || pool
            .members
            .keys()
            .all(|member| pool.is_control_plane(member))
    {
        env.insert("POOLDECK_LOCAL_PEER".to_owned(), "1".to_owned());
    }
    env
}

/// Returns the image of the smoke test's pod.
///
/// The default is the image that Kubernetes' own tests use, which avoids Docker Hub's rate limit.
pub(crate) fn smoke_image(repos: &Repos) -> &str {
    let image = repos.smoke_image.as_deref();
    image.unwrap_or("registry.k8s.io/e2e-test-images/busybox:1.36.1-1")
}

/// Returns the image of the sample service and the load generator: `drill_image`, or else the
/// official Apache httpd image, which includes ApacheBench.
pub fn drill_image(repos: &Repos) -> &str {
    let image = repos.drill_image.as_deref();
    image.unwrap_or("docker.io/library/httpd:2.4.69-alpine")
}

/// Returns the images that a new node needs besides those of kubeadm.
pub(crate) fn extra_images(pool: &Pool, awaits_cni: bool) -> Vec<&str> {
    let mut images = Vec::new();
    if pool.cni == Cni::Flannel {
        images.extend(flannel::images(&pool.repos, pool.flannel));
    }
    if !awaits_cni {
        images.push(smoke_image(&pool.repos));
    }
    images
}

/// Identifies a Node by name and machine ID, because another machine may have taken the name.
pub(crate) fn node(pool: &Pool, name: &ServerName) -> Env {
    let mut env = node_name(name);
    if let Some(member) = pool.members.get(name) {
        env.insert("POOLDECK_MACHINE_ID".to_owned(), member.machine.to_string());
    }
    env
}

pub(crate) fn node_name(name: &ServerName) -> Env {
    env([("NODE", name.to_string())])
}

/// Returns the variables that remove the cordon set by `run`. Other cordons are left in place.
pub(crate) fn uncordon(pool: &Pool, name: &ServerName, run: RunId) -> Env {
    let mut env = node(pool, name);
    env.insert("POOLDECK_CORDONED".to_owned(), run.to_string());
    env
}

/// Makes the cordon fail if an operator or another run has already cordoned the node.
pub(crate) fn exclusive_cordon(pool: &Pool, name: &ServerName) -> Env {
    let mut env = node(pool, name);
    env.insert("POOLDECK_EXCLUSIVE".to_owned(), "1".to_owned());
    env
}

/// Returns the variables of a drain that may take `seconds`.
///
/// `accepted_losses` lists the workloads whose data loss the operator confirmed.
pub(crate) fn drain(pool: &Pool, name: &ServerName, seconds: u32, accepted_losses: &str) -> Env {
    let mut env = node(pool, name);
    if !accepted_losses.is_empty() {
        env.insert("POOLDECK_MAY_LOSE".to_owned(), accepted_losses.to_owned());
    }
    if pool.settings.patching.protect_empty_dirs {
        env.insert("POOLDECK_PROTECT_EMPTY_DIRS".to_owned(), "1".to_owned());
    }
    env.insert("POOLDECK_DEADLINE".to_owned(), seconds.to_string());
    env
}

/// Returns the variables of a pool verification that ignores the `exempt` nodes.
pub(crate) fn verify<'a>(pool: &Pool, exempt: impl Iterator<Item = &'a ServerName>) -> Env {
    env([
        ("NODES_LOST", space_separated(exempt)),
        ("VERSION", pool.version.clone()),
    ])
}

/// Returns whether the pool verification step `verify` ignores the node `name`.
pub(crate) fn is_exempt(verify: &Step, name: &ServerName) -> bool {
    let exempt = verify.env.get("POOLDECK_NODES_LOST");
    exempt.is_some_and(|names| names.split(' ').any(|listed| listed == name.as_str()))
}

pub fn space_separated(all: impl IntoIterator<Item = impl ToString>) -> String {
    let all: Vec<String> = all.into_iter().map(|item| item.to_string()).collect();
    all.join(" ")
}
