//! Starts real etcd members on loopback addresses.

use std::{
    net::TcpListener,
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicU8, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use etcd_client::{Client, Error, GetOptions};
use pooldeck_state::store::{
    Store, StoreError,
    location::{DefaultLocations, OpenMode, StoreLocation},
};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::contract::Backend;

pub struct Cluster {
    pub endpoints: Vec<String>,
    members: Vec<Child>,
    pub dir: TempDir,
}

impl Cluster {
    /// Uses etcd's default limits. Only a single member has shorter timeouts, to start faster.
    pub fn start(size: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let endpoints: Vec<_> = (0..size).map(|_| unused_address()).collect();
        let peers: Vec<_> = (0..size)
            .map(|_| format!("http://{}", unused_address()))
            .collect();
        let initial: Vec<_> = peers
            .iter()
            .enumerate()
            .map(|(n, url)| format!("m{n}={url}"))
            .collect();
        let start = |n: usize| {
            let mut etcd = Command::new("etcd");
            etcd.current_dir(dir.path())
                .arg(format!("--name=m{n}"))
                .arg(format!("--initial-cluster={}", initial.join(",")))
                .arg(format!("--listen-peer-urls={}", peers[n]))
                .arg(format!("--initial-advertise-peer-urls={}", peers[n]))
                .arg(format!("--listen-client-urls=http://{}", endpoints[n]))
                .arg(format!("--advertise-client-urls=http://{}", endpoints[n]));
            if size == 1 {
                etcd.args(["--heartbeat-interval=20", "--election-timeout=100"]);
            }
            let child = etcd.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
            child.expect("these tests need `etcd` in PATH (Debian: etcd-server)")
        };
        let members = (0..size).map(start).collect();
        let cluster = Self {
            endpoints,
            members,
            dir,
        };
        for n in 0..size {
            eventually("etcd starts", || {
                cluster.call(n, async |it| it.get("x", None).await).ok()
            });
        }
        cluster
    }

    /// Returns the `--store` value for a process on the imaginary `host`.
    pub fn url(&self, host: &str) -> String {
        self.url_with(&self.endpoints, host)
    }

    pub fn url_with(&self, endpoints: &[String], host: &str) -> String {
        let dir = self.dir.path().join(host);
        format!("etcd://{}/test?dir={}", endpoints.join(","), dir.display())
    }

    pub fn store_on(&self, host: &str) -> Arc<dyn Store> {
        open(&self.url(host), OpenMode::Create).unwrap().unwrap()
    }

    /// Sends requests to one member without going through pooldeck.
    pub fn call<T>(
        &self,
        member: usize,
        send: impl AsyncFnOnce(&mut Client) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build();
        runtime.unwrap().block_on(async {
            send(&mut Client::connect([&self.endpoints[member]], None).await?).await
        })
    }

    pub fn count(&self, prefix: &str) -> i64 {
        let options = GetOptions::new().with_prefix().with_count_only();
        self.call(0, async |it| it.get(prefix, Some(options)).await)
            .unwrap()
            .count()
    }

    pub fn leader(&self) -> usize {
        let is_leader = |member: &usize| {
            let status = self.call(*member, async |it| it.status().await).unwrap();
            status.header().unwrap().member_id() == status.leader()
        };
        eventually("etcd has a leader", || {
            (0..self.members.len()).find(is_leader)
        })
    }

    /// A stopped member is as silent as one that has lost power.
    pub fn signal(&self, member: usize, signal: Signal) {
        kill_process(Pid::from_child(&self.members[member]), signal).unwrap();
    }
}

impl Backend for Cluster {
    fn store(&self) -> Arc<dyn Store> {
        self.store_on("host")
    }

    fn expire_lease(&self) {
        let revoked = self.call(0, async |it| {
            let leader = it.get("/test/meta/leader", None).await?;
            it.lease_revoke(leader.kvs()[0].lease()).await
        });
        revoked.unwrap();
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for member in &mut self.members {
            drop((member.kill(), member.wait()));
        }
    }
}

pub fn open(url: &str, mode: OpenMode) -> Result<Option<Arc<dyn Store>>, StoreError> {
    StoreLocation::resolve(Some(url), &DefaultLocations::detect()?)?.open_as(mode)
}

/// Each call uses another loopback address, so that no other test can take the port.
fn unused_address() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let listener = TcpListener::bind(format!(
        "127.23.79.{}:0",
        NEXT.fetch_add(1, Ordering::Relaxed)
    ));
    listener.unwrap().local_addr().unwrap().to_string()
}

pub fn eventually<T>(description: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_mins(2);
    loop {
        if let Some(value) = condition() {
            return value;
        }
        assert!(
            Instant::now() < deadline,
            "timed out waiting until {description}"
        );
        thread::sleep(Duration::from_millis(50));
    }
}
