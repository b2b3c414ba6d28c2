//! Classifies a server as spare, pool member, in use, pending cleanup and so on.
//!
//! A server is spare only if it is enabled and a recent probe found it clean and eligible.

use std::fmt;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{
    Facts, Fleet, MachineId, Note, PoolName, PreflightFinding, RunId, ServerName, ServerStatus,
};

/// Whether a server is available to pools. String payloads are reasons for display.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServerState {
    /// Listed in the inventory without `pooldeck_use: true`.
    Disabled,
    Member(PoolName),
    /// An open run is changing it.
    Busy(RunId),
    Maintenance(Note),
    /// There is no recent, complete probe result.
    Unknown(String),
    /// It runs workloads that pooldeck did not start.
    InUse(String),
    /// It belongs to another fleet or to an unmanaged cluster.
    Foreign(String),
    /// It left a pool without verified cleanup, or still has this fleet's claim.
    NeedsCleanup(String),
    /// It was replaced, and waits for an operator to return it.
    Quarantined(String),
    /// It is clean but does not meet the node requirements.
    Ineligible(String),
    /// It can join a pool.
    Spare,
    /// It is a spare that is powered off. It can join a pool once a run has woken it.
    Standby,
    /// It is in no pool, and stays off until an operator starts it.
    ShutDown,
}

impl ServerState {
    /// Short label for tables.
    pub const fn label(&self) -> &'static str {
        match self {
            Self::Disabled => "disabled",
            Self::Member(_) => "ok",
            Self::Busy(_) => "changing",
            Self::Maintenance(_) => "maintenance",
            Self::Unknown(_) => "unknown",
            Self::InUse(_) => "in use",
            Self::Foreign(_) => "foreign",
            Self::NeedsCleanup(_) => "needs cleanup",
            Self::Quarantined(_) => "quarantined",
            Self::Ineligible(_) => "ineligible",
            Self::Spare => "spare",
            Self::Standby => "standby",
            Self::ShutDown => "shut down",
        }
    }

    pub fn reason(&self) -> Option<&str> {
        match self {
            Self::Unknown(reason)
            | Self::InUse(reason)
            | Self::Foreign(reason)
            | Self::NeedsCleanup(reason)
            | Self::Quarantined(reason)
            | Self::Ineligible(reason) => Some(reason),
            Self::Maintenance(note) => Some(&note.reason),
            Self::Disabled
            | Self::Member(_)
            | Self::Busy(_)
            | Self::Spare
            | Self::Standby
            | Self::ShutDown => None,
        }
    }
}

impl fmt::Display for ServerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self, self.reason()) {
            (Self::Member(pool), _) => write!(f, "in pool {pool}"),
            (Self::Busy(run), _) => write!(f, "being changed by run {run}"),
            (Self::Maintenance(note), _) => {
                let until = note.until.strftime("%-d %b %H:%M UTC");
                write!(
                    f,
                    "maintenance until {until}, {}: {}",
                    note.user(),
                    note.reason
                )
            }
            (_, Some(reason)) => write!(f, "{}: {reason}", self.label()),
            (_, None) => f.write_str(self.label()),
        }
    }
}

/// Classifies `server` from the fleet's records and its latest probe.
pub fn server_state(
    fleet: &Fleet,
    status: Option<&ServerStatus>,
    server: &ServerName,
    now: Timestamp,
) -> ServerState {
    let is_enabled = fleet
        .servers
        .get(server)
        .is_some_and(|listed| listed.enabled);
    if !is_enabled && !is_managed(fleet, server) {
        return ServerState::Disabled;
    }

    state_if_enabled(fleet, status, server, now)
}

/// Returns whether pooldeck is still responsible for `server`, whatever the inventory says.
fn is_managed(fleet: &Fleet, server: &ServerName) -> bool {
    fleet.pending_cleanups.contains_key(server)
        || fleet.busy.contains_key(server)
        || fleet.pool_of(server).is_some()
}

/// Like [`server_state`], but assumes the server is enabled. For display only; never use it to
/// select servers.
pub fn state_if_enabled(
    fleet: &Fleet,
    status: Option<&ServerStatus>,
    server: &ServerName,
    now: Timestamp,
) -> ServerState {
    // The fleet's records come first, because they hold whether or not the server responds.
    if let Some(run) = fleet.busy.get(server) {
        return ServerState::Busy(*run);
    }
    if let Some(pool) = fleet.pool_of(server) {
        return ServerState::Member(pool.name.clone());
    }

    // Each of these records keeps a server that is in no pool from joining one.
    if let Some(window) = fleet.maintenance(server, now) {
        return ServerState::Maintenance(window.note.clone());
    }
    if let Some(primary) = fleet.duplicates.get(server) {
        return ServerState::Unknown(format!("same machine ID as {primary}"));
    }
    if let Some(cleanup) = fleet.pending_cleanups.get(server) {
        let reason = format!("removed from {}: {}", cleanup.pool, cleanup.reason);
        return ServerState::NeedsCleanup(
            reason + &foreign_workloads_suffix(status.and_then(|status| status.facts.as_ref())),
        );
    }
    if let Some(quarantine) = fleet.quarantined.get(server) {
        return ServerState::Quarantined(quarantine.reason());
    }

    // Nothing can have changed on a server in standby, so its last probe counts however old it is.
    if fleet.is_in_standby(server)
        && let Some(status) = status
        && let Some(facts) = &status.facts
        && state_from_facts(fleet, fleet.machines.get(server), facts, status) == ServerState::Spare
    {
        return ServerState::Standby;
    }
    if fleet.powered_off.contains_key(server) {
        return ServerState::ShutDown;
    }

    state_from_probe(fleet, status, server, now)
}

