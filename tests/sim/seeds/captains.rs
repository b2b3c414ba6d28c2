//! Supervised captains that a simulation can kill, suspend and resume.

use std::{
    collections::BTreeMap,
    future::poll_fn,
    panic::AssertUnwindSafe,
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    task::{Poll, Waker},
};

use futures::FutureExt;
use pooldeck_captain::{CaptainOptions, ExitReason, captain};
use pooldeck_model::{Epoch, FleetId};
use pooldeck_sim::Simulator;
use pooldeck_state::store::{Commit, Lease, RestoredState, Revision, Store, StoreError, Versioned};
use tokio::{sync::watch, task::JoinSet};

use crate::{
    invariants::Invariant,
    support::{store::CheckedStore, transport::CheckedTransport},
};

/// Fault controls for one captain.
#[derive(Default)]
pub struct CaptainHandle {
    suspended: watch::Sender<bool>,
    was_suspended: AtomicBool,
    dead: AtomicBool,
    /// Remaining polls until it is killed.
    polls: Mutex<Option<u64>>,
    /// Remaining commits until it is killed, and whether the last one is persisted.
    commits: Mutex<Option<(u64, bool)>>,
    /// Remaining commits until it is suspended.
    suspend_after: Mutex<Option<u64>>,
    waker: Mutex<Option<Waker>>,
}

impl CaptainHandle {
    pub fn kill_after(&self, polls: u64) {
        *self.polls.lock().unwrap() = Some(polls);
        self.wake();
    }

    pub fn kill_at_commit(&self, commits: u64, written: bool) {
        *self.commits.lock().unwrap() = Some((commits, written));
    }

    pub fn suspend_at_commit(&self, commits: u64) {
        *self.suspend_after.lock().unwrap() = Some(commits);
    }

    fn on_commit(&self) {
        let mut suspend_after = self.suspend_after.lock().unwrap();
        if *suspend_after == Some(0) {
            self.suspend();
        }
        *suspend_after = suspend_after.and_then(|left| left.checked_sub(1));
    }

    /// Suspends the captain, like closing a laptop.
    pub fn suspend(&self) {
        self.was_suspended.store(true, Ordering::SeqCst);
        self.suspended.send_replace(true);
    }

    pub fn resume(&self) {
        *self.suspend_after.lock().unwrap() = None;
        self.suspended.send_replace(false);
        self.wake();
    }

    fn wake(&self) {
        if let Some(waker) = self.waker.lock().unwrap().take() {
            waker.wake();
        }
    }

    pub fn is_suspended(&self) -> bool {
        *self.suspended.borrow()
    }

    /// Counts a poll and returns whether the captain is killed now.
    fn on_poll(&self) -> bool {
        let mut polls = self.polls.lock().unwrap();
        let killed = *polls == Some(0);
        *polls = polls.map(|left| left.saturating_sub(1));
        if killed {
            self.dead.store(true, Ordering::SeqCst);
        }
        killed
    }
}

/// Runs captains that share one store.
pub struct Supervisor {
    pub store: Arc<CheckedStore>,
    pub sim: Simulator,
    pub options: CaptainOptions,
    pub running: Arc<Mutex<Vec<Arc<CaptainHandle>>>>,
    /// Whether the captains' hosts have power.
    pub has_power: watch::Sender<bool>,
    tasks: JoinSet<()>,
}

impl Supervisor {
    pub fn new(store: Arc<CheckedStore>, sim: Simulator, options: CaptainOptions) -> Self {
        let (running, tasks) = (Arc::default(), JoinSet::new());
        Self {
            store,
            sim,
            options,
            running,
            has_power: watch::Sender::new(true),
            tasks,
        }
    }

    /// Kills every captain, and starts none until [`Self::restore_power`].
    pub fn cut_power(&self) {
        self.has_power.send_replace(false);
        for handle in self.running.lock().unwrap().iter() {
            handle.kill_after(0);
            handle.resume();
        }
    }

    pub fn restore_power(&self) {
        self.has_power.send_replace(true);
    }

    /// Adds a captain that is restarted whenever it exits.
    pub fn spawn(&mut self) {
        let (store, sim) = (Arc::clone(&self.store), self.sim.clone());
        let (options, running) = (self.options.clone(), Arc::clone(&self.running));
        let mut has_power = self.has_power.subscribe();
        self.tasks.spawn(async move {
            while has_power.wait_for(|has_power| *has_power).await.is_ok() {
                let handle = Arc::new(CaptainHandle::default());
                running.lock().unwrap().push(Arc::clone(&handle));
                let future = AssertUnwindSafe(run_captain(&store, &sim, &options, &handle));
                let Ok(exit) = future.catch_unwind().await else {
                    store.require(Invariant::NoUnexpectedExit, false, || {
                        "the captain panicked".to_owned()
                    });
                    return;
                };
                running
                    .lock()
                    .unwrap()
                    .retain(|it| !Arc::ptr_eq(it, &handle));
                let may_be_fenced = handle.was_suspended.load(Ordering::SeqCst)
                    || store.was_full.load(Ordering::SeqCst);
                let allowed = match &exit {
                    None => true,
                    Some(Ok(ExitReason::Fenced(_))) => may_be_fenced,
                    Some(_) => handle.dead.load(Ordering::SeqCst),
                };
                store.require(Invariant::NoUnexpectedExit, allowed, || {
                    format!("the captain exited unexpectedly: {exit:?}")
                });
            }
        });
    }
}

