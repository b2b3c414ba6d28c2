//! Decides which outages, reboots and alerts to record for the timeline. It performs no I/O.
//!
//! The ongoing incidents are in the store, so a new captain continues them. It uses the same
//! [`Evaluation`] as notifications, so missing or old observations neither start nor end one.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{
    PoolName, ServerName,
    health::FaultKind,
    host::power::{BOOT_TIME, PowerAction},
};
use pooldeck_planner::steps::NodeEffect;
use pooldeck_state::{
    run::Run,
    store::{
        incident,
        incident::{Incident, IncidentKind, MAX_INCIDENTS},
        metadata::Severity,
        snapshot::Snapshot,
    },
};
use pooldeck_status::{Alert, AlertKind, AlertTarget, ServerCondition, ServerRow, format};

use super::notifications::Evaluation;

/// Evaluation interval per 1,000 servers. A condition is recorded after two consecutive evaluations.
const INTERVAL: SignedDuration = SignedDuration::from_secs(5);

/// Caps the interval of a large fleet at this multiple of [`INTERVAL`].
const MAX_INTERVAL_FACTOR: usize = 6;

/// How long a condition must be gone before its end is written. Faster flapping costs no writes.
const CLEAR_HOLD: SignedDuration = SignedDuration::from_secs(30);

/// A recurrence within this time of the end continues the same incident.
const MERGE_WINDOW: SignedDuration = SignedDuration::from_mins(10);

/// A shorter time without a captain, such as a restart or a failover, is not recorded.
const MIN_GAP: SignedDuration = SignedDuration::from_mins(1);

const MAX_MESSAGE_CHARS: usize = 200;

/// The target and kind of an incident. Repeats of the same outage or alert have the same key.
type Key = (AlertTarget, IncidentKind);

/// Changes to [`Snapshot::incidents`] by name; `None` deletes one.
pub type Changes = BTreeMap<String, Option<Incident>>;

/// Turns the captain's observations into [`Incident`] records.
pub struct Recorder {
    /// When this captain started.
    started: Timestamp,
    evaluated_at: Option<Timestamp>,
    /// The conditions of the previous evaluation, and when each was first seen.
    seen: BTreeMap<Key, Timestamp>,
    /// When the condition of each ongoing incident was first seen to be absent, by incident name.
    clear_since: BTreeMap<String, Timestamp>,
    /// Reboots and the period before this captain started, until they are committed.
    buffered: Vec<Incident>,
}

impl Recorder {
    /// Creates the recorder of a captain that starts `now`. If the previous captain's last heartbeat
    /// in `snapshot` is over a minute old, the time since then is recorded as not monitored.
    pub fn new(snapshot: &Snapshot, now: Timestamp) -> Self {
        let mut buffered = Vec::new();
        if let Some(heartbeat) = &snapshot.captain
            && MIN_GAP < now.duration_since(heartbeat.at)
        {
            buffered.push(Incident::monitoring_gap(heartbeat.at, now));
        }

        Self {
            started: now,
            evaluated_at: None,
            seen: BTreeMap::new(),
            clear_since: BTreeMap::new(),
            buffered,
        }
    }

    /// Buffers a reboot. `last_seen` is the last response of the server with its previous boot ID.
    pub fn on_reboot(
        &mut self,
        snapshot: &Snapshot,
        server: &ServerName,
        last_seen: Timestamp,
        now: Timestamp,
    ) {
        // The new boot cannot have begun before the last response of the previous one.
        let at = match boot_time(snapshot, server, now) {
            Some(booted_at) if last_seen <= booted_at => booted_at,
            _ => now,
        };

        let run = rebooting_run(snapshot, server, last_seen);
        let power_change = snapshot
            .records
            .get(server)
            .and_then(|record| record.last_power_change);
        let message = match (run, power_change) {
            (Some(run), _) => format!("rebooted by run {}", run.id()),
            (None, Some((PowerAction::On | PowerAction::Cycle, sent_at)))
                if (SignedDuration::ZERO..BOOT_TIME).contains(&at.duration_since(sent_at)) =>
            {
                "booted after a power command".to_owned()
            }
            (None, _) => "rebooted outside a run".to_owned(),
        };

        let target = AlertTarget::Server(server.clone());
        // Bounds the buffer while the store rejects commits.
        self.buffered.truncate(MAX_INCIDENTS - 1);
        self.buffered.push(Incident {
            kind: IncidentKind::Reboot(run.map(Run::id)),
            pool: pool_of(snapshot, &target),
            target,
            severity: Severity::Warning,
            message,
            started_at: at,
            ended_at: Some(at),
            cleared: true,
            count: 1,
        });
    }

