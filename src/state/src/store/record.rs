//! Store keys and the record types stored under them as JSON.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    process,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use jiff::Timestamp;
use pooldeck_model::{
    MachineId, PendingCleanup, PoolName, RunId, Server, ServerName,
    auth::tenancy::Tenancy,
    error::{Diagnostic, ErrorKind},
    fleet::data_record::DataRecord,
    host::{hardware_id::HardwareId, proxmox::ProxmoxSettings},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Commit, StoreError, snapshot::Snapshot};

/// Keys of durable records.
pub mod key {
    use pooldeck_model::{PoolName, RunId, ServerName, auth::tenancy::Scope, name::TokenName};

    /// Key of [`super::InventoryRecord`].
    pub const INVENTORY: &str = "inventory";
    /// Key of [`super::EmergencyStop`].
    pub const STOP: &str = "stop";
    /// Key of [`pooldeck_model::FleetSettings`].
    pub const SETTINGS: &str = "settings";
    /// Key of [`pooldeck_model::addon::AddonCatalog`].
    pub const ADDONS: &str = "addons";
    /// Key of [`super::RecoveryRecord`].
    pub const RECOVERED: &str = "recovered";
    /// Key of [`crate::store::failover::FailoverRecord`].
    pub const FAILOVER: &str = "failover";
    /// Marks the source of `pooldeck store migrate`.
    pub const MIGRATED: &str = "migrated";
    /// The demo's parameters. A real captain refuses a store that has this key.
    pub const DEMO: &str = "demo";
    /// The firing alerts and undelivered messages of each receiver.
    pub const NOTIFICATIONS: &str = "notifications";
    pub const POOLS: &str = "pool/";
    pub const SERVERS: &str = "server/";
    /// Prefix of runs and their events.
    pub const RUNS: &str = "run/";
    pub const COMMANDS: &str = "command/";
    /// Prefix of [`pooldeck_model::auth::token::Token`] records.
    pub const TOKENS: &str = "token/";

    pub fn token(name: &TokenName) -> String {
        format!("{TOKENS}{name}")
    }

    /// Key of a [`pooldeck_model::auth::quota::Quota`].
    pub fn quota(scope: &Scope) -> String {
        format!("quota/{}", scope.id())
    }

    /// Key of the time at which the pool's last downloaded admin kubeconfig expires.
    pub fn kubeconfig(pool: &PoolName) -> String {
        format!("kubeconfig/{pool}")
    }

    /// Key of a [`pooldeck_model::auth::access::GrantRecord`].
    pub fn grant(id: &str) -> String {
        format!("grant/{id}")
    }

    /// Prefix of [`pooldeck_model::host::vm::Vm`] records.
    pub const VMS: &str = "vm/";

    pub fn vm(name: &ServerName) -> String {
        format!("{VMS}{name}")
    }

    pub fn pool(name: &PoolName) -> String {
        format!("{POOLS}{name}")
    }

    pub fn server(name: &ServerName) -> String {
        format!("{SERVERS}{name}")
    }

    pub fn run(id: RunId) -> String {
        format!("{RUNS}{:08}", id.0)
    }

    /// Key of a run's event. Events are numbered from 0 within each run.
    pub fn event(id: RunId, number: usize) -> String {
        format!("{RUNS}{:08}/event/{number:06}", id.0)
    }

    /// Key that marks a command whose external effect may have begun. Such a command is never
    /// withdrawn or repeated.
    pub fn started(command_key: &str) -> String {
        format!("started/{command_key}")
    }

    pub fn command(id: &str) -> String {
        format!("{COMMANDS}{id}")
    }
}

/// Keys of cache entries.
pub mod cache_key {
    use pooldeck_model::{PoolName, RunId, ServerName};
    use pooldeck_planner::plan::StepId;

    pub const SERVERS: &str = "server/";
    pub const POOLS: &str = "pool/";
    pub const BMCS: &str = "bmc/";
    /// The captain's heartbeat.
    pub const CAPTAIN: &str = "captain";
    /// Prefix of client heartbeats, which keep an automatically started captain running.
    pub const READERS: &str = "reader/";

    /// Returns whether a key or prefix belongs to the entries that a snapshot includes.
    pub fn is_status(key: &str) -> bool {
        [SERVERS, POOLS, BMCS, CAPTAIN]
            .iter()
            .any(|prefix| key.starts_with(prefix))
    }

    pub fn server(name: &ServerName) -> String {
        format!("{SERVERS}{name}")
    }

    pub fn pool(name: &PoolName) -> String {
        format!("{POOLS}{name}")
    }

