//! Synthetic fleets of any size.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
};

use jiff::Timestamp;
use pooldeck_model::{
    Bytes, Capacity, Claim, ClusterStatus, Cni, ConnectError, ConnectErrorKind, ExpectedHardware,
    Facts, FileLocation, FlannelRelease, MachineId, Member, NodeStatus, Pool, Repos, Role, Server,
    ServerName, ServerStatus, SshAccess, Usage,
    cluster::{
        pods::{EvictablePods, NamedPod},
        scheduling::{PodTemplate, Workload},
    },
    pool::settings::PoolSettings,
    usage::{HistoryRange, UsageHistory, UsageScope, Utilization},
};
use pooldeck_state::store::{
    Commit, Store,
    heartbeat::CaptainStatus,
    record::{InventoryRecord, cache_key, key},
    usage,
};
use serde::Serialize;

const POOLS: usize = 12;
const WORKERS: usize = 14;
/// The captain's fleet-wide rate limit.
const PROBES_PER_SECOND: u32 = 50;

/// Returns an inventory of the same servers, pointing at a closed port.
pub fn inventory(servers: usize) -> String {
    let host = |n| {
        format!(
            "    {}: {{ ansible_host: 127.1.{}.{} }}\n",
            name(n),
            n / 100,
            n % 100 + 1
        )
    };
    let hosts: String = (0..servers).map(host).collect();
    format!("all:\n  vars: {{ ansible_port: 1, pooldeck_use: true }}\n  hosts:\n{hosts}")
}

fn text(value: &impl Serialize) -> String {
    serde_json::to_string(value).unwrap()
}

fn name(n: usize) -> ServerName {
    format!("s{n:05}").parse().unwrap()
}

/// Returns the IPv4 address of a server, which its facts and its pool must agree on.
fn octets(name: &ServerName) -> [u8; 4] {
    let [high, low] = name.as_str()[1..].parse::<u16>().unwrap().to_be_bytes();
    [10, 8, high, low]
}

fn capacity() -> Capacity {
    Capacity::new(16, Bytes::gib(63))
}

/// Fills the store with twelve pools and `servers` servers, all reachable or all unreachable.
pub fn fill(store: &dyn Store, servers: u32, now: Timestamp, reachable: bool) {
    let names: Vec<ServerName> = (0..servers as usize).map(name).collect();
    let record = InventoryRecord {
        servers: names
            .iter()
            .map(|name| (name.clone(), server(name)))
            .collect(),
        path: "inventory".to_owned(),
        loaded_at: Some(now),
        ..InventoryRecord::default()
    };
    let mut writes = BTreeMap::from([(key::INVENTORY.to_owned(), Some(text(&record)))]);
    let mut cache: BTreeMap<String, Option<String>> = names
        .iter()
        .map(|name| {
            (
                cache_key::server(name),
                Some(text(&server_status(store, name, now, 1, reachable))),
            )
        })
        .collect();
    for n in 0..POOLS {
        let members = &names[n * (WORKERS + 1)..(n + 1) * (WORKERS + 1)];
        let pool = pool(n, members);
        let cluster = cluster(&pool, now);
        writes.insert(key::pool(&pool.name), Some(text(&pool)));
        cache.insert(cache_key::pool(&pool.name), Some(text(&cluster)));
    }
    cache.insert(cache_key::CAPTAIN.to_owned(), Some(text(&captain(now))));
    let commit = Commit {
        writes,
        ..Commit::default()
    };
    store.commit(&commit).unwrap();
    store.write_cache(&cache).unwrap();
}

