//! Limits what the checks of one namespace may take from the API server and from other namespaces.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
};

use tokio::sync::{Semaphore, SemaphorePermit};

use super::{Checked, api};

/// How many pods of a pool are checked at a time.
const CONCURRENT_PODS: usize = 8;

/// How many of them may be in one namespace.
const CONCURRENT_PODS_PER_NAMESPACE: usize = 4;

/// How many requests a namespace may cause until it has no check running. Most workloads need one.
pub(super) const MAX_REQUESTS: usize = 1000;

/// The allowances of the namespaces of one pool.
pub(super) struct Allowances {
    pool_slots: Arc<Semaphore>,
    by_namespace: BTreeMap<String, Weak<Allowance>>,
}

/// What is left to the running checks of one namespace.
pub(super) struct Allowance {
    pool_slots: Arc<Semaphore>,
    own_slots: Semaphore,
    spent_requests: AtomicUsize,
}

impl Allowances {
    pub fn new() -> Self {
        Self {
            pool_slots: Semaphore::new(CONCURRENT_PODS).into(),
            by_namespace: BTreeMap::new(),
        }
    }

    /// Returns the allowance of the namespace's running checks, or a new one if it has none.
    pub fn of(&mut self, namespace: &str) -> Arc<Allowance> {
        if let Some(allowance) = self.by_namespace.get(namespace).and_then(Weak::upgrade) {
            return allowance;
        }

        let allowance = Arc::new(Allowance {
            pool_slots: Arc::clone(&self.pool_slots),
            own_slots: Semaphore::new(CONCURRENT_PODS_PER_NAMESPACE),
            spent_requests: AtomicUsize::new(0),
        });
        self.by_namespace
            .insert(namespace.to_owned(), Arc::downgrade(&allowance));
        allowance
    }

    /// Forgets the namespaces that have no check running.
    pub fn prune(&mut self) {
        self.by_namespace
            .retain(|_, allowance| allowance.strong_count() > 0);
    }
}

impl Allowance {
    /// Waits until a pod may be checked, which it may for as long as the result is kept.
    pub async fn slot(&self) -> [Option<SemaphorePermit<'_>>; 2] {
        // The pool's slots are given out in order, so only a few pods of a namespace queue for them.
        let own = self.own_slots.acquire().await;
        [own.ok(), self.pool_slots.acquire().await.ok()]
    }

    /// Counts one request, or fails if none is left.
    pub fn spend(&self) -> Checked<()> {
        if self.spent_requests.fetch_add(1, Ordering::Relaxed) >= MAX_REQUESTS {
            return Err(api::uncertain(
                "not checked: its namespace has too many checks, or too slow ones",
            ));
        }
        Ok(())
    }

    /// Ends the namespace's checks after one has timed out. A webhook that hangs thus delays a preview
    /// only once, however many workloads it covers.
    pub fn exhaust(&self) {
        self.spent_requests
            .fetch_max(MAX_REQUESTS, Ordering::Relaxed);
    }
}
