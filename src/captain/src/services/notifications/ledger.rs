//! Decides which messages a receiver gets. It performs no I/O.
//!
//! An alert is first *pending*. Once it has lasted for the hold time, it is *firing* and a message
//! is queued. When it has been *clear* for the hold time, a second message resolves it.
//!
//! An alert can disappear although its cause remains, for example when data is missing. An
//! [`Evaluation`] tells these cases from a real recovery.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{PoolName, ServerName, ServerState, host::power::BmcStatus};
use pooldeck_state::store::{
    metadata::{AlertId, Severity},
    snapshot::Snapshot,
};
use pooldeck_status::{Alert, AlertKind, AlertTarget, FleetStatus, Health, ServerRow, is_recent};
use serde::{Deserialize, Serialize};

use super::{Message, MessageStatus, Notice, ReceiverKind};

/// Keeps a message within the size limits of chat services.
const MAX_ALERTS_PER_MESSAGE: usize = 20;

/// Bounds the store while a receiver is down. The oldest messages are dropped.
const MAX_OUTBOX: usize = 1000;

/// The fleet's alerts at one moment, and how far the observations behind them can be trusted.
pub struct Evaluation<'a> {
    snapshot: &'a Snapshot,
    /// Sorted by name.
    servers: &'a [ServerRow],
    alerts: &'a [Alert],
    alerts_by_target: BTreeMap<&'a AlertTarget, Vec<&'a Alert>>,
    /// When this captain started.
    started: Timestamp,
    now: Timestamp,
}

impl<'a> Evaluation<'a> {
    /// Creates an evaluation in which observations from before the captain `started` neither fire
    /// nor resolve an alert.
    pub fn new(status: &'a FleetStatus, started: Timestamp, now: Timestamp) -> Self {
        Self::of(
            &status.snapshot,
            &status.servers,
            &status.alerts,
            started,
            now,
        )
    }

    /// Creates an evaluation from the server rows and alerts that [`pooldeck_status::assess`] returns.
    pub(crate) fn of(
        snapshot: &'a Snapshot,
        servers: &'a [ServerRow],
        alerts: &'a [Alert],
        started: Timestamp,
        now: Timestamp,
    ) -> Self {
        let mut alerts_by_target = BTreeMap::<_, Vec<_>>::new();
        for alert in alerts {
            alerts_by_target
                .entry(&alert.target)
                .or_default()
                .push(alert);
        }

        Self {
            snapshot,
            servers,
            alerts,
            alerts_by_target,
            started,
            now,
        }
    }

