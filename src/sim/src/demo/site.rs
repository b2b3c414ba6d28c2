//! The demo's servers, pools, workloads and faults.

use std::collections::BTreeMap;

use jiff::SignedDuration;
use pooldeck_model::{
    Bytes, Diagnostic, Pool, PreflightFinding, Role, addon::Capability,
    cluster::termination::Termination,
};
use pooldeck_planner::plan::procedures::gpus::NVIDIA_ADDON;
use pooldeck_state::store::{Store, StoreError, snapshot::Snapshot};

use super::{DEFAULT_SERVERS, DemoOptions};
use crate::{
    Clock,
    cluster::{PodController, SimCluster},
    fleet::{self, Anomalies, MAX_SERVERS, SimFleet},
    host::SimWorkloads,
    load::{LoadCurve, share},
    pool_usage::hash,
    populate::{self, MAX_WORKERS, PoolTemplate},
    proxmox,
    simulator::SimState,
    unmanaged,
};

/// Enough for two pools and a spare.
const MIN_SERVERS: usize = 6;
/// Smaller demos need all their spares for healing and autoscaling.
const MIN_SERVERS_FOR_GPUS: usize = 24;
const MIN_SERVERS_FOR_LAB: usize = 10;
/// How long before the demo a worker of `lab` lost power.
pub const OUTAGE_AGE: SignedDuration = SignedDuration::from_mins(12);

/// Pool, Deployment, pods per worker, and total requests in percent of the pool's CPU and memory.
const WORKLOADS: [(&str, &str, u64, u64, u64); 10] = [
    ("web", "shop/frontend", 3, 20, 10),
    ("web", "shop/api", 2, 18, 14),
    ("web", "shop/checkout", 1, 7, 6),
    ("web", "search/query", 1, 8, 14),
    ("web", "ingress/traefik", 1, 5, 2),
    ("batch", "media/transcode", 4, 40, 28),
    ("batch", "analytics/etl", 4, 28, 32),
    ("batch", "reports/render", 2, 12, 12),
    ("lab", "ci/runner", 3, 14, 9),
    ("lab", "staging/shop", 2, 6, 5),
];

const WEB_ADDONS: [(&str, Option<(&str, &str)>); 4] = [
    ("metallb", Some(("addresses", "198.18.0.230-198.18.0.239"))),
    ("traefik", None),
    ("metrics-server", None),
    ("network-policy", None),
];

/// What uses the add-ons of `web`.
const CONSUMERS: [(Capability, &str); 5] = [
    (Capability::LoadBalancer, "traefik/traefik"),
    (Capability::Ingress, "shop/frontend"),
    (Capability::Ingress, "search/query"),
    (Capability::Metrics, "shop/api"),
    (Capability::NetworkPolicy, "shop/checkout"),
];

/// Pool, namespace, the value of its `team` label, and the GiB of its volume claims.
const NAMESPACES: [(&str, &str, &str, &[u64]); 8] = [
    ("web", "shop", "storefront", &[200, 50]),
    ("web", "search", "discovery", &[120, 120, 120]),
    ("web", "ingress", "platform", &[]),
    ("batch", "media", "content", &[2000]),
    ("batch", "analytics", "data", &[800, 400]),
    ("batch", "reports", "data", &[50]),
    ("lab", "ci", "platform", &[100]),
    ("lab", "staging", "storefront", &[20]),
];

/// Deployment, reason and message of recurring Warning events.
const WARNINGS: [[&str; 3]; 3] = [
    [
        "search/query",
        "Unhealthy",
        "Readiness probe failed: HTTP probe failed with statuscode: 503",
    ],
    [
        "reports/render",
        "BackOff",
        "Back-off restarting failed container render",
    ],
    [
        "staging/shop",
        "Unhealthy",
        "Liveness probe failed: context deadline exceeded",
    ],
];

/// The packages with pending OS updates on some workers of `web`.
const OS_UPDATES: [&str; 5] = ["libssl3", "openssl", "tzdata", "curl", "libcurl4"];

pub fn validate(options: DemoOptions) -> Result<(), Diagnostic> {
    if (MIN_SERVERS..=MAX_SERVERS).contains(&options.servers) {
        return Ok(());
    }
    Err(Diagnostic::invalid_input(
        format!("invalid number of demo servers: {}", options.servers),
        format!("set `--servers` to a value from {MIN_SERVERS} to {MAX_SERVERS}"),
    ))
}

