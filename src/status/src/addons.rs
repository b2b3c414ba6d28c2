//! The state of a pool's add-ons, from its record and the captain's latest poll of its cluster.

use jiff::Timestamp;
use pooldeck_model::{
    Pool,
    addon::{AddonName, AddonObservations, InstalledAddon},
};
use pooldeck_state::store::snapshot::Snapshot;
use schemars::JsonSchema;
use serde::Serialize;

use super::{Health, is_recent};

/// The state of an enabled add-on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, JsonSchema, strum::Display)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum AddonState {
    Healthy,
    /// A run is installing, upgrading or removing it.
    Changing,
    /// A workload is missing or lacks ready pods, or logs are not delivered.
    Degraded,
    /// The last run that changed it failed or was cancelled.
    Incomplete,
    /// The cluster has no record of it, for example after the restore of an older backup.
    Missing,
    /// The cluster has another version or other settings, for the same reason.
    Drifted,
    /// The cluster has not been read since it last changed.
    Unknown,
}

impl AddonState {
    pub const fn health(self) -> Health {
        match self {
            Self::Healthy => Health::Ok,
            Self::Changing => Health::Changing,
            Self::Degraded | Self::Incomplete | Self::Missing | Self::Drifted => Health::Degraded,
            Self::Unknown => Health::Unknown,
        }
    }
}

/// One enabled add-on.
#[derive(Debug, Clone)]
pub struct AddonRow<'a> {
    pub name: &'a AddonName,
    pub installed: &'a InstalledAddon,
    pub state: AddonState,
    /// What is wrong with a degraded add-on.
    pub problems: &'a [String],
    /// Since when it has been degraded.
    pub since: Option<Timestamp>,
}

impl AddonRow<'_> {
    /// Returns the version that `addon upgrade` would install. It is the installed version if only the
    /// definition has changed.
    pub fn upgrade<'s>(&self, snapshot: &'s Snapshot) -> Option<&'s str> {
        let definition = snapshot.fleet.addons.get(self.name)?;
        (definition.digest() != self.installed.definition).then_some(&definition.version)
    }

    /// Returns the state, followed by the problems.
    pub fn describe(&self) -> String {
        match self.problems {
            [] => self.state.to_string(),
            problems => format!("{}: {}", self.state, problems.join("; ")),
        }
    }
}

/// Returns the latest poll of the pool's cluster, unless it is outdated.
pub fn observations<'a>(
    snapshot: &'a Snapshot,
    pool: &Pool,
    now: Timestamp,
) -> Option<&'a AddonObservations> {
    let cluster = snapshot.observed.pools.get(&pool.name)?;
    if cluster.error.is_some() || !is_recent(cluster.last_seen?, now) {
        return None;
    }
    cluster.addons.as_deref()
}

/// Returns the pool's add-ons, by name.
pub fn rows<'a>(snapshot: &'a Snapshot, pool: &'a Pool, now: Timestamp) -> Vec<AddonRow<'a>> {
    if pool.addons.is_empty() {
        return Vec::new();
    }

    let observed = observations(snapshot, pool, now);
    let is_busy = snapshot.active_run_of(&pool.name).is_some();
    let last_run = snapshot
        .runs
        .values()
        .rfind(|run| run.plan().request.pool() == Some(&pool.name));
    let is_poll_outdated =
        observed.is_none_or(|poll| last_run.is_some_and(|run| poll.at < run.last_event_at));

    let mut rows = Vec::new();
    for (name, installed) in &pool.addons {
        let health = observed.and_then(|poll| poll.health.get(name.as_str()));
        let differs = health
            .and_then(|health| health.configuration.as_ref())
            .is_some_and(|configuration| *configuration != installed.configuration());

        let state = match health {
            _ if !installed.complete && is_busy => AddonState::Changing,
            _ if !installed.complete => AddonState::Incomplete,
            Some(health) if health.problems.is_empty() && !differs => AddonState::Healthy,
            // The last run may have fixed what an earlier poll found.
            _ if is_poll_outdated => AddonState::Unknown,
            Some(_) if differs => AddonState::Drifted,
            Some(_) => AddonState::Degraded,
            None => AddonState::Missing,
        };

        let mut row = AddonRow {
            name,
            installed,
            state,
            problems: &[],
            since: None,
        };
        if state != AddonState::Unknown
            && let Some(health) = health
        {
            row.problems = &health.problems;
            row.since = health.since;
        }
        rows.push(row);
    }
    rows
}
