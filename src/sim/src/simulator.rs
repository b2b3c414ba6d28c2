//! The simulator's shared state, and the handle that tests use to inspect it and inject faults.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use jiff::Timestamp;
use pooldeck_model::{
    BootId, Bytes, Claim, ConnectErrorKind, Role, Script, ScriptVerb, ServerName,
};
use pooldeck_planner::steps::Action;

use crate::{
    clock::Clock,
    cluster::{COREDNS, POD_STARTUP, PodController, SimCluster, SimCni},
    fault::{ApiFault, Disconnect, LinkFault, ScheduledFault, ScriptFault},
    host::{BootState, SimHost},
    prng::Prng,
    proxmox::SimProxmox,
    session::PodRemoval,
    steps::{self, ScriptCall},
};

/// How long a host is unreachable after it is powered on or rebooted.
pub(crate) const BOOT_SECONDS: i64 = 8;

/// A handle to the simulated hosts and clusters. Clones share state.
#[derive(Debug, Clone)]
pub struct Simulator {
    world: Arc<Mutex<SimState>>,
    pub clock: Clock,
}

impl Simulator {
    pub fn new(clock: Clock, seed: u64) -> Self {
        let world = Arc::new(Mutex::new(SimState::new(clock, seed)));
        Self { world, clock }
    }

