//! Runs the real watch against a minimal API server.

use std::{
    io::{self, BufRead, BufReader, Write},
    net::{TcpListener, TcpStream},
    thread,
};

use pooldeck_external::k8s::watch::stream_snapshots;
use pooldeck_model::{
    ClusterStatus, ErrorKind, Pool,
    cluster::pool_usage::{Groups, Metric, UsageSample},
    pool::settings::PoolSettings,
};
use pooldeck_sim::{Clock, fleet, populate::populate};
use pooldeck_state::store::memory::MemoryStore;
use serde_json::{Value, json};

const METRICS: &str = r#"{"kind": "PodMetricsList", "items": [
    {"metadata": {"namespace": "shop", "name": "api"}, "containers": [
        {"name": "a", "usage": {"cpu": "119500001n", "memory": "1024Ki"}},
        {"name": "b", "usage": {"cpu": "0", "memory": "1Mi"}}]},
    {"metadata": {"namespace": "shop", "name": "done"}, "containers": [
        {"name": "a", "usage": {"cpu": "9", "memory": "1Gi"}}]}]}"#;

/// `export` is a directory of a file system that is larger than its claim.
const SUMMARY: &str = r#"{"pods": [{"volume": [
    {"name": "token", "capacityBytes": 4096, "usedBytes": 12},
    {"pvcRef": {"namespace": "block", "name": "data"}, "capacityBytes": 1020702720, "usedBytes": 5000},
    {"pvcRef": {"namespace": "export", "name": "data"}, "capacityBytes": 9000000000, "usedBytes": 7000}]}, {}]}"#;
const DU_LOG: &str = "4\t/volumes/pvc-local_local_data\n9\t/volumes/pvc-gone_a_b\n8\t/volumes/pvc-local_local_data\n";

fn pod(namespace: &str, name: &str, phase: &str, restarts: u32) -> Value {
    let container = |name| {
        let requests = json!({"cpu": "250m", "memory": "1Mi"});
        json!({"name": name, "image": "app:1", "resources": {"requests": requests}})
    };
    let status = |at| json!({"restartCount": restarts, "state": {"running": {"startedAt": at}}});
    json!({
        "metadata": {"namespace": namespace, "name": name, "creationTimestamp": "2026-11-21T12:00:00Z"},
        "spec": {"nodeName": "s01", "containers": [container("a"), container("b")]},
        "status": {"phase": phase, "containerStatuses": [status("2026-11-21T12:00:07Z"), status("2026-11-21T12:00:03Z")]},
    })
}

fn items(resource: &str) -> Value {
    let claim = |labels: Value, size| {
        let spec = json!({"resources": {"requests": {"storage": size}}});
        json!({"metadata": {"namespace": "shop", "name": size, "labels": labels}, "spec": spec})
    };
    let bound = |name: &str| {
        let size = json!({"storage": "1Gi"});
        let spec = json!({"resources": {"requests": size}, "volumeName": format!("pvc-{name}")});
        json!({"metadata": {"namespace": name, "name": "data"}, "spec": spec, "status": {"capacity": size}})
    };
    let mut labelled = pod("shop", "search", "Running", 1);
    labelled["metadata"]["labels"] = json!({"owner": "ann"});
    let mut unscheduled = pod("shop", "huge", "Pending", 0);
    unscheduled["spec"]["nodeName"] = Value::Null;
    match resource {
        "nodes" => {
            json!([{"metadata": {"name": "s01"}, "status": {"allocatable": {"pods": "110"}}}])
        }
        "namespaces" => json!([{"metadata": {"name": "shop", "labels": {"owner": "bob"}}}]),
        "persistentvolumeclaims" => {
            json!([claim(json!({}), "2k"), claim(json!({"owner": "cy"}), "1Ki")])
        }
        "bound" => json!(["block", "export", "local"].map(bound)),
        "du" => json!([pod("local-path-storage", "du", "Running", 0)]),
        "pods" => json!([
            pod("shop", "api", "Running", 0),
            pod("shop", "done", "Succeeded", 0),
            pod("misc", "tool", "Running", 1),
            labelled,
            unscheduled,
        ]),
        _ => json!([]),
    }
}

fn serve(mut stream: &TcpStream, metrics: (u16, &str), has_volumes: bool) -> io::Result<()> {
    let lines = BufReader::new(stream).lines().map_while(Result::ok);
    let request: String = lines.take_while(|it| !it.is_empty()).collect();
    let path = request.split([' ', '?']).nth(1).unwrap_or_default();
    let resource = path.rsplit('/').next().unwrap_or_default();
    let resource = match resource {
        "persistentvolumeclaims" if has_volumes => "bound",
        "pods" if path.contains("local-path-storage") => "du",
        other => other,
    };
    let list = json!({"metadata": {"resourceVersion": "1"}, "items": items(resource)}).to_string();
    let (code, body) = match path {
        "/apis/metrics.k8s.io/v1beta1/pods" => metrics,
        "/api/v1/nodes/s01/proxy/stats/summary" => (200, SUMMARY),
        "/api/v1/namespaces/local-path-storage/pods/du/log" => (200, DU_LOG),
        _ => (200, &*list),
    };
    write!(stream, "HTTP/1.1 {code} X\r\nConnection: close\r\n\r\n")?;
    if request.contains("watch=true") {
        return io::copy(&mut stream, &mut io::sink()).map(drop);
    }
    stream.write_all(body.as_bytes())
}

