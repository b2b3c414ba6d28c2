//! Backs up the store to pool members and rebuilds it after a loss.

pub mod backup;
mod cleanup;
pub mod collect;
mod counters;
mod evidence;
mod members;
mod persist;
mod pools;
mod runs;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use self::counters::{apart, doubt_the_copy, highest_revision, highest_run};
pub use self::{
    counters::highest_epoch,
    evidence::{
        ClusterDescription, Evidence, FetchedBackup, HostEvidence, HostHistory, NodeDescription,
        select_fleet,
    },
    persist::{existing_state, write},
    runs::Carried,
};
use crate::{
    model::{Epoch, FleetId, MachineId, PendingCleanup, Pool, PoolName, RunId, ServerName},
    store::{Revision, record::ServerRecord},
};

pub const RECOVERED: &str = "recovered";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryRecord {
    pub at: Timestamp,
    pub by: String,
    pub run: RunId,
    pub unfenced: BTreeSet<ServerName>,
}

#[derive(Debug, Clone)]
pub struct Recovery {
    pub at: Timestamp,
    pub fleet: FleetId,
    pub highest_epoch: Epoch,
    pub epoch: Epoch,
    pub run: RunId,
    pub revision: Revision,
    pub backup: Option<(ServerName, u64)>,
    pub pools: BTreeMap<PoolName, RecoveredPool>,
    pub unrecoverable: BTreeMap<PoolName, String>,
    pub runs: BTreeMap<RunId, Carried>,
    pub cleanups: BTreeMap<ServerName, PendingCleanup>,
    pub conflicts: Vec<Conflict>,
    pub busy: BTreeMap<ServerName, String>,
    pub unreachable: BTreeMap<ServerName, String>,
    pub foreign: BTreeMap<ServerName, String>,
    pub recent_activity: Vec<String>,
    records: BTreeMap<ServerName, ServerRecord>,
}

#[derive(Debug, Clone)]
pub struct RecoveredPool {
    pub pool: Pool,
    pub source: &'static str,
    pub size_inferred: bool,
    pub member_sources: BTreeMap<ServerName, String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Conflict {
    pub subject: String,
    pub finding: String,
    pub resolution: String,
}

pub fn rebuild(evidence: &Evidence) -> Recovery {
    let highest = highest_epoch(evidence);
    let epoch = Epoch(apart(highest.0));
    let mut recovery = Recovery {
        at: evidence.at,
        fleet: evidence.fleet.clone(),
        highest_epoch: highest,
        epoch,
        run: RunId(apart(highest_run(evidence))),
        revision: apart(highest_revision(evidence)),
        backup: evidence
            .backup
            .as_ref()
            .map(|backup| (backup.server.clone(), backup.revision)),
        pools: BTreeMap::new(),
        unrecoverable: BTreeMap::new(),
        runs: runs::runs(evidence, epoch),
        cleanups: BTreeMap::new(),
        conflicts: Vec::new(),
        busy: busy(evidence),
        unreachable: BTreeMap::new(),
        foreign: BTreeMap::new(),
        recent_activity: recent_activity(evidence),
        records: BTreeMap::new(),
    };
    doubt_the_copy(evidence, &mut recovery);
    pools::pools(evidence, &mut recovery);
    cleanup::of_the_copy(evidence, &mut recovery);
    persist::records(evidence, &mut recovery);
    cleanup::unseen(evidence, &mut recovery);
    recovery
}

impl Recovery {
    pub fn accounts_for(&self, server: &ServerName) -> bool {
        self.pool_of(server).is_some()
            || self.cleanups.contains_key(server)
            || self.bound().contains_key(server)
    }

    pub fn pool_of(&self, server: &ServerName) -> Option<&Pool> {
        let mut pools = self.pools.values().map(|recovered| &recovered.pool);
        pools.find(|pool| pool.members.contains_key(server))
    }

    fn bound(&self) -> BTreeMap<&ServerName, RunId> {
        let held = self.runs.values().filter(|it| it.over.is_none());
        held.flat_map(|it| {
            let id = it.run.id();
            let subjects = it.run.plan().targets();
            subjects.into_iter().map(move |server| (server, id))
        })
        .collect()
    }

    fn add_conflict(
        &mut self,
        subject: &impl ToString,
        finding: impl Into<String>,
        resolution: impl Into<String>,
    ) {
        self.conflicts.push(Conflict {
            subject: subject.to_string(),
            finding: finding.into(),
            resolution: resolution.into(),
        });
    }
}

impl Evidence {
    fn claimed(&self) -> impl Iterator<Item = ClaimedHost<'_>> {
        self.servers.values().filter_map(|host| {
            let claim = host.claim().filter(|claim| claim.belongs_to(&self.fleet))?;
            let name = claim.server.parse().ok();
            Some(ClaimedHost {
                name: name.unwrap_or_else(|| host.server.name.clone()),
                pool: claim.pool.parse().ok()?,
                machine: host.machine()?,
                host,
            })
        })
    }

    fn machine(&self, machine: &MachineId) -> Option<&HostEvidence> {
        let all = self.servers.values();
        let mut same: Vec<&HostEvidence> = all.filter(|it| it.machine() == Some(machine)).collect();
        same.sort_by_key(|it| {
            it.claim()
                .is_none_or(|claim| claim.server != it.server.name.as_str())
        });
        same.first().copied()
    }
}

#[derive(Clone)]
struct ClaimedHost<'a> {
    name: ServerName,
    pool: PoolName,
    machine: &'a MachineId,
    host: &'a HostEvidence,
}

fn busy(evidence: &Evidence) -> BTreeMap<ServerName, String> {
    let ours = format!("pooldeck-{}-", evidence.fleet);
    let each = evidence.servers.iter().filter_map(|(name, it)| {
        let unit = it
            .history
            .running_units
            .iter()
            .find(|unit| unit.starts_with(&ours))?;
        Some((
            name.clone(),
            format!("{unit} still runs on it, and ends by itself"),
        ))
    });
    each.collect()
}

const RECENT_ACTIVITY_SECS: u64 = 900;

fn recent_activity(evidence: &Evidence) -> Vec<String> {
    let fresh = evidence.claimed().filter_map(|it| {
        let claim = it.host.claim()?;
        let ago = it.host.history.idle_secs.or_else(|| {
            let at: Timestamp = claim.at.parse().ok()?;
            u64::try_from(evidence.at.duration_since(at).as_secs()).ok()
        })?;
        let (name, holder) = (&it.name, &claim.holder);
        (ago < RECENT_ACTIVITY_SECS)
            .then(|| format!("{name} was worked on {ago} s ago, by {holder}"))
    });
    fresh.collect()
}
