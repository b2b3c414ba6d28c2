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

use jiff::Timestamp;
use pooldeck::{
    model::ServerName,
    store::{
        LEASE_TTL, Store, heartbeat::ControllerStatus, record::cache_key, sqlite::SqliteStore,
    },
};

use crate::fleet;

/// Probes per second in a large fleet.
const PROBES_PER_SECOND: usize = 50;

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
    let status: ControllerStatus = loop {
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
pub struct FakeController {
    stopped: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl FakeController {
    pub fn start(store: SqliteStore) -> Self {
        let stopped = Arc::new(AtomicBool::new(false));
        let stop_flag = Arc::clone(&stopped);
        let thread = thread::spawn(move || {
            let epoch = store.campaign("bench").unwrap().unwrap();
            let names: Vec<ServerName> = store
                .read_cache(cache_key::SERVERS)
                .unwrap()
                .keys()
                .map(|key| key[cache_key::SERVERS.len()..].parse().unwrap())
                .collect();
            for (second, probed) in (0..).zip(names.chunks(PROBES_PER_SECOND).cycle()) {
                if stop_flag.load(Ordering::SeqCst) {
                    return;
                }
                fleet::record_probes(&store, probed, Timestamp::now(), 0, 1);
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

impl Drop for FakeController {
    fn drop(&mut self) {
        self.stopped.store(true, Ordering::SeqCst);
        drop(self.thread.take().map(JoinHandle::join));
    }
}