fn pool() -> Pool {
    let clock = Clock::starting(jiff::Timestamp::UNIX_EPOCH, 1);
    let mut fleet = fleet::generate(12, 3, clock).unwrap();
    let pools = populate(&mut fleet, &MemoryStore::new().unwrap()).unwrap();
    Pool {
        settings: PoolSettings {
            usage_label: Some("owner".to_owned()),
            ..PoolSettings::initial(false)
        },
        ..pools[0].clone()
    }
}

/// Returns the first sample, given the status code and body of the metrics API.
async fn first_sample(metrics: (u16, &'static str)) -> UsageSample {
    sample_of(metrics, false).await
}

async fn sample_of(metrics: (u16, &'static str), has_volumes: bool) -> UsageSample {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    thread::spawn(move || {
        for stream in listener.incoming() {
            thread::spawn(move || serve(&stream?, metrics, has_volumes));
        }
    });
    let client = kube::Config::new(url.parse().unwrap()).try_into().unwrap();
    let (sender, mut samples) = tokio::sync::mpsc::unbounded_channel();
    let (_, mut requests) = tokio::sync::mpsc::channel(1);
    let mut on_update = |status: ClusterStatus| {
        assert_eq!((status.error, status.nodes["s01"].pods), (None, 3));
        if let Some(sample) = status.usage {
            sender.send(*sample).unwrap();
        }
    };
    let pool = pool();
    tokio::select! {
        reason = stream_snapshots(client, &pool, || true, &mut requests, &mut on_update) => panic!("{reason}"),
        sample = samples.recv() => sample.unwrap(),
        () = tokio::time::sleep(std::time::Duration::from_mins(1)) => panic!("no sample"),
    }
}

fn column(groups: &Groups, metric: Metric) -> Value {
    let values = groups.iter();
    values
        .map(|(name, it)| (name.clone(), it.amounts.get(metric)))
        .collect()
}

#[tokio::test]
async fn sample_joins_pods_metrics_claims_and_namespace_labels() {
    let sample = first_sample((200, METRICS)).await;
    assert_eq!(
        (&sample.metrics_error, &sample.claims_error),
        (&None, &None)
    );
    assert_eq!(
        column(&sample.namespaces, Metric::CpuRequested),
        json!({"shop": 1000, "misc": 500})
    );
    assert_eq!(
        column(&sample.labels, Metric::CpuUsed),
        json!({"bob": 120, "ann": null, "cy": 0, "(none)": null})
    );
    assert_eq!(column(&sample.labels, Metric::MemoryUsed)["bob"], 2 << 20);
    assert_eq!(
        column(&sample.labels, Metric::StorageRequested),
        json!({"bob": 2000, "ann": 0, "cy": 1024, "(none)": 0})
    );
    assert_eq!(
        json!([sample.images, sample.nodes, sample.startup.unwrap().slowest]),
        json!([
            [{"image": "app:1", "pods": 3, "namespaces": 2}],
            [{"node": "s01", "pods": 3, "max_pods": 110}],
            [{"pod": "shop/api", "seconds": 7}],
        ])
    );
}

#[tokio::test]
async fn metrics_failures_leave_only_used_amounts_unknown() {
    let cases = [
        ((404, "404 page not found\n"), ErrorKind::NotFound),
        ((500, "no endpoints"), ErrorKind::Unavailable),
        ((200, "<html>"), ErrorKind::Unavailable),
        ((200, r#"{"items": []}"#), ErrorKind::Unavailable),
    ];
    let checks = cases.map(async |(response, kind)| {
        let sample = first_sample(response).await;
        assert_eq!(sample.metrics_error.unwrap().kind, kind, "{response:?}");
        let used = column(&sample.labels, Metric::CpuUsed);
        assert!(used.as_object().unwrap().values().all(Value::is_null));
        assert_eq!(column(&sample.labels, Metric::CpuRequested)["bob"], 500);
    });
    futures::future::join_all(checks).await;
}

#[tokio::test]
async fn volume_on_a_shared_file_system_is_unknown_unless_du_measures_it() {
    let sample = sample_of((200, METRICS), true).await;
    assert_eq!(
        column(&sample.namespaces, Metric::StorageUsed),
        json!({"block": 5000, "export": null, "local": 8192, "misc": 0, "shop": 0})
    );
    assert_eq!(sample.namespaces["export"].unmeasured_claims, 1);
}