    /// Runs `f` with the state locked.
    pub fn with<R>(&self, f: impl FnOnce(&mut SimState) -> R) -> R {
        f(&mut self.world.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Runs `f` on a host. `None` if it does not exist.
    pub fn machine<R>(&self, server: &ServerName, f: impl FnOnce(&mut SimHost) -> R) -> Option<R> {
        self.with(|world| world.machines.get_mut(server).map(f))
    }

    pub fn add(&self, machine: SimHost) {
        let name = machine.hardware.name.clone();
        self.with(|world| world.machines.insert(name, machine));
    }

    /// Cuts a host's power, which discards its per-boot state and ends its units.
    pub fn power_off(&self, server: &ServerName) {
        self.with(|world| {
            world.reboot(server, 0);
            if let Some(machine) = world.machines.get_mut(server) {
                machine.power = false;
            }
        });
    }

    /// Powers a host off, so that its BMC cannot start it again. [`Self::power_on`] repairs it.
    pub fn break_down(&self, server: &ServerName) {
        self.power_off(server);
        self.machine(server, |machine| machine.is_broken = true);
    }

    /// Powers a host on. It is reachable after eight seconds.
    pub fn power_on(&self, server: &ServerName) {
        self.with(|world| {
            world.reboot(server, BOOT_SECONDS);
            if let Some(machine) = world.machines.get_mut(server) {
                machine.power = true;
                machine.is_broken = false;
            }
        });
    }

    pub fn reboot(&self, server: &ServerName) {
        self.with(|world| world.reboot(server, BOOT_SECONDS));
    }

    /// Fails every command to the server with `kind`. `None` clears the fault.
    pub fn set_connect_error(&self, server: &ServerName, kind: Option<ConnectErrorKind>) {
        self.machine(server, |machine| machine.faults.connect_error = kind);
    }

    /// Sets or clears a network fault.
    pub fn set_link_fault(&self, server: &ServerName, fault: Option<LinkFault>) {
        self.machine(server, |machine| machine.faults.link = fault);
    }

    /// Injects a fault into the next `times` executions of a script on a server.
    pub fn inject_fault(
        &self,
        server: &ServerName,
        script: &'static str,
        verb: ScriptVerb,
        kind: ScriptFault,
        times: u32,
    ) {
        let fault = ScheduledFault {
            script,
            verb,
            kind,
            times,
        };
        self.machine(server, |machine| machine.faults.scripts.push(fault));
    }

    /// Drops the connection at the command with this index, counted from 0.
    pub fn disconnect(&self, command: u64, disconnect: Disconnect) {
        self.with(|world| world.disconnects.insert(command, disconnect));
    }

    /// Returns the number of commands sent, excluding probes.
    pub fn commands(&self) -> u64 {
        self.with(|world| world.commands)
    }

    pub fn set_free_disk(&self, server: &ServerName, bytes: Bytes) {
        self.machine(server, |machine| machine.disk.free = bytes);
    }

    /// Sets a host's clock skew.
    pub fn set_clock_skew(&self, server: &ServerName, seconds: f64) {
        self.machine(server, |machine| machine.clock_ahead = seconds);
    }

    pub fn claim(&self, server: &ServerName) -> Option<Claim> {
        self.machine(server, |machine| machine.disk.claim.clone())
            .flatten()
    }

    /// Returns one `RUN STEP VERB` line for each apply and undo on the host.
    pub fn applied(&self, server: &ServerName) -> Vec<String> {
        self.machine(server, |machine| {
            machine
                .disk
                .applied
                .iter()
                .filter_map(|line| line.rsplit_once(' '))
                .map(|(step, _fleet)| step.to_owned())
                .collect()
        })
        .unwrap_or_default()
    }

    /// Lists what pooldeck or Kubernetes left on the host.
    pub fn traces(&self, server: &ServerName) -> Vec<String> {
        self.machine(server, |machine| machine.traces())
            .unwrap_or_default()
    }

    /// Evaluates a check directly, without faults or latency.
    pub fn is_satisfied(&self, server: &ServerName, check: &Script) -> bool {
        if let Some(step) = Action::from_script(check.name).and_then(Action::cluster_step) {
            return self.passes_check(step, server, check);
        }
        self.with(|world| steps::is_satisfied(world, &ScriptCall::new(server, check)))
    }

    /// Returns the units started since the last call.
    pub fn take_started(&self) -> Vec<StartedUnit> {
        self.with(|world| std::mem::take(&mut world.started))
    }

    /// Returns the faults actually triggered since the last call, counted by kind.
    pub fn take_triggered(&self) -> BTreeMap<String, u64> {
        self.with(|world| std::mem::take(&mut world.triggered))
    }

    /// Returns the pods that steps have evicted or deleted since the last call.
    pub fn take_pod_removals(&self) -> Vec<PodRemoval> {
        self.with(|world| std::mem::take(&mut world.pod_removals))
    }

    /// Sets or clears a fault of a pool's API.
    pub fn set_api_fault(&self, pool: &str, fault: Option<ApiFault>) {
        self.with(|world| match fault {
            Some(fault) => drop(world.api_faults.insert(pool.to_owned(), fault)),
            None => drop(world.api_faults.remove(pool)),
        });
    }

    /// Returns a pool's node names. `None` if its API is unavailable.
    pub fn nodes(&self, pool: &str) -> Option<BTreeSet<String>> {
        self.cluster(pool, |cluster| cluster.nodes.keys().cloned().collect())
    }

    /// Runs `f` on a pool's cluster. `None` if its API is unavailable.
    pub fn cluster<R>(&self, pool: &str, f: impl FnOnce(&mut SimCluster) -> R) -> Option<R> {
        self.with(|world| {
            world.advance();
            let id = world.cluster_of(pool)?;
            let result = world.clusters.get_mut(&id).map(f);
            world.advance();
            result
        })
    }

    /// Creates a Deployment, with a PDB if `min_available` is set. `requests` is millicores and
    /// memory per pod.
    pub fn deploy(
        &self,
        pool: &str,
        workload: &str,
        pods: usize,
        min_available: Option<usize>,
        requests: (u64, Bytes),
    ) {
        let (millicores, memory) = requests;
        self.cluster(pool, |cluster| {
            for _ in 0..pods {
                cluster.add_pod(workload, PodController::Deployment, millicores, memory);
            }
            if let Some(min_available) = min_available {
                cluster.budgets.insert(workload.to_owned(), min_available);
            }
        });

        // They start with the clock's speedup, because a PDB does not protect a pod that is Pending.
        let ready_at = self.clock.now() + self.clock.scaled(POD_STARTUP.unsigned_abs());
        self.cluster(pool, |cluster| {
            let new = cluster.pods.iter_mut().rev().take(pods);
            for pod in new.filter(|pod| pod.workload == workload && pod.node.is_some()) {
                pod.ready_at = ready_at;
            }
        });
    }

    pub fn powered_off(&self) -> Vec<ServerName> {
        self.with(|world| {
            world
                .machines
                .iter()
                .filter(|(_, machine)| !machine.power)
                .map(|(name, _)| name.clone())
                .collect()
        })
    }

    pub fn claims(&self) -> BTreeMap<ServerName, Claim> {
        self.with(|world| {
            world
                .machines
                .iter()
                .filter_map(|(name, machine)| Some((name.clone(), machine.disk.claim.clone()?)))
                .collect()
        })
    }
}

/// All simulated state. Its lock is never held across an await.
#[derive(Debug)]
pub struct SimState {
    pub clock: Clock,
    pub machines: BTreeMap<ServerName, SimHost>,
    pub proxmox: SimProxmox,
    /// Keyed by a counter, so that a recreated pool is a different cluster.
    pub clusters: BTreeMap<u64, SimCluster>,
    /// The etcd snapshots that were taken, each with the ID of its cluster.
    pub snapshots: Vec<(u64, SimCluster)>,
    /// Old etcd members that were still running when a restored cluster started.
    pub split_brains: Vec<ServerName>,
    /// Fault injection: the files of add-ons do not have their checksums.
    pub altered_downloads: bool,
    pub prng: Prng,
    /// Number of commands and API writes sent. Probes are excluded because their timing varies.
    pub commands: u64,
    /// Scheduled disconnects, by command index.
    pub disconnects: BTreeMap<u64, Disconnect>,
    /// By pool name.
    pub api_faults: BTreeMap<String, ApiFault>,
    /// How often a Kubernetes watch compares its cluster with the last state that it reported.
    pub watch_interval: Duration,
    /// Number of faults triggered, by kind.
    pub triggered: BTreeMap<String, u64>,
    pub started: Vec<StartedUnit>,
    /// `[fleet, run, step]` of each step applied through the default model.
    pub completed_steps: BTreeSet<[String; 3]>,
    pub pod_removals: Vec<PodRemoval>,
    /// The boots that a script has powered off, or whose pods it has stopped.
    pub stopped_boots: Vec<StoppedBoot>,
    /// The hosts that were switched on through their BMCs.
    pub bmc_starts: Vec<ServerName>,
}

/// A boot of a host on which a step of a shutdown has taken effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoppedBoot {
    pub server: ServerName,
    pub boot: BootId,
    pub script: &'static str,
    pub run: String,
}

/// A unit or an API session that passed its host's claim and epoch checks.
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
            proxmox: SimProxmox::default(),
            clusters: BTreeMap::new(),
            snapshots: Vec::new(),
            split_brains: Vec::new(),
            altered_downloads: false,
            prng: Prng::new(seed),
            commands: 0,
            disconnects: BTreeMap::new(),
            api_faults: BTreeMap::new(),
            watch_interval: Duration::from_secs(1),
            triggered: BTreeMap::new(),
            started: Vec::new(),
            completed_steps: BTreeSet::new(),
            pod_removals: Vec::new(),
            stopped_boots: Vec::new(),
            bmc_starts: Vec::new(),
        }
    }

    pub fn now(&self) -> Timestamp {
        self.clock.now()
    }

    /// Counts a command, and returns its scheduled disconnect.
    pub(crate) fn next_disconnect(&mut self) -> Option<Disconnect> {
        let disconnect = self.disconnects.remove(&self.commands);
        self.commands += 1;
        if let Some(disconnect) = disconnect {
            self.record_fault(format!("cut {}", disconnect.label()));
        }
        disconnect
    }

    /// Consumes and records a fault scheduled for this script.
    pub(crate) fn take_fault(
        &mut self,
        server: &ServerName,
        script: &str,
        verb: ScriptVerb,
    ) -> Option<ScriptFault> {
        let machine = self.machines.get_mut(server)?;
        let fault = machine.faults.take(script, verb)?;
        self.record_fault(format!("script {script} {}", verb.as_str()));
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

        let now = self.now();
        let id = BootId(self.prng.uuid());
        if let Some(machine) = self.machines.get_mut(server) {
            machine.boot = BootState::new(id, now);
            machine.boot.kubelet = machine.disk.kubelet && machine.disk.kubernetes.is_some();
            let wait = jiff::SignedDuration::from_secs(seconds);
            machine.up_from = now.checked_add(wait).unwrap_or(now);
        }
    }

    /// Returns whether the server is a node of a cluster with a CNI other than Flannel.
    pub fn has_other_cni(&self, server: &ServerName) -> bool {
        let machine = self.machines.get(server);
        let kubeadm = machine.and_then(|machine| machine.disk.kubernetes.as_ref());
        let cluster = kubeadm.and_then(|kubeadm| self.clusters.get(&kubeadm.cluster));
        cluster.is_some_and(|cluster| cluster.cni == Some(SimCni::Other))
    }

    /// Returns the cluster whose API is available on this server.
    pub fn api_on(&self, server: &ServerName) -> Option<u64> {
        let machine = self.machines.get(server)?;
        let kubeadm = machine.disk.kubernetes.as_ref()?;
        let id = kubeadm.cluster;
        let cluster = self.clusters.get(&id)?;
        let now = self.now();

        if kubeadm.role != Role::ControlPlane || !kubeadm.finished {
            return None;
        }
        if self.api_faults.get(&cluster.pool) == Some(&ApiFault::Unavailable)
            || machine.faults.stops_api_server()
        {
            return None;
        }

        let runs_static_pods = machine.disk.certificates.api_ready_at <= now
            && machine.disk.etcd
            && machine.serves_in(id, now);
        if !runs_static_pods {
            return None;
        }

        let is_voter = cluster.etcd.get(server) == Some(&true);
        if !is_voter || !cluster.has_quorum(id, &self.machines, now) {
            return None;
        }
        Some(id)
    }

    /// Like [`Self::api_on`], for the host with this address.
    pub fn api_at(&self, address: &str) -> Option<u64> {
        let address: std::net::Ipv4Addr = address.parse().ok()?;
        let host = self
            .machines
            .values()
            .find(|host| host.hardware.address == address)?;
        self.api_on(&host.hardware.name)
    }

    /// Returns the newest cluster of this pool with an available API.
    pub fn cluster_of(&self, pool: &str) -> Option<u64> {
        let mut newest_first = self.clusters.iter().rev();
        newest_first
            .find(|(id, cluster)| {
                let mut members = cluster.etcd.keys();
                cluster.pool == pool && members.any(|member| self.api_on(member) == Some(**id))
            })
            .map(|(id, _)| *id)
    }

    /// Creates a cluster with CoreDNS and returns its ID.
    pub fn create_cluster(&mut self, pool: &str, server: &ServerName) -> u64 {
        let id = self.clusters.keys().next_back().map_or(1, |last| last + 1);
        let mut cluster = SimCluster::new(pool.to_owned(), server.clone());

        for _ in 0..2 {
            cluster.add_pod(COREDNS, PodController::Deployment, 100, Bytes(70 << 20));
        }
        cluster.budgets.insert(COREDNS.to_owned(), 1);

        self.clusters.insert(id, cluster);
        id
    }

    /// Registers the host's Node if its kubelet is running. An existing Node gets its machine ID.
    pub fn register(&mut self, server: &ServerName) {
        let now = self.now();
        let Some(machine) = self.machines.get(server) else {
            return;
        };
        let Some(id) = machine
            .disk
            .kubernetes
            .as_ref()
            .map(|kubeadm| kubeadm.cluster)
        else {
            return;
        };

        if let Some(cluster) = self.clusters.get_mut(&id)
            && machine.is_alive_in(id, now)
        {
            match cluster.nodes.get_mut(server.as_str()) {
                Some(node) => node.machine = machine.hardware.machine.to_string(),
                None => cluster.register(machine, now),
            }
        }
    }
}
