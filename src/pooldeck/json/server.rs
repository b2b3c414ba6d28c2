//! JSON output of `pooldeck server`.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use pooldeck_model::{
    Claim, ConnectError, ConnectErrorKind, Diagnostic, Facts, Hint, NodeStatus, Note,
    PendingCleanup, PreflightFinding, Role, SuggestedCommand,
    cluster::cluster_health::Pressure,
    fleet::data_record::{DataRecord, Leftover},
    host::{
        devices::GpuVendor,
        disks::{DiskKind, UnmonitoredDisk},
        stored_data::StoredData,
    },
    usage::Ratio,
};
use pooldeck_status::{FleetStatus, ServerRow, runbook};
use schemars::JsonSchema;
use serde::Serialize;

use super::{CapacityJson, pool::FaultJson, power::BmcJson};

/// Output of `server list`.
#[derive(Serialize, JsonSchema)]
pub struct ServerListJson {
    pub servers: Vec<ServerJson>,
}

/// Output of `server check`.
#[derive(Serialize, JsonSchema)]
pub struct ServerCheckJson {
    servers: Vec<CheckedServerJson>,
}

impl ServerCheckJson {
    pub fn new<'r>(status: &FleetStatus, rows: impl Iterator<Item = &'r ServerRow>) -> Self {
        Self {
            servers: rows
                .map(|row| CheckedServerJson::new(status, row))
                .collect(),
        }
    }
}

/// A server with the results of its probe and preflight.
#[derive(Serialize, JsonSchema)]
struct CheckedServerJson {
    #[serde(flatten)]
    summary: ServerJson,
    connect_error: Option<ConnectErrorJson>,
    /// When the preflight script last ran. It runs only on enabled servers outside pools.
    preflight_at: Option<Timestamp>,
    /// Errors first. Empty for pool members and unreachable servers.
    findings: Vec<PreflightFinding>,
    /// `null` unless `server check` has verified the sources of this spare with its current settings.
    sources: Option<SourcesJson>,
}

/// What a server can download. Anything that it cannot is in `findings`.
#[derive(Serialize, JsonSchema)]
struct SourcesJson {
    checked_at: Timestamp,
    /// The version of each package that it would install. `containerd` is an installed version that is kept.
    packages: BTreeMap<String, String>,
    /// The images that a mirror or registry has.
    images: BTreeSet<String>,
}

impl CheckedServerJson {
    fn new(status: &FleetStatus, row: &ServerRow) -> Self {
        let observed = status.snapshot.observed.servers.get(&row.name);
        let error = observed.and_then(|observed| observed.error.as_ref());
        let preflight = observed.and_then(|observed| observed.preflight.as_ref());

        Self {
            summary: row.into(),
            connect_error: error.map(Into::into),
            preflight_at: preflight.map(|preflight| preflight.at),
            findings: status.findings(row),
            sources: status.source_report(row).map(|report| SourcesJson {
                checked_at: report.at,
                packages: report.packages.clone(),
                images: report.images.clone(),
            }),
        }
    }
}

/// Summary of a server.
#[derive(Serialize, JsonSchema)]
pub struct ServerJson {
    name: String,
    pool: Option<String>,
    role: Option<Role>,
    /// The STATE column: the most important current condition.
    state: String,
    /// Whether pools can use the server, such as `spare`, `in use` or `disabled`. Members are `ok`.
    availability: &'static str,
    /// Why the server is not available.
    reason: Option<String>,
    /// The pools that this spare can join without downloading anything.
    warm_for: Vec<String>,
    capacity: Option<CapacityJson>,
    /// CPU utilization between the last two probes.
    cpu_percent: Option<u8>,
    memory_used_bytes: Option<u64>,
    zone: Option<String>,
    os: Option<String>,
    /// The number of pending OS updates of a pool member. `null` if unknown.
    os_updates: Option<usize>,
    reboot_required: bool,
    /// Time of the last successful probe.
    last_seen: Option<Timestamp>,
    fault: Option<FaultJson>,
    /// When `state` began.
    since: Option<Timestamp>,
    maintenance: Option<Note>,
}

