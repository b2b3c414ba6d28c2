//! Decides which messages a receiver gets. It performs no I/O.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use jiff::{SignedDuration, Timestamp};
use pooldeck_model::{PoolName, ServerName, ServerState, host::power::BmcStatus};
use pooldeck_state::{
    status::{Alert, AlertKind, AlertTarget, FleetStatus, Health, ServerRow, is_recent},
    store::{
        metadata::{AlertId, Severity},
        snapshot::Snapshot,
    },
};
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
    all: &'a [Alert],
    alerts: BTreeMap<&'a AlertTarget, Vec<&'a Alert>>,
    started: Option<Timestamp>,
    now: Timestamp,
}

impl<'a> Evaluation<'a> {
    /// Observations from before the captain `started` neither fire nor resolve an alert.
    pub fn new(status: &'a FleetStatus, started: Timestamp, now: Timestamp) -> Self {
        Self::of(
            &status.snapshot,
            &status.servers,
            &status.alerts,
            started,
            now,
        )
    }

    /// Creates an evaluation from the server rows and alerts that [`pooldeck_state::status::assess`] returns.
    pub(crate) fn of(
        snapshot: &'a Snapshot,
        servers: &'a [ServerRow],
        all: &'a [Alert],
        started: Timestamp,
        now: Timestamp,
    ) -> Self {
        let mut alerts = BTreeMap::<_, Vec<_>>::new();
        for alert in all {
            alerts.entry(&alert.target).or_default().push(alert);
        }
        Self {
            snapshot,
            servers,
            all,
            alerts,
            started: Some(started),
            now,
        }
    }