    /// Prefix of all step output of a run.
    pub fn run_lines(run: RunId) -> String {
        format!("line/{:08}/", run.0)
    }

    /// Key of a step's latest output, a list of [`super::OutputLine`].
    pub fn lines(run: RunId, step: StepId) -> String {
        format!("line/{:08}/{:05}", run.0, step.0)
    }
}

/// The inventory as last loaded by the captain.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InventoryRecord {
    /// Servers from the last valid load.
    pub servers: BTreeMap<ServerName, Server>,
    pub path: String,
    pub loaded_at: Option<Timestamp>,
    /// Errors in the current files. If there are any, `servers` is from an earlier load.
    pub errors: Vec<String>,
    /// The number of warnings in the last valid load.
    pub warnings: usize,
    /// The captain's own host, if it is in the inventory. It is never enabled.
    pub captain_host: Option<ServerName>,
    /// The host whose files were loaded. Set only in a store that several hosts share.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub loaded_on: Option<String>,
    /// Servers that the files enable, but that are disabled in `servers`. See [`Self::keep_disabled`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub kept_disabled: BTreeSet<ServerName>,
    /// `pooldeck_proxmox`, from the last valid load.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxmox: Option<Arc<ProxmoxSettings>>,
}

impl InventoryRecord {
    /// Returns the fleet's display name: the inventory's file stem or, if that is a generic one,
    /// the name of its directory.
    pub fn name(&self) -> Option<&str> {
        const GENERIC: [&str; 8] = [
            "inventory",
            "hosts",
            "ansible",
            ".ansible",
            "simulated",
            "pooldeck",
            ".config",
            "etc",
        ];
        /// The inventory itself and two directories above it.
        const MAX_LEVELS: usize = 3;

        Path::new(&self.path)
            .ancestors()
            .take(MAX_LEVELS)
            .map_while(|path| path.file_stem()?.to_str())
            .find(|name| !GENERIC.contains(name))
    }

    /// Disables the servers in this newly loaded inventory that only a change of captain would
    /// enable, because the new captain's copy of the files may be outdated.
    ///
    /// These are the servers that `previous`, from another host, disables or does not list.
    /// Each stays disabled until a load in which the files disable it too.
    pub fn keep_disabled(&mut self, previous: &Self) {
        let is_takeover = previous.loaded_at.is_some()
            && self.loaded_on.is_some()
            && self.loaded_on != previous.loaded_on;

        for (name, server) in &mut self.servers {
            if !server.enabled {
                continue;
            }

            let was_disabled = previous.servers.get(name).is_none_or(|old| !old.enabled);
            if (is_takeover && was_disabled) || previous.kept_disabled.contains(name) {
                server.enabled = false;
                self.kept_disabled.insert(name.clone());
            }
        }
    }

    /// Returns the error that blocks new runs while the inventory is invalid: the unreadable edit
    /// may have disabled a server.
    pub fn blocking_error(&self) -> Option<Diagnostic> {
        if self.errors.is_empty() {
            return None;
        }

        Some(
            Diagnostic::new(
                ErrorKind::InvalidInput,
                "the inventory is invalid; nothing was changed",
            )
            .with_cause(self.errors.join("\n"))
            .with_hint("fix it, then run `pooldeck inventory check`"),
        )
    }
}

/// Durable state of one server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerRecord {
    /// The machine ID first seen under this name.
    pub machine: Option<MachineId>,
    /// Pinned together with the machine ID. Identifies the BMC while the server is down.
    pub hardware: HardwareId,
    /// Incremented by every accepted run that involves the server.
    pub generation: u64,
    /// The latest open run that has reserved the server.
    pub busy: Option<RunId>,
    pub pending_cleanup: Option<PendingCleanup>,
    /// When a run last released the server.
    pub released_at: Option<Timestamp>,
    /// Keeps a pool member reachable after it is removed from the inventory.
    pub last_inventory_entry: Option<Server>,
    /// The pool that the server last left.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous_pool: Option<PoolName>,
    #[serde(skip_serializing_if = "DataRecord::is_empty")]
    pub data: DataRecord,
    /// Set once a scoped token has had root on the server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenancy: Option<Tenancy>,
    /// The last change of its power that a command started, and when.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_power_change: Option<(pooldeck_model::host::power::PowerAction, Timestamp)>,
    /// When a package check first found that the member needs OS updates or a reboot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub updates_due: Option<Timestamp>,
    /// Whether the member's last OS update failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub update_failed: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub powered_off: Option<pooldeck_model::host::power::PoweredOff>,
}

