//! Generates the output of `inspect-control-plane.sh` and `diagnose-node.sh`, so that the real parsers
//! are exercised.

use std::{fmt::Display, sync::Arc};

use pooldeck_model::{
    Pool, Role, Script, ServerName,
    cluster::control_plane::{ControlPlaneStatus, DEFAULT_ETCD_QUOTA, Inspection},
    pool::release::Releases,
};
use serde_json::json;

use crate::{cluster::SimCluster, host::SimHost, simulator::SimState};

/// Returns what the captain would find now on the pool's first control plane.
pub fn of(world: &SimState, pool: &Pool) -> Option<Arc<Inspection>> {
    let (server, _) = pool.with_role(Role::ControlPlane).next()?;
    let output = output(world, server, &ControlPlaneStatus::script(pool));
    let at = world.now();
    let result = ControlPlaneStatus::parse(&output, pool);
    Some(Arc::new(Inspection { at, result }))
}

/// Returns the output of `inspect-control-plane.sh` on `server`.
pub fn output(world: &SimState, server: &ServerName, script: &Script) -> String {
    let control_plane = world.machines.get(server).filter(|host| host.disk.etcd);
    let joined = control_plane.and_then(|host| host.disk.kubernetes.as_ref());
    let Some((id, cluster)) =
        joined.and_then(|kubeadm| world.clusters.get_key_value(&kubeadm.cluster))
    else {
        return "cannot read /etc/kubernetes/admin.conf".to_owned();
    };

    let mut lines = Vec::new();
    for address in script.env["POOLDECK_CONTROL_PLANES"].split_whitespace() {
        let answers = world.api_at(address) == Some(*id);
        lines.push(reachability_line(&format!("api/{address}"), answers));
        if answers {
            lines.push(api_metrics_line(address, cluster));
        }
    }

    // An operator's load balancer is assumed to work.
    let vip = script.env["POOLDECK_API"].strip_suffix(":8443");
    let answers = vip.is_none_or(|vip| is_vip_held(world, vip));
    lines.push(reachability_line("endpoint", answers));

    lines.extend(etcd_lines(world, *id, cluster));
    lines.push("end".to_owned());
    lines.join("\n")
}

fn reachability_line(subject: &str, answers: bool) -> String {
    if answers {
        format!("{subject} ok ok")
    } else {
        format!("{subject} failed connection refused")
    }
}

/// Returns whether any running keepalived is configured with the virtual IP.
fn is_vip_held(world: &SimState, vip: &str) -> bool {
    world.machines.values().any(|host| {
        let balancer = host.disk.load_balancer.as_ref();
        host.is_up(world.now())
            && !host.boot.keepalived_stopped
            && balancer
                .is_some_and(|balancer| balancer.addresses.iter().any(|address| address == vip))
    })
}

/// Returns an entry of etcd's member list.
fn member_entry(id: u64, name: &str, host: &dyn Display, votes: bool) -> serde_json::Value {
    json!({
        "ID": id.to_string(),
        "name": name,
        "peerURLs": [format!("https://{host}:2380")],
        "isLearner": !votes,
    })
}

/// Returns etcd's member list, its alarms, and the status of each running member. The first of those
/// is the leader. Without quorum, there is no leader and the alarms cannot be read.
fn etcd_lines(world: &SimState, id: u64, cluster: &SimCluster) -> Vec<String> {
    let now = world.now();
    let hosts = cluster
        .etcd
        .keys()
        .filter_map(|name| world.machines.get(name));

    let own = hosts.clone().map(|host| {
        let hardware = &host.hardware;
        member_entry(
            member_id(host),
            hardware.name.as_str(),
            &hardware.address,
            cluster.etcd[&hardware.name],
        )
    });
    let stale = cluster
        .stale_members
        .iter()
        .map(|(id, host)| member_entry(*id, "", host, true));

    let running: Vec<_> = hosts
        .filter(|host| host.disk.etcd && host.serves_in(id, now))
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
            .map(|alarm| json!({"alarm": alarm}))
            .collect();
        lines.push(format!("alarms ok {}", json!({"alarms": alarms})));
    }

    lines.extend(running.iter().map(|host| {
        let status = json!({
            "header": {"member_id": member_id(host).to_string()},
            "leader": leader.to_string(),
            "dbSize": cluster.etcd_size.0.to_string(),
            "dbSizeQuota": DEFAULT_ETCD_QUOTA.0.to_string(),
            "version": etcd_version(cluster),
        });
        format!("member/{} ok {status}", host.hardware.address)
    }));
    lines
}

/// Returns the version of etcd that kubeadm installs with the cluster's version of Kubernetes.
fn etcd_version(cluster: &SimCluster) -> String {
    let releases = Releases::default();
    let version = cluster.config.get("kubernetesVersion");
    let version = version.and_then(|version| releases.parse(version).ok());
    let etcd = version.and_then(|version| releases.of(&version)?.etcd());
    etcd.map(|etcd| etcd.to_string()).unwrap_or_default()
}

/// Returns the record with an API server's counters. Each stall of etcd fails seven of its checks.
fn api_metrics_line(address: &str, cluster: &SimCluster) -> String {
    let failed = r#"kubernetes_healthchecks_total{name="etcd",status="error",type="readyz"}"#;
    let count = cluster.etcd_stalls * 7;
    format!("api-metrics/{address} ok process_start_time_seconds 1;{failed} {count}")
}

/// Derives an etcd member ID from the host. The top bit is set because zero means "no leader".
pub const fn member_id(host: &SimHost) -> u64 {
    host.hardware.seed | 1 << 63
}

/// Returns the output of `assets/steps/standalone/diagnose-node.sh` on `host`.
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
