//! Captain helpers for the benchmarks: stopping a real one and faking its writes.

use std::{
    collections::BTreeMap,
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    thread::JoinHandle,
    time::{Duration, Instant},
};

use pooldeck_state::store::{
    LEASE_TTL, Store, heartbeat::CaptainStatus, record::cache_key, sqlite::SqliteStore,
};

use crate::fleet;

/// Waits for the automatically started captain, stops it and clears its heartbeat.
pub fn stop(store: &SqliteStore) {
    let start = Instant::now();
    let wait = || {
        assert!(
            start.elapsed() < Duration::from_secs(20),
            "the captain did not start"
        );
        thread::sleep(Duration::from_millis(5));
    };
    let status: CaptainStatus = loop {
        let entry = store.read_cache(cache_key::CAPTAIN).unwrap();
        if let Some(entry) = entry.get(cache_key::CAPTAIN) {
            break serde_json::from_str(entry).unwrap();
        }
        wait();
    };
    let killed = Command::new("kill").arg(status.pid.to_string()).status();
    assert!(killed.unwrap().success());
    while store
        .lease()
        .unwrap()
        .is_some_and(|lease| lease.age <= LEASE_TTL)
    {
        wait();
    }
    clear_heartbeat(store);
}

pub fn clear_heartbeat(store: &SqliteStore) {
    let none = BTreeMap::from([(cache_key::CAPTAIN.to_owned(), None)]);
    store.write_cache(&none).unwrap();
}

/// Writes the heartbeats and probe results of a healthy captain.
pub struct FakeCaptain {
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl FakeCaptain {
    pub fn start(store: SqliteStore, servers: u32) -> Self {
        let stopped = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&stopped);
        let thread = thread::spawn(move || {
            let epoch = store.campaign("bench").unwrap().unwrap();
            for second in 0..u32::MAX {
                if stop_flag.load(Ordering::SeqCst) {
                    return;
                }
                fleet::record_second(&store, servers, second);
                if second % 3 == 0 {
                    store.renew(epoch).unwrap();
                }
                thread::sleep(Duration::from_secs(1));
            }
        });
        Self {
            stopped,
            thread: Some(thread),
        }
    }
}

impl Drop for FakeCaptain {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::SeqCst);
        drop(self.thread.take().map(JoinHandle::join));
    }
}