/// Writes what a captain observes in one second, with different usage in every probe.
pub fn record_second(store: &dyn Store, servers: u32, second: u32) {
    let now = Timestamp::now();
    let mut values = BTreeMap::from([(cache_key::CAPTAIN.to_owned(), Some(text(&captain(now))))]);
    for probe in second * PROBES_PER_SECOND..(second + 1) * PROBES_PER_SECOND {
        let name = name((probe % servers) as usize);
        let status = server_status(store, &name, now, noise(probe), true);
        values.insert(cache_key::server(&name), Some(text(&status)));
    }
    let members: Vec<ServerName> = (0..POOLS * (WORKERS + 1)).map(name).collect();
    let history = second
        .is_multiple_of(30)
        .then(|| history(store, now, second / 30));
    for (n, members) in members.chunks(WORKERS + 1).enumerate() {
        let pool = pool(n, members);
        if second.is_multiple_of(10) {
            values.insert(
                cache_key::pool(&pool.name),
                Some(text(&cluster(&pool, now))),
            );
        }
        if let Some(history) = &history {
            values.extend(usage::entries(&UsageScope::Pool(pool.name), history));
        }
    }
    store.write_cache(&values).unwrap();
}

/// Returns a repeatable pseudo-random number below 160.
fn noise(seed: u32) -> u32 {
    let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(seed);
    u32::try_from(hash % 160).unwrap()
}

/// Returns an hour of usage that has scrolled by `offset` points.
fn history(store: &dyn Store, now: Timestamp, offset: u32) -> UsageHistory {
    let (mut history, step) = (UsageHistory::default(), HistoryRange::Hour.step());
    for point in 0..=HistoryRange::POINTS {
        let at = now - step * i32::from(HistoryRange::POINTS - point);
        let status = server_status(store, &name(0), at, noise(offset + u32::from(point)), true);
        history.record(at, Utilization::of_server(&status, at), step);
    }
    history
}

fn server(name: &ServerName) -> Server {
    Server {
        name: name.clone(),
        inventory_name: None,
        access: SshAccess {
            host: name.to_string(),
            port: None,
            user: None,
            key_file: None,
            sudo: true,
            sudo_password: false,
            options: Vec::new(),
            host_key: None,
        },
        enabled: true,
        zone: Some(format!("r{}", &name.as_str()[5..])),
        labels: BTreeMap::new(),
        taints: Vec::new(),
        ignores_gpus: false,
        allowed_services: Vec::new(),
        expected: ExpectedHardware::default(),
        keeps_sudo_password: false,
        node_address: None,
        bmc: None,
        repos: Repos::default(),
        location: FileLocation::default(),
    }
}

fn server_status(
    store: &dyn Store,
    name: &ServerName,
    now: Timestamp,
    variation: u32,
    reachable: bool,
) -> ServerStatus {
    let number: u16 = name.as_str()[1..].parse().unwrap();
    let n = usize::from(number) / (WORKERS + 1);
    let claim = (n < POOLS).then(|| Claim {
        fleet: store.fleet().0,
        pool: format!("pool{n:02}"),
        ..Claim::default()
    });
    let address = octets(name).into();
    let error = (!reachable)
        .then(|| ConnectError::new(ConnectErrorKind::Unreachable, "Connection timed out", now));
    ServerStatus {
        last_attempt: Some(now),
        last_seen: reachable.then_some(now),
        facts_at: reachable.then_some(now),
        error,
        facts: reachable.then(|| Facts {
            hostname: name.to_string(),
            claim,
            machine: Some(MachineId(name.to_string())),
            capacity: capacity(),
            os: "debian12".to_owned(),
            kernel: "6.1.0-40-amd64".to_owned(),
            root: true,
            arch: "x86_64".to_owned(),
            cgroup: 2,
            resolves_itself: true,
            disk_total: Bytes::gib(800),
            disk_free: Bytes::gib(700),
            ssh_address: Some(address),
            addresses: vec![format!("{address}/16")],
            ..Facts::default()
        }),
        usage: reachable.then(|| Usage {
            cpu: Some(u64::from(variation * 7 % 160) * 100),
            cpu_times: None,
            load: f64::from(variation * 7 % 160) / 10.0,
            memory: Some(Bytes::gib(u64::from(variation * 5 % 40 + 1))),
            uptime: u64::try_from(now.as_second()).unwrap() - 1_700_000_000,
        }),
        ..ServerStatus::default()
    }
}

