//! Transport wrapper that checks invariants around every remote command and API write.

use std::sync::{Arc, atomic::Ordering};

use async_trait::async_trait;
use pooldeck_cluster::api::ClusterWrite;
use pooldeck_external::{
    k8s::{ClusterApi, SessionError, WatchError, replacements::CheckRequests},
    ssh::{ProbeOutput, ScriptOutput, Transport, TransportError, UnitName, UnitState},
};
use pooldeck_model::{ClusterStatus, Pool, Script, ScriptVerb, Server};
use pooldeck_sim::{
    Simulator,
    session::{RequestHook, is_inspection},
};
use secrecy::SecretString;
use tokio::sync::watch;

use super::store::CheckedStore;

/// One captain's connection to the simulated servers. Blocks while that captain is suspended.
#[derive(Clone)]
pub struct CheckedTransport {
    pub sim: Simulator,
    pub store: Arc<CheckedStore>,
    pub suspended: watch::Receiver<bool>,
}

impl CheckedTransport {
    /// Creates a transport that is never suspended.
    pub fn new(sim: &Simulator, store: &Arc<CheckedStore>) -> Self {
        Self {
            sim: sim.clone(),
            store: Arc::clone(store),
            suspended: watch::channel(false).1,
        }
    }

    /// Opens a session whose requests pass through `hook`.
    pub async fn open_hooked_session(
        &self,
        server: &Server,
        call: &Script,
        hook: Arc<dyn RequestHook>,
    ) -> Result<Box<dyn ClusterWrite>, SessionError> {
        if is_inspection(call) {
            return self.sim.open_session(server, call).await;
        }

        self.before_send(call).await;
        let session = self.sim.open_hooked_session(server, call, Some(hook)).await;

        // Reads take no time, so the step's check sees the cluster as it is now.
        if call.verb == ScriptVerb::Check {
            self.store
                .invariants
                .record_check(&server.name, call, &self.sim);
        } else {
            self.store.check_invariants();
        }
        self.wait_until_resumed().await;
        session
    }

    /// A suspended process neither sends nor receives.
    async fn wait_until_resumed(&self) {
        let mut suspended = self.suspended.clone();
        // A dropped sender means that nothing can suspend the captain any more.
        drop(suspended.wait_for(|suspended| !*suspended).await);
    }

    async fn before_send(&self, script: &Script) {
        let panics = self.store.backups_panic.load(Ordering::SeqCst);
        assert!(!(panics && script.name == "upload-state"), "injected panic");
        self.wait_until_resumed().await;
        self.store
            .invariants
            .check_script(script, &self.store.violations);
    }
}

#[async_trait]
impl Transport for CheckedTransport {
    async fn check(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        self.before_send(script).await;
        let output = self.sim.check(server, script).await;
        self.store
            .invariants
            .record_check(&server.name, script, &self.sim);
        self.wait_until_resumed().await;
        output
    }
    async fn fetch(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<SecretString, TransportError> {
        self.before_send(script).await;
        let secret = self.sim.fetch(server, script).await;
        self.wait_until_resumed().await;
        secret
    }
    async fn transfer(
        &self,
        server: &Server,
        script: &Script,
        stream: pooldeck_external::ssh::Stream<'_>,
    ) -> Result<ScriptOutput, TransportError> {
        self.before_send(script).await;
        let output = self.sim.transfer(server, script, stream).await;
        self.wait_until_resumed().await;
        output
    }
    async fn start(
        &self,
        server: &Server,
        unit: &UnitName,
        script: &Script,
    ) -> Result<(), TransportError> {
        self.before_send(script).await;
        let started = self.sim.start(server, unit, script).await;
        self.store.check_invariants();
        self.wait_until_resumed().await;
        started
    }
    async fn follow(
        &self,
        server: &Server,
        unit: &UnitName,
        from: u64,
        line: &mut (dyn FnMut(String) + Send),
    ) -> Result<UnitState, TransportError> {
        self.wait_until_resumed().await;
        let state = self.sim.follow(server, unit, from, line).await;
        self.store.check_invariants();
        self.wait_until_resumed().await;
        state
    }
    async fn remove_units(
        &self,
        server: &Server,
        units: &[UnitName],
    ) -> Result<(), TransportError> {
        self.wait_until_resumed().await;
        let forgotten = self.sim.remove_units(server, units).await;
        self.wait_until_resumed().await;
        forgotten
    }
    async fn preflight(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        let panics = self.store.inspections_panic.load(Ordering::SeqCst);
        assert!(!panics, "injected panic");
        self.sim.preflight(server, script).await
    }
    async fn sample(&self, server: &Server, refresh: bool) -> Result<String, TransportError> {
        self.wait_until_resumed().await;
        let panics = self.store.samples_panic.load(Ordering::SeqCst);
        assert!(!panics, "injected panic");
        let text = self.sim.sample(server, refresh).await;
        self.wait_until_resumed().await;
        text
    }
    async fn probe(&self, server: &Server) -> Result<ProbeOutput, TransportError> {
        self.wait_until_resumed().await;
        let text = self.sim.probe(server).await;
        self.wait_until_resumed().await;
        text
    }
}

#[async_trait]
impl ClusterApi for CheckedTransport {
    async fn watch(
        &self,
        pool: &Pool,
        control_plane: &Server,
        kubeconfig: SecretString,
        requests: &mut CheckRequests,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> WatchError {
        self.sim
            .watch(pool, control_plane, kubeconfig, requests, on_update)
            .await
    }

    async fn open_session(
        &self,
        control_plane: &Server,
        call: &Script,
    ) -> Result<Box<dyn ClusterWrite>, SessionError> {
        self.open_hooked_session(control_plane, call, Arc::new(self.clone()))
            .await
    }
}

#[async_trait]
impl RequestHook for CheckedTransport {
    async fn before(&self, _: bool) {
        self.wait_until_resumed().await;
    }

    async fn after_write(&self) {
        self.wait_until_resumed().await;
    }
}