/// Blocks new work until cleared, even if the captain restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EmergencyStop {
    pub by: String,
    pub at: Timestamp,
    /// Also halt open runs. Otherwise only new runs are rejected.
    pub all: bool,
}

impl EmergencyStop {
    /// Says what the stop prevents, for the banners that announce it.
    pub const fn effect(&self) -> &'static str {
        if self.all {
            "all runs are halted"
        } else {
            "no new run starts"
        }
    }
}

/// Marks a store that was rebuilt by `pooldeck recover`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRecord {
    pub at: Timestamp,
    pub by: String,
    /// New runs get higher numbers, because the unit names on hosts contain the run number.
    pub run: RunId,
    /// Servers that may still obey the previous captain and must be fenced before use.
    pub unfenced: BTreeSet<ServerName>,
    /// The previous captain had notification settings, and no captain has had any since.
    #[serde(default)]
    pub lost_notifications: bool,
    /// The newest encrypted settings, if the recovery key was missing. State backups keep them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub undecrypted: Option<String>,
}

/// One line of a step's output.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputLine {
    /// When the captain received the line.
    pub at: Timestamp,
    /// The text, without the trailing newline.
    pub text: String,
}

/// Encodes a client heartbeat as an RFC 3339 timestamp.
pub fn encode_reader_heartbeat(at: Timestamp) -> String {
    at.to_string()
}

pub fn decode_reader_heartbeat(text: &str) -> Option<Timestamp> {
    text.parse().ok()
}

/// Returns a name for a command or audit entry. Names sort by `at`.
pub fn unique_name(at: Timestamp) -> String {
    static SEQUENCE: AtomicU64 = AtomicU64::new(0);
    let number = SEQUENCE.fetch_add(1, Ordering::Relaxed);
    // Zero-padding makes the names sort numerically; 15 digits last until the year 33658.
    format!("{:015}-{}-{number}", at.as_millisecond(), process::id())
}

/// Encodes a value for storage.
pub fn json<T: serde::Serialize>(value: &T) -> Result<String, StoreError> {
    serde_json::to_string(value).map_err(|error| StoreError::Backend(error.to_string()))
}

impl Commit {
    /// Makes the commit conflict if `key` was created, changed or deleted since `snapshot` was read.
    pub fn depend_on(&mut self, snapshot: &Snapshot, key: &str) {
        let revision = snapshot.revisions.get(key).copied().unwrap_or(0);
        self.reads.insert(key.to_owned(), revision);
    }

    /// Adds a write (`None` deletes) that conflicts if the key changed since `snapshot` was read.
    pub fn put(&mut self, snapshot: &Snapshot, key: String, value: Option<String>) {
        self.depend_on(snapshot, &key);
        self.writes.insert(key, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Loads an INI inventory on `host`, and returns the record and its enabled servers.
    fn load(previous: &InventoryRecord, host: &str, hosts: &str) -> (InventoryRecord, String) {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{hosts}\n[all:vars]\npooldeck_use=true\n")).unwrap();
        let mut record = InventoryRecord {
            servers: pooldeck_model::inventory::read(file.path())
                .unwrap()
                .servers,
            loaded_at: Some(Timestamp::UNIX_EPOCH),
            loaded_on: Some(host.to_owned()),
            ..InventoryRecord::default()
        };
        record.keep_disabled(previous);
        let enabled = record.servers.values().filter(|it| it.enabled);
        let enabled = enabled.map(|it| it.name.as_str()).collect();
        (record, enabled)
    }

    #[test]
    fn takeover_enables_no_server_until_the_new_host_has_disabled_it() {
        let mut record = InventoryRecord::default();
        for (host, hosts, expected) in [
            ("jump1", "a\nb\nc", "abc"),
            ("jump1", "a\nb pooldeck_use=false", "a"),
            ("jump2", "a\nb\nc", "a"),
            // An unrelated edit releases neither.
            ("jump2", "a\nb\nc\nd", "ad"),
            ("jump2", "a\nb pooldeck_use=false\nc\nd", "ad"),
            ("jump2", "a\nb\nc\nd", "abd"),
            ("jump3", "a\nb\nc\nd", "abd"),
        ] {
            let (loaded, enabled) = load(&record, host, hosts);
            assert_eq!(enabled, expected, "{hosts:?} on {host}");
            record = loaded;
        }
    }

    #[test]
    fn reader_heartbeat_round_trips() {
        let now = Timestamp::UNIX_EPOCH;
        assert_eq!(
            decode_reader_heartbeat(&encode_reader_heartbeat(now)),
            Some(now)
        );
    }
}
