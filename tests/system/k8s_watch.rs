//! Tests the Kubernetes watch over a tunnel through a real sshd. The lab covers real clusters.

use std::{collections::BTreeMap, sync::Arc};

use pooldeck_external::{
    k8s::{ClusterApi, watch::KubeApi},
    ssh::Transport,
};
use pooldeck_model::{
    Cni, FlannelRelease, Pool, Repos, Size,
    pool::{labels::PoolScheduling, settings::PoolSettings},
};
use secrecy::SecretString;

use crate::ssh::sshd::TestSshd;

#[tokio::test]
async fn watch_reports_closed_ssh_connection() {
    let sshd = TestSshd::start();
    let (ssh, server) = (
        Arc::new(sshd.transport(|name| (name == "probe").then_some("true"))),
        sshd.server(),
    );
    let kubeconfig = "apiVersion: v1\nkind: Config\nclusters: [{name: c, cluster: {server: 'https://x:1'}}]\n\
                   users: [{name: u, user: {exec: {command: touch, args: [/nowhere/x]}}}]\n\
                   contexts: [{name: x, context: {cluster: c, user: u}}]\ncurrent-context: x\n";
    // An API server that accepts connections and never responds.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let kubeconfig = kubeconfig.replace("x:1", &listener.local_addr().unwrap().to_string());
    // Connect first, so that the tunnel opens immediately.
    ssh.probe(&server).await.unwrap();
    let api = KubeApi::new(Arc::clone(&ssh));
    let pool = Pool {
        name: "web".parse().unwrap(),
        desired: Size::default(),
        control_planes: 1,
        endpoint: pooldeck_model::Endpoint::Hosts,
        adopted: false,
        external_etcd: false,
        version: "v1.37.3".to_owned(),
        pod_cidr: "10.1.0.0/16".parse().unwrap(),
        service_cidr: "10.96.0.0/16".parse().unwrap(),
        cni: Cni::Flannel,
        flannel: FlannelRelease::LATEST,
        addons: std::collections::BTreeMap::new(),
        repos: Repos::default(),
        settings: PoolSettings::initial(false),
        scheduling: PoolScheduling::default(),
        schedules: BTreeMap::new(),
        adjustment: None,
        security: pooldeck_model::pool::security::PoolSecurity::default(),
        generation: 1,
        members: std::collections::BTreeMap::new(),
    };
    let mut snapshots = 0;
    let mut count = |_| snapshots += 1;
    let (_, mut requests) = tokio::sync::mpsc::channel(1);
    let watch = api.watch(
        &pool,
        &server,
        SecretString::from(kubeconfig),
        &mut requests,
        &mut count,
    );
    let disconnect = async {
        let _tunnelled = listener.accept().await.unwrap();
        sshd.kill_connections();
    };
    let (reason, ()) = tokio::join!(watch, disconnect);
    assert!(
        reason.to_string().contains("the SSH connection closed"),
        "{reason}"
    );
    assert_eq!(snapshots, 0);
}
