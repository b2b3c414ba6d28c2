//! One server as a row: what it is, how it is, since when.

mod at_work;
mod health;

use jiff::{SignedDuration, Timestamp};

pub use self::at_work::{AtWork, at_work};
use self::health::{NO_NODE, OF_ITS_NODE, health};
use super::{Health, runbook};
use crate::{
    model::{
        Bytes, Capacity, Maintenance, Pool, PoolName, Role, ServerName, ServerState, ServerStatus,
        server_state,
    },
    store::snapshot::Snapshot,
};

/// What a run did to a node is heard by then.
const HEARD_BY: SignedDuration = SignedDuration::from_secs(10);

/// What is older says nothing about now.
const TOO_OLD: SignedDuration = SignedDuration::from_mins(15);

/// What a server used that does not answer any more.
const SILENT: SignedDuration = SignedDuration::from_mins(1);

/// True while what was seen then is still shown as a number: it grows with time and stands nowhere else.
pub fn is_recent(seen: Timestamp, now: Timestamp) -> bool {
    now.duration_since(seen) < TOO_OLD
}

/// A server's row.
#[derive(Debug, Clone)]
pub struct ServerRow {
    /// Which.
    pub name: ServerName,
    /// In which pool.
    pub pool: Option<PoolName>,
    /// As what.
    pub role: Option<Role>,
    /// How it is.
    pub health: Health,
    /// The same as a word or three.
    pub condition: String,
    /// Since when, where that is known.
    pub since: Option<Timestamp>,
    /// What it is to us.
    pub state: ServerState,
    /// Hardware as it was found.
    pub capacity: Option<Capacity>,
    /// Load average of one minute; none once it is too old to be one.
    pub load: Option<f64>,
    /// Memory in use; none once that is too old.
    pub memory_used: Option<Bytes>,
    /// `pooldeck_zone`.
    pub zone: Option<String>,
    /// `debian12`.
    pub os: String,
    /// When it was seen last.
    pub last_seen: Option<Timestamp>,
    /// People work on it, or said that they would until now.
    pub maintenance: Option<Maintenance>,
    /// It fell silent with many others, or with the captain's gateway: that is the captain's own network, and not its own.
    pub partitioned: bool,
}

impl ServerRow {
    pub(super) fn new(
        snapshot: &Snapshot,
        at_work: &AtWork,
        name: &ServerName,
        now: Timestamp,
    ) -> Self {
        let fleet = &snapshot.fleet;
        let seen = snapshot.observed.servers.get(name);
        let pool = fleet.pool_of(name);
        let member = pool.and_then(|pool| pool.members.get(name));
        let standing = server_state(fleet, seen, name, now);
        let trouble = seen.and_then(|seen| seen.error.as_ref());
        let storm = snapshot
            .captain
            .as_ref()
            .and_then(|it| it.partition.as_ref());
        let hidden = storm
            .zip(trouble)
            .is_some_and(|(storm, it)| storm.explains(it));
        // One that never answered was not there before either.
        let was_there = seen.is_some_and(|seen| seen.last_seen.is_some());
        let partitioned = hidden && was_there && fleet.maintenance(name, now).is_none();
        let (light, condition) = match &standing {
            ServerState::Disabled => (Health::Disabled, not_offered(snapshot, name)),
            ServerState::Maintenance(_) => maintained(),
            _ if partitioned => (Health::Unknown, "unknown".to_owned()),
            // What cannot be reached is not being worked on, whatever its run says.
            ServerState::Busy(_) if trouble.is_none() && at_work.contains_key(name) => {
                at_work[name].clone()
            }
            ServerState::Busy(_) if pool.is_none() && trouble.is_some() => {
                let words = trouble.map_or("", |trouble| trouble.kind.label());
                (Health::Degraded, words.to_owned())
            }
            ServerState::Busy(_) if pool.is_none() => (Health::Changing, "waiting".to_owned()),
            ServerState::Member(pool) if fleet.maintenance(name, now).is_some() => {
                set_aside(snapshot, pool, name)
            }
            // A run that does nothing to a member now leaves it as well as it is.
            ServerState::Busy(_) | ServerState::Member(_) => {
                let cluster = pool.and_then(|pool| snapshot.observed.pools.get(&pool.name));
                let heard = cluster.is_some_and(|cluster| cluster.last_seen.is_some());
                let node = cluster.and_then(|cluster| cluster.nodes.get(name.as_str()));
                let listed = snapshot.inventory.servers.contains_key(name);
                // What was heard before a run let go of it says nothing of its node: the run has seen it since.
                let at = cluster.and_then(|cluster| cluster.last_seen);
                let is_old = |left: &Timestamp| {
                    now.duration_since(*left) < HEARD_BY * 2
                        && at.is_none_or(|at| at.duration_since(*left) <= HEARD_BY)
                };
                let freed = fleet.released_at.get(name).is_some_and(is_old);
                let silent = cluster.is_some_and(|cluster| cluster.error.is_some());
                let longest = fleet.stale_after(fleet.busy.contains_key(name));
                match health(seen, longest, listed, heard, node, now) {
                    // It answers itself; of its node nobody can say anything just now.
                    (light, condition)
                        if silent
                            && (light == Health::Ok || OF_ITS_NODE.contains(&&*condition)) =>
                    {
                        (Health::Unknown, "no API".to_owned())
                    }
                    // The run that brought it has seen its node; the picture comes a second later.
                    (_, condition) if freed && condition == NO_NODE => {
                        (Health::Changing, "joining".to_owned())
                    }
                    (_, condition) if freed && OF_ITS_NODE.contains(&&*condition) => {
                        (Health::Changing, "changing".to_owned())
                    }
                    other => other,
                }
            }
            ServerState::Unknown(reason) => match trouble {
                Some(trouble) => (Health::Degraded, trouble.kind.label().to_owned()),
                None => (Health::Unknown, reason.clone()),
            },
            ServerState::InUse(_)
            | ServerState::Foreign(_)
            | ServerState::NeedsCleanup(_)
            | ServerState::Ineligible(_) => (Health::Unavailable, standing.label().to_owned()),
            ServerState::Spare => (Health::Ok, "ok".to_owned()),
        };
        let facts = seen.and_then(|seen| seen.facts.as_ref());
        // Who does not answer may be off, and uses nothing then.
        let fresh = |seen: &&ServerStatus| {
            let limit = if seen.error.is_some() {
                SILENT
            } else {
                TOO_OLD
            };
            seen.last_seen
                .is_some_and(|at| now.duration_since(at) < limit)
        };
        let usage = seen.filter(fresh).and_then(|seen| seen.usage);
        Self {
            name: name.clone(),
            pool: pool.map(|pool| pool.name.clone()),
            role: member.map(|member| member.role),
            health: light,
            since: trouble
                .map(|trouble| trouble.since)
                .or_else(|| pressed_since(snapshot, pool, name, &condition)),
            condition,
            state: standing,
            capacity: facts
                .map(|facts| facts.capacity)
                .or(member.map(|member| member.capacity)),
            load: usage.map(|usage| usage.load),
            memory_used: usage.and_then(|usage| usage.memory),
            zone: fleet
                .servers
                .get(name)
                .and_then(|server| server.zone.clone()),
            os: facts.map(|facts| facts.os.clone()).unwrap_or_default(),
            last_seen: seen.and_then(|seen| seen.last_seen),
            maintenance: fleet.maintenance_windows.get(name).cloned(),
            partitioned,
        }
    }