/// Runs a captain until it exits. Returns `None` if it was killed.
async fn run_captain(
    store: &Arc<CheckedStore>,
    sim: &Simulator,
    options: &CaptainOptions,
    handle: &Arc<CaptainHandle>,
) -> Option<Result<ExitReason, StoreError>> {
    let transport = CheckedTransport {
        sim: sim.clone(),
        store: Arc::clone(store),
        suspended: handle.suspended.subscribe(),
    };
    let killable: Arc<dyn Store> = Arc::new(KillableStore {
        store: Arc::clone(store),
        handle: Arc::clone(handle),
    });
    let mut captain = Some(Box::pin(captain(
        killable,
        Arc::new(transport.clone()),
        Arc::new(transport),
        options.clone(),
    )));
    poll_fn(move |context| {
        *handle.waker.lock().unwrap() = Some(context.waker().clone());
        if handle.is_suspended() {
            return Poll::Pending;
        }
        let Some(running) = captain.as_mut().filter(|_| !handle.on_poll()) else {
            // Dropping the future aborts all of its tasks.
            captain = None;
            sim.with(|world| world.record_fault("kill anywhere".to_owned()));
            return Poll::Ready(None);
        };
        running.as_mut().poll(context).map(Some)
    })
    .await
}

/// One captain's view of the store. Rejects commits after that captain is killed.
struct KillableStore {
    store: Arc<CheckedStore>,
    handle: Arc<CaptainHandle>,
}

impl Store for KillableStore {
    fn fleet(&self) -> FleetId {
        self.store.fleet()
    }
    fn location(&self) -> String {
        self.store.location()
    }
    fn get(&self, key: &str) -> Result<Option<Versioned>, StoreError> {
        self.store.get(key)
    }
    fn list(&self, prefix: &str) -> Result<BTreeMap<String, Versioned>, StoreError> {
        self.store.list(prefix)
    }
    fn commit(&self, commit: &Commit) -> Result<(), StoreError> {
        let killed = || Err(StoreError::Backend("killed".to_owned()));
        if self.handle.dead.load(Ordering::SeqCst) {
            return killed();
        }
        let mut left = self.handle.commits.lock().unwrap();
        if let Some((0, written)) = *left {
            self.handle.dead.store(true, Ordering::SeqCst);
            let sim = &self.store.sim;
            sim.with(|world| world.record_fault("kill at a commit".to_owned()));
            if written {
                self.store.commit(commit)?;
            }
            return killed();
        }
        *left = left.map(|(left, written)| (left - 1, written));
        drop(left);
        self.store.commit(commit)?;
        if commit.epoch.is_some() {
            self.handle.on_commit();
        }
        Ok(())
    }
    fn version(&self) -> Result<u64, StoreError> {
        self.store.version()
    }
    fn revision(&self) -> Result<Revision, StoreError> {
        self.store.revision()
    }
    fn write_cache(&self, values: &BTreeMap<String, Option<String>>) -> Result<(), StoreError> {
        self.store.write_cache(values)
    }
    fn read_cache(&self, prefix: &str) -> Result<BTreeMap<String, String>, StoreError> {
        self.store.read_cache(prefix)
    }
    fn campaign(&self, holder: &str) -> Result<Option<Epoch>, StoreError> {
        self.store.campaign(holder)
    }
    fn renew(&self, epoch: Epoch) -> Result<(), StoreError> {
        self.store.renew(epoch)
    }
    fn resign(&self, epoch: Epoch) -> Result<(), StoreError> {
        // A killed captain cannot release its lease.
        if self.handle.dead.load(Ordering::SeqCst) {
            return Ok(());
        }
        self.store.resign(epoch)
    }
    fn lease(&self) -> Result<Option<Lease>, StoreError> {
        self.store.lease()
    }
    fn restore(&self, read: Revision, lost: &RestoredState) -> Result<(), StoreError> {
        self.store.restore(read, lost)
    }
    fn free_bytes(&self) -> Option<u64> {
        self.store.free_bytes()
    }
    fn is_durable(&self) -> bool {
        self.store.is_durable()
    }
}