    pub(crate) fn server(&self, name: &ServerName) -> Option<&'a ServerRow> {
        let index = self.servers.binary_search_by(|row| row.name.cmp(name));
        self.servers.get(index.ok()?)
    }

    fn alerts_of(&self, target: &AlertTarget) -> &[&'a Alert] {
        self.alerts_by_target.get(target).map_or(&[], Vec::as_slice)
    }

    /// Returns the alert from which `notice` was made, if it is still present.
    fn current(&self, notice: &Notice) -> Option<&'a Alert> {
        self.alerts_of(&notice.target)
            .iter()
            .copied()
            .find(|alert| alert.id == notice.id)
    }

    /// Returns whether this captain has tried to observe the target.
    pub(crate) fn is_observed(&self, target: &AlertTarget) -> bool {
        let snapshot = self.snapshot;
        let last_attempt = match target {
            AlertTarget::Server(name) => snapshot
                .observed
                .servers
                .get(name)
                .and_then(|server| server.last_attempt),
            AlertTarget::Pool(name) => snapshot
                .observed
                .pools
                .get(name)
                .and_then(|cluster| cluster.last_attempt),
            AlertTarget::Fleet | AlertTarget::Run(_) => {
                snapshot.captain.as_ref().map(|captain| captain.at)
            }
        };
        last_attempt.is_some_and(|at| self.started <= at)
    }

    /// Returns whether the absence of an alert means that its cause is gone. Alerts also disappear
    /// when data is missing, during a run, and behind a worse condition.
    pub(crate) fn is_conclusive(&self, target: &AlertTarget) -> bool {
        // Removing or disabling a target resolves its alerts, because no more data will come.
        if !self.is_monitored(target) {
            return true;
        }

        match target {
            AlertTarget::Fleet | AlertTarget::Run(_) => self.is_observed(target),
            AlertTarget::Pool(name) => {
                self.is_watched(name) && self.snapshot.active_run_of(name).is_none()
            }
            AlertTarget::Server(name) => self.server(name).is_some_and(|row| {
                self.is_observed(target) && self.is_healthy(row) && self.knows_bmc(target, row)
            }),
        }
    }

    /// Returns false for a pool that no longer exists, and for a disabled or removed server.
    pub(crate) fn is_monitored(&self, target: &AlertTarget) -> bool {
        match target {
            AlertTarget::Fleet | AlertTarget::Run(_) => true,
            AlertTarget::Pool(name) => self.snapshot.fleet.pools.contains_key(name),
            AlertTarget::Server(name) => self
                .server(name)
                .is_some_and(|row| row.state != ServerState::Disabled),
        }
    }

    /// Returns whether this captain has seen a pool's API server respond, or a server respond and
    /// its Node, if it has one, be Ready. Unlike [`Self::is_conclusive`], it ignores runs and other faults.
    pub(crate) fn is_up(&self, target: &AlertTarget) -> bool {
        match target {
            AlertTarget::Fleet | AlertTarget::Run(_) => true,
            AlertTarget::Pool(name) => self.is_watched(name),
            AlertTarget::Server(name) => {
                self.responds_to_ssh(name) && self.is_ready_if_member(name)
            }
        }
    }

    fn responds_to_ssh(&self, name: &ServerName) -> bool {
        let Some(ssh) = self.snapshot.observed.servers.get(name) else {
            return false;
        };
        ssh.error.is_none() && ssh.last_seen.is_some_and(|at| self.started <= at)
    }

    /// Returns whether the server is in no pool, or current data shows its Node as Ready.
    fn is_ready_if_member(&self, name: &ServerName) -> bool {
        let Some(pool) = self.snapshot.fleet.pool_of(name) else {
            return true;
        };
        let cluster = self.snapshot.observed.pools.get(&pool.name);
        let node = cluster.and_then(|cluster| cluster.nodes.get(name.as_str()));
        self.is_watched(&pool.name) && node.is_some_and(|node| node.ready)
    }

    /// Returns whether this captain has recent data from the pool's API server.
    fn is_watched(&self, pool: &PoolName) -> bool {
        let Some(cluster) = self.snapshot.observed.pools.get(pool) else {
            return false;
        };
        cluster.error.is_none()
            && cluster
                .last_seen
                .is_some_and(|at| self.started <= at && is_recent(at, self.now))
    }

    /// Returns whether the server is healthy, and nothing could be hiding an alert about it.
    fn is_healthy(&self, row: &ServerRow) -> bool {
        let ssh = self.snapshot.observed.servers.get(&row.name);
        ssh.is_some_and(|ssh| ssh.error.is_none())
            && row.health < Health::Changing
            && !row.in_maintenance()
            && row.active_run().is_none()
            && row.pool.as_ref().is_none_or(|pool| self.is_watched(pool))
    }

    /// Returns false while the server's BMC has neither been read nor raised an alert of its own.
    fn knows_bmc(&self, target: &AlertTarget, row: &ServerRow) -> bool {
        let Snapshot {
            fleet, observed, ..
        } = self.snapshot;
        let server = fleet.servers.get(&row.name);
        if server.is_none_or(|server| server.bmc.is_none() || !server.enabled) {
            return true;
        }

        BmcStatus::of(fleet, observed, &row.name).is_some_and(|bmc| bmc.reading.is_ok())
            || self
                .alerts_of(target)
                .iter()
                .any(|alert| alert.kind == AlertKind::Bmc)
    }

    fn in_maintenance(&self, target: &AlertTarget) -> bool {
        let AlertTarget::Server(name) = target else {
            return false;
        };
        self.server(name).is_some_and(ServerRow::in_maintenance)
    }

    /// Returns whether the alert of `notice` has disappeared although its cause may remain, other
    /// than through maintenance.
    fn is_hidden(&self, notice: &Notice) -> bool {
        self.current(notice).is_none()
            && !self.is_conclusive(&notice.target)
            && !self.in_maintenance(&notice.target)
    }

    fn message(&self, status: MessageStatus, alerts: Vec<Notice>) -> Message {
        Message {
            fleet: self.snapshot.fleet.id.clone(),
            status,
            at: self.now,
            alerts,
        }
    }
}

