//! Creates ready-made pools in the simulator and the store, as completed runs would have left them.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use jiff::SignedDuration;
use pooldeck_model::{
    Bytes, Capacity, Claim, Cni, FlannelRelease, FleetId, Member, Pool, PoolName, Repos, Role,
    ServerName,
    addon::{AddonCatalog, AddonName, InstalledAddon},
    pool::{labels::PoolScheduling, release::DEFAULT_VERSION, settings::PoolSettings},
};
use pooldeck_planner::plan::config::flannel;
use pooldeck_state::store::{
    Commit, Store, StoreError, json,
    record::{ServerRecord, key},
    snapshot::Snapshot,
};

use crate::{
    cluster::{PodController, SimCluster, SimCni},
    fleet::{Anomalies, SimFleet, add_anomalies},
    host::{KubeadmState, Prepared},
    simulator::SimState,
};

/// Leaves room to grow within the 256 node CIDRs of a pool.
pub(crate) const MAX_WORKERS: usize = 200;

/// A pool to generate.
#[derive(Debug, Clone, Copy)]
pub struct PoolTemplate {
    pub name: &'static str,
    pub env: Option<&'static str>,
    pub protected: bool,
    pub workers: usize,
    /// Built-in add-ons, each with one setting or none.
    pub addons: &'static [(&'static str, Option<(&'static str, &'static str)>)],
}

/// Adds the default pools and anomalies. Pools already in the store take precedence.
pub fn populate(sim_fleet: &mut SimFleet, store: &dyn Store) -> Result<Vec<Pool>, StoreError> {
    let total = sim_fleet.inventory.len();
    let workers = |percent: usize, min| (total * percent / 100).clamp(min, MAX_WORKERS);
    let templates = [
        PoolTemplate {
            name: "web",
            env: Some("PROD"),
            protected: true,
            workers: workers(21, 2),
            addons: &[],
        },
        PoolTemplate {
            name: "batch",
            env: None,
            protected: true,
            workers: workers(13, 2),
            addons: &[],
        },
        PoolTemplate {
            name: "lab",
            env: None,
            protected: false,
            workers: workers(8, 1),
            addons: &[],
        },
    ];

    let anomalies = Anomalies {
        kinds: vec![
            Anomalies::FOREIGN_SERVICE,
            Anomalies::FOREIGN_CLUSTER,
            Anomalies::POWERED_OFF,
            Anomalies::CLOCK_SKEW,
        ],
        disabled: (total / 20).max(1),
    };
    populate_with(sim_fleet, store, &templates, &anomalies)
}

/// Like [`populate`], with the given pools and anomalies.
pub fn populate_with(
    sim_fleet: &mut SimFleet,
    store: &dyn Store,
    templates: &[PoolTemplate],
    anomalies: &Anomalies,
) -> Result<Vec<Pool>, StoreError> {
    populate_with_workloads(
        sim_fleet,
        store,
        templates,
        anomalies,
        deploy_test_workloads,
    )
}

/// Like [`populate_with`], with the pods that `deploy` adds to each cluster.
pub fn populate_with_workloads(
    sim_fleet: &mut SimFleet,
    store: &dyn Store,
    templates: &[PoolTemplate],
    anomalies: &Anomalies,
    deploy: fn(&mut SimCluster, &Pool),
) -> Result<Vec<Pool>, StoreError> {
    let pools = generate_pools(sim_fleet, templates, anomalies);
    install_pools(sim_fleet, store, pools, deploy)
}

/// Builds the record of each pool, with one control plane, and applies the anomalies to other servers.
pub(crate) fn generate_pools(
    sim_fleet: &mut SimFleet,
    templates: &[PoolTemplate],
    anomalies: &Anomalies,
) -> Vec<Pool> {
    // The pools take the large servers in order, and the anomalies take the next ones.
    let mut large = sim_fleet.large.clone().into_iter();
    let mut pools = Vec::new();
    for (number, template) in templates.iter().enumerate() {
        let workers: Vec<ServerName> = large.by_ref().take(template.workers).collect();
        let Ok(name) = template.name.parse() else {
            continue;
        };
        let Some(control_plane) = sim_fleet.small.get(number) else {
            continue;
        };

        let mut pool = pool(sim_fleet, name, number, control_plane, &workers);
        pool.settings.env = template.env.map(str::to_owned);
        pool.settings.protected = template.protected;
        let addons = template
            .addons
            .iter()
            .filter_map(|entry| addon(&pool, *entry));
        pool.addons = addons.collect();
        pools.push(pool);
    }
    add_anomalies(sim_fleet, &mut large, anomalies);
    pools
}