    pub(crate) fn server(&self, name: &ServerName) -> Option<&'a ServerRow> {
        let index = self.servers.binary_search_by(|row| row.name.cmp(name));
        self.servers.get(index.ok()?)
    }

    fn alerts_of(&self, target: &AlertTarget) -> &[&'a Alert] {
        self.alerts.get(target).map_or(&[], Vec::as_slice)
    }

    fn current(&self, notice: &Notice) -> Option<&'a Alert> {
        self.alerts_of(&notice.target)
            .iter()
            .copied()
            .find(|it| it.id == notice.id)
    }

    /// Returns whether this captain has tried to observe the target.
    pub(crate) fn is_observed(&self, target: &AlertTarget) -> bool {
        let snapshot = self.snapshot;
        let at = match target {
            AlertTarget::Server(name) => snapshot
                .observed
                .servers
                .get(name)
                .and_then(|it| it.last_attempt),
            AlertTarget::Pool(name) => snapshot
                .observed
                .pools
                .get(name)
                .and_then(|it| it.last_attempt),
            AlertTarget::Fleet | AlertTarget::Run(_) => snapshot.captain.as_ref().map(|it| it.at),
        };
        self.started <= at
    }

    /// Returns whether the absence of an alert means that its cause is gone. Alerts also disappear
    /// when data is missing, during a run, and behind a worse condition.
    pub(crate) fn is_conclusive(&self, target: &AlertTarget) -> bool {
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
            AlertTarget::Server(name) => {
                (self.server(name)).is_some_and(|row| row.state != ServerState::Disabled)
            }
        }
    }

    /// Returns whether this captain has seen a pool's API server respond, or a server respond and
    /// its Node, if it has one, be Ready. Unlike [`Self::is_conclusive`], it ignores runs and other faults.
    pub(crate) fn is_up(&self, target: &AlertTarget) -> bool {
        let (fleet, observed) = (&self.snapshot.fleet, &self.snapshot.observed);
        match target {
            AlertTarget::Fleet | AlertTarget::Run(_) => true,
            AlertTarget::Pool(name) => self.is_watched(name),
            AlertTarget::Server(name) => {
                let is_ready = |pool: &PoolName| {
                    let node = observed
                        .pools
                        .get(pool)
                        .and_then(|it| it.nodes.get(name.as_str()));
                    self.is_watched(pool) && node.is_some_and(|it| it.ready)
                };
                let ssh = observed.servers.get(name);
                ssh.is_some_and(|it| it.error.is_none() && self.started <= it.last_seen)
                    && fleet.pool_of(name).is_none_or(|it| is_ready(&it.name))
            }
        }
    }

    fn is_watched(&self, pool: &PoolName) -> bool {
        let cluster = self.snapshot.observed.pools.get(pool);
        let seen = cluster.and_then(|it| it.last_seen.filter(|_| it.error.is_none()));
        self.started <= seen && seen.is_some_and(|at| is_recent(at, self.now))
    }

    fn is_healthy(&self, row: &ServerRow) -> bool {
        let ssh = self.snapshot.observed.servers.get(&row.name);
        ssh.is_some_and(|it| it.error.is_none())
            && row.health < Health::Changing
            && !row.in_maintenance()
            && row.active_run().is_none()
            && row.pool.as_ref().is_none_or(|pool| self.is_watched(pool))
    }

    fn knows_bmc(&self, target: &AlertTarget, row: &ServerRow) -> bool {
        let (fleet, observed) = (&self.snapshot.fleet, &self.snapshot.observed);
        fleet
            .servers
            .get(&row.name)
            .is_none_or(|it| it.bmc.is_none() || !it.enabled)
            || BmcStatus::of(fleet, observed, &row.name).is_some_and(|it| it.reading.is_ok())
            || self
                .alerts_of(target)
                .iter()
                .any(|it| it.kind == AlertKind::Bmc)
    }

    fn in_maintenance(&self, target: &AlertTarget) -> bool {
        matches!(target, AlertTarget::Server(name) if self.server(name).is_some_and(ServerRow::in_maintenance))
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
    firing: BTreeMap<String, Notice>,
    /// Oldest first.
    pub outbox: VecDeque<Message>,
    /// Why delivery keeps failing.
    pub(super) error: Option<String>,
    #[serde(skip)]
    pending: BTreeMap<String, Notice>,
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
        self.track_pending(evaluation, min_severity);
        let is_held = |since: Timestamp| hold <= evaluation.now.duration_since(since).abs();
        let (mut fired, mut resolved) = (Vec::new(), Vec::new());
        for (key, notice) in self.pending.extract_if(.., |_, it| is_held(it.started_at)) {
            fired.push(notice.clone());
            self.firing.insert(key, notice);
        }
        self.track_clear(evaluation, min_severity);
        for (key, _) in self.clear_since.extract_if(.., |_, since| is_held(*since)) {
            resolved.extend(self.firing.remove(&key));
        }
        let size = if self.tracks_incidents() {
            1
        } else {
            MAX_ALERTS_PER_MESSAGE
        };
        for (status, notices) in [
            (MessageStatus::Firing, fired),
            (MessageStatus::Resolved, resolved),
        ] {
            self.outbox.extend(
                notices
                    .chunks(size)
                    .map(|it| evaluation.message(status, it.to_vec())),
            );
        }
        self.outbox
            .drain(..self.outbox.len().saturating_sub(MAX_OUTBOX));
    }

    /// Returns the message that keeps alerts from expiring in Alertmanager. It leaves out those
    /// that are silenced or that another alert has replaced.
    pub fn keep_alive(&self, evaluation: &Evaluation<'_>) -> Option<Message> {
        if self.kind != ReceiverKind::Alertmanager {
            return None;
        }
        let active = self
            .firing
            .values()
            .filter(|notice| match evaluation.current(notice) {
                Some(alert) => alert.acknowledged.is_none(),
                None => {
                    evaluation.alerts_of(&notice.target).is_empty()
                        && !evaluation.in_maintenance(&notice.target)
                }
            });
        let active: Vec<_> = active.cloned().collect();
        (!active.is_empty()).then(|| evaluation.message(MessageStatus::Firing, active))
    }

    /// Moves a rejected message to the end of the outbox, so that it does not block the others.
    /// Later messages about the same targets stay behind it.
    pub fn postpone(&mut self, rejected: &Message) {
        let mut targets: BTreeSet<_> = rejected.alerts.iter().map(|it| it.target.clone()).collect();
        let (related, others): (VecDeque<_>, _) = self.outbox.drain(..).partition(|message| {
            let is_related = message.alerts.iter().any(|it| targets.contains(&it.target));
            if is_related {
                targets.extend(message.alerts.iter().map(|it| it.target.clone()));
            }
            is_related
        });
        self.outbox = others;
        self.outbox.extend(related);
    }

    fn tracks_incidents(&self) -> bool {
        self.kind == ReceiverKind::Ticket
    }

    fn key(&self, target: &AlertTarget, id: &AlertId) -> String {
        if self.tracks_incidents() {
            format!("{}/{target}", target.type_name())
        } else {
            format!("{}/{id}", target.type_name())
        }
    }

    fn track_pending(&mut self, evaluation: &Evaluation<'_>, min_severity: Severity) {
        let incidents = self.tracks_incidents();
        let mut eligible = BTreeSet::new();
        for alert in evaluation.all {
            let key = self.key(&alert.target, &alert.id);
            let is_reported = self
                .firing
                .get(&key)
                .is_some_and(|it| incidents || alert.severity() <= it.severity);
            let is_wanted = alert.acknowledged.is_none() && min_severity <= alert.severity();
            // Alerts are sorted by severity, so the worst one describes an incident.
            if is_wanted
                && !is_reported
                && evaluation.is_observed(&alert.target)
                && eligible.insert(key.clone())
            {
                let since = self
                    .pending
                    .get(&key)
                    .map_or(evaluation.now, |it| it.started_at);
                self.pending.insert(key, Notice::new(alert, since));
            }
        }
        // A server may be replaced before the hold ends. It still needs a ticket.
        let continues = |notice: &Notice| {
            evaluation.current(notice).is_none()
                && !evaluation.is_conclusive(&notice.target)
                && !evaluation.in_maintenance(&notice.target)
        };
        self.pending
            .retain(|key, notice| eligible.contains(key) || incidents && continues(notice));
    }

    fn track_clear(&mut self, evaluation: &Evaluation<'_>, min_severity: Severity) {
        for (key, notice) in &self.firing {
            let is_absent = if self.tracks_incidents() {
                // A lasting, unrelated warning must not swallow the ticket for the next outage.
                evaluation.alerts_of(&notice.target).iter().all(|it| {
                    it.severity() < min_severity && !matches!(it.kind, AlertKind::Server(_))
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