/// What one receiver has been told, and what is still to be delivered.
///
/// A ticket receiver tracks incidents, one per target. Other receivers track each alert. Hold
/// timers are not stored, so they start over with each captain.
#[derive(Debug, Serialize, Deserialize)]
pub struct Ledger {
    pub(super) kind: ReceiverKind,
    /// What has fired and is not resolved yet, by [`Self::key`].
    firing: BTreeMap<String, Notice>,
    /// Oldest first.
    pub outbox: VecDeque<Message>,
    /// Why delivery keeps failing.
    pub(super) error: Option<String>,
    /// What fires once it has lasted for the hold time.
    #[serde(skip)]
    pending: BTreeMap<String, Notice>,
    /// Since when each entry of `firing` has been gone.
    #[serde(skip)]
    clear_since: BTreeMap<String, Timestamp>,
}

impl Ledger {
    pub fn new(kind: ReceiverKind) -> Self {
        Self {
            kind,
            firing: BTreeMap::new(),
            outbox: VecDeque::new(),
            error: None,
            pending: BTreeMap::new(),
            clear_since: BTreeMap::new(),
        }
    }

    /// Queues messages for whatever has been firing, or resolved, for at least `hold`.
    pub fn update(
        &mut self,
        evaluation: &Evaluation<'_>,
        min_severity: Severity,
        hold: SignedDuration,
    ) {
        let has_lasted = |since: Timestamp| hold <= evaluation.now.duration_since(since).abs();

        self.track_pending(evaluation, min_severity);
        let mut fired = Vec::new();
        for (key, notice) in self
            .pending
            .extract_if(.., |_, notice| has_lasted(notice.started_at))
        {
            fired.push(notice.clone());
            self.firing.insert(key, notice);
        }

        self.track_clear(evaluation, min_severity);
        let mut resolved = Vec::new();
        for (key, _) in self
            .clear_since
            .extract_if(.., |_, since| has_lasted(*since))
        {
            resolved.extend(self.firing.remove(&key));
        }

        self.enqueue(evaluation, MessageStatus::Firing, &fired);
        self.enqueue(evaluation, MessageStatus::Resolved, &resolved);
        let excess = self.outbox.len().saturating_sub(MAX_OUTBOX);
        self.outbox.drain(..excess);
    }

    /// Appends `notices` to the outbox in batches. A ticket receiver gets one message for each.
    fn enqueue(&mut self, evaluation: &Evaluation<'_>, status: MessageStatus, notices: &[Notice]) {
        let size = if self.tracks_incidents() {
            1
        } else {
            MAX_ALERTS_PER_MESSAGE
        };
        for batch in notices.chunks(size) {
            self.outbox
                .push_back(evaluation.message(status, batch.to_vec()));
        }
    }

