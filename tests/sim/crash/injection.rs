//! Kills a captain at a chosen point. It does nothing afterwards, but commands it already sent
//! still execute.

use std::{
    future::{Future, pending, poll_fn},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Poll,
};

use async_trait::async_trait;
use pooldeck_captain::captain;
use pooldeck_cluster::api::ClusterWrite;
use pooldeck_external::{
    k8s::{ClusterApi, SessionError, WatchError, replacements::CheckRequests},
    ssh::{ProbeOutput, ScriptOutput, Transport, TransportError, UnitName, UnitState},
};
use pooldeck_model::{ClusterStatus, Pool, Script, Server};
use pooldeck_sim::{
    Disconnect,
    session::{RequestHook, is_inspection},
};
use pooldeck_state::store::Store;
use secrecy::SecretString;
use tokio::{sync::Notify, task::JoinHandle};

use super::power::Outage;
use crate::{
    invariants::Invariant,
    support::{site::TestSite, transport::CheckedTransport},
};

/// Where to inject a failure, counted from the captain's start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CrashPoint {
    /// At the nth commit. The flag tells whether that commit is persisted.
    Commit(u64, bool),
    /// At the nth remote command or API write: before sending, in flight, or before reading the result.
    Command(u64, Disconnect),
    /// At the nth poll of the captain's future.
    Poll(u64),
    /// The nth remote command loses its connection. The captain survives.
    Disconnect(u64, Disconnect),
}

/// How many crash points of each kind a captain passed.
#[derive(Debug, Clone, Copy, Default)]
pub struct ActivityCounts {
    pub commits: u64,
    pub commands: u64,
    pub polls: u64,
    /// Number of injected failures that were reached.
    pub injected: usize,
}

/// Counters shared by a captain's task and its transport.
#[derive(Default)]
pub struct Counters {
    commands: AtomicU64,
    polls: AtomicU64,
    injected: AtomicU64,
}

/// Runs captains in sequence, killing each at its crash point. The last one survives.
pub struct CrashSequence {
    pub counters: Arc<Counters>,
    pub task: JoinHandle<()>,
}

impl CrashSequence {
    pub fn start(site: &TestSite, crashes: &[CrashPoint], outage: Option<Outage>) -> Self {
        let counters = Arc::<Counters>::default();
        let (store, sim) = (Arc::clone(&site.store), site.sim.clone());
        let (options, shared) = (site.options(), Arc::clone(&counters));
        let mut crashes: Vec<CrashPoint> = crashes.iter().rev().copied().collect();
        let task = tokio::spawn(async move {
            loop {
                let point = crashes.pop();
                shared.commands.store(0, Ordering::SeqCst);
                shared.polls.store(0, Ordering::SeqCst);
                let crashing = Arc::new(CrashingTransport {
                    transport: Arc::new(CheckedTransport::new(&sim, &store)),
                    counters: Arc::clone(&shared),
                    point,
                    killed: Arc::default(),
                });
                let commits = store.commits.load(Ordering::SeqCst);
                *store.crash_at.lock().unwrap() = match point {
                    Some(CrashPoint::Commit(at, written)) => Some((commits + at, written)),
                    _ => None,
                };
                if let Some(CrashPoint::Disconnect(at, cut)) = point {
                    sim.disconnect(sim.commands() + at, cut);
                    shared.injected.fetch_add(1, Ordering::SeqCst);
                }
                let dyn_store: Arc<dyn Store> = store.clone();
                let captain = captain(
                    dyn_store,
                    crashing.clone(),
                    crashing.clone(),
                    options.clone(),
                );
                let exit = Box::pin(crashing.run_until_killed(captain)).await;
                shared.injected.fetch_add(1, Ordering::SeqCst);
                let by_store = store.crashed.swap(false, Ordering::SeqCst);
                store.require(
                    Invariant::NoUnexpectedExit,
                    by_store || exit.is_none(),
                    || format!("the captain exited unexpectedly: {exit:?}"),
                );
                if let Some(outage) = outage {
                    outage.strike(&sim, &store).await;
                }
            }
        });
        Self { counters, task }
    }

    /// Returns the current counts. `before` is the number of commits before the first captain
    /// started.
    pub fn lived(&self, site: &TestSite, before: u64) -> ActivityCounts {
        let read = |counter: &AtomicU64| counter.load(Ordering::SeqCst);
        ActivityCounts {
            commits: site.store.commits.load(Ordering::SeqCst) - before,
            commands: read(&self.counters.commands),
            polls: read(&self.counters.polls),
            injected: usize::try_from(read(&self.counters.injected)).unwrap(),
        }
    }
}

/// A transport that kills its captain at the crash point.
#[derive(Clone)]
struct CrashingTransport {
    transport: Arc<CheckedTransport>,
    counters: Arc<Counters>,
    point: Option<CrashPoint>,
    killed: Arc<Notify>,
}

impl CrashingTransport {
    /// Polls the captain until it exits. Returns `None` if it was killed.
    async fn run_until_killed<R>(&self, captain: impl Future<Output = R>) -> Option<R> {
        let mut captain = pin!(captain);
        let mut killed = pin!(self.killed.notified());
        poll_fn(move |context| {
            let poll = self.counters.polls.fetch_add(1, Ordering::SeqCst);
            let reached = self.point == Some(CrashPoint::Poll(poll));
            if reached || killed.as_mut().poll(context).is_ready() {
                return Poll::Ready(None);
            }
            captain.as_mut().poll(context).map(Some)
        })
        .await
    }