    /// Returns the changes to commit now, usually none. If they are not committed, a later call
    /// returns them again.
    pub fn changes(&mut self, snapshot: &Snapshot, now: Timestamp) -> Changes {
        let thousands = snapshot
            .fleet
            .servers
            .len()
            .div_ceil(1000)
            .clamp(1, MAX_INTERVAL_FACTOR);
        let interval = INTERVAL * i32::try_from(thousands).unwrap_or(1);
        let is_due = self
            .evaluated_at
            .is_none_or(|at| interval <= now.duration_since(at).abs());
        if !is_due && self.buffered.is_empty() {
            return Changes::new();
        }

        let mut log = Log::new(&snapshot.incidents, now);
        for incident in &self.buffered {
            log.start(incident.clone());
        }

        if is_due {
            self.evaluated_at = Some(now);
            // The clock may have been set back.
            self.started = self.started.min(now);
            self.evaluate(snapshot, &mut log, now);

            // Delete the expired incidents, except one that has just been changed.
            for name in incident::expired(&snapshot.incidents, now) {
                log.changes.entry(name.to_owned()).or_insert(None);
            }
        }

        log.changes
    }

    /// Discards the buffered incidents. Call it once the result of [`Self::changes`] is committed.
    pub fn on_committed(&mut self) {
        self.buffered.clear();
    }

    /// Compares the current outages and alerts with the stored incidents, and logs the changes.
    fn evaluate(&mut self, snapshot: &Snapshot, log: &mut Log<'_>, now: Timestamp) {
        let pooldeck_status::Assessment {
            servers, alerts, ..
        } = pooldeck_status::assess(snapshot, now);
        let evaluation = Evaluation::of(snapshot, &servers, &alerts, self.started, now);
        let current = conditions(snapshot, &evaluation, &servers, &alerts, now);

        let recorded = self.update_ongoing(&evaluation, &current, log);
        self.start_new(&evaluation, current, &recorded, log);
    }

    /// Escalates or ends the ongoing incidents. Returns the keys of all of them.
    fn update_ongoing(
        &mut self,
        evaluation: &Evaluation<'_>,
        current: &BTreeMap<Key, Incident>,
        log: &mut Log<'_>,
    ) -> BTreeSet<Key> {
        let now = log.now;
        // Rebuilding the map restarts the hold of each incident that is not clear this time.
        let mut clear_since = BTreeMap::new();
        let mut recorded = BTreeSet::new();

        for (name, incident) in log.stored {
            if incident.ended_at.is_some() {
                continue;
            }

            let key = key(incident);
            let mut updated = incident.clone();
            if let Some(condition) = current.get(&key) {
                escalate(&mut updated, condition);
            } else if is_over(evaluation, incident) {
                let since = *self.clear_since.get(name).unwrap_or(&now);
                clear_since.insert(name.clone(), since);

                let has_ended = CLEAR_HOLD <= now.duration_since(since).abs();
                if has_ended {
                    updated.ended_at = Some(since.max(incident.started_at));
                }
                // An incident also ends when monitoring does, but then it has not cleared.
                updated.cleared = has_ended && evaluation.is_monitored(&incident.target);
            }

            if updated != *incident {
                log.changes.insert(name.clone(), Some(updated));
            }
            recorded.insert(key);
        }

        self.clear_since = clear_since;
        recorded
    }

    /// Starts an incident for each `current` condition that the previous evaluation also saw and
    /// that is not `recorded` yet, until [`MAX_INCIDENTS`] are ongoing.
    fn start_new(
        &mut self,
        evaluation: &Evaluation<'_>,
        current: BTreeMap<Key, Incident>,
        recorded: &BTreeSet<Key>,
        log: &mut Log<'_>,
    ) {
        let mut room = MAX_INCIDENTS.saturating_sub(recorded.len());
        let previous = std::mem::take(&mut self.seen);

        for (key, mut condition) in current {
            if !evaluation.is_observed(&condition.target) {
                continue;
            }

            let first_seen = previous.get(&key).copied();
            if let Some(at) = first_seen
                && room > 0
                && !recorded.contains(&key)
            {
                condition.started_at = condition.started_at.min(at);
                log.start(condition);
                room -= 1;
            }
            self.seen.insert(key, first_seen.unwrap_or(log.now));
        }
    }
}

