//! The symptoms that no single observation shows: restarts, stalls and rising counters.
//!
//! The captain adds each new observation of a pool to its [`HealthHistory`]. What a run has caused is
//! never recorded, so no later run has to hide or clear anything.

use std::{collections::BTreeMap, ops::RangeInclusive};

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::{
    Observed, Pool, ServerName,
    cluster::{
        control_plane::ControlPlaneStatus,
        counters::{ApiServerCounters, EtcdCounters},
        episodes::{Episodes, MAX_CALM},
        restart::Restart,
        upstream_dns::ForwardingHistory,
    },
    host::evidence::CONTROL_PLANE_COMPONENTS,
};

/// An increase over a longer time could have happened long ago.
const MAX_READING_AGE: SignedDuration = SignedDuration::from_mins(5);

/// Inspections are more frequent during a fault, which must not split one episode into several.
const MIN_READING_AGE: SignedDuration = SignedDuration::from_secs(25);

/// How long a new etcd member disturbs the others. It also allows for clock skew.
const ETCD_STARTUP_TIME: SignedDuration = SignedDuration::from_secs(30);

/// Nodes report their own pods, so each can have only this many symptoms.
const MAX_SYMPTOMS_PER_SERVER: usize = 12;

/// Answers whether a run was changing a server, or the control plane of its pool, during a period.
pub type IsPlanned<'a> = &'a dyn Fn(&ServerName, RangeInclusive<Timestamp>) -> bool;

/// What keeps happening. Causes sort before their effects.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SymptomKind {
    SlowDisk,
    /// etcd has not answered the API server for several seconds, although it has not restarted.
    Stall,
    SlowRequests,
    LeaderChange,
    /// The container or service with this name has exited.
    Restart(String),
}

impl SymptomKind {
    /// Returns how many episodes make a fault. A healthy pool can have fewer.
    const fn min_episodes(&self) -> u32 {
        match self {
            Self::Stall => 2,
            Self::SlowDisk | Self::SlowRequests | Self::Restart(_) => 3,
            // As in `etcdHighNumberOfLeaderChanges` of etcd's monitoring mixin.
            Self::LeaderChange => 4,
        }
    }

    /// Returns whether the episodes on all servers count together. They follow the leader, which moves.
    fn follows_leader(&self) -> bool {
        match self {
            Self::LeaderChange => true,
            Self::Restart(name) => name == "kube-scheduler" || name == "kube-controller-manager",
            Self::SlowDisk | Self::Stall | Self::SlowRequests => false,
        }
    }

    pub fn is_of_control_plane(&self) -> bool {
        match self {
            Self::Restart(name) => CONTROL_PLANE_COMPONENTS.contains(&name.as_str()),
            Self::SlowDisk | Self::Stall | Self::SlowRequests | Self::LeaderChange => true,
        }
    }
}

/// A symptom of the last 20 minutes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Symptom {
    pub kind: SymptomKind,
    /// Where it last happened.
    pub server: ServerName,
    pub episodes: Episodes,
    /// The last of them, if they are restarts.
    pub restart: Option<Restart>,
}

impl Symptom {
    /// Returns whether it has happened often enough to be a fault, and may well happen again.
    pub fn is_recurring(&self) -> bool {
        self.episodes.count >= self.kind.min_episodes() && !self.episodes.is_over()
    }
}

/// Counters, with the time of the inspection that read them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Reading<T> {
    at: Timestamp,
    counters: T,
}

/// What the captain remembers of a pool's observations.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct HealthHistory {
    /// Sorted by kind.
    pub symptoms: Vec<Symptom>,
    pub forwarding: ForwardingHistory,
    api_servers: BTreeMap<ServerName, Reading<ApiServerCounters>>,
    etcd_members: BTreeMap<ServerName, Reading<EtcdCounters>>,
}

impl HealthHistory {
    /// Adds what is new in the pool's current observations. Repeating the call changes nothing.
    pub fn update(&mut self, pool: &Pool, observed: &Observed, is_planned: IsPlanned<'_>) {
        self.add_restarts(pool, observed, is_planned);

        if let Some(cluster) = observed.pools.get(&pool.name) {
            if let Some(sample) = &cluster.forwarding {
                self.forwarding.update(sample);
            }
            if let Some(inspection) = &cluster.inspection
                && let Ok(status) = &inspection.result
            {
                self.add_counters(status, inspection.at, is_planned);
            }
        }

        self.symptoms.retain(|symptom| {
            pool.members.contains_key(&symptom.server) && !symptom.episodes.has_expired()
        });
        self.symptoms.sort_by(|a, b| a.kind.cmp(&b.kind));
        self.api_servers
            .retain(|name, _| pool.is_control_plane(name));
        self.etcd_members
            .retain(|name, _| pool.is_control_plane(name));
    }