fn pool(n: usize, names: &[ServerName]) -> Pool {
    let member = |(slot, server): (u16, &ServerName)| {
        let member = Member {
            role: if slot == 0 {
                Role::ControlPlane
            } else {
                Role::Worker
            },
            machine: MachineId(server.to_string()),
            address: octets(server).into(),
            capacity: capacity(),
        };
        (server.clone(), member)
    };
    Pool {
        name: format!("pool{n:02}").parse().unwrap(),
        desired: Capacity::new(16, Bytes::gib(63)).into(),
        control_planes: 1,
        endpoint: pooldeck_model::Endpoint::Hosts,
        adopted: false,
        schedules: std::collections::BTreeMap::new(),
        adjustment: None,
        external_etcd: false,
        version: "v1.37.3".to_owned(),
        pod_cidr: "10.16.0.0/16".parse().unwrap(),
        service_cidr: "10.17.0.0/16".parse().unwrap(),
        cni: Cni::Flannel,
        flannel: FlannelRelease::LATEST,
        addons: std::collections::BTreeMap::new(),
        repos: Repos::default(),
        settings: PoolSettings {
            env: Some("PROD".to_owned()),
            ..PoolSettings::initial(false)
        },
        scheduling: pooldeck_model::pool::labels::PoolScheduling::default(),
        security: pooldeck_model::pool::security::PoolSecurity::default(),
        generation: 1,
        members: (0..).zip(names).map(member).collect(),
    }
}

/// Four pods with local data.
fn node_pods(server: &str) -> EvictablePods {
    let named = |n| NamedPod {
        name: format!("shop-production/frontend-7d9f8b6c54-{server}{n}"),
        owner: Some("Deployment frontend".to_owned()),
        local_data: true,
        ..NamedPod::default()
    };
    EvictablePods {
        named: (0..4).map(named).collect(),
        ..EvictablePods::default()
    }
}

fn cluster(pool: &Pool, now: Timestamp) -> ClusterStatus {
    let nodes = pool.members.iter().map(|(server, member)| {
        let node = NodeStatus {
            ready: true,
            version: "v1.37.3".to_owned(),
            machine: member.machine.to_string(),
            allocatable_millicores: 15_800,
            allocatable_memory: Bytes::gib(62),
            requested_millicores: 7000,
            requested_memory: Bytes::gib(20),
            pods: 21,
            placed: (0..4).map(|id| (id, 5)).collect(),
            evictable: Some(Arc::new(node_pods(server.as_str()))),
            ..NodeStatus::default()
        };
        (server.to_string(), node)
    });
    ClusterStatus {
        broken_webhooks: Some(Vec::new()),
        inspection: Some(pooldeck_model::cluster::control_plane::Inspection::healthy(
            pool, now,
        )),
        last_seen: Some(now),
        last_attempt: None,
        error: None,
        nodes: nodes.collect(),
        pending: 0,
        pending_since: None,
        templates: Arc::new(
            (1..5)
                .map(|n| PodTemplate {
                    workload: Workload::new("Deployment", &format!("shop-production/app{n}")),
                    requests: (140 * n, Bytes::gib(1)).into(),
                    ..PodTemplate::default()
                })
                .collect(),
        ),
        pending_requests: pooldeck_model::cluster::pods::Resources::default(),
        warnings: Some(Vec::new()),
        budgets: Some(std::collections::BTreeMap::new()),
        volumes_known: true,
        ..ClusterStatus::default()
    }
}

fn captain(now: Timestamp) -> CaptainStatus {
    CaptainStatus {
        holder: "ops1 on jump1".to_owned(),
        host: "jump1".to_owned(),
        pid: 812,
        at: now,
        until_idle: false,
        forwarded_agent: false,
        networks: Vec::new(),
        machine: None,
        store_free: Some(Bytes::gib(80)),
        ..CaptainStatus::default()
    }
}
