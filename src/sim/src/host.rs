//! A simulated host: hardware, persistent disk state, and per-boot state such as systemd units.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::Ipv4Addr,
    sync::Arc,
};

use jiff::{SignedDuration, Timestamp};
use pooldeck_external::ssh::UnitName;
use pooldeck_model::{
    BootId, Bytes, Capacity, Claim, MachineId, PreflightFinding, Role, ServerName,
    host::hardware_id::HardwareId, usage::CpuTimes,
};
use tokio::{
    sync::{Mutex, watch},
    task::AbortHandle,
};

use crate::fault::HostFaults;

/// Delay between sshd and the control plane's static pods coming up after a boot. An estimate.
const STATIC_POD_DELAY: SignedDuration = SignedDuration::from_secs(12);

/// A host's fixed properties.
#[derive(Debug, Clone)]
pub struct SimHardware {
    /// Both the inventory name and the hostname.
    pub name: ServerName,
    /// Logical CPUs and MemTotal.
    pub capacity: Capacity,
    pub sockets: u32,
    pub disk: Bytes,
    pub address: Ipv4Addr,
    /// `/etc/machine-id`.
    pub machine: MachineId,
    /// SSH host key fingerprint.
    pub host_key: String,
    /// Seeds the host's load curve.
    pub seed: u64,
}

impl SimHardware {
    pub fn id(&self) -> HardwareId {
        HardwareId::new("", &self.serial())
    }

    /// The serial number that both the DMI table and the BMC report.
    pub fn serial(&self) -> String {
        format!("{:016X}", self.seed)
    }
}

/// Workloads on a host that pooldeck does not manage.
#[derive(Debug, Clone, Default)]
pub struct SimWorkloads {
    /// For example `tcp 389 slapd`.
    pub listeners: Vec<String>,
    pub containers: u32,
    /// API URL of a foreign cluster that the host belongs to.
    pub cluster: Option<String>,
}

/// State that survives a reboot.
#[derive(Debug, Clone, Default)]
pub struct SimDisk {
    pub free: Bytes,
    /// `/var/lib/pooldeck/claim`.
    pub claim: Option<Claim>,
    /// `/var/lib/pooldeck/applied`, line by line: `RUN STEP VERB FLEET`.
    pub applied: Vec<String>,
    /// `/var/lib/pooldeck/epoch`: a fleet ID and its highest epoch.
    pub epoch: Option<(String, u64)>,
    /// `/var/lib/pooldeck/copy.json`, in base64.
    pub copy: Option<String>,
    /// `/var/lib/pooldeck/copy.of`: the backup's fleet ID and revision.
    pub copy_of: Option<String>,
    pub manual: ManualFile,
    /// Conditions that preflight reports, such as a `noexec` mount.
    pub findings: Vec<PreflightFinding>,
    /// Problems with repositories and images, which only `server check` and a run's preflight report.
    pub source_findings: Vec<PreflightFinding>,
    /// Further lines in the kubelet's log.
    pub kubelet_log: Vec<String>,
    /// Installed Kubernetes version. Cleanup leaves packages in place.
    pub packages: Option<String>,
    /// The version of containerd.io, if it has been upgraded.
    pub containerd: Option<&'static str>,
    /// The packages with pending updates.
    pub os_updates: Vec<&'static str>,
    /// Version of the static pods while it is ahead of the packages.
    pub static_pods: Option<String>,
    /// Prewarmed images. Cleanup removes them.
    pub images: BTreeSet<String>,
    pub prepared: Option<Prepared>,
    pub kubernetes: Option<KubeadmState>,
    /// `HOST:PORT` in the kubeconfigs that pooldeck wrote. `None` is the pool's internal name.
    pub endpoint: Option<String>,
    /// Names that were added to the API server's certificate.
    pub certificate_names: BTreeSet<String>,
    pub load_balancer: Option<LoadBalancer>,
    pub certificates: SimCertificates,
    /// `/var/lib/etcd/member`.
    pub etcd: bool,
    /// `/var/lib/pooldeck/backed-up`.
    pub backed_up: Option<String>,
    pub backup: BackupFiles,
    /// Whether kubelet is enabled.
    pub kubelet: bool,
    /// Marker files in `/var/lib/pooldeck/made`.
    pub markers: BTreeSet<&'static str>,
}

impl SimDisk {
    /// Records a pool backup, as `backup.sh` does.
    pub fn record_backup(&mut self, at: Timestamp) {
        self.backed_up = Some(format!("{at} 1482211 {}", "5f2a".repeat(16)));
    }
}

