//! Outages, reboots and alerts that the captain has observed, kept for the timeline.

use std::{cmp::Reverse, collections::BTreeMap};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{PoolName, RunId, ServerName};
use serde::{Deserialize, Serialize};

use super::metadata::{AlertId, AlertTarget, Severity};

/// Key prefix of [`Incident`] records.
pub const INCIDENT_PREFIX: &str = "incident/";

/// Maximum number of ended incidents in the store. Ongoing ones have a separate limit of the same size.
/// A record takes about 250 bytes.
pub const MAX_INCIDENTS: usize = 2000;
/// How long an incident is kept after its end.
const RETENTION: SignedDuration = SignedDuration::from_hours(24 * 90);

/// The [`AlertId::kind`] of a period without a captain.
pub const NO_CAPTAIN: &str = "no-captain";

/// What the captain observed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentKind {
    /// A server was unreachable or NotReady, or a pool's API server was unavailable.
    Outage,
    /// A server's boot ID changed. Holds the run that rebooted it, if any.
    Reboot(Option<RunId>),
    /// Any alert that does not report an outage.
    Alert(AlertId),
}

/// One outage, reboot or alert, including its recurrences in quick succession.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    pub kind: IncidentKind,
    pub target: AlertTarget,
    /// The pool that the target belonged to at the start. It decides which tokens see the record.
    pub pool: Option<PoolName>,
    /// The highest severity reached.
    pub severity: Severity,
    /// One line that describes the latest occurrence that reached `severity`.
    pub message: String,
    pub started_at: Timestamp,
    /// When the last occurrence ended; `None` while it is ongoing.
    pub ended_at: Option<Timestamp>,
    /// Whether the condition was seen to clear. False while it is ongoing, and if it ended only
    /// because its server was disabled or removed, or its pool was destroyed.
    pub cleared: bool,
    /// The number of occurrences, at least 1.
    pub count: u32,
}

impl Incident {
    /// Creates the record of a period without a captain.
    pub fn monitoring_gap(from: Timestamp, to: Timestamp) -> Self {
        Self {
            kind: IncidentKind::Alert(AlertId::new("fleet", NO_CAPTAIN)),
            target: AlertTarget::Fleet,
            pool: None,
            severity: Severity::Warning,
            message: "not monitored, because no captain was running".to_owned(),
            started_at: from,
            ended_at: Some(to),
            cleared: true,
            count: 1,
        }
    }

    /// Returns whether this is a period without a captain, which concerns every pool and server.
    pub fn is_monitoring_gap(&self) -> bool {
        matches!(&self.kind, IncidentKind::Alert(id) if id.kind() == NO_CAPTAIN)
    }

    /// Returns the target if it is a server.
    pub const fn server(&self) -> Option<&ServerName> {
        match &self.target {
            AlertTarget::Server(name) => Some(name),
            _ => None,
        }
    }
}

/// Returns the names of the ended incidents that exceed the age or count limit.
///
/// The pool with the most incidents loses its oldest first, so a large outage in one pool does not
/// displace the history of another. Incidents without a pool count as one pool.
pub fn expired(incidents: &BTreeMap<String, Incident>, now: Timestamp) -> Vec<&str> {
    let mut expired = Vec::new();
    let mut pools = BTreeMap::<_, Vec<_>>::new();
    for (name, incident) in incidents {
        match incident.ended_at {
            Some(end) if RETENTION < now.duration_since(end) => expired.push(name.as_str()),
            Some(end) => pools.entry(&incident.pool).or_default().push((end, name)),
            None => (),
        }
    }

    // Rank each pool's incidents from the newest. Sorting by rank then keeps the newest of every
    // pool before the second newest of any.
    let mut ranked = Vec::new();
    for ended in pools.values_mut() {
        ended.sort_unstable_by_key(|&(end, name)| Reverse((end, name)));
        ranked.extend(ended.iter().enumerate());
    }
    ranked.sort_unstable_by_key(|&(rank, end_and_name)| (rank, Reverse(end_and_name)));

    for (_rank, (_end, name)) in ranked.into_iter().skip(MAX_INCIDENTS) {
        expired.push(name.as_str());
    }
    expired
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expires_by_age_and_from_the_largest_pool() {
        let now = Timestamp::UNIX_EPOCH + RETENTION * 2;
        let incident = |pool: &str, minutes_ago: Option<i64>| Incident {
            kind: IncidentKind::Outage,
            target: AlertTarget::Fleet,
            pool: pool.parse().ok(),
            severity: Severity::Warning,
            message: String::new(),
            started_at: Timestamp::UNIX_EPOCH,
            ended_at: minutes_ago.map(|minutes| now - SignedDuration::from_mins(minutes)),
            cleared: minutes_ago.is_some(),
            count: 1,
        };
        let mut incidents: BTreeMap<_, _> = (1..=2000)
            .map(|it| (it.to_string(), incident("big", Some(it))))
            .collect();
        incidents.insert("ongoing".to_owned(), incident("big", None));
        assert!(expired(&incidents, now).is_empty());
        incidents.insert("quiet".to_owned(), incident("small", Some(9000)));
        let too_old = Some(RETENTION.as_mins() + 1);
        incidents.insert("old".to_owned(), incident("small", too_old));
        assert_eq!(expired(&incidents, now), ["old", "2000"]);
    }
}
