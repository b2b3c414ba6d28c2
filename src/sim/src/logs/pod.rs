//! The logs of kube-proxy, CoreDNS and applications.

use super::{SimLog, container_name};
use crate::cluster::{SimCluster, SimPod};

pub fn write(log: &mut SimLog<'_>, cluster: &SimCluster, pod: &SimPod) {
    let started = log.started;
    match container_name(&pod.workload) {
        "kube-proxy" => {
            log.klog(
                started,
                'I',
                "server_linux.go:53",
                r#""Using iptables proxy""#,
            );
            log.klog(
                started,
                'I',
                "config.go:200",
                r#""Starting service config controller""#,
            );
        }
        "coredns" => {
            log.write(started, ".:53");
            log.write(started, "CoreDNS-1.12.1");
        }
        name if cluster.pool == "batch" => {
            log.write(
                started,
                format!(r#"level=info msg="worker started" queue={name}"#),
            );
            for at in log.every(4, started) {
                let task = log.number(at, 90_000);
                let millis = 3000 + task % 900;
                log.write(
                    at,
                    format!(r#"level=info msg="task finished" task={task} duration={millis}ms"#),
                );
            }
        }
        name => {
            log.write(started, r#"level=info msg="listening" addr=:8080"#);
            for at in log.every(2, started) {
                let item = log.number(at, 9000);
                let millis = 2 + item % 40;
                log.write(
                    at,
                    format!(
                        "level=info method=GET path=/{name}/{item} status=200 duration={millis}ms"
                    ),
                );
            }
        }
    }
}