/// The files of the backup and restore steps, which cleanup removes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupFiles {
    /// `/var/lib/pooldeck/backup/latest.tar.gz`.
    pub latest: Option<Vec<u8>>,
    /// `/var/lib/pooldeck/backup/step`: `RUN STEP`.
    pub step: Option<String>,
    /// `/var/lib/pooldeck/restore.tar.gz`.
    pub received: Option<Vec<u8>>,
    /// `/var/lib/pooldeck/restore`: the run that loaded it, and the index of its snapshot.
    pub loaded: Option<(String, usize)>,
    /// `/var/lib/etcd/before-restore-*`.
    pub old_etcd_data: bool,
}

/// kubeadm's default `certificateValidityPeriod`.
pub const CERTIFICATE_LIFETIME: SignedDuration = SignedDuration::from_hours(24 * 365);

/// The state of a node's certificates.
#[derive(Debug, Clone)]
pub struct SimCertificates {
    /// When the control plane stops serving. `None` until it is renewed or a test sets it.
    pub expires: Option<Timestamp>,
    /// The validity period of renewed certificates.
    pub validity: SignedDuration,
    /// Fleet and run of the last renewal.
    pub renewed_by: String,
    /// When the API server that the last renewal restarted is back.
    pub api_ready_at: Timestamp,
    pub kubelet_expired: bool,
}

impl Default for SimCertificates {
    fn default() -> Self {
        Self {
            expires: None,
            validity: CERTIFICATE_LIFETIME,
            renewed_by: String::new(),
            api_ready_at: Timestamp::MIN,
            kubelet_expired: false,
        }
    }
}

/// The manual procedure stored on a host.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum ManualFile {
    #[default]
    Absent,
    Present(String),
    /// The host was cleaned, so late uploads are discarded.
    Refused,
}

impl ManualFile {
    pub fn text(&self) -> Option<&str> {
        match self {
            Self::Present(text) => Some(text),
            Self::Absent | Self::Refused => None,
        }
    }
}

/// State written by the prepare step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Prepared {
    pub version: String,
    /// Address and name of the pool's API in `/etc/hosts`.
    pub endpoint: String,
    /// The role whose images were pulled.
    pub role: String,
}

/// The configuration of keepalived and HAProxy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoadBalancer {
    pub addresses: Vec<String>,
    pub backends: Vec<String>,
    pub router_id: String,
}

/// State written by kubeadm.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KubeadmState {
    /// Key in the simulator's cluster map.
    pub cluster: u64,
    pub pool: String,
    pub role: Role,
    /// Whether kubeadm ran to completion.
    pub finished: bool,
    /// Whether the kubelet registers its Node with the startup taint.
    pub startup_taint: bool,
    /// When kubeadm started. Certificates expire a year later.
    pub since: Timestamp,
}

/// State that a reboot discards.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts")]
pub struct BootState {
    pub id: BootId,
    pub since: Timestamp,
    /// `/proc/stat` at the last probe, in milliseconds.
    pub cpu_times: CpuTimes,
    /// When the static pods that kubeadm is replacing serve again.
    pub restarting_until: Timestamp,
    /// Whether kubelet is running.
    pub kubelet: bool,
    /// `systemctl poweroff` has been called.
    pub is_stopping: bool,
    /// `/run/pooldeck/other-cni-loaded`: a former pool's CNI has left state in the kernel.
    pub other_cni_loaded: bool,
    /// `/run/pooldeck/restart-failed`.
    pub restart_failed: Option<Timestamp>,
    /// The last run that restarted containerd and the kubelet.
    pub restarted_in: String,
    /// Fault injection: keepalived is stopped.
    pub keepalived_stopped: bool,
    pub units: BTreeMap<UnitName, SimUnit>,
    /// `/var/lib/pooldeck/lock`.
    pub lock: Arc<Mutex<()>>,
}

/// One simulated server.
#[derive(Debug)]
pub struct SimHost {
    pub hardware: SimHardware,
    pub foreign: SimWorkloads,
    pub disk: SimDisk,
    pub boot: BootState,
    pub power: bool,
    /// Whether its power supply has failed, so that it stays off.
    pub is_broken: bool,
    /// When the current boot completes.
    pub up_from: Timestamp,
    /// Clock skew in seconds.
    pub clock_ahead: f64,
    pub faults: HostFaults,
    /// Cloned by each command in flight, so the reference count gives the open sessions.
    pub session: Arc<()>,
}

impl SimHost {
    /// Creates a clean host that booted at `since`.
    pub fn new(hardware: SimHardware, boot: BootId, since: Timestamp) -> Self {
        let disk = SimDisk {
            free: Bytes(hardware.disk.0 / 10 * 9),
            ..SimDisk::default()
        };
        Self {
            foreign: SimWorkloads::default(),
            disk,
            boot: BootState::new(boot, since),
            power: true,
            is_broken: false,
            up_from: since,
            clock_ahead: 0.0,
            faults: HostFaults::default(),
            session: Arc::default(),
            hardware,
        }
    }

    /// Returns the number of open SSH sessions.
    pub fn sessions(&self) -> usize {
        Arc::strong_count(&self.session) - 1
    }

