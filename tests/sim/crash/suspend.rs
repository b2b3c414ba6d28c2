//! Suspends a captain at each commit and remote command, and resumes it after another has taken
//! over. The store and the servers must reject everything it does afterwards.

use std::{
    future::{Future, poll_fn},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use async_trait::async_trait;
use pooldeck_captain::{ExitReason, captain};
use pooldeck_cluster::api::ClusterWrite;
use pooldeck_external::{
    k8s::{ClusterApi, SessionError, WatchError, replacements::CheckRequests},
    ssh::{ProbeOutput, ScriptOutput, Transport, TransportError, UnitName, UnitState},
};
use pooldeck_fixtures::sampling::sample;
use pooldeck_model::{ClusterStatus, Pool, Script, Server};
use pooldeck_sim::{
    Simulator,
    session::{RequestHook, is_inspection},
};
use pooldeck_state::store::{Store, StoreError};
use secrecy::SecretString;
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{sleep, timeout},
};

use super::{final_state, runner::parallel_map, scenario::Scenario, stride};
use crate::support::site::TestSite;

/// Where to suspend, counted from the captain's start.
#[derive(Debug, Clone, Copy)]
enum SuspendPoint {
    Never,
    /// Right after the nth commit.
    Commit(u64),
    /// Right before the nth remote command or API write is sent.
    Command(u64),
}

/// A transport that blocks in both directions while its captain is suspended.
#[derive(Clone)]
struct SuspendingTransport {
    sim: Simulator,
    point: SuspendPoint,
    commands: Arc<AtomicU64>,
    /// Ensures that the captain is suspended only once.
    was_suspended: Arc<AtomicBool>,
    awake: watch::Sender<bool>,
}

impl SuspendingTransport {
    async fn wait_until_resumed(&self) {
        let mut awake = self.awake.subscribe();
        awake.wait_for(|awake| *awake).await.unwrap();
    }

    async fn pass<R>(&self, call: impl Future<Output = R>) -> R {
        let number = self.commands.fetch_add(1, Ordering::SeqCst);
        if matches!(self.point, SuspendPoint::Command(at) if at == number) {
            self.awake.send_replace(false);
        }
        self.wait_until_resumed().await;
        let answer = call.await;
        self.wait_until_resumed().await;
        answer
    }
}

#[async_trait]
impl Transport for SuspendingTransport {
    async fn check(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        self.pass(self.sim.check(server, script)).await
    }
    async fn fetch(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<SecretString, TransportError> {
        self.pass(self.sim.fetch(server, script)).await
    }
    async fn transfer(
        &self,
        server: &Server,
        script: &Script,
        stream: pooldeck_external::ssh::Stream<'_>,
    ) -> Result<ScriptOutput, TransportError> {
        self.pass(self.sim.transfer(server, script, stream)).await
    }
    async fn start(
        &self,
        server: &Server,
        unit: &UnitName,
        script: &Script,
    ) -> Result<(), TransportError> {
        self.pass(self.sim.start(server, unit, script)).await
    }
    async fn follow(
        &self,
        server: &Server,
        unit: &UnitName,
        from: u64,
        line: &mut (dyn FnMut(String) + Send),
    ) -> Result<UnitState, TransportError> {
        self.pass(self.sim.follow(server, unit, from, line)).await
    }
    async fn remove_units(
        &self,
        server: &Server,
        units: &[UnitName],
    ) -> Result<(), TransportError> {
        self.pass(self.sim.remove_units(server, units)).await
    }
    async fn preflight(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        self.sim.preflight(server, script).await
    }
    async fn sample(&self, server: &Server, refresh: bool) -> Result<String, TransportError> {
        self.wait_until_resumed().await;
        self.sim.sample(server, refresh).await
    }

    async fn probe(&self, server: &Server) -> Result<ProbeOutput, TransportError> {
        self.wait_until_resumed().await;
        self.sim.probe(server).await
    }
}

#[async_trait]
impl ClusterApi for SuspendingTransport {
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
        if is_inspection(call) {
            return self.sim.open_session(control_plane, call).await;
        }

        let hook = Arc::new(self.clone());
        self.pass(
            self.sim
                .open_hooked_session(control_plane, call, Some(hook)),
        )
        .await
    }
}

#[async_trait]
impl RequestHook for SuspendingTransport {
    async fn before(&self, is_write: bool) {
        if is_write {
            self.pass(async {}).await;
        } else {
            self.wait_until_resumed().await;
        }
    }

    async fn after_write(&self) {
        self.wait_until_resumed().await;
    }
}