/// Stores the pools and creates their clusters. Returns the pools that the store then has.
pub(crate) fn install_pools(
    sim_fleet: &SimFleet,
    store: &dyn Store,
    mut pools: Vec<Pool>,
    deploy: fn(&mut SimCluster, &Pool),
) -> Result<Vec<Pool>, StoreError> {
    let before = Snapshot::read(store)?;

    // A store that has been used keeps its pools, and the simulator is set up to match them.
    if before.fleet.pools.is_empty() && before.inventory.servers.is_empty() {
        store.commit(&commit(sim_fleet, &pools)?)?;
    } else {
        pools = before.fleet.pools.into_values().collect();
    }
    for pool in &pools {
        install(sim_fleet, pool, &store.fleet(), deploy);
    }
    Ok(pools)
}

/// Builds the record of a pool with these members. `number` gives each pool its own CIDRs.
fn pool(
    sim_fleet: &SimFleet,
    name: PoolName,
    number: usize,
    control_plane: &ServerName,
    workers: &[ServerName],
) -> Pool {
    let number = u8::try_from(number).unwrap_or(0);
    let cidr = |second: u8| Ipv4Net::new_assert([10, second, 0, 0].into(), 16);

    let all = std::iter::once((control_plane, Role::ControlPlane))
        .chain(workers.iter().map(|name| (name, Role::Worker)));
    let members: BTreeMap<ServerName, Member> = all
        .filter_map(|(name, role)| Some((name.clone(), member(sim_fleet, name, role)?)))
        .collect();

    let mut pool = Pool {
        name,
        desired: pooldeck_model::Size::default(),
        control_planes: 1,
        endpoint: pooldeck_model::Endpoint::Hosts,
        adopted: false,
        external_etcd: false,
        version: DEFAULT_VERSION.to_owned(),
        pod_cidr: cidr(100 + number),
        service_cidr: cidr(200 + number),
        cni: Cni::Flannel,
        flannel: FlannelRelease::LATEST,
        addons: std::collections::BTreeMap::new(),
        repos: Repos::default(),
        settings: PoolSettings::initial(false),
        scheduling: PoolScheduling::default(),
        schedules: BTreeMap::new(),
        adjustment: None,
        security: pooldeck_model::pool::security::PoolSecurity {
            is_unverified: false,
            has_default_flags: true,
            hardened: false,
            oidc: None,
        },
        generation: 1,
        members,
    };

    // The desired size is the actual one, rounded down to whole GiB.
    let capacity = pool.installed_capacity();
    pool.desired = Capacity::new(capacity.cores, Bytes(capacity.memory.0 >> 30 << 30)).into();
    pool
}

/// Builds the record of a member from its host.
pub(crate) fn member(sim_fleet: &SimFleet, name: &ServerName, role: Role) -> Option<Member> {
    sim_fleet.sim.machine(name, |host| Member {
        role,
        machine: host.hardware.machine.clone(),
        address: host.hardware.address.into(),
        capacity: host.hardware.capacity,
    })
}

/// Returns the record of a completely installed built-in add-on.
fn addon(
    pool: &Pool,
    (name, setting): (&str, Option<(&str, &str)>),
) -> Option<(AddonName, InstalledAddon)> {
    let name = name.parse().ok()?;
    let settings = setting.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let rendered = AddonCatalog::default()
        .get(&name)?
        .render(pool, &settings.into_iter().collect());

    let installed = InstalledAddon {
        complete: true,
        ..rendered.ok()?.record
    };
    Some((name, installed))
}

/// Creates the pool's cluster, host state and workloads.
fn install(sim_fleet: &SimFleet, pool: &Pool, fleet: &FleetId, deploy: fn(&mut SimCluster, &Pool)) {
    sim_fleet.sim.with(|world| {
        let Some((control_plane, _)) = pool.with_role(Role::ControlPlane).next() else {
            return;
        };

        let id = world.create_cluster(pool.name.as_str(), control_plane);
        if let Some(cluster) = world.clusters.get_mut(&id) {
            let voters = pool.with_role(Role::ControlPlane);
            cluster.etcd = voters.map(|(name, _)| (name.clone(), true)).collect();
        }

        let now = world.now();
        for (name, member) in &pool.members {
            install_member(world, pool, fleet, id, name, member);
            world.register(name);
        }

        if let Some(cluster) = world.clusters.get_mut(&id) {
            cluster.config = [
                ("kubernetesVersion", pool.version.clone()),
                ("podSubnet", pool.pod_cidr.to_string()),
                ("serviceSubnet", pool.service_cidr.to_string()),
            ]
            .into();
            cluster.cni = match pool.cni {
                Cni::Flannel => Some(SimCni::Flannel(
                    flannel::images(&pool.repos, pool.flannel).join(" "),
                )),
                Cni::Calico | Cni::Cilium => Some(SimCni::Other),
                Cni::None => None,
            };
            cluster.addons = crate::addons::SimAddons::of(pool);
            for node in cluster.nodes.values_mut() {
                node.annotations
                    .insert("pooldeck/joined".to_owned(), "true".to_owned());
            }
            deploy(cluster, pool);
        }

        // Schedule the pods, and skip their start-up time.
        world.advance();
        if let Some(cluster) = world.clusters.get_mut(&id) {
            for pod in &mut cluster.pods {
                pod.ready_at = now;
            }
        }
    });
}