/// Generates the fleet. Pools that are already in the store take precedence over the defaults.
pub fn build(
    options: DemoOptions,
    clock: Clock,
    store: &dyn Store,
) -> Result<SimFleet, StoreError> {
    let servers = options.servers;
    let mut fleet = generate_servers(options, clock).map_err(StoreError::InvalidLocation)?;

    let mut templates = vec![
        pool_template("web", servers, 21, 2),
        pool_template("batch", servers, 13, 1),
    ];
    if servers >= MIN_SERVERS_FOR_LAB {
        templates.push(pool_template("lab", servers, 8, 2));
    }
    let kinds = [
        Anomalies::FOREIGN_SERVICE,
        Anomalies::FOREIGN_CLUSTER,
        Anomalies::CLOCK_SKEW,
    ];
    let anomalies = Anomalies {
        kinds: kinds.into_iter().take(servers / 8).collect(),
        disabled: servers / 20,
    };

    if servers >= MIN_SERVERS_FOR_GPUS {
        // The pools take the large servers in order, so these are two workers of `batch` and a spare.
        let first_of_batch = templates[0].workers;
        for index in [first_of_batch, first_of_batch + 1, fleet.large.len() - 1] {
            if let Some(name) = fleet.large.get(index) {
                fleet
                    .sim
                    .machine(name, |host| host.hardware.capacity.gpus = 4);
            }
        }
    }

    // VMs of an earlier session may be members, so they must exist before the pools are installed.
    let stored = Snapshot::read(store)?;
    fleet.sim.with(|world| {
        for (name, vm) in &stored.vms {
            proxmox::restore(world, vm, stored.fleet.machines.get(name));
        }
    });
    let mut pools = populate::generate_pools(&mut fleet, &templates, &anomalies);
    add_control_planes(&fleet, &mut pools);
    let pools = populate::install_pools(&fleet, store, pools, deploy)?;

    fleet.sim.with(|world| {
        fill_disks(world, &pools);
        build_unmanaged_cluster(world);
        backdate_pods(world);
        if let Some(lab) = pools.iter().find(|pool| pool.name.as_str() == "lab") {
            fail_worker(world, lab);
        }
    });
    Ok(fleet)
}

/// Generates the servers, in at least two racks.
fn generate_servers(options: DemoOptions, clock: Clock) -> Result<SimFleet, Diagnostic> {
    // The default fleet is two full racks, plus the small servers with which both `batch` and `web`
    // can have a control plane in each of three racks.
    let extra: &[_] = match options.servers {
        DEFAULT_SERVERS => &[(2, 13), (3, 1), (3, 2)],
        _ => &[],
    };

    let servers = options.servers - extra.len();
    let per_rack = servers.div_ceil(2).min(fleet::rack_size(servers));
    let mut fleet = fleet::generate_racks(servers, per_rack, options.seed, clock)?;
    fleet::add_small_servers(&mut fleet, extra, options.seed)?;
    Ok(fleet)
}

/// Gives `batch` three control planes, if two other racks have a free small server.
///
/// `web` keeps its single one, so that the demo has that alert to fix.
fn add_control_planes(fleet: &SimFleet, pools: &mut [Pool]) -> Option<()> {
    let mut free_by_zone = BTreeMap::new();
    for name in &fleet.small {
        if pools.iter().all(|pool| !pool.members.contains_key(name)) {
            free_by_zone.insert(&fleet.inventory.get(name)?.zone, name);
        }
    }

    let batch = pools
        .iter_mut()
        .find(|pool| pool.name.as_str() == "batch")?;
    let (first, _) = batch.with_role(Role::ControlPlane).next()?;
    free_by_zone.remove(&fleet.inventory.get(first)?.zone);

    let mut free = free_by_zone.into_values();
    for name in [free.next()?, free.next()?] {
        let member = populate::member(fleet, name, Role::ControlPlane)?;
        batch.members.insert(name.clone(), member);
        batch.control_planes += 1;
    }
    Some(())
}

/// Returns a demo pool whose workers are `percent` of all `servers`.
fn pool_template(
    name: &'static str,
    servers: usize,
    percent: usize,
    min_workers: usize,
) -> PoolTemplate {
    PoolTemplate {
        name,
        env: (name == "web").then_some("PROD"),
        protected: name != "lab",
        workers: (servers * percent / 100).clamp(min_workers, MAX_WORKERS),
        addons: match name {
            "web" => &WEB_ADDONS,
            "batch" if servers >= MIN_SERVERS_FOR_GPUS => {
                &[("metrics-server", None), (NVIDIA_ADDON, None)]
            }
            "batch" => &[("metrics-server", None)],
            _ => &[],
        },
    }
}

