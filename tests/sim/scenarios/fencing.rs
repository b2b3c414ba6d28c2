//! Servers reject commands from a captain with a stale epoch.

use std::{
    future::poll_fn,
    sync::{Arc, Mutex},
    task::{Poll, Waker},
    time::Duration,
};

use async_trait::async_trait;
use pooldeck_captain::{ExitReason, captain};
use pooldeck_external::ssh::{
    ProbeOutput, ScriptOutput, Transport, TransportError, UnitName, UnitState,
};
use pooldeck_model::{RunId, Script, Server};
use pooldeck_planner::plan::{Action, Step};
use pooldeck_sim::Simulator;
use pooldeck_state::{
    run::{Outcome, StepProgress, StepState},
    store::{Store, StoreError},
};
use secrecy::SecretString;
use tokio::{sync::watch, task::JoinHandle};

use crate::support::site::{TestSite, create, describe_run, destroy};

/// A transport that can delay one script.
struct DelayingTransport {
    sim: Simulator,
    /// The named script is sent only once the channel is true.
    delayed: Option<(&'static str, watch::Receiver<bool>)>,
    /// Releases another transport's delayed scripts before following a unit.
    release: Option<watch::Sender<bool>>,
}

#[async_trait]
impl Transport for DelayingTransport {
    async fn check(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        self.sim.check(server, script).await
    }
    async fn fetch(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<SecretString, TransportError> {
        self.sim.fetch(server, script).await
    }
    async fn transfer(
        &self,
        server: &Server,
        script: &Script,
        stream: pooldeck_external::ssh::Stream<'_>,
    ) -> Result<ScriptOutput, TransportError> {
        self.sim.transfer(server, script, stream).await
    }
    async fn start(
        &self,
        server: &Server,
        unit: &UnitName,
        script: &Script,
    ) -> Result<(), TransportError> {
        let late = self.delayed.as_ref();
        let Some((_, open)) = late.filter(|(late, _)| *late == script.name) else {
            return self.sim.start(server, unit, script).await;
        };
        // Spawned because a command in flight arrives even if its sender is dropped.
        let (sim, mut open) = (self.sim.clone(), open.clone());
        let (server, unit, script) = (server.clone(), unit.clone(), script.clone());
        let sent = tokio::spawn(async move {
            open.wait_for(|open| *open).await.unwrap();
            sim.start(&server, &unit, &script).await
        });
        sent.await.unwrap()
    }
    async fn follow(
        &self,
        server: &Server,
        unit: &UnitName,
        from: u64,
        line: &mut (dyn FnMut(String) + Send),
    ) -> Result<UnitState, TransportError> {
        if let (Some(gate), false) = (&self.release, unit.0.contains("-fence-")) {
            gate.send_replace(true);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        self.sim.follow(server, unit, from, line).await
    }
    async fn remove_units(
        &self,
        server: &Server,
        units: &[UnitName],
    ) -> Result<(), TransportError> {
        self.sim.remove_units(server, units).await
    }
    async fn preflight(
        &self,
        server: &Server,
        script: &Script,
    ) -> Result<ScriptOutput, TransportError> {
        self.sim.preflight(server, script).await
    }
    async fn sample(&self, server: &Server, refresh: bool) -> Result<String, TransportError> {
        self.sim.sample(server, refresh).await
    }
    async fn probe(&self, server: &Server) -> Result<ProbeOutput, TransportError> {
        self.sim.probe(server).await
    }
}

fn applied(site: &TestSite) -> Vec<String> {
    let servers = site.snapshot().fleet.servers.into_keys();
    servers
        .flat_map(|server| site.sim.applied(&server))
        // The current captain removes the manual procedure asynchronously after the run.
        .filter(|line| !line.contains(" manual "))
        .collect()
}

/// A captain suspended between journaling a step and sending its command.
struct StaleCaptain {
    stopped: Arc<Mutex<bool>>,
    waker: Arc<Mutex<Option<Waker>>>,
    task: JoinHandle<Result<ExitReason, StoreError>>,
}

impl StaleCaptain {
    /// Starts a captain whose `late` script is delayed until `open` is true.
    fn start(site: &TestSite, late: &'static str, open: watch::Receiver<bool>) -> Self {
        let link = Arc::new(DelayingTransport {
            sim: site.sim.clone(),
            delayed: Some((late, open)),
            release: None,
        });
        let store: Arc<dyn Store> = site.store.clone();
        let mut captain = Box::pin(captain(
            store,
            link,
            Arc::new(site.sim.clone()),
            site.options(),
        ));
        let (stopped, waker) = (
            Arc::new(Mutex::new(false)),
            Arc::new(Mutex::new(None::<Waker>)),
        );
        let (is_stopped, to_wake) = (stopped.clone(), waker.clone());
        let task = tokio::spawn(poll_fn(move |context| {
            *to_wake.lock().unwrap() = Some(context.waker().clone());
            if *is_stopped.lock().unwrap() {
                Poll::Pending
            } else {
                captain.as_mut().poll(context)
            }
        }));
        Self {
            stopped,
            waker,
            task,
        }
    }

    /// Suspends the captain once the start of `action` is journaled.
    async fn suspend_at(&self, action: Action, site: &TestSite, run: RunId) {
        let is_running = |(step, progress): (&Step, &StepProgress)| {
            step.action == action && progress.state == StepState::Running
        };
        site.wait_until("started", |snapshot| {
            let mut steps = snapshot.runs.get(&run)?.progress();
            steps.any(is_running).then_some(())
        })
        .await;
        *self.stopped.lock().unwrap() = true;
    }

    async fn resume(self) -> ExitReason {
        *self.stopped.lock().unwrap() = false;
        self.waker.lock().unwrap().take().unwrap().wake();
        self.task.await.unwrap().unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn servers_reject_stale_captain() {
    let site = TestSite::small();
    let (gate, open) = watch::channel(false);
    let stale = StaleCaptain::start(&site, "prepare", open);
    let run = site.start(create("fast", 4, 4)).await;
    stale.suspend_at(Action::Prepare, &site, run).await;

    let next = site.captain();
    assert_eq!(
        site.wait_for_outcome(run).await,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    let before = applied(&site);
    gate.send(true).unwrap();
    tokio::time::sleep(Duration::from_secs(30)).await;
    assert_eq!(applied(&site), before, "stale commands were executed");

    let exit = stale.resume().await;
    assert!(matches!(exit, ExitReason::Fenced(_)), "{exit:?}");
    site.assert_consistent();
    next.abort();
}

#[tokio::test(start_paused = true)]
async fn stale_captain_cannot_claim_released_server() {
    let site = TestSite::small();
    let (gate, open) = watch::channel(false);
    let stale = StaleCaptain::start(&site, "claim", open);
    let run = site.start(create("fast", 4, 4)).await;
    stale.suspend_at(Action::Claim, &site, run).await;

    let next = site.captain();
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    let run = site.start(destroy("fast")).await;
    assert_eq!(site.wait_for_outcome(run).await, Outcome::Succeeded);
    gate.send(true).unwrap();
    tokio::time::sleep(Duration::from_secs(30)).await;
    site.assert_consistent();

    let exit = stale.resume().await;
    assert!(matches!(exit, ExitReason::Fenced(_)), "{exit:?}");
    next.abort();
}

#[tokio::test(start_paused = true)]
async fn rejected_stale_unit_does_not_fence_new_captain() {
    let site = TestSite::small();
    let (gate, open) = watch::channel(false);
    let stale = StaleCaptain::start(&site, "prepare", open);
    let run = site.start(create("fast", 4, 4)).await;
    stale.suspend_at(Action::Prepare, &site, run).await;

    let next = site.captain_with_transport(Arc::new(DelayingTransport {
        sim: site.sim.clone(),
        delayed: None,
        release: Some(gate),
    }));
    assert_eq!(
        site.wait_for_outcome(run).await,
        Outcome::Succeeded,
        "{}",
        describe_run(&site.run(run))
    );
    assert!(
        !next.is_finished(),
        "the new captain considered itself fenced"
    );
    site.assert_consistent();
    next.abort();
}
