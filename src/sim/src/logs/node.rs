//! The logs of the kubelet, containerd and the kernel.

use jiff::Timestamp;

use super::{SimLog, container_name, hex_id};
use crate::{
    cluster::{PodController, SimCluster, SimPod},
    pool_usage::{hash, image},
};

/// Returns the node's current pods and those that have recently ended.
fn pods<'a>(cluster: &'a SimCluster, node: &'a str) -> impl Iterator<Item = &'a SimPod> {
    let all = cluster.ended_pods.iter().chain(&cluster.pods);
    all.filter(move |pod| pod.node.as_deref() == Some(node))
}

pub fn kubelet(log: &mut SimLog<'_>, cluster: &SimCluster) {
    let node = log.node();
    let version = format!(r#""Kubelet version" kubeletVersion="{}""#, log.version());
    log.klog(log.started, 'I', "server.go:530", &version);
    log.klog(log.started, 'I', "server.go:1289", r#""Started kubelet""#);

    let Some(status) = cluster.nodes.get(node) else {
        return;
    };
    let registered = format!(r#""Successfully registered node" node="{node}""#);
    log.klog(log.started, 'I', "kubelet_node_status.go:78", &registered);

    if !log.host.boot.kubelet {
        let stopped = status.last_heartbeat;
        log.klog(
            stopped,
            'I',
            "dynamic_cafile_content.go:175",
            r#""Shutting down controller" name="client-ca-bundle""#,
        );
        log.period = *log.period.start()..=stopped.as_second().min(*log.period.end());
    }

    for pod in pods(cluster, node) {
        pod_lifecycle(log, cluster, pod);
    }
    for pod in cluster
        .pods_on(node)
        .filter(|pod| pod.owner == PodController::Node)
    {
        let updated = format!(
            r#""Pod status updated" pod="{}" status="Running""#,
            pod.name
        );
        // Each pod has its own interval, so that their lines do not all have the same time.
        let seconds = 60 + (hash(&pod.name) % 30).cast_signed();
        for at in log.every(seconds, pod.ready_at) {
            log.klog(at, 'I', "kubelet_getters.go:219", &updated);
        }
    }
    pod_warnings(log, cluster);
    node_errors(log, cluster, status.last_heartbeat);
}

fn pod_lifecycle(log: &mut SimLog<'_>, cluster: &SimCluster, pod: &SimPod) {
    let name = &pod.name;
    let added = format!(r#""SyncLoop ADD" source="api" pods=["{name}"]"#);
    log.klog(pod.ready_at, 'I', "kubelet.go:2537", &added);

    if cluster.is_failing(pod) {
        let error = format!(r#""Error syncing pod, skipping" err="ImagePullBackOff" pod="{name}""#);
        for at in log.every(15, pod.ready_at) {
            log.klog(at, 'E', "pod_workers.go:1324", &error);
        }
    } else {
        let ready = format!(r#""SyncLoop (probe)" probe="readiness" status="ready" pod="{name}""#);
        log.klog(pod.ready_at, 'I', "kubelet.go:2658", &ready);
    }

    if let Some(at) = pod.terminates_at {
        let killed =
            format!(r#""Killing container with a grace period" pod="{name}" gracePeriod=30"#);
        log.klog(at, 'I', "kuberuntime_container.go:858", &killed);
    }
}

/// Logs the causes of the cluster's recurring Warning events, on the node of the pod that they name.
fn pod_warnings(log: &mut SimLog<'_>, cluster: &SimCluster) {
    for [workload, reason, message] in &cluster.recurring_warnings {
        let pod = cluster.pods.iter().find(|pod| pod.workload == *workload);
        let Some(pod) = pod.filter(|pod| pod.node.as_deref() == Some(log.node())) else {
            continue;
        };

        let name = &pod.name;
        for at in log.every(300, log.started) {
            if *reason == "Unhealthy" {
                let failed = format!(r#""Probe failed" pod="{name}" output="{message}""#);
                log.klog(at, 'I', "prober.go:120", &failed);
            } else {
                let error =
                    format!(r#""Error syncing pod, skipping" err="{message}" pod="{name}""#);
                log.klog(at, 'E', "pod_workers.go:1324", &error);
            }
        }
    }
}

/// Logs why the kubelet has no pod network, or cannot renew its Lease.
fn node_errors(log: &mut SimLog<'_>, cluster: &SimCluster, last_heartbeat: Timestamp) {
    if cluster.cni.is_none() || log.host.faults.cni_at(log.world.now()).is_some() {
        let error =
            r#""Container runtime network not ready" networkReady="cni plugin not initialized""#;
        for at in log.every(5, log.started) {
            log.klog(at, 'E', "kubelet.go:3117", error);
        }
    }

    let (cause, since) = if log.host.disk.certificates.kubelet_expired {
        ("Unauthorized".to_owned(), last_heartbeat)
    } else if log.world.cluster_of(&cluster.pool).is_none() {
        let control_planes = cluster.nodes.values().filter(|node| node.control_plane);
        let first_failure = control_planes.map(|node| node.last_heartbeat).min();
        let cause = format!("dial tcp {}: connect: connection refused", cluster.endpoint);
        (cause, first_failure.unwrap_or(last_heartbeat))
    } else {
        return;
    };
    let error = format!(r#""Failed to update lease" err="{cause}""#);
    for at in log.every(7, since) {
        log.klog(at, 'E', "controller.go:195", &error);
    }
}

pub fn containerd(log: &mut SimLog<'_>, cluster: &SimCluster) {
    let started = log.started;
    logrus(log, started, "info", "starting containerd");
    logrus(
        log,
        started,
        "info",
        "containerd successfully booted in 0.048211s",
    );

    for pod in pods(cluster, log.node()) {
        let image = image(pod, log.version());
        if cluster.is_failing(pod) {
            logrus(
                log,
                pod.ready_at,
                "error",
                &format!("PullImage {image:?} failed"),
            );
            continue;
        }

        let id = hex_id(&pod.name, 12);
        let container = container_name(&pod.workload);
        for message in [
            format!("PullImage {image:?}"),
            format!(
                "CreateContainer for &ContainerMetadata{{Name:{container},Attempt:0,}} returns container id {id:?}"
            ),
            format!("StartContainer for {id:?} returns successfully"),
        ] {
            logrus(log, pod.ready_at, "info", &message);
        }
        if let Some(at) = pod.terminates_at {
            logrus(
                log,
                at,
                "info",
                &format!("StopContainer for {id:?} returns successfully"),
            );
        }
    }
}

/// Adds a message in containerd's format.
fn logrus(log: &mut SimLog<'_>, at: Timestamp, level: &str, message: &str) {
    let at = at.max(log.started);
    log.write(
        at,
        format!(r#"time="{at:.9}" level={level} msg={message:?}"#),
    );
}

pub fn kernel(log: &mut SimLog<'_>) {
    let host = log.host;
    let capacity = host.hardware.capacity;
    let booted = host.boot.since;
    log.started = booted;

    log.write(
        booted,
        "Linux version 6.1.0-31-amd64 #1 SMP PREEMPT_DYNAMIC Debian 6.1.128-1",
    );
    log.write(
        booted,
        format!(
            "Memory: {}K/{}K available",
            capacity.memory.0 >> 10,
            capacity.installed().memory.0 >> 10
        ),
    );
    log.write(
        booted,
        format!("smpboot: Total of {} processors activated", capacity.cores),
    );
    if host.faults.degraded_raid {
        log.write(booted, "md/raid1:md0: active with 1 out of 2 mirrors");
    }
    log.write(
        booted,
        "EXT4-fs (nvme0n1p2): mounted filesystem with ordered data mode. Quota mode: none.",
    );
    if capacity.gpus > 0 {
        log.write(booted, "NVRM: loading NVIDIA UNIX x86_64 Kernel Module");
    }
    log.write(
        booted,
        "ice 0000:31:00.0 eth0: NIC Link is up 25 Gbps Full Duplex",
    );

    let Some(cluster) = log.cluster() else {
        return;
    };
    // The node's own pods use the host's network.
    for pod in pods(cluster, log.node()).filter(|pod| pod.owner != PodController::Node) {
        let device = format!("device veth{}", hex_id(&pod.name, 8));
        log.write(pod.ready_at, format!("{device} entered promiscuous mode"));
        if let Some(at) = pod.terminates_at {
            log.write(at, format!("{device} left promiscuous mode"));
        }
    }
}