    /// Counts a command and, if it is the crash point, returns when to crash.
    fn next_command(&self) -> Option<Disconnect> {
        let number = self.counters.commands.fetch_add(1, Ordering::SeqCst);
        match self.point {
            Some(CrashPoint::Command(at, cut)) if at == number => Some(cut),
            _ => None,
        }
    }

    async fn die<R>(&self) -> R {
        self.killed.notify_one();
        pending().await
    }

    /// Runs the command in its own task, so that it completes even if the captain is killed.
    async fn send<R: Send + 'static>(
        &self,
        command: impl Future<Output = R> + Send + 'static,
    ) -> R {
        match self.next_command() {
            None => tokio::spawn(command).await.unwrap(),
            Some(Disconnect::Before) => self.die().await,
            Some(Disconnect::During) => {
                drop(tokio::spawn(command));
                self.die().await
            }
            Some(Disconnect::After) => {
                command.await;
                self.die().await
            }
        }
    }
}

#[async_trait]
impl Transport for CrashingTransport {
    async fn check(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        let (transport, server, script) =
            (Arc::clone(&self.transport), server.clone(), script.clone());
        self.send(async move { transport.check(&server, &script).await })
            .await
    }
    async fn fetch(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<SecretString, TransportError> {
        let (transport, server, script) =
            (Arc::clone(&self.transport), server.clone(), script.clone());
        self.send(async move { transport.fetch(&server, &script).await })
            .await
    }
    async fn transfer(
        &self,
        server: &Server,
        script: &Script,
        stream: pooldeck_external::ssh::Stream<'_>,
    ) -> Result<ScriptOutput, TransportError> {
        // Unlike a command, a transfer does not outlive the captain.
        match self.next_command() {
            None => self.transport.transfer(server, script, stream).await,
            Some(Disconnect::Before | Disconnect::During) => self.die().await,
            Some(Disconnect::After) => {
                drop(self.transport.transfer(server, script, stream).await);
                self.die().await
            }
        }
    }
    async fn start(
        &self,
        server: &Server,
        unit: &UnitName,
        script: &Script,
    ) -> Result<(), TransportError> {
        let (transport, server) = (Arc::clone(&self.transport), server.clone());
        let (unit, script) = (unit.clone(), script.clone());
        self.send(async move { transport.start(&server, &unit, &script).await })
            .await
    }
    async fn follow(
        &self,
        server: &Server,
        unit: &UnitName,
        from: u64,
        line: &mut (dyn FnMut(String) + Send),
    ) -> Result<UnitState, TransportError> {
        let cut = self.next_command();
        let follows = self.transport.follow(server, unit, from, line);
        match cut {
            None => follows.await,
            Some(Disconnect::Before) => self.die().await,
            // Poll once, then crash without reading the result.
            Some(Disconnect::During) => {
                tokio::select! {
                    biased;
                    _ = follows => (),
                    () = tokio::task::yield_now() => (),
                }
                self.die().await
            }
            Some(Disconnect::After) => {
                drop(follows.await);
                self.die().await
            }
        }
    }
    async fn remove_units(
        &self,
        server: &Server,
        units: &[UnitName],
    ) -> Result<(), TransportError> {
        let (transport, server, units) =
            (Arc::clone(&self.transport), server.clone(), units.to_vec());
        self.send(async move { transport.remove_units(&server, &units).await })
            .await
    }
    async fn preflight(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        self.transport.preflight(server, script).await
    }
    async fn sample(&self, server: &Server, refresh: bool) -> Result<String, TransportError> {
        self.transport.sample(server, refresh).await
    }

    async fn probe(&self, server: &Server) -> Result<ProbeOutput, TransportError> {
        self.transport.probe(server).await
    }
}

#[async_trait]
impl ClusterApi for CrashingTransport {
    async fn watch(
        &self,
        pool: &Pool,
        control_plane: &Server,
        kubeconfig: SecretString,
        requests: &mut CheckRequests,
        on_update: &mut (dyn FnMut(ClusterStatus) + Send),
    ) -> WatchError {
        self.transport
            .watch(pool, control_plane, kubeconfig, requests, on_update)
            .await
    }

    async fn open_session(
        &self,
        control_plane: &Server,
        call: &Script,
    ) -> Result<Box<dyn ClusterWrite>, SessionError> {
        if is_inspection(call) {
            return self.transport.open_session(control_plane, call).await;
        }

        let hook = Arc::new(CrashingSession {
            transport: self.clone(),
            dies_after_write: AtomicBool::new(false),
        });
        let open = self
            .transport
            .open_hooked_session(control_plane, call, hook);

        // Unlike a command, a session does not outlive the captain.
        match self.next_command() {
            None => open.await,
            Some(Disconnect::Before) => self.die().await,
            Some(Disconnect::During | Disconnect::After) => {
                drop(open.await);
                self.die().await
            }
        }
    }
}

/// Counts each write of a session as a command. Reads change nothing, so they do not count.
struct CrashingSession {
    transport: CrashingTransport,
    dies_after_write: AtomicBool,
}

#[async_trait]
impl RequestHook for CrashingSession {
    async fn before(&self, is_write: bool) {
        if !is_write {
            return;
        }

        match self.transport.next_command() {
            None => (),
            Some(Disconnect::Before) => self.transport.die().await,
            Some(Disconnect::During | Disconnect::After) => {
                self.dies_after_write.store(true, Ordering::SeqCst);
            }
        }
    }

    async fn after_write(&self) {
        if self.dies_after_write.load(Ordering::SeqCst) {
            self.transport.die::<()>().await;
        }
    }
}