    fn add_restarts(&mut self, pool: &Pool, observed: &Observed, is_planned: IsPlanned<'_>) {
        let Some(cluster) = observed.reachable_cluster(&pool.name) else {
            return;
        };
        let Some(now) = cluster.last_seen else { return };

        for name in pool.members.keys() {
            let node = cluster.nodes.get(name.as_str());
            let containers = node.into_iter().flat_map(|node| &node.restarts);
            let facts = observed.current_facts(name);
            let services = facts.into_iter().flat_map(|facts| &facts.restarts);

            for restart in containers.chain(services) {
                let start = restart.exited_at;
                let end = restart
                    .started_at
                    .unwrap_or(now)
                    .clamp(start, now.max(start));

                // The node chooses these times, so one in the future must not outlast every calm.
                let is_recent = now.duration_since(start).abs() < MAX_CALM;
                if !is_recent || is_planned(name, start..=start) {
                    continue;
                }

                let kind = SymptomKind::Restart(restart.component.clone());
                // A worker's pod can have any name.
                if kind.is_of_control_plane() && !pool.is_control_plane(name) {
                    continue;
                }
                self.record(kind, name, start..=end, Some(restart));
            }
        }

        for symptom in &mut self.symptoms {
            if symptom.restart.is_none() {
                continue;
            }

            // Restarts are reported only for a Ready node.
            let node = cluster.nodes.get(symptom.server.as_str());
            let is_visible = node.is_some_and(|node| node.ready) || symptom.kind.follows_leader();
            let period = symptom.episodes.checked_at()..=now;
            let was_watched = is_visible && !is_planned(&symptom.server, period);
            symptom.episodes.check(now, was_watched);
        }
    }

    /// Compares the counters of an inspection with the previous ones, and records the symptoms they show.
    fn add_counters(
        &mut self,
        status: &ControlPlaneStatus,
        at: Timestamp,
        is_planned: IsPlanned<'_>,
    ) {
        // Keep the earlier readings until they are old enough, so that one burst is one episode.
        let of_etcd = self.etcd_members.values().map(|reading| reading.at);
        let of_api_servers = self.api_servers.values().map(|reading| reading.at);
        let last_read = of_etcd.chain(of_api_servers).max();
        if last_read.is_some_and(|last| at.duration_since(last).abs() < MIN_READING_AGE) {
            return;
        }

        // A restart of etcd shows in every counter, and is a symptom of its own.
        let starts = status
            .etcd_counters
            .values()
            .map(|counters| counters.started);
        let last_start = starts.max().unwrap_or(Timestamp::MIN);
        let is_comparable = |name: &ServerName, earlier: Timestamp| {
            let age = at.duration_since(earlier);
            age.is_positive()
                && age < MAX_READING_AGE
                && earlier.duration_since(last_start) > ETCD_STARTUP_TIME
                && !is_planned(name, earlier..=at)
        };

        let mut found = Vec::new();
        let mut compared_members = Vec::new();
        for (name, &counters) in &status.etcd_counters {
            let earlier = self
                .etcd_members
                .insert(name.clone(), Reading { at, counters });
            let Some(earlier) = earlier.filter(|earlier| is_comparable(name, earlier.at)) else {
                continue;
            };

            compared_members.push(name);
            if counters.has_slow_disk_since(&earlier.counters) {
                found.push((SymptomKind::SlowDisk, name));
            }
            if counters.has_slow_requests_since(&earlier.counters) {
                found.push((SymptomKind::SlowRequests, name));
            }
            if counters.has_new_leader_since(&earlier.counters) {
                found.push((SymptomKind::LeaderChange, name));
            }
        }

        // Only an API server that is ready again has a reading, so that each outage is one episode.
        let mut compared_api_servers = Vec::new();
        for (name, &counters) in &status.api_server_counters {
            let earlier = self
                .api_servers
                .insert(name.clone(), Reading { at, counters });
            let Some(earlier) = earlier.filter(|earlier| is_comparable(name, earlier.at)) else {
                continue;
            };

            compared_api_servers.push(name);
            if counters.has_stalled_since(&earlier.counters) {
                found.push((SymptomKind::Stall, name));
            }
        }

        for (kind, name) in found {
            self.record(kind, name, at..=at, None);
        }

        // Only a comparison of a symptom's own counters can show that it has stopped.
        for symptom in &mut self.symptoms {
            let was_watched = match symptom.kind {
                SymptomKind::Restart(_) => continue,
                SymptomKind::Stall => compared_api_servers.contains(&&symptom.server),
                SymptomKind::SlowDisk | SymptomKind::SlowRequests => {
                    compared_members.contains(&&symptom.server)
                }
                SymptomKind::LeaderChange => !compared_members.is_empty(),
            };
            symptom.episodes.check(at, was_watched);
        }
    }

    fn record(
        &mut self,
        kind: SymptomKind,
        server: &ServerName,
        period: RangeInclusive<Timestamp>,
        restart: Option<&Restart>,
    ) {
        let (start, end) = period.into_inner();
        let known = self.symptoms.iter_mut().find(|symptom| {
            symptom.kind == kind && (symptom.server == *server || kind.follows_leader())
        });

        if let Some(symptom) = known {
            if symptom.episodes.record(start, end) {
                symptom.server = server.clone();
                symptom.restart = restart.cloned();
            }
            return;
        }

        let on_server = self
            .symptoms
            .iter()
            .filter(|symptom| symptom.server == *server);
        if on_server.count() < MAX_SYMPTOMS_PER_SERVER {
            self.symptoms.push(Symptom {
                kind,
                server: server.clone(),
                episodes: Episodes::new(start, end),
                restart: restart.cloned(),
            });
        }
    }
}