/// Derives when the server booted from its last reported uptime.
fn boot_time(snapshot: &Snapshot, server: &ServerName, now: Timestamp) -> Option<Timestamp> {
    let usage = snapshot.observed.servers.get(server)?.usage.as_ref()?;
    let uptime = SignedDuration::from_secs(usage.uptime.try_into().ok()?);
    now.checked_sub(uptime).ok()
}

/// Returns the newest run with a step that was rebooting or powering on `server` after `last_seen`.
fn rebooting_run<'a>(
    snapshot: &'a Snapshot,
    server: &ServerName,
    last_seen: Timestamp,
) -> Option<&'a Run> {
    snapshot.runs.values().rev().find(|run| {
        run.steps_on(server).any(|(step, progress)| {
            let is_recent = match progress.ended_at {
                Some(ended_at) => last_seen <= ended_at,
                None => run.is_open(),
            };
            matches!(step.effect(), NodeEffect::Reboots | NodeEffect::PowersOn)
                && progress.changes
                && progress.started_at.is_some()
                && is_recent
        })
    })
}

/// The stored incidents and the changes that one call of [`Recorder::changes`] makes to them.
struct Log<'a> {
    stored: &'a BTreeMap<String, Incident>,
    /// The name of the newest incident of each condition.
    latest: BTreeMap<(&'a AlertTarget, &'a IncidentKind), &'a String>,
    changes: Changes,
    now: Timestamp,
}

impl<'a> Log<'a> {
    fn new(stored: &'a BTreeMap<String, Incident>, now: Timestamp) -> Self {
        // Names sort by the time of recording, so later ones replace earlier ones.
        let latest = stored
            .iter()
            .map(|(name, incident)| ((&incident.target, &incident.kind), name));
        Self {
            stored,
            latest: latest.collect(),
            changes: Changes::new(),
            now,
        }
    }

    /// Adds an incident, or counts it as a recurrence of one that has only just ended.
    fn start(&mut self, mut incident: Incident) {
        let latest = self
            .latest
            .get(&(&incident.target, &incident.kind))
            .copied();
        if let Some(name) = latest
            && let Some(previous) = self.stored.get(name)
            && let Some(end) = previous.ended_at
        {
            // Two incidents of the same condition must not overlap.
            incident.started_at = incident.started_at.max(end.min(self.now));

            if previous.pool == incident.pool
                && incident.started_at.duration_since(end).abs() < MERGE_WINDOW
            {
                let mut merged = Incident {
                    ended_at: incident.ended_at,
                    cleared: incident.cleared,
                    count: previous.count.saturating_add(1),
                    ..previous.clone()
                };
                // A recurrence can have another cause, which the captain logs from this record.
                if incident.severity >= merged.severity {
                    merged.severity = incident.severity;
                    merged.message = incident.message;
                }
                self.changes.insert(name.clone(), Some(merged));
                return;
            }
        }

        let name = format!("{:015}-{}", self.now.as_millisecond(), self.changes.len());
        self.changes.insert(name, Some(incident));
    }
}

fn key(incident: &Incident) -> Key {
    (incident.target.clone(), incident.kind.clone())
}

/// Copies the severity and message of `current` into `incident` if `current` is more severe.
fn escalate(incident: &mut Incident, current: &Incident) {
    // After a move, the message could name a pool that the record's readers must not see.
    if incident.severity < current.severity && incident.pool == current.pool {
        incident.severity = current.severity;
        incident.message.clone_from(&current.message);
    }
}

/// Returns whether the absence of an incident's condition shows that it has ended.
fn is_over(evaluation: &Evaluation<'_>, incident: &Incident) -> bool {
    evaluation.is_conclusive(&incident.target)
        || (incident.kind == IncidentKind::Outage && evaluation.is_up(&incident.target))
}

