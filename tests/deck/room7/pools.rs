//! Fixture pools: `web` is healthy, `batch` is growing and `lab` is degraded.

use std::{collections::BTreeMap, sync::Arc};

use pooldeck::{
    fleet::{
        Bytes, Capacity, ClusterStatus, Member, NodeStatus, Pool, Role, Repos,
        cluster::{Pressure, PressureKind, WarningEvent},
        pods::{EvictablePods, NamedPod},
    },
    store::{
        Store,
        record::{key, seen_key},
    },
};

use super::{ago, machine, name, see, write};

/// A pool of servers `sNN`: which of them are control planes, which work.
pub fn pool(text: &str, controls: &[u32], workers: &[u32]) -> Pool {
    let member = |n: &u32, role| {
        let server = name(&format!("s{n:02}"));
        let capacity = match role {
            Role::ControlPlane => Capacity::new(4, Bytes::gib(16)),
            Role::Worker => Capacity::new(12, Bytes::gib(47)),
        };
        let member = Member {
            role,
            machine: machine(&server),
            address: format!("10.7.0.{n}").parse().unwrap(),
            cidr_index: u16::try_from(*n).unwrap(),
            capacity,
            stale_routes: None,
        };
        (server, member)
    };
    let members: BTreeMap<_, _> = controls
        .iter()
        .map(|n| member(n, Role::ControlPlane))
        .chain(workers.iter().map(|n| member(n, Role::Worker)))
        .collect();
    let count = u32::try_from(workers.len()).unwrap();
    Pool {
        retired_cidr_indexes: std::collections::BTreeSet::new(),
        name: text.parse().unwrap(),
        desired: Capacity::new(12 * count, Bytes::gib(47 * u64::from(count))),
        version: "v1.33.13".to_owned(),
        pod_cidr: "10.16.0.0/16".parse().unwrap(),
        service_cidr: "10.17.0.0/16".parse().unwrap(),
        repos: Repos::default(),
        env: (text == "web").then(|| "PROD".to_owned()),
        protected: text == "web",
        generation: 3,
        members,
    }
}

fn nodes(pool: &Pool, req_millicores: u64, req_gib: u64) -> ClusterStatus {
    let nodes = pool.members.iter().map(|(server, member)| {
        let node = NodeStatus {
            ready: true,
            version: "v1.33.13".to_owned(),
            machine: member.machine.to_string(),
            allocatable_millicores: u64::from(member.capacity.cores) * 1000 - 200,
            allocatable_memory: Bytes(member.capacity.memory.0 - (1 << 30)),
            requested_millicores: req_millicores,
            requested_memory: Bytes::gib(req_gib),
            pods: 21,
            evictable: Some(Arc::new(EvictablePods {
                requests: vec![((req_millicores / 21, Bytes::gib(req_gib / 21)).into(), 21)],
                named: named(server.as_str()),
                ..EvictablePods::default()
            })),
            ..NodeStatus::default()
        };
        (server.to_string(), node)
    });
    ClusterStatus {
        last_seen: Some(ago(1)),
        last_attempt: None,
        error: None,
        nodes: nodes.collect(),
        pending: 0,
        pending_requests: pooldeck::fleet::pods::Resources::default(),
        pending_by_size: Vec::new(),
        warnings: Some(Vec::new()),
        budgets: Some(std::collections::BTreeMap::new()),
        volumes_known: true,
    }
}

/// Pods that lose something when their server leaves, or that a budget keeps there.
fn named(server: &str) -> Vec<NamedPod> {
    let pod = |name: &str, owner: Option<&str>, kept_by: &[&str]| NamedPod {
        name: name.to_owned(),
        owner: owner.map(str::to_owned),
        local_data: owner.is_some() && kept_by.is_empty(),
        blocked_by: kept_by.iter().map(|it| (*it).to_owned()).collect(),
        ..NamedPod::default()
    };
    match server {
        "s10" => vec![
            pod("cache/redis-0", Some("StatefulSet redis"), &[]),
            pod("cache/redis-3", Some("StatefulSet redis"), &[]),
        ],
        "s11" => vec![
            pod("build/runner-2", Some("Deployment runner"), &[]),
            pod("db/pg-1", Some("StatefulSet pg"), &["db/pg"]),
            pod("debug/shell", None, &[]),
        ],
        _ => Vec::new(),
    }
}

/// Adds the three to the store.
pub fn add(store: &dyn Store) {
    let web = pool("web", &[1, 2, 3], &[4, 5, 6, 7, 8, 9, 10, 11]);
    let mut batch = pool("batch", &[12], &[13, 14, 15, 16]);
    batch.desired = Capacity::new(48, Bytes::gib(188));
    let lab = pool("lab", &[19], &[20, 21, 22]);
    let seen_web = nodes(&web, 7250, 23);
    let mut seen_batch = nodes(&batch, 11_500, 1);
    seen_batch.nodes.remove("s15");
    seen_batch.nodes.remove("s16");
    let mut seen_lab = nodes(&lab, 3000, 10);
    seen_lab.pending = 2;
    if let Some(node) = seen_lab.nodes.get_mut("s21") {
        node.ready = false;
    }
    if let Some(node) = seen_lab.nodes.get_mut("s20") {
        node.pressures = vec![Pressure {
            kind: PressureKind::Disk,
            since: Some(ago(540)),
        }];
    }
    let warning = |reason: &str, object: &str, message: &str, count, seconds| WarningEvent {
        reason: reason.to_owned(),
        object: object.to_owned(),
        message: message.to_owned(),
        count,
        last: ago(seconds),
    };
    seen_lab.warnings = Some(vec![
        warning(
            "FailedScheduling",
            "pod build/runner-7",
            "0/4 nodes are available: 3 Insufficient cpu",
            12,
            30,
        ),
        warning(
            "EvictionThresholdMet",
            "node s20",
            "Attempting to reclaim ephemeral-storage",
            3,
            540,
        ),
    ]);
    seen_batch.warnings = None;
    see(
        store,
        [
            (seen_key::pool(&web.name), seen_web),
            (seen_key::pool(&batch.name), seen_batch),
            (seen_key::pool(&lab.name), seen_lab),
        ],
    );
    write(
        store,
        [web, batch, lab].map(|pool| (key::pool(&pool.name), pool)),
    );
}