/// Sets each host's disk usage, and gives some preflight findings, an old backup or pending updates.
fn fill_disks(world: &mut SimState, pools: &[Pool]) {
    for host in world.machines.values_mut() {
        host.disk.free = Bytes(share(
            host.hardware.disk.0,
            1.0 - LoadCurve::typical(host).disk(),
        ));
        if host.clock_ahead > 30.0 {
            host.disk.findings = preflight_findings();
        }
        if host.disk.etcd
            && let Some(kubeadm) = &host.disk.kubernetes
            && kubeadm.pool == "batch"
        {
            host.disk
                .record_backup(world.clock.start() - SignedDuration::from_hours(50));
        }
    }

    let web = pools.iter().filter(|pool| pool.name.as_str() == "web");
    let members = web.flat_map(|pool| pool.with_role(Role::Worker));
    for ((name, _), count) in members.zip([2, 5, 3]) {
        if let Some(host) = world.machines.get_mut(name) {
            host.disk.os_updates = OS_UPDATES[..count].to_vec();
        }
    }
}

/// Moves the start of each pod into the past, so that the logs have a history.
fn backdate_pods(world: &mut SimState) {
    let start = world.clock.start();
    let pods = world
        .clusters
        .values_mut()
        .flat_map(|cluster| &mut cluster.pods);
    for pod in pods.filter(|pod| pod.node.is_some()) {
        let age = match pod.owner {
            // These are as old as their node, and no node is older.
            PodController::Node => SignedDuration::from_hours(365 * 24),
            _ => SignedDuration::from_millis((hash(&pod.name) % 3_600_000).cast_signed()),
        };
        pod.ready_at = start - age;
    }
}

/// Makes the server of the foreign cluster its control plane, so that it can be adopted.
fn build_unmanaged_cluster(world: &mut SimState) -> Option<u64> {
    let mut hosts = world.machines.iter_mut();
    let (name, host) = hosts.find(|(_, host)| host.foreign.cluster.is_some())?;

    // An earlier session with the same store has adopted it.
    if host.disk.claim.is_some() {
        host.foreign = SimWorkloads::default();
        return None;
    }

    let name = name.clone();
    unmanaged::build(world, &[name], &[])
}

/// Further problems of the server whose clock is wrong.
fn preflight_findings() -> Vec<PreflightFinding> {
    vec![
        PreflightFinding::error(
            "mount-noexec",
            "/opt is mounted noexec, so CNI plugins in /opt/cni/bin cannot run",
            "run `mount -o remount,bind,exec /opt` and remove noexec from /etc/fstab",
        ),
        PreflightFinding::warning(
            "kubelet-flags",
            "/etc/default/kubelet overrides the kubelet's configuration with --max-pods",
            "remove any flags left from an earlier installation",
        ),
    ]
}

/// Adds a demo pool's pods, Warning events and namespaces to its cluster.
fn deploy(cluster: &mut SimCluster, pool: &Pool) {
    deploy_workloads(cluster, pool);
    match pool.name.as_str() {
        "web" => deploy_web_extras(cluster, pool),
        "lab" => deploy_lab_extras(cluster, pool),
        _ => (),
    }
    cluster.recurring_warnings = WARNINGS.to_vec();
    add_namespaces(cluster, pool.name.as_str());
}

/// Adds the pool's [`WORKLOADS`], sized to its capacity, and pods for three quarters of its GPUs.
fn deploy_workloads(cluster: &mut SimCluster, pool: &Pool) {
    let capacity = pool.capacity();
    let workers = pool.with_role(Role::Worker).count();
    let name = pool.name.as_str();

    // Even a small `web` must have room for the pods of one worker.
    let divisor = if name == "web" && workers < 4 {
        250
    } else {
        100
    };
    // `batch` is nearly full, so its pods must suit the servers with the least memory per core.
    let pool_memory = match name {
        "batch" => Bytes::gib(4 * u64::from(capacity.cores)),
        _ => capacity.memory,
    };

    for (pool_name, workload, per_worker, cpu, memory) in WORKLOADS {
        if pool_name != name {
            continue;
        }

        let pods = per_worker * workers as u64;
        let request = |total: u64, percent: u64, unit| {
            (total * percent / divisor / pods).next_multiple_of(unit)
        };
        for _ in 0..pods {
            let millicores = request(u64::from(capacity.cores) * 1000, cpu, 50);
            let memory = Bytes(request(pool_memory.0, memory, 256 << 20));
            cluster.add_pod(workload, PodController::Deployment, millicores, memory);
        }
    }

    for _ in 0..capacity.gpus * 3 / 8 {
        let pod = cluster.add_pod(
            "analytics/train",
            PodController::Deployment,
            100,
            Bytes::gib(1),
        );
        pod.gpus = 2;
    }
}