/// Adds every kind of pod that a drain treats differently.
fn deploy_test_workloads(cluster: &mut SimCluster, pool: &Pool) {
    let workers = pool.with_role(Role::Worker).count();
    let millicores = u64::from(pool.capacity().cores) * 1000 / (workers.max(1) as u64 * 10);

    // Pods that lose data when evicted: two with an emptyDir, and a bare one.
    for _ in 0..2 {
        let cache = cluster.add_pod("cache/redis", PodController::Deployment, 0, Bytes(64 << 20));
        cache.local = true;
    }
    cluster.add_pod("debug/shell", PodController::None, 0, Bytes(0));

    for (workload, per_worker, has_budget) in [
        ("shop/frontend", 3, false),
        ("shop/api", 2, true),
        ("db/pg", 1, true),
    ] {
        for _ in 0..per_worker * workers {
            cluster.add_pod(
                workload,
                PodController::Deployment,
                millicores,
                Bytes(1 << 30),
            );
        }
        if has_budget {
            cluster.budgets.insert(
                workload.to_owned(),
                (per_worker * workers).saturating_sub(2),
            );
        }
    }
}

/// Gives a host the state that the claim, prepare, and init or join steps leave.
fn install_member(
    world: &mut SimState,
    pool: &Pool,
    fleet: &FleetId,
    cluster: u64,
    name: &ServerName,
    member: &Member,
) {
    let now = world.now();
    let Some(machine) = world.machines.get_mut(name) else {
        return;
    };

    let disk = &mut machine.disk;
    disk.claim = Some(Claim {
        fleet: fleet.0.clone(),
        store: "demo".to_owned(),
        holder: "demo".to_owned(),
        pool: pool.name.to_string(),
        role: member.role.as_str().to_owned(),
        run: "0".to_owned(),
        server: name.to_string(),
        at: now.to_string(),
        ..Claim::default()
    });

    let addresses: Vec<_> = pool
        .with_role(Role::ControlPlane)
        .map(|(_, control_plane)| control_plane.address.to_string())
        .collect();
    disk.prepared = Some(Prepared {
        version: pool.version.clone(),
        endpoint: format!("{} {}", addresses.join(" "), pool.internal_name()),
        role: member.role.as_str().to_owned(),
    });
    disk.packages = Some(pool.version.clone());

    // Vary the age, so that the oldest pool's certificates expire within weeks.
    let age = i64::try_from(cluster * 151 % 330).unwrap_or(0);
    disk.kubernetes = Some(KubeadmState {
        cluster,
        pool: pool.name.to_string(),
        role: member.role,
        finished: true,
        startup_taint: false,
        since: now - SignedDuration::from_hours(24 * (30 + age)),
    });
    disk.etcd = member.role == Role::ControlPlane;
    if pool.settings.env.is_some() && disk.etcd {
        disk.record_backup(now - SignedDuration::from_hours(3));
    }

    disk.markers.extend([
        "kubernetes",
        if disk.etcd { "initialised" } else { "joined" },
    ]);
    disk.kubelet = true;
    machine.boot.kubelet = true;
}

/// Builds the store records for the pools and their members.
fn commit(sim_fleet: &SimFleet, pools: &[Pool]) -> Result<Commit, StoreError> {
    let mut commit = Commit::default();
    for pool in pools {
        commit
            .writes
            .insert(key::pool(&pool.name), Some(json(pool)?));

        for (name, member) in &pool.members {
            let record = ServerRecord {
                machine: Some(member.machine.clone()),
                generation: 1,
                hardware: sim_fleet
                    .sim
                    .machine(name, |host| host.hardware.id())
                    .unwrap_or_default(),
                last_inventory_entry: sim_fleet.inventory.get(name).cloned(),
                ..ServerRecord::default()
            };
            commit
                .writes
                .insert(key::server(name), Some(json(&record)?));
        }
    }

    // Revision 0 makes the commit fail if any of these records exists.
    commit.reads = commit.writes.keys().map(|key| (key.clone(), 0)).collect();
    Ok(commit)
}