struct SuspendedCaptain {
    transport: Arc<SuspendingTransport>,
    task: JoinHandle<Result<ExitReason, StoreError>>,
}

impl SuspendedCaptain {
    fn start(site: &TestSite, point: SuspendPoint) -> Self {
        let transport = Arc::new(SuspendingTransport {
            sim: site.sim.clone(),
            point,
            commands: Arc::default(),
            was_suspended: Arc::default(),
            awake: watch::Sender::new(true),
        });
        let (store, options) = (site.store.clone(), site.options());
        let shared = Arc::clone(&transport);
        let task = tokio::spawn(async move {
            let (dyn_store, connection) = (store.clone() as Arc<dyn Store>, Arc::clone(&shared));
            let mut captain = pin!(captain(dyn_store, connection.clone(), connection, options));
            loop {
                shared.wait_until_resumed().await;
                // Poll until the captain exits or is suspended.
                let ended = poll_fn(|context| {
                    if !*shared.awake.borrow() {
                        return Poll::Ready(None);
                    }
                    let polled = captain.as_mut().poll(context);
                    let commits = store.commits.load(Ordering::SeqCst);
                    if matches!(shared.point, SuspendPoint::Commit(at) if at < commits)
                        && !shared.was_suspended.swap(true, Ordering::SeqCst)
                    {
                        shared.awake.send_replace(false);
                    }
                    polled.map(Some)
                });
                if let Some(ended) = ended.await {
                    return ended;
                }
            }
        });
        Self { transport, task }
    }

    async fn wait_until_suspended(&self) {
        let mut awake = self.transport.awake.subscribe();
        awake.wait_for(|awake| !*awake).await.unwrap();
    }
}

/// Returns the final state and the numbers of commits and commands. The captain resumes `delay`
/// after its successor starts, or after the run if `None`.
async fn run_trial(
    scenario: Scenario,
    point: SuspendPoint,
    delay: Option<Duration>,
) -> (String, u64, u64) {
    let site = scenario.setup().await;
    let stale = SuspendedCaptain::start(&site, point);
    let next = async {
        if !matches!(point, SuspendPoint::Never) {
            stale.wait_until_suspended().await;
            site.captain();
            if let Some(delay) = delay {
                sleep(delay).await;
                stale.transport.awake.send_replace(true);
            }
        }
    };
    // The suspension may come after the run ends; a successor starts in either case.
    let (run, ()) = tokio::join!(scenario.run(&site), next);
    sleep(Duration::from_secs(2)).await;
    let counts = (
        site.store.commits.load(Ordering::SeqCst),
        stale.transport.commands.load(Ordering::SeqCst),
    );
    stale.transport.awake.send_replace(true);
    sleep(Duration::from_mins(1)).await;
    site.assert_consistent();
    if !matches!(point, SuspendPoint::Never) {
        let exit = timeout(Duration::from_hours(1), stale.task).await;
        let exit = exit.unwrap().unwrap();
        assert!(
            matches!(exit, Ok(ExitReason::Fenced(_))),
            "{point:?}: {exit:?}"
        );
    }
    (
        final_state::dump_state(&site, run, false),
        counts.0,
        counts.1,
    )
}

/// Runs a trial in its own runtime, which has its own virtual clock.
fn run_isolated(
    scenario: Scenario,
    point: SuspendPoint,
    delay: Option<Duration>,
) -> (String, u64, u64) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build();
    runtime.unwrap().block_on(run_trial(scenario, point, delay))
}

#[test]
fn resumed_stale_captain_changes_nothing() {
    for scenario in sample(1, [Scenario::Create, Scenario::Shrink]) {
        let (expected, commits, commands) = run_isolated(scenario, SuspendPoint::Never, None);
        let few = |all: u64| usize::try_from(all.div_ceil(4)).unwrap();
        let at = |all: u64| (0..all).step_by(stride(few(all)));
        let points = at(commits).map(SuspendPoint::Commit);
        let points = points.chain(at(commands).map(SuspendPoint::Command));
        // The successor gets the lease after 10 seconds and works for the next 5.
        let delays = [None, Some(11), Some(13), Some(16)].map(|it| it.map(Duration::from_secs));
        let trials = sample(3, points.zip(delays.into_iter().cycle()));
        let states = parallel_map(&trials, |(point, delay)| {
            run_isolated(scenario, *point, *delay).0
        });
        for (state, trial) in states.iter().zip(&trials) {
            assert!(
                *state == expected,
                "{scenario:?} {trial:?}:\n{expected}\n{state}"
            );
        }
    }
}