    /// Returns the message that keeps alerts from expiring in Alertmanager. It leaves out those
    /// that are silenced or that another alert has replaced.
    pub fn keep_alive(&self, evaluation: &Evaluation<'_>) -> Option<Message> {
        if self.kind != ReceiverKind::Alertmanager {
            return None;
        }

        let active: Vec<_> = self
            .firing
            .values()
            .filter(|notice| match evaluation.current(notice) {
                Some(alert) => alert.acknowledged.is_none(),
                None => {
                    evaluation.alerts_of(&notice.target).is_empty()
                        && !evaluation.in_maintenance(&notice.target)
                }
            })
            .cloned()
            .collect();
        if active.is_empty() {
            return None;
        }

        Some(evaluation.message(MessageStatus::Firing, active))
    }

    /// Moves a rejected message to the end of the outbox, so that it does not block the others.
    /// Later messages about the same targets stay behind it.
    pub fn postpone(&mut self, rejected: &Message) {
        let mut targets: BTreeSet<_> = rejected
            .alerts
            .iter()
            .map(|notice| notice.target.clone())
            .collect();
        let (related, others): (VecDeque<_>, _) = self.outbox.drain(..).partition(|message| {
            let is_related = message
                .alerts
                .iter()
                .any(|notice| targets.contains(&notice.target));
            if is_related {
                // Postponing this message postpones the later ones about its other targets too.
                targets.extend(message.alerts.iter().map(|notice| notice.target.clone()));
            }
            is_related
        });

        self.outbox = others;
        self.outbox.extend(related);
    }

    fn tracks_incidents(&self) -> bool {
        self.kind == ReceiverKind::Ticket
    }

    /// Returns the key under which an alert is tracked. All alerts of an incident share one.
    fn key(&self, target: &AlertTarget, id: &AlertId) -> String {
        if self.tracks_incidents() {
            format!("{}/{target}", target.type_name())
        } else {
            format!("{}/{id}", target.type_name())
        }
    }

    /// Updates `pending` to the alerts that the receiver wants and has not been told about.
    fn track_pending(&mut self, evaluation: &Evaluation<'_>, min_severity: Severity) {
        let tracks_incidents = self.tracks_incidents();

        let mut eligible = BTreeSet::new();
        for alert in evaluation.alerts {
            let key = self.key(&alert.target, &alert.id);
            // An alert fires again when it becomes more severe, but an incident gets only one ticket.
            let is_reported = self
                .firing
                .get(&key)
                .is_some_and(|fired| tracks_incidents || alert.severity() <= fired.severity);
            let is_wanted = alert.acknowledged.is_none() && min_severity <= alert.severity();
            if !is_wanted || is_reported || !evaluation.is_observed(&alert.target) {
                continue;
            }

            // Alerts are sorted by severity, so the worst one describes an incident.
            let is_first = eligible.insert(key.clone());
            if is_first {
                let since = self
                    .pending
                    .get(&key)
                    .map_or(evaluation.now, |notice| notice.started_at);
                self.pending.insert(key, Notice::new(alert, since));
            }
        }

        // A server may be replaced before the hold ends, which hides its alert. It still needs a ticket.
        self.pending.retain(|key, notice| {
            eligible.contains(key) || (tracks_incidents && evaluation.is_hidden(notice))
        });
    }

    /// Starts the hold timer of each firing entry that is conclusively gone, and resets the others.
    fn track_clear(&mut self, evaluation: &Evaluation<'_>, min_severity: Severity) {
        for (key, notice) in &self.firing {
            let is_absent = if self.tracks_incidents() {
                // A lasting, unrelated warning must not swallow the ticket for the next outage.
                evaluation.alerts_of(&notice.target).iter().all(|alert| {
                    alert.severity() < min_severity && !matches!(alert.kind, AlertKind::Server(_))
                })
            } else {
                evaluation.current(notice).is_none()
            };

            if is_absent && evaluation.is_conclusive(&notice.target) {
                self.clear_since
                    .entry(key.clone())
                    .or_insert(evaluation.now);
            } else {
                self.clear_since.remove(key);
            }
        }
    }
}
