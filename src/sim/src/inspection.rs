//! Generates the output of `inspect-control-plane.sh` and `diagnose-node.sh`, so that the real parsers
//! are exercised.

use std::sync::Arc;

use pooldeck_model::{
    Pool, Role, Script, ServerName,
    cluster::control_plane::{ControlPlaneStatus, DEFAULT_ETCD_QUOTA, Inspection},
};
use serde_json::json;

use crate::{cluster::SimCluster, host::SimHost, simulator::SimState};

/// Returns what the captain would find now on the pool's first control plane.
pub fn of(world: &SimState, pool: &Pool) -> Option<Arc<Inspection>> {
    let (server, _) = pool.with_role(Role::ControlPlane).next()?;
    let output = output(world, server, &ControlPlaneStatus::script(pool));
    let (at, result) = (world.now(), ControlPlaneStatus::parse(&output, pool));
    Some(Arc::new(Inspection { at, result }))
}

/// Returns the script's output on `server`.
pub fn output(world: &SimState, server: &ServerName, script: &Script) -> String {
    let host = world.machines.get(server);
    let joined = host.and_then(|it| it.disk.kubernetes.as_ref().filter(|_| it.disk.etcd));
    let Some((id, cluster)) = joined.and_then(|it| world.clusters.get_key_value(&it.cluster))
    else {
        return "cannot read /etc/kubernetes/admin.conf".to_owned();
    };
    let record = |subject: &str, is_ok| {
        format!(
            "{subject} {}",
            if is_ok {
                "ok ok"
            } else {
                "failed connection refused"
            }
        )
    };
    let addresses = script.env["POOLDECK_CONTROL_PLANES"].split_whitespace();
    let mut lines: Vec<_> = addresses
        .map(|address| {
            record(
                &format!("api/{address}"),
                world.api_at(address) == Some(*id),
            )
        })
        .collect();
    // An operator's load balancer is assumed to work.
    let vip = script.env["POOLDECK_API"].strip_suffix(":8443");
    let holds = |host: &SimHost, vip| {
        let balancer = host.disk.load_balancer.as_ref();
        host.is_up(world.now())
            && !host.boot.keepalived_stopped
            && balancer.is_some_and(|it| it.addresses.iter().any(|it| it == vip))
    };
    let is_held = vip.is_none_or(|vip| world.machines.values().any(|it| holds(it, vip)));
    lines.push(record("endpoint", is_held));
    lines.extend(etcd_lines(world, *id, cluster));
    if world.api_on(server).is_some() {
        lines.extend(object_lines(world, cluster, script));
    }
    lines.push("end".to_owned());
    lines.join("\n")
}

/// Returns the states of the gates, and the pod counts of the workloads, that `script` asks for.
fn object_lines(world: &SimState, cluster: &SimCluster, script: &Script) -> Vec<String> {
    let variable = |name| script.env.get(name).map_or("", String::as_str);
    let gates = variable("POOLDECK_GATES").lines().enumerate();
    let gates = gates.map(|(index, record)| {
        let name = record.split(' ').nth(2).unwrap_or_default();
        let state = if cluster.missing_objects.contains(&name) {
            format!("invalid {name} (not found)")
        } else if record.starts_with("job ") {
            format!("exists cronjob/{name}")
        } else if cluster.closed_gates.contains_key(name) {
            format!("closed {name} (degraded)")
        } else {
            format!("open {name} (healthy)")
        };
        format!("gate/{index} ok {state}")
    });
    let workloads = variable("POOLDECK_WORKLOADS")
        .split_whitespace()
        .map(|workload| {
            let name = workload.replacen("/Deployment/", "/", 1);
            let (available, wanted) = cluster.ready_count(&name, world.now());
            format!("workload/{workload} ok {wanted} {available}")
        });
    gates.chain(workloads).collect()
}

fn etcd_lines(world: &SimState, id: u64, cluster: &SimCluster) -> Vec<String> {
    let now = world.now();
    let entry = |id: u64, name: &str, host: &dyn std::fmt::Display, votes: bool| json!({"ID": id.to_string(), "name": name, "peerURLs": [format!("https://{host}:2380")], "isLearner": !votes});
    let hosts = cluster
        .etcd
        .keys()
        .filter_map(|name| world.machines.get(name));
    let own = hosts.clone().map(|it| {
        let hardware = &it.hardware;
        entry(
            member_id(it),
            hardware.name.as_str(),
            &hardware.address,
            cluster.etcd[&hardware.name],
        )
    });
    let stale = cluster
        .stale_members
        .iter()
        .map(|(id, host)| entry(*id, "", host, true));
    let running: Vec<_> = hosts
        .filter(|it| it.disk.etcd && it.serves_in(id, now))
        .collect();
    let Some(first) = running.first() else {
        return vec!["members failed connection refused".to_owned()];
    };
    let has_quorum = cluster.has_quorum(id, &world.machines, now);
    let leader = if has_quorum { member_id(first) } else { 0 };
    let mut lines = vec![format!(
        "members ok {}",
        json!({"members": own.chain(stale).collect::<Vec<_>>()})
    )];
    if has_quorum {
        let alarms: Vec<_> = cluster
            .etcd_alarm
            .iter()
            .map(|it| json!({"alarm": it}))
            .collect();
        lines.push(format!("alarms ok {}", json!({"alarms": alarms})));
    }
    lines.extend(running.iter().map(|host| {
        let status = json!({
            "header": {"member_id": member_id(host).to_string()},
            "leader": leader.to_string(),
            "dbSize": cluster.etcd_size.0.to_string(),
            "dbSizeQuota": DEFAULT_ETCD_QUOTA.0.to_string(),
        });
        format!("member/{} ok {status}", host.hardware.address)
    }));
    lines
}

/// An ID of zero would mean "no leader".
const fn member_id(host: &SimHost) -> u64 {
    host.hardware.seed | 1 << 63
}

/// Returns the output of `assets/steps/diagnose-node.sh` on `host`.
pub fn evidence(host: &SimHost) -> String {
    const MANIFEST: &str = "/etc/kubernetes/manifests/kube-apiserver.yaml";
    let mut lines = Vec::new();
    if !host.boot.kubelet {
        lines.push("unit kubelet stopped".to_owned());
    }
    if host.faults.damaged_etcd {
        lines.push("container kube-apiserver 1 error creating leases".to_owned());
        lines.push("container etcd 2 failed to open database".to_owned());
    } else if host.faults.edited_manifest {
        lines.push("container kube-apiserver 1 unknown flag: --verbose".to_owned());
        lines.push(format!("changed {MANIFEST}\ndiff {MANIFEST} + --verbose"));
    }
    lines.push("end".to_owned());
    lines.join("\n")
}