    /// Returns whether the host has booted and is connected to the network.
    pub fn is_up(&self, now: Timestamp) -> bool {
        self.power && self.up_from <= now && !self.faults.partitioned
    }

    /// Returns whether the host runs a kubelet joined to `cluster`.
    pub fn is_alive_in(&self, cluster: u64, now: Timestamp) -> bool {
        let joined = self.disk.kubernetes.as_ref();
        self.is_up(now)
            && self.boot.kubelet
            && !self.disk.certificates.kubelet_expired
            && joined.is_some_and(|kubernetes| kubernetes.cluster == cluster)
    }

    /// Returns whether the host's static pods for `cluster` have also had time to start.
    pub fn serves_in(&self, cluster: u64, now: Timestamp) -> bool {
        let created = self.disk.kubernetes.as_ref().map(|kubeadm| kubeadm.since);
        // kubeadm itself waits for the static pods that it creates.
        let created_this_boot = created.is_some_and(|since| self.boot.since <= since);
        self.is_alive_in(cluster, now)
            && self.disk.certificates.expires.is_none_or(|at| now < at)
            && self.boot.restarting_until <= now
            && !self.faults.damaged_etcd
            && (created_this_boot || self.up_from + STATIC_POD_DELAY <= now)
    }

    /// Returns the API URL in the host's kubelet configuration.
    pub fn api_url(&self) -> Option<String> {
        let Some(kubernetes) = &self.disk.kubernetes else {
            return self.foreign.cluster.clone();
        };
        Some(match &self.disk.endpoint {
            Some(endpoint) => format!("https://{endpoint}"),
            None => format!("https://{}.pooldeck.internal:6443", kubernetes.pool),
        })
    }

    /// Lists what pooldeck or Kubernetes left on the host, like `list_leftovers` in cleanup-lib.sh.
    pub fn traces(&self) -> Vec<String> {
        let disk = &self.disk;
        let mut traces = Vec::new();

        if self.boot.kubelet {
            traces.push("kubelet is running");
        }
        if disk.kubernetes.is_some() || self.foreign.cluster.is_some() {
            traces.push("`/etc/kubernetes/kubelet.conf` exists");
        }
        if disk.prepared.is_some() {
            traces.push("`/etc/sysctl.d/90-pooldeck.conf` exists");
        }
        if disk.load_balancer.is_some() {
            traces.push("`/etc/haproxy/pooldeck.cfg` exists");
        }
        if disk.etcd {
            traces.push("/var/lib/etcd is not empty");
        }

        if disk.backed_up.is_some() {
            traces.push("`/var/lib/pooldeck/backed-up` exists");
        }
        if disk.backup != BackupFiles::default() {
            traces.push("`/var/lib/pooldeck/backup` exists");
        }
        if disk.manual.text().is_some() {
            traces.push("`/var/lib/pooldeck/manual.sh` exists");
        }

        traces.into_iter().map(str::to_owned).collect()
    }
}

impl BootState {
    pub fn new(id: BootId, since: Timestamp) -> Self {
        Self {
            id,
            since,
            cpu_times: CpuTimes::default(),
            restarting_until: Timestamp::MIN,
            kubelet: false,
            is_stopping: false,
            other_cni_loaded: false,
            restart_failed: None,
            restarted_in: String::new(),
            keepalived_stopped: false,
            units: BTreeMap::new(),
            lock: Arc::new(Mutex::new(())),
        }
    }
}

/// A transient systemd unit with its files in `/run/pooldeck/UNIT/`. It survives disconnects but
/// not reboots.
#[derive(Debug)]
pub struct SimUnit {
    pub lines: Vec<String>,
    /// The result file: exit code and boot ID.
    pub result: Option<(i32, BootId)>,
    /// Epoch of the captain that started it.
    pub epoch: u64,
    /// Whether it runs on its target and so holds the host lock.
    pub on_target: bool,
    pub deadline: Timestamp,
    /// Aborted when the unit is dropped.
    pub task: Option<AbortHandle>,
    /// Notifies followers of output and completion. Closed when the unit is dropped.
    pub updates: watch::Sender<u64>,
}

impl SimUnit {
    pub fn new(epoch: u64, on_target: bool, deadline: Timestamp) -> Self {
        Self {
            lines: Vec::new(),
            result: None,
            epoch,
            on_target,
            deadline,
            task: None,
            updates: watch::Sender::new(0),
        }
    }

    pub fn print(&mut self, line: &str) {
        self.lines.extend(line.lines().map(str::to_owned));
        self.updates.send_modify(|count| *count += 1);
    }

    pub fn end(&mut self, code: i32, boot: BootId) {
        self.result = Some((code, boot));
        self.updates.send_modify(|count| *count += 1);
    }
}

impl Drop for SimUnit {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}
