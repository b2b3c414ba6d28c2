//! The etcd store against a real etcd. `tests/lab/scenarios/failover.py` covers TLS and real captains.

#[macro_use]
#[path = "../../../src/state/tests/store/contract.rs"]
mod contract;
mod cli;
mod cluster;

use std::{
    collections::BTreeMap,
    fs,
    io::{self, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread,
    time::Duration,
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use pooldeck_state::store::{Commit, Store, StoreError, location::OpenMode};
use rustix::process::Signal;

use self::{
    cluster::{Cluster, eventually, open},
    contract::{Backend, put, with_precondition},
};

mod store {
    contract_tests!(super::Cluster::start(1));
}

/// Returns text that does not compress to less than `bytes`.
fn noise(bytes: usize) -> String {
    let mut random = vec![0; bytes];
    fs::File::open("/dev/urandom")
        .unwrap()
        .read_exact(&mut random)
        .unwrap();
    STANDARD.encode(random)
}

#[test]
fn commit_above_the_request_limit_is_atomic() {
    let etcd = Cluster::start(1);
    let (store, other) = (etcd.store(), etcd.store());
    store.commit(&put("small", "1")).unwrap();
    let large = noise(1_700_000);
    store.commit(&put("large", &large)).unwrap();
    store.commit(&put("small", "2")).unwrap();
    other.sync().unwrap();
    for reader in [other, etcd.store()] {
        let stored = reader.get("large").unwrap().unwrap();
        assert!(stored.revision == 2 && stored.value == large);
        assert_eq!(reader.get("small").unwrap().unwrap().value, "2");
    }
}

#[test]
fn checkpoint_trims_the_log_and_removes_abandoned_chunks() {
    let etcd = Cluster::start(1);
    let store = etcd.store();
    etcd.call(0, async |it| {
        it.put("/test/chunk/abandoned/0", "x", None).await
    })
    .unwrap();
    let filler = "x".repeat(60_000);
    for number in 0..80 {
        store
            .commit(&put(
                &format!("key/{}", number % 3),
                &format!("{number}{filler}"),
            ))
            .unwrap();
    }
    store.campaign("captain").unwrap().unwrap();
    eventually("the log is trimmed", || {
        (etcd.count("/test/log/") < 40).then_some(())
    });
    assert_eq!(etcd.count("/test/chunk/abandoned/"), 0);
    store.commit(&put("key/0", "after")).unwrap();
    assert!(etcd.store().list("").unwrap() == store.list("").unwrap());
}

#[test]
fn commit_whose_reply_is_lost_is_applied_once() {
    let etcd = Cluster::start(1);
    let (proxy, dropped) = drop_replies_after(&etcd.endpoints[0], b"marker");
    let url = etcd.url_with(&[proxy, etcd.endpoints[0].clone()], "host");
    let store = open(&url, OpenMode::Create).unwrap().unwrap();
    store
        .commit(&with_precondition("a", 0, put("a", "marker")))
        .unwrap();
    assert!(dropped.load(Ordering::SeqCst));
    assert_eq!(etcd.store().revision().unwrap(), 1);
    assert_eq!(store.get("a").unwrap().unwrap().revision, 1);
}

/// Starts a proxy that forwards no more replies once a request contains `marker`.
fn drop_replies_after(endpoint: &str, marker: &'static [u8]) -> (String, Arc<AtomicBool>) {
    fn forward(
        mut from: TcpStream,
        mut to: TcpStream,
        pass: impl Fn(&[u8]) -> bool,
    ) -> io::Result<()> {
        let mut buffer = vec![0; 1 << 16];
        while let length @ 1.. = from.read(&mut buffer)? {
            if pass(&buffer[..length]) {
                to.write_all(&buffer[..length])?;
            }
        }
        Ok(())
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let (server, seen) = (
        TcpStream::connect(endpoint).unwrap(),
        Arc::new(AtomicBool::new(false)),
    );
    let (set, get) = (Arc::clone(&seen), Arc::clone(&seen));
    thread::spawn(move || {
        let client = listener.accept()?.0;
        let (from, to) = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || forward(from, to, |_| !get.load(Ordering::SeqCst)));
        forward(client, server, |bytes| {
            set.fetch_or(
                bytes.windows(marker.len()).any(|it| it == marker),
                Ordering::SeqCst,
            );
            true
        })
    });
    (address, seen)
}

#[test]
fn store_survives_one_member_and_waits_for_quorum() {
    let mut etcd = Cluster::start(3);
    let leader = etcd.leader();
    // Connect to the member that will fail.
    let mut endpoints = etcd.endpoints.clone();
    endpoints.rotate_left(leader);
    etcd.endpoints = endpoints;
    let store = etcd.store();
    let epoch = store.campaign("captain").unwrap().unwrap();
    let commit = |key: &str| {
        store.commit(&Commit {
            epoch: Some(epoch),
            ..with_precondition(key, 0, put(key, "x"))
        })
    };

    etcd.signal(leader, Signal::STOP);
    commit("without the leader").unwrap();
    store.renew(epoch).unwrap();

    let second = (leader + 1) % 3;
    etcd.signal(second, Signal::STOP);
    assert!(matches!(
        commit("without quorum"),
        Err(StoreError::Unavailable(_))
    ));
    eventually("reads fail", || store.list("").err());

    etcd.signal(leader, Signal::CONT);
    etcd.signal(second, Signal::CONT);
    // A new epoch decides whether the interrupted commit counts.
    eventually("etcd is back", || store.resign(epoch).ok());
    assert!(store.campaign("captain").unwrap().unwrap() > epoch);
    let stored = store.list("").unwrap();
    assert!(stored.contains_key("without the leader"));
    assert_eq!(store.revision().unwrap(), stored.len() as u64);
    assert_eq!(etcd.store().list("").unwrap(), stored);
}

#[test]
fn lease_expires_in_etcd_and_is_renewable_until_contested() {
    let etcd = Cluster::start(1);
    let (store, other) = (etcd.store(), etcd.store());
    let epoch = store.campaign("one").unwrap().unwrap();
    eventually("the lease expires", || {
        other.lease().unwrap().filter(|it| it.age == Duration::MAX)
    });
    store.renew(epoch).unwrap();
    assert_eq!(other.campaign("other").unwrap(), None);
}

#[test]
fn observations_of_an_earlier_epoch_are_hidden_and_then_deleted() {
    let etcd = Cluster::start(1);
    let (first, second) = (etcd.store_on("first"), etcd.store_on("second"));
    let keys = || {
        first
            .read_cache("")
            .unwrap()
            .into_keys()
            .collect::<Vec<_>>()
    };
    let restart = |store: &dyn Store| {
        store
            .resign(store.campaign("captain").unwrap().unwrap())
            .unwrap();
    };
    restart(&*first);
    let entries =
        ["captain", "line/1", "server/s01"].map(|key| (key.to_owned(), Some("x".to_owned())));
    first.write_cache(&BTreeMap::from(entries)).unwrap();
    restart(&*first);
    assert_eq!(keys().len(), 3, "a restart on the same host keeps them");
    restart(&*second);
    first.sync().unwrap();
    assert_eq!(keys(), ["line/1"]);
    restart(&*first);
    assert_eq!(keys(), ["line/1"]);
    assert_eq!(etcd.count("/test/log/"), 0, "the cache stays out of etcd");
}

#[test]
fn foreign_keys_and_kubernetes_are_refused() {
    let etcd = Cluster::start(1);
    let create = |url: &str| open(url, OpenMode::Create).err().unwrap().to_string();
    let url = |prefix: &str| etcd.url("host").replace("/test?", &format!("/{prefix}?"));
    let existing = etcd.store();
    assert!(open(&url("typo"), OpenMode::Existing).unwrap().is_none());
    etcd.call(0, async |it| it.put("/other/key", "x", None).await)
        .unwrap();
    assert!(create(&url("other")).contains("not a pooldeck store"));
    etcd.call(0, async |it| {
        it.put("/registry/namespaces/default", "x", None).await
    })
    .unwrap();
    assert!(create(&url("new")).contains("belongs to a Kubernetes cluster"));
    assert!(existing.campaign("captain").is_err());
}
