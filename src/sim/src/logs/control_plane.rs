//! The logs of etcd, the API server, the scheduler and the controller manager.

use jiff::Timestamp;

use super::SimLog;
use crate::{
    cluster::{NODE_MONITOR_GRACE, PodController, SimCluster},
    inspection::member_id,
};

/// The API server's default `--etcd-compaction-interval`.
const COMPACTION_SECONDS: i64 = 300;

pub fn etcd(log: &mut SimLog<'_>, cluster: &SimCluster) {
    let started = log.started;
    let member = format!(r#""local-member-id":"{:x}""#, member_id(log.host));
    zap(log, started, "info", "starting etcd server", &member);
    if log.host.faults.damaged_etcd {
        let fields = r#""path":"/var/lib/etcd/member/snap/db","error":"invalid database""#;
        zap(log, started, "panic", "failed to open database", fields);
        return;
    }
    let address = format!(r#""address":"{}:2379""#, log.host.hardware.address);
    zap(
        log,
        started,
        "info",
        "serving client traffic securely",
        &address,
    );

    for at in log.every(COMPACTION_SECONDS, started) {
        let fields = format!(
            r#""compact-revision":{},"took":"{}ms","current-db-size-bytes":{}"#,
            at.as_second() % 100_000_000 * 3,
            12 + log.number(at, 30),
            cluster.etcd_size.0
        );
        zap(log, at, "info", "finished scheduled compaction", &fields);
    }

    let world = log.world;
    let own_name = log.node();
    for name in cluster.etcd.keys().filter(|name| name.as_str() != own_name) {
        let Some((peer, node)) = world
            .machines
            .get(name)
            .zip(cluster.nodes.get(name.as_str()))
        else {
            continue;
        };

        let id = format!(r#""remote-peer-id":"{:x}""#, member_id(peer));
        if peer.is_up(world.now()) && !peer.faults.damaged_etcd {
            zap(
                log,
                peer.up_from,
                "info",
                "established TCP streaming connection with remote peer",
                &id,
            );
            continue;
        }
        let fields = format!(
            r#"{id},"error":"dial tcp {}:2380: i/o timeout""#,
            node.address
        );
        for at in log.every(5, node.last_heartbeat) {
            zap(log, at, "warn", "prober detected unhealthy status", &fields);
        }
    }
}

/// Adds a message in etcd's format. `fields` are the further members of the JSON object.
fn zap(log: &mut SimLog<'_>, at: Timestamp, level: &str, message: &str, fields: &str) {
    let at = at.max(log.started);
    log.write(
        at,
        format!(r#"{{"level":"{level}","ts":"{at:.6}","msg":"{message}",{fields}}}"#),
    );
}

pub fn api_server(log: &mut SimLog<'_>, cluster: &SimCluster) {
    let version = format!("Version: {}", log.version());
    log.klog(log.started, 'I', "server.go:150", &version);
    if let Some(error) = log.host.faults.api_server_error() {
        log.write(log.started, format!("Error: {error}"));
        return;
    }
    log.klog(
        log.started,
        'I',
        "secure_serving.go:211",
        "Serving securely on [::]:6443",
    );

    if let Some(cidr) = cluster.config.get("serviceSubnet") {
        let updated = format!("updated ClusterIP allocator for Service CIDR {cidr}");
        for at in log.every(600, log.started) {
            log.klog(at, 'I', "cidrallocator.go:277", &updated);
        }
    }
    if cluster.has_metrics_server() {
        let added = "Adding GroupVersion metrics.k8s.io v1beta1 to ResourceManager";
        for at in log.every(60, log.started) {
            log.klog(at, 'I', "handler.go:288", added);
        }
    }
}

/// Logs a component's leader election, and returns whether this host has won it. The first control
/// plane with a working API server does.
fn elect_leader(log: &mut SimLog<'_>, cluster: &SimCluster, component: &str) -> bool {
    let attempt = format!("attempting to acquire leader lease kube-system/{component}...");
    log.klog(log.started, 'I', "leaderelection.go:257", &attempt);

    let leader = cluster
        .etcd
        .keys()
        .find(|name| log.world.api_on(name).is_some());
    if leader != Some(&log.host.hardware.name) {
        return false;
    }

    let acquired = format!("successfully acquired lease kube-system/{component}");
    log.klog(log.started, 'I', "leaderelection.go:271", &acquired);
    true
}

pub fn scheduler(log: &mut SimLog<'_>, cluster: &SimCluster) {
    let starting = format!(
        r#""Starting Kubernetes Scheduler" version="{}""#,
        log.version()
    );
    log.klog(log.started, 'I', "server.go:175", &starting);
    if !elect_leader(log, cluster, "kube-scheduler") {
        return;
    }

    let pods = cluster.ended_pods.iter().chain(&cluster.pods);
    for pod in pods.filter(|pod| pod.owner != PodController::Node) {
        let name = &pod.name;
        if let Some(node) = &pod.node {
            let bound = format!(r#""Successfully bound pod to node" pod="{name}" node="{node}""#);
            log.klog(pod.ready_at, 'I', "schedule_one.go:314", &bound);
        } else if let Some(&at) = log.every(10, log.started).first() {
            // Only the latest attempt is logged, because a pod has no creation time.
            let waiting = format!(r#""Unable to schedule pod; no fit; waiting" pod="{name}""#);
            log.klog(at, 'I', "schedule_one.go:1044", &waiting);
        }
    }
}

pub fn controller_manager(log: &mut SimLog<'_>, cluster: &SimCluster) {
    let starting = format!(r#""Starting" version="{}""#, log.version());
    log.klog(log.started, 'I', "controllermanager.go:191", &starting);
    if !elect_leader(log, cluster, "kube-controller-manager") {
        return;
    }

    let pods = cluster.ended_pods.iter().chain(&cluster.pods);
    for pod in pods.filter(|pod| pod.owner == PodController::Deployment && pod.node.is_some()) {
        let synced = format!(
            r#""Finished syncing" kind="ReplicaSet" key="{}""#,
            pod.workload
        );
        log.klog(pod.ready_at, 'I', "replica_set.go:679", &synced);
    }
    for (name, node) in cluster.nodes.iter().filter(|(_, node)| !node.ready) {
        let event = format!(
            r#""Recording status change event message for node" status="NodeNotReady" node="{name}""#
        );
        log.klog(
            node.last_heartbeat + NODE_MONITOR_GRACE,
            'I',
            "controller_utils.go:186",
            &event,
        );
    }
}