/// Returns each current outage and alert as an ongoing incident.
///
/// Conditions with the same key, such as two outage alerts of one server, become one incident with
/// the message of the most severe.
fn conditions(
    snapshot: &Snapshot,
    evaluation: &Evaluation<'_>,
    servers: &[ServerRow],
    alerts: &[Alert],
    now: Timestamp,
) -> BTreeMap<Key, Incident> {
    let mut conditions = BTreeMap::new();

    for alert in alerts {
        let kind = if is_outage(&alert.kind) {
            IncidentKind::Outage
        } else {
            IncidentKind::Alert(alert.id.clone())
        };
        let condition = Condition {
            kind,
            target: alert.target.clone(),
            severity: alert.severity(),
            message: message_without_age(evaluation, alert),
            since: alert.since,
        };
        merge(&mut conditions, &condition.into_incident(snapshot, now));
    }

    // Partitioned servers share one alert, but each of them may really be down.
    for row in servers {
        if row.condition == ServerCondition::Partitioned {
            let condition = Condition {
                kind: IncidentKind::Outage,
                target: AlertTarget::Server(row.name.clone()),
                severity: Severity::Warning,
                message: "SSH unreachable during a suspected network partition",
                since: row.since,
            };
            merge(&mut conditions, &condition.into_incident(snapshot, now));
        }
    }

    conditions
}

/// A current outage or alert.
struct Condition<'a> {
    kind: IncidentKind,
    target: AlertTarget,
    severity: Severity,
    message: &'a str,
    since: Option<Timestamp>,
}

impl Condition<'_> {
    /// Returns an ongoing incident whose message is one printable line of limited length.
    fn into_incident(self, snapshot: &Snapshot, now: Timestamp) -> Incident {
        let printable = format::first_line(self.message).replace(char::is_control, " ");
        Incident {
            kind: self.kind,
            pool: pool_of(snapshot, &self.target),
            target: self.target,
            severity: self.severity,
            message: format::cut(&printable, MAX_MESSAGE_CHARS),
            started_at: self.since.map_or(now, |since| since.min(now)),
            ended_at: None,
            cleared: false,
            count: 1,
        }
    }
}

/// Adds `incident`, or escalates the one that has its key.
fn merge(incidents: &mut BTreeMap<Key, Incident>, incident: &Incident) {
    let worst = incidents
        .entry(key(incident))
        .or_insert_with(|| incident.clone());
    escalate(worst, incident);
}

/// Returns the text to record for `alert`. The message of a server's failure includes its age,
/// which would go stale in a record.
fn message_without_age<'a>(evaluation: &Evaluation<'a>, alert: &'a Alert) -> &'a str {
    let AlertTarget::Server(name) = &alert.target else {
        return &alert.message;
    };
    let Some(row) = evaluation.server(name) else {
        return &alert.message;
    };

    let includes_age = match alert.kind {
        AlertKind::Fault(kind) => row.condition == ServerCondition::Fault(kind),
        AlertKind::Server(condition) => condition.health() >= pooldeck_status::Health::Degraded,
        _ => false,
    };
    if includes_age {
        row.failure()
    } else {
        &alert.message
    }
}

const fn is_outage(kind: &AlertKind) -> bool {
    match kind {
        AlertKind::ApiUnreachable
        | AlertKind::Server(ServerCondition::Down)
        | AlertKind::Fault(FaultKind::NotReady) => true,
        AlertKind::Server(ServerCondition::ConnectFailed(error)) => error.is_offline(),
        AlertKind::Fault(fault) => fault.is_outage(),
        _ => false,
    }
}

/// Returns the pool that a target belongs to, or that a run is adding it to.
fn pool_of(snapshot: &Snapshot, target: &AlertTarget) -> Option<PoolName> {
    let of_run = |id| snapshot.runs.get(id)?.plan().request.pool();
    let pool = match target {
        AlertTarget::Fleet => None,
        AlertTarget::Pool(name) => Some(name),
        AlertTarget::Run(id) => of_run(id),
        AlertTarget::Server(name) => match snapshot.fleet.pool_of(name) {
            Some(pool) => Some(&pool.name),
            None => of_run(snapshot.fleet.busy.get(name)?),
        },
    };
    pool.cloned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recurrence_has_its_own_message() {
        let now = Timestamp::UNIX_EPOCH;
        let first = Incident::monitoring_gap(now, now);
        let stored = BTreeMap::from([("first".to_owned(), first.clone())]);

        let mut log = Log::new(&stored, now);
        log.start(Incident {
            message: "another cause".to_owned(),
            ..first
        });

        let merged = log.changes["first"].as_ref().unwrap();
        assert_eq!((merged.count, &*merged.message), (2, "another cause"));
    }
}