    /// True when it could be taken now.
    pub fn is_spare(&self) -> bool {
        self.state == ServerState::Spare
    }

    /// True while people work on it and it is left alone.
    pub fn in_maintenance(&self) -> bool {
        self.health == Health::Maintenance
    }

    /// The open run that works on it.
    pub const fn active_run(&self) -> Option<crate::model::RunId> {
        match self.state {
            ServerState::Busy(run) => Some(run),
            _ => None,
        }
    }

    /// What to do about it, in a few words: a worker that is lost can be given up, the runbook has the rest.
    pub(super) fn way_out(&self, snapshot: &Snapshot) -> String {
        let worker = self.role == Some(Role::Worker);
        let lost = |pool: &&PoolName| {
            let members = snapshot.fleet.pools.get(*pool);
            let others = members.is_some_and(|it| it.with_role(Role::Worker).count() > 1);
            let idle = self.active_run().is_none();
            worker && others && idle && snapshot.observed.is_lost(pool, &self.name)
        };
        self.pool.as_ref().filter(lost).map_or_else(
            || self.first_of_runbook(snapshot),
            |pool| {
                format!(
                    "bring it back, or give it up with `pooldeck pool resize {pool} --remove {}`",
                    self.name
                )
            },
        )
    }

    fn first_of_runbook(&self, snapshot: &Snapshot) -> String {
        let seen = snapshot.observed.servers.get(&self.name);
        let kind = seen.and_then(|seen| Some(seen.error.as_ref()?.kind));
        let server = snapshot.fleet.servers.get(&self.name);
        let steps = match kind.zip(server) {
            Some((kind, server)) => runbook::for_connect_error(kind, server),
            None => vec![runbook::of_node(&self.condition, &self.name)],
        };
        steps.into_iter().next().unwrap_or_default()
    }

    /// True when it is offered and in no pool, taken or not.
    pub fn is_free(&self) -> bool {
        self.pool.is_none() && self.state != ServerState::Disabled
    }
}

/// A member in maintenance; one that takes pods all the same is no member that is left alone.
fn set_aside(snapshot: &Snapshot, pool: &PoolName, name: &ServerName) -> (Health, String) {
    let run = snapshot
        .fleet
        .maintenance_windows
        .get(name)
        .and_then(|it| it.run);
    let ended = run.and_then(|run| Some(snapshot.runs.get(&run)?.last_event_at));
    let cluster = snapshot.observed.pools.get(pool);
    // What was heard before the cordon says nothing of it.
    let is_after = |seen: Timestamp| ended.is_none_or(|at| HEARD_BY < seen.duration_since(at));
    let heard = cluster.filter(|it| it.last_seen.is_some_and(is_after));
    let node = heard.and_then(|it| it.nodes.get(name.as_str()));
    match node {
        Some(node) if node.is_schedulable() => (Health::Degraded, "not cordoned".to_owned()),
        _ => maintained(),
    }
}

fn maintained() -> (Health, String) {
    (Health::Maintenance, "maintenance".to_owned())
}

/// Since when its node has the condition that its state names; nothing where that says something else.
fn pressed_since(
    snapshot: &Snapshot,
    pool: Option<&Pool>,
    name: &ServerName,
    condition: &str,
) -> Option<Timestamp> {
    let cluster = snapshot.observed.pools.get(&pool?.name)?;
    let pressures = &cluster.nodes.get(name.as_str())?.pressures;
    let said = pressures
        .iter()
        .filter(|it| condition.contains(it.kind.label()));
    said.filter_map(|it| it.since).min()
}

fn not_offered(snapshot: &Snapshot, name: &ServerName) -> String {
    if snapshot.inventory.captain_host.as_ref() == Some(name) {
        "the captain's host".to_owned()
    } else {
        "not offered".to_owned()
    }
}
