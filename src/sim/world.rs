
use std::collections::BTreeMap;

use jiff::Timestamp;

use super::{
    clock::Clock,
    cluster::{SimCluster, PodController},
    fault::{ApiFault, Disconnect, ScriptFault},
    machine::{BootState, KubeadmState, SimHost},
    prng::Prng,
};
use crate::fleet::{BootId, Bytes, Role, ServerName, ScriptVerb};

/// All simulated state. Its lock is never held across an await.
#[derive(Debug)]
pub struct SimState {
    pub clock: Clock,
    pub machines: BTreeMap<ServerName, SimHost>,
    /// Keyed by a counter, so that a recreated pool is a different cluster.
    pub clusters: BTreeMap<u64, SimCluster>,
    pub prng: Prng,
    /// Number of commands sent. Probes are excluded because their timing varies.
    pub commands: u64,
    /// Scheduled disconnects, by command index.
    pub disconnects: BTreeMap<u64, Disconnect>,
    /// By pool name.
    pub api_faults: BTreeMap<String, ApiFault>,
    /// Number of faults triggered, by kind.
    pub triggered: BTreeMap<String, u64>,
    pub started: Vec<StartedUnit>,
    /// `(run, pod owner)` for each eviction that lost data.
    pub data_losses: Vec<(String, String)>,
}

/// A unit that passed its host's claim and epoch checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StartedUnit {
    pub server: ServerName,
    pub script: &'static str,
    pub verb: ScriptVerb,
    /// The target node; empty if the script has none.
    pub node: String,
    pub pool: String,
    pub run: String,
    /// The step ID, or a name for work outside a plan.
    pub step: String,
    /// PDBs that the unit may override.
    pub overrides: String,
    pub epoch: u64,
    pub at: Timestamp,
}

impl SimState {
        pub fn new(clock: Clock, seed: u64) -> Self {
        Self {
            clock,
            machines: BTreeMap::new(),
            clusters: BTreeMap::new(),
            prng: Prng::new(seed),
            commands: 0,
            disconnects: BTreeMap::new(),
            api_faults: BTreeMap::new(),
            triggered: BTreeMap::new(),
            started: Vec::new(),
            data_losses: Vec::new(),
        }
    }

        pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Counts a command unless it is a probe, and returns its scheduled disconnect.
    pub(super) fn next_disconnect(&mut self, counts: bool) -> Option<Disconnect> {
        if !counts {
            return None;
        }
        let disconnect = self.disconnects.remove(&self.commands);
        self.commands += 1;
        if let Some(disconnect) = disconnect {
            self.record_fault(format!("cut {}", disconnect.label()));
        }
        disconnect
    }

    /// Consumes and records a fault scheduled for this script.
    pub(super) fn take_fault(&mut self, server: &ServerName, script: &str, verb: ScriptVerb) -> Option<ScriptFault> {
        let machine = self.machines.get_mut(server)?;
        let fault = machine.faults.take(script, verb)?;
        let check = if verb == ScriptVerb::Check {
            " cannot tell"
        } else {
            ""
        };
        self.record_fault(format!("script {script}{check}"));
        Some(fault)
    }

    pub fn record_fault(&mut self, kind: String) {
        *self.triggered.entry(kind).or_default() += 1;
    }

    /// Advances all clusters to the current time.
    pub fn advance(&mut self) {
        let now = self.now();
        for (id, cluster) in &mut self.clusters {
            cluster.advance(*id, &self.machines, now);
        }
    }

    /// Discards a host's per-boot state and makes it unreachable for `seconds`.
    pub fn reboot(&mut self, server: &ServerName, seconds: i64) {
        self.advance();
        let (now, id) = (self.now(), BootId(self.prng.uuid()));
        if let Some(machine) = self.machines.get_mut(server) {
            machine.boot = BootState::new(id, now);
            machine.boot.kubelet = machine.disk.kubelet && machine.disk.kubernetes.is_some();
            let wait = jiff::SignedDuration::from_secs(seconds);
            machine.up_from = now.checked_add(wait).unwrap_or(now);
        }
    }

    /// Returns the cluster whose API is available on this server.
        pub fn api_on(&self, server: &ServerName) -> Option<u64> {
        let machine = self.machines.get(server)?;
        let KubeadmState {
            cluster,
            role,
            finished,
            ..
        } = machine.disk.kubernetes.as_ref()?;
        let (it, now) = (self.clusters.get(cluster)?, self.now());
        let unavailable = self.api_faults.get(&it.pool) == Some(&ApiFault::Unavailable);
        let available = *role == Role::ControlPlane
            && !unavailable
            && *finished
            && machine.disk.etcd
            && machine.serves_in(*cluster, now)
            && it.etcd.get(server) == Some(&true)
            && it.has_quorum(*cluster, &self.machines, now);
        available.then_some(*cluster)
    }

    /// Returns the newest cluster of this pool with an available API.
        pub fn cluster_of(&self, pool: &str) -> Option<u64> {
        let mut ids = self.clusters.iter().rev();
        ids.find(|(id, cluster)| {
            let mut members = cluster.etcd.keys();
            cluster.pool == pool && members.any(|it| self.api_on(it) == Some(**id))
        })
        .map(|(id, _)| *id)
    }

    /// Creates a cluster with CoreDNS and returns its ID.
    pub fn create_cluster(&mut self, pool: &str, server: &ServerName) -> u64 {
        let id = self.clusters.keys().next_back().map_or(1, |last| last + 1);
        let mut cluster = SimCluster::new(pool.to_owned(), server.clone());
        for _ in 0..2 {
            cluster.add_pod(
                "kube-system/coredns",
                PodController::Deployment,
                100,
                Bytes(70 << 20),
            );
        }
        cluster.budgets.insert("kube-system/coredns".to_owned(), 1);
        self.clusters.insert(id, cluster);
        id
    }

    /// Registers the host's Node if its kubelet is running and the Node is missing.
    pub fn register(&mut self, server: &ServerName) {
        let now = self.now();
        let Some(machine) = self.machines.get(server) else {
            return;
        };
        let Some(id) = machine.disk.kubernetes.as_ref().map(|it| it.cluster) else {
            return;
        };
        if let Some(cluster) = self.clusters.get_mut(&id)
            && machine.is_alive_in(id, now)
            && !cluster.nodes.contains_key(server.as_str())
        {
            cluster.register(machine, now);
        }
    }
}
