//! The simulated logs follow the state of their server.

use pooldeck_captain::services::logs::tail;
use pooldeck_model::{
    Bytes, ServerName,
    cluster::logs::{LogQuery, LogSource},
};

use crate::support::{automation::sleep_minutes, site::TestSite};

/// Returns the lines that the log has gained since the last read with `query`.
async fn read(site: &TestSite, server: &ServerName, query: &mut LogQuery) -> String {
    let log = tail(&site.sim, &site.snapshot(), server, query)
        .await
        .unwrap();
    query.advance(&log);
    log.lines.into_iter().map(|line| line.text + "\n").collect()
}

fn query(source: LogSource) -> LogQuery {
    LogQuery {
        source,
        ..LogQuery::default()
    }
}

#[tokio::test(start_paused = true)]
async fn each_component_logs_a_new_pod_once() {
    let site = TestSite::uniform(&[("web", 1)], 1);
    site.captain();
    site.sim
        .deploy("web", "shop/page", 1, None, (100, Bytes(0)));
    sleep_minutes(1).await;

    let worker = &site.workers("web")[0];
    let control_plane = &site.control_planes("web")[0];
    for (server, source, expected) in [
        (worker, LogSource::Kubelet, "SyncLoop ADD"),
        (worker, LogSource::Containerd, "PullImage"),
        (control_plane, LogSource::KubeScheduler, worker.as_str()),
        (
            control_plane,
            LogSource::KubeControllerManager,
            "ReplicaSet",
        ),
    ] {
        let query = &mut query(source);
        let log = read(&site, server, query).await;
        assert!(
            log.lines()
                .any(|line| line.contains("shop/page") && line.contains(expected)),
            "{log}"
        );
        assert!(!read(&site, server, query).await.contains("shop/page"));
    }

    let spare = &site.fleet.large[1];
    assert_eq!(read(&site, spare, &mut query(LogSource::Kubelet)).await, "");
}

#[tokio::test(start_paused = true)]
async fn damaged_etcd_appears_in_its_own_log_and_in_that_of_the_kubelets() {
    let site = TestSite::uniform(&[("web", 1)], 0);
    site.captain();
    let worker = &site.workers("web")[0];
    let control_plane = &site.control_planes("web")[0];

    for (is_damaged, level) in [(false, "info"), (true, "panic")] {
        site.sim
            .machine(control_plane, |host| host.faults.damaged_etcd = is_damaged);
        sleep_minutes(1).await;

        let etcd = read(&site, control_plane, &mut query(LogSource::Etcd)).await;
        let last: serde_json::Value = serde_json::from_str(etcd.lines().last().unwrap()).unwrap();
        assert_eq!(last["level"], level);
        let kubelet = read(&site, worker, &mut query(LogSource::Kubelet)).await;
        assert_eq!(kubelet.contains("connection refused"), is_damaged);
    }
}