impl From<&ServerRow> for ServerJson {
    fn from(row: &ServerRow) -> Self {
        Self {
            name: row.name.to_string(),
            pool: row.pool.as_ref().map(ToString::to_string),
            role: row.role,
            state: row.state_label().to_owned(),
            availability: row.state.label(),
            reason: row.state.reason().map(str::to_owned),
            warm_for: row.warm_for.iter().map(ToString::to_string).collect(),
            capacity: row.capacity.map(Into::into),
            cpu_percent: row.usage.cpu.map(Ratio::percent),
            memory_used_bytes: row.usage.memory.map(|memory| memory.used),
            zone: row.zone.clone(),
            os: (!row.os.is_empty()).then(|| row.os.clone()),
            os_updates: row.os_updates,
            reboot_required: row.reboot_required,
            last_seen: row.last_seen,
            fault: row.fault.as_ref().map(Into::into),
            since: row.since,
            maintenance: row
                .maintenance
                .as_ref()
                .map(|maintenance| maintenance.note.clone()),
        }
    }
}

/// Output of `server show`.
#[derive(Serialize, JsonSchema)]
pub struct ServerDetailJson {
    #[serde(flatten)]
    summary: CheckedServerJson,
    /// Position in the inventory.
    defined_at: Option<String>,
    /// Fingerprint of the SSH host key.
    host_key: Option<String>,
    facts: Option<FactsJson>,
    bmc: Option<BmcJson>,
    node: Option<NodeJson>,
    pending_cleanup: Option<CleanupJson>,
    /// Set from the server's replacement until `server return`.
    quarantined_since: Option<Timestamp>,
    /// The pool that it last left.
    previous_pool: Option<String>,
    /// The storage replicas and node-local PersistentVolumes that a cleanup would not delete.
    held_data: StoredData,
    /// Data that earlier pools left on it. Until `server release`, other pools take it only by name.
    pub(crate) leftover_data: Vec<Leftover>,
    /// Scopes of the tokens that have had root on it. Until `server release`, it can join only a pool
    /// that all of them cover.
    restricted_to: Vec<String>,
    /// Suggested operator actions.
    next_steps: Vec<String>,
    /// The commands that `next_steps` suggest.
    remedies: Vec<SuggestedCommand>,
    /// IDs of the runs that involve this server, newest first.
    runs: Vec<u64>,
}

impl ServerDetailJson {
    pub fn new(status: &FleetStatus, row: &ServerRow) -> Self {
        let name = &row.name;
        let snapshot = &status.snapshot;
        let fleet = &snapshot.fleet;

        let observed = snapshot.observed.servers.get(name);
        let facts = observed.and_then(|observed| observed.facts.as_ref());
        let node = row
            .pool
            .as_ref()
            .and_then(|pool| snapshot.observed.pools.get(pool))
            .and_then(|cluster| cluster.nodes.get(name.as_str()));

        let server = fleet.servers.get(name);
        let quarantine = fleet.quarantined.get(name);
        let tenancy = fleet.tenancies.get(name);
        let scopes = tenancy.into_iter().flat_map(|tenancy| &tenancy.scopes);
        let steps = runbook::for_server(status, name);
        let data = DataRecord::current(fleet, &snapshot.observed, name);

        Self {
            summary: CheckedServerJson::new(status, row),
            defined_at: server.map(|server| server.location.to_string()),
            host_key: observed.and_then(|observed| observed.host_key.clone()),
            facts: facts.map(Into::into),
            bmc: BmcJson::new(snapshot, name),
            node: node.map(Into::into),
            quarantined_since: quarantine.map(|quarantine| quarantine.since),
            pending_cleanup: fleet.pending_cleanups.get(name).map(Into::into),
            previous_pool: fleet.previous_pools.get(name).map(ToString::to_string),
            held_data: data.held,
            leftover_data: data.leftovers,
            restricted_to: scopes.map(ToString::to_string).collect(),
            next_steps: steps.iter().map(ToString::to_string).collect(),
            remedies: steps.iter().flat_map(Hint::remedies).cloned().collect(),
            runs: status.runs_on(name).map(|run| run.id().0).collect(),
        }
    }
}

/// Why the last probe failed.
#[derive(Serialize, JsonSchema)]
struct ConnectErrorJson {
    kind: ConnectErrorKind,
    error: Diagnostic,
    since: Timestamp,
}

impl From<&ConnectError> for ConnectErrorJson {
    fn from(error: &ConnectError) -> Self {
        Self {
            kind: error.kind,
            error: error.diagnostic.clone(),
            since: error.since,
        }
    }
}