/// Classifies a free server by its last probe, or as unknown if that probe cannot be relied on.
fn state_from_probe(
    fleet: &Fleet,
    status: Option<&ServerStatus>,
    server: &ServerName,
    now: Timestamp,
) -> ServerState {
    let Some(status) = status else {
        return ServerState::Unknown("never probed".to_owned());
    };
    if let Some(error) = &status.error {
        return ServerState::Unknown(error.kind.label().to_owned());
    }
    let (Some(facts), Some(seen_at)) = (&status.facts, status.last_seen) else {
        return ServerState::Unknown("never probed".to_owned());
    };

    // Facts from before the end of a run do not show what the run changed.
    // Ignore a release time in the future: the clock was wrong when it was written.
    if let Some(&released_at) = fleet.released_at.get(server)
        && released_at <= now
        && status.facts_at <= Some(released_at)
    {
        return ServerState::Unknown("pending probe".to_owned());
    }

    let age = now.duration_since(seen_at);
    if age > fleet.stale_after() {
        return ServerState::Unknown(format!("last probed {} min ago", age.as_mins()));
    }

    // A spare is probed again before it joins a pool, and that probe would take too long.
    match state_from_facts(fleet, fleet.machines.get(server), facts, status) {
        ServerState::Spare if status.overloaded_since.is_some() => {
            ServerState::Unknown("overloaded".to_owned())
        }
        state => state,
    }
}

/// Lists workloads started since the server left its pool. They block cleanup until an operator
/// confirms it.
fn foreign_workloads_suffix(facts: Option<&Facts>) -> String {
    let workloads = facts.map(Facts::foreign_workloads).unwrap_or_default();
    if workloads.is_empty() {
        return String::new();
    }

    let names: Vec<String> = workloads.into_iter().collect();
    format!("; now in use ({})", names.join(", "))
}

/// Classifies an enabled server that the store considers free.
///
/// `pinned` is the machine ID that was first observed under the server's name.
pub fn state_from_facts(
    fleet: &Fleet,
    pinned: Option<&MachineId>,
    facts: &Facts,
    status: &ServerStatus,
) -> ServerState {
    // A claim names the owner of whatever the later checks would find.
    if let Some(claim) = &facts.claim {
        return if claim.belongs_to(&fleet.id) {
            let reason = format!("still claimed by pool {}", claim.pool);
            ServerState::NeedsCleanup(reason + &foreign_workloads_suffix(Some(facts)))
        } else {
            ServerState::Foreign(claim.describe())
        };
    }

    if pinned.is_some() && pinned != facts.machine.as_ref() {
        return ServerState::Unknown("machine ID changed".to_owned());
    }

    // A Kubernetes node also has containers and listeners, so it must be recognized before them.
    if let Some(cluster) = &facts.cluster {
        return ServerState::Foreign(format!("node of the cluster at {cluster}"));
    }
    if !facts.kubernetes.is_empty() {
        return ServerState::Foreign(format!(
            "existing Kubernetes installation: {}",
            facts.kubernetes.join(", ")
        ));
    }

    if facts.containers > 0 {
        return ServerState::InUse(format!("running containers: {}", facts.containers));
    }
    if let Some(first) = facts.listeners.first() {
        let more = facts.listeners.len() - 1;
        return ServerState::InUse(if more == 0 {
            first.clone()
        } else {
            format!("{first} and {more} more")
        });
    }

    // Finding no workload proves nothing if one of the checks could not run.
    if let Some(check) = &facts.failed_check {
        return ServerState::Unknown(format!("failed to check {check}"));
    }

    let errors: Vec<String> = status
        .findings()
        .into_iter()
        .filter(PreflightFinding::is_error)
        .map(|finding| finding.message)
        .collect();
    if errors.is_empty() {
        ServerState::Spare
    } else {
        ServerState::Ineligible(errors.join("; "))
    }
}

/// Records that a server left a pool without verified cleanup. The server cannot join a pool until
/// it is cleaned.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingCleanup {
    /// The pool it left.
    pub pool: PoolName,
    /// The machine to clean. The record does not apply to a replacement with the same name.
    pub machine: MachineId,
    /// The run that removed it.
    pub run: RunId,
    pub since: Timestamp,
    pub reason: String,
}

impl PendingCleanup {
    /// Returns whether a later run claimed the server and a kubelet is running on it.
    ///
    /// In a recovered or restored store, this record can predate the server's current membership.
    pub fn may_be_obsolete(&self, facts: &Facts) -> bool {
        let is_claimed_again = facts
            .claim
            .as_ref()
            .is_some_and(|claim| claim.is_later_than(self.run));
        is_claimed_again && facts.runs_kubelet()
    }
}
