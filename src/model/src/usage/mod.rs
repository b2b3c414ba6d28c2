//! CPU, memory and disk utilization of servers, pools and the fleet.

mod cpu;
mod history;

use jiff::{SignedDuration, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::{
    cpu::CpuTimes,
    history::{HistoryRange, UsageHistory},
};
use crate::{Fleet, Observed, Pool, PoolName, ServerName, ServerStatus};

/// Older measurements count as unknown.
pub const MAX_AGE: SignedDuration = SignedDuration::from_mins(15);

/// The servers that a measurement covers. `Display` gives `fleet`, `pool/web` or `server/s01`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display)]
pub enum UsageScope {
    /// All enabled servers.
    #[strum(to_string = "fleet")]
    Fleet,
    /// The pool's workers.
    #[strum(to_string = "pool/{0}")]
    Pool(PoolName),
    /// The requests of the pool's pods, as a share of allocatable. It is stored below the pool's key,
    /// so that the tokens that can read the pool can read it.
    #[strum(to_string = "pool/{0}/requests")]
    Requests(PoolName),
    #[strum(to_string = "server/{0}")]
    Server(ServerName),
}

impl UsageScope {
    /// Reverses `Display`.
    pub fn parse(text: &str) -> Option<Self> {
        match text.split_once('/') {
            Some(("pool", rest)) => match rest.strip_suffix("/requests") {
                Some(name) => name.parse().ok().map(Self::Requests),
                None => rest.parse().ok().map(Self::Pool),
            },
            Some(("server", name)) => name.parse().ok().map(Self::Server),
            _ => (text == "fleet").then_some(Self::Fleet),
        }
    }

    /// Returns the scope of a pool's requests, or `None` if this scope is not a pool.
    pub fn requests(&self) -> Option<Self> {
        match self {
            Self::Pool(name) => Some(Self::Requests(name.clone())),
            _ => None,
        }
    }

    pub fn exists_in(&self, fleet: &Fleet) -> bool {
        match self {
            Self::Fleet => true,
            Self::Pool(name) | Self::Requests(name) => fleet.pools.contains_key(name),
            Self::Server(name) => fleet.servers.contains_key(name),
        }
    }
}

/// A measured resource.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Resource {
    Cpu,
    Memory,
    /// The file system that holds `/var/lib`.
    Disk,
}

impl Resource {
    pub const ALL: [Self; 3] = [Self::Cpu, Self::Memory, Self::Disk];
}

/// Usage of one resource, in millicores or bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Ratio {
    pub used: u64,
    /// Hardware capacity.
    pub total: u64,
    /// Some servers did not report. Both sums cover only those that did.
    pub partial: bool,
}

impl Ratio {
    /// Returns `None` for a total of zero, which is how the probe reports an unknown capacity.
    pub fn new(used: u64, total: u64) -> Option<Self> {
        (total > 0).then_some(Self {
            used,
            total,
            partial: false,
        })
    }

    /// Returns the rounded percentage, at most 100.
    pub fn percent(self) -> u8 {
        let used = u128::from(self.used);
        let total = u128::from(self.total.max(1));
        u8::try_from((used * 100 + total / 2) / total).map_or(100, |percent| percent.min(100))
    }

    /// Adds two ratios. The sum is partial if one of them is unknown.
    pub fn combine(left: Option<Self>, right: Option<Self>) -> Option<Self> {
        match (left, right) {
            (Some(left), Some(right)) => Some(Self {
                used: left.used.saturating_add(right.used),
                total: left.total.saturating_add(right.total),
                partial: left.partial || right.partial,
            }),
            _ => left.or(right).map(|known| Self {
                partial: true,
                ..known
            }),
        }
    }
}

/// Current usage of each resource, if it is known.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Utilization {
    /// In millicores.
    pub cpu: Option<Ratio>,
    /// In bytes.
    pub memory: Option<Ratio>,
    /// In bytes.
    pub disk: Option<Ratio>,
}

impl Utilization {
    /// Returns a server's usage, which is unknown if its last probe failed or is too old.
    pub fn of_server(status: &ServerStatus, now: Timestamp) -> Self {
        let is_recent = status
            .last_seen
            .is_some_and(|at| now.duration_since(at) < MAX_AGE);
        if !is_recent || status.error.is_some() {
            return Self::default();
        }
        let (Some(facts), Some(usage)) = (&status.facts, &status.usage) else {
            return Self::default();
        };

        let millicores = u64::from(facts.capacity.cores) * 1000;
        let memory = facts.capacity.memory.0;
        let disk = facts.disk_total.0;
        Self {
            cpu: usage.cpu.and_then(|used| Ratio::new(used, millicores)),
            memory: usage.memory.and_then(|used| Ratio::new(used.0, memory)),
            disk: Ratio::new(disk.saturating_sub(facts.disk_free.0), disk),
        }
    }

    /// Sums the usage of the named servers.
    pub fn of_servers<'a>(
        names: impl Iterator<Item = &'a ServerName>,
        observed: &Observed,
        now: Timestamp,
    ) -> Self {
        names
            .map(|name| observed.servers.get(name))
            .map(|status| status.map_or_else(Self::default, |status| Self::of_server(status, now)))
            .sum()
    }

    /// Sums the usage of the members that run workloads.
    pub fn of_pool(pool: &Pool, observed: &Observed, now: Timestamp) -> Self {
        Self::of_servers(pool.workload_nodes().map(|(name, _)| name), observed, now)
    }

    /// Sums the usage of the enabled servers. A machine with two names counts once.
    pub fn of_fleet(fleet: &Fleet, observed: &Observed, now: Timestamp) -> Self {
        let counted = fleet
            .servers
            .values()
            .filter(|server| server.enabled && !fleet.duplicates.contains_key(&server.name));
        Self::of_servers(counted.map(|server| &server.name), observed, now)
    }

    pub const fn get(&self, resource: Resource) -> Option<Ratio> {
        match resource {
            Resource::Cpu => self.cpu,
            Resource::Memory => self.memory,
            Resource::Disk => self.disk,
        }
    }
}

impl std::iter::Sum for Utilization {
    fn sum<I: Iterator<Item = Self>>(parts: I) -> Self {
        // Starting from the default, which is unknown, would mark every sum as partial.
        parts
            .reduce(|left, right| Self {
                cpu: Ratio::combine(left.cpu, right.cpu),
                memory: Ratio::combine(left.memory, right.memory),
                disk: Ratio::combine(left.disk, right.disk),
            })
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_is_rounded_and_capped() {
        for (used, total, percent) in [(1, 3, 33), (2, 3, 67), (3, 2, 100), (u64::MAX, 1, 100)] {
            assert_eq!(Ratio::new(used, total).unwrap().percent(), percent);
        }
    }

    #[test]
    fn sum_covers_only_servers_that_reported() {
        let server = |cpu| Utilization {
            cpu,
            memory: Ratio::new(1, 4),
            disk: None,
        };
        let sum: Utilization = [None, Ratio::new(1, 2), Ratio::new(3, 8)]
            .into_iter()
            .map(server)
            .sum();
        assert_eq!(
            sum.cpu,
            Some(Ratio {
                used: 4,
                total: 10,
                partial: true
            })
        );
        assert_eq!((sum.memory, sum.disk), (Ratio::new(3, 12), None));
    }
}