/// Results of the last successful probe.
#[derive(Serialize, JsonSchema)]
struct FactsJson {
    hostname: String,
    machine_id: Option<String>,
    boot_id: Option<String>,
    capacity: CapacityJson,
    sockets: u32,
    cpu_model: Option<String>,
    gpus: Vec<GpuJson>,
    disks: Vec<DiskJson>,
    /// The disks whose health is unknown.
    unmonitored_disks: Vec<UnmonitoredDisk>,
    /// Of the fastest network interface.
    link_speed_mbps: Option<u32>,
    /// An error is a fault for which the server should be replaced.
    hardware_faults: Vec<PreflightFinding>,
    disk_total_bytes: u64,
    disk_free_bytes: u64,
    os: String,
    kernel: String,
    arch: String,
    /// Offset from the captain's clock.
    clock_ahead_seconds: f64,
    swap_bytes: u64,
    addresses: Vec<String>,
    routes: Vec<String>,
    /// Installed version.
    containerd: Option<String>,
    /// Installed version.
    kubelet: Option<String>,
    /// Listening sockets of other software, such as `tcp 5432 postgres`.
    listeners: Vec<String>,
    containers: u32,
    /// Signs of a Kubernetes installation.
    kubernetes: Vec<String>,
    /// The cluster that the kubelet is configured for.
    cluster: Option<String>,
    claim: Option<Claim>,
    reboot_required: bool,
}

#[derive(Serialize, JsonSchema)]
struct GpuJson {
    vendor: GpuVendor,
    model: String,
    memory_bytes: Option<u64>,
}

#[derive(Serialize, JsonSchema)]
struct DiskJson {
    name: String,
    kind: DiskKind,
    size_bytes: u64,
}

impl From<&Facts> for FactsJson {
    fn from(facts: &Facts) -> Self {
        let devices = &facts.devices;
        let gpus = devices.gpus.iter().map(|gpu| GpuJson {
            vendor: gpu.vendor,
            model: gpu.model.clone(),
            memory_bytes: gpu.memory.map(|memory| memory.0),
        });
        let disks = devices.disks.iter().map(|disk| DiskJson {
            name: disk.name.clone(),
            kind: disk.kind,
            size_bytes: disk.size.0,
        });

        Self {
            hostname: facts.hostname.clone(),
            machine_id: facts.machine.as_ref().map(ToString::to_string),
            boot_id: facts.boot.as_ref().map(ToString::to_string),
            capacity: facts.capacity.into(),
            sockets: facts.sockets,
            cpu_model: devices.cpu_model.clone(),
            gpus: gpus.collect(),
            disks: disks.collect(),
            unmonitored_disks: devices.unmonitored_disks.clone(),
            link_speed_mbps: devices.link_speed,
            hardware_faults: devices.faults.clone(),
            disk_total_bytes: facts.disk_total.0,
            disk_free_bytes: facts.disk_free.0,
            os: facts.os.clone(),
            kernel: facts.kernel.clone(),
            arch: facts.arch.clone(),
            clock_ahead_seconds: facts.clock_ahead,
            swap_bytes: facts.swap.0,
            addresses: facts.addresses.clone(),
            routes: facts.routes.clone(),
            containerd: facts.containerd.clone(),
            kubelet: facts.kubelet.clone(),
            listeners: facts.listeners.clone(),
            containers: facts.containers,
            kubernetes: facts.kubernetes.clone(),
            cluster: facts.cluster.clone(),
            claim: facts.claim.clone(),
            reboot_required: facts.reboot_required,
        }
    }
}

/// The server's Kubernetes Node.
#[derive(Serialize, JsonSchema)]
struct NodeJson {
    ready: bool,
    cordoned: bool,
    version: String,
    pods: u32,
    requested_millicores: u64,
    allocatable_millicores: u64,
    requested_bytes: u64,
    allocatable_bytes: u64,
    not_ready_since: Option<Timestamp>,
    pressures: Vec<Pressure>,
}

impl From<&NodeStatus> for NodeJson {
    fn from(node: &NodeStatus) -> Self {
        Self {
            ready: node.ready,
            cordoned: node.cordoned,
            version: node.version.clone(),
            pods: node.pods,
            requested_millicores: node.requested_millicores,
            allocatable_millicores: node.allocatable_millicores,
            requested_bytes: node.requested_memory.0,
            allocatable_bytes: node.allocatable_memory.0,
            not_ready_since: node.not_ready_since,
            pressures: node.pressures.clone(),
        }
    }
}

/// The server left a pool without a verified cleanup.
#[derive(Serialize, JsonSchema)]
struct CleanupJson {
    pool: String,
    run: u64,
    since: Timestamp,
    reason: String,
}

impl From<&PendingCleanup> for CleanupJson {
    fn from(cleanup: &PendingCleanup) -> Self {
        Self {
            pool: cleanup.pool.to_string(),
            run: cleanup.run.0,
            since: cleanup.since,
            reason: cleanup.reason.clone(),
        }
    }
}