/// Gives `web` the consumers of its add-ons, a PDB, a pod with local data, one with a node selector and
/// a single replica.
fn deploy_web_extras(cluster: &mut SimCluster, pool: &Pool) {
    for (capability, name) in CONSUMERS {
        let consumers = cluster.addons.consumers.entry(capability).or_default();
        consumers.push(name.to_owned());
    }

    let workers = pool.with_role(Role::Worker).count();
    cluster.budgets.insert("shop/api".to_owned(), workers);
    let cache = cluster.add_pod("shop/cache", PodController::Deployment, 500, Bytes::gib(4));
    cache.local = true;

    // Only one worker can run the database, so removing it is predicted to cause an outage.
    if let Some(node) = cluster
        .nodes
        .values_mut()
        .filter(|node| !node.control_plane)
        .nth(1)
    {
        node.labels.insert("disk".to_owned(), "ssd".to_owned());
    }
    let database = cluster.add_pod("shop/db", PodController::Deployment, 500, Bytes::gib(2));
    database.node_selector = Some(("disk", "ssd"));

    // It takes a while to stop, so a shutdown with a short deadline has to kill it.
    let termination = Termination {
        grace_seconds: 120,
        ..Termination::default()
    };
    cluster
        .terminations
        .insert("shop/db".to_owned(), termination);
    cluster.exit_seconds.insert("shop/db".to_owned(), 25);

    // A drain starts the replacement of a single replica first.
    let admin = cluster.add_pod("shop/admin", PodController::Deployment, 0, Bytes(0));
    admin.node = worker_name(pool, 3);
}

/// Gives `lab` a PDB that blocks the drain of its first worker.
fn deploy_lab_extras(cluster: &mut SimCluster, pool: &Pool) {
    // A StatefulSet cannot start a second copy of its only pod, so the PDB never allows the eviction.
    let queue = cluster.add_pod("staging/queue", PodController::StatefulSet, 0, Bytes(0));
    queue.node = worker_name(pool, 0);
    cluster.budgets.insert("staging/queue".to_owned(), 1);
}

fn worker_name(pool: &Pool, index: usize) -> Option<String> {
    let (name, _) = pool.with_role(Role::Worker).nth(index)?;
    Some(name.to_string())
}

/// Adds the labels and volume claims of the pool's [`NAMESPACES`].
fn add_namespaces(cluster: &mut SimCluster, pool: &str) {
    for (pool_name, namespace, team, claims) in NAMESPACES {
        if pool_name != pool {
            continue;
        }

        let labels = [("team".to_owned(), team.to_owned())].into();
        cluster
            .namespace_labels
            .insert(namespace.to_owned(), labels);
        let claims = claims
            .iter()
            .map(|gib| (namespace.to_owned(), Bytes::gib(*gib)));
        cluster.volume_claims.extend(claims);
    }
}

/// Powers off the pool's second worker, as if that had happened [`OUTAGE_AGE`] ago.
fn fail_worker(world: &mut SimState, pool: &Pool) -> Option<()> {
    let (name, _) = pool.with_role(Role::Worker).nth(1)?;
    let since = world.clock.start() - OUTAGE_AGE;
    world.machines.get_mut(name)?.power = false;

    let id = world.cluster_of(pool.name.as_str())?;
    let cluster = world.clusters.get_mut(&id)?;
    cluster.nodes.get_mut(name.as_str())?.last_heartbeat = since;

    // Kubernetes replaces the pods of an unreachable node after five minutes.
    for pod in &mut cluster.pods {
        if pod.owner == PodController::Deployment && pod.node.as_deref() == Some(name.as_str()) {
            pod.terminates_at = Some(since);
        }
    }
    world.advance();
    Some(())
}
